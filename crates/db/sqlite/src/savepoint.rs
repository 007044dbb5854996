//! The savepoint in which the writer runs one write.
//!
//! Many writes share one transaction, so a failed write must undo only itself.

use std::{
    any::{Any, TypeId},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    rc::Rc,
};

use esker_db_api::Channel;
use rusqlite::Connection;

use crate::{
    Error,
    after_commit::{AfterCommit, AfterCommitLen},
    wakes::Listeners,
};

/// The savepoint of one write in the shared transaction.
///
/// Only the writer begins, commits and rolls back the transaction. A closure that does so itself, through
/// [`connection`](Self::connection), undoes the work of every write in the transaction, and all callers get
/// an error.
pub struct Savepoint<'c> {
    conn: &'c Connection,
    after: &'c mut AfterCommit,
}

impl<'c> Savepoint<'c> {
    pub(crate) fn new(conn: &'c Connection, after: &'c mut AfterCommit) -> Self {
        Self { conn, after }
    }

    /// The connection, for the caller's own statements. Prepare them with `prepare_cached`, and step them to
    /// their end.
    pub fn connection(&self) -> &Connection {
        self.conn
    }

    /// Tells the writer that a write was refused for lack of space, even if its closure hides the error.
    pub(crate) fn note_no_space(&mut self) {
        self.after.found_no_space = true;
    }

    /// The most pages that the database file may have, or `None` if it has no limit now.
    pub(crate) fn page_limit(&self) -> Option<u32> {
        self.after.page_limit
    }

    /// Runs `work` in a nested savepoint. An error or a panic undoes the work of this savepoint only; the
    /// panic then continues.
    ///
    /// Returns [`Error::RolledBack`] when SQLite rolled back the whole transaction in the meantime. The
    /// closure may continue after that, but nothing that it writes is kept.
    pub fn savepoint<T, E: From<Error> + 'static>(
        &mut self,
        work: impl FnOnce(&mut Savepoint<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        if self.conn.is_autocommit() {
            return Err(Error::RolledBack.into());
        }

        execute(self.conn, "SAVEPOINT esker").map_err(Error::from)?;
        let before = self.after.len();
        let mut nested = Savepoint {
            conn: self.conn,
            after: &mut *self.after,
        };
        match catch_unwind(AssertUnwindSafe(|| work(&mut nested))) {
            // Autocommit mode means that no transaction is open: SQLite has rolled it back during `work`.
            Ok(Ok(_)) if self.conn.is_autocommit() => {
                self.undo(before);
                Err(Error::RolledBack.into())
            }
            Ok(Ok(value)) => match execute(self.conn, "RELEASE esker") {
                Ok(()) => Ok(value),
                Err(error) => {
                    self.undo(before);
                    Err(Error::from(error).into())
                }
            },
            Ok(Err(error)) => {
                // Tell the writer about a corrupt file. That is visible only if `E` is this crate's `Error`.
                let found = (&error as &dyn Any).downcast_ref::<Error>();
                self.after.found_damage |= found.is_some_and(Error::is_damage);
                self.undo(before);
                Err(error)
            }
            Err(panic) => {
                self.undo(before);
                resume_unwind(panic)
            }
        }
    }

    /// The value of this type that all writes of the transaction share, on one connection. The first to ask
    /// gets the default. It is dropped when the transaction ends; a savepoint that is rolled back leaves it
    /// as it is.
    pub fn shared<T: Default + 'static>(&mut self) -> Rc<T> {
        let value = self.after.shared.entry(TypeId::of::<T>());
        let value = value.or_insert_with(|| Rc::new(T::default()));
        Rc::clone(value).downcast().expect("the key is the type")
    }

    /// Adds an after-commit hook. Hooks run on the writer thread, in commit order, before the caller is
    /// answered. A savepoint that is rolled back drops its hooks.
    ///
    /// A hook delays every other write, so it should only send, wake or count. A panic in it is logged and
    /// has no other effect.
    pub fn after_commit(&mut self, hook: impl FnOnce() + Send + 'static) {
        self.after.hooks.push(Box::new(hook));
    }

    /// Wakes the channel's listeners in every process after the commit (CW-01, CW-05). This process's
    /// listeners are woken at once, before the commit is flushed. A commit wakes each channel once. A
    /// savepoint that is rolled back wakes nobody.
    pub fn wake(&mut self, channel: &Channel) {
        self.after.wakes.push(channel, Listeners::All);
    }

    /// Wakes the channel's listeners in other processes, as [`wake`](Self::wake) does. The listeners of this
    /// `Database` are not woken.
    pub fn wake_others(&mut self, channel: &Channel) {
        self.after.wakes.push(channel, Listeners::Others);
    }

    /// Undoes the innermost savepoint. If the rollback fails, this rolls back the whole transaction, so that no partial
    /// write stays.
    fn undo(&mut self, before: AfterCommitLen) {
        self.after.truncate(before);
        if self.conn.is_autocommit() {
            return;
        }

        let undone =
            execute(self.conn, "ROLLBACK TO esker").and_then(|()| execute(self.conn, "RELEASE esker"));
        if let Err(error) = undone {
            tracing::error!(%error, "a savepoint could not be rolled back; the whole transaction is rolled back");
            roll_back(self.conn);
        }
    }
}

/// Runs one statement that has neither parameters nor rows.
pub(crate) fn execute(conn: &Connection, sql: &str) -> rusqlite::Result<()> {
    conn.prepare_cached(sql)?.execute([]).map(drop)
}

pub(crate) fn data_version(conn: &Connection) -> rusqlite::Result<i64> {
    conn.prepare_cached("PRAGMA data_version")?
        .query_one([], |row| row.get(0))
}

/// Rewrites the database's header with the same content. This is a minimal write that still reaches the log.
pub(crate) fn write_header(conn: &Connection) -> rusqlite::Result<()> {
    let version: i32 = conn.query_row("PRAGMA user_version", [], |row| row.get(0))?;
    conn.pragma_update(None, "user_version", version)
}

/// Rolls back the transaction, if one is open. SQLite ends it even where this reports an error.
pub(crate) fn roll_back(conn: &Connection) {
    if !conn.is_autocommit()
        && let Err(error) = execute(conn, "ROLLBACK")
    {
        tracing::error!(%error, "the rollback reported an error");
    }
}
