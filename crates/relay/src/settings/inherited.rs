//! The limits on reading that a store keeps when its configuration omits them (RELAY-231).
//!
//! A private store must not become public because somebody starts it with a missing or wrong configuration. So the store
//! records its [`ReadLimits`], and the [`Settings`] combine three things:
//!
//! - `given` is the configuration as it was written.
//! - `recorded` has the limits under which the store was served before. Each holds until [`Rules::lifted`] names it.
//! - `rules` is what applies: `given`, completed with the recorded readers, writers and readable kinds.
//!
//! Other limits cannot be completed, such as a read plugin. They are [unmet](Settings::unmet_limits), and the relay
//! refuses to serve. An export, a merge and a copy compare two stores' limits with [`Settings::limits_on`].

use std::{collections::BTreeSet, sync::Arc};

use esker_events_api::sums::PRIVATE;
use esker_nostr::{PublicKey, kind};
use serde::{Deserialize, Serialize};

use super::{Group, Rules, Settings, has};

/// The group that keeps the recorded readers allowed, if the configuration names no key at all.
const RECORDED_READERS_GROUP: &str = "recorded readers";

/// A limit that a store keeps, unless [`Rules::lifted`] names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AccessLimit {
    /// [`Rules::only_allowed_read`].
    Readers,
    /// Only allowed authors write. A store keeps this only together with its readers.
    Writers,
    /// [`Demands::read_kinds`](super::Demands::read_kinds).
    ReadKinds,
    /// [`Builder::read_policy`](crate::Builder::read_policy).
    ReadPolicy,
    /// [`Config::private_kinds`](crate::Config::private_kinds).
    PrivateKinds,
    /// [`Builder::private_app_data`](crate::Builder::private_app_data).
    AppData,
    /// [`Rules::has_rooms`], which hides the events of unknown rooms.
    Rooms,
}

impl AccessLimit {
    /// The limit that makes a kind private.
    fn of_private(kind: u16) -> Self {
        if kind::APP_DATA.contains(&kind) {
            Self::AppData
        } else {
            Self::PrivateKinds
        }
    }

    /// The line of a configuration that applies the limit.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Readers => "`policy.readers = \"allowed\"`",
            Self::Writers => "`policy.writers = \"allowed\"`",
            Self::ReadKinds => "`policy.read_kinds`",
            Self::ReadPolicy => "`policy.read_plugin`",
            Self::PrivateKinds => "`events.private_kinds`",
            Self::AppData => "`events.private_app_data = true`",
            Self::Rooms => "`rooms.enabled = true`",
        }
    }
}

/// False for the private kinds that every relay guards by default, and for ephemeral ones, which no store keeps.
fn is_unusual_private_kind(kind: u16) -> bool {
    !PRIVATE.contains(&kind) && !kind::is_ephemeral(kind)
}

/// True if a configuration has an operator, an allowed author or a group.
fn names_any_key(rules: &Rules) -> bool {
    let has_operator = !rules.operators.is_empty() || !rules.info.pubkey.is_empty();
    has_operator || !rules.lists.authors.allowed.is_empty() || !rules.groups.is_empty()
}

/// What a configuration keeps from strangers. The operators' changes are not part of it, because the store has those anyway.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadLimits {
    /// The keys that the configuration lets read, in hexadecimal. `None` if anyone may read.
    pub(crate) readers: Option<Vec<String>>,
    /// True if only allowed authors write.
    pub(crate) limits_writers: bool,
    /// The only kinds that may be read. It is empty if 0.1.4 has recorded the limit, without its kinds.
    pub(crate) kinds: Option<Vec<u16>>,
    /// True if a read policy, such as a plugin, decides about filters.
    pub(crate) has_policy: bool,
    pub(crate) private_kinds: Vec<u16>,
    #[serde(default)]
    pub(crate) has_rooms: bool,
}

impl ReadLimits {
    /// The limits of a store about which nothing is known.
    pub(crate) fn closed() -> Self {
        Self {
            readers: Some(Vec::new()),
            limits_writers: true,
            ..Self::default()
        }
    }

    /// True if a relay without a configuration would show more.
    pub(crate) fn exceeds_defaults(&self) -> bool {
        let has_unusual_kinds = self.private_kinds.iter().copied().any(is_unusual_private_kind);
        self.readers.is_some()
            || self.kinds.is_some()
            || self.has_policy
            || self.has_rooms
            || has_unusual_kinds
    }

    /// Adds the limits that only `other` has.
    pub(crate) fn union(self, other: Self) -> Self {
        let private_kinds: BTreeSet<_> = self
            .private_kinds
            .into_iter()
            .chain(other.private_kinds)
            .collect();
        Self {
            readers: self.readers.or(other.readers),
            limits_writers: self.limits_writers || other.limits_writers,
            kinds: self.kinds.or(other.kinds),
            has_policy: self.has_policy || other.has_policy,
            private_kinds: private_kinds.into_iter().collect(),
            has_rooms: self.has_rooms || other.has_rooms,
        }
    }

    fn not_lifted_by(&self, rules: &Rules) -> Self {
        let keeps = |limit| !rules.lifted.contains(&limit);
        let keeps_private = |kind: &u16| keeps(AccessLimit::of_private(*kind));
        Self {
            readers: self.readers.clone().filter(|_| keeps(AccessLimit::Readers)),
            limits_writers: self.limits_writers && keeps(AccessLimit::Writers),
            kinds: self.kinds.clone().filter(|_| keeps(AccessLimit::ReadKinds)),
            has_policy: self.has_policy && keeps(AccessLimit::ReadPolicy),
            private_kinds: self.private_kinds.iter().copied().filter(keeps_private).collect(),
            has_rooms: self.has_rooms && keeps(AccessLimit::Rooms),
        }
    }

    /// Returns a configuration with those of these limits that it omits and does not lift.
    pub(super) fn complete(&self, given: &Arc<Rules>) -> Arc<Rules> {
        let kept = self.not_lifted_by(given);
        let mut completed = Arc::clone(given);
        if let Some(kinds) = kept.kinds.filter(|_| given.demands.read_kinds.is_empty()) {
            Arc::make_mut(&mut completed).demands.read_kinds = kinds.into_iter().collect();
        }

        let Some(readers) = kept.readers.filter(|_| !given.only_allowed_read) else {
            return completed;
        };
        let rules = Arc::make_mut(&mut completed);
        rules.only_allowed_read = true;
        rules.lists.only_allowed |= kept.limits_writers;
        // A configuration that names any key decides who reads, so that it can still remove a reader.
        if !names_any_key(rules) {
            let keys = readers.iter().filter_map(|key| PublicKey::from_hex(key));
            rules.groups.push(Group {
                name: RECORDED_READERS_GROUP.into(),
                authors: keys
                    .filter(|key| !has(&given.lists.authors.denied, key))
                    .collect(),
                writes: Some(true),
                ..Group::default()
            });
        }
        completed
    }
}

impl Settings {
    /// Applies the limits that the store has recorded, and returns whether they are new.
    pub(crate) fn inherit(&mut self, recorded: ReadLimits) -> bool {
        let is_new = *self.recorded != recorded;
        if is_new {
            self.recorded = Arc::new(recorded);
            self.apply(Arc::clone(&self.given));
        }
        is_new
    }

    /// True if readers are limited only because they were before.
    pub(crate) fn inherits_readers(&self) -> bool {
        self.rules.only_allowed_read && !self.given.only_allowed_read && self.limits_readers()
    }

    /// True if a key is an allowed author because a former configuration named it.
    pub(super) fn is_recorded_reader(&self, key: &PublicKey) -> bool {
        let mut groups = self.rules.groups.iter();
        self.given.groups.is_empty()
            && groups.any(|group| group.name == RECORDED_READERS_GROUP && group.authors.contains(key))
    }

    fn lifts(&self, limit: AccessLimit) -> bool {
        self.rules.lifted.contains(&limit)
    }

    /// True if nobody reads the events of a room that the relay does not know.
    pub(crate) fn hides_unknown_rooms(&self) -> bool {
        self.rules.has_rooms || self.recorded.has_rooms && !self.lifts(AccessLimit::Rooms)
    }

    /// The limits that keep the events of a kind from a stranger, apart from those of rooms. A recorded limit counts
    /// until it is lifted, even if it is unmet.
    pub(crate) fn limits_on(&self, kind: u16) -> impl Iterator<Item = AccessLimit> + use<> {
        use AccessLimit::{ReadKinds, ReadPolicy, Readers};
        let recorded = &self.recorded;
        // An unreadable record of the settings closes the relay to strangers too.
        let is_closed = self.limits_readers() || !self.stored.unreadable.is_empty();
        let has_policy = self.fixed.has_read_policies || recorded.has_policy && !self.lifts(ReadPolicy);
        let is_unlisted = match &self.rules.demands.read_kinds {
            kinds if kinds.is_empty() => recorded.kinds.is_some() && !self.lifts(ReadKinds),
            kinds => !has(kinds, &kind),
        };
        let private = AccessLimit::of_private(kind);
        let is_private = has(&self.fixed.private_kinds, &kind)
            || recorded.private_kinds.contains(&kind) && !self.lifts(private);

        let limits = [
            is_closed.then_some(Readers),
            has_policy.then_some(ReadPolicy),
            is_unlisted.then_some(ReadKinds),
            is_private.then_some(private),
        ];
        limits.into_iter().flatten()
    }

    /// Those of [`limits_on`](Self::limits_on) that another store must have too. Every relay guards the usual private kinds,
    /// unless its operator says otherwise.
    pub(crate) fn portable_limits_on(&self, kind: u16) -> impl Iterator<Item = AccessLimit> + use<> {
        let limits = self.limits_on(kind);
        limits.filter(move |limit| *limit != AccessLimit::PrivateKinds || is_unusual_private_kind(kind))
    }

    /// The first of these limits that does not apply to the events of a kind here.
    pub(crate) fn first_lacking(
        &self,
        kind: u16,
        limits: impl IntoIterator<Item = AccessLimit>,
    ) -> Option<AccessLimit> {
        let mut limits = limits.into_iter();
        limits.find(|limit| self.limits_on(kind).all(|own| own != *limit))
    }

    /// The limits to record: those in force, and the recorded ones that this node neither applies nor lifts.
    pub(crate) fn read_limits(&self) -> ReadLimits {
        let rules = &self.rules;
        let kinds = &rules.demands.read_kinds;
        let in_force = ReadLimits {
            readers: rules.only_allowed_read.then(|| self.named_readers()),
            limits_writers: rules.lists.only_allowed || !rules.lists.authors.allowed.is_empty(),
            kinds: (!kinds.is_empty()).then(|| kinds.to_vec()),
            has_policy: self.fixed.has_read_policies,
            private_kinds: self.fixed.private_kinds.to_vec(),
            has_rooms: rules.has_rooms,
        };
        // `rules` has the recorded limits on readers and writers already.
        let unapplied = ReadLimits {
            readers: None,
            limits_writers: false,
            ..self.recorded.not_lifted_by(rules)
        };
        in_force.union(unapplied)
    }

    /// The allowed authors that the configuration names by their keys, and that no group forbids to write.
    fn named_readers(&self) -> Vec<String> {
        let Rules { lists, groups, .. } = &*self.rules;
        let named = |group: &'_ Group| [&group.authors[..], &group.follows_of].concat();
        let of_groups = groups
            .iter()
            .filter(|group| group.writes == Some(true) && !group.write_only);
        let listed = lists.authors.allowed.iter().copied();
        let listed = listed.filter(|key| !has(&lists.authors.denied, key));
        let operators = self.configured_operators().map(|(key, _)| key);

        let is_excluded = |key: &PublicKey| {
            self.group_of(&[*key])
                .is_some_and(|group| group.writes == Some(false))
        };
        let keys = listed.chain(operators).chain(of_groups.flat_map(named));
        let mut keys: Vec<_> = keys
            .filter(|key| !is_excluded(key))
            .map(|key| key.to_string())
            .collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// For each recorded limit that this relay can neither apply nor has lifted: its name, and the line that lifts it.
    pub(crate) fn unmet_limits(&self) -> Vec<String> {
        let kept = self.recorded.not_lifted_by(&self.rules);
        let mut unmet = Vec::new();
        if kept.has_policy && !self.fixed.has_read_policies {
            unmet.push("a read plugin (to do without, set `policy.read_plugin = \"\"`)".into());
        }
        if kept.kinds.is_some() && self.rules.demands.read_kinds.is_empty() {
            unmet.push("a list of readable kinds (to do without, set `policy.read_kinds = []`)".into());
        }

        let lacks = |kind: &&u16| !has(&self.fixed.private_kinds, kind);
        for kind in kept.private_kinds.iter().filter(lacks) {
            let line = if kind::APP_DATA.contains(kind) {
                "`events.private_app_data = false`"
            } else {
                "`events.private_kinds` without it"
            };
            unmet.push(format!("the private kind {kind} (to make it public, set {line})"));
        }
        unmet
    }
}
