//! The engine's internal calls for wakes.

use esker_coord_api::{Channel, internal::WakeEngine};
use esker_db_postgres::WakeMode;

use crate::PostgresEngine;

impl WakeEngine for PostgresEngine {
    fn shares_wakes(&self) -> bool {
        true
    }

    fn wake_others(&self, channel: Channel) {
        // A worker that gets no notifications cannot answer for the wakes that it would cancel.
        if self.database.wake_mode() != WakeMode::Polling {
            self.database.wake_others(channel);
        }
    }
}
