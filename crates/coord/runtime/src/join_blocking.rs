//! Joined transactions of drivers that block: rusqlite and diesel.
//!
//! Effects are async, but such a connection must stay on its thread. So that thread polls the caller's async work itself.
//! The work leaves each statement in a slot and yields. The thread runs the statement, puts the result into the slot,
//! and polls the work again.

use std::{
    future::poll_fn,
    mem::take,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
};

use esker_db_api::block_on_with;

use crate::{BoxFuture, Effects, Error, ForeignError, ForeignTransaction, Store};

/// The text in the first column of a statement's first row, or `None` if there is no row or the value is null.
type StatementResult = Result<Option<String>, ForeignError>;

/// The content of the slot: nothing, a statement that waits to be run, or its result.
#[derive(Default)]
enum StatementState {
    #[default]
    None,
    Requested {
        sql: String,
        parameters: Vec<Option<String>>,
    },
    Answered(StatementResult),
}

/// Passes one statement at a time from the async work to the connection, and its result back.
#[derive(Clone)]
struct StatementSlot {
    /// The kind of database: `sqlite` or `postgres`.
    database: &'static str,
    statement: Arc<Mutex<StatementState>>,
}

impl StatementSlot {
    /// No code panics while it holds this lock, so the value behind a poisoned one is valid.
    fn lock(&self) -> MutexGuard<'_, StatementState> {
        self.statement.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the statement that waits, and returns whether there was one.
    fn serve(&self, run: &mut impl FnMut(&str, &[Option<&str>]) -> StatementResult) -> bool {
        let asked = take(&mut *self.lock());
        let StatementState::Requested { sql, parameters } = asked else {
            return false;
        };

        let parameters: Vec<Option<&str>> = parameters.iter().map(Option::as_deref).collect();
        let answer = run(&sql, &parameters);
        *self.lock() = StatementState::Answered(answer);
        true
    }
}

impl ForeignTransaction for StatementSlot {
    fn database(&self) -> &'static str {
        self.database
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, StatementResult> {
        *self.lock() = StatementState::Requested {
            sql: sql.to_owned(),
            parameters: parameters.iter().map(|text| text.map(str::to_owned)).collect(),
        };

        // No waker is needed, because the thread polls again after each statement that it has run.
        Box::pin(poll_fn(|_| {
            let mut statement = self.lock();
            match take(&mut *statement) {
                StatementState::Answered(answer) => Poll::Ready(answer),
                asked => {
                    *statement = asked;
                    Poll::Pending
                }
            }
        }))
    }
}

impl Store {
    /// Like [`join_foreign`](Self::join_foreign), but joins a transaction of a blocking driver.
    ///
    /// `work` runs on the current thread, which blocks until it finishes. `run` has the same contract as
    /// [`ForeignTransaction::run`].
    pub fn join_blocking<T, E: From<Error>>(
        &self,
        database: &'static str,
        mut run: impl FnMut(&str, &[Option<&str>]) -> Result<Option<String>, ForeignError>,
        work: impl AsyncFnOnce(&mut Effects<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let slot = StatementSlot {
            database,
            statement: Arc::default(),
        };
        let mut effects = self.join_foreign(slot.clone())?;
        // Whenever `work` is pending, the closure runs the statement that it has left in the slot.
        block_on_with(work(&mut effects), || slot.serve(&mut run))
    }
}
