//! The watcher's thread: started with the first listener, stopped and joined with the handle.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicI64, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
};

use tokio::sync::watch;

use crate::{Error, system::file_changes::FileChanges};

/// Starts, parks and stops the thread that detects other processes' commits (`watcher.rs`).
#[derive(Default)]
pub(crate) struct WatcherThread {
    stopped: AtomicBool,
    /// The notifications that the thread waits for.
    changes: OnceLock<Arc<FileChanges>>,
    thread: Mutex<Option<SpawnedThread>>,
    /// The running thread, which parks while nobody listens.
    running: OnceLock<thread::Thread>,
    /// No listener needs the wakes up to this id.
    skipped: AtomicI64,
}

struct SpawnedThread {
    handle: JoinHandle<()>,
    started: StartResult,
}

/// The result of the watcher's start, or `None` while it is starting.
type StartResult = watch::Receiver<Option<Result<(), Error>>>;

/// The thread sends the result of its start here, once.
pub(crate) type StartReport = watch::Sender<Option<Result<(), Error>>>;

impl WatcherThread {
    /// Starts the thread with `spawn`, unless it runs. Resolves when the watcher has started. If the caller stops
    /// waiting, the thread keeps starting, and the next caller waits for it.
    pub(crate) async fn start(
        &self,
        spawn: impl FnOnce(StartReport) -> Result<JoinHandle<()>, Error>,
    ) -> Result<(), Error> {
        let mut started = self.thread(spawn)?;
        let result = started.wait_for(Option::is_some).await;
        // The wait fails if the thread has ended without a report.
        result.map_or(Err(Error::Closed), |result| {
            result.clone().unwrap_or(Err(Error::Closed))
        })?;
        if self.is_stopped() {
            return Err(Error::Closed);
        }
        Ok(())
    }

    /// The running thread, or a new one if there is none or the last one could not start.
    fn thread(
        &self,
        spawn: impl FnOnce(StartReport) -> Result<JoinHandle<()>, Error>,
    ) -> Result<StartResult, Error> {
        let mut thread = self.lock();
        // Checked under the lock: `join` comes later and finds the new thread, or came before and is noticed here.
        if self.is_stopped() {
            return Err(Error::Closed);
        }

        if let Some(failed) = thread.take_if(|thread| thread.has_failed()) {
            drop(failed.handle.join());
        }
        if let Some(running) = &*thread {
            return Ok(running.started.clone());
        }

        let (report, started) = watch::channel(None);
        *thread = Some(SpawnedThread {
            handle: spawn(report)?,
            started: started.clone(),
        });
        Ok(started)
    }

    /// Registers the calling thread as the watcher, so that `stop` can interrupt its wait for `changes`, and `resume`
    /// can unpark it.
    pub(crate) fn register(&self, changes: &Arc<FileChanges>) {
        drop(self.changes.set(changes.clone()));
        drop(self.running.set(thread::current()));
    }

    /// Wakes the thread if it is parked.
    pub(crate) fn resume(&self) {
        if let Some(thread) = self.running.get() {
            thread.unpark();
        }
    }

    /// Notes that no listener needs the wakes up to this id, so that those that were pruned while the thread
    /// was parked do not count as lost.
    pub(crate) fn skip_to(&self, id: i64) {
        self.skipped.fetch_max(id, SeqCst);
    }

    pub(crate) fn skipped(&self) -> i64 {
        self.skipped.load(SeqCst)
    }

    /// Asks the thread to end.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, SeqCst);
        if let Some(changes) = self.changes.get() {
            changes.stop();
        }
        self.resume();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(SeqCst)
    }

    /// Waits for the end of the thread, which must have been stopped.
    pub(crate) fn join(&self) {
        let thread = self.lock().take();
        if let Some(thread) = thread {
            drop(thread.handle.join());
        }
    }

    /// No code panics while it holds this lock, so the value behind a poisoned one is valid.
    fn lock(&self) -> MutexGuard<'_, Option<SpawnedThread>> {
        self.thread.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SpawnedThread {
    /// Returns `true` if the watcher could not start, so that the thread has ended or is about to.
    fn has_failed(&self) -> bool {
        let started = self.started.borrow();
        started.as_ref().map_or(self.handle.is_finished(), Result::is_err)
    }
}
