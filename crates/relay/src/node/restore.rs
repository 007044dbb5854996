//! What the parts of the state need to carry decisions over into a restored store (RELAY-104).
//!
//! A backup lacks everything that happened after it. Some of that, such as a ban, must not be undone by a restore.
//!
//! Each part gets a [`Restore`], repeats such decisions in the restored store, and counts what it has kept and lost. A
//! merge uses the same type. A *grant* is a membership or a role.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use esker_nostr::PublicKey;
use parking_lot::Mutex;
use serde::Serialize;

use super::{Node, Vanished, ends_membership};
use crate::settings::{Record, Target};

/// The two stores of a restore or a merge.
pub(crate) struct Restore {
    /// The store that is being replaced, or the source of a merge. It is only read.
    pub(crate) previous: Arc<Node>,
    /// The restored store, or the destination of a merge.
    pub(crate) node: Arc<Node>,
    /// The records of the previous store's settings that the restored store lacks.
    pub(crate) later: Vec<Record>,
    /// The authors and events that `later` has banned, and that are still banned in `previous`.
    pub(crate) later_bans: HashSet<Target>,
    /// The keys that have vanished from the restored store.
    pub(crate) vanished: Vanished,
    /// True if later members and roles are carried over.
    pub(crate) takes_grants: bool,
    /// The report so far.
    pub(crate) carried: Mutex<Carried>,
}

/// The memberships and roles that only the replaced store, or the source of a merge, had.
#[derive(Debug, Default, Clone, Serialize)]
#[non_exhaustive]
pub struct LaterGrants {
    /// True if they were carried over.
    pub carried_over: bool,
    /// Their holders, each once for the relay and for each room.
    pub holders: BTreeSet<Holder>,
    /// The number of further grants that stay out because of a ban, a removal or a request to vanish.
    pub refused: u64,
}

/// The holder of a membership or a role.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub struct Holder {
    /// The public key, in hexadecimal.
    pub key: String,
    /// The id of the room, or `None` for the relay.
    pub room: Option<String>,
}

/// The report of a restore: how many items of each sort it has kept and lost, by the name of the sort.
#[derive(Debug, Default, Clone, Serialize)]
#[non_exhaustive]
pub struct Carried {
    /// The items that were carried over into the restored store.
    pub kept: BTreeMap<&'static str, u64>,
    /// The items that only the previous store has.
    pub lost: BTreeMap<&'static str, u64>,
    /// True if some items are lost because they cannot be read.
    pub has_damage: bool,
    /// The later members and roles.
    pub grants: LaterGrants,
}

impl Restore {
    /// Returns `true` if the target is among the `later_bans`, or is banned in the restored store.
    pub(crate) fn bans(&self, target: Target) -> bool {
        let settings = self.node.settings();
        self.later_bans.contains(&target)
            || match target {
                Target::Author(key) => settings.is_banned(&key),
                Target::Event(_) => settings.stored.case_of(target).is_some(),
            }
    }

    /// Returns `true` if a request to vanish has ended what a key was granted at this time.
    pub(crate) fn has_vanished(&self, key: &PublicKey, granted_at: i64) -> bool {
        let requested_at = self.vanished.get(key);
        requested_at.is_some_and(|at| ends_membership(*at, granted_at, self.node.clock.now()))
    }

    /// Returns `true` if a ban or a request to vanish rules out a grant of this time.
    pub(crate) fn shuts_out(&self, key: &PublicKey, granted_at: i64) -> bool {
        self.bans(Target::Author(*key)) || self.has_vanished(key, granted_at)
    }

    /// Reports a grant that only `previous` has, in a room or (with `None`) in the relay. It does not grant anything.
    pub(crate) fn note_grant(&self, key: PublicKey, room: Option<&str>) {
        let mut carried = self.carried.lock();
        carried.grants.carried_over = self.takes_grants;
        carried.grants.holders.insert(Holder {
            key: key.to_string(),
            room: room.map(str::to_owned),
        });
    }

    /// Counts a grant that must not be carried over.
    pub(crate) fn refuse_grant(&self) {
        self.carried.lock().grants.refused += 1;
    }

    /// Counts items of the sort `name` that were carried over.
    pub(crate) fn count_kept(&self, name: &'static str, count: usize) {
        add(&mut self.carried.lock().kept, name, count);
    }

    /// Counts items of the sort `name` that only the previous store has.
    pub(crate) fn count_lost(&self, name: &'static str, count: usize) {
        add(&mut self.carried.lock().lost, name, count);
    }

    /// As `count_lost`, for items that cannot be read.
    pub(crate) fn count_damaged(&self, name: &'static str, count: usize) {
        self.count_lost(name, count);
        self.carried.lock().has_damage |= count > 0;
    }
}

fn add(counts: &mut BTreeMap<&'static str, u64>, name: &'static str, count: usize) {
    if count > 0 {
        *counts.entry(name).or_default() += count as u64;
    }
}
