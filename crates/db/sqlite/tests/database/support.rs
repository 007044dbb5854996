//! Helpers of the tests: a file in a temporary folder, and threads that can be blocked.

use std::{
    future::Future,
    path::{Path, PathBuf},
    pin::Pin,
    sync::mpsc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use esker_db_sqlite::{Database, Error, Options, Savepoint, Schema, rusqlite::Connection};
use tempfile::TempDir;

pub(crate) const NOTES: Schema = Schema::new(
    "notes",
    "CREATE TABLE note (n INTEGER PRIMARY KEY, body BLOB) STRICT;
         CREATE TABLE parent (n INTEGER PRIMARY KEY) STRICT;
         CREATE TABLE child (n INTEGER REFERENCES parent DEFERRABLE INITIALLY DEFERRED) STRICT",
);

/// A time budget that no read of a test needs.
pub(crate) const MINUTE: Duration = Duration::from_mins(1);

pub(crate) struct Fixture {
    pub(crate) folder: TempDir,
    pub(crate) db: Database,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::with(Options::default())
    }

    pub(crate) fn with(options: Options) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let db = Database::open(&folder.path().join("notes.db"), options, &[NOTES]).unwrap();
        Self { folder, db }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.folder.path().join("notes.db")
    }

    /// The size of the log. Unlike the database file, the log may be opened.
    pub(crate) fn wal_bytes(&self) -> u64 {
        std::fs::metadata(self.folder.path().join("notes.db-wal")).map_or(0, |found| found.len())
    }

    /// The notes, read by another connection.
    pub(crate) fn notes(&self) -> Vec<i64> {
        notes(&self.path())
    }

    /// Blocks the writer inside a write until the gate is opened.
    pub(crate) async fn block_writer(&self) -> Gate {
        self.block(|db, wait| async move { db.write(|_| wait()).await })
            .await
    }

    /// Blocks a reader inside a read until the gate is opened.
    pub(crate) async fn block_reader(&self) -> Gate {
        self.block(|db, wait| async move { db.read(MINUTE, |_| wait()).await })
            .await
    }

    /// Blocks the thread of a `call` that waits.
    async fn block<F>(&self, call: impl FnOnce(Database, Wait) -> F) -> Gate
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let (open, opened) = mpsc::channel::<()>();
        let (enter, entered) = tokio::sync::oneshot::channel();
        let wait = Box::new(move || {
            enter.send(()).unwrap();
            opened.recv().unwrap();
            Ok(())
        });
        let inside = started(self.db.clone(), |db| call(db, wait));
        entered.await.unwrap();
        Gate { open, inside }
    }
}

pub(crate) type Started<T> = Pin<Box<dyn Future<Output = T> + Send>>;

type Wait = Box<dyn FnOnce() -> Result<(), Error> + Send>;

pub(crate) struct Gate {
    open: mpsc::Sender<()>,
    inside: Started<Result<(), Error>>,
}

impl Gate {
    pub(crate) async fn open(self) -> Result<(), Error> {
        self.open.send(()).unwrap();
        self.inside.await
    }
}

/// Starts a call and runs it until it waits, so that its work is submitted.
pub(crate) fn started<F>(db: Database, call: impl FnOnce(Database) -> F) -> Started<F::Output>
where
    F: Future + Send + 'static,
{
    let mut future = Box::pin(call(db));
    assert!(poll(future.as_mut()).is_pending());
    future
}

pub(crate) fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// Submits the insertion of one note.
pub(crate) fn submit_note(db: &Database, n: i64) -> Started<Result<(), Error>> {
    submit(db, move |tx| note(tx, n))
}

pub(crate) fn submit<T: Send + 'static>(
    db: &Database,
    work: impl FnOnce(&mut Savepoint<'_>) -> Result<T, Error> + Send + 'static,
) -> Started<Result<T, Error>> {
    started(db.clone(), |db| async move { db.write(work).await })
}

pub(crate) fn note(tx: &Savepoint<'_>, n: i64) -> Result<(), Error> {
    tx.connection()
        .prepare_cached("INSERT INTO note (n) VALUES (?1)")?
        .execute([n])?;
    Ok(())
}

pub(crate) async fn write_note(db: &Database, n: i64) -> Result<(), Error> {
    db.write(move |tx| note(tx, n)).await
}

pub(crate) fn notes(path: &Path) -> Vec<i64> {
    let conn = Connection::open(path).unwrap();
    let mut all = conn.prepare("SELECT n FROM note ORDER BY n").unwrap();
    all.query_map([], |row| row.get(0))
        .unwrap()
        .collect::<Result<_, _>>()
        .unwrap()
}
