//! Held transactions: their end when they are idle, and the connections that they leave to others.

use std::time::Duration;

use esker_db_postgres::{
    Database, Error, OpenTransaction, Options, Outcome, Parameter, tokio_postgres::types::Type,
};
use esker_testing::{poll_while, postgres};

use crate::support::{notes, only_wakes, open};

const INSERT: &str = "INSERT INTO {schema}.notes VALUES ($1)";

async fn insert(transaction: &mut OpenTransaction, text: &str) -> Result<(), Error> {
    transaction.query(INSERT, &[(&text, Type::TEXT)]).await.map(drop)
}

async fn write(handle: &Database, text: &'static str) -> Result<(), Error> {
    handle
        .write_waiting(INSERT, &[(&text, Type::TEXT)])
        .await
        .map(drop)
}

/// Waits until so many sessions wait for a lock.
async fn waits(database: &postgres::Database, count: usize) {
    let client = database.client().await;
    let waiting =
        "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()";
    poll_while!(
        client.query(waiting, &[]).await.unwrap().len() < count,
        tokio::task::yield_now().await
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_05_an_idle_transaction_is_rolled_back_and_its_next_call_fails() {
    let database = postgres::Database::new();
    let options = Options {
        idle_transaction: Duration::from_secs(1234),
        ..Options::default()
    };
    let handle = open(&database, options).await;
    for ending in 0..3 {
        let mut held = handle.begin().await.unwrap();
        insert(&mut held, "the same").await.unwrap();
        let limit = "SHOW idle_in_transaction_session_timeout";
        assert_eq!(
            held.query(limit, &[]).await.unwrap()[0].get::<_, &str>(0),
            "1234s"
        );
        // From here on, it is idle for too long at once.
        let at_once = "SET LOCAL idle_in_transaction_session_timeout = 1";
        held.client().unwrap().batch_execute(at_once).await.unwrap();
        // This write has the same key, so that it waits for the end of the transaction.
        write(&handle, "the same").await.unwrap();
        let ended = match ending {
            0 => insert(&mut held, "late").await,
            1 => held.commit().await,
            _ => held.rollback().await,
        };
        assert_eq!(ended.unwrap_err().outcome(), Outcome::Aborted);
        assert_eq!(notes(&handle).await, ["the same"]);
        handle.write("DELETE FROM {schema}.notes", &[]).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_06_work_that_waits_for_a_transaction_leaves_connections_to_others() {
    let database = postgres::Database::new();
    let options = Options {
        pool_size: 4,
        ..only_wakes()
    };
    let handle = open(&database, options).await;
    let mut held = handle.begin().await.unwrap();
    insert(&mut held, "the same").await.unwrap();
    let waiting: Vec<_> = (0..12)
        .map(|number| {
            let handle = handle.clone();
            tokio::spawn(async move {
                if number % 2 == 0 {
                    return write(&handle, "the same").await;
                }
                insert(&mut handle.begin().await?, "the same").await
            })
        })
        .collect();
    // All who may wait for a transaction do so.
    waits(&database, 2).await;
    assert!(notes(&handle).await.is_empty());
    let other: [Parameter<'_>; 1] = [(&"other", Type::TEXT)];
    handle.write(INSERT, &other).await.unwrap();
    handle.begin_short().await.unwrap().commit().await.unwrap();
    assert!(waiting.iter().all(|task| !task.is_finished()));
    held.rollback().await.unwrap();
    let mut written = 0;
    for waited in waiting {
        written += usize::from(waited.await.unwrap().is_ok());
    }
    // A transaction that was dropped has let the next write pass.
    assert!(written >= 1);
    assert_eq!(notes(&handle).await, ["other", "the same"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_03_a_rollback_is_done_when_it_resolves() {
    let database = postgres::Database::new();
    let handle = open(&database, Options::default()).await;
    let client = database.client().await;
    client.batch_execute("SET lock_timeout = 1").await.unwrap();
    let mut held = handle.begin().await.unwrap();
    insert(&mut held, "undone").await.unwrap();
    held.rollback().await.unwrap();
    // This waits for no lock.
    let same = "INSERT INTO esker.notes VALUES ('undone')";
    client.batch_execute(same).await.unwrap();
}
