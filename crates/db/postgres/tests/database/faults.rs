//! Servers that do not answer, and transactions that fail.

use std::time::Duration;

use esker_db_postgres::{
    Database, Error, OpenTransaction, Options, Outcome, Parameter, tokio_postgres::types::Type,
};
use esker_testing::{poll_while, postgres, wire::Wire};

use crate::support::{NOTES, notes, open};

const INSERT: &str = "INSERT INTO {schema}.notes VALUES ($1)";

async fn insert(transaction: &mut OpenTransaction, text: &str) -> Result<(), Error> {
    transaction.query(INSERT, &[(&text, Type::TEXT)]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_07_a_server_that_is_not_there_did_nothing() {
    let nowhere = "postgres://postgres@127.0.0.1:1/none";
    let error = Database::open(nowhere, Options::default(), &[NOTES])
        .await
        .err()
        .unwrap();
    assert_eq!(error.outcome(), Outcome::Aborted);
    assert!(error.to_string().starts_with("connecting to Postgres"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_07_an_operation_out_of_time_is_cancelled_on_the_server() {
    let database = postgres::Database::new();
    let options = Options {
        operation_timeout: Duration::from_secs(2),
        ..Options::default()
    };
    let handle = open(&database, options).await;
    let client = database.client().await;
    client
        .batch_execute("BEGIN; LOCK TABLE esker.notes IN EXCLUSIVE MODE")
        .await
        .unwrap();
    let parameters: [Parameter<'_>; 1] = [(&"waits", Type::TEXT)];
    let error = handle.write(INSERT, &parameters).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    let waiting =
        "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()";
    poll_while!(
        !client.query(waiting, &[]).await.unwrap().is_empty(),
        tokio::task::yield_now().await
    );
    client.batch_execute("COMMIT").await.unwrap();
    assert!(notes(&handle).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_07_only_a_lost_commit_may_have_been_done() {
    let database = postgres::Database::new();
    let wire = Wire::to(&database.url());
    let options = Options {
        listener_url: Some(database.url()),
        ..Options::default()
    };
    let handle = Database::open(wire.url(), options, &[NOTES]).await.unwrap();
    let mut transaction = handle.begin().await.unwrap();
    insert(&mut transaction, "committed").await.unwrap();
    wire.lose_next_answer();
    assert_eq!(
        transaction.commit().await.unwrap_err().outcome(),
        Outcome::Unknown
    );

    let mut transaction = handle.begin().await.unwrap();
    insert(&mut transaction, "undone").await.unwrap();
    database.cut_connections().await;
    let error = insert(&mut transaction, "too late").await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Aborted, "{error}");
    assert_eq!(
        transaction.commit().await.unwrap_err().outcome(),
        Outcome::Aborted
    );
    assert_eq!(notes(&handle).await, ["committed"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_02_a_transaction_with_a_failed_statement_never_seems_to_commit() {
    let database = postgres::Database::new();
    let handle = open(&database, Options::default()).await;
    for last in [false, true] {
        let mut transaction = handle.begin().await.unwrap();
        insert(&mut transaction, "undone").await.unwrap();
        // The caller ignores the error. Postgres answers the COMMIT that follows without one.
        assert!(
            transaction
                .client()
                .unwrap()
                .batch_execute("SELECT 1 / 0")
                .await
                .is_err()
        );
        let committed = if last {
            transaction
                .commit_with(INSERT, &[(&"undone, too", Type::TEXT)])
                .await
                .map(drop)
        } else {
            transaction.commit().await
        };
        assert_eq!(committed.unwrap_err().outcome(), Outcome::Aborted);
    }
    assert!(notes(&handle).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_03_a_dropped_transaction_returns_its_connection_rolled_back() {
    let database = postgres::Database::new();
    let options = Options {
        pool_size: 2,
        ..Options::default()
    };
    let handle = open(&database, options).await;
    for _ in 0..20 {
        let mut transaction = handle.begin().await.unwrap();
        insert(&mut transaction, "undone").await.unwrap();
        drop(transaction);
    }
    assert!(notes(&handle).await.is_empty());
}
