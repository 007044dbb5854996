//! The writer thread: group commits, held transactions, and checkpoints between them.
//!
//! SQLite allows one writer at a time, and a durable commit costs far more than a small write. So callers
//! queue their writes as closures, and this thread runs those that are waiting in one transaction: a group
//! commit. While the flusher syncs that commit to disk (`flusher.rs`), the next group forms. Groups therefore
//! grow with the load, and a lone write waits for no timer.
//!
//! This file has the thread's loop, the choice of who flushes, and the shutdown. `writer/group.rs` runs a group, and
//! `writer/held.rs` a held transaction. Both begin and commit through `writer/transaction.rs`.
//!
//! # Invariants
//!
//! - Writes run in the order of the queue. A caller runs its own only if that is empty (`writer/lending.rs`).
//! - A held transaction shares its commit with no other write.
//! - Each write of a group has its own savepoint, so its error or panic undoes only that write. If the transaction
//!   itself fails, every write of the group fails.
//! - Wakes and after-commit hooks run in commit order, and only for writes that were committed. They do not
//!   wait for the flush.
//! - A caller is told that its write has committed only once the commit is as durable as
//!   [`Options::synchronous`](crate::Options::synchronous) asks, unless it has waived the flush.

mod contention;
mod group;
mod held;
mod lending;
mod transaction;

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use esker_db_api::panic_message;
use tokio::sync::watch;

pub(crate) use self::lending::IdleWriter;
use self::{contention::Contention, transaction::CommittedState};
use crate::{
    Error,
    connection::WriterConnection,
    flusher::Flusher,
    history::RestoreDetector,
    pacer::Pacer,
    pairing::{self, CommitEvidence},
    requests::Request,
    shared::Shared,
    space::GrowthLimit,
    wal::Checkpoints,
    work_queue::Popped,
    write::Write,
};

/// After this many commits in a row that no other write has overlapped, the writer flushes on its own thread.
const LONE_COMMITS_TO_FLUSH_HERE: u32 = 4;

/// The state of the writer thread. The thread also shuts down the other threads of its `Database` when that is closed.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    db: WriterConnection,
    readers: Vec<JoinHandle<()>>,
    /// Requests that were taken from the queue, in order.
    pending: VecDeque<Request>,
    checkpoints: Checkpoints,
    /// Keeps the file from growing while the disk is nearly full.
    growth: GrowthLimit,
    /// `None` if a commit need not be flushed before its callers are answered.
    flusher: Option<Flusher>,
    /// The number of commits in a row during which no other request was waiting or being flushed. See
    /// `LONE_COMMITS_TO_FLUSH_HERE`.
    lone_commits: u32,
    /// The data version when the last transaction began, or 0 before the first.
    data_version: i64,
    /// The state at the last commit that needed a flush.
    last_commit: Option<CommittedState>,
    /// Writes the log's mark and stamps.
    evidence: CommitEvidence,
    restore_detector: RestoreDetector,
    contention: Contention,
    /// Takes the write lock, and leaves gaps in which other programs can get it.
    pacer: Pacer,
    /// Set while the disk is full, to SQLite's counter of changed rows when that was found. Only a commit that changes
    /// rows shows that there is space again.
    changes_when_full: Option<u64>,
    /// Dropping this sender ends the wait in [`Handle::close`](crate::handle::Handle::close).
    _ended: watch::Sender<()>,
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<Shared>,
        db: WriterConnection,
        readers: Vec<JoinHandle<()>>,
        flusher: Option<Flusher>,
        ended: watch::Sender<()>,
    ) -> Self {
        let checkpoints = Checkpoints::new(&shared.options);
        let growth = GrowthLimit::new(&shared.options);
        let restore_detector = RestoreDetector::new(&db.conn, &shared.location.path);
        Self {
            shared,
            db,
            readers,
            pending: VecDeque::new(),
            checkpoints,
            growth,
            flusher,
            lone_commits: 0,
            data_version: 0,
            last_commit: None,
            evidence: CommitEvidence::default(),
            restore_detector,
            contention: Contention::default(),
            pacer: Pacer::default(),
            changes_when_full: None,
            _ended: ended,
        }
    }

    /// Serves requests until the queue is closed and empty. Then it shuts down.
    pub(crate) fn run(mut self: Box<Self>, idle: &IdleWriter) {
        let _guard = CloseOnPanic(self.shared.clone());
        loop {
            if self.pending.is_empty() {
                self.run_due_checkpoints();
            }
            match self.next_request() {
                Popped::Item(request) => self.serve(request),
                // The queue is empty.
                Popped::TimedOut => self = idle.lend_until_needed(self),
                Popped::Closed => break,
            }
        }
        self.stop_other_threads();
        self.finish_log();
    }

    fn stop_other_threads(&mut self) {
        // Dropping the flusher waits until every commit is flushed and answered.
        self.flusher = None;
        for reader in self.readers.drain(..) {
            drop(reader.join());
        }
        self.shared.readers.close(self.shared.options.readers);
        self.shared.watcher.join();
    }

    /// Prepares the log for the close. SQLite's last connection checkpoints and removes it then. The two `spare_`
    /// functions keep it if the database file would still have a mark that asks for it.
    fn finish_log(&mut self) {
        let location = &self.shared.location;
        if self.shared.options.read_only {
            if !location.lacks_log {
                pairing::spare_unstamped_log(&self.db.conn, &location.path);
            }
            return;
        }
        // Without a fault, a last checkpoint makes the database file complete by itself.
        if self.shared.check_files().is_ok()
            && self.restore_detector.update(&self.db.conn, &self.shared).is_ok()
        {
            self.checkpoints.copy(&self.db, &self.shared);
            pairing::spare_log_of_stale_mark(&self.db.conn, &location.path);
        }
        if self.shared.check_no_fault().is_err() {
            self.checkpoints.stop_after_fault(&self.db, &self.shared);
        }
    }

    fn run_due_checkpoints(&mut self) {
        if self.checkpoints.next_due() == Some(Duration::ZERO) {
            self.restore_detector.poll(&self.db.conn, &self.shared);
            self.checkpoints.run_due(&self.db, &self.shared);
        }
    }

    /// The next request, without waiting. When it takes one from the queue, it moves the requests behind it to
    /// `pending`, up to the size of a group.
    fn next_request(&mut self) -> Popped<Request> {
        if let Some(request) = self.pending.pop_front() {
            return Popped::Item(request);
        }
        let popped = self.shared.writes.pop_now();
        if let Popped::Item(_) = popped {
            self.take_waiting(self.shared.options.max_batch - 1);
        }
        popped
    }

    fn serve(&mut self, request: Request) {
        self.end_lone_streak_on_overlap();
        match request {
            Request::Write(write) => {
                let begun = self.begin(Pacer::begin);
                self.group_commit(begun, write, self.shared.options.max_batch);
            }
            Request::Begin(begin) => self.run_held_transaction(begin),
        }
        self.checkpoints
            .restart_if_full(&self.db, &self.shared, self.growth.is_low_on_space);
    }

    fn take_waiting(&mut self, most: usize) {
        self.shared.writes.take_waiting(&mut self.pending, most);
    }

    /// Calls `then` when everything committed so far is as durable as
    /// [`Options::synchronous`](crate::Options::synchronous) asks.
    fn when_durable(&mut self, then: impl FnOnce(Result<(), Error>) + Send + 'static) {
        self.end_lone_streak_on_overlap();
        // A lone caller leaves the writer nothing else to do, so flushing on this thread saves two context switches.
        let is_lone = self.has_lone_caller();
        self.lone_commits = self.lone_commits.saturating_add(1);

        match &self.flusher {
            Some(flusher) if is_lone => {
                let result = flusher.flush_here();
                // Look for overlap before answering. Afterwards, a waiting request could be the same caller's next one.
                self.end_lone_streak_on_overlap();
                then(result);
            }
            Some(flusher) => flusher.when_durable(then),
            // No flush is needed, so only check that the commits went to files that are still in place.
            None => then(self.shared.confirm_commits()),
        }
    }

    fn has_lone_caller(&self) -> bool {
        self.lone_commits >= LONE_COMMITS_TO_FLUSH_HERE
    }

    /// Resets `lone_commits` if the flusher is busy or a request is waiting. The next flushes then run on the
    /// flusher's thread, so that the writer can go on.
    fn end_lone_streak_on_overlap(&mut self) {
        let is_flushing = self.flusher.as_ref().is_some_and(Flusher::is_busy);
        if is_flushing || !self.pending.is_empty() || self.shared.writes.len() > 0 {
            self.lone_commits = 0;
        }
    }
}

/// Answers a caller. If the caller is gone, this drops its result, which may panic.
fn answer(write: Box<dyn Write>) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| write.answer())) {
        tracing::error!(
            panic = panic_message(&*panic),
            "dropping the result of a write panicked"
        );
    }
}

/// Closes the handle if the writer itself panics, so that callers get [`Error::Lost`] or [`Error::Closed`]
/// and do not wait for ever.
struct CloseOnPanic(Arc<Shared>);

impl Drop for CloseOnPanic {
    fn drop(&mut self) {
        self.0.close();
        while self.0.writes.pop().is_some() {}
    }
}
