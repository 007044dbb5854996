//! The registry of live workers (CI-12).
//!
//! A worker registers again and again as a heartbeat. It counts as live for `WORKER_TTL_S` after each time.

use std::collections::BTreeMap;

use esker_coord_api::WORKER_TTL_S;

/// The workers by id.
#[derive(Clone, Default)]
pub(crate) struct Workers(BTreeMap<i64, Entry>);

#[derive(Clone)]
struct Entry {
    description: String,
    started_at: i64,
    seen_at: i64,
}

impl Entry {
    fn is_live(&self, now: i64) -> bool {
        // An entry far in the future, from before the clock was set back, expires too.
        self.seen_at.abs_diff(now) <= WORKER_TTL_S.unsigned_abs()
    }
}

impl Workers {
    pub(crate) fn register(&mut self, id: i64, description: String, now: i64) {
        let started_at = self.0.get(&id).map_or(now, |entry| entry.started_at);
        self.0.insert(
            id,
            Entry {
                description,
                started_at,
                seen_at: now,
            },
        );
        self.0.retain(|_, entry| entry.is_live(now));
    }

    pub(crate) fn unregister(&mut self, id: i64) {
        self.0.remove(&id);
    }

    /// The description and the start time of each live worker.
    pub(crate) fn list(&self, now: i64) -> Vec<(String, i64)> {
        let live = self.0.values().filter(|entry| entry.is_live(now));
        live.map(|entry| (entry.description.clone(), entry.started_at))
            .collect()
    }
}
