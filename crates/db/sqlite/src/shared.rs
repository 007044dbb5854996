//! The state that a handle's callers and threads share.

use std::{
    io,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{Builder, JoinHandle},
};

use esker_db_api::WakeHub;
use rusqlite::{Connection, wal::CheckpointMode};

use crate::{
    Error, Options,
    checkpoint::{self, LogProgress},
    connection::FileLocation,
    files::Files,
    flusher::Flushes,
    read::Read,
    readers::Readers,
    requests::{HeldCalls, Request},
    stats::Counters,
    watcher_thread::WatcherThread,
    watermark::Watermark,
    work_queue::WorkQueue,
};

/// The queues, flags and counters of one handle.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) writes: WorkQueue<Request>,
    pub(crate) reads: WorkQueue<Box<dyn Read>>,
    pub(crate) readers: Readers,
    pub(crate) counters: Arc<Counters>,
    /// The calls of the held transaction that occupies the writer now.
    held: Mutex<Option<Arc<HeldCalls>>>,
    pub(crate) location: FileLocation,
    /// The identities of the open files, which show whether one was replaced or removed.
    pub(crate) files: Files,
    /// The error that has stopped the handle permanently: a file was replaced, or could not be flushed.
    fault: OnceLock<Error>,
    /// Lets readers wait until the commits so far are on the disk.
    pub(crate) flushes: Flushes,
    /// Tracks up to which row id the table of wakes is committed, and up to which it is on the disk.
    pub(crate) wakes: Watermark,
    /// The last commit failed, or a write in it found the disk full.
    pub(crate) is_failing: AtomicBool,
    /// The writer is asking for the file's write lock.
    pub(crate) awaits_lock: AtomicBool,
    /// Asks for the next checkpoint at a small log. Set by `Database::checkpoint_early`, for background work.
    pub(crate) wants_short_log: AtomicBool,
    /// Lets the log grow long between checkpoints. Set by `Database::checkpoint_late`, for bulk loads.
    pub(crate) wants_long_log: AtomicBool,
    /// A write found the file damaged. The flag is never cleared.
    is_damaged: AtomicBool,
    pub(crate) hub: WakeHub,
    /// A random number that marks this handle's wakes in the file, so that its own watcher skips them.
    pub(crate) origin: i64,
    pub(crate) watcher: WatcherThread,
}

impl Shared {
    pub(crate) fn new(
        location: FileLocation,
        files: Files,
        options: Options,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            writes: WorkQueue::new(options.write_queue),
            reads: WorkQueue::new(options.read_queue),
            readers: Readers::default(),
            counters,
            held: Mutex::new(None),
            files,
            fault: OnceLock::new(),
            flushes: Flushes::default(),
            wakes: Watermark::default(),
            is_failing: AtomicBool::new(false),
            awaits_lock: AtomicBool::new(false),
            wants_short_log: AtomicBool::new(false),
            wants_long_log: AtomicBool::new(false),
            is_damaged: AtomicBool::new(false),
            hub: WakeHub::new(),
            origin: fastrand::i64(..),
            watcher: WatcherThread::default(),
            location,
            options,
        }
    }

    /// Refuses new work. The threads end after the work that was submitted before.
    pub(crate) fn close(&self) {
        self.writes.close();
        self.reads.close();
        self.hub.close();
        self.watcher.stop();
        if let Some(held) = &*self.held() {
            held.queue.close();
        }
    }

    /// Notes that this held transaction occupies the writer. Returns `false` if the handle is closed.
    pub(crate) fn begin_held(&self, calls: &Arc<HeldCalls>) -> bool {
        let mut held = self.held();
        // Checked under the lock: `close` has either closed the queue by now, or will find these calls.
        if self.writes.is_closed() {
            return false;
        }
        *held = Some(calls.clone());
        true
    }

    /// Notes that no held transaction occupies the writer.
    pub(crate) fn end_held(&self) {
        *self.held() = None;
    }

    /// Returns `true` if new writes must wait, for the file's write lock or for a held transaction.
    pub(crate) fn is_writer_blocked(&self) -> bool {
        self.awaits_lock.load(Relaxed) || self.held().is_some()
    }

    /// Fails if the handle has stopped. Unlike [`check_files`](Self::check_files), this makes no system call.
    pub(crate) fn check_no_fault(&self) -> Result<(), Error> {
        self.fault.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Checks the files now, and stops the handle if one was replaced or removed. Returns the size of the database file.
    pub(crate) fn check_files(&self) -> Result<u64, Error> {
        self.check_no_fault()?;
        let checked = self.files.check();
        checked.map_err(|path| self.stop(Error::Replaced(path.to_owned())))
    }

    /// Confirms that the commits so far are in files that a later open finds (DB-01).
    pub(crate) fn confirm_commits(&self) -> Result<(), Error> {
        match self.check_files() {
            // The commit has happened, but may be lost. It is therefore reported like a failed flush.
            Err(Error::Replaced(path) | Error::Restored(path)) => Err(Error::Flush {
                path,
                cause: Arc::new(io::Error::other(
                    "it was replaced or removed while the store was open",
                )),
            }),
            checked => checked.map(drop),
        }
    }

    /// Notes that a write found the file damaged.
    pub(crate) fn note_damage(&self) {
        if !self.is_damaged.swap(true, Relaxed) {
            tracing::error!("{}", Error::Damaged(self.location.path.clone()));
        }
    }

    /// Fails if a write found the file damaged.
    pub(crate) fn check_damage(&self) -> Result<(), Error> {
        if self.is_damaged.load(Relaxed) {
            return Err(Error::Damaged(self.location.path.clone()));
        }
        Ok(())
    }

    /// Makes all further work fail with this error, and returns it.
    pub(crate) fn stop(&self, error: Error) -> Error {
        if self.fault.set(error.clone()).is_ok() {
            tracing::error!("all further writes will fail: {error}");
            self.hub.close();
        }
        error
    }

    /// Stops the handle if the result is a failed flush (DB-21).
    pub(crate) fn stop_on_failed_flush<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        result.map_err(|error| match error {
            Error::Flush { .. } => self.stop(error),
            other => other,
        })
    }

    /// Runs a checkpoint, unless a flush has failed.
    pub(crate) fn checkpoint(
        &self,
        conn: &Connection,
        mode: CheckpointMode,
    ) -> Result<LogProgress<i32>, Error> {
        if let Err(error @ Error::Flush { .. }) = self.check_no_fault() {
            return Err(error);
        }
        self.stop_on_failed_flush(checkpoint::run(conn, &self.location.path, mode))
    }

    /// Copies as much of the log as possible without waiting. Returns `true` if the database file then has every
    /// commit.
    pub(crate) fn copy_log(&self, conn: &Connection) -> bool {
        let done = self.checkpoint(conn, CheckpointMode::PASSIVE);
        done.is_ok_and(LogProgress::has_copied_all)
    }

    pub(crate) fn spawn(
        &self,
        name: String,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<JoinHandle<()>, Error> {
        Builder::new()
            .name(name)
            .spawn(work)
            .map_err(|e| Error::io(&self.location.path, e))
    }

    /// No code panics while it holds this lock, so the value behind a poisoned one is valid.
    fn held(&self) -> MutexGuard<'_, Option<Arc<HeldCalls>>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
