//! Simulated time. It stands still while anything can run, and then jumps to the next timer.

use std::{
    cell::RefCell,
    collections::{BTreeMap, btree_map::OccupiedEntry},
    pin::Pin,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use esker_db_api::{BoxFuture, SimulatedTime, simulate};

/// The unix time at which each history begins.
const START: Duration = Duration::from_hours(500_000);

/// The length of a scenario's seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Simulated,
    /// In real time, each takes a tenth of a second.
    Real,
}

impl Pace {
    /// Returns the time that so many of the scenario's milliseconds take.
    pub(crate) fn millis(self, millis: u64) -> Duration {
        match self {
            Self::Simulated => Duration::from_millis(millis),
            Self::Real => Duration::from_millis(millis) / 10,
        }
    }

    /// Returns the whole seconds of the store that so many of the scenario's seconds take.
    pub(crate) fn seconds(self, seconds: u32) -> i64 {
        match self {
            Self::Simulated => seconds.into(),
            Self::Real => seconds.div_ceil(10).into(),
        }
    }

    pub(crate) fn duration(self, seconds: u32) -> Duration {
        Duration::from_secs(self.seconds(seconds).unsigned_abs())
    }
}

/// A timer's deadline, and a number that orders the timers of one deadline.
type TimerKey = (Duration, u64);

struct ClockState {
    origin: Instant,
    elapsed: Duration,
    timers: BTreeMap<TimerKey, Waker>,
    last_timer: u64,
}

impl ClockState {
    fn new() -> Self {
        Self {
            origin: Instant::now(),
            elapsed: Duration::ZERO,
            timers: BTreeMap::new(),
            last_timer: 0,
        }
    }
}

thread_local! {
    static STATE: RefCell<ClockState> = RefCell::new(ClockState::new());
}

/// Replaces this thread's time until it is dropped.
pub(crate) struct SimulatedClock(());

impl SimulatedClock {
    pub(crate) fn start() -> Self {
        STATE.set(ClockState::new());
        simulate(Some(&ThreadTime));
        Self(())
    }

    /// Jumps to the next timer and fires it, but goes no further than `limit` from now.
    pub(crate) fn advance(limit: Duration) {
        let due = STATE.with_borrow_mut(|state| {
            let end = state.elapsed + limit;
            let next = state.timers.first_entry().filter(|timer| timer.key().0 <= end);
            state.elapsed = next.as_ref().map_or(end, |timer| timer.key().0);
            next.map(OccupiedEntry::remove)
        });
        if let Some(waker) = due {
            waker.wake();
        }
    }
}

impl Drop for SimulatedClock {
    fn drop(&mut self) {
        simulate(None);
    }
}

struct ThreadTime;

impl SimulatedTime for ThreadTime {
    fn now(&self) -> Instant {
        STATE.with_borrow(|state| state.origin + state.elapsed)
    }

    fn since_epoch(&self) -> Duration {
        STATE.with_borrow(|state| START + state.elapsed)
    }

    fn sleep(&self, wait: Duration) -> BoxFuture<'static, ()> {
        STATE.with_borrow_mut(|state| {
            state.last_timer += 1;
            Box::pin(Timer((state.elapsed + wait, state.last_timer)))
        })
    }
}

struct Timer(TimerKey);

impl Future for Timer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if STATE.with_borrow(|state| state.elapsed >= self.0.0) {
            return Poll::Ready(());
        }

        // Dropping a waker may drop other timers, so the state must not be borrowed then.
        let _earlier = STATE.with_borrow_mut(|state| state.timers.insert(self.0, cx.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let _waker = STATE.with_borrow_mut(|state| state.timers.remove(&self.0));
    }
}
