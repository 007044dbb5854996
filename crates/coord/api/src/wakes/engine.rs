//! The internal calls of an engine for wakes.
//!
//! An *engine* implements the store on one kind of database. A *wake* is a hint on a channel that tells its listeners
//! to read again. Every idle worker of a queue gets each wake, although only one gets the job. If an engine *shares*
//! wakes, one worker polls, and tells the others that they need not.

use crate::Channel;

/// The part of a [`FullEngine`](crate::internal::FullEngine) for wakes.
pub trait WakeEngine: Send + Sync {
    /// Returns `true` if idle workers should leave a wake to one of them (CW-10).
    fn shares_wakes(&self) -> bool;

    /// Wakes the channel's listeners on other database handles, such as those of other processes. All of them get these
    /// wakes in the same order. It does nothing unless the engine shares wakes.
    fn wake_others(&self, channel: Channel);
}
