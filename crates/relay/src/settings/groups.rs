//! The members of groups (RELAY-27).
//!
//! A group has the authors that the configuration lists, and those of its [`Circle`]. `node/groups.rs` reads the
//! contact lists from the store, builds a [`Followed`] hop by hop, and passes it to [`Settings::resolve`].

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use esker_nostr::{Event, EventFields, EventId, PublicKey, SortedList};

use super::{Group, Rules, Settings, has};

/// The most members that contact lists give a group. Somebody who is followed could otherwise fill the
/// relay's memory with a huge list.
const MEMBERS_MAX: usize = 1_000_000;

/// The keys that are at most `steps` hops from a group's `follows_of` in the graph of contact lists. It has no name, so
/// a renamed group keeps its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Circle {
    /// The keys at the centre.
    pub(crate) of: SortedList<PublicKey>,
    /// The most hops from the centre to a member.
    pub(crate) steps: usize,
}

impl Circle {
    pub(crate) fn of(group: &Group) -> Self {
        Self {
            of: group.follows_of.clone(),
            steps: group.steps,
        }
    }
}

impl Group {
    /// True if the group makes this member of it an allowed author (RELAY-220).
    pub(super) fn trusts(&self, member: &PublicKey) -> bool {
        let is_named = has(&self.authors, member) || has(&self.follows_of, member);
        self.writes == Some(true) && !self.write_only && (is_named || self.trust_follows)
    }
}

/// The authors of a circle.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Followed {
    /// Each author's number of hops from the centre.
    hops: HashMap<PublicKey, usize>,
    /// The ids of the contact lists from which `hops` was built.
    lists: HashSet<EventId>,
}

impl Followed {
    /// Begins with the keys at the centre of a circle.
    pub(crate) fn new(circle: &Circle) -> Self {
        Self {
            hops: circle.of.iter().map(|key| (*key, 0)).collect(),
            lists: HashSet::new(),
        }
    }

    /// Returns the authors that are this many hops from the centre.
    pub(crate) fn at(&self, hops: usize) -> Vec<PublicKey> {
        let found = self.hops.iter().filter(|(_, own)| **own == hops);
        let mut keys: Vec<_> = found.map(|(key, _)| *key).collect();
        // The order ensures that a circle which is cut off at its limit has the same members each time.
        keys.sort_unstable();
        keys
    }

    /// Adds the contacts in a list whose author is `hops` from the centre.
    pub(crate) fn add(&mut self, list: &Event, hops: usize) {
        self.lists.insert(list.id());
        let contacts = list.tags().filter(|tag| tag.name() == "p");
        for key in contacts.filter_map(|tag| PublicKey::from_hex(tag.value()?)) {
            if self.hops.len() < MEMBERS_MAX {
                self.hops.entry(key).or_insert(hops + 1);
            }
        }
    }
}

impl Settings {
    /// Replaces the configuration. A group keeps its members if an earlier group had the same circle. Otherwise
    /// its members are unknown until `resolve` sets them, unless it follows nobody.
    pub(crate) fn configure(&mut self, rules: Rules) {
        self.recorded = Arc::new(self.read_limits());
        self.apply(Arc::new(rules));
    }

    pub(super) fn apply(&mut self, given: Arc<Rules>) {
        let rules = self.recorded.added_to(&given);
        let followed = |group: &Group| {
            let mut known = self
                .groups()
                .filter(|(known, _)| Circle::of(known) == Circle::of(group));
            let known = known.find_map(|(_, followed)| followed.cloned());
            known.or_else(|| group.follows_of.is_empty().then(Arc::default))
        };

        self.followed = rules.groups.iter().map(followed).collect();
        self.shadowed = super::retention::shadowed(&rules.retention.rules).into();
        self.rules = rules;
        self.given = given;
    }

    /// Sets the members of the groups with this circle, and returns whether that changed anything.
    pub(crate) fn resolve(&mut self, circle: &Circle, followed: &Arc<Followed>) -> bool {
        let mut has_changed = false;
        for (group, own) in self.rules.groups.iter().zip(&mut self.followed) {
            if Circle::of(group) == *circle && own.as_ref() != Some(followed) {
                *own = Some(Arc::clone(followed));
                has_changed = true;
            }
        }
        has_changed
    }

    /// Returns each group with the authors of its circle, or with `None` while those are unknown.
    fn groups(&self) -> impl Iterator<Item = (&Group, Option<&Arc<Followed>>)> {
        self.rules
            .groups
            .iter()
            .zip(self.followed.iter().map(Option::as_ref))
    }

    /// The first group that one of these keys belongs to.
    pub(crate) fn group_of(&self, keys: &[PublicKey]) -> Option<&Group> {
        self.groups_of(keys).next()
    }

    /// All groups that one of these keys belongs to.
    pub(super) fn groups_of<'s>(&'s self, keys: &[PublicKey]) -> impl Iterator<Item = &'s Group> {
        let found = self.groups().filter(|(group, followed)| {
            let is_followed = |key| followed.is_some_and(|followed| followed.hops.contains_key(key));
            keys.iter()
                .any(|key| has(&group.authors, key) || has(&group.follows_of, key) || is_followed(key))
        });
        found.map(|(group, _)| group)
    }

    /// True if the groups and the networks have the same members as in an earlier snapshot with the same configuration.
    pub(crate) fn has_groups_of(&self, earlier: &Self) -> bool {
        // `resolve` replaces an `Arc` only if the members differ, so comparing pointers is enough.
        let address = |followed: &Option<Arc<Followed>>| followed.as_ref().map(Arc::as_ptr);
        Arc::ptr_eq(&self.networks, &earlier.networks)
            && self
                .followed
                .iter()
                .map(address)
                .eq(earlier.followed.iter().map(address))
    }

    /// True if the members of every group are known.
    pub(super) fn knows_members(&self) -> bool {
        self.followed.iter().all(Option::is_some)
    }

    /// True if the contact list of this author decides who belongs to a group. The lists of the authors at the edge of
    /// a circle, `steps` hops from its centre, do not.
    pub(crate) fn reads_list_of(&self, author: &PublicKey) -> bool {
        self.groups().any(|(group, followed)| {
            let hops = followed.and_then(|followed| followed.hops.get(author));
            has(&group.follows_of, author) || hops.is_some_and(|hops| *hops < group.steps)
        })
    }

    /// True if this event is a contact list from which a group has its members.
    pub(crate) fn has_read(&self, list: &EventId) -> bool {
        self.followed
            .iter()
            .flatten()
            .any(|followed| followed.lists.contains(list))
    }
}
