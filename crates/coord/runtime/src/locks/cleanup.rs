//! Releases locks and cancels requests in the background, with retries (CL-07, CL-09).
//!
//! A guard or a waiter that is dropped cannot wait for the database, so it spawns a *cleanup*, which releases the
//! guard's lock or cancels the waiter's request. The store lists its running cleanups, so that `close` and the next
//! attempt on the same lock can wait for them. If a cleanup fails, the lock still expires after its ttl.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use esker_db_api::{Backoff, Instant, sleep};
use futures_util::{FutureExt as _, select_biased};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::{Error, LockRequest, Name, Outcome, Result, Store};

/// The longest time for which a caller waits for a cleanup. The cleanup continues after it.
pub(super) const CLEANUP_WAIT: Duration = Duration::from_secs(1);

/// The time after which an unanswered call is first repeated, in case its connection is dead. It doubles each time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A request without an answer may still reach the database. Its cancellation is repeated this many times, once a second.
const REPEATED_CANCELLATIONS: u32 = 60;

/// The cleanups that a store has under way.
#[derive(Clone, Default)]
pub(crate) struct Cleanups(Arc<Mutex<RunningCleanups>>);

#[derive(Default)]
struct RunningCleanups {
    last_id: u64,
    /// The lock of each cleanup, and a token that is cancelled at its end.
    by_id: BTreeMap<u64, (Name, CancellationToken)>,
}

/// A cleanup counts as under way until this is dropped.
pub(super) struct Cleanup {
    cleanups: Cleanups,
    id: u64,
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        let ended = self.cleanups.running().by_id.remove(&self.id);
        if let Some((_, ended)) = ended {
            ended.cancel();
        }
    }
}

impl Cleanups {
    fn running(&self) -> MutexGuard<'_, RunningCleanups> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a cleanup of this lock, which lasts until the returned value is dropped.
    pub(super) fn begin(&self, lock: &Name) -> Cleanup {
        let mut running = self.running();
        running.last_id += 1;
        let id = running.last_id;
        running.by_id.insert(id, (lock.clone(), CancellationToken::new()));
        Cleanup {
            cleanups: self.clone(),
            id,
        }
    }

    /// Waits up to `limit` for the current cleanups of one lock, or of all.
    pub(crate) async fn wait(&self, lock: Option<&Name>, limit: Duration) {
        let ends: Vec<_> = self
            .running()
            .by_id
            .values()
            .filter(|(name, _)| lock.is_none_or(|lock| lock == name))
            .map(|(_, ended)| ended.clone())
            .collect();
        let all_ended = async {
            for ended in ends {
                ended.cancelled().await;
            }
        };
        within(limit, all_ended).await;
    }
}

/// Runs `work` as a task. Inside a runtime, it polls `work` once first. That submits its first database call at once,
/// even if the runtime ends before it runs the task.
pub(super) fn spawn(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    if Handle::try_current().is_err() || (&mut work).now_or_never().is_none() {
        runtime.spawn(work);
    }
}

/// Returns `None` if `work` takes longer than `limit`.
pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let timer = async { sleep(limit).await };
    select_biased! {
        value = pin!(work.fuse()) => Some(value),
        () = pin!(timer.fuse()) => None,
    }
}

/// Repeats a call until it succeeds, or until the lock has expired anyway.
///
/// Returns `None` if it gives up, and also if a failed attempt may have taken effect, because the result of the last
/// attempt then says nothing about the lock.
pub(super) async fn retry<T, F: Future<Output = Result<T>>>(
    lock: &Name,
    ttl: i64,
    call: impl Fn() -> F,
) -> Option<T> {
    let began = Instant::now();
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
    let mut answer_timeout = ANSWER_TIMEOUT;
    // True once an attempt has failed that may still have taken effect.
    let mut is_in_doubt = false;

    loop {
        let error = match within(answer_timeout, call()).await {
            Some(Ok(value)) => return (!is_in_doubt).then_some(value),
            Some(Err(error)) => error,
            None => {
                answer_timeout *= 2;
                Error::database("no answer in time", Outcome::Unknown)
            }
        };
        is_in_doubt |= error.outcome() == Outcome::Unknown;

        if !error.is_transient() || began.elapsed().as_secs() >= ttl.unsigned_abs() {
            tracing::warn!(
                %lock,
                error = error.report(),
                "could not release a lock; it expires within {ttl} s"
            );
            return None;
        }
        if backoff.taken() == 0 {
            tracing::warn!(%lock, error = error.report(), "could not release a lock; retrying");
        }
        backoff.wait().await;
    }
}

/// Cancels a request once a second, in case it was never answered and still takes the lock late. A cancellation also
/// releases the lock if `request.owner` holds it, so no other request may use that owner's name.
pub(super) async fn cancel_repeatedly(store: &Store, request: &LockRequest) {
    for _ in 0..REPEATED_CANCELLATIONS {
        sleep(Duration::from_secs(1)).await;
        let holder = Some(request.owner.clone());
        let cancelled = store
            .engine
            .cancel_lock_request(request.name.clone(), request.waiter, holder);
        if cancelled.await.is_err_and(|error| !error.is_transient()) {
            return;
        }
    }
}
