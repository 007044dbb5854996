//! The engine's internal calls for wakes.

use esker_coord_api::{Channel, internal::WakeEngine};

use crate::SqliteEngine;

impl WakeEngine for SqliteEngine {
    fn shares_wakes(&self) -> bool {
        false
    }

    fn wake_others(&self, _channel: Channel) {}
}
