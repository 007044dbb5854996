//! Older forms of the API. Each forwards to the form that replaces it (REL-01).

use esker_db_postgres::{Stats, WakeMode};

use crate::PostgresEngine;

impl PostgresEngine {
    /// The counters of the database handle.
    #[deprecated(note = "use `database().stats()`")]
    pub fn stats(&self) -> Stats {
        self.database().stats()
    }

    /// The payload of this engine's own wakes.
    #[deprecated(note = "use `database().origin()`")]
    pub fn number(&self) -> &str {
        self.database().origin()
    }

    /// How wakes from other processes arrive (CW-08).
    #[deprecated(note = "use `database().wake_mode()`")]
    pub fn wake_mode(&self) -> WakeMode {
        self.database().wake_mode()
    }
}
