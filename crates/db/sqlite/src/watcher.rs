//! The watcher notices the commits of other processes and wakes this process's listeners (CW-06).
//!
//! One thread per handle waits for a change of the write-ahead log. `PRAGMA data_version` then confirms that there was
//! a commit, and the new rows of `esker_wakes` name the channels. An idle watcher reads the file only once per
//! [`Options::safety_poll`](crate::Options::safety_poll), and not at all while nobody listens.
//!
//! SQLite writes the log first and makes the commit visible later, after a flush if the other process asked for one. A
//! notification can therefore come too early, so the watcher checks a few more times after each, at growing intervals.
//! This handle's own commits cause notifications too. After such a commit, the watcher skips to the last and longest
//! interval.

use std::{
    sync::Arc,
    thread::{park, sleep},
    time::Duration,
};

use rusqlite::Connection;

use crate::{
    Error,
    connection::open_reader,
    files::log_path,
    savepoint::data_version,
    shared::Shared,
    system::file_changes::{FileChange, FileChanges},
    wakes,
    watcher_thread::StartReport,
};

/// The intervals between the checks after a notification. Their sum is the time that a slow disk takes to flush a
/// commit.
const RECHECK_INTERVALS: [Duration; 9] = [
    Duration::from_micros(50),
    Duration::from_micros(100),
    Duration::from_micros(200),
    Duration::from_micros(400),
    Duration::from_millis(1),
    Duration::from_millis(2),
    Duration::from_millis(4),
    Duration::from_millis(8),
    Duration::from_millis(16),
];

/// The pause after a check that a notification caused. Notifications that come during it share the next check, so a
/// busy file costs little.
const PAUSE_AFTER_CHECK: Duration = Duration::from_micros(100);

/// Starts the handle's watcher, unless it runs. Resolves when it notices all later commits.
pub(crate) async fn start(shared: &Arc<Shared>) -> Result<(), Error> {
    let spawn = |report: StartReport| {
        let of_watcher = shared.clone();
        shared.spawn("esker-watcher".to_owned(), move || {
            match Watcher::open(of_watcher) {
                Ok(watcher) => {
                    report.send_replace(Some(Ok(())));
                    watcher.run();
                }
                Err(error) => drop(report.send_replace(Some(Err(error)))),
            }
        })
    };
    shared.watcher.start(spawn).await
}

struct Watcher {
    shared: Arc<Shared>,
    changes: Arc<FileChanges>,
    conn: Connection,
    /// At the last check.
    data_version: i64,
    /// The id of the newest wake that was read.
    newest: i64,
    /// The number of this handle's own commits at the last check.
    own_commits: u64,
}

impl Watcher {
    /// Opens the watcher's connection. Every later commit causes a notification or changes the data version.
    fn open(shared: Arc<Shared>) -> Result<Self, Error> {
        let own_commits = shared.counters.commits.get();
        // A backup that is only read has no log to watch.
        let has_log = !shared.options.read_only || log_path(&shared.location.path).exists();
        let changes = FileChanges::new(&shared.location.path, shared.options.inotify && has_log);
        let changes = Arc::new(changes.map_err(|error| Error::io(&shared.location.path, error))?);

        let conn = open_reader(&shared.location, &shared.options)?;
        let data_version = data_version(&conn)?;
        let newest = wakes::newest(&conn)?;
        // A check that meets a lock is repeated later.
        conn.busy_timeout(Duration::ZERO)?;

        shared.watcher.register(&changes);
        Ok(Self {
            shared,
            changes,
            conn,
            data_version,
            newest,
            own_commits,
        })
    }

    fn run(mut self) {
        let _guard = EndReceivers(self.shared.clone());
        if let Err(error) = self.watch() {
            tracing::error!(
                %error,
                path = %self.shared.location.path.display(),
                "the watcher failed; closing all listeners"
            );
        }
    }

    fn watch(&mut self) -> Result<(), Error> {
        let idle_interval = if self.changes.are_notified() {
            self.shared.options.safety_poll
        } else {
            self.shared.options.watch_interval
        };

        // At the array's length, no recheck is left and the watcher is idle.
        let mut next_recheck = RECHECK_INTERVALS.len();
        while !self.shared.watcher.is_stopped() {
            if !self.shared.hub.has_listeners() {
                // A new listener, or the closing of the handle, unparks the thread.
                park();
                continue;
            }

            let interval = RECHECK_INTERVALS.get(next_recheck).copied();
            let change = self.changes.wait(interval.unwrap_or(idle_interval));
            let change = change.map_err(|error| Error::io(&self.shared.location.path, error))?;
            next_recheck = match change {
                FileChange::None => (next_recheck + 1).min(RECHECK_INTERVALS.len()),
                // The notification is probably for this handle's own commit, so one recheck is enough.
                FileChange::Log if self.has_committed() => RECHECK_INTERVALS.len() - 1,
                FileChange::Log | FileChange::File => 0,
            };

            // Check that no file was replaced: when a notification suggests it, and whenever the watcher was idle.
            if change == FileChange::File || interval.is_none() {
                self.shared.check_files()?;
            }
            match self.check() {
                Ok(()) => {}
                // The database is locked. The failed check has changed no state, so one more recheck makes up for it.
                Err(Error::Busy) => next_recheck = next_recheck.min(RECHECK_INTERVALS.len() - 1),
                Err(error) => return Err(error),
            }
            if change == FileChange::Log {
                sleep(PAUSE_AFTER_CHECK);
            }
        }
        Ok(())
    }

    /// Returns `true` if this handle has committed since the last call.
    fn has_committed(&mut self) -> bool {
        let commits = self.shared.counters.commits.get();
        std::mem::replace(&mut self.own_commits, commits) != commits
    }

    /// Wakes the listeners of the channels that other handles woke since the last check.
    fn check(&mut self) -> Result<(), Error> {
        self.shared.counters.watcher_checks.increment();
        let data_version = data_version(&self.conn)?;
        if data_version == self.data_version {
            return Ok(());
        }

        self.shared.counters.watcher_reads.increment();
        // No listener needs the wakes up to `skipped`, which may have been pruned while the thread was parked. The
        // writer has already delivered this handle's own wakes.
        let after = self.newest.max(self.shared.watcher.skipped());
        let unread = wakes::since(&self.conn, after, self.shared.origin)?;
        self.newest = unread.newest;
        self.data_version = data_version;

        // Rows were pruned before they were read, so any channel may have been woken.
        if unread.incomplete {
            self.shared.hub.wake_all();
        } else {
            for (id, channel) in &unread.channels {
                // The id lets the hub skip the listeners that have asked only for later wakes.
                self.shared.hub.wake_numbered(channel, *id);
            }
        }
        Ok(())
    }
}

/// Ends all receivers when the thread ends, however it does, so that no listener waits for ever (CW-03).
struct EndReceivers(Arc<Shared>);

impl Drop for EndReceivers {
    fn drop(&mut self) {
        self.0.hub.close();
    }
}
