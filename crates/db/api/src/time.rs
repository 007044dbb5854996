//! The one source of time for code that waits. It is the system's, unless the thread runs a simulation.
//!
//! A simulation is a test that supplies its own clocks and timers, so that it can repeat itself exactly and skip the waits.

use std::{
    cell::Cell,
    ops::{Add, AddAssign, Sub},
    time::{self, Duration, SystemTime, UNIX_EPOCH},
};

use futures_timer::Delay;

use crate::BoxFuture;

/// The longest sleep, a year. Timers cannot hold every duration, so longer ones are cut to this.
pub const LONGEST_SLEEP: Duration = Duration::from_hours(24 * 365);

/// The clocks and timers of a simulation.
pub trait SimulatedTime {
    /// Returns the monotonic time.
    fn now(&self) -> time::Instant;

    /// Returns the unix time.
    fn since_epoch(&self) -> Duration;

    /// Resolves after this much simulated time.
    fn sleep(&self, wait: Duration) -> BoxFuture<'static, ()>;
}

thread_local! {
    static SIMULATED: Cell<Option<&'static dyn SimulatedTime>> = const { Cell::new(None) };
}

/// Replaces this thread's time, or with `None` restores the system's.
pub fn simulate(time: Option<&'static dyn SimulatedTime>) {
    SIMULATED.set(time);
}

/// Resolves after this much time, which is simulated if the thread runs a simulation. The timer needs no runtime.
pub async fn sleep(wait: Duration) {
    let wait = wait.min(LONGEST_SLEEP);
    let simulated = SIMULATED.get().map(|time| time.sleep(wait));
    match simulated {
        Some(timer) => timer.await,
        None => Delay::new(wait).await,
    }
}

/// Returns the unix time.
pub fn since_epoch() -> Duration {
    match SIMULATED.get() {
        Some(time) => time.since_epoch(),
        None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
    }
}

/// Like [`std::time::Instant`], but it follows a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(time::Instant);

impl Instant {
    /// Returns the current time.
    pub fn now() -> Self {
        Self(
            SIMULATED
                .get()
                .map_or_else(time::Instant::now, SimulatedTime::now),
        )
    }

    /// Returns the time since this instant, or zero if it is in the future.
    pub fn elapsed(self) -> Duration {
        Self::now() - self
    }

    /// Returns the time since `earlier`, or zero if that is later.
    pub fn saturating_duration_since(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }

    /// Returns `None` if the sum is out of range.
    pub fn checked_add(self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    /// Returns `None` if the difference is out of range.
    pub fn checked_sub(self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.saturating_duration_since(earlier)
    }
}
