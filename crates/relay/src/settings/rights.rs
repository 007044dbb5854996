//! Decides whether an operator may make a change or see a page (RELAY-32).
//!
//! An *admin* is an operator with every permission, and [`Operator::Local`] always is one. Other operators have been
//! granted [`Method`]s of the management API, directly or through a role. Each method permits one sort of [`Change`].

use std::collections::BTreeSet;

use esker_nostr::{Event, EventFields, PublicKey};

use super::{
    CaseState, Change, Operator, Settings, Subject, Target, author,
    grants::Rights,
    has,
    methods::{ADMIN, CREATE_CLAIM, Call, METHODS, MODERATOR, Method},
    retention::is_withdrawal,
};
use crate::reason::PrefixedReason;

/// Something that an operator wants to do.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Action<'a> {
    /// See the settings, their history, and the events that the operator could read as a client.
    Look,
    /// See and change what belongs to others: the jobs of apps, the filters of clients, and the errors of
    /// services.
    Inspect,
    /// Make a change. A change that targets an event comes with that event, if the relay has it.
    Change(&'a Change, Option<&'a Event>),
}

/// The most words that operators can ban, since every event is searched for each.
const WORDS_MAX: usize = 1000;

const FOR_ADMINS: &str = "only relay admins may do this";

impl Settings {
    /// Decides whether an operator may take an action. The error is the reason for a refusal.
    pub(crate) fn may(&self, by: Operator, action: Action<'_>) -> Result<(), String> {
        if !self.is_operator(by) {
            return Err("this key is not an operator of this relay; ask an admin to give it a role".into());
        }
        if let Operator::Key(key) = by {
            self.check_readable(&[key])?;
        }

        match action {
            Action::Look => Ok(()),
            Action::Inspect => self.is_admin(by).then_some(()).ok_or_else(|| FOR_ADMINS.into()),
            Action::Change(change, event) => {
                self.check_permission(by, change)?;
                event.map_or(Ok(()), |event| self.check_event_ban(by, change, event))?;
                self.check_validity(change)
            }
        }
    }

    /// Returns `false` while a record of the settings is unreadable, because that record may have revoked any
    /// right (RELAY-101). Operators that the configuration names are exempt.
    pub(super) fn is_readable(&self, keys: &[PublicKey]) -> bool {
        self.stored.unreadable.is_empty() || keys.iter().any(|key| self.is_configured_operator(key))
    }

    /// Like `is_readable`, but returns the refusal for the client.
    pub(crate) fn check_readable(&self, keys: &[PublicKey]) -> Result<(), PrefixedReason> {
        if self.is_readable(keys) {
            return Ok(());
        }
        Err(PrefixedReason::error(
            "this relay is closed because its settings are damaged; its operator must run `esker check`",
        ))
    }

    /// Returns the rights that were granted to a key. A banned key has none.
    fn rights(&self, key: &PublicKey) -> Option<Rights> {
        self.stored
            .grants
            .rights(key)
            .filter(|_| self.ban_of(key).is_none())
    }

    pub(crate) fn is_admin(&self, operator: Operator) -> bool {
        let Operator::Key(key) = operator else { return true };
        self.is_configured_operator(&key) || self.rights(&key).is_some_and(|rights| rights.is_admin)
    }

    /// Returns `true` for an admin, and for a key that was granted any method other than those for invites.
    pub(crate) fn is_operator(&self, operator: Operator) -> bool {
        self.is_admin(operator)
            || matches!(operator, Operator::Key(key) if self.rights(&key).is_some_and(Rights::operates))
    }

    /// The keys of all operators.
    pub(crate) fn operators(&self) -> BTreeSet<PublicKey> {
        let granted = self.stored.grants.candidates().into_iter();
        let keys = granted.chain(self.configured_operators().map(|(key, _)| key));
        keys.filter(|key| self.is_operator(Operator::Key(*key))).collect()
    }

    /// Decides whether an operator may create invites, which NIP-86 calls claims.
    pub(crate) fn may_invite(&self, operator: Operator) -> bool {
        self.may_call(operator, &(CREATE_CLAIM, Call::Invite))
    }

    /// Decides whether a key may call a method at all. Whoever may invite may also list and delete their own
    /// invites.
    pub(crate) fn may_call(&self, operator: Operator, (name, call): &Method) -> bool {
        let is_granted = |name| matches!(operator, Operator::Key(key) if self.rights(&key).is_some_and(|rights| rights.has(name)));
        match call {
            // Damaged settings suspend all rights, except those of configured and local operators.
            _ if !self.is_readable(operator.key().as_slice()) && operator != Operator::Local => false,
            _ if call.is_for_invites() => {
                self.rules.has_members
                    && (self.is_admin(operator) || is_granted(name) || is_granted(CREATE_CLAIM))
            }
            // Anybody may ask which methods they can call.
            Call::Methods => true,
            // An admin may call every method, and any operator those that only read. Other calls need a grant.
            _ => self.is_admin(operator) || call.reads() && self.is_operator(operator) || is_granted(name),
        }
    }

    /// The names of the methods that an operator may call.
    pub(crate) fn methods_of(&self, operator: Operator) -> Vec<&'static str> {
        let methods = METHODS.iter().filter(|method| self.may_call(operator, method));
        methods.map(|(name, _)| *name).collect()
    }

    /// Checks that an operator may make changes of this type. Does not check that the change is valid.
    pub(crate) fn check_permission(&self, by: Operator, change: &Change) -> Result<(), String> {
        let current = self.stored.get(change.subject, &change.entry);
        // If no method makes this change, only an admin may make it.
        match METHODS.iter().find(|(_, call)| call.makes(change, current)) {
            _ if self.is_admin(by) => Ok(()),
            Some(method) if self.may_call(by, method) => Ok(()),
            Some((name, _)) => Err(format!(
                "your role does not allow this; ask an admin to grant you `{name}`"
            )),
            None => Err(FOR_ADMINS.into()),
        }
    }

    fn check_event_ban(&self, by: Operator, change: &Change, event: &Event) -> Result<(), String> {
        if change.denies() && is_withdrawal(event.kind()) {
            return Err(
                "this event is a request to delete or to vanish, which must stay in force; if its text has \
                        to go, use `esker delete --id`"
                    .into(),
            );
        }
        if change.denies() && self.is_operator(Operator::Key(event.pubkey())) && !self.is_admin(by) {
            return Err("this event is by an operator of the relay, so only an admin may remove it".into());
        }
        Ok(())
    }

    /// Checks that a change can have the effect that it promises.
    fn check_validity(&self, change: &Change) -> Result<(), String> {
        let entry = &*change.entry;
        match (change.subject, Target::of(change)) {
            (_, Some(Target::Author(key))) if change.denies() => {
                if self.is_operator(Operator::Key(key)) {
                    return Err("this author is an operator of the relay".into());
                }
                if self.own_key == Some(key) {
                    return Err("this is the relay's own key".into());
                }
                Ok(())
            }
            // The built-in roles are fixed, and a role must not have the name of a method.
            (Subject::Role, _) if [ADMIN, MODERATOR].contains(&entry) || is_method(entry) => {
                Err(format!("`{entry}` cannot be changed"))
            }
            (Subject::Role, _) if author(entry).is_ok() => {
                Err("a public key cannot be the id of a role".into())
            }
            // Only an existing role can be deleted, and only a granted right revoked.
            (Subject::Role | Subject::Right, _) if change.value.is_none() => {
                let known = self.stored.get(change.subject, entry).map(drop);
                known.ok_or_else(|| match entry.split_once(' ') {
                    Some((holder, right)) => format!("`{right}` was not granted to `{holder}`"),
                    None => format!("there is no role `{entry}`"),
                })
            }
            (Subject::Word, _) if change.denies() && self.stored.denied_words.size() >= WORDS_MAX => Err(
                format!("{WORDS_MAX} words are banned already, which is the limit"),
            ),
            (Subject::Right, _) => {
                let (holder, right) = entry.split_once(' ').unwrap_or_default();
                self.check_grant(holder, right)
            }
            (Subject::Quarantine, _) => match entry.parse().map(|case| self.case_state(case)) {
                Ok(CaseState::Since(_)) => Ok(()),
                Ok(CaseState::Purged) => Err(format!("the events of change {entry} are already deleted")),
                _ => Err(format!(
                    "change {entry} is not a ban of an author or an event that is still in force, nor a removal by the relay"
                )),
            },
            _ => Ok(()),
        }
    }

    /// Checks that `right` can be granted to `holder`. A key can hold roles and methods, and a role only methods.
    fn check_grant(&self, holder: &str, right: &str) -> Result<(), String> {
        let is_role = self.stored.is_role(right);
        let is_grantable = match author(holder) {
            Ok(key) if self.ban_of(&key).is_some() => {
                return Err("this key is banned; lift the ban first".into());
            }
            Ok(_) => is_role || is_method(right),
            Err(_) if self.stored.get(Subject::Role, holder).is_some() => is_method(right),
            // A name this long is probably a mistyped key, so say what is wrong with it.
            Err(invalid) if holder.len() > 40 => return Err(invalid),
            Err(_) => return Err(format!("`{holder}` is not a public key or an editable role")),
        };

        let refusal = || {
            format!(
                "`{right}` is not a role or method that can be granted to `{holder}`; the roles are {}",
                self.stored
                    .roles()
                    .map(|(id, _)| id)
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        };
        is_grantable.then_some(()).ok_or_else(refusal)
    }

    /// Returns advice if the configuration lists the change's author or word, and no operator has overridden that.
    /// Clearing such an entry has no effect. `as_allowed` selects the list of allowed entries instead of denied ones.
    pub(crate) fn listed_in_configuration(&self, change: &Change, as_allowed: bool) -> Option<String> {
        if change.subject == Subject::Word {
            let is_in_force = !as_allowed
                && self.rules.denied_words.contains(&change.entry)
                && self.stored.get(Subject::Word, &change.entry).is_none();
            return is_in_force.then(|| "the configuration has this word in `policy.denied_words`; remove it there, or allow it to override that".into());
        }

        let Target::Author(key) = Target::of(change)? else {
            return None;
        };
        if as_allowed
            && self.is_recorded_reader(&key)
            && self.stored.allows(Target::Author(key)) != Some(false)
        {
            return Some(
                "the store has kept this key from the configuration that it was served with; to remove it, \
                 list the other members in `policy.allowed_authors`, or ban it, which also hides its events"
                    .into(),
            );
        }

        let lists = &self.rules.lists.authors;
        let (list, name, remedy) = if as_allowed {
            (&lists.allowed, "allowed", "ban")
        } else {
            (&lists.denied, "denied", "allow")
        };

        // The listed key is in force unless an operator has made the opposite decision about it.
        let is_in_force = has(list, &key) && self.stored.allows(Target::Author(key)) != Some(!as_allowed);
        is_in_force.then(|| {
            format!("the configuration has this key in `policy.{name}_authors`; remove it there, or {remedy} it to override that")
        })
    }
}

/// Returns `true` for the name of a method that can be granted.
pub(super) fn is_method(name: &str) -> bool {
    METHODS
        .iter()
        .any(|(known, call)| *known == name && call.can_be_given())
}
