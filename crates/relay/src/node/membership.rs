//! Changes of the settings that commit together with the lists that the relay signs about its members (RELAY-54).

use std::sync::Arc;

use esker_coord_api::Payload;
use esker_events_turn::{Turn, TurnError};
use esker_nostr::{Event, EventFields, Filter, PublicKey, kind};

use super::{ChangeError, Node, SETTINGS_STREAM};
use crate::{
    kinds::{MEMBER_ADDED, MEMBER_REMOVED, MEMBERS, ROLE, ROOM_CREATORS},
    lists::{Signed, tag},
    settings::{Entry, Invite, Operator, Record, Settings},
};

/// The settings as a turn has left them so far.
pub(crate) struct SettingsDraft<'n> {
    node: &'n Node,
    before: Arc<Settings>,
    pub(crate) after: Settings,
    records: Vec<Record>,
}

/// The result of finishing a draft.
pub(crate) struct Written {
    /// The offset of its first record, or 0.
    offset: i64,
    /// The kinds and names of the lists that it has signed or withdrawn.
    pub(crate) lists: Vec<(u16, String)>,
}

impl<'n> SettingsDraft<'n> {
    /// Begins with every change of every node. The turn keeps out further ones.
    pub(crate) async fn begin(node: &'n Node, _: &mut Turn<'_>) -> Result<Self, TurnError> {
        node.read_changes().await?;
        let before = node.snapshot();
        Ok(Self {
            node,
            after: Settings::clone(&before),
            before,
            records: Vec::new(),
        })
    }

    pub(crate) fn add(&mut self, records: Vec<Record>) {
        for record in records {
            self.after.anticipate(record.clone());
            self.records.push(record);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Writes the records, and signs each list that differs from the settings.
    pub(crate) async fn finish(self, turn: &mut Turn<'_>) -> Result<Written, TurnError> {
        let Self {
            node,
            before,
            after,
            records,
        } = self;
        let payloads: Result<Vec<_>, _> = records.iter().map(Payload::json).collect();
        let offsets = turn.effects().publish_batch(SETTINGS_STREAM, payloads?).await?;

        let keys = node.own_signer().await?.keys();
        let filter = Filter::default().kinds([MEMBERS, ROLE, ROOM_CREATORS]);
        let (signed, lists) = (
            Signed::read(&*node.store, keys.public(), filter).await?,
            after.lists(),
        );
        // All get one time, later than that of every list. So they also follow the 8000, 8001 and deletions of earlier commits.
        let newest = signed
            .events()
            .map(|list| list.created_at().saturating_add(1))
            .max();
        let at = node.clock.now().max(newest.unwrap_or(0));
        let sign = |kind, about| Arc::new(keys.sign(kind, at, &[tag(["-"]), about], ""));

        let (mut events, mut changed) = (Vec::new(), Vec::new());
        if after.rules.has_members {
            let (was, is) = (before.members(), after.members());
            let about = |kind, key: &PublicKey| sign(kind, tag(["p", &key.to_string()]));
            events.extend(is.difference(&was).map(|key| about(MEMBER_ADDED, key)));
            events.extend(was.difference(&is).map(|key| about(MEMBER_REMOVED, key)));
            let is_gone = |role: &&Event| {
                role.kind() == ROLE && after.stored.roles().all(|(id, _)| id != role.identifier())
            };
            for role in signed.events().filter(is_gone) {
                events.push(sign(
                    kind::DELETION,
                    tag(["a", &format!("{ROLE}:{}:{}", keys.public(), role.identifier())]),
                ));
                changed.push((ROLE, role.identifier().to_owned()));
            }
        }
        let has_news = !events.is_empty();
        for list in lists
            .iter()
            .filter(|list| !signed.has(list) || has_news && list.kind == MEMBERS)
        {
            events.push(list.sign(keys, at));
            changed.push((list.kind, list.name.clone()));
        }
        super::insert_own(turn, events).await?;
        Ok(Written {
            offset: offsets.first().copied().unwrap_or(0),
            lists: changed,
        })
    }
}

impl Node {
    /// Decides about records in a write turn, and commits them with the lists. Returns the offset of the first, or 0.
    pub(crate) async fn change_members(
        &self,
        decide: impl FnOnce(&Settings) -> Result<Vec<Record>, String>,
    ) -> Result<i64, ChangeError> {
        let mut turn = self.begin().await?;
        let mut draft = SettingsDraft::begin(self, &mut turn).await?;
        draft.add(decide(&draft.after).map_err(ChangeError::Invalid)?);
        let written = draft.finish(&mut turn).await?;
        turn.commit().await?;
        self.read_changes().await?;
        Ok(written.offset)
    }

    pub(crate) async fn invite(&self, invite: Invite) -> Result<(), ChangeError> {
        let decide = |settings: &Settings| {
            settings.check_invite(&invite)?;
            Ok(vec![Record::Members(Entry::Invite(invite))])
        };
        self.change_members(decide).await.map(drop)
    }

    pub(crate) async fn uninvite(&self, by: Operator, code: &str) -> Result<(), ChangeError> {
        let decide = |settings: &Settings| {
            let invite = settings.invites_of(by).find(|invite| invite.code == code);
            let code = invite.ok_or("you have no invite with this code")?.code.clone();
            Ok(vec![Record::Members(Entry::Uninvite(code))])
        };
        self.change_members(decide).await.map(drop)
    }
}
