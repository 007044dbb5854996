//! The settings that operators have changed while the relay runs, and the work that those changes leave to do.
//!
//! Every node builds the same [`StoredSettings`] by applying the stored records in order (`applying.rs`). This file has
//! the result, and the questions that it answers. `vanishing.rs` removes a key that has asked to be forgotten.
//!
//! A change with an [`Effect`] on stored events is *pending* until the leader has carried it out and written a `Done`
//! record. If the store has no space for that, it is *deferred*.
//!
//! All collections are persistent data structures, so a clone is cheap and shares their memory.

mod applying;
mod vanishing;

use std::{any::Any, fmt::Debug, hash::Hash, net::IpAddr, sync::Arc};

use esker_nostr::{EventId, PublicKey};
use ipnet::IpNet;
use rpds::{HashTrieMapSync as HashMap, RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};

use super::{
    change::{self, BySubject, Change, Operator, Subject, Value},
    grants::Grants,
    history::{AppliedChange, History},
    membership::MembershipEnds,
    methods::{ADMIN, MODERATOR},
    record::Cause,
};

/// What a change does to stored events. Each variant has the number of a case of the quarantine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Moves the events into the quarantine.
    Hide(i64),
    /// Brings the events back.
    Restore(i64),
    /// Deletes the events forever.
    Purge(i64),
}

/// A feature's own state within the settings, such as the invites. It changes in the same step as the rest.
pub(crate) trait Annex: Any + Debug + Send + Sync {
    /// Returns the state after a record, or `None` if the record is not one of this feature's.
    fn with(&self, record: serde_json::Value) -> Option<Arc<dyn Annex>>;

    /// Returns the state without a key that has asked to be forgotten, or `None` if it has nothing about the key.
    fn without(&self, key: PublicKey) -> Option<Arc<dyn Annex>>;
}

/// A ban of an author or an event that no operator has lifted.
#[derive(Debug, Clone)]
pub(crate) struct Ban {
    pub(crate) target: Target,
    /// The operator who has most recently banned the target.
    pub(super) by: Operator,
    /// The time at which it last moved events into the quarantine.
    pub(crate) quarantined_at: i64,
}

/// A case with events that the relay has removed suddenly.
#[derive(Debug, Clone)]
pub(crate) struct Removal {
    /// The setting that has removed the events.
    pub(crate) cause: Cause,
    /// The time at which the case was opened. `None` once events have come back from it, after which no further
    /// events are added to it.
    pub(crate) open_since: Option<i64>,
    /// The time at which it last got events.
    pub(crate) quarantined_at: i64,
}

/// An author or an event that can be banned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Target {
    Author(PublicKey),
    Event(EventId),
}

/// The present value of an entry.
#[derive(Debug, Clone)]
struct Setting {
    value: Value,
    changed_at: i64,
}

/// The settings after all records up to a number.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoredSettings {
    /// The number of the last record that was applied.
    pub(crate) number: i64,
    /// The present value of each entry that an operator has set.
    entries: BySubject<Setting>,
    // `targets`, `kinds` and `addresses` repeat parts of `entries` in parsed form, for fast look-ups. True means
    // allowed, and false denied.
    targets: HashMap<Target, bool>,
    kinds: HashMap<u16, bool>,
    addresses: HashMap<IpNet, bool>,
    pub(super) denied_words: Set<String>,
    /// The roles and methods that keys and roles hold.
    pub(crate) grants: Grants,
    /// The keys that are allowed, or hold a grant.
    pub(super) privileged_keys: Set<PublicKey>,
    pub(crate) membership_ends: MembershipEnds,
    /// The bans by their cases. A case lasts until its ban is lifted.
    pub(crate) bans: Map<i64, Ban>,
    case_by_target: HashMap<Target, i64>,
    /// The sudden removals by their cases.
    pub(crate) removals: Map<i64, Removal>,
    /// The effects that are not carried out yet, by the numbers of their changes.
    pub(crate) pending: Map<i64, Effect>,
    /// The effects that wait for free space, by the numbers of their changes.
    pub(crate) deferred: Map<i64, Effect>,
    /// The numbers of the records that cannot be read. Each may hold a restriction, so they close the relay
    /// (RELAY-101).
    pub(crate) unreadable: Set<i64>,
    /// The number of the record that last replaced the secret of the web console's sessions.
    pub(crate) session_rotation: i64,
    /// The relay's own former signing keys. After an interrupted rotation, this may include the present key.
    pub(crate) former_keys: Set<PublicKey>,
    /// True if the last prune could not remove enough.
    pub(crate) is_over_size_limit: bool,
    pub(crate) history: History,
    /// The state of the invites, or of another feature that keeps its records in this stream.
    pub(crate) annex: Option<Arc<dyn Annex>>,
}

impl StoredSettings {
    pub(crate) fn new(annex: Arc<dyn Annex>) -> Self {
        Self {
            annex: Some(annex),
            ..Self::default()
        }
    }

    /// Returns a key's privileges in the form of changes: its grants, and then the entry that allows it, if any.
    pub(super) fn privileges(&self, key: &PublicKey) -> Vec<Change> {
        let rights = self
            .grants
            .of(key)
            .map(|right| (Subject::Right, format!("{key} {right}")));
        let is_allowed = self.allows(Target::Author(*key)) == Some(true);
        let entries = rights.chain(is_allowed.then(|| (Subject::Author, key.to_string())));
        let change = |(subject, entry): (Subject, String)| {
            Change::new(subject, &*entry, self.get(subject, &entry).cloned())
        };
        entries.map(change).collect()
    }

    /// The time at which a key was last allowed or granted something that it still has.
    pub(crate) fn privileged_at(&self, key: &PublicKey) -> Option<i64> {
        let at = |change: &Change| {
            Some(
                self.entries[change.subject as usize]
                    .get(&*change.entry)?
                    .changed_at,
            )
        };
        self.privileges(key).iter().filter_map(at).max()
    }

    /// Yields each grant as its holder and its right.
    pub(crate) fn grants(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries(Subject::Right)
            .filter_map(|(entry, _)| entry.split_once(' '))
    }

    /// The roles that exist, with a description.
    pub(crate) fn roles(&self) -> impl Iterator<Item = (&str, &str)> {
        let own = self.entries(Subject::Role).map(|(id, value)| (id, value.text()));
        [
            (MODERATOR, "moderates authors, events, words and IP addresses"),
            (ADMIN, "can do everything, including assigning roles"),
        ]
        .into_iter()
        .chain(own)
    }

    pub(crate) fn is_role(&self, id: &str) -> bool {
        [MODERATOR, ADMIN].contains(&id) || self.get(Subject::Role, id).is_some()
    }

    /// Returns the changes of an action that are still in effect, because their entries differ from before.
    pub(crate) fn not_undone(&self, action: i64) -> Vec<&AppliedChange> {
        let mut made = self.history.action(action);
        made.retain(|made| !self.is_undone(made));
        made
    }

    /// True if a change's entry has the value that its undo would give it.
    pub(crate) fn is_undone(&self, made: &AppliedChange) -> bool {
        let undo = self.history.change_that_undoes(made);
        self.get(undo.subject, &undo.entry) == undo.value.as_ref()
    }

    /// True if a [checked](Change::checked) change asks for what is in force already. Another reason for a ban or a
    /// membership makes no difference (RELAY-260).
    pub(crate) fn is_in_force(&self, change: &Change) -> bool {
        let current = self.get(change.subject, &change.entry);
        match (current, &change.value) {
            (Some(Value::Allowed(_)), Some(Value::Allowed(_))) => match Target::of(change) {
                // Allowing a member again removes the end of the membership.
                Some(Target::Author(key)) => self.membership_ends.until(&key).is_none(),
                // A dismissed report is an allowed event, whose reason lists what it was dismissed for.
                Some(Target::Event(_)) => current == change.value.as_ref(),
                None => true,
            },
            (Some(Value::Denied(_)), Some(Value::Denied(_))) => true,
            (_, wanted) => current == wanted.as_ref(),
        }
    }

    pub(crate) fn get(&self, subject: Subject, entry: &str) -> Option<&Value> {
        self.entries[subject as usize]
            .get(entry)
            .map(|setting| &setting.value)
    }

    /// The entries of a subject, in order.
    pub(crate) fn entries(&self, subject: Subject) -> impl Iterator<Item = (&str, &Value)> {
        let entries = self.entries[subject as usize].iter();
        let mut entries: Vec<_> = entries
            .map(|(entry, setting)| (&**entry, &setting.value))
            .collect();
        entries.sort_unstable_by_key(|(entry, _)| *entry);
        entries.into_iter()
    }

    /// True for an allowed author or event, false for a banned one. `None` if no operator has decided about
    /// it.
    pub(crate) fn allows(&self, target: Target) -> Option<bool> {
        get_unless_empty(&self.targets, &target)
    }

    /// As [`allows`](Self::allows), for a kind.
    pub(super) fn allows_kind(&self, kind: u16) -> Option<bool> {
        get_unless_empty(&self.kinds, &kind)
    }

    /// The kinds that operators have decided about.
    pub(super) fn kinds(&self) -> impl Iterator<Item = u16> {
        self.kinds.keys().copied()
    }

    /// The case of a banned author or event.
    pub(crate) fn case_of(&self, target: Target) -> Option<i64> {
        get_unless_empty(&self.case_by_target, &target)
    }

    /// Returns the case of the change with this number. That is the number itself, except for a repeated ban, which
    /// belongs to the case of the first ban.
    pub(crate) fn case_of_change(&self, number: i64) -> i64 {
        let ban = self.history.get(number).filter(|made| made.change.denies());
        let case = ban.and_then(|ban| self.case_of(Target::of(&ban.change)?));
        // A case with a higher number is from a new ban, after this one was lifted.
        case.map_or(number, |case| case.min(number))
    }

    /// Returns `true` if the store may still have events that a ban hides, because some effect is not carried
    /// out yet.
    pub(crate) fn may_have_banned_events(&self) -> bool {
        !self.bans.is_empty() && (!self.pending.is_empty() || !self.deferred.is_empty())
    }

    /// True if a client at this address may not connect. The smallest listed network that contains it decides.
    pub(crate) fn blocks(&self, address: IpAddr) -> bool {
        let whole = IpNet::from(address);
        !self.addresses.is_empty()
            && std::iter::successors(Some(whole), IpNet::supernet)
                .find_map(|network| get_unless_empty(&self.addresses, &network))
                == Some(false)
    }
}

impl Target {
    pub(crate) fn author(self) -> Option<PublicKey> {
        match self {
            Self::Author(key) => Some(key),
            Self::Event(_) => None,
        }
    }

    pub(crate) fn event(self) -> Option<EventId> {
        match self {
            Self::Author(_) => None,
            Self::Event(id) => Some(id),
        }
    }

    /// The author or event that a change is about.
    pub(crate) fn of(change: &Change) -> Option<Self> {
        Self::named(change.subject, &change.entry)
    }

    fn named(subject: Subject, entry: &str) -> Option<Self> {
        match subject {
            Subject::Author => change::author(entry).ok().map(Self::Author),
            Subject::Event => change::event(entry).ok().map(Self::Event),
            _ => None,
        }
    }
}

/// Looks up a key. Most of these maps are empty and are asked about every event, so an empty one skips the
/// hashing.
fn get_unless_empty<K: Eq + Hash, V: Copy>(map: &HashMap<K, V>, key: &K) -> Option<V> {
    if map.is_empty() {
        None
    } else {
        map.get(key).copied()
    }
}
