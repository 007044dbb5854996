//! [`Database`], the handle on one SQLite file.
//!
//! A write or a read is queued as a closure for the handle's threads, and its result comes back through a channel.

pub(crate) mod internal;

use std::{
    fmt,
    fs::metadata,
    path::{Path, absolute},
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use esker_db_api::{Channel, WakeReceiver};
use tokio::sync::oneshot;

use crate::{
    Error, HeldTransaction, Options, Savepoint, Schema, Snapshot, Stats, backup, epoch, files::log_path,
    handle::Handle, open::file_path, read::read, requests::Request, savepoint::write_header, shared::Shared,
    space, wakes, watcher, write::write,
};

/// The time budget for the handle's own reads of a few rows.
const ROW_READ_BUDGET: Duration = Duration::from_secs(10);

/// A handle on one database file. Clones share it.
///
/// When the last clone is dropped, the submitted work is still done and the file is closed, in the
/// background. [`close`](Self::close) waits for that. A handle belongs to the process that opened it. In a
/// fork of that process, calls return [`Error::Forked`].
#[derive(Clone)]
pub struct Database {
    pub(crate) handle: Arc<Handle>,
}

/// A reference to a handle that does not keep it open.
#[derive(Clone)]
pub struct WeakDatabase(Weak<Handle>);

impl WeakDatabase {
    /// The handle, unless its last clone was dropped.
    pub fn upgrade(&self) -> Option<Database> {
        self.0.upgrade().map(|handle| Database { handle })
    }
}

impl Database {
    /// Opens the file at `path`, or creates it, and brings the tables of `schemas` up to date in one
    /// transaction. Blocks until that is done. A file that is up to date is not written.
    ///
    /// Many processes may open a new file at the same time. The call refuses a SQLite library older than
    /// 3.51.3, a network file system, a file of another program, and tables that are newer than `schemas`
    /// (CX-09).
    pub fn open(path: &Path, options: Options, schemas: &[Schema]) -> Result<Self, Error> {
        options.check()?;
        let handle = Handle::open(file_path(path)?, options, schemas)?;
        Ok(Self {
            handle: Arc::new(handle),
        })
    }

    /// Runs `work` on the writer thread, in a savepoint of the next group commit. Resolves when the commit is
    /// durable (see [`Synchronous`](crate::Synchronous)) and its
    /// [after-commit hooks](Savepoint::after_commit) have run.
    ///
    /// An error or a panic ([`Error::Panicked`]) of `work` undoes its own work only. If the commit fails,
    /// every write in it gets the error. When [`Options::write_queue`] writes are waiting, this waits for
    /// capacity. After that, dropping the future does not undo the work; it only loses the answer (CX-10).
    pub async fn write<T, E, F>(&self, work: F) -> Result<T, E>
    where
        F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let (write, answer) = write(work);
        self.handle.submit(Request::Write(write)).await?;
        answer.await.unwrap_or_else(|_| Err(Error::Lost.into()))
    }

    /// Runs `work` on a reader, in one read transaction that may take `budget` from its start. After that
    /// time its statements are interrupted and the result is [`Error::OverBudget`]. A read is skipped if its
    /// future was dropped before the start.
    pub async fn read<T, E, F>(&self, budget: Duration, work: F) -> Result<T, E>
    where
        F: FnOnce(&mut Snapshot<'_>) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        self.handle.check_process()?;
        let (read, answer) = read(budget, work);
        self.shared().reads.push(read).await.map_err(|_| Error::Closed)?;
        answer.await.unwrap_or_else(|_| Err(Error::Lost.into()))
    }

    /// Runs `work` as [`read`](Self::read) does, but on this thread if a reader is free. That saves two
    /// context switches, and blocks this thread: use it for reads of a millisecond at most.
    pub async fn read_short<T, E, F>(&self, budget: Duration, work: F) -> Result<T, E>
    where
        F: FnOnce(&mut Snapshot<'_>) -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        self.handle.check_process()?;
        let shared = self.shared();
        let (read, answer) = read(budget, work);
        if let Err(read) = shared.readers.run_here(shared, read) {
            shared.reads.push(read).await.map_err(|_| Error::Closed)?;
        }
        answer.await.unwrap_or_else(|_| Err(Error::Lost.into()))
    }

    /// The number of reads that run at the same time.
    pub fn readers(&self) -> usize {
        self.shared().options.readers
    }

    /// Begins a held transaction, after the writes that were submitted before it.
    pub async fn begin(&self) -> Result<HeldTransaction, Error> {
        HeldTransaction::begin(self.handle.clone()).await
    }

    /// Wakes the listeners of this handle only, without a commit.
    pub fn wake_here(&self, channel: &Channel) {
        self.handle.shared.hub.wake(channel);
    }

    /// Listens to a channel. The receiver gets every wake after this resolves, from this process and from
    /// others (CW-06), and none that was committed before the call (CW-01). It ends when the handle is
    /// closed, when the file is replaced, or when the watcher fails (CW-03).
    pub async fn listen(&self, channel: Channel) -> Result<WakeReceiver, Error> {
        self.handle.check_process()?;
        let shared = &self.handle.shared;
        shared.check_no_fault()?;
        watcher::start(shared).await?;
        // The watcher may not have read the newest wakes yet. With the number of the last one, the receiver can skip
        // them.
        let newest = self.read(ROW_READ_BUDGET, |snapshot| {
            Ok::<_, Error>(wakes::newest(snapshot.connection())?)
        });
        let newest = newest.await?;

        // Without listeners the watcher is parked. Nobody needs the wakes that it has missed meanwhile.
        if !shared.hub.has_listeners() {
            shared.watcher.skip_to(newest);
        }
        let receiver = shared.hub.listen_after(channel, newest);
        shared.watcher.resume();
        Ok(receiver)
    }

    /// The random number that distinguishes this store from its [backups](Self::back_up). An offset, such as a position
    /// in the log of events, is valid only in its own epoch. A backup chooses its own epoch when it is first written,
    /// and has the epoch 0 while it is only open for reading.
    pub async fn epoch(&self) -> Result<u64, Error> {
        let read = |snapshot: &mut Snapshot<'_>| Ok::<_, Error>(epoch::read(snapshot.connection())?);
        loop {
            if let Some(epoch) = self.read(ROW_READ_BUDGET, read).await? {
                return Ok(epoch);
            }

            let choose =
                |savepoint: &mut Savepoint<'_>| Ok::<_, Error>(epoch::choose(savepoint.connection())?);
            match self.write(choose).await {
                Err(Error::ReadOnly) => return Ok(0),
                chosen => chosen?,
            }
        }
    }

    /// A reference that does not keep the handle open.
    pub fn downgrade(&self) -> WeakDatabase {
        WeakDatabase(Arc::downgrade(&self.handle))
    }

    /// Copies the newest state of the whole store to a new file, while others read and write (DB-06). The
    /// copy is checked and flushed before it gets its name. `progress` gets the number of copied bytes, and
    /// returns `false` to stop. Returns `false` if it was stopped; nothing is left then.
    pub async fn back_up(
        &self,
        to: &Path,
        progress: impl FnMut(u64) -> bool + Send + 'static,
    ) -> Result<bool, Error> {
        self.handle.check_process()?;
        let to = absolute(to).map_err(|error| Error::io(to, error))?;

        let (caller, answer) = oneshot::channel();
        let shared = self.handle.shared.clone();
        self.shared().spawn("esker-backup".to_owned(), move || {
            let done = backup::back_up(&shared.location, &shared.options, &to, progress);
            drop(caller.send(done));
        })?;
        answer.await.unwrap_or(Err(Error::Lost))
    }

    /// Fails if the files of the store were replaced or removed (DB-01), or could not be flushed (DB-21). It
    /// reads only their metadata.
    pub fn check_files(&self) -> Result<(), Error> {
        let shared = self.shared();
        // SQLite removes the log of a closed store, which is not a fault.
        if shared.writes.is_closed() {
            return Err(Error::Closed);
        }
        shared.check_files().map(drop)
    }

    /// Fails if writes would fail now, for example on a full disk. It writes nothing itself, unless the last
    /// write failed: then it tries a small one.
    pub async fn check_writable(&self) -> Result<(), Error> {
        self.check_files()?;
        let shared = self.shared();
        shared.check_damage()?;
        space::check_writable(shared)?;

        let has_last_write_failed = shared.is_failing.load(Relaxed);
        if !has_last_write_failed {
            return Ok(());
        }
        // Rewriting the file's header changes no data, but needs a real commit.
        self.write(|savepoint| Ok(write_header(savepoint.connection())?))
            .await
    }

    /// Closes the handle for all its clones. New work is refused ([`Error::Closed`]) and a held transaction
    /// is rolled back. Submitted work is done and answered. Then the log is emptied and the file closed.
    /// Resolves when that is done, for every caller.
    pub async fn close(&self) {
        self.handle.close().await;
    }

    /// Resolves when the handle is closed and its work is done. The future does not keep the handle open.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.handle.closed()
    }

    /// Returns `true` if all later work will be refused: the handle was closed, its files were replaced or
    /// could not be flushed, or this process is a fork of the one that opened the file.
    pub fn is_closed(&self) -> bool {
        let shared = self.shared();
        shared.writes.is_closed() || shared.check_no_fault().is_err() || self.handle.check_process().is_err()
    }

    /// The counters since the open, and the lengths of the queues.
    pub fn stats(&self) -> Stats {
        let shared = self.shared();
        shared.counters.stats(shared.writes.len(), shared.reads.len())
    }

    /// The absolute path of the file.
    pub fn path(&self) -> &Path {
        &self.shared().location.path
    }

    /// Makes the next checkpoint come at 4 MiB of log. Writes wait for a checkpoint, so call this before each
    /// slice of background work that changes many pages.
    pub fn checkpoint_early(&self) {
        self.shared().wants_short_log.store(true, Relaxed);
    }

    /// Lets the log grow to a sixteenth of the file, up to 1 GiB, while no other process uses the file
    /// (DB-03). A page that changes often is then copied less often, but a checkpoint can take seconds. This
    /// is for bulk loads, and overrides [`checkpoint_early`](Self::checkpoint_early).
    pub fn checkpoint_late(&self) {
        self.shared().wants_long_log.store(true, Relaxed);
    }

    /// The size of the file and its write-ahead log, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        let size = |file: &Path| metadata(file).map_or(0, |file| file.len());
        size(self.path()) + size(&log_path(self.path()))
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.handle.shared
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database")
            .field("path", &self.path())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cx_09_a_fork_cannot_use_its_parents_handle_and_does_not_close_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.db");
        let mut database = Database::open(&path, Options::default(), &[]).unwrap();
        Arc::get_mut(&mut database.handle).unwrap().pretend_fork();
        let written = database.write(|_| Ok::<_, Error>(())).await;
        assert!(matches!(written, Err(Error::Forked)));
        let read = database
            .read(Duration::from_secs(1), |_| Ok::<_, Error>(()))
            .await;
        assert!(matches!(read, Err(Error::Forked)));
        assert!(matches!(database.begin().await, Err(Error::Forked)));
        let channel = Channel::new("a");
        assert!(matches!(database.listen(channel).await, Err(Error::Forked)));
        assert!(database.is_closed());
        database.close().await;
        let shared = database.handle.shared.clone();
        drop(database);
        assert!(!shared.writes.is_closed());
        shared.close();
    }
}
