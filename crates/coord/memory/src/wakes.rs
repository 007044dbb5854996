//! The engine's calls for wakes.

use std::time::Duration;

use esker_coord_api::{BoxFuture, Channel, Name, Payload, Result, WakeEngine, WakeReceiver, channels};

use crate::MemoryEngine;

impl WakeEngine for MemoryEngine {
    fn notify(&self, channel: Name, _payload: Payload) -> BoxFuture<'_, Result<()>> {
        self.write(|_, _, wakes| wakes.push(channels::notify(&channel)))
    }

    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>> {
        self.view(|_, _| self.hub.listen(channel))
    }

    fn wake_here(&self, channel: &Channel) {
        self.hub.wake(channel);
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
