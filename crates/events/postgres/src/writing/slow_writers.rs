//! Lets a slow writer succeed, although the server soon takes the write lock from a silent one (STORE-W17).
//!
//! The server cannot tell a slow upload from a lost client. A writer that is still there afterwards therefore
//! repeats its write with the longer limits of an application's transaction.

use std::time::Instant;

use esker_db_postgres::{
    Error,
    internal::{TransactionMode, was_too_slow},
};

use super::Writer;

impl Writer {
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
