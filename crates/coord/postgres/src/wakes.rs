//! The engine's internal calls for wakes.

use esker_coord_api::{Channel, internal::WakeEngine};
use esker_db_postgres::WakeMode;

use crate::PostgresEngine;

impl WakeEngine for PostgresEngine {
    fn shares_wakes(&self) -> bool {
        true
    }

    fn wake_others(&self, channel: Channel) {
        // An announcement cancels the wakes of other workers. A worker that only polls would not answer them instead.
        if self.database.wake_mode() != WakeMode::Polling {
            self.database.wake_others(channel);
        }
    }
}
