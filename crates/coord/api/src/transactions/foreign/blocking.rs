//! Joined transactions of drivers that block: rusqlite and diesel.
//!
//! Their connections must stay on one thread, and effects are async. So the statements come to the thread that has the
//! connection, which runs the work that asks for them.

use std::{
    future::poll_fn,
    mem::take,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
};

use esker_db_api::block_on_with;

use super::{ForeignError, ForeignTransaction};
use crate::{BoxFuture, Effects, Error, Store};

type Answer = Result<Option<String>, ForeignError>;

#[derive(Default)]
enum Statement {
    #[default]
    None,
    Asked {
        sql: String,
        parameters: Vec<Option<String>>,
    },
    Answered(Answer),
}

/// The place where a statement waits for the connection's thread, and then its answer for the work.
#[derive(Clone)]
struct Counter {
    database: &'static str,
    statement: Arc<Mutex<Statement>>,
}

impl Counter {
    /// No code panics while it holds this lock, so the value behind a poisoned one is valid.
    fn lock(&self) -> MutexGuard<'_, Statement> {
        self.statement.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the statement that waits, if there is one.
    fn serve(&self, run: &mut impl FnMut(&str, &[Option<&str>]) -> Answer) -> bool {
        let asked = take(&mut *self.lock());
        let Statement::Asked { sql, parameters } = asked else {
            return false;
        };
        let parameters: Vec<Option<&str>> = parameters.iter().map(Option::as_deref).collect();
        let answer = run(&sql, &parameters);
        *self.lock() = Statement::Answered(answer);
        true
    }
}

impl ForeignTransaction for Counter {
    fn database(&self) -> &'static str {
        self.database
    }

    fn run<'a>(&'a mut self, sql: &'a str, parameters: &'a [Option<&'a str>]) -> BoxFuture<'a, Answer> {
        *self.lock() = Statement::Asked {
            sql: sql.to_owned(),
            parameters: parameters.iter().map(|text| text.map(str::to_owned)).collect(),
        };
        Box::pin(poll_fn(|_| {
            let mut statement = self.lock();
            match take(&mut *statement) {
                Statement::Answered(answer) => Poll::Ready(answer),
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
        let counter = Counter {
            database,
            statement: Arc::default(),
        };
        let mut effects = self.join_foreign(counter.clone())?;
        block_on_with(work(&mut effects), || counter.serve(&mut run))
    }
}
