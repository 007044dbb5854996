//! The methods of NIP-86. Each is also a permission: whoever may call a method may make the same change in
//! the console.

use super::{Change, Subject, Value};

/// The role with all rights, those to give roles included.
pub(crate) const ADMIN: &str = "admin";

/// The role of those who decide about authors, events, words and addresses.
pub(crate) const MODERATOR: &str = "moderator";

/// The method that creates an invite, which NIP-86 calls a claim.
pub(super) const CREATE_CLAIM: &str = "createclaim";
/// The subjects that moderators decide about.
const MODERATED: [Subject; 4] = [Subject::Author, Subject::Event, Subject::Address, Subject::Word];

/// The meaning of a method.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Call {
    /// Lists the methods that the caller may use.
    Methods,
    /// Allows the thing that the first parameter names. The second is the reason.
    Allow(Subject),
    /// Denies an entry, with the same parameters.
    Deny(Subject),
    /// Clears an entry that is allowed.
    Unallow(Subject),
    /// Clears an entry that is denied.
    Undeny(Subject),
    /// Lists the allowed entries. Each is an object with this field and `reason`.
    Allowed(Subject, &'static str),
    /// Lists the denied entries in the same way.
    Denied(Subject, &'static str),
    /// Lists the allowed kinds.
    AllowedKinds,
    /// Lists the denied kinds.
    DeniedKinds,
    /// Lists the events that were reported.
    Reported,
    /// Changes this field of the relay's description, such as its name.
    Describe(&'static str),
    /// Creates a role, or replaces its description.
    Role,
    DeleteRole,
    /// Gives a role or a method to a key, or a method to a role.
    Give,
    /// Takes back what `Give` has given.
    Take,
    /// Lists the keys with the methods that were given to them.
    Given,
    /// Creates an invite, which is a code with which keys become members (NIP-43).
    Invite,
    /// Deletes an invite.
    Uninvite,
    /// Lists invites.
    Invites,
}

/// A method with its name.
pub(crate) type Method = (&'static str, Call);

pub(crate) const METHODS: [Method; 38] = [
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
    // NIP-86 has no methods for words, so these three are Esker's own.
    ("banword", Call::Deny(Subject::Word)),
    ("unbanword", Call::Undeny(Subject::Word)),
    ("listbannedwords", Call::Denied(Subject::Word, "word")),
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
    (CREATE_CLAIM, Call::Invite),
    ("deleteclaim", Call::Uninvite),
    ("listclaims", Call::Invites),
];

impl Call {
    /// Returns `true` if `change` is what a call of this method would do. `before` is the entry's present setting. It
    /// tells `Unallow` from `Undeny`, which both clear the entry with the value `None`.
    pub(super) fn makes(self, change: &Change, before: Option<&Value>) -> bool {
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

    /// Returns `true` if the method only reads, so that every operator may call it. `Invites` is left out, because
    /// listing the invite codes needs a permission.
    pub(crate) fn reads(self) -> bool {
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

    /// True if the method can be granted to a key that is not an admin. Whoever manages rights could make
    /// themselves an admin, so those methods cannot.
    pub(crate) fn can_be_given(self) -> bool {
        !matches!(self, Self::Role | Self::DeleteRole | Self::Give | Self::Take)
    }

    pub(crate) fn is_for_invites(self) -> bool {
        matches!(self, Self::Invite | Self::Uninvite | Self::Invites)
    }

    /// Returns `true` if the built-in role `moderator` includes this method.
    pub(super) fn is_of_moderators(self) -> bool {
        match self {
            Self::Allow(subject) | Self::Deny(subject) | Self::Unallow(subject) | Self::Undeny(subject) => {
                MODERATED.contains(&subject)
            }
            other => other.is_for_invites(),
        }
    }
}
