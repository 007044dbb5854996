//! The trait through which the relay's core calls the feature for invites and published members (NIP-43).

use std::sync::Arc;

use esker_db_api::BoxFuture;
use esker_events::{Turn, TurnError};
use esker_nostr::{Event, Filter, PublicKey};

use super::{ChangeError, Node};
use crate::{
    reason::PrefixedReason,
    settings::{Annex, Call, Change, Operator, Record, Settings},
};

/// The settings before and after some new records, as the transaction that stores those records sees them.
pub(crate) struct SettingsDiff<'s> {
    pub(crate) before: &'s Settings,
    pub(crate) after: &'s Settings,
    pub(crate) records: &'s [Record],
}

/// Invites, and the lists in which the relay publishes its members.
pub(crate) trait Membership: Send + Sync {
    /// Returns the initial value of this feature's state within the settings.
    fn annex(&self) -> Arc<dyn Annex>;

    /// Returns `true` if the relay publishes lists, so that a change of the settings must call `sign_lists`.
    fn signs_lists(&self, settings: &Settings) -> bool;

    /// Signs each list that differs from the settings, and returns their kinds and names.
    fn sign_lists<'t>(
        &'t self,
        node: &'t Node,
        turn: &'t mut Turn<'_>,
        diff: SettingsDiff<'t>,
    ) -> BoxFuture<'t, Result<Vec<(u16, String)>, TurnError>>;

    /// Gives back the rooms that these keys lost with their memberships, each at the given time, after that was undone.
    fn reinstate<'n>(
        &'n self,
        node: &'n Node,
        ended: Vec<(PublicKey, i64)>,
    ) -> BoxFuture<'n, Result<(), TurnError>>;

    /// Returns the records that set how clients display a role. `style` is its colour and its sort order.
    fn style_role(&self, settings: &Settings, role: &Change, style: [Option<String>; 2]) -> Vec<Record>;

    /// Executes a call of the management API (NIP-86) that creates, deletes or lists invites. `code` is an invite's
    /// code.
    fn call<'n>(
        &'n self,
        node: &'n Node,
        by: Operator,
        call: Call,
        code: String,
    ) -> BoxFuture<'n, Result<serde_json::Value, ChangeError>>;

    fn asks_for_invite(&self, settings: &Settings, filters: &[Filter]) -> bool;

    /// Returns the event with an invite code for a client that has authenticated `keys`. A client that may not invite
    /// gets an error that closes its `REQ`, or `None` if the `REQ` has other filters too.
    fn invite_event<'n>(
        &'n self,
        node: &'n Node,
        keys: &'n [PublicKey],
        filters: &'n [Filter],
    ) -> BoxFuture<'n, Result<Option<Event>, PrefixedReason>>;
}
