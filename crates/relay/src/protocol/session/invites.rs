//! The request with which older clients ask for an invite: a `REQ` for kind 28935 (RELAY-53).

use esker_nostr::{Event, Filter};

use super::Session;
use crate::{
    kinds::INVITE,
    settings::{Entry, Invite, Operator, Record, Settings},
};

/// The seconds for which such an invite holds.
const WEEK: i64 = 7 * 86_400;

impl Session {
    /// An invite for one key, if a filter asks for nothing else. The client gets the same one until it is used or a day old.
    pub(super) async fn invite_for(&self, filters: &[Filter]) -> Result<Option<Event>, String> {
        let node = &self.relay.node;
        let asks = |filter: &Filter| filter.kinds.as_deref() == Some(&[INVITE]);
        if !filters.iter().any(asks) || !node.settings().rules.has_members {
            return Ok(None);
        }
        let keys = self.keys();
        let Some(by) = keys
            .iter()
            .map(|key| Operator::Key(*key))
            .find(|by| node.settings().may_invite(*by))
        else {
            let prefix = if keys.is_empty() {
                "auth-required"
            } else {
                "restricted"
            };
            return if filters.iter().all(asks) {
                Err(format!("{prefix}: only those who may invite get an invite code"))
            } else {
                Ok(None)
            };
        };
        let now = node.clock.now();
        let is_such = |invite: &&Invite| invite.by == by && invite.uses == Some(1) && invite.role.is_none();
        let is_fresh = |invite: &&Invite| invite.lapse(now + WEEK - 86_400).is_none();
        let fresh = node
            .settings()
            .invites_of(by)
            .filter(is_such)
            .find(is_fresh)
            .cloned();
        let invite = fresh.clone().unwrap_or_else(|| Invite {
            uses: Some(1),
            expires: Some(now + WEEK),
            ..Invite::new(None, by)
        });
        if fresh.is_none() {
            let decide = |settings: &Settings| {
                // Such a client cannot delete those that have lapsed.
                let lapsed = settings
                    .invites_of(by)
                    .filter(is_such)
                    .filter(|old| old.lapse(now).is_some());
                let mut entries: Vec<_> = lapsed.map(|old| Entry::Uninvite(old.code.clone())).collect();
                if entries.is_empty() {
                    settings.check_invite(&invite)?;
                }
                entries.push(Entry::Invite(invite.clone()));
                Ok(entries.into_iter().map(Record::Members).collect())
            };
            node.change_members(decide)
                .await
                .map_err(|error| format!("error: {error}"))?;
        }
        let signer = node.signer().await.map_err(|error| format!("error: {error}"))?;
        Ok(Some(signer.sign(
            INVITE,
            &[vec!["-"], vec!["claim", &invite.code]],
            "",
        )))
    }
}
