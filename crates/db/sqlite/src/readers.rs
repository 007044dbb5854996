//! The readers: connections for reading, and the threads that use them. Each read runs in a read transaction
//! and under a time budget.
//!
//! A read usually waits in the queue `Shared::reads` for a reader thread, but can also run on the caller's own thread.
//! Either thread borrows a connection from the pool for that one read.

use std::{
    mem::take,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use esker_db_api::panic_message;
use rusqlite::Connection;

use crate::{
    Error, Options, Snapshot,
    connection::set_cache,
    read::Read,
    savepoint::{execute, roll_back},
    shared::Shared,
    snapshot::Deadline,
};

/// The steps of SQLite's virtual machine between two checks of the deadline: some tens of microseconds.
const DEADLINE_CHECK_STEPS: i32 = 1000;

/// The time between a reader's checks that no file was replaced. The writer checks at each commit.
const FILE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The pool of idle readers. The one returned last is used first, because its page cache is warm.
#[derive(Default)]
pub(crate) struct Readers {
    idle: Mutex<Vec<Reader>>,
    /// Signalled when a reader is added to `idle`.
    returned: Condvar,
    /// The number of threads that wait for `returned`. It changes only while `idle` is locked.
    waiting: AtomicUsize,
}

/// A connection for reads. One thread uses it at a time.
pub(crate) struct Reader {
    conn: Connection,
    /// Shared with SQLite's progress handler, which interrupts a statement once the deadline has passed.
    deadline: Arc<Deadline>,
    /// When this reader last checked that the store's files were not replaced or removed.
    file_checked: Option<Instant>,
}

impl Readers {
    /// Adds a new reader, or one that was in use.
    pub(crate) fn add(&self, reader: Reader) {
        self.lock().push(reader);
        // A notification is a system call, even if nobody waits.
        if self.waiting.load(Relaxed) > 0 {
            self.returned.notify_one();
        }
    }

    /// Blocks until at least `count` readers are idle, and returns the locked pool.
    fn wait_for_idle(&self, count: usize) -> MutexGuard<'_, Vec<Reader>> {
        let idle = self.lock();
        self.waiting.fetch_add(1, Relaxed);
        let idle = self.returned.wait_while(idle, |idle| idle.len() < count);
        self.waiting.fetch_sub(1, Relaxed);
        idle.unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs reads on this thread until the queue is closed and empty.
    pub(crate) fn run_queue(&self, shared: &Shared) {
        while let Some(read) = shared.reads.pop() {
            let reader = self.wait_for_idle(1).pop();
            self.run(reader.expect("one came back"), shared, read);
        }
    }

    /// Runs a read on this thread if a reader is idle and no read waits for one. Otherwise it gives the read
    /// back.
    pub(crate) fn run_here(&self, shared: &Shared, read: Box<dyn Read>) -> Result<(), Box<dyn Read>> {
        let mut idle = self.lock();
        if shared.reads.len() > 0 || shared.reads.is_closed() {
            return Err(read);
        }

        let Some(reader) = idle.pop() else {
            return Err(read);
        };
        drop(idle);
        self.run(reader, shared, read);
        Ok(())
    }

    /// Waits until this many readers are idle, and closes them.
    pub(crate) fn close(&self, count: usize) {
        let all = take(&mut *self.wait_for_idle(count));
        drop(all);
    }

    /// Runs a read, returns the reader to the pool, and sends the result to the caller.
    fn run(&self, mut reader: Reader, shared: &Shared, mut read: Box<dyn Read>) {
        // `Read::run` catches a panic of the closure. The two guards below catch a panic in the `Drop` of a caller's
        // value.
        let done = catch_unwind(AssertUnwindSafe(|| reader.run(shared, &mut *read)));
        self.add(reader);
        let answered = catch_unwind(AssertUnwindSafe(|| read.answer()));
        for panic in [done, answered].into_iter().filter_map(Result::err) {
            tracing::error!(
                panic = panic_message(&*panic),
                "dropping the result of a read panicked"
            );
        }
    }

    /// No code panics while it holds this lock, so the value behind a poisoned one is valid.
    fn lock(&self) -> MutexGuard<'_, Vec<Reader>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reader {
    pub(crate) fn new(mut conn: Connection, options: &Options) -> Result<Self, Error> {
        set_cache(&conn, options.reader_cache)?;
        let deadline = Arc::new(Deadline::new());
        let checked = deadline.clone();
        conn.progress_handler(DEADLINE_CHECK_STEPS, Some(move || checked.has_passed()))?;
        Ok(Self {
            conn,
            deadline,
            file_checked: None,
        })
    }

    fn run(&mut self, shared: &Shared, read: &mut dyn Read) {
        if !read.is_wanted() {
            shared.counters.reads_skipped.increment();
            return;
        }
        if let Err(error) = self.read(shared, read) {
            read.fail(error);
        }
    }

    /// Runs the closure in a read transaction. An error from this function replaces the closure's result.
    fn read(&mut self, shared: &Shared, read: &mut dyn Read) -> Result<(), Error> {
        let started = Instant::now();
        let budget = read.budget();
        self.check_file(shared, started)?;

        execute(&self.conn, "BEGIN")?;
        let counters = &shared.counters;
        counters.reads.increment();

        self.deadline.set(started, budget);
        let failed = read.run(&mut Snapshot::new(&self.conn, &self.deadline, budget));
        let over_budget = self.deadline.clear();
        roll_back(&self.conn);

        // The closure may have turned SQLite's interruption into an error of its own.
        if failed && over_budget {
            counters.reads_over_budget.increment();
            return Err(Error::OverBudget(budget));
        }
        Ok(())
    }

    /// Fails if the database has stopped after a fault, such as a replaced file. At most once per
    /// `FILE_CHECK_INTERVAL`, it also checks the files on disk.
    fn check_file(&mut self, shared: &Shared, now: Instant) -> Result<(), Error> {
        let due = self
            .file_checked
            .is_none_or(|checked| now.duration_since(checked) >= FILE_CHECK_INTERVAL);
        if due {
            self.file_checked = Some(now);
            return shared.check_files().map(drop);
        }
        shared.check_no_fault()
    }
}
