//! The contract in transactions of an application that uses tokio-postgres by itself (CJ-01, CJ-02).

use std::sync::{Arc, Mutex};

use esker_coord::postgres::Join as _;
use esker_coord_postgres::PostgresEngine;
use esker_coord_runtime::{
    BoxFuture, Clock, EngineEffects, ForeignError, ForeignTransaction, Store, TransactionEngine as _,
};
use esker_coord_suite::joining::{self, AppTransaction, EveryCall, Joining};
use tokio_postgres::{Client, Transaction, types::Type};

use crate::{contract::options, support::Database};

/// The application's idle connections. A new one costs much more than a transaction.
type Pool = Arc<Mutex<Vec<Client>>>;

/// A transaction on a connection of its own.
struct Own(Client, Pool);

impl Own {
    async fn begin(database: Arc<Database>, pool: Pool) -> Result<Self, ForeignError> {
        let idle = pool.lock().unwrap().pop();
        // The test may have cut it.
        if let Some(client) = idle
            && client.batch_execute("BEGIN").await.is_ok()
        {
            return Ok(Self(client, pool));
        }
        let client = database.client().await;
        client.batch_execute("BEGIN").await.map_err(foreign)?;
        Ok(Self(client, pool))
    }
}

fn foreign(error: tokio_postgres::Error) -> ForeignError {
    ForeignError {
        code: error.code().map(|state| state.code().to_owned()),
        source: error.into(),
    }
}

impl ForeignTransaction for Own {
    fn database(&self) -> &'static str {
        "postgres"
    }

    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, Result<Option<String>, ForeignError>> {
        Box::pin(async move {
            let typed: Vec<_> = parameters.iter().map(|text| (text as _, Type::TEXT)).collect();
            let rows = self.0.query_typed(sql, &typed).await.map_err(foreign)?;
            Ok(rows.first().and_then(|row| row.get(0)))
        })
    }
}

impl AppTransaction for Own {
    fn end(self: Box<Self>, commit: bool) -> BoxFuture<'static, Result<(), ForeignError>> {
        let end = if commit { "COMMIT" } else { "ROLLBACK" };
        Box::pin(async move {
            let Self(client, pool) = *self;
            client.batch_execute(end).await.map_err(foreign)?;
            pool.lock().unwrap().push(client);
            Ok(())
        })
    }
}

/// The function that makes the effects of a transaction.
pub(crate) type Join = fn(
    &Arc<PostgresEngine>,
    Box<dyn ForeignTransaction>,
) -> esker_coord_runtime::Result<Box<dyn EngineEffects>>;

pub(crate) struct InTheirs {
    database: Arc<Database>,
    clock: Clock,
    join: Join,
    store: Store,
}

impl InTheirs {
    pub(crate) async fn on(database: Arc<Database>, clock: Clock, join: Join) -> Self {
        let store = open(&database, &clock, join).await;
        Self {
            database,
            clock,
            join,
            store,
        }
    }
}

async fn open(database: &Arc<Database>, clock: &Clock, join: Join) -> Store {
    let engine = PostgresEngine::open(&database.url(), options(clock))
        .await
        .unwrap();
    let database = database.clone();
    let pool = Pool::default();
    let begin = move || -> BoxFuture<'static, _> {
        let begun = Own::begin(database.clone(), pool.clone());
        Box::pin(async move {
            let transaction: Box<dyn AppTransaction> = Box::new(begun.await?);
            Ok(transaction)
        })
    };
    Joining::new(engine, begin).join_with(join).store()
}

impl esker_coord_suite::Engine for InTheirs {
    const WRITERS_WAIT: bool = false;
    const PAYLOAD_LIMIT: Option<usize> = Some(7999);

    async fn open(clock: Clock) -> Self {
        Self::on(Arc::new(Database::with_tables()), clock, |engine, transaction| {
            engine.join(transaction)
        })
        .await
    }

    fn store(&self) -> Store {
        self.store.clone()
    }

    async fn open_again(&self) -> Store {
        open(&self.database, &self.clock, self.join).await
    }

    async fn reopen(self) -> Self {
        Self::on(self.database, self.clock, self.join).await
    }

    async fn cut_connections(&self) -> bool {
        self.database.cut_connections().await;
        true
    }
}

esker_coord_suite::suite!(InTheirs, postgres, slow);

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_01_effects_commit_with_a_transaction_of_tokio_postgres() {
    let database = Database::with_tables();
    let store = database.open().await;
    let mut client = database.client().await;
    let calls = EveryCall::on(&store).await.unwrap();
    for commit in [false, true] {
        let mut transaction = client.transaction().await.unwrap();
        calls
            .run(&mut store.join(&mut transaction).unwrap())
            .await
            .unwrap();
        if commit {
            transaction.commit().await
        } else {
            transaction.rollback().await
        }
        .unwrap();
        calls.check(commit).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_02_a_savepoint_undoes_its_effects_alone() {
    let database = Database::with_tables();
    let store = database.open().await;
    let publish = async |transaction: &mut Transaction<'_>, text: &str| {
        let mut effects = store.join(transaction).unwrap();
        effects.enqueue("q", text).await.unwrap();
        effects.publish_at_commit("s", text).await.unwrap();
        effects.publish("s", text).await.unwrap()
    };
    let mut client = database.client().await;
    let mut transaction = client.transaction().await.unwrap();
    assert_eq!(publish(&mut transaction, "before").await, 2);
    let mut savepoint = transaction.savepoint("part").await.unwrap();
    assert_eq!(publish(&mut savepoint, "undone").await, 4);
    savepoint.rollback().await.unwrap();
    assert_eq!(publish(&mut transaction, "after").await, 4);
    transaction.commit().await.unwrap();
    joining::check_savepoint(&store).await.unwrap();
}
