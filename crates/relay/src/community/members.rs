//! The members of the relay: invites, requests to join and to leave, and the lists that name them (NIP-43,
//! RELAY-53, 54).
//!
//! Members and invites are records in the stream of settings (`invites.rs`). `handler.rs` turns requests into such
//! records, and `lists.rs` publishes the result.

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
        ChangeError, Copier, Item, Membership, Node, Part, PartFuture, Problem, Restore, SettingsDiff,
        SettingsDraft, Vanished,
    },
    reason::PrefixedReason,
    settings::{Annex, Call, Change, MemberRecord, Operator, Record, Settings},
};

/// Connects memberships to a node, as its [`Membership`] and as a [`Part`].
pub(crate) struct Members;

fn publishes_lists(settings: &Settings) -> bool {
    settings.rules.has_members || settings.rules.has_rooms
}

impl Membership for Members {
    fn annex(&self) -> Arc<dyn Annex> {
        Arc::new(InviteState::default())
    }

    fn signs_lists(&self, settings: &Settings) -> bool {
        // A command may lack the configuration, and must still end the rooms of a member that it removes.
        publishes_lists(settings) || !settings.fixed.is_serving && settings.hides_unknown_rooms()
    }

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
        let styling = InviteRecord::RoleStyle { role, color, order };
        settings
            .rules
            .has_members
            .then(|| styling.into())
            .into_iter()
            .collect()
    }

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
                _ => {
                    let settings = node.settings();
                    let open = Invites::new(&settings)
                        .visible_to(by)
                        .filter(|invite| invite.lapse(node.clock.now()).is_none());
                    return Ok(open.map(|invite| invite.code.clone()).collect());
                }
            }
            Ok(true.into())
        })
    }

    fn asks_for_invite(&self, settings: &Settings, filters: &[Filter]) -> bool {
        settings.rules.has_members && filters.iter().any(asks_for_invite)
    }

    fn invite_event<'n>(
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

/// The stored state of this part is its signed lists and notices, which a copy takes along with all other events.
impl Part for Members {
    fn owns(&self, _: Item<'_>) -> bool {
        false
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        None
    }

    /// Reports each stored list that differs from the settings. With `repair`, it replaces those lists.
    fn check<'n>(&'n self, node: &'n Node, repair: bool) -> PartFuture<'n, Vec<Problem>> {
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
    fn carry_over<'n>(&'n self, restore: &'n Restore) -> PartFuture<'n> {
        Box::pin(async move {
            let settings = restore.node.snapshot();
            let mut records = Vec::new();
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
                        restore.count_lost("invites", 1);
                        continue;
                    }
                    _ => continue,
                };

                if Invites::new(&settings).get(&code).is_some() {
                    restore.count_kept(label, 1);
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
    fn republish<'n>(&'n self, node: &'n Node, _went_back: bool) -> PartFuture<'n> {
        Box::pin(async move { self.check(node, true).await.map(drop) })
    }

    /// The kinds to sign again when the relay's key is replaced. The lists are not among them, because they follow from
    /// the settings.
    fn signed_kinds(&self) -> &'static [u16] {
        &[MEMBER_ADDED, MEMBER_REMOVED]
    }

    /// Deletes the notices about the keys that have asked to vanish, unless they are still members.
    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> PartFuture<'n> {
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
        Invites::new(settings).check_new(&invite)?;
        Ok(vec![InviteRecord::Invite(invite).into()])
    };
    node.change_in_turn(decide).await.map(drop)
}

/// Deletes an invite. Only its creator and admins may.
pub(crate) async fn uninvite(node: &Node, by: Operator, code: &str) -> Result<(), ChangeError> {
    let decide = |settings: &Settings| {
        let invite = Invites::new(settings)
            .get(code)
            .filter(|invite| invite.by == by || settings.is_admin(by));
        let code = invite.ok_or("you have no invite with this code")?.code.clone();
        Ok(vec![InviteRecord::Uninvite(code).into()])
    };
    node.change_in_turn(decide).await.map(drop)
}
