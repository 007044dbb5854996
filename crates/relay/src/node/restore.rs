//! The means with which the parts of the state carry decisions over into a restored store (RELAY-104).

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use serde::Serialize;

use super::Node;
use crate::settings::Record;

/// The two stores of a restore.
pub(crate) struct Restore {
    /// The store that is being replaced. It is only read.
    pub(crate) previous: Arc<Node>,
    pub(crate) node: Arc<Node>,
    /// The records of its settings that the restored store lacks.
    pub(crate) later: Vec<Record>,
    pub(crate) carried: Mutex<Carried>,
}

/// The numbers of things that a restore has kept and lost, by their names.
#[derive(Debug, Default, Clone, Serialize)]
#[non_exhaustive]
pub struct Carried {
    /// Those that it has carried over.
    pub kept: BTreeMap<&'static str, u64>,
    /// Those that only the previous store has.
    pub lost: BTreeMap<&'static str, u64>,
    /// Some are lost because they cannot be read.
    pub has_damage: bool,
}

impl Restore {
    pub(crate) fn keep(&self, name: &'static str, count: usize) {
        add(&mut self.carried.lock().kept, name, count);
    }

    pub(crate) fn lose(&self, name: &'static str, count: usize) {
        add(&mut self.carried.lock().lost, name, count);
    }

    pub(crate) fn lose_to_damage(&self, name: &'static str, count: usize) {
        self.lose(name, count);
        self.carried.lock().has_damage |= count > 0;
    }
}

fn add(counts: &mut BTreeMap<&'static str, u64>, name: &'static str, count: usize) {
    if count > 0 {
        *counts.entry(name).or_default() += count as u64;
    }
}
