//! awa on its queue storage. It has no prefetching, so it gets 100 more workers, which wait for their turn.

use std::{future::pending, sync::Arc};

use awa::{
    Client, InsertOpts, JobArgs, JobResult, QueueConfig, QueueStorage, QueueStorageConfig,
    model::insert::params_with,
};
use harness::{INSERT_ORDER, JobLibrary, ORDERS, Result, Target, Value};
use serde::{Deserialize, Serialize};
use sqlx::{PgPool, postgres::PgPoolOptions};
use tokio::{runtime::Handle, sync::Semaphore, task::block_in_place};

const QUEUE: &str = "default";
/// Stands for awa's own count, which is cheaper than its view of all jobs.
const UNFINISHED: &str = "unfinished";

#[derive(Deserialize, Serialize, JobArgs)]
struct Mail {
    mail: Value,
}

#[derive(Clone)]
struct Awa {
    storage: Arc<QueueStorage>,
    pool: PgPool,
}

impl JobLibrary for Awa {
    async fn open(target: Target) -> Result<Self> {
        let pool = PgPoolOptions::new()
            .max_connections(16)
            .connect(&target.store)
            .await?;
        sqlx::query(ORDERS).execute(&pool).await?;
        // The compiler cannot prove that this future is `Send`.
        block_in_place(|| Handle::current().block_on(awa::migrations::run(&pool)))?;
        // Its first worker would do this.
        sqlx::query("SELECT awa.storage_auto_finalize_if_fresh('awa')")
            .execute(&pool)
            .await?;
        let engine = awa::storage::status(&pool).await?.active_engine;
        anyhow::ensure!(engine == "queue_storage", "awa uses its engine `{engine}`");
        let storage = Arc::new(QueueStorage::new(QueueStorageConfig::default())?);
        Ok(Self { storage, pool })
    }

    async fn enqueue(&self, mail: Value) -> Result<()> {
        awa::insert(&self.pool, &Mail { mail }).await?;
        Ok(())
    }

    async fn order(&self, mail: Value) -> Result<()> {
        let mut transaction = self.pool.begin().await?;
        sqlx::query(INSERT_ORDER).execute(&mut *transaction).await?;
        awa::insert(&mut *transaction, &Mail { mail }).await?;
        transaction.commit().await?;
        Ok(())
    }

    async fn fill(&self, payloads: Vec<Value>) -> Result<()> {
        let job = |mail| params_with(&Mail { mail }, InsertOpts::default());
        let jobs: Result<Vec<_>, _> = payloads.into_iter().map(job).collect();
        self.storage.enqueue_params_copy(&self.pool, &jobs?).await?;
        Ok(())
    }

    async fn work(&self, workers: usize) -> Result<()> {
        let config = QueueConfig {
            max_workers: u32::try_from(workers)? + 100,
            ..QueueConfig::default()
        };
        let turns = Arc::new(Semaphore::new(workers));
        let client = Client::builder(self.pool.clone())
            .queue(QUEUE, config)
            .register::<Mail, _, _>(move |job, _| {
                let turns = Arc::clone(&turns);
                async move {
                    let _turn = turns.acquire().await;
                    harness::handled(&job.mail);
                    Ok(JobResult::Completed)
                }
            })
            .build()?;
        client.start().await?;
        pending().await
    }

    fn unfinished(&self) -> &'static str {
        UNFINISHED
    }

    async fn count(&self, query: &'static str) -> Result<i64> {
        if query == UNFINISHED {
            let counts = self.storage.queue_counts_fast(&self.pool, QUEUE).await?;
            return Ok(counts.available + counts.running);
        }
        Ok(sqlx::query_scalar(query).fetch_one(&self.pool).await?)
    }
}

fn main() -> Result<()> {
    harness::run_library::<Awa>()
}
