//! Decides when the writer adds the mark and the stamps, which keep a file and its log together (see `pairing.rs`).
//!
//! - The mark is added after the first commit that follows a complete checkpoint. SQLite truncates it at the next one.
//! - A stamp is made in a writer's first commit to each log ([`CommitEvidence`]), and before each checkpoint
//!   ([`stamp_before_checkpoint`]).
//!
//! While the data version stays the same, no other process has written, so what this writer knows about the log still
//! holds.
//!
//! For each transaction, the writer calls `before_begin`, `after_begin` and `commit`, in that order.

use std::{
    cell::Cell,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use rusqlite::{Connection, OpenFlags};

use super::{is_stamp_due, log, mark, stamp};
use crate::{
    checkpoint,
    connection::{WriterConnection, connect},
    files::size,
    savepoint::data_version,
    shared::Shared,
};

/// The time between two attempts to copy the log for the mark.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Adds the mark and a stamp to those of a writer's commits that need them.
#[derive(Default)]
pub(crate) struct CommitEvidence {
    /// The data version at which `before_begin` found the file with every commit and without the mark. If the
    /// transaction begins at the same version, its commit is the first after a complete checkpoint.
    complete_at: Option<i64>,
    /// The earliest time for the next attempt, if the log could not be copied completely.
    retry_at: Option<Instant>,
    version_at_begin: i64,
    changes_at_begin: u64,
    /// The salt of the last log in which a commit of this writer has made a stamp.
    stamped_log: Option<u64>,
    /// The data version at which the present log was known to be `stamped_log`. While it holds, the salt need not be
    /// read again.
    stamped_at: Option<i64>,
}

impl CommitEvidence {
    /// Prepares for adding the mark, which is possible only after a complete checkpoint. If the file has no mark, this
    /// copies whatever is left of the log. Usually nothing is left. `is_copying` says that another thread is copying
    /// the log already, and then this does nothing.
    pub(crate) fn before_begin(&mut self, db: &WriterConnection, shared: &Shared, is_copying: bool) {
        self.complete_at = None;
        if is_copying || mark::is_in(size(&shared.location.path)) {
            return;
        }

        // A missing mark may mean that a checkpoint was complete. The log may restart then, so `commit` must read the
        // salt again.
        self.stamped_at = None;
        let version = data_version(&db.conn).ok();
        let now = Instant::now();
        if checkpoint::is_complete(&db.conn) {
            self.complete_at = version;
        } else if self.retry_at.is_none_or(|at| at <= now) {
            stamp_before_checkpoint(db, shared);
            let is_complete = shared.copy_log(&db.conn);
            self.complete_at = version.filter(|_| is_complete);
            self.retry_at = (!is_complete).then(|| now + RETRY_INTERVAL);
        }
    }

    /// Notes the data version of the transaction that has begun. Other processes may have committed meanwhile.
    pub(crate) fn after_begin(&mut self, conn: &Connection, data_version: i64) {
        self.version_at_begin = data_version;
        self.changes_at_begin = conn.total_changes();
    }

    /// Runs `commit`, with the stamp before it and the mark after it if they are due. `size` is that of the database file.
    pub(crate) fn commit(
        &mut self,
        conn: &Connection,
        shared: &Shared,
        size: u64,
        commit: impl FnOnce() -> rusqlite::Result<()>,
    ) -> rusqlite::Result<()> {
        let version = self.version_at_begin;
        // A transaction that has changed no row needs neither a stamp nor the mark.
        if self.changes_at_begin == conn.total_changes() {
            return commit();
        }

        let database = &shared.location.path;
        // The first commit after a complete checkpoint always gets a stamp and the mark. A later one needs a stamp only
        // if this writer has made none in the present log. The log is the stamped one if no other connection has
        // committed since, or else if its salt is the same.
        let follows_checkpoint = self.complete_at == Some(version);
        let is_stamped = !follows_checkpoint
            && (self.stamped_at == Some(version)
                || self.stamped_log.is_some() && self.stamped_log == log::salt(database));
        let stamped_log = if is_stamped {
            self.stamped_log
        } else {
            stamp::add(conn, database)?
        };

        // If a checkpoint copied this commit before the mark is added, nothing would remove the mark again. So the mark
        // is added only while checkpoints are blocked.
        let blocker = follows_checkpoint.then(|| block_checkpoints(shared)).flatten();
        commit()?;
        self.stamped_log = stamped_log;
        self.stamped_at = Some(version);
        if blocker.is_some() {
            mark::add(conn, size);
        }
        Ok(())
    }
}

/// Begins a read. Until it is dropped, no checkpoint in any process can copy a later commit.
fn block_checkpoints(shared: &Shared) -> Option<Connection> {
    let reader = connect(
        &shared.location,
        OpenFlags::SQLITE_OPEN_READ_ONLY,
        &shared.options,
    )
    .ok()?;
    reader.execute_batch("BEGIN").ok()?;
    // `BEGIN` alone takes no snapshot. This first read does.
    data_version(&reader).ok()?;
    Some(reader)
}

/// This changes with each commit of any connection, except for the stamps before checkpoints.
#[derive(Clone, Copy, PartialEq)]
struct CommitCounters {
    data_version: Option<i64>,
    other_changes: u64,
}

/// Tracks the stamps that a connection makes before its checkpoints.
pub(crate) struct Stamper {
    /// The number of rows that these stamps have changed.
    changes: Cell<u64>,
    /// The state at the last moment when no stamp was due.
    stamped_at: Cell<CommitCounters>,
}

impl Stamper {
    pub(crate) fn new(conn: &Connection) -> Self {
        Self {
            changes: Cell::new(0),
            stamped_at: Cell::new(CommitCounters {
                data_version: data_version(conn).ok(),
                other_changes: conn.total_changes(),
            }),
        }
    }

    /// The number of rows that the connection has changed, without these stamps. It grows only with real writes.
    pub(crate) fn other_changes(&self, conn: &Connection) -> u64 {
        conn.total_changes() - self.changes.get()
    }
}

/// Commits a stamp, unless the log's last commit has one. An earlier copy of the same log lacks that stamp, so an open
/// can refuse such a copy.
///
/// Returns `false` if that fails, for example because another process has the write lock. The checkpoint may still run
/// then: it only leaves less evidence.
pub(crate) fn stamp_before_checkpoint(db: &WriterConnection, shared: &Shared) -> bool {
    let WriterConnection { conn, stamper, .. } = db;
    let database = &shared.location.path;
    let state = CommitCounters {
        data_version: data_version(conn).ok(),
        other_changes: stamper.other_changes(conn),
    };
    // Somebody has committed since the last stamp, but the log is empty. A log that was truncated no longer shows
    // whether it had later commits, so a stamp is made in any case.
    let was_truncated = stamper.stamped_at.get() != state
        && checkpoint::progress(conn).is_ok_and(|progress| progress.frames == 0);

    if was_truncated || is_stamp_due(conn, database) {
        if shared.check_files().is_err() {
            return false;
        }

        // The stamp does not wait for the write lock.
        db.busy_timeout.set(Duration::ZERO);
        db.allow_commit();
        let committed = shared.stop_on_failed_flush(stamp::commit(conn, database));
        db.may_commit.store(false, Relaxed);
        db.busy_timeout.set(shared.options.busy_timeout);

        // Nobody waits for this commit, so it must not cause a flush (DB-31).
        db.has_grown_log.store(false, Relaxed);
        stamper.changes.set(conn.total_changes() - state.other_changes);
        if committed.is_err() {
            return false;
        }
    }

    stamper.stamped_at.set(state);
    true
}
