//! The methods of NIP-86, and the operators who may call them (RELAY-32). Whoever may call a method may make the same change on the
//! relay's pages.

use esker_nostr::PublicKey;

use super::{Administration, Change, State, Subject, Value, author};

/// The role with all rights, those to give roles included.
pub(crate) const ADMIN: &str = "admin";

/// The role of those who decide about authors, events and addresses.
pub(crate) const MODERATOR: &str = "moderator";

/// The subjects that moderators decide about.
const MODERATED: [Subject; 3] = [Subject::Author, Subject::Event, Subject::Address];

/// The meaning of a method.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Call {
    Methods,
    /// Allows the thing that the first parameter names. The second is the reason.
    Allow(Subject),
    Deny(Subject),
    /// Takes back that it is allowed, or denied.
    Unallow(Subject),
    Undeny(Subject),
    /// Lists the allowed or the denied ones. Each is an object with this field and `reason`.
    Allowed(Subject, &'static str),
    Denied(Subject, &'static str),
    AllowedKinds,
    DeniedKinds,
    Reported,
    /// Changes a text of the relay.
    Describe(&'static str),
    /// Makes a role, or describes it anew.
    Role,
    DeleteRole,
    /// Gives a role or a method to a key, or takes it back. A method can also be given to a role.
    Give,
    Take,
    /// Lists the keys with the methods that were given to them.
    Given,
}

/// A method with its name.
pub(crate) type Method = (&'static str, Call);

pub(crate) const METHODS: [Method; 32] = [
    ("supportedmethods", Call::Methods),
    ("banpubkey", Call::Deny(Subject::Author)),
    ("unbanpubkey", Call::Undeny(Subject::Author)),
    ("listbannedpubkeys", Call::Denied(Subject::Author, "pubkey")),
    ("allowpubkey", Call::Allow(Subject::Author)),
    ("unallowpubkey", Call::Unallow(Subject::Author)),
    ("listallowedpubkeys", Call::Allowed(Subject::Author, "pubkey")),
    ("banevent", Call::Deny(Subject::Event)),
    ("unbanevent", Call::Undeny(Subject::Event)),
    ("listbannedevents", Call::Denied(Subject::Event, "id")),
    ("allowevent", Call::Allow(Subject::Event)),
    ("unallowevent", Call::Unallow(Subject::Event)),
    ("listallowedevents", Call::Allowed(Subject::Event, "id")),
    ("listeventsneedingmoderation", Call::Reported),
    ("allowkind", Call::Allow(Subject::Kind)),
    ("disallowkind", Call::Deny(Subject::Kind)),
    ("listallowedkinds", Call::AllowedKinds),
    ("listdisallowedkinds", Call::DeniedKinds),
    ("blockip", Call::Deny(Subject::Address)),
    ("unblockip", Call::Undeny(Subject::Address)),
    ("listblockedips", Call::Denied(Subject::Address, "ip")),
    ("changerelayname", Call::Describe("name")),
    ("changerelaydescription", Call::Describe("description")),
    ("changerelayicon", Call::Describe("icon")),
    ("createrole", Call::Role),
    ("editrole", Call::Role),
    ("deleterole", Call::DeleteRole),
    ("assignrole", Call::Give),
    ("unassignrole", Call::Take),
    ("assignmethod", Call::Give),
    ("unassignmethod", Call::Take),
    ("listmethodassignees", Call::Given),
];

impl Call {
    /// True if this method makes such a change of an entry with this setting.
    fn makes(self, change: &Change, before: Option<&Value>) -> bool {
        let was_allowed = matches!(before, Some(Value::Allowed(_)));
        match (self, &change.value) {
            (Self::Allow(subject), Some(Value::Allowed(_)))
            | (Self::Deny(subject), Some(Value::Denied(_))) => subject == change.subject,
            (Self::Unallow(subject), None) => subject == change.subject && was_allowed,
            (Self::Undeny(subject), None) => subject == change.subject && !was_allowed,
            (Self::Describe(name), _) => change.subject == Subject::Relay && change.entry == name,
            _ => false,
        }
    }

    /// True if the method only reads, which every operator may.
    fn reads(self) -> bool {
        matches!(
            self,
            Self::Methods
                | Self::Allowed(..)
                | Self::Denied(..)
                | Self::AllowedKinds
                | Self::DeniedKinds
                | Self::Reported
                | Self::Given
        )
    }

    /// True if the method can be given to others than admins. Those who give rights could otherwise become one.
    pub(crate) fn can_be_given(self) -> bool {
        !matches!(self, Self::Role | Self::DeleteRole | Self::Give | Self::Take)
    }

    fn is_of_moderators(self) -> bool {
        match self {
            Self::Allow(subject) | Self::Deny(subject) | Self::Unallow(subject) | Self::Undeny(subject) => {
                MODERATED.contains(&subject)
            }
            _ => false,
        }
    }
}

impl State {
    /// True if a key has the role with all rights.
    fn has_all_rights(&self, key: &str) -> bool {
        self.given_to(key).any(|right| right == ADMIN)
    }

    /// The methods that were given to a key, also by its roles.
    fn methods_of(&self, key: &str) -> impl Iterator<Item = &'static Method> {
        let is_given = |name: &str, call: Call, right: &str| match right {
            MODERATOR => call.is_of_moderators(),
            _ => right == name || self.given_to(right).any(|right| right == name),
        };
        METHODS.iter().filter(move |(name, call)| {
            call.can_be_given() && self.given_to(key).any(|right| is_given(name, *call, right))
        })
    }

    /// The roles that exist, with a description.
    pub(crate) fn roles(&self) -> impl Iterator<Item = (&str, &str)> {
        let own = self.entries(Subject::Role).map(|(id, value)| (id, value.text()));
        [
            (MODERATOR, "moderates authors, events and IP addresses"),
            (ADMIN, "can do everything, including assigning roles"),
        ]
        .into_iter()
        .chain(own)
    }

    /// Checks a change of a role or a right. The error says why it cannot be made.
    pub(super) fn check(&self, change: &Change) -> Result<(), String> {
        let is_role = |id: &str| self.roles().any(|(known, _)| known == id);
        let is_method = |right: &str| {
            METHODS
                .iter()
                .any(|(name, call)| *name == right && call.can_be_given())
        };
        let entry = &*change.entry;
        match (change.subject, entry.split_once(' ')) {
            (Subject::Role, _) if [ADMIN, MODERATOR].contains(&entry) || is_method(entry) => {
                Err(format!("`{entry}` cannot be changed"))
            }
            (Subject::Right, Some((holder, right))) if change.value.is_some() => {
                if author(holder).is_err() && self.get(Subject::Role, holder).is_none() {
                    return Err(format!("`{holder}` is not a public key or an editable role"));
                }
                if is_method(right) || author(holder).is_ok() && is_role(right) {
                    return Ok(());
                }
                Err(format!(
                    "`{right}` is not a role or method that can be granted to `{holder}`"
                ))
            }
            _ => Ok(()),
        }
    }
}

impl Administration {
    /// True if this key may change everything.
    pub(crate) fn is_admin(&self, key: &PublicKey) -> bool {
        let is_configured = self.configured().operators.contains(key);
        // Those who can read the store use the relay's own key.
        is_configured || self.own_key() == Some(*key) || self.state().has_all_rights(&key.to_string())
    }

    /// True if this key may change some of the settings, and therefore see them.
    pub(crate) fn is_operator(&self, key: &PublicKey) -> bool {
        self.is_admin(key) || self.state().methods_of(&key.to_string()).next().is_some()
    }

    /// The names of the methods that an operator may call.
    pub(crate) fn methods_of(&self, operator: &PublicKey) -> Vec<&'static str> {
        let is_admin = self.is_admin(operator);
        let state = self.state();
        let given: Vec<&str> = state
            .methods_of(&operator.to_string())
            .map(|(name, _)| *name)
            .collect();
        let may_call = |(name, call): &&Method| is_admin || call.reads() || given.contains(name);
        METHODS.iter().filter(may_call).map(|(name, _)| *name).collect()
    }

    /// Checks that an operator may make a change. The error names the right that is missing.
    pub(crate) fn check_right(&self, operator: &PublicKey, change: &Change) -> Result<(), String> {
        if self.is_admin(operator) {
            return Ok(());
        }
        let state = self.state();
        let before = state.get(change.subject, &change.entry);
        let makes = |(_, call): &&Method| call.makes(change, before);
        if state
            .methods_of(&operator.to_string())
            .any(|method| makes(&method))
        {
            return Ok(());
        }
        Err(METHODS.iter().find(makes).map_or_else(
            || "only relay admins may do this".to_owned(),
            |(name, _)| format!("your role does not allow this; ask an admin to grant you `{name}`"),
        ))
    }
}
