//! The invites and the styles of roles, as their stored records build them.
//!
//! Each [`InviteRecord`] is stored in the stream of settings. Each snapshot of the settings carries the resulting
//! [`InviteState`] as its [`Annex`]. The maps are persistent, so cloning the state is cheap.

use std::{any::Any, sync::Arc};

use esker_nostr::PublicKey;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};

use super::Invite;
use crate::settings::{Annex, MemberRecord, Record, Settings};

/// A record of the settings' stream that is about invites, or about the style of a role.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InviteRecord {
    /// Creates an invite.
    Invite(Invite),
    /// Deletes the invite with this code.
    Uninvite(String),
    /// A key has used this code. Older releases wrote this.
    Claimed(String),
    /// This key has used this code. Its membership was to end at `until`.
    ClaimedBy {
        code: String,
        key: String,
        until: Option<i64>,
    },
    /// This key has left by itself, so it may come back with a code that it has used.
    Left(String),
    /// A key that had left has come back.
    Returned(String),
    /// The colour and sort order of a role, for clients.
    #[serde(rename = "looks")]
    RoleStyle {
        role: String,
        color: Option<String>,
        order: Option<String>,
    },
}

impl From<InviteRecord> for Record {
    fn from(record: InviteRecord) -> Self {
        Self::Members(MemberRecord::Other(serde_json::json!(record)))
    }
}

/// How clients show a role.
#[derive(Debug, Clone)]
pub(crate) struct RoleStyle {
    pub(crate) color: Option<String>,
    pub(crate) order: Option<String>,
}

/// The invites and the styles of roles, after all [`InviteRecord`]s so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct InviteState {
    pub(super) by_code: Map<String, Invite>,
    /// `None` is the local operator, who uses the command line and has no key.
    pub(super) codes_by_creator: Map<Option<PublicKey>, Set<String>>,
    /// The keys that have used each code, with the ends of their memberships.
    pub(super) claims: Map<String, Map<PublicKey, Option<i64>>>,
    /// The keys that have left by themselves.
    pub(super) left: Set<PublicKey>,
    pub(crate) role_styles: Map<String, RoleStyle>,
}

impl InviteState {
    /// The state in a snapshot of the settings, which holds it as a `dyn Annex`.
    pub(crate) fn of(settings: &Settings) -> &Self {
        let annex = settings.stored.annex.as_deref().map(|annex| annex as &dyn Any);
        annex
            .and_then(<dyn Any>::downcast_ref)
            .expect("a node's settings have the invites")
    }

    /// Deletes an invite and its claims.
    fn remove(&mut self, code: &str) {
        if let Some(codes) = self
            .by_code
            .get(code)
            .and_then(|invite| self.codes_by_creator.get_mut(&invite.by.key()))
        {
            codes.remove_mut(code);
        }
        self.by_code.remove_mut(code);
        self.claims.remove_mut(code);
    }
}

impl Annex for InviteState {
    /// Returns the state after a record, or `None` if the record is not about invites or cannot be applied.
    fn with(&self, record: serde_json::Value) -> Option<Arc<dyn Annex>> {
        let mut next = self.clone();
        match serde_json::from_value(record).ok()? {
            InviteRecord::Invite(invite) => {
                next.remove(&invite.code);
                let codes = next
                    .codes_by_creator
                    .get(&invite.by.key())
                    .cloned()
                    .unwrap_or_default();
                next.codes_by_creator
                    .insert_mut(invite.by.key(), codes.insert(invite.code.clone()));
                next.by_code.insert_mut(invite.code.clone(), invite);
            }
            InviteRecord::Uninvite(code) => next.remove(&code),
            InviteRecord::Claimed(code) => next.by_code.get_mut(&code)?.used += 1,
            InviteRecord::ClaimedBy { code, key, until } => {
                next.by_code.get_mut(&code)?.used += 1;
                next.left.remove_mut(&PublicKey::from_hex(&key)?);
                let claims = next.claims.get(&code).cloned().unwrap_or_default();
                next.claims
                    .insert_mut(code, claims.insert(PublicKey::from_hex(&key)?, until));
            }
            InviteRecord::Left(key) => next.left.insert_mut(PublicKey::from_hex(&key)?),
            InviteRecord::Returned(key) => drop(next.left.remove_mut(&PublicKey::from_hex(&key)?)),
            InviteRecord::RoleStyle { role, color, order } => {
                next.role_styles.insert_mut(role, RoleStyle { color, order });
            }
        }

        Some(Arc::new(next))
    }

    /// Returns the state without the invites and claims of a key that has asked to vanish, or `None` if the state
    /// has nothing about the key.
    fn without(&self, key: PublicKey) -> Option<Arc<dyn Annex>> {
        let mut next = self.clone();
        let own_codes = self.codes_by_creator.get(&Some(key));
        let mut claimed = self
            .claims
            .iter()
            .filter(|(_, keys)| keys.contains_key(&key))
            .peekable();
        let had_left = next.left.remove_mut(&key);
        if !had_left && own_codes.is_none() && claimed.peek().is_none() {
            return None;
        }

        for (code, keys) in claimed {
            next.claims.insert_mut(code.clone(), keys.remove(&key));
        }
        for code in own_codes.into_iter().flatten() {
            next.remove(code);
        }

        next.codes_by_creator.remove_mut(&Some(key));
        Some(Arc::new(next))
    }
}
