//! River, with a fetch cooldown of a millisecond instead of 100, as its documentation advises for more throughput.

use std::time::Duration;

use harness::{INSERT_ORDER, JobLibrary, ORDERS, Result, Target, Value};
use riverqueue::{
    BoxError, Client, Job, JobArgs, QueueConfig, WorkContext, WorkOutcome, Workers,
    database::{begin_postgres, begin_sqlite_write},
    migrate::{PostgresMigrator, SqliteMigrator},
    sqlx::{
        self, PgPool, SqlitePool,
        postgres::PgPoolOptions,
        sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions, SqliteSynchronous},
    },
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, JobArgs, Serialize)]
#[river(kind = "mail")]
struct Mail {
    mail: Value,
}

#[derive(Clone)]
struct River {
    client: Client,
    pool: Pool,
}

#[derive(Clone)]
enum Pool {
    Postgres(PgPool),
    Sqlite(SqlitePool),
}

impl Pool {
    fn client(&self, workers: usize) -> Result<Client> {
        let builder = match self {
            Pool::Postgres(pool) => Client::builder(pool.clone()),
            Pool::Sqlite(pool) => Client::builder(pool.clone()),
        };
        let mut handlers = Workers::new();
        handlers.add_fn(async |_: WorkContext, job: Job<Mail>| {
            harness::handled(&job.args.mail);
            Ok::<_, BoxError>(WorkOutcome::Complete)
        })?;
        Ok(builder
            .workers(handlers)
            .fetch_cooldown(Duration::from_millis(1))
            .queue("default", QueueConfig::new(workers))
            .build()?)
    }
}

impl JobLibrary for River {
    async fn open(target: Target) -> Result<Self> {
        let pool = if target.is_postgres() {
            let pool = PgPoolOptions::new()
                .max_connections(16)
                .connect(&target.store)
                .await?;
            PostgresMigrator::new(pool.clone()).migrate_up().await?;
            sqlx::query(ORDERS).execute(&pool).await?;
            Pool::Postgres(pool)
        } else {
            let options = SqliteConnectOptions::new()
                .filename(&target.store)
                .create_if_missing(true)
                .journal_mode(SqliteJournalMode::Wal)
                .synchronous(SqliteSynchronous::Full)
                .busy_timeout(Duration::from_secs(5));
            let pool = SqlitePoolOptions::new()
                .max_connections(5)
                .connect_with(options)
                .await?;
            SqliteMigrator::new(pool.clone()).migrate_up().await?;
            sqlx::query(ORDERS).execute(&pool).await?;
            Pool::Sqlite(pool)
        };
        Ok(Self {
            client: pool.client(1)?,
            pool,
        })
    }

    async fn enqueue(&self, mail: Value) -> Result<()> {
        self.client.insert(Mail { mail }).await?;
        Ok(())
    }

    async fn order(&self, mail: Value) -> Result<()> {
        match &self.pool {
            Pool::Postgres(pool) => {
                let mut transaction = begin_postgres(pool).await?;
                sqlx::query(INSERT_ORDER).execute(&mut *transaction).await?;
                self.client.insert(Mail { mail }).tx(&mut transaction).await?;
                transaction.commit().await?;
            }
            Pool::Sqlite(pool) => {
                let mut transaction = begin_sqlite_write(pool).await?;
                sqlx::query(INSERT_ORDER).execute(&mut *transaction).await?;
                self.client.insert(Mail { mail }).tx(&mut transaction).await?;
                transaction.commit().await?;
            }
        }
        Ok(())
    }

    async fn fill(&self, payloads: Vec<Value>) -> Result<()> {
        self.client
            .insert_many(payloads.into_iter().map(|mail| Mail { mail }))
            .await?;
        Ok(())
    }

    async fn work(&self, workers: usize) -> Result<()> {
        self.pool.client(workers)?.start()?.wait().await?;
        Ok(())
    }

    fn unfinished(&self) -> &'static str {
        "SELECT count(*) FROM river_job WHERE state <> 'completed'"
    }

    async fn count(&self, query: &'static str) -> Result<i64> {
        Ok(match &self.pool {
            Pool::Postgres(pool) => sqlx::query_scalar(query).fetch_one(pool).await?,
            Pool::Sqlite(pool) => sqlx::query_scalar(query).fetch_one(pool).await?,
        })
    }
}

fn main() -> Result<()> {
    harness::run_library::<River>()
}
