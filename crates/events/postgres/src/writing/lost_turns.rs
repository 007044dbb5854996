//! Distinguishes a write turn whose connection has gone silent from one that is only slow (STORE-W18).
//!
//! This process has one write turn at a time. A turn on a silent connection therefore stops all its writes until a
//! timeout, although other connections may work.
//!
//! Time alone does not reveal that, because a turn may also wait for another writer, or for its caller. So each turn
//! marks its transaction with an advisory lock. A turn is lost if it makes no progress, and the server has no
//! transaction with the mark.
//!
//! A turn holds the mutex of the known offset, and so does a delivery of committed changes to the observers.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::{Mutex, PoisonError},
    time::Instant,
};

use esker_db_postgres::{Error, Outcome, answer_timeout};
use tokio::sync::MutexGuard;
use tokio_postgres::types::Type;

use super::SharedState;
use crate::BY_INDEX;

/// Finds the advisory locks with the key `$1`. `pg_locks` shows the key's high half as `classid`, and its low half as
/// `objid`.
const FIND_MARK: &str =
    "SELECT FROM pg_locks WHERE locktype = 'advisory' AND classid::bigint << 32 | objid::bigint = $1";

/// The mark and the last progress of one handle's turns, for health checks.
pub(super) struct TurnWatch {
    /// The key of the advisory lock.
    mark: i64,
    /// The statements that begin each turn's transaction: the planner's settings (`BY_INDEX`), and the advisory lock.
    pub(super) settings: String,
    last_progress: Mutex<Instant>,
}

impl TurnWatch {
    pub(super) fn new() -> Self {
        // A random number. The shift keeps it from being negative.
        let mark = (RandomState::new().hash_one(()) >> 1).cast_signed();
        Self {
            mark,
            settings: format!("{BY_INDEX}; SELECT pg_advisory_xact_lock_shared({mark})"),
            last_progress: Mutex::new(Instant::now()),
        }
    }
}

impl SharedState {
    /// Waits for this process's other turns and deliveries, and returns the newest delivered offset.
    pub(crate) async fn lock_known_offset(&self) -> MutexGuard<'_, i64> {
        let known_offset = self.writes.known_offset.lock().await;
        self.note_progress();
        known_offset
    }

    pub(crate) fn note_progress(&self) {
        let last_progress = self.writes.watch.last_progress.lock();
        *last_progress.unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Fails if this process's writes wait for a turn or a delivery that the server is not working on.
    pub(crate) async fn check_turn(&self) -> Result<(), Error> {
        let limit = answer_timeout(&self.database);
        let is_stalled = || {
            let last_progress = *self
                .writes
                .watch
                .last_progress
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            last_progress.elapsed() >= limit && self.writes.known_offset.try_lock().is_err()
        };
        if !is_stalled() {
            return Ok(());
        }

        let marked = self
            .database
            .read(FIND_MARK, &[(&self.writes.watch.mark, Type::INT8)])
            .await?;
        // The turn may have ended while the server looked for it.
        if marked.is_empty() && is_stalled() {
            return Err(Error::Timeout {
                after: limit,
                outcome: Outcome::Aborted,
            });
        }
        Ok(())
    }
}
