//! The relay's invites, and who may make them (RELAY-53). `joining.rs` decides about their use.
//!
//! Invites are stored in the stream of settings as [`InviteRecord`]s, and each snapshot of the settings carries the
//! resulting [`InviteState`] as its [`Annex`]. The maps are persistent, so cloning the state is cheap.

mod joining;

use std::{any::Any, sync::Arc};

use esker_nostr::{PublicKey, text::has_secret_key};
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};

pub(crate) use self::joining::MembershipDecision;
use crate::{
    settings::{Annex, MemberRecord, Operator, Record, Settings},
    url::Url,
};

const CODE_BYTES: usize = 256;
/// An admin cannot make an invite once the relay has this many.
const TOTAL_INVITES_MAX: usize = 10_000;
const INVITES_PER_OPERATOR: usize = 100;

/// A code with which keys become members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Invite {
    /// The secret that a client sends.
    pub code: String,
    /// The number of keys that may use it, if that is limited.
    pub uses: Option<u32>,
    /// The number of keys that have used it.
    pub used: u32,
    /// The unix time from which it is refused.
    pub expires: Option<i64>,
    /// The role that it gives.
    pub role: Option<String>,
    /// The length in seconds of each membership that it gives. `None` means no end.
    pub member_secs: Option<i64>,
    /// Its creator.
    pub by: Operator,
}

impl Invite {
    /// An invite without limits. Its code is random unless one is given.
    pub fn new(code: Option<String>, by: Operator) -> Self {
        let random = || esker_nostr::hex::encode(&crate::identity::random::<12>());
        Self {
            code: code.unwrap_or_else(random),
            uses: None,
            used: 0,
            expires: None,
            role: None,
            member_secs: None,
            by,
        }
    }

    /// The link to the page that lets a person join the relay at this URL. The client Flotilla reads the same
    /// parameters.
    pub fn link(&self, relay: &Url) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("r", &relay.for_clients())
            .append_pair("c", &self.code);
        format!("{}/join?{}", relay.pages(), query.finish())
    }

    /// Says why nobody can use the invite any more, or returns `None` if it is still valid.
    pub fn lapse(&self, now: i64) -> Option<&'static str> {
        if self.uses.is_some_and(|uses| self.used >= uses) {
            return Some("is used up");
        }
        self.expires
            .filter(|expires| *expires <= now)
            .map(|_| "has expired")
    }
}

/// Returns the code in an invite's link. Any other text is taken as the code itself.
pub(super) fn code_in(text: &str) -> String {
    let text = text.trim();
    let query = text.split_once("/join?").map(|(_, query)| query);
    let code = query.and_then(|query| form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "c"));
    code.map_or_else(|| text.to_owned(), |(_, code)| code.into_owned())
}

/// A record of the settings' stream that is about invites, or about the style of a role.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum InviteRecord {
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
    Looks {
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

/// The invites and the styles of roles, after all [`InviteRecord`]s so far.
#[derive(Debug, Clone, Default)]
pub(super) struct InviteState {
    by_code: Map<String, Invite>,
    /// `None` is the local operator, who uses the command line and has no key.
    codes_by_creator: Map<Option<PublicKey>, Set<String>>,
    /// The keys that have used each code, with the ends of their memberships.
    claims: Map<String, Map<PublicKey, Option<i64>>>,
    /// The keys that have left by themselves.
    left: Set<PublicKey>,
    /// The colour and sort order of each role.
    pub(super) looks: Map<String, [Option<String>; 2]>,
}

impl InviteState {
    /// The state in a snapshot of the settings, which holds it as a `dyn Annex`.
    pub(super) fn of(settings: &Settings) -> &Self {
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
            InviteRecord::Looks { role, color, order } => next.looks.insert_mut(role, [color, order]),
        }

        Some(Arc::new(next))
    }

    /// Returns the state without the invites and claims of a key that has asked to vanish, or `None` if the state
    /// has nothing about the key.
    fn without(&self, key: PublicKey) -> Option<Arc<dyn Annex>> {
        let mut next = self.clone();
        let own = self.codes_by_creator.get(&Some(key));
        let mut claimed = self
            .claims
            .iter()
            .filter(|(_, keys)| keys.contains_key(&key))
            .peekable();
        if !next.left.remove_mut(&key) && own.is_none() && claimed.peek().is_none() {
            return None;
        }

        for (code, keys) in claimed {
            next.claims.insert_mut(code.clone(), keys.remove(&key));
        }
        for code in own.into_iter().flatten() {
            next.remove(code);
        }

        next.codes_by_creator.remove_mut(&Some(key));
        Some(Arc::new(next))
    }
}

/// A view of the invites in one snapshot of the settings.
#[derive(Clone, Copy)]
pub(crate) struct Invites<'s> {
    settings: &'s Settings,
}

impl<'s> Invites<'s> {
    pub(crate) fn new(settings: &'s Settings) -> Self {
        Self { settings }
    }

    pub(super) fn get(self, code: &str) -> Option<&'s Invite> {
        InviteState::of(self.settings).by_code.get(code)
    }

    /// The invites that an operator may see and delete. An admin gets all invites, and other operators get
    /// their own.
    pub(crate) fn of(self, by: Operator) -> impl Iterator<Item = &'s Invite> {
        let all = self
            .settings
            .is_admin(by)
            .then(|| InviteState::of(self.settings).by_code.values());
        let own = all.is_none().then(|| self.made_by(by));
        all.into_iter().flatten().chain(own.into_iter().flatten())
    }

    pub(super) fn made_by(self, by: Operator) -> impl Iterator<Item = &'s Invite> {
        let codes = InviteState::of(self.settings).codes_by_creator.get(&by.key());
        codes.into_iter().flatten().filter_map(move |code| self.get(code))
    }

    pub(crate) fn check(self, invite: &Invite) -> Result<(), String> {
        self.check_inviter(invite)?;

        let code = &invite.code;
        if !(1..=CODE_BYTES).contains(&code.len()) || code.trim() != code || has_secret_key(code) {
            return Err(format!(
                "a code must have 1 to {CODE_BYTES} bytes, no space at its ends, and no secret key"
            ));
        }
        if self.get(code).is_some() {
            return Err("there already is an invite with this code".into());
        }

        let (made, most) = if self.settings.is_admin(invite.by) {
            (InviteState::of(self.settings).by_code.size(), TOTAL_INVITES_MAX)
        } else {
            (self.made_by(invite.by).count(), INVITES_PER_OPERATOR)
        };
        if made >= most {
            return Err(format!("you may have {most} invites; delete some first"));
        }
        Ok(())
    }

    /// Checks that the creator may still make this invite. An invite stops working when its creator may not.
    fn check_inviter(self, invite: &Invite) -> Result<(), String> {
        if !self.settings.rules.has_members {
            return Err("this relay takes no invites; set `members.enabled = true`".into());
        }
        if !self.settings.may_invite(invite.by) {
            return Err("your role does not allow this; ask an admin to grant you `createclaim`".into());
        }
        match &invite.role {
            Some(_) if !self.settings.is_admin(invite.by) => Err("only relay admins may give roles".into()),
            Some(role) if !self.settings.stored.is_role(role) => Err(format!(
                "there is no role `{role}`; `esker role list` shows the roles"
            )),
            _ => Ok(()),
        }
    }

    /// Like `Invite::lapse`, but also checks that the relay takes invites, and that the creator may still invite.
    pub(crate) fn lapse_of(self, invite: &Invite, now: i64) -> Option<&'static str> {
        if !self.settings.rules.has_members {
            return Some("needs `members.enabled = true`");
        }
        invite.lapse(now).or_else(|| {
            self.check_inviter(invite)
                .err()
                .map(|_| "needs a right or role that is gone")
        })
    }
}
