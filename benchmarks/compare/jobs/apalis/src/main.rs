//! apalis, with its storage on PostgreSQL. Workers learn of new jobs by notifications, and fetch a batch for all handlers.

use std::time::Duration;

use apalis::prelude::*;
use apalis_postgres::{Config, PgPool, PostgresStorage, queries::push_tasks};
use harness::{INSERT_ORDER, JobLibrary, ORDERS, Result, Target, Value};
use sqlx::postgres::PgPoolOptions;

const QUEUE: &str = "mails";

#[derive(Clone)]
struct Apalis {
    pool: PgPool,
}

async fn mail(mail: Value) -> Result<(), BoxDynError> {
    harness::handled(&mail);
    Ok(())
}

impl JobLibrary for Apalis {
    async fn open(target: Target) -> Result<Self> {
        let pool = PgPoolOptions::new()
            .max_connections(16)
            .connect(&target.store)
            .await?;
        PostgresStorage::setup(&pool).await?;
        sqlx::query(ORDERS).execute(&pool).await?;
        Ok(Self { pool })
    }

    async fn enqueue(&self, payload: Value) -> Result<()> {
        self.fill(vec![payload]).await
    }

    async fn order(&self, payload: Value) -> Result<()> {
        let job = TaskBuilder::new(serde_json::to_vec(&payload)?).build();
        let mut transaction = self.pool.begin().await?;
        sqlx::query(INSERT_ORDER).execute(&mut *transaction).await?;
        push_tasks(&mut *transaction, QUEUE, vec![job]).await?;
        transaction.commit().await?;
        Ok(())
    }

    async fn fill(&self, payloads: Vec<Value>) -> Result<()> {
        let jobs: Result<Vec<_>> = payloads
            .iter()
            .map(|payload| Ok(TaskBuilder::new(serde_json::to_vec(payload)?).build()))
            .collect();
        let mut connection = self.pool.acquire().await?;
        push_tasks(&mut *connection, QUEUE, jobs?).await?;
        Ok(())
    }

    async fn work(&self, workers: usize) -> Result<()> {
        let config = Config::default().queue(QUEUE).batch_size(workers.max(10));
        let storage = PostgresStorage::<Value>::new(&self.pool)
            .with_config(config)
            .with_pubsub()
            .poll_with_interval(Duration::from_secs(1));
        let worker = WorkerBuilder::new("worker")
            .backend(storage)
            .concurrency(workers)
            .build(mail);
        worker.run().await?;
        Ok(())
    }

    fn unfinished(&self) -> &'static str {
        "SELECT count(*) FROM apalis.jobs WHERE status <> 'Done'"
    }

    async fn count(&self, query: &'static str) -> Result<i64> {
        Ok(sqlx::query_scalar(query).fetch_one(&self.pool).await?)
    }
}

fn main() -> Result<()> {
    harness::run_library::<Apalis>()
}
