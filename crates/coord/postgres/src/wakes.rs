//! Lets idle workers on PostgreSQL leave a wake to one of them (CW-10).
//!
//! A wake is a hint to look for jobs again. One worker looks, while the others wait for a moment. When that worker
//! announces through `wake_others` that the queue is idle, the others drop the wake.

use esker_coord_api::{Channel, internal::WakeEngine};
use esker_db_postgres::WakeMode;

use crate::PostgresEngine;

impl WakeEngine for PostgresEngine {
    fn shares_wakes(&self) -> bool {
        true
    }

    fn wake_others(&self, channel: Channel) {
        // A handle that only polls sends no announcement. Other workers would ignore their wakes, although this
        // worker does not receive those wakes itself.
        if self.database.wake_mode() != WakeMode::Polling {
            self.database.wake_others(channel);
        }
    }
}
