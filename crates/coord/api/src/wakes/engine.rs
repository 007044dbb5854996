//! The calls of an engine for wakes.

use std::time::Duration;

use crate::{BoxFuture, Channel, Name, Payload, Result, WakeReceiver};

/// The part of an [`Engine`](crate::Engine) for wakes.
pub trait WakeEngine: Send + Sync {
    /// Wakes the listeners of a channel in all processes (CW-01). If the payload is too large, sends nothing and
    /// returns [`PayloadTooLarge`](crate::Error::PayloadTooLarge).
    fn notify(&self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>>;

    /// Returns a receiver for a channel's wakes. Once this resolves, the receiver misses none.
    fn listen(&self, channel: Channel) -> BoxFuture<'_, Result<WakeReceiver>>;

    /// Wakes this engine's own receivers for a channel, bypassing the database (CJ-03).
    fn wake_here(&self, channel: &Channel);

    /// The interval at which waiting code polls as a fallback, if wakes can be lost (CW-05).
    fn safety_interval(&self) -> Option<Duration>;

    /// Counts a lost wake: a read after the safety interval found something (CW-05).
    fn note_lost_wake(&self);

    /// Returns `true` if idle workers should leave a wake to one of them (CW-10).
    fn shares_wakes(&self) -> bool;

    /// Wakes the channel's listeners on other database handles, such as those of other processes. All of them get these
    /// wakes in the same order. It does nothing unless the engine shares wakes.
    fn wake_others(&self, channel: Channel);
}
