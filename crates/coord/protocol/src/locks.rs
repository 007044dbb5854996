//! Holds locks for a program (WORK-05, WORK-46).
//!
//! A `lock` request stays open while the program holds the lock, and Esker renews the lock meanwhile.

use std::time::Duration;

use esker_coord_runtime::{GuardRequest, LockGuard, Name, leave_to_expire};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{
    messages::{Json, to_json},
    options::duration,
    session::Session,
};

impl Session<'_> {
    /// Acquires a lock, replies with its fence, and holds it until the request is closed. The last reply
    /// says whether the lock was held throughout, or is `null` if it was not acquired.
    pub(super) async fn hold_lock(
        &self,
        tag: u64,
        name: &str,
        ttl: Duration,
        max_wait_s: Option<f64>,
        closed: &CancellationToken,
    ) -> anyhow::Result<Json> {
        let request = GuardRequest::new(self.store, Name::new(name)?, None, ttl)?;
        let Some(lock) = acquire(request, max_wait_s.map_or(Duration::MAX, duration), closed).await? else {
            return Ok(to_json(&()));
        };

        self.reply(tag, Ok(to_json(&lock.fence())));
        if closed.run_until_cancelled(lock.lost()).await.is_some() {
            // The lock counts as lost, but the program may still be stopping its work. Releasing it would let the
            // next holder start too early.
            leave_to_expire(lock);
            return Ok(to_json(&false));
        }
        Ok(to_json(&lock.release().await.is_ok()))
    }
}

/// Returns `None` if the lock stays taken for `limit`, or if the request is closed. The first attempt always runs to
/// its end, however short the limit is.
async fn acquire(
    mut request: GuardRequest,
    limit: Duration,
    closed: &CancellationToken,
) -> esker_coord_runtime::Result<Option<LockGuard>> {
    if limit.is_zero() {
        return request.take_if_free().await;
    }
    if let Some(lock) = request.take_or_join().await? {
        return Ok(Some(lock));
    }

    let waited = closed.run_until_cancelled(timeout(limit, request.wait())).await;
    waited.and_then(Result::ok).transpose()
}
