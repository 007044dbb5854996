//! Transactions with more keys than the server has locks (CJ-37, CJ-38), repeated keys, and the order of locks.

use std::ops::RangeInclusive;

use esker_coord_runtime::{NewJob, QueueOptions, Repeat};
use esker_testing::{poll_while, postgres::Server};
use tokio_postgres::{Client, error::SqlState};

use crate::support::{Database, pages};

const OWN_LOCKS: &str =
    "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";

const WAITING_SESSIONS: &str = "SELECT count(*) FROM pg_stat_activity \
    WHERE datname = current_database() AND wait_event IN ('advisory', 'transactionid')";

fn job(key: i32) -> NewJob {
    NewJob::new("x").unique(key.to_string(), Repeat::Skip)
}

/// The statement that enqueues the keys from `first` to `last`, which may count down.
fn batch(first: i32, last: i32) -> String {
    let step = if first <= last { 1 } else { -1 };
    format!(
        "SELECT esker.enqueue_jobs('q', array_agg('x'::text), \
            jsonb_agg(jsonb_build_object('unique_key', n::text))) \
        FROM generate_series({first}, {last}, {step}) n"
    )
}

async fn count(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.unwrap().get(0)
}

/// Opens a transaction that has run these statements.
async fn begin(database: &Database, sql: &str) -> Client {
    let client = database.client().await;
    client.batch_execute(&format!("BEGIN; {sql}")).await.unwrap();
    client
}

/// Asks what every version of the library asks before it enqueues in a shared commit.
async fn are_free(client: &Client, keys: RangeInclusive<i32>) -> bool {
    let sql = "SELECT esker.try_keys('{q}', array_agg(1), array_agg(n::text)) \
        FROM generate_series($1::int, $2::int) n";
    client
        .query_one(sql, &[keys.start(), keys.end()])
        .await
        .unwrap()
        .get(0)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_37_a_transaction_holds_exactly_its_keys_with_few_advisory_locks() {
    let database = Database::with_tables();
    let other = database.client().await;
    let one_by_one =
        "SELECT esker.enqueue_job('q', 'x', unique_key => n::text) FROM generate_series(1, 200) n";

    for (sql, last, locks) in [
        (batch(1, 64), 64, 64),
        (batch(1, 65), 65, 1),
        (one_by_one.to_owned(), 200, 65),
    ] {
        let holder = begin(&database, &sql).await;
        assert_eq!(count(&holder, OWN_LOCKS).await, locks);

        for held in [1..=1, last..=last, last..=last + 100] {
            assert!(!are_free(&other, held).await, "{sql}");
        }
        assert!(are_free(&other, 0..=0).await);
        let in_other_queue = "SELECT esker.try_keys('{other}', '{1}', '{1}')::int::bigint";
        assert_eq!(count(&other, in_other_queue).await, 1);
        assert!(are_free(&other, last + 1..=last + 100).await);

        holder.batch_execute("ROLLBACK").await.unwrap();
        assert!(are_free(&other, 1..=last).await);
    }
    assert_eq!(count(&other, OWN_LOCKS).await, 0);
    assert_eq!(count(&other, "SELECT count(*) FROM esker.locked_keys").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_06_callers_that_wait_for_a_large_batch_delay_no_other_key() {
    let database = Database::with_tables();
    let store = database.open().await;
    let observer = database.client().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let holder = begin(&database, &batch(1, 100)).await;

    let callers = [1, 2, 3, 4].map(|key| {
        let queue = queue.clone();
        tokio::spawn(async move { queue.enqueue(job(key)).await.unwrap() })
    });
    poll_while!(count(&observer, WAITING_SESSIONS).await < 4);
    assert_eq!(queue.enqueue(job(101)).await.unwrap(), 101);

    // The holder can repeat a key for which another caller waits.
    holder.batch_execute(&batch(1, 4)).await.unwrap();
    holder.batch_execute("COMMIT").await.unwrap();
    for (id, caller) in (1..).zip(callers) {
        assert_eq!(caller.await.unwrap(), id);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_37_large_and_small_batches_in_opposite_orders_do_not_deadlock() {
    let database = Database::with_tables();
    let observer = database.client().await;
    // Without key locks, each batch would store half of its jobs before it waits for this key.
    let holder = begin(&database, &batch(50, 50)).await;

    let mut callers = Vec::new();
    for sql in [batch(1, 100), batch(100, 1), batch(40, 60), batch(60, 40)] {
        let client = database.client().await;
        callers.push(tokio::spawn(async move { client.batch_execute(&sql).await }));
    }
    poll_while!(count(&observer, WAITING_SESSIONS).await < 4);
    holder.batch_execute("COMMIT").await.unwrap();

    for caller in callers {
        caller.await.unwrap().unwrap();
    }
    assert_eq!(count(&observer, "SELECT count(*) FROM esker.jobs").await, 100);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_37_a_large_batch_waits_for_a_key_that_is_locked_but_has_no_job_yet() {
    let database = Database::with_tables();
    let holder = begin(&database, "").await;
    assert!(are_free(&holder, 50..=50).await);

    let caller = begin(&database, "SET LOCAL lock_timeout = '50ms'").await;
    let error = caller.batch_execute(&batch(1, 100)).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::LOCK_NOT_AVAILABLE));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_13_a_large_batch_conflicts_only_with_a_job_outside_its_snapshot() {
    let database = Database::with_tables();
    let strict = begin(
        &database,
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT",
    )
    .await;
    let other = database.client().await;
    other.batch_execute(&batch(1, 100)).await.unwrap();
    other
        .batch_execute("DELETE FROM esker.jobs WHERE id < 100")
        .await
        .unwrap();

    strict.batch_execute(&batch(1, 99)).await.unwrap();
    let error = strict.batch_execute(&batch(100, 200)).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_37_a_batch_reads_a_few_pages_for_each_key() {
    let database = Database::with_tables();
    let client = database.client().await;
    client.batch_execute(&batch(1, 1)).await.unwrap();

    // The first batch meets a job, so it stores its jobs one by one.
    for sql in [batch(1, 2000), batch(2, 2001)] {
        let read = pages(&client, &sql).await;
        assert!(read < 2000 * 40, "{read} pages");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_25_a_large_batch_with_keys_has_the_effect_of_single_enqueues() {
    let database = Database::with_tables();
    let store = database.open().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();

    let until_done = NewJob::new("x").unique("1", Repeat::SkipUntilDone);
    let new_keys = [until_done].into_iter().chain((2..=100).map(job));
    queue.enqueue_batch(new_keys).await.unwrap();
    assert_eq!(queue.claim_batch("w", 2).await.unwrap().len(), 2);

    let ids = queue.enqueue_batch((1..=100).map(job)).await.unwrap();
    assert_eq!(ids[..3], [1, 101, 3]);

    let repeated = || (102..=200).chain([102]);
    let ids = queue.enqueue_batch(repeated().map(job)).await.unwrap();
    assert!(ids.into_iter().eq(repeated().map(i64::from)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn cj_37_one_call_enqueues_100_000_keys_on_a_server_with_the_default_lock_table() {
    let server = Server::start();
    let database = Database::on(&server.admin());
    let mut options = esker_coord_postgres::Options::default();
    options.operation_timeout *= 10;
    let store = database.open_with(options).await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();

    let ids = queue.enqueue_batch((1..=100_000).map(job)).await.unwrap();
    assert!(ids.into_iter().eq(1..=100_000));

    let app = begin(&database, &batch(50_001, 150_000)).await;
    assert_eq!(queue.enqueue(job(0)).await.unwrap(), 150_001);
    app.batch_execute("COMMIT").await.unwrap();
    assert_eq!(count(&app, "SELECT count(*) FROM esker.jobs").await, 150_001);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_38_all_keys_share_1024_locks_for_which_nobody_waits() {
    let database = Database::with_tables();
    let settle =
        "SELECT esker.settle_key((key % 9)::text, key::text, key % 2) FROM generate_series(1, 4000) key";
    let holder = begin(&database, settle).await;
    assert!((900..=1024).contains(&count(&holder, OWN_LOCKS).await));

    let other = begin(&database, &format!("SET LOCAL lock_timeout = '10s'; {settle}")).await;
    assert_eq!(count(&other, OWN_LOCKS).await, 0);
    assert_eq!(
        count(&other, "SELECT count(*) FROM esker.unsettled_keys").await,
        4000
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_55_a_transaction_that_repeats_keys_reads_a_few_pages_for_each_enqueue() {
    let database = Database::with_tables();
    let client = database.client().await;
    client.batch_execute(&batch(1, 1)).await.unwrap();

    for repeat in ["skip", "postpone"] {
        let sql = format!(
            "SELECT esker.enqueue_job('q', 'x', unique_key => (n % 2)::text, on_repeat => '{repeat}') \
            FROM generate_series(1, 1000) n"
        );
        let read = pages(&client, &sql).await;
        assert!(read < 1000 * 20, "{read} pages with {repeat}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_55_a_batch_that_replaces_one_key_reads_a_few_pages_for_each_job() {
    let database = Database::with_tables();
    let client = database.client().await;
    client.batch_execute(&batch(1, 1)).await.unwrap();

    let sql = "SELECT esker.enqueue_jobs('q', array_agg('x'::text), \
        jsonb_agg(jsonb_build_object('unique_key', '1', 'on_repeat', 'replace'))) FROM generate_series(1, 4000)";
    let read = pages(&client, sql).await;
    assert!(read < 4000 * 40, "{read} pages");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_55_keys_are_free_and_leave_no_rows_after_any_end_of_their_transaction() {
    let database = Database::with_tables();
    let other = database.client().await;

    for (before, end) in [
        ("SELECT", "COMMIT"),
        ("SET CONSTRAINTS ALL IMMEDIATE", "COMMIT"),
        ("SAVEPOINT s", "ROLLBACK TO s"),
    ] {
        let holder = begin(&database, &format!("{before}; {}", batch(1, 100))).await;
        assert!(!are_free(&other, 1..=1).await, "{before}");

        holder.batch_execute(end).await.unwrap();
        assert!(are_free(&other, 1..=100).await, "{before}");
        assert_eq!(count(&holder, "SELECT count(*) FROM esker.locked_keys").await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_56_redrives_and_sweeps_do_not_deadlock_with_a_batch_in_the_opposite_order() {
    let database = Database::with_tables();
    let observer = database.client().await;
    let expired = "DELETE FROM esker.jobs; DELETE FROM esker.dead_jobs; \
        SELECT esker.enqueue_job('q', 'x', unique_key => n::text, run_at => 0, expires_after => 1) \
        FROM generate_series(1, 3) n";
    let sweep = "SELECT esker.sweep(NULL, 'q')";

    for (preparation, operation) in [
        (sweep, "SELECT esker.redrive(NULL, 'q', NULL)"),
        (
            sweep,
            "SELECT esker.redrive_slice(5, 'q', ARRAY(SELECT id FROM esker.dead_jobs ORDER BY id))",
        ),
        ("", sweep),
        (
            "",
            "SELECT esker.sweep_slice(NULL, 'q', ARRAY(SELECT id FROM esker.jobs ORDER BY id))",
        ),
    ] {
        observer.batch_execute(expired).await.unwrap();
        observer.batch_execute(preparation).await.unwrap();

        // The app is where a batch would be after its first job.
        let app = begin(&database, "").await;
        assert!(are_free(&app, 1..=3).await);
        app.batch_execute(&batch(3, 3)).await.unwrap();
        let client = database.client().await;
        let running = tokio::spawn(async move { client.batch_execute(operation).await });
        poll_while!(count(&observer, WAITING_SESSIONS).await < 1);

        app.batch_execute(&batch(2, 1)).await.unwrap();
        app.batch_execute("COMMIT").await.unwrap();
        running.await.unwrap().unwrap();
        assert_eq!(count(&observer, "SELECT count(*) FROM esker.jobs").await, 3);
        assert_eq!(count(&observer, "SELECT count(*) FROM esker.dead_jobs").await, 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_56_a_sweep_locks_the_key_of_a_claimed_job_only_if_the_claim_has_expired() {
    let database = Database::with_tables();
    let other = database.client().await;
    let claimed = "SELECT esker.enqueue_job('q', 'x', unique_key => '1', on_repeat => 'skip_until_done', \
        expires_after => 1, visibility_timeout_s => 10, given_now => 0); \
        SELECT esker.claim_jobs('q', 'w', 1, 0)";
    other.batch_execute(claimed).await.unwrap();

    for (now, is_free) in [(10, true), (11, false)] {
        let sweeper = begin(&database, &format!("SELECT esker.sweep({now}, 'q')")).await;
        assert_eq!(are_free(&other, 1..=1).await, is_free);
        sweeper.batch_execute("ROLLBACK").await.unwrap();
    }
}
