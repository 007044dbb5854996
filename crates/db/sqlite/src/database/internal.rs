//! The calls on a handle that only Esker's own crates use. They are not methods, because applications see [`Database`].

use std::time::Duration;

use super::{Database, ROW_READ_BUDGET};
use crate::{
    Error, Savepoint, Snapshot, integrity,
    read::read,
    requests::Request,
    write::{CommitMode, new_write},
};

/// Reads a few rows on this thread. Returns `None` instead of waiting if no reader is free.
pub fn try_read<T: Send + 'static>(
    database: &Database,
    work: impl FnOnce(&mut Snapshot<'_>) -> Result<T, Error> + Send + 'static,
) -> Option<Result<T, Error>> {
    database.handle.check_process().ok()?;
    let shared = database.shared();
    let (read, mut answer) = read(ROW_READ_BUDGET, work);
    shared.readers.run_here(shared, read).ok()?;
    answer.try_recv().ok()
}

/// Returns `true` if writes are waiting for a held transaction or for another process.
pub fn is_writer_blocked(database: &Database) -> bool {
    database.shared().is_writer_blocked()
}

/// Fails if this read-only handle's file lacks its write-ahead log, so that opening it for writing would fail (DB-62).
pub fn ensure_log_present(database: &Database) -> Result<(), Error> {
    let shared = database.shared();
    if shared.location.lacks_log && !shared.options.accept_missing_log {
        return Err(Error::MissingLog(shared.location.path.clone()));
    }
    Ok(())
}

/// The first problem in the structure of the file's tables and indexes, if it has one.
pub async fn find_damage(database: &Database) -> Result<Option<String>, Error> {
    let check = |snapshot: &mut Snapshot<'_>| Ok(integrity::check_tables(snapshot.connection())?);
    database.read(Duration::MAX, check).await
}

/// Like [`Database::write`], but in a transaction of its own, and therefore without a savepoint.
///
/// Use it for a write with many statements. Within a savepoint, SQLite keeps the changed pages in a linked
/// list, and walks that list after each statement that has a trigger. That takes quadratic time.
pub async fn write_alone<T, E, F>(database: &Database, work: F) -> Result<T, E>
where
    F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    let (write, answer) = new_write(work, CommitMode::Alone);
    database.handle.submit(Request::Write(write)).await?;
    answer.await.unwrap_or_else(|_| Err(Error::Lost.into()))
}

/// Like [`Database::write`], but causes no flush unless it wakes a channel. A power cut can undo it until the next
/// flush or checkpoint.
pub async fn write_unflushed<T, E, F>(database: &Database, work: F) -> Result<T, E>
where
    F: FnOnce(&mut Savepoint<'_>) -> Result<T, E> + Send + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    let (write, answer) = new_write(work, CommitMode::Unflushed);
    database.handle.submit(Request::Write(write)).await?;
    answer.await.unwrap_or_else(|_| Err(Error::Lost.into()))
}
