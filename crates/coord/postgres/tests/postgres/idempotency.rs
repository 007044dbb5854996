//! The locks that idempotency keys take, and what they cost other jobs (CJ-34, CJ-35).

use esker_coord_postgres::Options;
use esker_coord_runtime::NewJob;
use esker_coord_suite::{
    idempotency::cost::run_jobs_without_the_table,
    world::{claim, queue},
};
use esker_testing::{poll_while, thorough::scaled};
use tokio_postgres::{Client, Error, error::SqlState};

use crate::support::Database;

/// Enqueues a job for each key, in plain SQL.
async fn enqueue(client: &Client, keys: &[i64]) -> Result<Vec<i64>, Error> {
    let sql = "SELECT esker.enqueue_jobs('q', array_agg(key::text), \
        jsonb_agg(jsonb_build_object('idempotency_key', key::text))) FROM unnest($1::bigint[]) key";
    Ok(client.query_one(sql, &[&keys]).await?.get(0))
}

async fn begin(database: &Database) -> Client {
    let client = database.client().await;
    client.batch_execute("BEGIN").await.unwrap();
    client
}

/// Waits until so many statements wait for a transaction without a timeout.
async fn until_blocked(database: &Database, count: i64) {
    let client = database.client().await;
    let blocked = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
        AND wait_event = 'transactionid' AND query NOT LIKE '%try_enqueue%'";
    poll_while!(client.query_one(blocked, &[]).await.unwrap().get::<_, i64>(0) < count);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_34_a_large_batch_takes_no_lock_for_each_key() {
    let database = Database::with_tables();
    let client = begin(&database).await;
    let keys: Vec<i64> = (1..=scaled(500, 100_000)).collect();
    let ids = enqueue(&client, &keys).await.unwrap();
    assert!(ids.is_sorted_by(|one, next| one < next));
    assert_eq!(enqueue(&client, &keys).await.unwrap(), ids);

    let locks = "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid()";
    assert!(client.query_one(locks, &[]).await.unwrap().get::<_, i64>(0) < 100);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_34_batches_with_opposite_orders_of_keys_do_not_deadlock() {
    let database = Database::with_tables();
    let holder = begin(&database).await;
    enqueue(&holder, &[2]).await.unwrap();

    // Without sorting, each batch would now take the key that the other needs last.
    let clients = [database.client().await, database.client().await];
    let release = async {
        until_blocked(&database, 2).await;
        holder.batch_execute("ROLLBACK").await.unwrap();
    };
    let (forwards, backwards, ()) = tokio::join!(
        enqueue(&clients[0], &[1, 2, 3]),
        enqueue(&clients[1], &[3, 2, 1]),
        release
    );
    assert!(forwards.unwrap().iter().eq(backwards.unwrap().iter().rev()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_34_an_open_transaction_delays_only_the_repeats_of_its_new_keys() {
    let database = Database::with_tables();
    let queue = queue(&database.open_ready(Options::default()).await, "q");
    let job = |key: &str| NewJob::new("x").idempotency_key(key);
    let holder = begin(&database).await;
    let held = enqueue(&holder, &[1]).await.unwrap();

    let repeater = begin(&database).await;
    let other_work = async {
        until_blocked(&database, 2).await;
        assert_ne!(queue.enqueue(job("free")).await.unwrap(), held[0]);
        holder.batch_execute("COMMIT").await.unwrap();
    };
    let (in_sql, in_rust, ()) = tokio::join!(enqueue(&repeater, &[1]), queue.enqueue(job("1")), other_work);
    assert_eq!(in_sql.unwrap(), held);
    assert_eq!(in_rust.unwrap(), held[0]);

    // The transaction of the repeat is still open.
    let running = claim(&queue, "w").await;
    assert_eq!(running.job().id, held[0]);
    assert!(running.ack().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_34_a_key_that_is_newer_than_the_snapshot_is_a_conflict() {
    let database = Database::with_tables();
    let strict = database.client().await;
    strict
        .batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        .await
        .unwrap();
    enqueue(&database.client().await, &[1]).await.unwrap();

    let error = enqueue(&strict, &[1]).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_40_each_enqueue_notes_its_own_repeats_of_both_kinds_of_keys() {
    let database = Database::with_tables();
    let client = begin(&database).await;
    let batch = r#"SELECT esker.enqueue_jobs('q', ARRAY['x', 'x', 'x', 'x'],
        '[{"idempotency_key":"a"}, {"idempotency_key":"a"}, {"unique_key":"a"}, {"unique_key":"a"}]')"#;
    client.batch_execute(batch).await.unwrap();
    let noted = client
        .query_one("SELECT esker.noted_repeats()", &[])
        .await
        .unwrap();
    assert_eq!(noted.get::<_, Vec<bool>>(0), [false, true, false, true]);

    let next = "SELECT is_repeat FROM esker.enqueue_or_find_job('q', 'x', '{}')";
    assert!(!client.query_one(next, &[]).await.unwrap().get::<_, bool>(0));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_35_jobs_without_a_key_run_no_statement_on_keys() {
    let database = Database::with_tables();
    let store = database.open().await;
    let sql = "DROP TABLE esker.idempotency_keys CASCADE; SELECT esker.enqueue_job_with('other', 'x', '{}'), \
        esker.enqueue_jobs('other', ARRAY['x'], '{\"attempts_per_step\":true}')";
    database.client().await.batch_execute(sql).await.unwrap();
    run_jobs_without_the_table(&queue(&store, "q")).await;
}
