//! A lock that renews itself, and is released when it is dropped (CL-08, CL-09).
//!
//! A [`GuardRequest`] takes the lock, and becomes a [`LockGuard`]. A tokio task then renews the lock, and another
//! releases it.
//!
//! Invariants:
//! - Each release names its fence, so that it cannot free another holder's lock.
//! - A guard checks the clock itself, so it reports a loss even if the process was suspended and the renewal task has
//!   not run since.

mod request;

use std::{
    error, fmt,
    future::poll_fn,
    pin::pin,
    sync::{Arc, OnceLock},
    task::Poll,
};

use tokio::{runtime::Handle, sync::oneshot, task::AbortHandle};
use tokio_util::sync::CancellationToken;

use super::{
    cleanup::{self, CLEANUP_WAIT, within},
    lease::Lease,
    waiter::Waiter,
};
use crate::{Error, Lock, LockHold, LockRequest, Name, Result, Store};

pub use self::request::GuardRequest;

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
    /// True if one of its requests has failed with an unknown outcome. That one may take the lock again after the release.
    is_in_doubt: bool,
    /// The runtime for the cleanup, because the guard may be dropped outside it.
    runtime: Handle,
    /// The task that renews the lock. `None` once the release has begun.
    renewal: Option<AbortHandle>,
    /// If a job's handler has taken the lock, this tells its workflow that the lock is held.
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
    fn detect_loss(&self) -> Option<&LockLost> {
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
        self.held.detect_loss().is_none()
    }

    /// Resolves when the guarded work must stop: the lock has expired, another process has released it, or the
    /// database has been failing for so long that only a third of the ttl is left.
    pub async fn lost(&self) -> LockLost {
        let mut lost = pin!(self.held.lost.cancelled());
        poll_fn(|cx| {
            // This registers the waker. The loss is set before the token is cancelled.
            let _is_cancelled = lost.as_mut().poll(cx);
            self.held
                .detect_loss()
                .cloned()
                .map_or(Poll::Pending, Poll::Ready)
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
