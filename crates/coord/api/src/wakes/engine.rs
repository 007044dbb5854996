//! The internal calls of an engine for wakes.

use crate::Channel;

/// The part of a [`FullEngine`](crate::internal::FullEngine) for wakes.
pub trait WakeEngine: Send + Sync {
    /// Returns `true` if idle workers should leave a wake to one of them (CW-10).
    fn shares_wakes(&self) -> bool;

    /// Wakes the listeners of other handles, if the engine shares wakes. All get them in the same order.
    fn wake_others(&self, channel: Channel);
}
