//! Invites, and the decisions about requests to join and to leave the relay (RELAY-53).
//!
//! A *key* is a user's public key. A *member* is a key that the relay allows as an author, forever or until an end
//! date. An *operator* administers the relay. Operators who are admins, or have been granted `createclaim`, can create
//! invites. An invite can also give its users a *role*, such as moderator.
//!
//! The relay's settings are a stream of *records*. Invites are stored there as `InviteRecord`s, and each snapshot
//! of the settings carries the resulting `InviteState` as its *annex*. The maps are persistent, so cloning the
//! state is cheap. `join` and `leave` change nothing themselves: they return the records that the caller must store.
//!
//! A *claim* is a key's use of a code. An invite *lapses* when it is used up or expires. Flotilla is a Nostr
//! client.

use std::{any::Any, sync::Arc};

use esker_nostr::{PublicKey, text::has_secret_key};
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};

use crate::{
    reason::PrefixedReason,
    settings::{Annex, Change, MemberRecord, Operator, Record, Settings, Subject, Value},
    url::Url,
};

/// The most bytes of a code.
const CODE_BYTES: usize = 256;
/// An admin cannot make an invite once the relay has this many in total.
const ADMIN_INVITES: usize = 10_000;
/// The most invites of their own that any other operator may have.
const INVITES: usize = 100;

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

    /// The link to the page that lets a person join the relay at this URL. Flotilla reads the same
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
    /// The codes of each creator. `None` is the local operator, who uses the command line and has no key.
    codes: Map<Option<PublicKey>, Set<String>>,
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
            .and_then(|invite| self.codes.get_mut(&invite.by.key()))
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
                let codes = next.codes.get(&invite.by.key()).cloned().unwrap_or_default();
                next.codes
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
        let own = self.codes.get(&Some(key));
        let mut claimed = self
            .claims
            .iter()
            .filter(|(_, keys)| keys.contains_key(&key))
            .peekable();
        // `remove_mut` takes the key out of `left`, and returns whether it was there.
        if !next.left.remove_mut(&key) && own.is_none() && claimed.peek().is_none() {
            return None;
        }

        for (code, keys) in claimed {
            next.claims.insert_mut(code.clone(), keys.remove(&key));
        }
        for code in own.into_iter().flatten() {
            next.remove(code);
        }

        next.codes.remove_mut(&Some(key));
        Some(Arc::new(next))
    }
}

/// The decision about a request to join or to leave.
#[derive(Debug)]
pub(crate) enum MembershipDecision {
    /// The request is accepted with this message, and these records must be stored.
    Accepted(PrefixedReason, Vec<Record>),
    Refused(PrefixedReason),
    /// There is no such code, so the client may be guessing.
    Unknown,
}

/// A view of the invites in one snapshot of the settings.
#[derive(Clone, Copy)]
pub(crate) struct Invites<'s>(pub(crate) &'s Settings);

impl<'s> Invites<'s> {
    pub(super) fn get(self, code: &str) -> Option<&'s Invite> {
        InviteState::of(self.0).by_code.get(code)
    }

    /// The invites that an operator may see and delete. An admin gets all invites, and other operators get
    /// their own.
    pub(crate) fn of(self, by: Operator) -> impl Iterator<Item = &'s Invite> {
        let all = self
            .0
            .is_admin(by)
            .then(|| InviteState::of(self.0).by_code.values());
        let own = all.is_none().then(|| self.made_by(by));
        all.into_iter().flatten().chain(own.into_iter().flatten())
    }

    pub(super) fn made_by(self, by: Operator) -> impl Iterator<Item = &'s Invite> {
        let codes = InviteState::of(self.0).codes.get(&by.key());
        codes.into_iter().flatten().filter_map(move |code| self.get(code))
    }

    /// Checks a new invite.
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

        let (made, most) = if self.0.is_admin(invite.by) {
            (InviteState::of(self.0).by_code.size(), ADMIN_INVITES)
        } else {
            (self.made_by(invite.by).count(), INVITES)
        };
        if made >= most {
            return Err(format!("you may have {most} invites; delete some first"));
        }
        Ok(())
    }

    /// Checks that the creator may still make this invite. An invite stops working when its creator may not.
    fn check_inviter(self, invite: &Invite) -> Result<(), String> {
        if !self.0.rules.has_members {
            return Err("this relay takes no invites; set `members.enabled = true`".into());
        }
        if !self.0.may_invite(invite.by) {
            return Err("your role does not allow this; ask an admin to grant you `createclaim`".into());
        }
        match &invite.role {
            Some(_) if !self.0.is_admin(invite.by) => Err("only relay admins may give roles".into()),
            Some(role) if !self.0.stored.is_role(role) => Err(format!(
                "there is no role `{role}`; `esker role list` shows the roles"
            )),
            _ => Ok(()),
        }
    }

    /// Decides about a request to join. `code` is empty if the request has none.
    ///
    /// A valid code admits a new member, extends a membership that has an end date, or readmits a key that has left.
    /// Each refusal contains the words `invite code`, because Flotilla looks for them.
    pub(crate) fn join(self, key: PublicKey, code: &str, now: i64) -> MembershipDecision {
        let invite = self
            .get(code.trim())
            .or_else(|| self.get(&code_in(code)))
            .filter(|invite| self.check_inviter(invite).is_ok());
        // `until` is the end of the key's present membership, if it has one. `earlier_use` is `Some` if the key has
        // used this code before, and holds the end of the membership that it got then.
        let until = self.0.member_until(&key);
        let claims = invite.and_then(|invite| InviteState::of(self.0).claims.get(&invite.code));
        let earlier_use = claims.and_then(|claims| claims.get(&key)).copied();

        // A member whose membership ends can extend it with a valid code that they have not used yet.
        let renews = until.is_some()
            && earlier_use.is_none()
            && invite.is_some_and(|invite| invite.lapse(now).is_none());
        if self.0.is_member(&key)
            && until.is_none()
            && let Some(invite) = invite.filter(|invite| earlier_use.is_none() && invite.lapse(now).is_none())
            && let Some(decision) = self.promote(key, invite, now)
        {
            return decision;
        }
        // Any other member is told that they are a member already. The exception is a member with an end date who sends
        // an unknown code: that is a failed renewal, and ends as `Unknown` below.
        if self.0.is_member(&key) && !renews && (until.is_none() || code.is_empty() || invite.is_some()) {
            return MembershipDecision::Accepted(
                PrefixedReason::duplicate("you are already a member"),
                Vec::new(),
            );
        }

        let invite = match invite {
            Some(invite) => invite,
            None if !code.is_empty() => return MembershipDecision::Unknown,
            None if self.0.limits_writers() || self.0.limits_readers() => {
                return MembershipDecision::Refused(PrefixedReason::restricted(
                    "you need an invite code to join this relay",
                ));
            }
            None => {
                return MembershipDecision::Accepted(
                    PrefixedReason::info("this relay is open to everybody"),
                    Vec::new(),
                );
            }
        };

        // Builds a record that allows an author or grants a role (`Subject::Right`), in the name of the inviter.
        let change = |subject, entry: String, reason: &str| Record::Change {
            change: Change::new(subject, entry, Some(Value::Allowed(reason.to_owned()))),
            by: invite.by,
            at: now,
        };
        let mut records = vec![change(Subject::Author, key.to_string(), "joined with an invite")];

        // A key that comes back does not count as another use. It gets the rest of its membership, but no
        // role, because an admin may have revoked that.
        if let Some(until) = earlier_use {
            // The key must have left by itself, and neither its membership nor the invite may have expired.
            if !InviteState::of(self.0).left.contains(&key)
                || until.into_iter().chain(invite.expires).any(|end| end <= now)
            {
                return MembershipDecision::Refused(PrefixedReason::restricted(
                    "you have already used this invite code; ask for a new one",
                ));
            }
            records.push(InviteRecord::Returned(key.to_string()).into());
            records.extend(until.map(|at| Record::until(&key, at)));
            return MembershipDecision::Accepted(PrefixedReason::info("welcome back"), records);
        }

        if let Some(lapse) = invite.lapse(now) {
            return MembershipDecision::Refused(PrefixedReason::restricted(format!(
                "this invite code {lapse}"
            )));
        }

        // A renewal adds its time to what is left of the present membership.
        let until = invite
            .member_secs
            .map(|seconds| until.unwrap_or(now).max(now).saturating_add(seconds));
        let code = invite.code.clone();
        let claimed = InviteRecord::ClaimedBy {
            code,
            key: key.to_string(),
            until,
        };
        records.push(claimed.into());
        records.extend(until.map(|at| Record::until(&key, at)));
        if let Some(role) = &invite.role {
            records.push(change(Subject::Right, format!("{key} {role}"), ""));
        }

        if renews {
            return MembershipDecision::Accepted(
                PrefixedReason::info("your membership was renewed"),
                records,
            );
        }
        MembershipDecision::Accepted(PrefixedReason::info("welcome"), records)
    }

    /// Decides about an unused, valid invite of a member without an end date. Returns `None` unless the invite gives a
    /// role that the member lacks (RELAY-269).
    fn promote(self, key: PublicKey, invite: &Invite, now: i64) -> Option<MembershipDecision> {
        let role = invite
            .role
            .as_deref()
            .filter(|role| self.0.roles_of(key).all(|own| own != *role))?;
        // A role ends only with its membership, so this member would keep it forever.
        if invite.member_secs.is_some() {
            return Some(MembershipDecision::Refused(PrefixedReason::restricted(
                "this invite code gives its role for a limited time, but your membership has no end; ask an admin for the role",
            )));
        }

        let claimed = InviteRecord::ClaimedBy {
            code: invite.code.clone(),
            key: key.to_string(),
            until: None,
        };
        let grant = Record::Change {
            change: Change::new(
                Subject::Right,
                format!("{key} {role}"),
                Some(Value::Allowed(String::new())),
            ),
            by: invite.by,
            at: now,
        };
        let message = PrefixedReason::info(&format!("you now have the role {role}"));
        Some(MembershipDecision::Accepted(message, vec![claimed.into(), grant]))
    }

    /// Decides about a request to leave.
    pub(crate) fn leave(self, key: PublicKey, now: i64) -> MembershipDecision {
        // These records end the membership and its roles. There are none if the key has neither.
        let mut records = self.0.dismissal(key, Operator::Key(key), now);
        if !records.is_empty() {
            records.push(InviteRecord::Left(key.to_string()).into());
        }

        if self.0.stays_member(key) {
            return MembershipDecision::Refused(PrefixedReason::restricted(
                "the relay's configuration makes you a member; ask its operator",
            ));
        }
        if records.is_empty() {
            return MembershipDecision::Accepted(PrefixedReason::duplicate("you are not a member"), records);
        }
        MembershipDecision::Accepted(PrefixedReason::info("goodbye"), records)
    }

    /// Like `Invite::lapse`, but also checks that the relay takes invites, and that the creator may still invite.
    pub(crate) fn lapse_of(self, invite: &Invite, now: i64) -> Option<&'static str> {
        if !self.0.rules.has_members {
            return Some("needs `members.enabled = true`");
        }
        invite.lapse(now).or_else(|| {
            self.check_inviter(invite)
                .err()
                .map(|_| "needs a right or role that is gone")
        })
    }
}
