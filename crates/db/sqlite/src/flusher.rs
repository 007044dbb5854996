//! The flusher makes commits durable on a thread of its own.
//!
//! Callers are answered once their commit is on the disk, and the writer continues in the meantime. While writes come
//! one at a time, the writer has nothing to continue with. It then flushes the log itself, which saves two context
//! switches for each write.
//!
//! With `synchronous = NORMAL`, SQLite commits into the write-ahead log without a flush. It flushes only
//! around a checkpoint. The flusher adds one `fdatasync` of the log for all commits that wait for one. After
//! it, each of them is either in the flushed log or in the database file, which the checkpoint has flushed.
//! That is as durable as `synchronous = FULL`, which flushes in the writer.
//!
//! The flusher opens the log by its path. Closing a file drops the process's POSIX locks on it, but SQLite locks only
//! the database file and its `-shm`. SQLite also deletes the log only when the last connection closes. After each
//! flush, `confirm_commits` checks that nobody else has removed or replaced the files (DB-01).
//!
//! A commit is visible before it is flushed. A reader that must not report what a power cut could undo waits for a
//! flush through `Flushes`.

use std::{
    sync::{
        Arc, Mutex, OnceLock, PoisonError, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread::{self, JoinHandle},
};

use tokio::sync::watch;

use crate::{Error, files::log_path, filesystem, shared::Shared, system};

/// The most commits that can wait for a flush. The writer waits when there are more.
const MAX_WAITING_COMMITS: usize = 64;

/// Called with the result of the flush.
type Callback = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Flushes the log. The flusher's thread and the writer take turns.
type SharedFlush = Arc<Mutex<dyn FnMut() -> Result<(), Error> + Send>>;

/// The readers' access to the flusher's thread. Each request, and each commit that needs a flush, takes a
/// ticket. A flush covers the tickets that were taken before it began.
#[derive(Default)]
pub(crate) struct Flushes {
    /// Tickets count up from 1.
    last_ticket: AtomicU64,
    /// The highest ticket that a flush has covered.
    covered: watch::Sender<u64>,
    /// The thread's queue and the number of entries in it. Empty if the handle flushes nothing.
    queue: OnceLock<(Weak<SyncSender<Callback>>, Arc<AtomicUsize>)>,
}

impl Flushes {
    /// Takes the next ticket. Call this for each commit that needs a flush, before anybody is told of that commit.
    pub(crate) fn take_ticket(&self) -> u64 {
        self.last_ticket.fetch_add(1, SeqCst) + 1
    }

    /// Resolves after a flush of all commits so far, whether or not it succeeds. `only_own` says that the caller waits
    /// only for this handle's commits. Those have already requested their flush, so no new one is requested.
    pub(crate) async fn wait(&self, only_own: bool) -> Result<(), Error> {
        let Some((sender, waiting)) = self.queue.get() else {
            return Ok(());
        };

        let ticket = if only_own {
            self.last_ticket.load(SeqCst)
        } else {
            let sender = sender.upgrade().ok_or(Error::Closed)?;
            let ticket = self.take_ticket();
            waiting.fetch_add(1, SeqCst);
            // The entry's callback does nothing, and only makes the thread flush. A full queue causes a flush too.
            if sender.try_send(Box::new(drop)).is_err() {
                waiting.fetch_sub(1, SeqCst);
            }
            ticket
        };

        let mut covered = self.covered.subscribe();
        let done = covered.wait_for(|covered| *covered >= ticket).await;
        done.map(drop).map_err(|_| Error::Closed)
    }
}

/// The writer's access to the flusher's thread.
pub(crate) struct Flusher {
    /// The thread's queue. Dropping it ends the thread, so `Flushes` has only a weak reference. `None` only during the
    /// drop.
    sender: Option<Arc<SyncSender<Callback>>>,
    thread: Option<JoinHandle<()>>,
    /// The number of commits that wait for a flush.
    waiting: Arc<AtomicUsize>,
    /// The function that flushes, for the writer's use on its own thread.
    flush: SharedFlush,
}

impl Flusher {
    /// Starts the thread for this database. Its log must exist, which an open connection ensures.
    pub(crate) fn start(shared: &Arc<Shared>) -> Result<Self, Error> {
        let log = log_path(&shared.location.path);
        let file = system::open_for_flush(&log).map_err(|error| Error::io(&log, error))?;

        let of_flush = shared.clone();
        let of_idle = shared.clone();
        let flush = move || {
            let last_ticket = of_flush.flushes.last_ticket.load(SeqCst);
            // An earlier flush has covered every ticket. It remains to confirm that nobody has removed or replaced the
            // files.
            if *of_flush.flushes.covered.borrow() >= last_ticket {
                return of_flush.confirm_commits();
            }

            let flushed = match file.sync_data() {
                // Nobody can have written a log on a read-only file system.
                Err(_) if of_flush.options.read_only && filesystem::is_read_only(&log) => Ok(()),
                flushed => flushed.map_err(|error| Error::Flush {
                    path: log.clone(),
                    cause: Arc::new(error),
                }),
            };
            // A failed flush makes the handle refuse all further work.
            let confirmed = of_flush
                .stop_on_failed_flush(flushed)
                .and_then(|()| of_flush.confirm_commits())
                .inspect(|()| of_flush.counters.flushes.increment());

            // No flush follows a failed one, so a failure releases all waiters, present and future.
            let covered = if confirmed.is_ok() { last_ticket } else { u64::MAX };
            of_flush.flushes.covered.send_replace(covered);
            confirmed
        };

        // While a flush runs, the writer waits for more writes to add to its next commit. `recheck` ends that wait once
        // the flusher is idle.
        let flusher = Self::spawn(move || of_idle.writes.recheck(), flush)?;
        let sender = flusher.sender.as_ref().map_or_else(Weak::new, Arc::downgrade);
        drop(shared.flushes.queue.set((sender, flusher.waiting.clone())));
        Ok(flusher)
    }

    /// Starts a thread that calls `flush` once for each group of waiting callbacks, and `on_idle` each time that no
    /// commit waits for a flush any more.
    fn spawn(
        on_idle: impl Fn() + Send + 'static,
        mut flush: impl FnMut() -> Result<(), Error> + Send + 'static,
    ) -> Result<Self, Error> {
        let (sender, receiver) = sync_channel(MAX_WAITING_COMMITS);
        let waiting = Arc::new(AtomicUsize::new(0));
        let first_error = OnceLock::new();
        let flush: SharedFlush = Arc::new(Mutex::new(move || flush_once(&first_error, &mut flush)));
        let still_waiting = waiting.clone();
        let threads_flush = flush.clone();

        let thread = thread::Builder::new()
            .name("esker-flusher".to_owned())
            .spawn(move || {
                while let Some(group) = next_group(&receiver) {
                    let answered = group.len();
                    let result = flush_in_turn(&threads_flush);
                    for callback in group {
                        callback(result.clone());
                    }
                    // `fetch_sub` returns the earlier count, so this holds if no callback is left.
                    if still_waiting.fetch_sub(answered, SeqCst) == answered {
                        on_idle();
                    }
                }
            })
            .map_err(|error| Error::io("esker-flusher", error))?;

        Ok(Self {
            sender: Some(Arc::new(sender)),
            thread: Some(thread),
            waiting,
            flush,
        })
    }

    /// Calls `then` when everything committed so far is on the disk, or when the flush has failed.
    pub(crate) fn when_durable(&self, then: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let sender = self.sender.as_ref().expect("only the drop takes the sender");
        self.waiting.fetch_add(1, SeqCst);
        // This cannot fail: the thread ends only after the sender is dropped.
        drop(sender.send(Box::new(then)));
    }

    /// Flushes everything committed so far on the calling thread.
    pub(crate) fn flush_here(&self) -> Result<(), Error> {
        flush_in_turn(&self.flush)
    }

    /// Returns `true` if a commit waits for a flush.
    pub(crate) fn is_busy(&self) -> bool {
        self.waiting.load(SeqCst) > 0
    }
}

/// Waits until everything is flushed and answered.
impl Drop for Flusher {
    fn drop(&mut self) {
        self.sender = None;
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// Waits for a callback, and returns it with all that wait behind it. `None` once the sender is dropped.
fn next_group(receiver: &Receiver<Callback>) -> Option<Vec<Callback>> {
    let mut group = vec![receiver.recv().ok()?];
    group.extend(receiver.try_iter());
    Some(group)
}

/// Flushes under the lock that the flusher's thread and the writer share.
fn flush_in_turn(flush: &SharedFlush) -> Result<(), Error> {
    flush.lock().unwrap_or_else(PoisonError::into_inner)()
}

/// Flushes, unless an earlier flush has failed. The system may have dropped the unwritten pages then, so a
/// later success would prove nothing.
fn flush_once(failed: &OnceLock<Error>, flush: &mut impl FnMut() -> Result<(), Error>) -> Result<(), Error> {
    if let Some(error) = failed.get() {
        return Err(error.clone());
    }
    flush().inspect_err(|error| drop(failed.set(error.clone())))
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Barrier};

    use super::*;
    use crate::{Outcome, stats::Counters};

    fn flusher(mut flush: impl FnMut() -> Result<(), Error> + Send + 'static) -> (Flusher, Arc<Counters>) {
        let counters = Arc::new(Counters::default());
        let counting = counters.clone();
        let flush = move || flush().inspect(|()| counting.flushes.increment());
        (Flusher::spawn(|| (), flush).unwrap(), counters)
    }

    #[test]
    fn cx_08_callers_are_answered_after_the_flush_that_they_share() {
        let gate = Arc::new(Barrier::new(2));
        let at_disk = gate.clone();
        let log = Arc::new(Mutex::new(Vec::new()));
        let seen = log.clone();
        let (flusher, counters) = flusher(move || {
            // The first wait reports that the flush has begun, the second lets it end.
            at_disk.wait();
            at_disk.wait();
            seen.lock().unwrap().push("flushed");
            Ok(())
        });
        let answer = || {
            let log = log.clone();
            move |result: Result<(), Error>| {
                log.lock()
                    .unwrap()
                    .push(if result.is_ok() { "answered" } else { "failed" });
            }
        };
        flusher.when_durable(answer());
        gate.wait();
        // The first flush has begun, so it may not cover these two.
        flusher.when_durable(answer());
        flusher.when_durable(answer());
        assert!(log.lock().unwrap().is_empty());
        gate.wait();
        gate.wait();
        assert_eq!(*log.lock().unwrap(), ["flushed", "answered"]);
        gate.wait();
        drop(flusher);
        assert_eq!(
            *log.lock().unwrap(),
            ["flushed", "answered", "flushed", "answered", "answered"]
        );
        assert_eq!(counters.flushes.get(), 2);
    }

    #[test]
    fn cx_08_after_a_failed_flush_every_commit_fails() {
        let (flusher, counters) = flusher(|| {
            Err(Error::Flush {
                path: "test-wal".into(),
                cause: Arc::new(io::Error::other("the disk is gone")),
            })
        });
        let (sender, answers) = std::sync::mpsc::channel();
        for _ in 0..3 {
            let sender = sender.clone();
            flusher.when_durable(move |result| sender.send(result).unwrap());
            let error = answers.recv().unwrap().unwrap_err();
            assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        }
        assert_eq!(counters.flushes.get(), 0);
    }

    #[test]
    fn db_21_a_flush_that_failed_on_one_thread_is_not_repeated_on_the_other() {
        let on_thread = |flusher: &Flusher| {
            let (sender, answer) = std::sync::mpsc::channel();
            flusher.when_durable(move |result| sender.send(result).unwrap());
            answer.recv().unwrap()
        };

        for order in [[Flusher::flush_here, on_thread], [on_thread, Flusher::flush_here]] {
            let mut only_error = Some(Error::Flush {
                path: "test-wal".into(),
                cause: Arc::new(io::Error::other("the disk is gone")),
            });
            let (flusher, counters) = flusher(move || only_error.take().map_or(Ok(()), Err));
            for flush in order {
                assert!(matches!(flush(&flusher), Err(Error::Flush { .. })));
            }
            assert_eq!(counters.flushes.get(), 0);
        }
    }
}
