//! The writer thread: group commits, held transactions, and checkpoints between them.
//!
//! SQLite allows one writer at a time, and a durable commit costs far more than a small write. So callers
//! queue their writes as closures, and this thread runs those that are waiting in one transaction: a group
//! commit. While the flusher syncs that commit to disk (`flusher.rs`), the next group forms. Groups therefore
//! grow with the load, and a lone write waits for no timer.
//!
//! To *answer* a write is to send its result to its caller. A *wake* is a row that tells the listeners of a channel,
//! in any process, to read again. A write `is_alone` if it runs without a savepoint, and so needs its own transaction.
//!
//! The *log* is SQLite's write-ahead log, and a *checkpoint* copies it into the database file. SQLite does not notice
//! a missing or wrong log, so the writer leaves evidence for the next open (`pairing.rs`). The *mark* is extra bytes
//! at the file's end, which say that the file needs its log. A *stamp* is a row with a random id, which says which log.
//!
//! A *fault* stops the database permanently: a file was replaced or restored, or a flush failed. `check_files` looks at
//! the files to detect one, and `check_intact` only reports one that is already known.
//!
//! # Invariants
//!
//! - Writes run in the order of the queue. A caller runs its own only if that is empty (`writer/lending.rs`). A held transaction, which a caller keeps open over several calls,
//!   shares its commit with no other write.
//! - Each write of a group has its own savepoint, so its error or panic undoes only that write. If the transaction
//!   itself fails, every write of the group fails.
//! - Wakes and after-commit hooks run in commit order, and only for writes that were committed. They do not
//!   wait for the flush.
//! - A caller is told that its write has committed only once the commit is as durable as
//!   [`Options::synchronous`](crate::Options::synchronous) asks, unless it has waived the flush.

mod lending;

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering::Relaxed},
    thread::{JoinHandle, sleep},
    time::{Duration, Instant},
};

use esker_db_api::panic_message;
use rusqlite::Connection;
use tokio::sync::watch;

pub(crate) use self::lending::IdleWriter;
use crate::{
    Error, Savepoint,
    after_commit::AfterCommit,
    busy_timeout::LOCK_POLL,
    checkpoint,
    flusher::Flusher,
    history::RestoreDetector,
    open::WriterConnection,
    pacer::Pacer,
    pairing::{self, CommitEvidence},
    requests::{BeginHeld, HeldCall, HeldCalls, Request},
    savepoint::{data_version, execute, roll_back},
    shared::Shared,
    space::GrowthLimit,
    wal::Checkpoints,
    work_queue::Popped,
    write::Write,
};

/// How long the write lock stays free after a commit while other processes write too. It is twice their pause
/// between two attempts, so that each of them has a chance to take the lock.
const YIELD: Duration = LOCK_POLL.saturating_mul(2);

/// How long another process counts as writing after one of its commits was seen. This spans several yields,
/// because a process can miss one on a loaded machine.
const CONTENDED: Duration = Duration::from_millis(100);

/// A group takes no further write once it has changed this many rows. Its flush then overlaps with the next
/// write.
const MANY_ROWS: u64 = 10_000;

/// After this many commits in a row that no other write has overlapped, the writer flushes on its own thread.
const LONE_COMMITS: u32 = 4;

/// The state of the writer thread. The thread also shuts down the other threads of its `Database` when that is closed.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    db: WriterConnection,
    readers: Vec<JoinHandle<()>>,
    /// Requests that were taken from the queue, in order.
    pending: VecDeque<Request>,
    checkpoints: Checkpoints,
    /// Stops the growth of the file while the disk is low on space.
    growth: GrowthLimit,
    /// `None` if a commit need not be flushed before its callers are answered.
    flusher: Option<Flusher>,
    /// The number of commits in a row during which no other request was waiting or being flushed. See `LONE_COMMITS`.
    lone_commits: u32,
    /// SQLite's counter of other connections' commits when the last transaction began, or 0 before the first.
    data_version: i64,
    /// The data version and SQLite's counter of changed rows at the last commit that needed a flush.
    last_commit: Option<(i64, u64)>,
    /// Adds the mark and a stamp to the commits that need them.
    evidence: CommitEvidence,
    /// Records the store's progress in a file beside it, and stops all work if the store is restored to an earlier
    /// state.
    restore_detector: RestoreDetector,
    /// Other processes count as writing until then.
    contended_until: Option<Instant>,
    /// The lock stays free for other processes until then.
    yields_until: Option<Instant>,
    /// Takes the write lock, and leaves gaps in which other programs can get it.
    pacer: Pacer,
    /// The last write found the disk full. Only a change of this is logged.
    disk_full: bool,
    /// SQLite's counter of changed rows when the disk was found full. Only a commit that changes rows shows
    /// that there is space again.
    changes_when_full: u64,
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
            contended_until: None,
            yields_until: None,
            pacer: Pacer::default(),
            disk_full: false,
            changes_when_full: 0,
            _ended: ended,
        }
    }

    /// Serves requests until the queue is closed and empty. Then it waits for the other threads and empties
    /// the log.
    pub(crate) fn run(mut self: Box<Self>, idle: &IdleWriter) {
        let _guard = CloseOnPanic(self.shared.clone());
        loop {
            match self.next_request() {
                Popped::Item(request) => self.serve(request),
                Popped::TimedOut => self = idle.lend_until_needed(self),
                Popped::Closed => break,
            }
        }

        // Dropping the flusher waits until every commit is flushed and answered.
        self.flusher = None;
        for reader in self.readers.drain(..) {
            drop(reader.join());
        }
        self.shared.readers.close(self.shared.options.readers);
        self.shared.watcher.join();

        // SQLite's last connection checkpoints and removes the log when it closes. The two `spare_` functions keep the
        // log if the database file would still have a mark that asks for it. `lacks_log` means that the log was
        // already missing at the open.
        let location = &self.shared.location;
        if self.shared.options.read_only {
            if !location.lacks_log {
                pairing::spare_unstamped_log(&self.db.conn, &location.path);
            }
            return;
        }
        // Without a fault, a last checkpoint makes the database file complete by itself. After a fault, `end` winds
        // the checkpoints down instead.
        if self.shared.check_files().is_ok()
            && self.restore_detector.update(&self.db.conn, &self.shared).is_ok()
        {
            self.checkpoints.copy(&self.db, &self.shared);
            pairing::spare_log_of_stale_mark(&self.db.conn, &location.path);
        }
        if self.shared.check_intact().is_err() {
            self.checkpoints.end(&self.db, &self.shared);
        }
    }

    /// The next request, without waiting. When it takes one from the queue, it moves the requests behind it to
    /// `pending`, up to the size of a group. The checkpoints that are due come first.
    fn next_request(&mut self) -> Popped<Request> {
        if let Some(request) = self.pending.pop_front() {
            return Popped::Item(request);
        }
        if self.checkpoints.next_due() == Some(Duration::ZERO) {
            self.restore_detector.poll(&self.db.conn, &self.shared);
            self.checkpoints.run_due(&self.db, &self.shared);
        }

        let popped = self.shared.writes.pop_now();
        if let Popped::Item(_) = popped {
            self.take_waiting(self.shared.options.max_batch - 1);
        }
        popped
    }

    fn serve(&mut self, request: Request) {
        self.note_overlap();
        match request {
            Request::Write(write) => {
                let begun = self.begin(Pacer::begin);
                self.group_commit(begun, write, self.shared.options.max_batch);
            }
            Request::Begin(begin) => self.hold(begin),
        }
        self.checkpoints
            .run(&self.db, &self.shared, self.growth.is_stopped);
    }

    fn take_waiting(&mut self, most: usize) {
        self.shared.writes.take_waiting(&mut self.pending, most);
    }

    /// The next pending write, unless the next request needs a transaction of its own.
    fn next_write(&mut self) -> Option<Box<dyn Write>> {
        match self.pending.pop_front()? {
            Request::Write(write) if !write.is_alone() => Some(write),
            request => {
                self.pending.push_front(request);
                None
            }
        }
    }

    /// Runs up to `most` writes in the transaction that has begun, and answers them after its commit.
    fn group_commit(&mut self, begun: Result<(), Error>, first: Box<dyn Write>, most: usize) {
        let mut done: Vec<Box<dyn Write>> = Vec::with_capacity(self.pending.len() + 1);
        let mut after = AfterCommit::default();
        let is_alone = first.is_alone();
        let mut next = Some(first);
        let full_at = self.db.conn.total_changes() + MANY_ROWS;

        let result = begun.and_then(|()| {
            after.page_limit = self.growth.limit;
            while let Some(mut write) = next.take() {
                let result = self.run_write(&mut *write, &mut after);
                done.push(write);
                result?;
                if is_alone || self.db.conn.total_changes() >= full_at {
                    break;
                }

                // Writes that arrived in the meantime join this commit.
                if self.pending.is_empty() {
                    self.take_waiting(most.saturating_sub(done.len()));
                }
                if self.pending.is_empty() && done.len() < most {
                    self.wait_while_flushing();
                }
                if done.len() < most {
                    next = self.next_write();
                }
            }

            // The restore detector measures the store's progress partly by the rows of wakes (DB-23). Losing one in a
            // power cut would look like a restore, so a commit with wakes is always flushed.
            let needs_flush = after.wakes.len() > 0 || done.iter().any(|write| write.needs_flush());
            self.commit(&after, needs_flush)
        });

        if after.found_damage || result.as_ref().is_err_and(Error::is_damage) {
            self.shared.note_damage();
        }

        match result {
            Ok(()) => {
                self.note_disk_full(after.found_no_space || done.iter().any(|write| write.found_disk_full()));
                after.run(&self.shared.hub);
                if done.len() > 1 {
                    self.lone_commits = 0;
                }
                self.when_durable(move |flushed| {
                    for mut write in done {
                        if let Err(error) = &flushed {
                            write.fail(error);
                        }
                        answer(write);
                    }
                });
                self.restore_detector.after_commit(&self.db.conn, &self.shared);
            }
            Err(error) => {
                // If the transaction could not begin, the writes behind the first have waited for the lock as
                // long as it has, and fail with it.
                if let Some(first) = next {
                    done.push(first);
                    while done.len() < most
                        && let Some(write) = self.next_write()
                    {
                        done.push(write);
                    }
                }

                for write in &mut done {
                    write.fail(&error);
                }
                if done.iter().any(|write| write.found_disk_full()) || error.is_full() {
                    self.note_disk_full(true);
                }
                self.shared.is_failing.store(true, Relaxed);
                for write in done {
                    answer(write);
                }
            }
        }
    }

    /// Calls `then` when everything committed so far is as durable as
    /// [`Options::synchronous`](crate::Options::synchronous) asks.
    fn when_durable(&mut self, then: impl FnOnce(Result<(), Error>) + Send + 'static) {
        self.note_overlap();
        // A lone caller leaves the writer nothing else to do, so flushing on this thread saves two context switches.
        let is_lone = self.lone_commits >= LONE_COMMITS;
        self.lone_commits = self.lone_commits.saturating_add(1);

        match &self.flusher {
            Some(flusher) if is_lone => {
                let result = flusher.flush_here();
                // Look for overlap before answering. Afterwards, a waiting request could be the same caller's next one.
                self.note_overlap();
                then(result);
            }
            Some(flusher) => flusher.when_durable(then),
            // No flush is needed, so only check that the commits went to files that are still in place.
            None => then(self.shared.confirm_commits()),
        }
    }

    /// Resets `lone_commits` if the flusher is busy or a request is waiting. The next flushes then run on the
    /// flusher's thread, so that the writer can go on.
    fn note_overlap(&mut self) {
        let is_flushing = self.flusher.as_ref().is_some_and(Flusher::is_busy);
        if is_flushing || !self.pending.is_empty() || self.shared.writes.len() > 0 {
            self.lone_commits = 0;
        }
    }

    /// Waits for one more request while earlier commits are being flushed. To commit now would gain nothing:
    /// the commit would only wait for the disk.
    fn wait_while_flushing(&mut self) {
        if let Some(flusher) = &self.flusher
            && let Some(request) = self.shared.writes.pop_while(|| flusher.is_busy())
        {
            self.pending.push_back(request);
        }
    }

    /// Runs one write in its savepoint. An error means that the whole transaction was rolled back.
    fn run_write(&self, write: &mut dyn Write, after: &mut AfterCommit) -> Result<(), Error> {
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

    /// Begins a transaction, which `take_lock` gives the write lock.
    fn begin(
        &mut self,
        take_lock: impl FnOnce(&mut Pacer, &Connection) -> rusqlite::Result<()>,
    ) -> Result<(), Error> {
        if self.shared.options.read_only {
            return Err(Error::ReadOnly);
        }

        if let Some(until) = self.yields_until.take() {
            sleep(until.saturating_duration_since(Instant::now()));
        }

        self.shared.check_intact()?;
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
                self.contended_until = Some(Instant::now() + CONTENDED);
                self.shared.wants_long_log.store(false, Relaxed);
            }

            self.data_version = version;
            self.evidence.after_begin(conn, version);
            Ok(self.growth.check(conn, &self.shared)?)
        });
        begun.inspect_err(|_| roll_back(conn))
    }

    /// Commits, or rolls everything back if that fails.
    fn commit(&mut self, after: &AfterCommit, needs_flush: bool) -> Result<(), Error> {
        let conn = &self.db.conn;
        let committed = self.shared.check_files().and_then(|database_size| {
            let wake = after.wakes.write(conn, self.shared.origin)?;
            // The connection's commit hook turns a `COMMIT` into a rollback unless `allow_commit` has set `may_commit`.
            // That keeps a caller's closure from committing.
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

            // Taking a ticket requests a flush. That is needed only if one of these happened since the last request:
            // - Another connection has committed (`data_version`). Even a transaction that wrote nothing may have read
            //   that commit before it was flushed (DB-31).
            // - This connection has changed rows other than stamps (`other_changes`).
            // - This commit has added pages to the log (`logged`).
            let state = (self.data_version, self.db.stamper.other_changes(conn));
            if needs_flush && (self.last_commit.replace(state) != Some(state) || self.db.logged.load(Relaxed))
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
                if self.db.logged.swap(false, Relaxed) {
                    self.checkpoints.note_commit();
                }
            }
            Err(_) => {
                self.shared.counters.rollbacks.increment();
                roll_back(conn);
            }
        }

        // While other processes write too, the next `begin` first leaves the lock free for them.
        if let Some(until) = self.contended_until {
            let now = Instant::now();
            self.contended_until = Some(until).filter(|until| *until > now);
            self.yields_until = Some(now + YIELD);
        }
        committed
    }

    /// Logs when the disk becomes full, and when a commit shows that there is space again.
    fn note_disk_full(&mut self, full: bool) {
        self.shared.is_failing.store(full, Relaxed);
        let changes = self.db.stamper.other_changes(&self.db.conn);
        if full {
            if !self.disk_full {
                tracing::warn!(
                    path = %self.shared.location.path.display(),
                    "the disk or the database file is full; writes will fail until space is freed"
                );
            }
            self.disk_full = true;
            self.changes_when_full = changes;
        } else if self.disk_full && changes != self.changes_when_full {
            self.disk_full = false;
            tracing::info!(
                path = %self.shared.location.path.display(),
                "space is available again; writes have resumed"
            );
        }
    }

    /// Serves one held transaction from its begin to its end. All other writes wait.
    fn hold(&mut self, begin: BeginHeld) {
        let BeginHeld { calls, caller } = begin;
        if caller.is_closed() {
            return;
        }

        // From here on, closing the database ends this transaction too.
        if !self.shared.hold(&calls) {
            drop(caller.send(Err(Error::Closed)));
            return;
        }

        match self.begin(Pacer::begin) {
            Ok(()) => {
                drop(caller.send(Ok(())));
                let reason = self.serve_held(&calls);
                calls.end(reason);
            }
            Err(error) => drop(caller.send(Err(error))),
        }
        self.shared.release();
    }

    /// Runs the calls of a held transaction until it ends. Returns the error that later calls get, which is
    /// `Error::Closed` after a commit or a rollback.
    fn serve_held(&mut self, calls: &HeldCalls) -> Error {
        let idle = self.shared.options.idle_transaction;
        let mut after = AfterCommit {
            page_limit: self.growth.limit,
            ..AfterCommit::default()
        };

        let reason = loop {
            match calls.queue.pop_within(idle) {
                Popped::Item(HeldCall::Run(mut write)) => {
                    let result = self.run_write(&mut *write, &mut after);
                    if let Err(error) = &result {
                        write.fail(error);
                    }
                    if write.found_disk_full() {
                        self.note_disk_full(true);
                    }
                    answer(write);
                    if let Err(error) = result {
                        return error;
                    }
                }
                Popped::Item(HeldCall::Commit(caller)) => {
                    match self.commit(&after, true) {
                        Ok(()) => {
                            self.note_disk_full(false);
                            after.run(&self.shared.hub);
                            self.when_durable(move |flushed| drop(caller.send(flushed)));
                            self.restore_detector.after_commit(&self.db.conn, &self.shared);
                        }
                        Err(error) => {
                            if error.is_full() {
                                self.note_disk_full(true);
                            }
                            drop(caller.send(Err(error)));
                        }
                    }
                    return Error::Closed;
                }
                Popped::Item(HeldCall::Rollback(caller)) => {
                    self.undo_held();
                    drop(caller.send(Ok(())));
                    return Error::Closed;
                }
                Popped::TimedOut => break Error::IdleTransaction(idle),
                Popped::Closed => break Error::Closed,
            }
        };

        self.undo_held();
        reason
    }

    fn undo_held(&self) {
        self.shared.counters.rollbacks.increment();
        roll_back(&self.db.conn);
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
