//! Checkpoints the write-ahead log for other programs that write to the file and leave checkpoints to Esker (DB-18).
//!
//! To *reset* the log is to checkpoint all of it in a mode that waits for readers: `RESTART` makes the next commit
//! overwrite the log from its beginning, and `TRUNCATE` also empties its file.
//!
//! The writer polls for the commits of other programs. The watcher cannot serve, because it runs only while a task
//! listens. The writer acts only well above the configured limit of the log, so that another Esker process restarts its
//! own log undisturbed.
//!
//! A restart is preferred, because a commit that extends the log's file takes about twice as long to flush as one that
//! overwrites it. A file that has grown too large is truncated, because other programs set no `journal_size_limit` that
//! would shrink it.

use std::time::{Duration, Instant};

use rusqlite::wal::CheckpointMode;

use super::{Checkpoints, RESTART_WAIT, warn_of_growth};
use crate::{
    Error,
    checkpoint::{self, LogProgress},
    connection::{WriterConnection, page_size},
    files::{log_path, size},
    options::PAGE_SIZE,
    pairing::stamp_before_checkpoint,
    savepoint::data_version,
    shared::Shared,
};

/// The time between two polls doubles from the minimum to the maximum while nobody commits.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Tracks commits made by other connections.
pub(super) struct OtherWriters {
    poll_at: Instant,
    interval: Duration,
    /// At the last poll.
    data_version: Option<i64>,
    /// True from another connection's commit until a poll finds that the log needs no reset.
    is_pending: bool,
    /// The number of frames that had been copied to the database file at the last failed reset. It shows whether the
    /// next attempt makes progress. `None` after a successful reset.
    copied: Option<i32>,
}

impl OtherWriters {
    pub(super) fn new() -> Self {
        Self {
            poll_at: Instant::now(),
            interval: MAX_POLL_INTERVAL,
            data_version: None,
            is_pending: false,
            copied: None,
        }
    }

    pub(super) fn until_poll(&self) -> Duration {
        self.poll_at.saturating_duration_since(Instant::now())
    }

    /// Returns `true` if another connection has committed since the last poll.
    fn poll(&mut self, db: &WriterConnection) -> bool {
        let version = data_version(&db.conn).ok();
        let has_changed = std::mem::replace(&mut self.data_version, version) != version;
        self.interval = if has_changed {
            MIN_POLL_INTERVAL
        } else {
            MAX_POLL_INTERVAL.min(2 * self.interval)
        };
        self.poll_at = Instant::now() + self.interval;
        has_changed
    }

    /// Checkpoints the whole log in this mode, so that the next commit restarts it.
    fn reset(&mut self, db: &WriterConnection, shared: &Shared, mode: CheckpointMode) -> Result<(), Error> {
        let checkpoint = |mode| shared.checkpoint(&db.conn, mode);
        // A repeated attempt adds no stamp, or a long read would let the stamps fill the log.
        if self.copied.is_none() {
            stamp_before_checkpoint(db, shared);
        }

        // First copy as much as possible without blocking anybody.
        let LogProgress { frames, copied } = checkpoint(CheckpointMode::PASSIVE)?;
        // If no frame was copied since the last attempt, a long read is in the way. Waiting for it would only block
        // writers (DB-03). So give up if frames remain, and otherwise try the reset without waiting.
        let is_stuck = self.copied.replace(copied) == Some(copied);
        if is_stuck && copied < frames {
            return Err(Error::Busy);
        }

        let wait = if is_stuck { Duration::ZERO } else { RESTART_WAIT };
        db.busy_timeout.set(wait.min(shared.options.busy_timeout));
        let reset = checkpoint(mode);
        db.busy_timeout.set(shared.options.busy_timeout);
        reset?;
        self.copied = None;
        Ok(())
    }
}

impl Checkpoints {
    /// Polls for the commits of other connections, and resets the log if they have made it too large.
    pub(super) fn run_for_others(&mut self, db: &WriterConnection, shared: &Shared) {
        if self.other_writers.poll(db) {
            self.other_writers.is_pending = true;
            // This schedules a checkpoint for when the store becomes idle.
            self.note_commit();
        }
        if !self.other_writers.is_pending {
            return;
        }

        let pages = size(&log_path(&shared.location.path)) / u64::from(PAGE_SIZE);
        let Some(mode) = self.due_reset(db, pages).filter(|_| shared.check_files().is_ok()) else {
            self.other_writers.is_pending = false;
            return;
        };

        let copied_before = self.other_writers.copied;
        let reset = self.other_writers.reset(db, shared, mode);
        // Postpone the next poll, so that this handle's own writes get a turn even after a slow checkpoint.
        self.other_writers.poll_at = Instant::now() + self.other_writers.interval;
        match reset {
            Ok(()) => self.note_restart(shared),
            Err(error) => {
                shared.counters.checkpoints_held_up.increment();
                // Warn only if this attempt has made no progress, and again only when the log has doubled.
                if self.other_writers.copied == copied_before && pages >= self.next_warning_pages() {
                    self.warned_at_pages = Some(pages);
                    warn_of_growth(&error, pages, shared);
                }
            }
        }
    }

    /// The checkpoint that the log needs if its file has this many pages: a truncation above 1.5 times the limit, and a
    /// restart if more than 1.25 times the limit is in use.
    fn due_reset(&self, db: &WriterConnection, file_pages: u64) -> Option<CheckpointMode> {
        if file_pages > self.configured_limit + self.configured_limit / 2 {
            return Some(CheckpointMode::TRUNCATE);
        }

        let restart_at = self.configured_limit + self.configured_limit / 4;
        let is_full = file_pages > restart_at && pages_in_use(db).is_ok_and(|pages| pages > restart_at);
        is_full.then_some(CheckpointMode::RESTART)
    }
}

/// The size of the log's used part, in pages. It is 0 for a log that was copied completely, because the next commit
/// restarts such a log.
fn pages_in_use(db: &WriterConnection) -> rusqlite::Result<u64> {
    let LogProgress { frames, copied } = checkpoint::progress(&db.conn)?;
    if frames == copied {
        return Ok(0);
    }
    // An adopted file may have pages of another size.
    Ok(u64::from(frames) * page_size(&db.conn)? / u64::from(PAGE_SIZE))
}
