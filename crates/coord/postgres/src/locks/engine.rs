//! The engine's calls for locks.

use esker_coord_api::{BoxFuture, LocalName, LockAttempt, LockEngine, LockReply, LockRequest, Name, Result};

use super::line::{cancel, request_lock};
use crate::{PostgresEngine, locks};

impl LockEngine for PostgresEngine {
    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>> {
        self.run(move |database| async move { locks::take(&database, &name, &owner, ttl).await })
    }

    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { locks::renew(&database, &name, fence, ttl).await })
    }

    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.run(move |database| async move { locks::release(&database, &name, fence).await })
    }

    fn request_lock(&self, request: LockRequest) -> BoxFuture<'_, Result<LockReply>> {
        self.run(move |database| async move { request_lock(&database, &request).await })
    }

    fn cancel_lock_request(
        &self,
        name: Name,
        waiter: i64,
        holder: Option<LocalName>,
    ) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { cancel(&database, &name, waiter, holder.as_ref()).await })
    }

    /// This engine flushes all the same. Waiters outlive a crash of the server, and a release that the crash has undone would
    /// block them.
    fn release_lock_unflushed(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.release_lock(name, fence)
    }
}
