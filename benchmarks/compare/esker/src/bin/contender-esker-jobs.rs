//! Esker as a job library: its workers run the handlers, and its jobs commit with the application's rows, which go through sqlx.

use esker_coord::{CancellationToken, Payload, Queue, QueueOptions, Store, WorkOptions};
use esker_coord_sqlx::Join;
use harness::{INSERT_ORDER, JobLibrary, ORDERS, Result, Target, Value};
use sqlx::{
    PgPool, SqlitePool,
    postgres::PgPoolOptions,
    sqlite::{SqliteConnectOptions, SqlitePoolOptions},
};

#[derive(Clone)]
struct Esker {
    store: Store,
    queue: Queue,
    application: Application,
}

#[derive(Clone)]
enum Application {
    Postgres(PgPool),
    Sqlite(SqlitePool),
}

impl JobLibrary for Esker {
    async fn open(target: Target) -> Result<Self> {
        let (url, application) = if target.is_postgres() {
            let pool = PgPoolOptions::new()
                .max_connections(16)
                .connect(&target.store)
                .await?;
            sqlx::query(ORDERS).execute(&pool).await?;
            (target.store, Application::Postgres(pool))
        } else {
            let options = SqliteConnectOptions::new()
                .filename(&target.store)
                .create_if_missing(true);
            let pool = SqlitePoolOptions::new().connect_with(options).await?;
            sqlx::query(ORDERS).execute(&pool).await?;
            let url = format!("sqlite:{}?adopt=true", target.store);
            (url, Application::Sqlite(pool))
        };
        let store = esker_coord::open(&url).await?;
        let queue = store.queue("jobs", QueueOptions::default())?;
        Ok(Self {
            store,
            queue,
            application,
        })
    }

    async fn enqueue(&self, payload: Value) -> Result<()> {
        self.queue.enqueue(Payload::json(&payload)?).await?;
        Ok(())
    }

    async fn order(&self, payload: Value) -> Result<()> {
        let payload = Payload::json(&payload)?;
        match &self.application {
            Application::Postgres(pool) => {
                let mut transaction = pool.begin().await?;
                sqlx::query(INSERT_ORDER).execute(&mut *transaction).await?;
                let mut effects = self.store.join(&mut *transaction)?;
                self.queue.enqueue_in(&mut effects, payload).await?;
                drop(effects);
                transaction.commit().await?;
            }
            Application::Sqlite(pool) => {
                let mut transaction = pool.begin_with("BEGIN IMMEDIATE").await?;
                sqlx::query(INSERT_ORDER).execute(&mut *transaction).await?;
                let mut effects = self.store.join(&mut *transaction)?;
                self.queue.enqueue_in(&mut effects, payload).await?;
                drop(effects);
                transaction.commit().await?;
            }
        }
        Ok(())
    }

    async fn fill(&self, payloads: Vec<Value>) -> Result<()> {
        let jobs: Result<Vec<_>, _> = payloads.iter().map(Payload::json).collect();
        self.queue.enqueue_batch(jobs?).await?;
        Ok(())
    }

    async fn work(&self, workers: usize) -> Result<()> {
        let options = WorkOptions {
            concurrency: workers,
            // As many as the local queue of graphile_worker has.
            prefetch: 100,
            ..WorkOptions::default()
        };
        let handler = async move |job: &esker_coord::Attempt| {
            harness::handled(&job.payload_as()?);
            Ok(())
        };
        self.queue
            .work(options, handler, CancellationToken::new())
            .await?;
        Ok(())
    }

    fn unfinished(&self) -> &'static str {
        match self.application {
            Application::Postgres(_) => "SELECT count(*) FROM esker.jobs",
            Application::Sqlite(_) => "SELECT count(*) FROM esker_jobs",
        }
    }

    async fn count(&self, query: &'static str) -> Result<i64> {
        Ok(match &self.application {
            Application::Postgres(pool) => sqlx::query_scalar(query).fetch_one(pool).await?,
            Application::Sqlite(pool) => sqlx::query_scalar(query).fetch_one(pool).await?,
        })
    }
}

fn main() -> Result<()> {
    harness::run_library::<Esker>()
}
