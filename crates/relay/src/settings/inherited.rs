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
//! refuses to serve.
//!
//! [`Settings::inherit`] takes the record from the store, and [`Settings::read_limits`] gives the next one.

use std::{collections::BTreeSet, sync::Arc};

use esker_nostr::{PublicKey, kind};
use serde::{Deserialize, Serialize};

use super::{AccessLimit, Group, Rules, Settings, access_limits::is_unusual_private_kind, has};

const RECORDED_READERS_GROUP: &str = "recorded readers";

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

    /// Adds the limits that only `other` has. If both list readers or readable kinds, this one's list applies.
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

    /// Returns these limits without those that a configuration lifts.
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
    pub(super) fn added_to(&self, given: &Arc<Rules>) -> Arc<Rules> {
        let kept = self.not_lifted_by(given);
        let mut completed = Arc::clone(given);
        if let Some(kinds) = kept.kinds
            && given.demands.read_kinds.is_empty()
        {
            Arc::make_mut(&mut completed).demands.read_kinds = kinds.into_iter().collect();
        }

        if let Some(readers) = kept.readers
            && !given.only_allowed_read
        {
            let rules = Arc::make_mut(&mut completed);
            rules.only_allowed_read = true;
            rules.lists.only_allowed |= kept.limits_writers;
            // A configuration that names any key decides who reads, so that it can still remove a reader.
            if !names_any_key(given) {
                rules.groups.push(recorded_readers_group(&readers, given));
            }
        }
        completed
    }
}

/// The group that keeps the recorded readers allowed, except those that the configuration denies.
fn recorded_readers_group(readers: &[String], given: &Rules) -> Group {
    let keys = readers.iter().filter_map(|key| PublicKey::from_hex(key));
    Group {
        name: RECORDED_READERS_GROUP.into(),
        authors: keys
            .filter(|key| !has(&given.lists.authors.denied, key))
            .collect(),
        writes: Some(true),
        ..Group::default()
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
        // A configured group may have the same name, but the recorded one exists only if none is configured.
        let mut groups = self.rules.groups.iter();
        self.given.groups.is_empty()
            && groups.any(|group| group.name == RECORDED_READERS_GROUP && group.authors.contains(key))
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
        let listed = lists.authors.allowed.iter().copied();
        let listed = listed.filter(|key| !has(&lists.authors.denied, key));
        let operators = self.configured_operators().map(|(key, _)| key);
        let in_groups = groups
            .iter()
            .filter(|group| group.writes == Some(true) && !group.write_only)
            .flat_map(|group| [&group.authors[..], &group.follows_of].concat());

        let is_forbidden_to_write = |key: &PublicKey| {
            self.group_of(&[*key])
                .is_some_and(|group| group.writes == Some(false))
        };
        let mut keys: Vec<_> = listed
            .chain(operators)
            .chain(in_groups)
            .filter(|key| !is_forbidden_to_write(key))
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
        // A list remains empty only if the record lacks its kinds.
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
