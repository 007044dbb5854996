//! The engine's internal calls for wakes.
//!
//! A *wake* is a hint to the listeners of a channel that they should read again. An engine that *shares* wakes lets
//! its idle workers leave each wake to one of them (CW-10). This engine does not, so `wake_others` has nothing to do.

use esker_coord_api::{Channel, internal::WakeEngine};

use crate::MemoryEngine;

impl WakeEngine for MemoryEngine {
    fn shares_wakes(&self) -> bool {
        false
    }

    fn wake_others(&self, _channel: Channel) {}
}
