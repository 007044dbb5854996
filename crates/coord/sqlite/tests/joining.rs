//! The suite for all engines, in transactions of an application that has the file open by itself (CJ-01, CJ-02).
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use esker_coord_runtime::{BoxFuture, Clock, ForeignError, ForeignTransaction, Store};
use esker_coord_sqlite::{
    Settings, SqliteEngine,
    rusqlite::{self, Connection, OptionalExtension, params_from_iter},
};
use esker_coord_suite::{
    Engine,
    joining::{AppTransaction, Joining},
};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

/// The application's idle connections. A new one costs much more than a transaction.
type Pool = Arc<Mutex<Vec<Connection>>>;

/// A transaction on a connection of its own, which begins without the write lock, as those of most drivers do. Waits for the lock
/// do not block the test's other tasks.
struct Own(Option<Connection>, Pool);

impl Own {
    async fn begin(path: PathBuf, pool: Pool) -> Result<Self, ForeignError> {
        let idle = pool.lock().unwrap().pop();
        let opened = idle.map_or_else(|| Connection::open(path), Ok).map_err(foreign)?;
        opened.busy_timeout(Duration::from_mins(1)).map_err(foreign)?;
        let mut own = Self(Some(opened), pool);
        own.call(|conn| conn.execute_batch("BEGIN")).await?;
        Ok(own)
    }

    async fn call<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, ForeignError> {
        let conn = self.0.take().unwrap();
        let (conn, done) = spawn_blocking(|| {
            let done = work(&conn);
            (conn, done)
        })
        .await
        .unwrap();
        self.0 = Some(conn);
        done.map_err(foreign)
    }
}

fn foreign(error: rusqlite::Error) -> ForeignError {
    let code = error.sqlite_error().map(|error| error.extended_code.to_string());
    ForeignError {
        source: error.into(),
        code,
    }
}

impl ForeignTransaction for Own {
    fn database(&self) -> &'static str {
        "sqlite"
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, Result<Option<String>, ForeignError>> {
        let sql = sql.to_owned();
        let parameters: Vec<Option<String>> = parameters.iter().map(|text| text.map(str::to_owned)).collect();
        Box::pin(self.call(move |conn| {
            let mut statement = conn.prepare_cached(&sql)?;
            let row = statement.query_row(params_from_iter(parameters), |row| row.get(0));
            Ok(row.optional()?.flatten())
        }))
    }
}

impl AppTransaction for Own {
    fn end(mut self: Box<Self>, commit: bool) -> BoxFuture<'static, Result<(), ForeignError>> {
        let end = if commit { "COMMIT" } else { "ROLLBACK" };
        Box::pin(async move {
            self.call(move |conn| conn.execute_batch(end)).await?;
            self.1.lock().unwrap().extend(self.0.take());
            Ok(())
        })
    }
}

struct InTheirs {
    folder: TempDir,
    clock: Clock,
    store: Store,
}

fn open(folder: &TempDir, clock: &Clock) -> Store {
    let path = folder.path().join("coord.db");
    let settings = Settings {
        clock: clock.clone(),
        ..Settings::default()
    };
    let engine = SqliteEngine::open(&path, settings).unwrap();
    let pool = Pool::default();
    Joining::new(engine, move || {
        let begun = Own::begin(path.clone(), pool.clone());
        Box::pin(async move {
            let transaction: Box<dyn AppTransaction> = Box::new(begun.await?);
            Ok(transaction)
        })
    })
    .store()
}

impl Engine for InTheirs {
    const WRITERS_WAIT: bool = true;

    async fn open(clock: Clock) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder, &clock);
        Self { folder, clock, store }
    }

    fn store(&self) -> Store {
        self.store.clone()
    }

    async fn open_again(&self) -> Store {
        open(&self.folder, &self.clock)
    }

    async fn reopen(self) -> Self {
        let store = open(&self.folder, &self.clock);
        Self { store, ..self }
    }
}

esker_coord_suite::suite!(InTheirs, slow);
