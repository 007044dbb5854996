//! The engine's calls for wakes.

use std::time::Duration;

use esker_coord_api::{BoxFuture, Channel, Name, Payload, Result, WakeEngine, WakeReceiver, channels};

use crate::{Error, SqliteEngine};

impl WakeEngine for SqliteEngine {
    fn notify(&self, channel: Name, _payload: Payload) -> BoxFuture<'_, Result<()>> {
        // SQLite only wakes the listeners, and does not deliver the payload.
        self.write_at(move |tx, _| {
            tx.wake(&channels::notify(&channel));
            Ok(())
        })
    }

    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>> {
        Box::pin(async move { Ok(self.database.listen(channel).await.map_err(Error::from)?) })
    }

    fn wake_here(&self, channel: &Channel) {
        self.database.wake_here(channel);
    }

    fn safety_interval(&self) -> Option<Duration> {
        None
    }

    fn note_lost_wake(&self) {}

    fn shares_wakes(&self) -> bool {
        false
    }

    fn wake_others(&self, _channel: Channel) {}
}
