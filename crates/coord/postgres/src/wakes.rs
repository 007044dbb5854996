//! Lets idle workers on PostgreSQL leave a wake to one of them (CW-10).
//!
//! A wake is a hint to look for jobs again. One worker looks, while the others wait for a moment. When that worker
//! announces through `wake_others` that the queue is idle, the others drop the wake.

use std::time::Duration;

use esker_coord_api::{BoxFuture, Channel, Name, Payload, Result, WakeEngine, WakeReceiver, channels};
use esker_db_postgres::WakeMode;

use crate::{Error, PostgresEngine};

impl WakeEngine for PostgresEngine {
    fn notify(&self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move {
            let channel = channels::notify(&channel);
            Ok(database.notify(&channel, payload.as_bytes()).await?)
        })
    }

    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>> {
        Box::pin(async move { Ok(self.database.listen(channel).await.map_err(Error::from)?) })
    }

    fn wake_here(&self, channel: &Channel) {
        self.database.wake_here(channel);
    }

    fn safety_interval(&self) -> Option<Duration> {
        Some(self.database.options().safety_interval)
    }

    fn note_lost_wake(&self) {
        self.database.note_lost_wake();
    }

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
