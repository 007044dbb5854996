//! The members of the relay: invites, requests to join and to leave, and the lists that name them (NIP-43,
//! RELAY-53, 54).
//!
//! A `Node` is one running relay. Its *settings* say who is a member, and are built from a stored stream of *records*,
//! each of which is one change. The invites are records in the same stream (`InviteRecord`). The state that they build
//! is kept within the settings as an [`Annex`], and `Invites` reads it.
//!
//! A *list* is a replaceable event in which the relay publishes its members or roles, and a *notice* announces that one
//! key was added or removed. A *turn* (write turn) is a transaction during which all other writers wait. Dropping it
//! rolls it back. `change_in_turn` passes the newest settings to a function within a turn, and commits the records that
//! the function returns.

pub(super) mod handler;
pub(crate) mod invites;
pub(super) mod invites_page;
pub(super) mod join_page;
pub(crate) mod lists;
mod requests;

use std::sync::Arc;

use esker_db_api::BoxFuture;
use esker_events::{Turn, TurnError};
use esker_nostr::{Event, Filter, PublicKey};

use self::invites::{Invite, InviteRecord, InviteState, Invites};
use super::rooms::departures;
use crate::{
    kinds::{INVITE, MEMBER_ADDED, MEMBER_REMOVED},
    node::{
        ChangeError, Copier, Item, Membership, Node, Part, Problem, Restore, SettingsDiff, SettingsDraft,
        Vanished, Work,
    },
    reason::PrefixedReason,
    settings::{Annex, Call, Change, MemberRecord, Operator, Record, Settings},
};

/// Connects memberships to a node through two traits. With `Membership`, the node delegates invites and lists to this
/// module. With `Part`, which each feature with stored state implements, the module takes part in consistency checks,
/// restores and requests to vanish (NIP-62).
pub(crate) struct Members;

fn publishes_lists(settings: &Settings) -> bool {
    settings.rules.has_members || settings.rules.has_rooms
}

impl Membership for Members {
    /// Returns the initial state, which has no invites.
    fn annex(&self) -> Arc<dyn Annex> {
        Arc::new(InviteState::default())
    }

    /// True if the relay publishes lists, so that each change of the settings must call `sign_lists`.
    fn signs_lists(&self, settings: &Settings) -> bool {
        // A command may lack the configuration, and must still end the rooms of a member that it removes.
        publishes_lists(settings) || !settings.fixed.is_serving && settings.hides_unknown_rooms()
    }

    /// Signs and stores each list that differs from the settings, and returns their kinds and names.
    fn sign_lists<'t>(
        &'t self,
        node: &'t Node,
        turn: &'t mut Turn<'_>,
        diff: SettingsDiff<'t>,
    ) -> BoxFuture<'t, Result<Vec<(u16, String)>, TurnError>> {
        Box::pin(async move {
            departures::end(node, turn, &diff, lists::affected(&diff)).await?;
            if !publishes_lists(diff.after) && self.signs_lists(diff.after) {
                return Ok(Vec::new());
            }
            lists::sign(node, turn, diff).await
        })
    }

    fn reinstate<'n>(
        &'n self,
        node: &'n Node,
        ended: Vec<(PublicKey, i64)>,
    ) -> BoxFuture<'n, Result<(), TurnError>> {
        Box::pin(departures::reinstate(node, ended))
    }

    /// Returns the record that gives a role its colour and sort order, or nothing if memberships are off.
    fn style_role(
        &self,
        settings: &Settings,
        role: &Change,
        [color, order]: [Option<String>; 2],
    ) -> Vec<Record> {
        let role = role.entry.clone();
        let looks = InviteRecord::Looks { role, color, order };
        settings
            .rules
            .has_members
            .then(|| looks.into())
            .into_iter()
            .collect()
    }

    /// Answers a method of the management API (NIP-86) that creates, deletes or lists invites. `by` is the caller, and
    /// `code` is the invite's code.
    fn call<'n>(
        &'n self,
        node: &'n Node,
        by: Operator,
        call: Call,
        code: String,
    ) -> BoxFuture<'n, Result<serde_json::Value, ChangeError>> {
        Box::pin(async move {
            match call {
                Call::Invite => invite(node, Invite::new(Some(code), by)).await?,
                Call::Uninvite => uninvite(node, by, &code).await?,
                // The remaining method lists the codes that the caller may see and that are still valid. `lapse`
                // returns the reason why an invite can no longer be used.
                _ => {
                    let settings = node.settings();
                    let open = Invites(&settings)
                        .of(by)
                        .filter(|invite| invite.lapse(node.clock.now()).is_none());
                    return Ok(open.map(|invite| invite.code.clone()).collect());
                }
            }
            Ok(true.into())
        })
    }

    /// True if a `REQ` asks for an invite, which `answer` then supplies.
    fn is_asked(&self, settings: &Settings, filters: &[Filter]) -> bool {
        settings.rules.has_members && filters.iter().any(asks_for_invite)
    }

    /// Returns the event with an invite code for a client that has authenticated `keys`. A client that may not invite
    /// gets an error, or `None` if its `REQ` has other filters too.
    fn answer<'n>(
        &'n self,
        node: &'n Node,
        keys: &'n [PublicKey],
        filters: &'n [Filter],
    ) -> BoxFuture<'n, Result<Option<Event>, PrefixedReason>> {
        Box::pin(requests::invite_for(node, keys, filters))
    }
}

fn asks_for_invite(filter: &Filter) -> bool {
    filter.kinds.as_deref() == Some(&[INVITE])
}

/// The stored state of this part is its signed lists and notices. A copy into another store takes them along with all
/// other events. So the part owns no other stored `Item`, and needs no `Copier`.
impl Part for Members {
    fn owns(&self, _: Item<'_>) -> bool {
        false
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        None
    }

    /// Reports each stored list that differs from the settings. With `repair`, it replaces those lists.
    fn check<'n>(&'n self, node: &'n Node, repair: bool) -> Work<'n, Vec<Problem>> {
        Box::pin(async move {
            if !node.signs_lists() {
                return Ok(Vec::new());
            }

            // Signing a draft without changes replaces exactly the wrong lists, and returns them. Without `repair`, the
            // turn is rolled back, so nothing changes.
            let mut turn = node.begin_short().await?;
            let draft = SettingsDraft::begin(node, &mut turn).await?;
            let wrong = draft.sign_lists(&mut turn).await?;
            if repair {
                turn.commit().await?;
            }
            Ok(super::lists::problems(wrong, repair))
        })
    }

    /// After a backup is restored, applies the revocations and uses of invites that happened since the backup, so that
    /// no code becomes valid again. Invites that were created since are lost.
    fn carry_over<'n>(&'n self, restore: &'n Restore) -> Work<'n> {
        Box::pin(async move {
            let settings = restore.node.snapshot();
            let mut records = Vec::new();
            // `restore.node` is the restored relay, and `restore.later` has the records that its backup lacks. `keep`
            // and `lose` count what is carried over and what is lost, for the report.
            for record in &restore.later {
                // The settings store an `InviteRecord` as JSON that they do not interpret.
                let Record::Members(MemberRecord::Other(json)) = record else {
                    continue;
                };

                let (label, code) = match serde_json::from_value(json.clone()) {
                    Ok(InviteRecord::Uninvite(code)) => ("revoked invites", code),
                    Ok(InviteRecord::Claimed(code) | InviteRecord::ClaimedBy { code, .. }) => {
                        ("uses of invites", code)
                    }
                    Ok(InviteRecord::Invite(_)) => {
                        restore.lose("invites", 1);
                        continue;
                    }
                    _ => continue,
                };

                if Invites(&settings).get(&code).is_some() {
                    restore.keep(label, 1);
                    records.push(record.clone());
                }
            }

            if !records.is_empty() {
                restore.node.publish(records).await?;
            }
            Ok(())
        })
    }

    /// Signs the outdated lists again after a restore or a merge of two stores, by running the check with a repair.
    fn republish<'n>(&'n self, node: &'n Node, _went_back: bool) -> Work<'n> {
        Box::pin(async move { self.check(node, true).await.map(drop) })
    }

    /// The kinds to sign again when the relay's key is replaced. The lists are not among them, because they follow from
    /// the settings.
    fn signed_kinds(&self) -> &'static [u16] {
        &[MEMBER_ADDED, MEMBER_REMOVED]
    }

    /// Deletes the notices about the keys that have asked to vanish, unless they are still members.
    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> Work<'n> {
        Box::pin(async move {
            let settings = node.snapshot();
            let gone = vanished.keys().filter(|key| !settings.is_member(key));
            Ok(super::lists::delete_notices(node, [MEMBER_ADDED, MEMBER_REMOVED], gone).await?)
        })
    }
}

/// Stores a new invite, if its creator may make it.
pub(crate) async fn invite(node: &Node, invite: Invite) -> Result<(), ChangeError> {
    let decide = |settings: &Settings| {
        Invites(settings).check(&invite)?;
        Ok(vec![InviteRecord::Invite(invite).into()])
    };
    node.change_in_turn(decide).await.map(drop)
}

/// Deletes an invite. Only its creator and admins may.
pub(crate) async fn uninvite(node: &Node, by: Operator, code: &str) -> Result<(), ChangeError> {
    let decide = |settings: &Settings| {
        let invite = Invites(settings)
            .get(code)
            .filter(|invite| invite.by == by || settings.is_admin(by));
        let code = invite.ok_or("you have no invite with this code")?.code.clone();
        Ok(vec![InviteRecord::Uninvite(code).into()])
    };
    node.change_in_turn(decide).await.map(drop)
}
