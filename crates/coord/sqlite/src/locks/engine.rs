//! The engine's calls for locks.

use esker_coord_api::{BoxFuture, LocalName, LockAttempt, LockEngine, LockReply, LockRequest, Name, Result};

use super::{
    line::{cancel, read_reply, write_reply},
    release,
};
use crate::{SqliteEngine, locks};

impl LockEngine for SqliteEngine {
    fn try_lock(&self, name: Name, owner: LocalName, ttl: i64) -> BoxFuture<'_, Result<LockAttempt>> {
        Box::pin(async move {
            // A read comes first, so that those who wait for a held lock never take SQLite's write lock.
            let held = self.read_at({
                let name = name.clone();
                let owner = owner.clone();
                move |snapshot, now| locks::holder(snapshot.connection(), &name, &owner, now)
            });
            if let Some(held) = held.await? {
                return Ok(held);
            }

            self.write_at(move |tx, now| locks::try_lock(tx.connection(), &name, &owner, ttl, now))
                .await
        })
    }

    fn renew_lock(&self, name: Name, fence: i64, ttl: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| locks::renew(tx.connection(), &name, fence, ttl, now))
    }

    fn release_lock(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_at(move |tx, now| locks::release(tx, &name, fence, now))
    }

    fn request_lock(&self, request: LockRequest) -> BoxFuture<'_, Result<LockReply>> {
        Box::pin(async move {
            // A first request always writes. Later ones try a read first, so that waiting takes SQLite's write lock
            // only twice a minute.
            if !request.is_first {
                let request = request.clone();
                let read =
                    self.read_at(move |snapshot, now| read_reply(snapshot.connection(), &request, now));
                if let Some(reply) = read.await? {
                    return Ok(reply);
                }
            }
            self.write_at(move |tx, now| write_reply(tx, &request, now)).await
        })
    }

    fn cancel_lock_request(
        &self,
        name: Name,
        waiter: i64,
        holder: Option<LocalName>,
    ) -> BoxFuture<'_, Result<()>> {
        self.write_unflushed_at(move |tx, now| cancel(tx, &name, waiter, holder.as_ref(), now))
    }

    fn release_lock_unflushed(&self, name: Name, fence: i64) -> BoxFuture<'_, Result<bool>> {
        self.write_unflushed_at(move |tx, now| release(tx, &name, fence, now))
    }
}
