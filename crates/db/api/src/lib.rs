//! Internal to Esker. Applications use `esker-coord` and `esker-events`.
//!
//! The foundation that both database handles share: the [`Clock`], wakes, and the [`Outcome`] of a failed write.
//!
//! It knows neither queues nor events, and needs no runtime.

use std::pin::Pin;

mod backoff;
mod blocking;
mod clock;
mod counter;
mod duration;
pub mod location;
mod outcome;
mod panic;
mod random;
mod time;
pub mod versions;
mod wake;

pub use backoff::Backoff;
pub use blocking::{allow_blocking, block_on, block_on_with, may_block};
pub use clock::Clock;
pub use counter::Counter;
pub use outcome::Outcome;
pub use panic::panic_message;
pub use time::{LONGEST_SLEEP, sleep};
pub use versions::WorkerRegistry;
pub use wake::{Channel, Closed, RECONNECTED, RESERVED, Wake, WakeHub, WakeReceiver};

pub use crate::{
    duration::{parse_duration, parse_seconds},
    random::{random, seed_random},
    time::{Instant, SimulatedTime, simulate, since_epoch},
};

/// A boxed future, so that traits are object safe and need no runtime (CX-01).
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
