//! graphile_worker, with its local queue and batched completions, as its documentation advises for more throughput.

use std::time::Duration;

use graphile_worker::{
    IntoTaskHandlerResult, JobSpec, LocalQueueConfig, TaskHandler, Worker, WorkerContext, WorkerOptions,
    WorkerUtils,
};
use harness::{INSERT_ORDER, JobLibrary, ORDERS, Result, Target, Value};
use serde::{Deserialize, Serialize};
use sqlx::{PgPool, postgres::PgPoolOptions};

#[derive(Clone, Deserialize, Serialize)]
struct Mail {
    mail: Value,
}

impl TaskHandler for Mail {
    const IDENTIFIER: &'static str = "mail";

    async fn run(self, _: WorkerContext) -> impl IntoTaskHandlerResult {
        harness::handled(&self.mail);
    }
}

#[derive(Clone)]
struct Graphile {
    utils: WorkerUtils,
    pool: PgPool,
}

async fn worker(pool: &PgPool, workers: usize) -> Result<Worker> {
    let options = WorkerOptions::default()
        .pg_pool(pool.clone())
        .concurrency(workers)
        .complete_job_batch_delay(Duration::from_millis(1))
        .local_queue(LocalQueueConfig::default())
        .define_job::<Mail>();
    Ok(options.init().await?)
}

impl JobLibrary for Graphile {
    async fn open(target: Target) -> Result<Self> {
        let pool = PgPoolOptions::new()
            .max_connections(16)
            .connect(&target.store)
            .await?;
        sqlx::query(ORDERS).execute(&pool).await?;
        let utils = worker(&pool, 1).await?.create_utils();
        Ok(Self { utils, pool })
    }

    async fn enqueue(&self, mail: Value) -> Result<()> {
        self.utils.add_job(Mail { mail }, JobSpec::default()).await?;
        Ok(())
    }

    async fn order(&self, mail: Value) -> Result<()> {
        let mut transaction = self.pool.begin().await?;
        sqlx::query(INSERT_ORDER).execute(&mut *transaction).await?;
        let utils = self.utils.clone();
        let mut utils = utils.with_executor(&mut transaction);
        utils.add_job(Mail { mail }, JobSpec::default()).await?;
        drop(utils);
        transaction.commit().await?;
        Ok(())
    }

    async fn fill(&self, payloads: Vec<Value>) -> Result<()> {
        let spec = JobSpec::default();
        let jobs: Vec<_> = payloads.into_iter().map(|mail| (Mail { mail }, &spec)).collect();
        self.utils.add_jobs(&jobs).await?;
        Ok(())
    }

    async fn work(&self, workers: usize) -> Result<()> {
        worker(&self.pool, workers).await?.run().await?;
        Ok(())
    }

    fn unfinished(&self) -> &'static str {
        "SELECT count(*) FROM graphile_worker._private_jobs"
    }

    async fn count(&self, query: &'static str) -> Result<i64> {
        Ok(sqlx::query_scalar(query).fetch_one(&self.pool).await?)
    }
}

fn main() -> Result<()> {
    harness::run_library::<Graphile>()
}
