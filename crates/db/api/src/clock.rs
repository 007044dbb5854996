//! The clock of a store, in whole unix seconds (CX-04). Tests can set it.

use std::{
    fmt,
    future::{Future, poll_fn},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Poll, Waker},
    time::Duration,
};

use crate::{
    BoxFuture,
    time::{since_epoch, sleep},
};

/// The source of a store's time. Each operation reads it once.
///
/// It is either the system's clock, or a manual clock for tests, which has a shared time inside.
#[derive(Clone)]
pub struct Clock(Option<Arc<Mutex<ManualTime>>>);

struct ManualTime {
    now: i64,
    advances_on_reads: bool,
    /// The tasks in `sleep_until`. Each change of the time wakes all of them, and they check the
    /// time again.
    sleepers: Vec<Waker>,
}

impl Clock {
    /// The system's clock.
    pub fn system() -> Self {
        Self(None)
    }

    /// A clock for tests that stands at `now` until it is set. Clones share the time.
    pub fn manual(now: i64) -> Self {
        Self(Some(Arc::new(Mutex::new(ManualTime {
            now,
            advances_on_reads: false,
            sleepers: Vec::new(),
        }))))
    }

    /// Sets a manual clock and wakes the sleepers whose time has come. The system's clock cannot be set: nothing
    /// happens.
    pub fn set(&self, now: i64) {
        self.change(|_| now);
    }

    /// Moves a manual clock forward. The time saturates.
    pub fn advance(&self, seconds: i64) {
        self.change(|now| now.saturating_add(seconds));
    }

    /// From now on, each reading moves a manual clock on by a second. Tests count readings with it. Sleepers are not
    /// woken.
    pub fn advance_on_reads(&self) {
        if let Some(manual) = &self.0 {
            lock(manual).advances_on_reads = true;
        }
    }

    /// The current time, in unix seconds.
    pub fn now(&self) -> i64 {
        match &self.0 {
            Some(manual) => {
                let mut manual = lock(manual);
                let now = manual.now;
                manual.now = now.saturating_add(i64::from(manual.advances_on_reads));
                now
            }
            None => i64::try_from(since_epoch().as_secs()).unwrap_or(i64::MAX),
        }
    }

    /// Resolves when the clock shows `at` or later. If the system's clock jumps forward, for example after a suspend,
    /// this resolves at most 2 s late.
    pub fn sleep_until(&self, at: i64) -> BoxFuture<'static, ()> {
        let Some(manual) = self.0.clone() else {
            let at = Duration::from_secs(u64::try_from(at).unwrap_or(0));
            return Box::pin(sleep_in_slices(at, since_epoch, sleep));
        };
        Box::pin(poll_fn(move |cx| {
            let mut manual = lock(&manual);
            if manual.now >= at {
                return Poll::Ready(());
            }
            manual.sleepers.retain(|sleeper| !sleeper.will_wake(cx.waker()));
            manual.sleepers.push(cx.waker().clone());
            Poll::Pending
        }))
    }

    fn change(&self, change: impl FnOnce(i64) -> i64) {
        if let Some(manual) = &self.0 {
            let sleepers = {
                let mut manual = lock(manual);
                manual.now = change(manual.now);
                std::mem::take(&mut manual.sleepers)
            };
            for sleeper in sleepers {
                sleeper.wake();
            }
        }
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(_) => write!(f, "Clock::manual({})", self.now()),
            None => f.write_str("Clock::system()"),
        }
    }
}

/// Sleeps until the clock shows `at`. A timer ignores changes of the clock and the time of a suspend, and it may end
/// early. Therefore the clock is read again after each slice.
async fn sleep_in_slices<F: Future>(at: Duration, now: impl Fn() -> Duration, sleep: impl Fn(Duration) -> F) {
    const SLICE: Duration = Duration::from_secs(2);
    while let Some(left) = at.checked_sub(now()).filter(|left| !left.is_zero()) {
        sleep(left.min(SLICE)).await;
    }
}

/// Ignores poisoning: the state is consistent at every moment.
fn lock(manual: &Mutex<ManualTime>) -> MutexGuard<'_, ManualTime> {
    manual.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::ready, pin::pin};

    use futures_util::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn cx_04_a_manual_clock_stands_until_it_is_set_and_then_wakes_sleepers() {
        let clock = Clock::manual(100);
        assert_eq!((clock.now(), clock.clone().now()), (100, 100));
        let mut sleep = pin!(clock.sleep_until(110));
        assert!(poll!(&mut sleep).is_pending());
        clock.advance(9);
        assert!(poll!(&mut sleep).is_pending());
        let waits = tokio::spawn(clock.sleep_until(110));
        clock.set(110);
        sleep.await;
        waits.await.unwrap();
        clock.advance(i64::MAX);
        assert_eq!(clock.now(), i64::MAX);
        clock.set(7);
        clock.advance_on_reads();
        assert_eq!((clock.now(), clock.now(), clock.clone().now()), (7, 8, 9));
    }

    #[tokio::test]
    async fn cx_04_the_system_clock_does_not_sleep_until_a_past_time() {
        let clock = Clock::system();
        clock.sleep_until(clock.now()).await;
        clock.sleep_until(i64::MIN).await;
        clock.set(5);
        assert!(clock.now() > 1_700_000_000);
    }

    const HOUR: u64 = 3600;

    /// Sleeps for an hour and returns the lengths of the single sleeps. `moves` says by how many seconds the clock
    /// moves during each.
    fn slept(moves: impl Fn(usize, Duration) -> i64) -> Vec<Duration> {
        let now = RefCell::new(5 * HOUR);
        let slept = RefCell::new(Vec::new());
        let sleep = |length| {
            let seconds = moves(slept.borrow().len(), length);
            slept.borrow_mut().push(length);
            let shows = now.borrow().saturating_add_signed(seconds);
            *now.borrow_mut() = shows;
            ready(())
        };
        let at = Duration::from_secs(6 * HOUR);
        let slices = sleep_in_slices(at, || Duration::from_secs(*now.borrow()), sleep);
        slices.now_or_never().expect("no sleep of this clock takes time");
        slept.into_inner()
    }

    fn seconds(length: Duration) -> i64 {
        i64::try_from(length.as_secs()).unwrap()
    }

    #[test]
    fn cq_07_a_sleeper_reads_the_clock_every_two_seconds() {
        let lengths = slept(|_, length| seconds(length));
        assert_eq!(lengths.len(), 1800);
        assert!(lengths.iter().all(|length| length.as_secs() == 2));
    }

    #[test]
    fn cd_02_a_clock_that_jumps_forward_is_noticed_within_a_slice() {
        // After a suspend, the timer has slept for its length, but the clock shows two hours more.
        let lengths = slept(|n, length| if n == 4 { 2 * 3600 } else { seconds(length) });
        assert_eq!(lengths.len(), 5);
    }

    #[test]
    fn cx_04_a_sleep_takes_longer_if_the_clock_is_set_back() {
        let lengths = slept(|n, length| if n == 0 { -100 } else { seconds(length) });
        // One slice before the clock is set back, then the hour and the 100 seconds.
        assert_eq!(lengths.len(), 1 + 3700 / 2);
        // A timer that ends early is started again.
        assert_eq!(
            slept(|n, length| if n == 0 { 0 } else { seconds(length) }).len(),
            1801
        );
    }
}
