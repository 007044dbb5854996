//! The settings that operators have changed while the relay runs, and the work that those changes leave to do.
//!
//! Every node builds the same [`StoredSettings`] by applying the [`Record`]s in order.
//!
//! A change with an [`Effect`] on stored events is *pending* until the leader has carried it out and written a `Done`
//! record. If the store has no space for that, it is *deferred*.
//!
//! All collections are persistent data structures, so a clone is cheap and shares their memory.

use std::{any::Any, fmt::Debug, hash::Hash, net::IpAddr, sync::Arc};

use esker_nostr::{EventId, PublicKey};
use ipnet::IpNet;
use rpds::{HashTrieMapSync as HashMap, RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};

use super::{
    change::{self, BySubject, Change, Operator, Subject, Value},
    grants::Grants,
    history::{History, HistoryEntry},
    membership::MembershipEnds,
    methods::{ADMIN, MODERATOR},
    record::{Cause, MemberRecord, Record},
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
    pub(crate) held_at: i64,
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
    pub(crate) held_at: i64,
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
    entries: BySubject<Setting>,
    // `targets`, `kinds` and `addresses` repeat parts of `entries` in parsed form, for fast look-ups. True means
    // allowed, and false denied.
    targets: HashMap<Target, bool>,
    kinds: HashMap<u16, bool>,
    addresses: HashMap<IpNet, bool>,
    pub(super) words: Set<String>,
    /// The roles and methods that keys and roles hold.
    pub(crate) grants: Grants,
    /// The keys that are allowed, or hold a grant.
    pub(super) named: Set<PublicKey>,
    pub(crate) membership_ends: MembershipEnds,
    /// The bans by their cases. A case lasts until its ban is lifted.
    pub(crate) bans: Map<i64, Ban>,
    cases: HashMap<Target, i64>,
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
    pub(crate) sessions_rotated_at: i64,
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

    /// Applies the record with this number.
    pub(crate) fn apply(&mut self, number: i64, record: Record) {
        self.number = number;
        match record {
            Record::Change { change, by, at } => self.apply_change(HistoryEntry::new(number, change, by, at)),
            Record::Together { changes } => self.history.join_into_action(changes),
            Record::Done {
                change,
                events,
                files,
                at,
            } => {
                if let Some(made) = self.history.get_mut(change).filter(|_| files > 0) {
                    made.files = files;
                }
                self.apply_done(change, events, at);
            }
            Record::Deferred { change, events } => {
                // The effect moves from `pending` to `deferred`. A change that is not pending is an earlier ban, which
                // has found more events to hide.
                let effect = self.pending.get(&change).copied();
                self.deferred
                    .insert_mut(change, effect.unwrap_or(Effect::Hide(change)));
                if self.pending.remove_mut(&change) {
                    self.set_event_count(change, events);
                }
            }
            Record::Removal { cause, at } => {
                let removal = Removal {
                    cause,
                    open_since: Some(at),
                    held_at: at,
                };
                self.removals.insert_mut(number, removal);
                self.add_removal_to_history(cause.entry(), Effect::Hide(number), at);
            }
            Record::Returned { case, events, at } => {
                if let Some(removal) = self.removals.get_mut(&case) {
                    removal.open_since = None;
                }
                self.add_removal_to_history(&format!("events of change {case}"), Effect::Restore(case), at);
                self.set_event_count(number, events);
            }
            Record::Members(MemberRecord::Other(record)) => {
                let next = self.annex.as_ref().and_then(|annex| annex.with(record));
                self.annex = next.or(self.annex.take());
            }
            Record::Members(record) => {
                // `Until` sets the end of a membership. The history shows that end as part of the key's latest change,
                // if that change has allowed the key.
                if let MemberRecord::Until { key, at } = &record
                    && let Some(number) = self.history.latest(Subject::Author, key).map(|made| made.number)
                    && let Some(made) = self.history.get_mut(number)
                    && matches!(made.change.value, Some(Value::Allowed(_)))
                {
                    made.new_end = Some(*at);
                }
                self.membership_ends.apply(record);
            }
            Record::Vanished { key } => self.forget(&key),
            // An operator has given up an unreadable record.
            Record::Dropped { record } => drop(self.unreadable.remove_mut(&record)),
            Record::NoRoom(is_over) => self.is_over_size_limit = is_over,
            Record::SessionsRotated => self.sessions_rotated_at = number,
            Record::KeyRotated { former } => {
                if let Some(key) = PublicKey::from_hex(&former) {
                    self.former_keys.insert_mut(key);
                }
            }
            Record::Used { .. } | Record::KeyCreated => {}
        }
    }

    pub(crate) fn forget_old_actions(&mut self, now: i64, kept_secs: i64) {
        self.history.forget_old_actions(now, kept_secs);
    }

    fn add_removal_to_history(&mut self, entry: &str, effect: Effect, at: i64) {
        let change = Change::new(Subject::Removal, entry, None);
        let mut made = HistoryEntry::new(self.number, change, Operator::Local, at);
        made.effect = Some(effect);
        self.history.push(entry.into(), made);
    }

    fn set_event_count(&mut self, change: i64, events: u64) {
        if let Some(made) = self.history.get_mut(change) {
            made.events = Some(events);
        }
    }

    /// Applies a `Done` record: the effect of a change was carried out, or its case has got more events.
    fn apply_done(&mut self, change: i64, events: u64, at: i64) {
        // In the records of older releases, `at` is 0.
        if let Some(ban) = self.bans.get_mut(&change).filter(|_| at != 0) {
            ban.held_at = at;
        }
        let removal = self.removals.get_mut(&change).map(|removal| removal.held_at = at);

        // The change leaves both `pending` and `deferred`. The history gets the number of events if the change was
        // pending or is a sudden removal, or if it was deferred and its retry has reached any events. Otherwise the
        // record only renews a ban's `held_at`.
        let was_open = self.pending.remove_mut(&change) || removal.is_some();
        if self.deferred.remove_mut(&change) && events > 0 || was_open {
            self.set_event_count(change, events);
        }
    }

    /// Applies an operator's change, and adds it to the history with all that is needed to undo it.
    fn apply_change(&mut self, mut made: HistoryEntry) {
        let change = &made.change;
        let entry: Arc<str> = change.entry.as_str().into();
        made.before = self.get(change.subject, &entry).cloned();

        let target = Target::of(change);
        if let Some(Target::Author(key)) = target {
            // Allowing a key clears the end of its membership. If the new membership has an end, an `Until`
            // record follows.
            made.previous_end = self.membership_ends.until(&key);
            if matches!(change.value, Some(Value::Allowed(_))) {
                self.membership_ends.set_until(key, None);
            }
        }

        self.set(
            change.subject,
            &entry,
            change.value.clone().map(|value| Setting {
                value,
                changed_at: made.at,
            }),
        );

        made.effect = match (target, change.subject) {
            (Some(target), _) => self.ban_or_lift(target, &made),
            // The entry is the number of the case whose events are to be deleted.
            (_, Subject::Quarantine) => entry.parse().ok().map(Effect::Purge),
            _ => None,
        };

        if change.subject == Subject::Role && change.value.is_none() {
            // A deleted role takes its grants with it, so that a new role with the same id has none.
            let rights = self.entries(Subject::Right).map(|(right, _)| right);
            let of_role = rights.filter(|right| right.split(' ').any(|part| *part == *entry));
            made.dropped = of_role.map(str::to_owned).collect();
            for right in &made.dropped {
                self.set(Subject::Right, &right.as_str().into(), None);
            }
        }

        if let Some(effect) = made.effect {
            self.pending.insert_mut(made.number, effect);
        }
        self.history.push(entry, made);
    }

    /// Sets an entry and its parsed forms. An entry that cannot be parsed is kept, because a later release
    /// may have written it.
    fn set(&mut self, subject: Subject, entry: &Arc<str>, setting: Option<Setting>) {
        let is_allowed = setting
            .as_ref()
            .map(|setting| !matches!(setting.value, Value::Denied(_)));
        match setting {
            Some(setting) => self.entries[subject as usize].insert_mut(Arc::clone(entry), setting),
            None => drop(self.entries[subject as usize].remove_mut(entry)),
        }

        match subject {
            Subject::Author | Subject::Event => {
                set(&mut self.targets, Target::named(subject, entry), is_allowed);
            }
            Subject::Kind => set(&mut self.kinds, change::kind(entry).ok(), is_allowed),
            Subject::Address => set(&mut self.addresses, change::network(entry).ok(), is_allowed),
            Subject::Right => {
                let (holder, right) = entry.split_once(' ').unwrap_or_default();
                self.grants.set(holder, right, is_allowed.is_some());
            }
            Subject::Word if is_allowed == Some(false) => self.words.insert_mut(entry.to_string()),
            Subject::Word => drop(self.words.remove_mut(&**entry)),
            Subject::Relay | Subject::Role | Subject::Quarantine | Subject::Removal => {}
        }

        // A new decision about a key discards its lapsed membership, which could otherwise be brought back.
        if let Some(key) = change::key_of(subject, entry) {
            self.membership_ends.forget_lapse(&key);
            if self.allows(Target::Author(key)) == Some(true) || self.grants.of(&key).next().is_some() {
                self.named.insert_mut(key);
            } else {
                self.named.remove_mut(&key);
            }
        }
    }

    /// Opens the target's case for a ban, or closes it for any other change. Returns the effect on stored events.
    ///
    /// A repeated ban continues the existing case. It is carried out again only if a different operator made it,
    /// because only an admin's ban also hides the events of operators.
    fn ban_or_lift(&mut self, target: Target, made: &HistoryEntry) -> Option<Effect> {
        let known = self.case_of(target);
        if !made.change.denies() {
            self.cases.remove_mut(&target);
            self.bans.remove_mut(&known?);
            return known.map(Effect::Restore);
        }

        if let Some(ban) = known.and_then(|case| self.bans.get_mut(&case)) {
            let earlier = std::mem::replace(&mut ban.by, made.by);
            return known.filter(|_| earlier != made.by).map(Effect::Hide);
        }

        let ban = Ban {
            target,
            by: made.by,
            held_at: made.at,
        };
        self.cases.insert_mut(target, made.number);
        self.bans.insert_mut(made.number, ban);
        Some(Effect::Hide(made.number))
    }

    /// Forgets everything but a ban about a key that has asked to vanish (RELAY-102).
    fn forget(&mut self, key_hex: &str) {
        let Some(key) = PublicKey::from_hex(key_hex) else {
            return;
        };

        for Change { subject, entry, .. } in self.privileges(&key) {
            self.set(subject, &entry.into(), None);
        }
        self.membership_ends.set_until(key, None);
        self.membership_ends.forget_lapse(&key);

        // The history loses all the key's changes, except for a current ban.
        self.history.forget(Subject::Right, key_hex);
        match self.case_of(Target::Author(key)) {
            Some(ban) => self.history.forget_before(ban),
            None => self.history.forget(Subject::Author, key_hex),
        }

        let next = self.annex.as_ref().and_then(|annex| annex.without(key));
        self.annex = next.or(self.annex.take());
    }

    /// True if [`forget`](Self::forget) would remove anything about this key.
    pub(crate) fn mentions(&self, key: PublicKey) -> bool {
        let key_hex = key.to_string();
        self.named.contains(&key)
            || self.membership_ends.mentions(&key)
            || self.history.mentions(Subject::Right, &key_hex)
            || match self.case_of(Target::Author(key)) {
                Some(ban) => self.history.has_past(ban),
                None => self.history.mentions(Subject::Author, &key_hex),
            }
            || self
                .annex
                .as_ref()
                .is_some_and(|annex| annex.without(key).is_some())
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
    pub(crate) fn not_undone(&self, action: i64) -> Vec<&HistoryEntry> {
        let mut made = self.history.action(action);
        made.retain(|made| !self.is_undone(made));
        made
    }

    /// True if a change's entry has the value that its undo would give it.
    pub(crate) fn is_undone(&self, made: &HistoryEntry) -> bool {
        let undoing = &self.history.reversed_by_undo(made).undoing()[0];
        self.get(undoing.subject, &undoing.entry) == undoing.value.as_ref()
    }

    /// True if a checked change asks for what is in force already. Another reason for a ban or a membership makes no
    /// difference (RELAY-260).
    pub(crate) fn is_in_force(&self, change: &Change) -> bool {
        match (
            self.get(change.subject, &change.entry),
            &change.value,
            Target::of(change),
        ) {
            (Some(Value::Allowed(_)), Some(Value::Allowed(_)), Some(Target::Author(key))) => {
                self.membership_ends.until(&key).is_none()
            }
            // The reason of an allowed event has the dismissals of a report.
            (Some(Value::Denied(_)), Some(Value::Denied(_)), _)
            | (Some(Value::Allowed(_)), Some(Value::Allowed(_)), None) => true,
            (current, wanted, _) => current == wanted.as_ref(),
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
        get(&self.targets, &target)
    }

    /// As [`allows`](Self::allows), for a kind.
    pub(super) fn allows_kind(&self, kind: u16) -> Option<bool> {
        get(&self.kinds, &kind)
    }

    /// The kinds that operators have decided about.
    pub(super) fn kinds(&self) -> impl Iterator<Item = u16> {
        self.kinds.keys().copied()
    }

    /// The case of a banned author or event.
    pub(crate) fn case_of(&self, target: Target) -> Option<i64> {
        get(&self.cases, &target)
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
                .find_map(|network| get(&self.addresses, &network))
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
fn get<K: Eq + Hash, V: Copy>(map: &HashMap<K, V>, key: &K) -> Option<V> {
    if map.is_empty() {
        None
    } else {
        map.get(key).copied()
    }
}

/// Sets or clears the parsed form of an entry. `entry` is `None` if it cannot be parsed.
fn set<K: Eq + Hash>(decided: &mut HashMap<K, bool>, entry: Option<K>, is_allowed: Option<bool>) {
    match (entry, is_allowed) {
        (Some(entry), Some(is_allowed)) => decided.insert_mut(entry, is_allowed),
        (Some(entry), None) => drop(decided.remove_mut(&entry)),
        (None, _) => {}
    }
}
