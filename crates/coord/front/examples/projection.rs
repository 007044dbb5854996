//! A consumer that processes each event exactly once: its own table and its offset change in the same transaction.
//!
//! ```text
//! cargo run -p esker-coord --example projection
//! cargo run -p esker-coord --features postgres --example projection -- postgres://app@localhost/app
//! ```

use std::{env, error::Error};

use esker_coord::{BatchContext, JobError, Store, Transaction, Worker, open};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const STREAM: &str = "example-sales";
const CONSUMER: &str = "total";

#[tokio::main]
async fn main() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("shop.db").display().to_string();
    let store = open(&env::args().nth(1).unwrap_or(file)).await?;
    store
        .with_transaction(async |tx| {
            run(
                tx,
                "CREATE TABLE IF NOT EXISTS example_total (amount BIGINT NOT NULL)",
            )
            .await?;
            run(
                tx,
                "INSERT INTO example_total SELECT 0 WHERE NOT EXISTS (SELECT 1 FROM example_total)",
            )
            .await
        })
        .await?;

    let before = total(&store).await?;
    let sales = store.stream(STREAM)?;
    for amount in 1..=10 {
        sales.publish(amount.to_string()).await?;
    }

    // `run_ready` returns when no event is left. A service would call `run`.
    Worker::new(&store)
        .consumer(STREAM, CONSUMER, project)
        .run_ready()
        .await?;

    let total = total(&store).await?;
    println!("the total is {total}");
    assert_eq!(total - before, 55);
    store.close().await;
    Ok(())
}

/// Adds a batch of sales to the total. If anything fails, the sum and the offset are both undone.
async fn project(batch: BatchContext) -> std::result::Result<(), JobError> {
    let mut sum = 0;
    for event in batch.events() {
        sum += event.payload_as::<i64>()?;
    }

    let mut tx = batch.store().begin().await?;
    run(
        &mut tx,
        &format!("UPDATE example_total SET amount = amount + {sum}"),
    )
    .await?;
    batch.save_in(&mut tx).await?;
    tx.commit().await?;

    println!("applied {} events", batch.events().len());
    Ok(())
}

/// Runs a statement in the caller's transaction, on any engine.
async fn run(tx: &mut Transaction, statement: &str) -> Result<()> {
    #[cfg(feature = "sqlite")]
    if let Some(own) = tx.engine_mut::<esker_coord::sqlite::SqliteTransaction>() {
        let statement = statement.to_owned();
        own.run(move |tx| Ok::<_, esker_coord::sqlite::Error>(tx.connection().execute_batch(&statement)?))
            .await?;
    }
    #[cfg(feature = "postgres")]
    if let Some(own) = tx.engine_mut::<esker_coord::postgres::PostgresTransaction>() {
        own.client()?.batch_execute(statement).await?;
    }
    Ok(())
}

async fn total(store: &Store) -> Result<i64> {
    const TOTAL: &str = "SELECT amount FROM example_total";
    let mut tx = store.begin().await?;
    #[cfg(feature = "sqlite")]
    if let Some(own) = tx.engine_mut::<esker_coord::sqlite::SqliteTransaction>() {
        let total = own.run(|tx| {
            let total = tx.connection().query_row(TOTAL, [], |row| row.get(0))?;
            Ok::<_, esker_coord::sqlite::Error>(total)
        });
        return Ok(total.await?);
    }
    #[cfg(feature = "postgres")]
    if let Some(own) = tx.engine_mut::<esker_coord::postgres::PostgresTransaction>() {
        return Ok(own.client()?.query_one(TOTAL, &[]).await?.get(0));
    }
    Err("this engine has no tables".into())
}
