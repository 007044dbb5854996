//! The traits through which the core knows the optional features.
//!
//! A feature, such as rooms (NIP-29 groups) or files, keeps its stored state in a `Part`. The core visits all parts in
//! these operations: a *copy* moves the relay to another store, a *restore* replaces the store with a backup, and a
//! *merge* adds the events of another store to this one.
//!
//! A key has *vanished* if its owner has asked the relay to delete all its data (NIP-62). The *quarantine* holds
//! removed events until they are restored or deleted. A *record* is one entry in the stream of settings, and a *list*
//! is a signed event in which the relay publishes its members.

use std::{any::Any, collections::HashMap, sync::Arc};

use esker_db_api::BoxFuture;
use esker_events_api::vanish;
use esker_events_turn::{Turn, TurnError};
use esker_nostr::{Event, EventFields as _, EventId, Filter, PublicKey};

use super::{ChangeError, Node, Restore, Transfer, VisibilityRule};
use crate::{
    error::Error,
    finding::Finding,
    reason::PrefixedReason,
    settings::{Annex, Call, Change, Operator, Record, Settings, Subject, Target},
};

/// The features of a node.
#[derive(Clone)]
pub(crate) struct Extensions {
    /// The relay's state, in the order in which it is loaded and copied.
    pub(crate) parts: Vec<Arc<dyn Part>>,
    /// Hides events from some readers. The rooms implement it.
    pub(crate) visibility: Arc<dyn VisibilityRule>,
    pub(crate) membership: Arc<dyn Membership>,
}

/// Something named that a store keeps besides events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Item<'n> {
    /// A stream.
    Stream(&'n str),
    /// A queue.
    Queue(&'n str),
    /// A lock.
    Lock(&'n str),
    /// A secret.
    Secret(&'n str),
    /// A state of the event store (STORE-L06).
    Blob(&'n str),
}

/// A fault that a check has found.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Problem {
    /// What is wrong, and what to do.
    pub text: String,
    /// True if it was repaired.
    pub is_repaired: bool,
    /// True if the faulty data can be derived again from other data.
    pub is_derived: bool,
}

impl Problem {
    pub(crate) fn unrepaired(text: String) -> Self {
        Self {
            text,
            is_repaired: false,
            is_derived: false,
        }
    }
}

/// The keys that have vanished, each with the time of its request.
pub(crate) type Vanished = HashMap<PublicKey, i64>;

/// The seconds by which a client's clock may be behind, so that its request to vanish seems older than its membership.
const VANISH_SKEW: i64 = 300;

/// True if a request to vanish ends a membership: the key had joined before the request. A membership that begins in
/// the future was dated by a wrong clock, so it ends too.
pub(crate) fn ends_membership(requested_at: i64, joined_at: i64, now: i64) -> bool {
    joined_at <= requested_at.saturating_add(VANISH_SKEW) || joined_at > now.saturating_add(VANISH_SKEW)
}

/// The boxed future that the methods of `Part` and `Copier` return.
pub(crate) type Work<'w, T = ()> = BoxFuture<'w, Result<T, Box<dyn std::error::Error + Send + Sync>>>;

/// The default of a method that has nothing to do.
fn nothing<T: Default + Send + 'static>() -> Work<'static, T> {
    Box::pin(async { Ok(T::default()) })
}

/// A part of the relay's state (RELAY-100). Starts, checks, copies, restores and requests to vanish go through the list of all parts.
pub(crate) trait Part: Any + Send + Sync {
    /// True for the items in which it is stored.
    fn owns(&self, item: Item<'_>) -> bool;

    /// Starts a copy into another store. `None` if the part starts anew there.
    fn copier(&self) -> Option<Box<dyn Copier>>;

    /// Reads what any node has stored so far.
    fn load<'n>(&'n self, _node: &'n Node) -> BoxFuture<'n, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Finds the faults in its data, and repairs them if asked to.
    fn check<'n>(&'n self, _node: &'n Node, _repair: bool) -> Work<'n, Vec<Problem>> {
        nothing()
    }

    /// Removes its data about keys that have vanished. A second call does nothing.
    fn forget<'n>(&'n self, _node: &'n Node, _vanished: &'n Vanished) -> Work<'n> {
        nothing()
    }

    /// The number of its files that a ban would reach.
    fn count_files<'n>(
        &'n self,
        _node: &'n Node,
        _target: Target,
    ) -> BoxFuture<'n, Result<u64, esker_events_api::Error>> {
        Box::pin(async { Ok(0) })
    }

    /// Its lines of the health report (RELAY-107).
    fn findings<'n>(&'n self, _node: &'n Node) -> Work<'n, Vec<Finding>> {
        nothing()
    }

    /// True while it denies access to something, because a record cannot be read.
    fn is_damaged(&self, _node: &Node) -> bool {
        false
    }

    /// Repeats in a restored store what must not be undone, and notes what is lost (RELAY-104).
    fn carry_over<'n>(&'n self, _restore: &'n Restore) -> Work<'n> {
        nothing()
    }

    /// Notes the members and roles that only the replaced store or the source of a merge has, and grants them again if
    /// the operator has asked for that (RELAY-163).
    fn carry_grants<'n>(&'n self, _restore: &'n Restore) -> Work<'n> {
        nothing()
    }

    /// Adds what a merge brings back besides events, or counts it if the source is another relay (RELAY-161).
    fn merge<'n>(&'n self, _restore: &'n Restore, _is_same_relay: bool) -> Work<'n> {
        nothing()
    }

    /// Signs the events that clients need after a merge, or after a restore if the store `went_back` (RELAY-166).
    fn republish<'n>(&'n self, _node: &'n Node, _went_back: bool) -> Work<'n> {
        nothing()
    }

    /// False for an event of another copy of the store that a merge must leave out (RELAY-105).
    fn admits(&self, _event: &Event) -> bool {
        true
    }

    /// True for an event of a merge that more people could read in this store than in its source.
    fn exposes(&self, _source: &Node, _event: &Event) -> bool {
        false
    }

    /// The kinds of the relay's own events that do not follow from the state, so that a new key must sign them again (RELAY-108).
    fn signed_kinds(&self) -> &'static [u16] {
        &[]
    }

    /// Runs before events come back from the quarantine or a backup, and with an empty list after the last ones.
    fn restoring<'n>(&'n self, _node: &'n Node, _ids: &'n [EventId]) -> Work<'n> {
        nothing()
    }
}

/// Copies one part. Each step can be repeated, and makes the destination equal or says why it cannot.
pub(crate) trait Copier: Send {
    /// Fails if the destination cannot become a copy. It writes nothing.
    fn check<'t>(&'t mut self, _transfer: &'t Transfer) -> Work<'t> {
        nothing()
    }

    /// Copies what must not lag behind the events. It runs before each page of them.
    fn before_events<'t>(&'t mut self, _transfer: &'t Transfer) -> Work<'t> {
        nothing()
    }

    /// Copies the rest, once the events have caught up.
    fn after_events<'t>(&'t mut self, _transfer: &'t Transfer) -> Work<'t> {
        nothing()
    }
}

/// Settings before and after some records, within the turn that stores them.
pub(crate) struct SettingsDiff<'s> {
    pub(crate) before: &'s Settings,
    pub(crate) after: &'s Settings,
    pub(crate) records: &'s [Record],
}

/// Invites, and the lists in which the relay publishes its members.
pub(crate) trait Membership: Send + Sync {
    /// The state that it keeps in the settings, before any record is applied.
    fn annex(&self) -> Arc<dyn Annex>;

    /// True if a change of the settings may change a list.
    fn signs_lists(&self, settings: &Settings) -> bool;

    /// Signs each list that differs from the settings, and returns their kinds and names.
    fn sign_lists<'t>(
        &'t self,
        node: &'t Node,
        turn: &'t mut Turn<'_>,
        diff: SettingsDiff<'t>,
    ) -> BoxFuture<'t, Result<Vec<(u16, String)>, TurnError>>;

    /// The records that give a role its colour and order.
    fn style_role(&self, settings: &Settings, role: &Change, style: [Option<String>; 2]) -> Vec<Record>;

    /// Answers a method of NIP-86 for invites.
    fn call<'n>(
        &'n self,
        node: &'n Node,
        by: Operator,
        call: Call,
        code: String,
    ) -> BoxFuture<'n, Result<serde_json::Value, ChangeError>>;

    /// True if a `REQ` asks for an invite.
    fn is_asked(&self, settings: &Settings, filters: &[Filter]) -> bool;

    /// Answers such a `REQ`. The error is the reason for closing it.
    fn answer<'n>(
        &'n self,
        node: &'n Node,
        keys: &'n [PublicKey],
        filters: &'n [Filter],
    ) -> BoxFuture<'n, Result<Option<Event>, PrefixedReason>>;
}

impl Node {
    /// True if an item belongs to the relay's state.
    pub(crate) fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob(name) if name.starts_with(Transfer::BLOBS))
            || matches!(item, Item::Secret(name) if name.starts_with(Transfer::SECRETS))
            || self.extensions.parts.iter().any(|part| part.owns(item))
    }

    /// The number of uploaded files that a ban hides, that its end brings back, or that its purge deletes.
    pub(crate) async fn count_files(&self, change: &Change) -> Result<u64, esker_events_api::Error> {
        // A purge deletes the quarantined events of a ban. Its entry is the ban's number, which leads to the banned
        // author or event.
        let purged = change
            .entry
            .parse()
            .ok()
            .filter(|_| change.subject == Subject::Quarantine);
        let purged = purged.and_then(|case| Some(self.settings().stored.bans.get(&case)?.target));
        let Some(target) = Target::of(change).or(purged) else {
            return Ok(0);
        };

        let mut files = 0;
        for part in &self.extensions.parts {
            files += part.count_files(self, target).await?;
        }
        Ok(files)
    }

    /// The keys that these requests make vanish from this relay.
    pub(crate) fn vanished_by<'e>(&self, requests: impl Iterator<Item = &'e Event>) -> Vanished {
        let urls = self.settings().rules.info.all_urls();
        let mut vanished = Vanished::new();
        for request in requests.filter(|request| vanish::honours(request, Some(&urls))) {
            let until = vanished.entry(request.pubkey()).or_insert(i64::MIN);
            *until = request.created_at().max(*until);
        }
        vanished
    }

    /// The part of the state that has this type.
    pub(crate) fn part<P: Part>(&self) -> &P {
        let mut parts = self.extensions.parts.iter();
        let found = parts.find_map(|part| (&**part as &dyn Any).downcast_ref());
        found.expect("the list of parts has each one")
    }
}
