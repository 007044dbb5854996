//! Repeats a write that PostgreSQL has rolled back because this process was too slow (STORE-W17).
//!
//! A write first runs as a `TransactionMode::Short` transaction. The server ends that soon after its client goes
//! silent, so that a lost client does not keep the store's write lock. But the server cannot tell a slow upload from
//! a lost client. The second attempt therefore runs as `TransactionMode::Held`, which has the longer time limits of a
//! transaction that an application holds open.

use std::time::Instant;

use esker_db_postgres::{Error, TransactionMode, was_too_slow};

use super::SharedState;

impl SharedState {
    /// Runs a write, and once more if the server has rolled it back for being slow.
    pub(super) async fn repeat_if_slow<T, F>(&self, write: impl Fn(TransactionMode) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let began = Instant::now();
        match write(TransactionMode::Short).await {
            Err(error) if was_too_slow(&self.database, &error, began.elapsed()) => {
                tracing::warn!(%error, "a write was too slow for `silence_timeout`; repeating it with a longer limit");
                Box::pin(write(TransactionMode::Held)).await
            }
            other => other,
        }
    }
}
