//! A lock that renews itself, and is released when it is dropped (CL-08, CL-09).
//!
//! A [`GuardRequest`] waits in the lock's line, and becomes a [`LockGuard`]. A tokio task then renews the lock.
//!
//! Invariants:
//! - Each request has its own owner name, and each release names its fence. So no cleanup frees another holder's lock.
//! - Until the guard exists, the request is responsible for freeing the lock. From then on, the guard is.
//! - A guard checks the clock itself, so it reports a loss even if the renewal task has not run since a suspension.

use std::{
    error, fmt,
    future::poll_fn,
    pin::pin,
    sync::{Arc, OnceLock},
    task::Poll,
    time::Duration,
};

use esker_db_api::{Backoff, random};
use tokio::{runtime::Handle, sync::oneshot, task::AbortHandle};
use tokio_util::sync::CancellationToken;

use super::{
    cleanup::{self, CLEANUP_WAIT, within},
    lease::Lease,
    lock::unique_owner,
    waiter::{OwnerKind, Waiter},
};
use crate::{Error, LocalName, Lock, LockHold, LockRequest, Name, Result, Store, ceil_seconds, positive};

/// The shortest ttl that can be renewed. Times are whole seconds, so a ttl of 1 may expire at once.
const MIN_TTL: i64 = 2;

impl Store {
    /// Waits for a lock, and holds it until the guard is dropped (CL-08). This is the usual way to take a lock.
    ///
    /// Waiters get the lock in the order of their arrival, in all processes (CL-05). To give up, drop the future,
    /// for example with a timeout.
    ///
    /// If this process dies, the lock expires after `ttl`. That is rounded up to whole seconds, and to at least two.
    ///
    /// The call fails if its first request to the database does. Once it waits, it retries after transient failures.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime, which the renewal needs.
    pub async fn hold_lock(&self, name: &str, ttl: Duration) -> Result<LockGuard> {
        GuardRequest::new(self, Name::new(name)?, None, ttl)?.wait().await
    }

    /// Like [`hold_lock`](Self::hold_lock), but returns `None` if the lock is held. Use this to skip work that
    /// another holder is already doing.
    ///
    /// It takes a free lock even if others wait for it.
    pub async fn try_hold_lock(&self, name: &str, ttl: Duration) -> Result<Option<LockGuard>> {
        let mut request = GuardRequest::new(self, Name::new(name)?, None, ttl)?;
        request.take_if_free().await
    }
}

/// The steps of [`Store::hold_lock`], for any name and owner. Dropping this gives up (CL-07).
pub struct GuardRequest {
    /// Sends the requests. If it is dropped before `disable_cleanup`, it leaves the line and frees the lock.
    waiter: Waiter,
}

impl GuardRequest {
    /// Prepares a request. The name may be one that is reserved for Esker's own locks. `owner` names the holder, and
    /// gets a random suffix, because the cleanup of a request must not free the lock of another.
    pub fn new(store: &Store, name: Name, owner: Option<&str>, ttl: Duration) -> Result<Self> {
        let ttl = ceil_seconds(ttl);
        positive("ttl", ttl)?;

        let owner = owner.map_or_else(unique_owner, |owner| {
            format!("{owner}-{:016x}", random(|rng| rng.u64(..)))
        });
        let owner = LocalName::new(&owner)?;
        let waiter = Waiter::new(store, name, owner, ttl.max(MIN_TTL), OwnerKind::Unique);
        Ok(Self { waiter })
    }

    /// Takes the lock if it is free, without joining the line.
    pub async fn take_if_free(&mut self) -> Result<Option<LockGuard>> {
        // A guard that was just dropped may still be releasing the lock.
        let name = &self.waiter.request.name;
        self.waiter.store.cleanups.wait(Some(name), CLEANUP_WAIT).await;

        let lock = self.waiter.request_out_of_turn().await?;
        self.guard(lock).await
    }

    /// Takes the lock if it is free and nobody waits ahead. Otherwise it joins the line, and [`wait`](Self::wait)
    /// can follow.
    pub async fn take_or_join(&mut self) -> Result<Option<LockGuard>> {
        let lock = self.waiter.request().await?;
        self.guard(lock).await
    }

    /// Waits for the lock. Once the store has answered a first request, transient failures are retried.
    pub async fn wait(mut self) -> Result<LockGuard> {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
        loop {
            // Wait until the lock may be free, unless this is the first request or the retry of a failed one.
            let is_retry = backoff.taken() > 0;
            if !is_retry && !self.waiter.request.is_first {
                self.waiter.pause().await?;
            }

            match self.take_or_join().await {
                Ok(Some(guard)) => return Ok(guard),
                Ok(None) => backoff.reset(),
                Err(error) if error.is_transient() && !self.waiter.request.is_first => {
                    if !is_retry {
                        tracing::warn!(
                            lock = %self.waiter.request.name,
                            error = error.report(),
                            "could not request a lock; retrying"
                        );
                    }
                    backoff.wait().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Wraps a lock that the waiter has taken. Returns `None` if there is none, or if it has expired already.
    async fn guard(&mut self, lock: Option<Lock>) -> Result<Option<LockGuard>> {
        let Some(lock) = lock else { return Ok(None) };

        // After a late or lost answer, little may be left of the ttl, so renew the lock before the caller relies on it.
        if lock.is_renewal_due() && !lock.renew(self.waiter.request.ttl).await? {
            return Ok(None);
        }

        let guard = LockGuard::new(lock, &self.waiter);
        self.waiter.disable_cleanup();
        Ok(Some(guard))
    }
}

/// A held lock, from [`Store::hold_lock`]. A tokio task renews it, and dropping this value releases it.
///
/// The release of a dropped guard runs in the background. Before the program exits, call
/// [`release`](Self::release) or [`Store::close`], or the lock may stay taken until it expires.
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    held: Arc<HeldLock>,
    store: Store,
    /// The request that took the lock, with its name, owner and ttl.
    request: LockRequest,
    /// See [`Waiter::is_in_doubt`]. Such a request may take the lock again after its release.
    is_in_doubt: bool,
    /// The runtime for the cleanup, because the guard may be dropped outside it.
    runtime: Handle,
    /// The task that renews the lock. `None` once the release has begun.
    renewal: Option<AbortHandle>,
    /// Set if a job's handler has taken the lock.
    _hold: Option<LockHold>,
}

/// The state that a guard shares with its renewal task.
struct HeldLock {
    lock: Lock,
    /// This process's estimate of when the lock expires, which also times the renewals.
    lease: Lease,
    loss: OnceLock<LockLost>,
    /// Cancelled when `loss` is set.
    lost: CancellationToken,
}

impl HeldLock {
    /// Marks the lock as lost, and wakes those who wait for that. Only the first cause is kept.
    fn lose(&self, cause: Option<Error>) {
        self.loss.get_or_init(|| LockLost {
            name: self.lock.name.clone(),
            cause: cause.map(Arc::new),
        });
        self.lost.cancel();
    }

    /// Returns the loss, if there is one. It first records an expired lease as a loss, because after a suspension the
    /// holder may run before the renewal task does.
    fn loss(&self) -> Option<&LockLost> {
        if self.lease.has_expired() {
            self.lose(None);
        }
        self.loss.get()
    }

    /// Renews the lock until it is lost, and then records the loss. This is the renewal task.
    async fn renew(self: Arc<Self>, ttl: i64) {
        // `keep_lease` returns `Ok` when the lock is lost, and an error when the database has been failing for too
        // long.
        let keeping = self.lock.keep_lease(&self.lease, ttl);
        if let Some(kept) = self.lost.run_until_cancelled(keeping).await {
            self.lose(kept.err());
        }
    }
}

impl LockGuard {
    fn new(lock: Lock, waiter: &Waiter) -> Self {
        let ttl = waiter.request.ttl;
        let held = Arc::new(HeldLock {
            lease: lock.lease(ttl).renewed_when_due(),
            lock,
            loss: OnceLock::new(),
            lost: CancellationToken::new(),
        });

        let runtime = Handle::current();
        Self {
            renewal: Some(runtime.spawn(Arc::clone(&held).renew(ttl)).abort_handle()),
            held,
            store: waiter.store.clone(),
            request: waiter.request.clone(),
            is_in_doubt: waiter.is_in_doubt,
            runtime,
            _hold: LockHold::begin_here(waiter.request.name.as_str()),
        }
    }

    /// The lock's name.
    pub fn name(&self) -> &str {
        self.held.lock.name()
    }

    /// Returns the fencing token, a number that increases each time the lock is acquired (CL-03).
    ///
    /// Store it with your writes, so that you can reject a late write from an earlier holder. It needs 64 bits.
    pub fn fence(&self) -> i64 {
        self.held.lock.fence()
    }

    /// Returns `false` once the lock is [lost](Self::lost).
    pub fn is_held(&self) -> bool {
        self.held.loss().is_none()
    }

    /// Resolves when the guarded work must stop: the lock has expired, another process has released it, or the
    /// database has been failing for so long that only a third of the ttl is left.
    pub async fn lost(&self) -> LockLost {
        let mut lost = pin!(self.held.lost.cancelled());
        poll_fn(|cx| {
            // This registers the waker. The loss is set before the token is cancelled.
            let _is_cancelled = lost.as_mut().poll(cx);
            self.held.loss().cloned().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Releases the lock. Fails if it was lost before, so that the guarded work may have overlapped with another
    /// holder's.
    ///
    /// This waits at most a second for the database. After that, the release continues in the background (CL-09).
    pub async fn release(mut self) -> Result<(), LockLost> {
        let was_held = self.is_held();
        let answer = within(CLEANUP_WAIT, self.begin_release()).await;
        // Only the store's explicit `false` shows a loss. A timeout or an unknown outcome counts as a success.
        if was_held && answer != Some(Ok(false)) {
            return Ok(());
        }

        self.held.lose(None);
        self.held.loss.get().cloned().map_or(Ok(()), Err)
    }

    /// Stops the renewal and spawns the release, unless that has happened already. The returned receiver gets whether
    /// the lock was still held. It closes without a value if the outcome is unknown.
    fn begin_release(&mut self) -> oneshot::Receiver<bool> {
        let (sender, answer) = oneshot::channel();
        let Some(renewal) = self.renewal.take() else {
            return answer;
        };
        renewal.abort();

        let store = self.store.clone();
        let request = self.request.clone();
        let fence = self.fence();
        let is_in_doubt = self.is_in_doubt;
        // While `under_way` exists, `take_if_free` in this process waits for the release.
        let under_way = store.cleanups.begin(&request.name);
        cleanup::spawn(&self.runtime, async move {
            // The release is not flushed to disk, so a power cut may undo it. The lock then expires (CL-10).
            let release = || store.engine.release_lock_unflushed(request.name.clone(), fence);
            let released = cleanup::retry(&request.name, request.ttl, release).await;
            drop(under_way);

            match released {
                Some(was_held) => drop(sender.send(was_held)),
                None => drop(sender),
            }

            // Free the lock again if the request in doubt takes it late.
            if is_in_doubt {
                cleanup::cancel_repeatedly(&store, &request).await;
            }
        });
        answer
    }
}

/// Stops renewing the lock without releasing it, so that it stays taken until it expires. This is for a holder that may
/// still be at work.
pub fn leave_to_expire(mut guard: LockGuard) {
    if let Some(renewal) = guard.renewal.take() {
        renewal.abort();
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        drop(self.begin_release());
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("name", &self.name())
            .field("fence", &self.fence())
            .finish_non_exhaustive()
    }
}

/// A [`LockGuard`] has lost its lock. If a failure of the database is the reason, that is the error's source.
#[derive(Debug, Clone)]
pub struct LockLost {
    name: Name,
    cause: Option<Arc<Error>>,
}

impl fmt::Display for LockLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the lock `{}` was lost", self.name)
    }
}

impl error::Error for LockLost {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        self.cause.as_deref().map(|cause| cause as _)
    }
}
