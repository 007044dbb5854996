//! Checkpoints, which keep the write-ahead log small and the database file complete.
//!
//! To *copy* the log is to run a passive checkpoint. The writer thread calls [`Checkpoints`] for three purposes:
//!
//! - After each commit, `restart_if_full` restarts a log that has reached its size limit.
//! - When the store is idle, `run_due` copies the log, so that the database file is complete by itself.
//! - `run_due` also restarts a log that other programs have filled (`other_writers.rs`).
//!
//! The writer checkpoints between two commits. A separate checkpointer cannot keep up with busy readers, and a
//! checkpoint that never blocks cannot restart the log while a reader uses it. The writer first copies the whole log to
//! the database, which blocks nobody. New readers then no longer need the log, so the restart waits only for the
//! readers that began before. The log file is not shortened but overwritten, which saves work in the file system.
//!
//! Most of a bulk load's long log is copied by a second thread before that (`copier.rs`).
//!
//! A read that takes long, such as a backup by another program, prevents the restart. Writes then continue, the log grows,
//! and a warning names the reader (DB-03).
//!
//! A stamp is committed before each checkpoint, and a complete one removes the mark (`pairing.rs`).

mod copier;
mod other_writers;

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use rusqlite::wal::CheckpointMode;

use crate::{
    Error, Options,
    checkpoint::{self, LogProgress},
    connection::WriterConnection,
    files::size,
    options::PAGE_SIZE,
    pairing::{mark, stamp_before_checkpoint},
    shared::Shared,
    system::{self, lock_holders},
    wal::{copier::Copier, other_writers::OtherWriters},
};

/// The time that one attempt to restart the log waits for readers. Writes wait meanwhile.
const RESTART_WAIT: Duration = Duration::from_millis(50);

/// The time between two attempts while readers prevent the restart. It is long, so that writes keep their speed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The time that the last copy of a removed log waits for readers.
const REMOVED_LOG_WAIT: Duration = Duration::from_secs(5);

/// The longest pause between two attempts to copy the log of an idle store.
const MAX_COPY_DELAY: Duration = Duration::from_mins(1);

// The log's limits while the disk is nearly full, during background work, and during a bulk load.
const LOW_SPACE_LIMIT_PAGES: u64 = 256;
const BACKGROUND_LIMIT_PAGES: u64 = 1024;
const MAX_BULK_LOAD_BYTES: u64 = 1 << 30;

/// Decides when to checkpoint.
pub(crate) struct Checkpoints {
    /// The size of the log, in pages, at which it is usually restarted. `limit_in_force` has the exceptions.
    configured_limit: u64,
    /// The connection's normal wait for a lock, which is restored after a checkpoint has shortened it.
    busy_timeout: Duration,
    /// The failure of the last attempt to restart the log.
    failed_restart: Option<FailedRestart>,
    /// The size of the log, in pages, at the last warning of its growth. A restart clears it.
    warned_at_pages: Option<u64>,
    idle_copy: IdleCopy,
    /// The thread that copies a bulk load's log when it has nearly reached its limit.
    copier: Option<Copier>,
    other_writers: OtherWriters,
    /// False for a read-only handle, and after a fault.
    polls_other_writers: bool,
}

/// The timer for the copy of an idle store's log.
struct IdleCopy {
    /// The time without commits after which the log is copied.
    idle_time: Duration,
    /// `None` if the database file has every commit.
    due_at: Option<Instant>,
    /// The delay that `due_at` was set with.
    delay: Duration,
}

impl IdleCopy {
    fn schedule(&mut self, delay: Duration) {
        self.delay = delay;
        self.due_at = Instant::now().checked_add(delay);
    }

    /// Schedules another attempt after an incomplete copy.
    fn back_off(&mut self) {
        self.schedule((2 * self.delay).min(MAX_COPY_DELAY));
    }

    /// `None` if there is nothing to copy.
    fn time_left(&self) -> Option<Duration> {
        Some(self.due_at?.saturating_duration_since(Instant::now()))
    }
}

/// Why the log could not be restarted, and when the next attempt is due.
struct FailedRestart {
    reason: Error,
    retry_at: Instant,
}

impl Checkpoints {
    pub(crate) fn new(options: &Options) -> Self {
        let limit = options.wal_limit / u64::from(PAGE_SIZE);
        let mut this = Self {
            configured_limit: limit,
            busy_timeout: options.busy_timeout,
            failed_restart: None,
            warned_at_pages: None,
            idle_copy: IdleCopy {
                idle_time: options.idle_checkpoint,
                due_at: None,
                delay: options.idle_checkpoint,
            },
            copier: None,
            other_writers: OtherWriters::new(),
            polls_other_writers: !options.read_only,
        };
        // A process that was killed may have left a log.
        if !options.read_only {
            this.note_commit();
        }
        this
    }

    /// Notes that the database file may lack a commit.
    pub(crate) fn note_commit(&mut self) {
        self.idle_copy.schedule(self.idle_copy.idle_time);
    }

    /// The time until [`run_due`](Self::run_due) has work. `None` if it never has.
    pub(crate) fn next_due(&self) -> Option<Duration> {
        let poll = self.polls_other_writers.then(|| self.other_writers.until_poll());
        poll.into_iter().chain(self.idle_copy.time_left()).min()
    }

    /// Polls for other processes' commits and copies an idle log, if either is due.
    pub(crate) fn run_due(&mut self, db: &WriterConnection, shared: &Shared) {
        if self.polls_other_writers && self.other_writers.until_poll().is_zero() {
            self.run_for_others(db, shared);
        }

        if self.idle_copy.time_left() != Some(Duration::ZERO) {
            return;
        }
        if shared.check_files().is_ok() {
            self.copy(db, shared);
        } else {
            self.stop_after_fault(db, shared);
        }
    }

    /// Returns `true` while the log is copied in the background. No other checkpoint can run then.
    pub(crate) fn is_copying(&self) -> bool {
        self.copier.is_some()
    }

    /// Dropping a copier waits for its thread.
    fn join_copier(&mut self) {
        self.copier = None;
    }

    /// Copies the log to the database file, without waiting for readers. After that, a copy of this file alone is complete
    /// (DB-02).
    pub(crate) fn copy(&mut self, db: &WriterConnection, shared: &Shared) {
        self.join_copier();
        let is_stamped = stamp_before_checkpoint(db, shared);
        // A complete checkpoint removes the mark. If the mark is still there, or the stamp has failed, try again later.
        let has_copied_all = shared.copy_log(&db.conn);
        if has_copied_all && is_stamped && !mark::is_in(size(&shared.location.path)) {
            // The next commit restarts the log.
            shared.counters.wal_pages.set(0);
            self.idle_copy.due_at = None;
        } else {
            // A reader needs the old pages, or another process writes or copies the log now.
            self.idle_copy.back_off();
        }
    }

    /// The size of the log, in pages, at which it is restarted now. Background work asks for a short log, because writes
    /// wait for each checkpoint.
    fn limit_in_force(&self, shared: &Shared, is_low_on_space: bool) -> u64 {
        if is_low_on_space {
            self.configured_limit.min(LOW_SPACE_LIMIT_PAGES)
        } else if let Some(bulk_limit) = bulk_load_limit(shared) {
            self.configured_limit.max(bulk_limit)
        } else if shared.wants_short_log.load(Ordering::Relaxed) {
            self.configured_limit.min(BACKGROUND_LIMIT_PAGES)
        } else {
            self.configured_limit
        }
    }

    /// Returns `true` if [`restart_if_full`](Self::restart_if_full) has a restart to attempt.
    pub(crate) fn is_log_full(&self, shared: &Shared, is_low_on_space: bool) -> bool {
        shared.counters.wal_pages.get() >= self.limit_in_force(shared, is_low_on_space)
    }

    /// Restarts the log if it has reached its limit and no reader prevents it. The limit is small while the disk has little
    /// space.
    pub(crate) fn restart_if_full(
        &mut self,
        db: &WriterConnection,
        shared: &Arc<Shared>,
        is_low_on_space: bool,
    ) {
        if shared.check_no_fault().is_err() {
            return;
        }

        let pages = shared.counters.wal_pages.get();
        let limit = self.limit_in_force(shared, is_low_on_space);

        // A finished copier makes the restart due early, while little is left to copy.
        let has_copier_finished = || self.copier.as_ref().is_some_and(Copier::is_finished);
        if pages < limit && !has_copier_finished() {
            // This is never below the configured limit, so only a bulk load's longer log gets a copier.
            let start_copier_at = self.configured_limit.max(limit / 8 * 7);
            if pages >= start_copier_at && self.failed_restart.is_none() {
                self.copier.get_or_insert_with(|| Copier::start(shared));
            }
            return;
        }

        self.join_copier();
        // A request for a short log applies to one checkpoint only.
        shared.wants_short_log.store(false, Ordering::Relaxed);
        if !self.is_waiting_to_retry() {
            let kept_bytes = self.configured_limit.max(limit) * u64::from(PAGE_SIZE);
            // SQLite cuts a restarted log to this size. If this fails, the earlier size applies, which is harmless.
            drop(db.conn.pragma_update(None, "journal_size_limit", kept_bytes));
            self.restart(db, shared);
        }

        if let Some(failed_restart) = &self.failed_restart
            && pages >= self.next_warning_pages().max(2 * limit)
        {
            self.warned_at_pages = Some(pages);
            warn_of_growth(&failed_restart.reason, pages, shared);
        }
    }

    /// A log that cannot be restarted causes a warning at twice its limit, and again whenever it has doubled.
    fn next_warning_pages(&self) -> u64 {
        2 * self.warned_at_pages.unwrap_or(self.configured_limit)
    }

    fn is_waiting_to_retry(&self) -> bool {
        self.failed_restart
            .as_ref()
            .is_some_and(|failed| failed.retry_at > Instant::now())
    }

    /// Copies the log, and then waits briefly for its last readers. A failure is recorded in `failed_restart`.
    fn restart(&mut self, db: &WriterConnection, shared: &Shared) {
        stamp_before_checkpoint(db, shared);
        db.busy_timeout.set(RESTART_WAIT.min(self.busy_timeout));
        let restarted = shared
            .checkpoint(&db.conn, CheckpointMode::PASSIVE)
            .and_then(|_| shared.checkpoint(&db.conn, CheckpointMode::RESTART));
        db.busy_timeout.set(self.busy_timeout);

        if let Err(error) = restarted {
            shared.counters.checkpoints_held_up.increment();
            self.failed_restart = Some(FailedRestart {
                reason: error,
                retry_at: Instant::now() + RETRY_INTERVAL,
            });
            return;
        }
        self.note_restart(shared);
    }

    /// Resets the counters and the warning after a successful restart.
    fn note_restart(&mut self, shared: &Shared) {
        shared.counters.checkpoints.increment();
        shared.counters.wal_pages.set(0);
        if self.warned_at_pages.take().is_some() {
            tracing::info!("the write-ahead log was reset");
        }
        self.failed_restart = None;
    }

    /// Ends the checkpoints of a handle that a fault has stopped: a file was replaced or restored, or a flush failed.
    pub(crate) fn stop_after_fault(&mut self, db: &WriterConnection, shared: &Shared) {
        let has_uncopied_commits = self.idle_copy.due_at.take().is_some();
        self.join_copier();
        self.polls_other_writers = false;

        // On close, SQLite would delete whichever files now have the paths of the log and its index, or
        // repeat a failed flush.
        checkpoint::keep_log(&db.conn);
        db.busy_timeout.set(REMOVED_LOG_WAIT.min(self.busy_timeout));
        match shared.check_no_fault() {
            Err(Error::Replaced(_)) if has_uncopied_commits => Self::save_removed_log(db, shared),
            // The file's content was replaced. Empty the log, or the next open would apply its old pages to that file.
            Err(Error::Restored(_)) => drop(shared.checkpoint(&db.conn, CheckpointMode::TRUNCATE)),
            _ => {}
        }
    }

    /// Copies a log that was removed or replaced to the database file. SQLite can do that as long as it has the log open.
    fn save_removed_log(db: &WriterConnection, shared: &Shared) {
        let checkpoint = |mode| shared.checkpoint(&db.conn, mode);
        let saved = shared.files.may_save_log()
            && (checkpoint(CheckpointMode::TRUNCATE).is_ok()
                || checkpoint(CheckpointMode::PASSIVE).is_ok_and(LogProgress::has_copied_all));

        let path = shared.location.path.display();
        if saved {
            tracing::warn!(%path, "all commits were saved in the database file; open the store again");
        } else {
            tracing::error!(%path, "commits since the last checkpoint may be lost, because the files now belong to another store or process");
        }
    }
}

/// The limit of the log, in pages, during a bulk load: a sixteenth of the database, but at most a quarter of the free
/// disk space. A page that changes often is then copied less often. `None` if no bulk load runs, or if another process
/// has the file open.
fn bulk_load_limit(shared: &Shared) -> Option<u64> {
    let path = &shared.location.path;
    if !shared.wants_long_log.load(Ordering::Relaxed) || lock_holders::others(path).is_some() {
        return None;
    }
    let free = system::disk(path).map_or(0, |disk| disk.free);
    Some((size(path) / 16).min(free / 4).min(MAX_BULK_LOAD_BYTES) / u64::from(PAGE_SIZE))
}

/// Warns that the log has grown to `pages`, because `error` prevents its restart.
fn warn_of_growth(error: &Error, pages: u64, shared: &Shared) {
    let mib = (pages * u64::from(PAGE_SIZE)) >> 20;
    let path = shared.location.path.display();
    if matches!(error, Error::Busy) {
        let readers = lock_holders::readers(&shared.location.path);
        tracing::warn!(
            %path,
            "the write-ahead log has grown to {mib} MiB because {readers} is reading an old snapshot of the \
             database; writes continue, and the log grows until that read ends"
        );
    } else {
        tracing::warn!(
            %path,
            %error,
            "the write-ahead log has grown to {mib} MiB because it cannot be checkpointed"
        );
    }
}
