//! underway. It has no call that stores many jobs of its own kind, so its queue is filled with `Queue::enqueue_multi`.

use std::{sync::Arc, time::Duration};

use harness::{INSERT_ORDER, JobLibrary, ORDERS, Result, Target, Value};
use sqlx::{PgPool, Postgres, Transaction, postgres::PgPoolOptions};
use tokio::{runtime::Handle, task::block_in_place};
use underway::{Queue, Task, Worker, task};

/// The notification that underway sends for a new job.
const NEW_JOB: &str = r#"SELECT pg_notify('task_change', '{"task_queue_name": "mails"}')"#;

#[derive(Clone)]
struct Mail;

impl Task for Mail {
    type Input = Value;
    type Output = ();

    async fn execute(&self, _: Transaction<'_, Postgres>, mail: Value) -> task::Result<()> {
        harness::handled(&mail);
        Ok(())
    }
}

#[derive(Clone)]
struct Underway {
    queue: Arc<Queue<Mail>>,
    pool: PgPool,
}

impl JobLibrary for Underway {
    async fn open(target: Target) -> Result<Self> {
        let pool = PgPoolOptions::new()
            .max_connections(16)
            .connect(&target.store)
            .await?;
        // Its future is not `Send`.
        block_in_place(|| Handle::current().block_on(underway::run_migrations(&pool)))?;
        sqlx::query(ORDERS).execute(&pool).await?;
        let queue = Queue::builder().name("mails").pool(pool.clone()).build().await?;
        Ok(Self {
            queue: Arc::new(queue),
            pool,
        })
    }

    async fn enqueue(&self, mail: Value) -> Result<()> {
        self.queue.enqueue(&self.pool, &Mail, &mail).await?;
        Ok(())
    }

    async fn order(&self, mail: Value) -> Result<()> {
        let mut transaction = self.pool.begin().await?;
        sqlx::query(INSERT_ORDER).execute(&mut *transaction).await?;
        self.queue.enqueue(&mut *transaction, &Mail, &mail).await?;
        transaction.commit().await?;
        Ok(())
    }

    async fn fill(&self, payloads: Vec<Value>) -> Result<()> {
        self.queue.enqueue_multi(&self.pool, &Mail, &payloads).await?;
        Ok(())
    }

    /// A worker takes up the jobs that wait already one after the other. Each notification of a new job lets it run one more at
    /// the same time, so this sends as many.
    async fn work(&self, workers: usize) -> Result<()> {
        let mut worker = Worker::new(self.queue.clone(), Mail);
        worker.set_concurrency_limit(workers);
        let running = tokio::spawn(async move { worker.run().await });
        tokio::time::sleep(Duration::from_millis(100)).await;
        for _ in 1..workers {
            sqlx::query(NEW_JOB).execute(&self.pool).await?;
        }
        Ok(running.await??)
    }

    fn unfinished(&self) -> &'static str {
        "SELECT count(*) FROM underway.task WHERE state <> 'succeeded'"
    }

    async fn count(&self, query: &'static str) -> Result<i64> {
        Ok(sqlx::query_scalar(query).fetch_one(&self.pool).await?)
    }
}

fn main() -> Result<()> {
    harness::run_library::<Underway>()
}
