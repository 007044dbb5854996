//! The runner of the schedules (CD-02).
//!
//! Any number of runners compete for one lock, and its holder is the *leader*. The leader *fires* the schedules that
//! are due, which enqueues their jobs, and sleeps until the next boundary or a change of the schedules. Each firing
//! checks the lock's fence in its own transaction, so a leader that has lost the lock fires nothing (CD-03).

use std::{convert::Infallible, pin::pin, process, time::Duration};

use esker_db_api::{Backoff, Instant, random, sleep};
use futures_util::{FutureExt as _, select_biased};
use tokio_util::sync::CancellationToken;

use crate::{
    Error, Firing, LocalName, Lock, LockAttempt, Name, NextTime, Result, Store, channels, renewable,
    wakes::wait::{LAST_CALLS_TIMEOUT, Woken, WorkWaiter},
};

/// The time without a failure after which the backoff starts over.
const BACKOFF_RESET_AFTER: Duration = Duration::from_mins(1);

/// Options for a schedule runner. [`Store::run_schedules_with`] rejects invalid values (CX-05).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SchedulerOptions {
    /// Seconds after which another runner takes over from a leader that died. At least 2, default 15. The leader
    /// renews its lock three times in that period.
    pub ttl_s: i64,
}

impl Default for SchedulerOptions {
    fn default() -> Self {
        Self { ttl_s: 15 }
    }
}

/// Validates a runner's options, and generates its name as the owner of the leader lock.
fn new_owner(options: SchedulerOptions) -> Result<LocalName> {
    renewable("ttl_s", options.ttl_s)?;
    LocalName::new(&format!(
        "scheduler-{}-{:016x}",
        process::id(),
        random(|rng| rng.u64(..))
    ))
}

/// Fires the schedules that are due, unless a runner leads. This is for tests that move the clock.
pub async fn fire_due_schedules(store: &Store) -> Result<()> {
    let name = Name::scheduler();
    let options = SchedulerOptions::default();

    let requested_at = Instant::now();
    if let LockAttempt::Held { fence, until } = store
        .engine
        .try_lock(name.clone(), new_owner(options)?, options.ttl_s)
        .await?
    {
        // One call fires a limited number of jobs, so repeat it until it fires none.
        while let Firing::Fired { jobs: 1.., .. } = store.engine.fire_schedules(name.clone(), fence).await? {}
        Lock::new(
            store.engine.clone(),
            name,
            fence,
            options.ttl_s,
            requested_at,
            until.wait,
        )
        .release()
        .await?;
    }
    Ok(())
}

impl Store {
    /// Fires the schedules with the default options until `stop` is cancelled. See
    /// [`run_schedules_with`](Self::run_schedules_with).
    pub async fn run_schedules(&self, stop: CancellationToken) -> Result<()> {
        self.run_schedules_with(SchedulerOptions::default(), stop).await
    }

    /// Fires the schedules until `stop` is cancelled, enqueuing a job at each boundary (CD-02). After downtime, it
    /// first catches up on missed boundaries, up to the latest 64 of each schedule (CD-03).
    ///
    /// Start one runner in each process. One runner becomes the leader and the others stand by. Another runner
    /// takes over as soon as the leader stops, or after the ttl if the leader died.
    ///
    /// A runner keeps retrying while the database fails, and stands by again if it loses the lead. It returns
    /// `Ok` once stopped, and [`Error::Closed`] if the store is closed.
    pub async fn run_schedules_with(&self, options: SchedulerOptions, stop: CancellationToken) -> Result<()> {
        // All attempts use one name, so that the runner can at once retake a lock that it failed to release.
        let owner = new_owner(options)?;
        let mut backoff = Backoff::default();
        while !stop.is_cancelled() {
            let began = Instant::now();
            match self.lead(options, &owner, &stop).await {
                Err(Error::LeadershipLost) => {
                    tracing::warn!("this process no longer leads the schedules; standing by");
                }
                Err(error) if error.is_transient() => {
                    tracing::warn!(error = error.report(), "the database failed; retrying");
                }
                ended => return ended,
            }

            if began.elapsed() >= BACKOFF_RESET_AFTER {
                backoff.reset();
            }
            stop.run_until_cancelled(backoff.wait()).await;
        }
        Ok(())
    }

    /// Like [`run_schedules_with`](Self::run_schedules_with), but leaves it to the caller to start again (CD-02). Returns
    /// [`Error::LeadershipLost`] if the runner loses the lead, and the error if the database fails.
    pub async fn run_schedules_until_lost(
        &self,
        options: SchedulerOptions,
        stop: CancellationToken,
    ) -> Result<()> {
        self.lead(options, &new_owner(options)?, &stop).await
    }

    /// Becomes the leader, and fires the schedules until `stop` is cancelled or an error occurs.
    async fn lead(
        &self,
        options: SchedulerOptions,
        owner: &LocalName,
        stop: &CancellationToken,
    ) -> Result<()> {
        let time_is_over = async {
            stop.cancelled().await;
            sleep(LAST_CALLS_TIMEOUT).await;
        };
        select_biased! {
            led = pin!(self.lead_and_release(options, owner, stop).fuse()) => led,
            // A lock that is left behind expires.
            () = pin!(time_is_over.fuse()) => Ok(()),
        }
    }

    /// Waits for the leader lock, fires the schedules while it renews the lock, and then releases it.
    async fn lead_and_release(
        &self,
        options: SchedulerOptions,
        owner: &LocalName,
        stop: &CancellationToken,
    ) -> Result<()> {
        // Listen before the first read, so that no change is missed between them.
        let wakes = self.engine.listen(channels::schedules()).await?;
        let mut waiting = WorkWaiter::new(self.engine.clone(), wakes);
        let Some(lock) = self
            .acquire_leader_lock(options.ttl_s, owner, &mut waiting, stop)
            .await?
        else {
            return Ok(());
        };

        let result = select_biased! {
            () = pin!(stop.cancelled().fuse()) => Ok(()),
            // `keep` renews the lock, and returns `Ok` only when the lock is lost.
            kept = pin!(lock.keep(options.ttl_s).fuse()) => kept.and(Err(Error::LeadershipLost)),
            fired = pin!(self.fire(&lock, &mut waiting).fuse()) => fired.map(|never| match never {}),
        };

        if !matches!(result, Err(Error::LeadershipLost | Error::Closed))
            && let Err(error) = lock.release().await
        {
            tracing::warn!(
                error = error.report(),
                "could not release the scheduler's leader lock; it will expire"
            );
        }
        result
    }

    /// Waits until this runner has the leader lock. Returns `None` if `stop` is cancelled first.
    async fn acquire_leader_lock(
        &self,
        ttl: i64,
        owner: &LocalName,
        waiting: &mut WorkWaiter,
        stop: &CancellationToken,
    ) -> Result<Option<Lock>> {
        let name = Name::scheduler();
        let mut backoff = Backoff::default();

        while !stop.is_cancelled() {
            let requested_at = Instant::now();
            // `stop` must not interrupt this call, or the lock could be taken and never released.
            match self.engine.try_lock(name.clone(), owner.clone(), ttl).await? {
                LockAttempt::Held { fence, until } => {
                    let lock = Lock::new(self.engine.clone(), name, fence, ttl, requested_at, until.wait);
                    return Ok(Some(lock));
                }
                // The lock is about to expire.
                LockAttempt::HeldByOther(NextTime {
                    wait: Duration::ZERO, ..
                }) => {
                    stop.run_until_cancelled(backoff.wait()).await;
                }
                LockAttempt::HeldByOther(expiry) => {
                    let woken = stop.run_until_cancelled(waiting.wait(Some(expiry))).await;
                    if woken == Some(Woken::Closed) {
                        return Err(Error::Closed);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Fires the schedules at each boundary while the lock is held.
    async fn fire(&self, lock: &Lock, waiting: &mut WorkWaiter) -> Result<Infallible> {
        let mut logged_unknown = Vec::new();
        // Repair the schedules that are too far ahead because the clock was set back (CX-14).
        self.engine.rewind_schedules().await?;
        loop {
            let fired = self
                .engine
                .fire_schedules(lock.name.clone(), lock.fence())
                .await?;
            let Firing::Fired { jobs, next, unknown } = fired else {
                return Err(Error::LeadershipLost);
            };

            if unknown != logged_unknown {
                if !unknown.is_empty() {
                    tracing::warn!(
                        schedules = ?unknown,
                        "this host does not know the time zones of some schedules; they will not run until \
                         another host becomes the leader"
                    );
                }
                logged_unknown = unknown;
            }

            if jobs > 0 {
                // This counts a lost wake if only the periodic poll has ended the last wait.
                waiting.note_work_found();
                tracing::debug!(jobs, "schedules fired");
            }
            if waiting.wait(next).await == Woken::Closed {
                return Err(Error::Closed);
            }
        }
    }
}
