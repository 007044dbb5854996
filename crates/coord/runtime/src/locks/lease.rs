//! Leases: the renewal of a lock or of a job's claim, and the moment at which to give it up.
//!
//! The holder cannot see the store's clock, so it keeps its own estimate: the current [`Term`]. While a process is
//! *suspended*, as when the machine sleeps, it does not run, and its timers then fire late and in any order.
//!
//! A term has an *end*, at which the holder stops its work, and a later *expiry*, from which another may get the lock or job.
//! [`Lease::renew_until_lost`] renews the lease, and [`Lease::during`] keeps the work from running past the end.
//!
//! ```text
//! request              next renewal                end          expiry
//!    |---- interval ---->|........ retries ........>|-- margin -->|
//!    |--------------------------- window ------------------------>|
//! ```
//!
//! Invariants:
//! - A term counts from the moment of its request, so a slow answer never makes it last longer than in the store.
//! - No renewal begins after the expiry, not even if the process was suspended.

use std::{
    collections::BTreeMap,
    future::{pending, poll_fn},
    pin::{Pin, pin},
    sync::{Mutex, PoisonError},
    task::Poll,
    time::Duration,
};

use esker_db_api::{Backoff, Instant, LONGEST_SLEEP, sleep};
use futures_util::{FutureExt as _, future::Shared, select_biased};

use crate::{BoxFuture, Error, Outcome, Result, wakes::change_signal::ChangeReceiver};

/// A lock or a claim as its holder sees it, by this process's clock.
pub(crate) struct Lease {
    term: Mutex<Term>,
    timing: LeaseTiming,
    first_renewal: RenewalTime,
    /// Changes when the lease may have been lost, so that it is renewed at once.
    renewal_triggers: Option<ChangeReceiver>,
}

#[derive(Clone, Copy)]
pub(crate) struct LeaseTiming {
    /// The time from a renewal to the earliest moment at which another process can get the lock or the job.
    pub(crate) window: Duration,
    /// The time between a term's end and its expiry, in which the holder stops its work.
    pub(crate) margin: Duration,
    /// The time from the request of one renewal to that of the next. A late answer does not lengthen it.
    pub(crate) interval: Duration,
}

/// When a renewal is due.
#[derive(Clone)]
enum RenewalTime {
    AtOnce,
    At(Instant),
    /// When this timer of [`FirstRenewals`] fires.
    OnSharedTimer(SharedTimer),
}

impl RenewalTime {
    /// Waits for this time, or for an earlier trigger.
    async fn wait(self, renewal_triggers: &mut Option<ChangeReceiver>) {
        let timer = match self {
            Self::AtOnce => return,
            Self::At(due) => sleep_until(due).right_future(),
            Self::OnSharedTimer(shared) => shared.left_future(),
        };
        select_biased! {
            () = pin!(triggered(renewal_triggers).fuse()) => {}
            () = pin!(timer.fuse()) => {}
        }
    }
}

type SharedTimer = Shared<BoxFuture<'static, ()>>;

/// The timers for first renewals, by their due times. Jobs that were claimed together share one, because a timer for
/// each job would be much of the cost of a short job.
#[derive(Default)]
pub(crate) struct FirstRenewals(Mutex<BTreeMap<Instant, SharedTimer>>);

impl FirstRenewals {
    fn find_or_add(&self, due: Instant) -> SharedTimer {
        let mut timers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        timers
            .entry(due)
            .or_insert_with(|| sleep_until(due).boxed().shared())
            .clone()
    }
}

/// The time until which a lease lasts. Each renewal begins a new term.
#[derive(Clone, Copy)]
struct Term {
    /// The moment at which the holder stops.
    end: Instant,
    /// The earliest moment at which another can get the lock or the job.
    expiry: Instant,
    /// The moment at which the store's answer arrived. The store may have begun the term only then.
    answered_at: Instant,
}

impl Term {
    /// Creates a term from `start` until `margin` before `expiry`. The margin is cut to a third of the time between
    /// the two, so that a short term leaves time to work.
    fn new(start: Instant, expiry: Instant, margin: Duration) -> Self {
        let left = expiry.saturating_duration_since(start);
        Self {
            end: expiry.checked_sub(margin.min(left / 3)).unwrap_or(expiry),
            expiry,
            answered_at: Instant::now(),
        }
    }
}

/// The time for which a process that was suspended past the end of a term may still try to renew it, if the lease has not
/// expired.
const LATE_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

impl Lease {
    /// A lease that another can get at `expiry`. It is renewed for the first time at once, because the current term may
    /// end before the interval.
    pub(crate) fn new(expiry: Instant, timing: LeaseTiming) -> Self {
        Self {
            term: Mutex::new(Term::new(Instant::now(), expiry, timing.margin)),
            timing: LeaseTiming {
                window: timing.window.min(LONGEST_SLEEP),
                margin: timing.margin,
                interval: timing.interval.min(LONGEST_SLEEP),
            },
            first_renewal: RenewalTime::AtOnce,
            renewal_triggers: None,
        }
    }

    /// The lease of a claim that was requested at this time. It is renewed `heartbeats` times in each visibility
    /// timeout.
    ///
    /// A claim is still valid in the second of its deadline, so it lasts at least as long as its visibility timeout.
    pub(crate) fn of_claim(requested_at: Instant, visibility_timeout_s: i64, heartbeats: u32) -> Self {
        let window = Duration::from_secs(u64::try_from(visibility_timeout_s).unwrap_or(0)).min(LONGEST_SLEEP);
        // Stop early by a tenth of the window, and at most a second: dropping the job's handler takes a moment, and a
        // timer can be late.
        let margin = (window / 10).min(Duration::from_secs(1));
        let interval = window / heartbeats;
        Self {
            first_renewal: RenewalTime::At(requested_at + interval),
            ..Self::new(
                requested_at + window,
                LeaseTiming {
                    window,
                    margin,
                    interval,
                },
            )
        }
    }

    /// Postpones the first renewal until an interval of the current term has passed.
    pub(crate) fn renewed_when_due(self) -> Self {
        let renewal_to_expiry = self.timing.window.saturating_sub(self.timing.interval);
        let due = self.term().expiry.checked_sub(renewal_to_expiry);
        Self {
            first_renewal: due.map_or(RenewalTime::AtOnce, RenewalTime::At),
            ..self
        }
    }

    /// Renews at once when `renewal_triggers` changes.
    pub(crate) fn renewed_early_by(self, renewal_triggers: Option<ChangeReceiver>) -> Self {
        Self {
            renewal_triggers,
            ..self
        }
    }

    /// Shares the timer of the first renewal with other leases.
    pub(crate) fn with_shared_timer(mut self, timers: Option<&FirstRenewals>) -> Self {
        if let Some(timers) = timers
            && let RenewalTime::At(due) = self.first_renewal
        {
            self.first_renewal = RenewalTime::OnSharedTimer(timers.find_or_add(due));
        }
        self
    }

    /// Resolves at the end of the current term.
    pub(crate) async fn ended(&self) {
        sleep_until(self.term().end).await;
    }

    /// Returns `true` if the lease has ended.
    pub(crate) fn has_ended(&self) -> bool {
        Instant::now() >= self.term().end
    }

    /// Returns `true` if another may have the lock or the job by now.
    pub(crate) fn has_expired(&self) -> bool {
        Instant::now() >= self.term().expiry
    }

    /// Returns `true` while the store may still accept a write, even if the holder has had to stop its work. This
    /// counts the window from the store's answer, so it can outlast the expiry, which counts from the request.
    pub(crate) fn may_be_valid(&self) -> bool {
        self.term().answered_at.elapsed() < self.timing.window
    }

    /// Runs `work` until the lease ends. `None` means that it has ended. The work is never polled after that, not even if
    /// the process was suspended.
    ///
    /// This does not wake by itself at the end. [`Self::renew_until_lost`] does, which must run beside it.
    pub(crate) async fn during<W: Future>(&self, mut work: Pin<&mut W>) -> Option<W::Output> {
        poll_fn(|cx| {
            if self.has_ended() {
                return Poll::Ready(None);
            }
            work.as_mut().poll(cx).map(Some)
        })
        .await
    }

    /// Renews the lease at each interval, and sooner after a failure or a trigger. `renew` asks the store, and returns
    /// whether the lock or claim is still held.
    ///
    /// Returns `Ok` when the lock or claim is lost. Returns the last error when the lease ends without a renewal,
    /// even if the store does not answer.
    pub(crate) async fn renew_until_lost<F: Future<Output = Result<bool>>>(
        &self,
        renew: impl Fn() -> F,
        on_retried_error: impl Fn(&Error),
    ) -> Result<()> {
        let mut renewing = pin!(self.renew_regularly(renew, on_retried_error));
        poll_fn(|cx| match renewing.as_mut().poll(cx) {
            // After a suspension, the caller's own work may be woken before any timer of the lease.
            Poll::Pending if self.has_expired() => Poll::Ready(Ok(())),
            polled => polled,
        })
        .await
    }

    /// The loop of `renew_until_lost`: waits until a renewal is due, renews, and begins a new term.
    async fn renew_regularly<F: Future<Output = Result<bool>>>(
        &self,
        renew: impl Fn() -> F,
        on_retried_error: impl Fn(&Error),
    ) -> Result<()> {
        let mut next_renewal = self.first_renewal.clone();
        let mut renewal_triggers = self.renewal_triggers.clone();

        loop {
            next_renewal.wait(&mut renewal_triggers).await;

            let Some(until) = self.renewal_deadline() else {
                return Ok(());
            };
            let Some(requested_at) = self.renew_with_retries(until, &renew, &on_retried_error).await? else {
                return Ok(());
            };
            self.set_term(Term::new(
                requested_at,
                requested_at + self.timing.window,
                self.timing.margin,
            ));
            next_renewal = RenewalTime::At(requested_at + self.timing.interval);
        }
    }

    /// Returns the moment until which a renewal that begins now may be retried, or `None` if the lease has expired.
    ///
    /// That is the end of the term. After a suspension the end may have passed, so a late renewal still gets a short
    /// time, but never beyond the expiry.
    fn renewal_deadline(&self) -> Option<Instant> {
        let now = Instant::now();
        let Term { end, expiry, .. } = self.term();
        if now >= expiry {
            return None;
        }

        let late_deadline = now + LATE_RENEWAL_TIMEOUT.min(self.timing.interval / 2);
        Some(end.max(late_deadline.min(expiry)))
    }

    /// Renews once, with retries until `until`. Returns the moment of the request, or `None` if the lock or claim is
    /// lost.
    async fn renew_with_retries<F: Future<Output = Result<bool>>>(
        &self,
        until: Instant,
        renew: &impl Fn() -> F,
        on_retried_error: &impl Fn(&Error),
    ) -> Result<Option<Instant>> {
        let mut backoff = Backoff::default();
        let mut last_error = Error::database("no answer in time", Outcome::Unknown);

        loop {
            let requested_at = Instant::now();
            let renewal = select_biased! {
                renewal = pin!(renew().fuse()) => renewal,
                () = pin!(sleep_until(until).fuse()) => return Err(last_error),
            };

            match renewal {
                Ok(held) => return Ok(held.then_some(requested_at)),
                Err(error) if error.is_transient() => {
                    on_retried_error(&error);
                    last_error = error;
                }
                Err(error) => return Err(error),
            }

            let left = until - Instant::now();
            if left.is_zero() {
                return Err(last_error);
            }
            sleep(backoff.pause().min(self.timing.interval).min(left)).await;
            // `until` may be the expiry itself, and a suspension may have lengthened the pause.
            if self.has_expired() {
                return Err(last_error);
            }
        }
    }

    fn term(&self) -> Term {
        *self.term.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_term(&self, term: Term) {
        *self.term.lock().unwrap_or_else(PoisonError::into_inner) = term;
    }
}

/// Resolves at the next trigger, or never if the lease has no triggers.
async fn triggered(renewal_triggers: &mut Option<ChangeReceiver>) {
    match renewal_triggers {
        Some(renewal_triggers) => renewal_triggers.changed().await,
        None => pending().await,
    }
}

async fn sleep_until(moment: Instant) {
    sleep(moment - Instant::now()).await;
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "a simulated clock needs a start")]
mod tests {
    use std::{cell::Cell, future::ready, time};

    use esker_db_api::{SimulatedTime, simulate};
    use futures_util::future::Either;

    use super::*;

    /// A clock that moves only while something sleeps.
    struct ManualTime(Cell<time::Instant>);

    impl SimulatedTime for ManualTime {
        fn now(&self) -> time::Instant {
            self.0.get()
        }

        fn since_epoch(&self) -> Duration {
            Duration::ZERO
        }

        fn sleep(&self, wait: Duration) -> BoxFuture<'static, ()> {
            self.0.set(self.0.get() + wait);
            Box::pin(ready(()))
        }
    }

    /// Gives this thread a manual clock, and returns its time.
    fn stop_time() -> Instant {
        simulate(Some(Box::leak(Box::new(ManualTime(Cell::new(
            time::Instant::now(),
        ))))));
        Instant::now()
    }

    fn pass(time: Duration) {
        sleep(time).now_or_never().unwrap();
    }

    /// Keeps a lease with these answers of the store, where `None` is no answer. Returns the result and the time that
    /// passed.
    fn keep(lease: &Lease, answer: impl Fn(u32) -> Option<Result<bool>>) -> (Result<()>, Duration) {
        let begun = Instant::now();
        let asked = Cell::new(0);
        let renew = || {
            asked.set(asked.get() + 1);
            match answer(asked.get()) {
                Some(answer) => Either::Left(ready(answer)),
                None => Either::Right(pending()),
            }
        };
        let kept = lease.renew_until_lost(renew, |_| ()).now_or_never();
        (kept.expect("no sleep takes time"), begun.elapsed())
    }

    const THIRD: Duration = Duration::from_secs(10);

    /// A lock with a ttl of 30 s, which is renewed every 10 s.
    fn lock() -> Lease {
        Lease::new(
            stop_time() + 3 * THIRD,
            LeaseTiming {
                window: 3 * THIRD,
                margin: THIRD,
                interval: THIRD,
            },
        )
    }

    fn kept(answer: impl Fn(u32) -> Option<Result<bool>>) -> (Result<()>, Duration) {
        keep(&lock(), answer)
    }

    fn failure() -> Result<bool> {
        Err(Error::database("scripted", Outcome::Aborted))
    }

    #[test]
    fn cl_02_a_failing_lease_ends_after_two_thirds_of_the_ttl() {
        let (ended, after) = kept(|_| Some(failure()));
        assert!(matches!(ended, Err(Error::Database { .. })));
        assert_eq!(after.as_secs(), 20);
    }

    #[test]
    fn cl_02_a_lease_without_an_answer_ends_after_two_thirds_of_the_ttl() {
        for failures in [0, 3, 5, 10] {
            let (ended, after) = kept(|asked| (asked <= failures).then(failure));
            assert!(matches!(ended, Err(Error::Database { .. })));
            assert_eq!(after.as_secs(), 20, "{failures}");
        }
    }

    #[test]
    fn cl_02_each_renewal_starts_the_lease_again() {
        let (ended, after) = kept(|asked| match asked {
            1..=10 | 15 => Some(Ok(true)),
            11..=14 => Some(failure()),
            _ => Some(Ok(false)),
        });
        ended.unwrap();
        // Once at the start, then every 10 s. The retries take little time.
        assert_eq!(after.as_secs(), 11 * 10);
    }

    #[test]
    fn cl_02_a_lease_is_renewed_late_but_not_for_long_and_not_after_its_expiry() {
        for (suspended, waits) in [(20, 1000), (29, 1000), (30, 0), (1000, 0)] {
            let lease = lock();
            pass(Duration::from_secs(suspended));
            let (ended, after) = keep(&lease, |_| None);
            assert_eq!(
                (ended.is_err(), after.as_millis()),
                (waits > 0, waits),
                "{suspended}"
            );
        }
    }

    #[test]
    fn cl_02_a_failed_renewal_is_not_retried_after_the_expiry() {
        let lease = lock();
        pass(Duration::from_secs(29));

        let (ended, after) = keep(&lease, |asked| {
            assert!(!lease.has_expired(), "request {asked}");
            Some(failure())
        });
        assert!(matches!(ended, Err(Error::Database { .. })));
        assert_eq!(after, Duration::from_secs(1));
    }

    #[test]
    fn cq_03_a_handler_stops_before_another_worker_can_have_its_job() {
        for timeout in [1, 2, 60, 300, i64::MAX] {
            for heartbeats in [2, 3, 100] {
                for renewals in [0, 5] {
                    let lease = Lease::of_claim(stop_time(), timeout, heartbeats);
                    let (ended, after) = keep(&lease, |asked| (asked <= renewals).then_some(Ok(true)));
                    ended.unwrap_err();
                    let window = lease.timing.window;
                    let expires = window + window / heartbeats * renewals;
                    assert!(after < expires, "{after:?} of {expires:?}");
                    assert!(after + window / 5 > expires, "{after:?} of {expires:?}");
                }
            }
        }
    }

    #[test]
    fn cq_03_late_answers_do_not_delay_the_renewals() {
        let asked = stop_time();
        let delay = Duration::from_secs(8);
        pass(delay);

        let answer = |number| {
            assert_eq!(asked.elapsed(), number * THIRD);
            pass(delay);
            Some(Ok(number < 3))
        };
        keep(&Lease::of_claim(asked, 30, 3), answer).0.unwrap();
    }

    #[test]
    fn cq_03_an_outcome_may_be_stored_for_a_whole_timeout_after_a_late_answer() {
        let asked = stop_time();
        pass(3 * THIRD);
        let lease = Lease::of_claim(asked, 30, 3);

        pass(Duration::from_secs(29));
        assert!(lease.has_ended() && lease.may_be_valid());
        pass(Duration::from_secs(1));
        assert!(!lease.may_be_valid());
    }

    #[tokio::test]
    async fn cq_03_a_handler_does_not_go_on_after_its_claim_has_ended() {
        let mut work = pin!(async { panic!("polled") });
        let lease = Lease::of_claim(Instant::now(), 0, 3);
        assert_eq!(lease.during(work.as_mut()).await, None::<()>);
        let lease = Lease::of_claim(Instant::now(), 300, 3);
        assert_eq!(lease.during(pin!(async { 7 })).await, Some(7));
    }
}
