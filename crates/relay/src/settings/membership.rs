//! The members of the relay: invites, memberships that end, and the lists that name them (NIP-43, RELAY-53, 54).

use std::collections::{BTreeMap, BTreeSet};

use esker_nostr::{PublicKey, text::has_secret_key};
use serde::{Deserialize, Serialize};

use super::{Change, Creators, Made, Operator, Record, Settings, Subject, Target, Value, standing::Standing};
use crate::{
    kinds::{MEMBERS, ROLE, ROOM_CREATORS},
    lists::{List, tag},
    url::Url,
};

/// The most bytes of a code.
const CODE_BYTES: usize = 256;
/// The most invites of an admin, and of anybody else.
const ADMIN_INVITES: usize = 10_000;
const INVITES: usize = 100;

/// A code with which keys become members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Invite {
    /// The secret that a client sends.
    pub code: String,
    /// The number of keys that may use it, if that is limited.
    pub uses: Option<u32>,
    /// The number that have.
    pub used: u32,
    /// The unix time from which it is refused.
    pub expires: Option<i64>,
    /// The role that it gives.
    pub role: Option<String>,
    /// The seconds after which the memberships end.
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

    /// The link to the page that lets a person join the relay at this URL. Flotilla reads the same parameters.
    pub fn link(&self, relay: &Url) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("r", &relay.for_clients())
            .append_pair("c", &self.code);
        format!("{}/join?{}", relay.pages(), query.finish())
    }

    /// Says why nobody can use it any more.
    pub fn lapse(&self, now: i64) -> Option<&'static str> {
        if self.uses.is_some_and(|uses| self.used >= uses) {
            return Some("is used up");
        }
        self.expires
            .filter(|expires| *expires <= now)
            .map(|_| "has expired")
    }
}

/// A record of the settings' stream that is about members.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Entry {
    Invite(Invite),
    Uninvite(String),
    /// A key has used this code.
    Claimed(String),
    /// The membership that the record before has given ends at this time.
    Until {
        key: String,
        at: i64,
    },
    /// This key has no membership that ends.
    Untimed(String),
    /// The colour and sort order of a role, for clients.
    Looks {
        role: String,
        color: Option<String>,
        order: Option<String>,
    },
}

/// The state after all entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct Membership {
    pub(crate) invites: BTreeMap<String, Invite>,
    /// The ends of memberships. One outlasts a ban, so that the roles still end.
    pub(crate) until: BTreeMap<PublicKey, i64>,
    looks: BTreeMap<String, [Option<String>; 2]>,
}

impl Membership {
    pub(super) fn apply(&mut self, entry: Entry) {
        match entry {
            Entry::Invite(invite) => drop(self.invites.insert(invite.code.clone(), invite)),
            Entry::Uninvite(code) => drop(self.invites.remove(&code)),
            Entry::Claimed(code) => self
                .invites
                .get_mut(&code)
                .into_iter()
                .for_each(|invite| invite.used += 1),
            Entry::Until { key, at } => self.until.extend(PublicKey::from_hex(&key).map(|key| (key, at))),
            Entry::Untimed(key) => {
                if let Some(key) = PublicKey::from_hex(&key) {
                    self.until.remove(&key);
                }
            }
            Entry::Looks { role, color, order } => drop(self.looks.insert(role, [color, order])),
        }
    }
}

/// The answer to a request to join or to leave.
#[derive(Debug)]
pub(crate) enum Claim {
    /// It is accepted with this text, and with these records.
    Accepted(&'static str, Vec<Record>),
    Refused(String),
    /// There is no such code, so the client may be guessing.
    Unknown,
}

impl Settings {
    /// True if a change of the settings may change a list that the relay signs.
    pub(crate) fn signs_lists(&self) -> bool {
        self.rules.has_members || self.rules.has_rooms
    }

    pub(crate) fn is_member(&self, key: &PublicKey) -> bool {
        matches!(self.standing(key), Standing::Member | Standing::Reader)
    }

    /// The end of a member's membership, if it has one.
    pub(crate) fn member_until(&self, key: &PublicKey) -> Option<i64> {
        let until = self.stored.membership.until.get(key).copied();
        until.filter(|_| self.is_member(key))
    }

    /// The members whom an operator or the configuration names. Those from contact lists are left out.
    pub(crate) fn members(&self) -> BTreeSet<PublicKey> {
        let rules = &self.rules;
        let of_groups = rules.groups.iter().flat_map(|group| group.authors.iter());
        let configured = rules
            .lists
            .authors
            .allowed
            .iter()
            .chain(&rules.operators)
            .chain(of_groups);
        let named = configured
            .chain(self.stored.rights.keys())
            .copied()
            .chain(self.stored.authors());
        named
            .chain(PublicKey::from_hex(&rules.info.pubkey))
            .filter(|key| self.is_member(key))
            .collect()
    }

    pub(crate) fn may_create_rooms(&self, key: PublicKey) -> bool {
        match self.rules.room_creators {
            Creators::All => true,
            Creators::Allowed => self.is_member(&key),
            Creators::Operators => self.is_operator(Operator::Key(key)),
        }
    }

    /// The lists that the relay signs about itself. That of the members comes first.
    pub(crate) fn lists(&self) -> Vec<List> {
        let (members, mut lists) = (self.members(), Vec::new());
        if self.rules.has_members {
            let mut roles: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            for (key, role) in self
                .stored
                .grants()
                .filter(|(_, right)| self.stored.roles().any(|(id, _)| id == *right))
            {
                roles.entry(key).or_default().push(role);
            }
            let member = |key: &PublicKey| {
                let key = key.to_string();
                let roles = roles.get(&*key).into_iter().flatten().copied();
                ["member", &key]
                    .into_iter()
                    .chain(roles)
                    .map(str::to_owned)
                    .collect()
            };
            lists.push(List::new(
                MEMBERS,
                "",
                [tag(["-"])].into_iter().chain(members.iter().map(member)),
            ));
            lists.extend(self.stored.roles().map(|(id, text)| self.role_list(id, text)));
        }
        if self.rules.has_rooms {
            // The list is public, so it names other members only where they are public anyway.
            let is_known = |key: PublicKey| self.rules.has_members || self.is_operator(Operator::Key(key));
            let creators = members
                .iter()
                .filter(|key| is_known(**key) && self.may_create_rooms(**key));
            lists.push(List::new(
                ROOM_CREATORS,
                "",
                creators.map(|key| tag(["p", &key.to_string()])),
            ));
        }
        lists
    }

    fn role_list(&self, id: &str, text: &str) -> List {
        let looks = self.stored.membership.looks.get(id);
        let unlabelled = if looks.is_some() { (text, "") } else { (id, text) };
        let (label, description) = text.split_once(": ").unwrap_or(unlabelled);
        let [color, order] = looks.map_or([None; 2], |looks| looks.each_ref().map(Option::as_deref));
        let fields = [
            ("label", Some(label)),
            ("description", Some(description)),
            ("color", color),
            ("order", order),
        ];
        let tags = fields
            .into_iter()
            .filter_map(|(name, value)| Some(tag([name, value.filter(|value| !value.is_empty())?])));
        List::new(ROLE, id, [tag(["-"])].into_iter().chain(tags))
    }

    /// The invites that an operator may see and delete: an admin all, and others their own.
    pub(crate) fn invites_of(&self, by: Operator) -> impl Iterator<Item = &Invite> {
        let is_admin = self.is_admin(by);
        self.stored
            .membership
            .invites
            .values()
            .filter(move |invite| is_admin || invite.by == by)
    }

    /// Checks a new invite.
    pub(crate) fn check_invite(&self, invite: &Invite) -> Result<(), String> {
        self.check_inviter(invite)?;
        let code = &invite.code;
        if !(1..=CODE_BYTES).contains(&code.len()) || code.trim() != code || has_secret_key(code) {
            return Err(format!(
                "a code must have 1 to {CODE_BYTES} bytes, no space at its ends, and no secret key"
            ));
        }
        if self.stored.membership.invites.contains_key(code) {
            return Err("there already is an invite with this code".into());
        }
        let most = if self.is_admin(invite.by) {
            ADMIN_INVITES
        } else {
            INVITES
        };
        if self.invites_of(invite.by).count() >= most {
            return Err(format!("you may have {most} invites; delete some first"));
        }
        Ok(())
    }

    /// An invite holds only while its maker could make it again.
    fn check_inviter(&self, invite: &Invite) -> Result<(), String> {
        if !self.rules.has_members {
            return Err("this relay takes no invites; set `members.enabled = true`".into());
        }
        if !self.may_invite(invite.by) {
            return Err("your role does not allow this; ask an admin to grant you `createclaim`".into());
        }
        match &invite.role {
            Some(_) if !self.is_admin(invite.by) => Err("only relay admins may give roles".into()),
            Some(role) if self.stored.roles().all(|(id, _)| id != role) => Err(format!(
                "there is no role `{role}`; `esker role list` shows the roles"
            )),
            _ => Ok(()),
        }
    }

    /// Decides about a request to join. Flotilla looks for the words `invite code` in a refusal.
    pub(crate) fn join(&self, key: PublicKey, code: &str, now: i64) -> Claim {
        let membership = &self.stored.membership;
        let invite = membership
            .invites
            .get(code.trim())
            .filter(|invite| self.check_inviter(invite).is_ok());
        let until = self.member_until(&key);
        let renews = until.is_some() && invite.is_some_and(|invite| invite.lapse(now).is_none());
        if self.is_member(&key) && !renews && (until.is_none() || code.is_empty() || invite.is_some()) {
            return Claim::Accepted("duplicate: you are already a member", Vec::new());
        }
        let invite = match invite {
            Some(invite) => invite,
            None if !code.is_empty() => return Claim::Unknown,
            None if self.limits_writers() || self.limits_readers() => {
                return Claim::Refused("restricted: you need an invite code to join this relay".into());
            }
            None => return Claim::Accepted("info: this relay is open to everybody", Vec::new()),
        };
        if let Some(lapse) = invite.lapse(now) {
            return Claim::Refused(format!("restricted: this invite code {lapse}"));
        }
        let change = |subject, entry: String, reason: &str| Record::Change {
            change: Change::new(subject, entry, Some(Value::Allowed(reason.to_owned()))),
            by: invite.by,
            at: now,
        };
        let mut records = vec![
            change(Subject::Author, key.to_string(), "joined with an invite"),
            Record::Members(Entry::Claimed(invite.code.clone())),
        ];
        records.extend(invite.member_secs.map(|seconds| {
            let at = until.unwrap_or(now).max(now).saturating_add(seconds);
            Record::Members(Entry::Until {
                key: key.to_string(),
                at,
            })
        }));
        records.extend(
            invite
                .role
                .iter()
                .map(|role| change(Subject::Right, format!("{key} {role}"), "")),
        );
        Claim::Accepted(
            if renews {
                "info: your membership was renewed"
            } else {
                "info: welcome"
            },
            records,
        )
    }

    /// Decides about a request to leave.
    pub(crate) fn leave(&self, key: PublicKey, now: i64) -> Claim {
        let records = self.dismissal(key, Operator::Key(key), now);
        if self.stays_member(key) {
            return Claim::Refused(
                "restricted: the relay's configuration makes you a member; ask its operator".into(),
            );
        }
        Claim::Accepted(
            if records.is_empty() {
                "duplicate: you are not a member"
            } else {
                "info: goodbye"
            },
            records,
        )
    }

    /// True if the configuration makes a key a member, so that a dismissal cannot end that.
    pub(crate) fn stays_member(&self, key: PublicKey) -> bool {
        let configured = Self {
            stored: std::sync::Arc::default(),
            ..self.clone()
        };
        configured.is_member(&key) && !self.is_banned(&key)
    }

    /// The roles and methods that were given to a key.
    pub(crate) fn roles_of(&self, key: PublicKey) -> impl Iterator<Item = &str> {
        let holder = key.to_string();
        self.stored
            .grants()
            .filter_map(move |(own, right)| (own == holder).then_some(right))
    }

    /// Says why nobody can use an invite now.
    pub(crate) fn lapse_of(&self, invite: &Invite, now: i64) -> Option<&'static str> {
        if !self.rules.has_members {
            return Some("needs `members.enabled = true`");
        }
        invite.lapse(now).or_else(|| {
            self.check_inviter(invite)
                .err()
                .map(|_| "needs a right or role that is gone")
        })
    }

    /// The records that end a membership, with its roles.
    pub(crate) fn dismissal(&self, key: PublicKey, by: Operator, at: i64) -> Vec<Record> {
        let (holder, is_allowed) = (
            key.to_string(),
            self.stored.allows(Target::Author(key)) == Some(true),
        );
        let rights = self
            .roles_of(key)
            .map(|right| Change::new(Subject::Right, format!("{holder} {right}"), None));
        let changes = rights.chain(is_allowed.then(|| Change::new(Subject::Author, &*holder, None)));
        let is_timed = self.stored.membership.until.contains_key(&key);
        changes
            .map(|change| Record::Change { change, by, at })
            .chain(is_timed.then(|| Record::Members(Entry::Untimed(key.to_string()))))
            .collect()
    }

    /// The record that brings back the end that a membership had before a change.
    pub(crate) fn earlier_end(&self, made: &Made) -> Option<Record> {
        let Some(Target::Author(key)) = Target::of(&made.change) else {
            return None;
        };
        let is_timed = self.stored.membership.until.contains_key(&key);
        let entry = match (made.until, key.to_string()) {
            (Some(at), key) => Some(Entry::Until { key, at }),
            (None, key) => is_timed.then_some(Entry::Untimed(key)),
        };
        entry.map(Record::Members)
    }

    /// Applies a record that is not in the stream yet.
    pub(crate) fn anticipate(&mut self, record: Record) {
        let stored = std::sync::Arc::make_mut(&mut self.stored);
        stored.apply(stored.offset + 1, record);
    }
}
