//! Begins and commits the writer's transactions.
//!
//! Around SQLite's own statements, this takes turns with other processes, checks the files, and leaves the evidence for
//! the next open (`pairing.rs`).

use std::sync::atomic::Ordering::Relaxed;

use rusqlite::Connection;

use super::Writer;
use crate::{
    Error, Savepoint,
    after_commit::AfterCommit,
    checkpoint,
    pacer::Pacer,
    savepoint::{data_version, execute, roll_back},
    write::Write,
};

/// Two counters, one of which changes with each commit that writes. If both are unchanged, there is nothing new to
/// flush.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct CommittedState {
    data_version: i64,
    /// The rows that this connection has changed, without its stamps.
    other_changes: u64,
}

impl Writer {
    /// Runs one write in its savepoint. An error means that the whole transaction was rolled back.
    pub(super) fn run_write(&self, write: &mut dyn Write, after: &mut AfterCommit) -> Result<(), Error> {
        let counters = &self.shared.counters;
        counters.writes.increment();
        if !write.run(&mut Savepoint::new(&self.db.conn, after)) {
            counters.writes_undone.increment();
            if write.is_alone() {
                roll_back(&self.db.conn);
            }
        }

        if self.db.conn.is_autocommit() {
            counters.rollbacks.increment();
            return Err(Error::RolledBack);
        }
        Ok(())
    }

    /// Begins a transaction. `take_lock` runs the `BEGIN` that takes the write lock.
    pub(super) fn begin(
        &mut self,
        take_lock: impl FnOnce(&mut Pacer, &Connection) -> rusqlite::Result<()>,
    ) -> Result<(), Error> {
        if self.shared.options.read_only {
            return Err(Error::ReadOnly);
        }

        self.contention.finish_yielding();
        self.shared.check_no_fault()?;
        let conn = &self.db.conn;
        roll_back(conn);
        self.evidence
            .before_begin(&self.db, &self.shared, self.checkpoints.is_copying());

        self.shared.awaits_lock.store(true, Relaxed);
        let locked = take_lock(&mut self.pacer, conn);
        self.shared.awaits_lock.store(false, Relaxed);
        locked?;

        let begun = data_version(conn).map_err(Error::from).and_then(|version| {
            // Another connection has committed since the last transaction, and may have restored the store.
            if version != self.data_version {
                self.restore_detector.update(conn, &self.shared)?;
            }
            // Except at the first transaction, that also means contention. Yield the lock after the next commits, and
            // withdraw a bulk load's permission to let the log grow long.
            if version != self.data_version && self.data_version != 0 {
                self.contention.note_other_writer();
                self.shared.wants_long_log.store(false, Relaxed);
            }

            self.data_version = version;
            self.evidence.after_begin(conn, version);
            Ok(self.growth.check(conn, &self.shared)?)
        });
        begun.inspect_err(|_| roll_back(conn))
    }

    /// Commits, or rolls everything back if that fails.
    pub(super) fn commit(&mut self, after: &AfterCommit, needs_flush: bool) -> Result<(), Error> {
        let conn = &self.db.conn;
        let committed = self.shared.check_files().and_then(|database_size| {
            let wake = after.wakes.write(conn, self.shared.origin)?;
            self.db.allow_commit();
            let commit = || execute(conn, "COMMIT");
            let committed = self.evidence.commit(conn, &self.shared, database_size, commit);
            // The first commit to a restarted log flushes the log's header. A failure of that flush stops all further
            // work.
            committed.map_err(|cause| {
                match checkpoint::failed_flush(&cause, &self.shared.location.path) {
                    Some(error) => self.shared.stop(error),
                    None => Error::of_commit(cause),
                }
            })?;

            // A flush is needed only if one of these happened since the last request for one:
            // - Another connection has committed. Even a transaction that wrote nothing may have read that commit
            //   before it was flushed (DB-31).
            // - This connection has changed rows other than stamps.
            // - This commit has added pages to the log.
            let state = CommittedState {
                data_version: self.data_version,
                other_changes: self.db.stamper.other_changes(conn),
            };
            if needs_flush
                && (self.last_commit.replace(state) != Some(state) || self.db.has_grown_log.load(Relaxed))
            {
                self.shared.flushes.take_ticket();
            }
            self.shared.wakes.commit(wake);
            Ok(())
        });
        self.db.may_commit.store(false, Relaxed);

        match &committed {
            Ok(()) => {
                self.shared.counters.commits.increment();
                if self.db.has_grown_log.swap(false, Relaxed) {
                    self.checkpoints.note_commit();
                }
            }
            Err(_) => {
                self.shared.counters.rollbacks.increment();
                roll_back(conn);
            }
        }

        self.contention.yield_if_contended();
        committed
    }

    /// Logs when the disk becomes full, and when a commit shows that there is space again.
    pub(super) fn note_disk_full(&mut self, full: bool) {
        self.shared.is_failing.store(full, Relaxed);
        let changes = self.db.stamper.other_changes(&self.db.conn);
        if full {
            if self.changes_when_full.is_none() {
                tracing::warn!(
                    path = %self.shared.location.path.display(),
                    "the disk or the database file is full; writes will fail until space is freed"
                );
            }
            self.changes_when_full = Some(changes);
        } else if self.changes_when_full.is_some_and(|then| changes != then) {
            self.changes_when_full = None;
            tracing::info!(
                path = %self.shared.location.path.display(),
                "space is available again; writes have resumed"
            );
        }
    }
}
