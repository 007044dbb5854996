//! The engine's calls for locks.

use esker_coord_api::{BoxFuture, LocalName, LockAttempt, LockEngine, LockReply, LockRequest, Name, Result};

use crate::MemoryEngine;

impl LockEngine for MemoryEngine {
    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>> {
        self.write(|state, now, _| state.locks.take(&name, owner, ttl, now))
    }

    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, _| state.locks.renew(&name, fence, ttl, now))
    }

    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.write(|state, now, wakes| state.locks.release(&name, fence, now, wakes))
    }

    fn request_lock(&self, request: LockRequest) -> BoxFuture<'_, Result<LockReply>> {
        self.write(|state, now, wakes| state.locks.request(&request, now, wakes))
    }

    fn cancel_lock_request(
        &self,
        name: Name,
        waiter: i64,
        holder: Option<LocalName>,
    ) -> BoxFuture<'_, Result<()>> {
        self.write(|state, now, wakes| {
            state
                .locks
                .cancel_request(&name, waiter, holder.as_ref(), now, wakes);
        })
    }

    fn release_lock_unflushed(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.release_lock(name, fence)
    }
}
