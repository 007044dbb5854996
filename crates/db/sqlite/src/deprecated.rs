//! Older forms of the API. Each forwards to the form that replaces it (REL-01).

use rusqlite::Connection;

use crate::{Savepoint, Snapshot};

impl Savepoint<'_> {
    /// The connection, for the caller's own statements.
    #[deprecated(note = "renamed to `connection`")]
    pub fn sql(&self) -> &Connection {
        self.connection()
    }
}

impl Snapshot<'_> {
    /// The connection, for the caller's own statements.
    #[deprecated(note = "renamed to `connection`")]
    pub fn sql(&self) -> &Connection {
        self.connection()
    }
}
