//! The engine's internal calls for wakes.
//!
//! A wake is a hint to look for jobs again. An engine that *shares* wakes lets its idle workers leave each wake to
//! one of them (CW-10). On SQLite, every worker handles its own wakes, so there is nothing to tell the others.

use esker_coord_api::{Channel, internal::WakeEngine};

use crate::SqliteEngine;

impl WakeEngine for SqliteEngine {
    fn shares_wakes(&self) -> bool {
        false
    }

    fn wake_others(&self, _channel: Channel) {}
}
