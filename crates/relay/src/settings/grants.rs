//! Tracks which public keys may call which methods of the relay's management API (NIP-86, RELAY-32).
//!
//! A *role* is a named set of [`METHODS`]. `admin` and `moderator` are built in, and all others are *custom*. A *grant*
//! gives a *right* to a *holder*: a method or a role to a key, or a method to a custom role. The configuration can name
//! operators too, which this file does not cover.

use esker_nostr::PublicKey;
use rpds::{HashTrieMapSync as Map, RedBlackTreeSetSync as Set};

use super::methods::{ADMIN, Call, METHODS, MODERATOR};

/// The methods that a key or a role may call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Rights {
    /// True with the role `admin`, which allows every method.
    pub(super) is_admin: bool,
    /// A bit for each of [`METHODS`].
    methods: u64,
}

const _: () = assert!(METHODS.len() <= u64::BITS as usize);

/// The bits of the methods that pass a test.
fn method_bits(test: impl Fn(&str, Call) -> bool) -> u64 {
    let methods = METHODS.iter().enumerate();
    methods.fold(0, |bits, (index, (name, call))| {
        bits | u64::from(test(name, *call)) << index
    })
}

/// Returns the bit of the method with this name. It is 0 for any other name, such as a role's, and for the methods that
/// manage roles and grants, which only admins may call.
fn method_bit(right: &str) -> u64 {
    method_bits(|name, call| name == right && call.can_be_given())
}

impl Rights {
    /// Returns `true` if the method with this name was granted. It ignores `is_admin`.
    pub(super) fn has(self, name: &str) -> bool {
        self.methods & method_bit(name) != 0
    }

    /// True if these rights make their holder an operator. The methods for invites do not, so an ordinary
    /// member may have them.
    pub(super) fn operates(self) -> bool {
        self.is_admin
            || self.methods != 0 && self.methods & method_bits(|_, call| !call.is_for_invites()) != 0
    }
}

/// The grants of one key.
#[derive(Debug, Clone, Default)]
struct KeyGrants {
    /// The names of its roles and methods, sorted.
    granted: Vec<Box<str>>,
    /// The rights from its methods and built-in roles, without those from custom roles.
    own: Rights,
}

/// All grants. `rights` looks up the methods of a key's custom roles on each call, so changing a role costs the same
/// however many keys hold it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Grants {
    /// The keys that have at least one grant.
    holders: Map<PublicKey, KeyGrants>,
    /// The methods of each custom role, as bits like those in `Rights`.
    role_methods: Map<Box<str>, u64>,
    /// The keys that are operators without a custom role.
    direct: Set<PublicKey>,
    /// Increases with each change that may add or remove an operator.
    pub(super) version: u64,
}

impl Grants {
    /// Grants or revokes the method or role named `right`. `holder` is a key in hexadecimal, or else the name of a
    /// custom role.
    pub(super) fn set(&mut self, holder: &str, right: &str, is_granted: bool) {
        let Some(key) = PublicKey::from_hex(holder) else {
            // The holder is a custom role, so only the bit of this method changes.
            let others = self
                .role_methods
                .get(holder)
                .map_or(0, |methods| methods & !method_bit(right));
            let methods = others | if is_granted { method_bit(right) } else { 0 };
            self.role_methods.insert_mut(holder.into(), methods);
            self.version += 1;
            return;
        };

        let before = self.rights(&key);
        let mut granted = self.holders.get(&key).cloned().unwrap_or_default().granted;
        granted.retain(|own| **own != *right);
        granted.extend(is_granted.then(|| right.into()));
        granted.sort_unstable();

        // A custom role adds no bits to `own`. `rights` looks up its methods.
        let mut own = Rights::default();
        for right in &granted {
            own.is_admin |= **right == *ADMIN;
            own.methods |= match &**right {
                MODERATOR => method_bits(|_, call| call.is_of_moderators()),
                right => method_bit(right),
            };
        }

        if own.operates() {
            self.direct.insert_mut(key);
        } else {
            self.direct.remove_mut(&key);
        }
        if granted.is_empty() {
            self.holders.remove_mut(&key);
        } else {
            self.holders.insert_mut(key, KeyGrants { granted, own });
        }

        // The version changes only if the key is or was an operator, and its rights differ.
        let powers = |rights: Option<Rights>| rights.filter(|rights| rights.operates());
        self.version += u64::from(powers(self.rights(&key)) != powers(before));
    }

    /// Returns the rights of a key, including those from its custom roles. `None` if its grants allow nothing.
    pub(super) fn rights(&self, key: &PublicKey) -> Option<Rights> {
        if self.holders.is_empty() {
            return None;
        }

        let holder = self.holders.get(key)?;
        let of_roles = holder
            .granted
            .iter()
            .filter_map(|role| self.role_methods.get(role));
        let rights = Rights {
            methods: of_roles.fold(holder.own.methods, |all, methods| all | methods),
            ..holder.own
        };
        (rights != Rights::default()).then_some(rights)
    }

    pub(crate) fn holders(&self) -> impl Iterator<Item = PublicKey> {
        self.holders.keys().copied()
    }

    /// Returns a list that includes all keys that grants make operators. If some custom role makes its holders
    /// operators, the list has every key with a grant, and the caller must check each.
    pub(super) fn candidates(&self) -> Vec<PublicKey> {
        let operates = |methods: &u64| {
            Rights {
                is_admin: false,
                methods: *methods,
            }
            .operates()
        };
        if self.role_methods.values().any(operates) {
            self.holders().collect()
        } else {
            self.direct.iter().copied().collect()
        }
    }

    /// The roles and methods that were granted to a key.
    pub(crate) fn of(&self, key: &PublicKey) -> impl Iterator<Item = &str> + use<'_> {
        let granted = self
            .holders
            .get(key)
            .into_iter()
            .flat_map(|holder| &holder.granted);
        granted.map(|right| &**right)
    }
}
