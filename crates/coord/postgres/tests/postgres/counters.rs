//! Job ids in a copy that lacks the sequences (DB-32), and the check of the counters (DB-33).

use esker_coord_runtime::{QueueOptions, check_counters};
use futures_util::future::join_all;
use tokio_postgres::Client;

use crate::support::Database;

const ENQUEUE: &str = "SELECT esker.enqueue_job('q', 'x')";
const MARK: &str = "SELECT esker.job_id_mark()";
const MARK_ROWS: &str = "SELECT count(*) FROM esker.job_id_marks";

/// Leaves no trace of the jobs, and the sequence as `pg_dump --schema-only` creates it.
const FORGET_IDS: &str = "DELETE FROM esker.jobs; ALTER SEQUENCE esker.job_id RESTART";

async fn number(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.unwrap().get(0)
}

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_32_the_first_writers_of_a_copy_continue_after_the_mark() {
    let database = Database::with_tables();
    let store = database.open().await;
    let client = database.client().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    assert_eq!(queue.enqueue("x").await.unwrap(), 1);

    // The library inserts a single job without calling a function.
    run(&client, FORGET_IDS).await;
    assert_eq!(queue.enqueue("x").await.unwrap(), 1002);

    // All transactions are open at once, so none has waited for another's end.
    run(&client, FORGET_IDS).await;
    let mut apps = Vec::new();
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"].repeat(2) {
        let app = database.client().await;
        run(&app, &format!("BEGIN ISOLATION LEVEL {level}; SELECT")).await;
        apps.push(app);
    }
    let mut ids = join_all(apps.iter().map(|app| number(app, ENQUEUE))).await;
    for app in &apps {
        run(app, "COMMIT").await;
    }
    ids.sort_unstable();
    assert_eq!(ids, [2003, 2004, 2005, 2006, 2007, 2008]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_32_a_job_relies_on_no_mark_that_is_rolled_back() {
    let database = Database::with_tables();
    let first = database.client().await;
    let second = database.client().await;

    run(&first, &format!("BEGIN; {ENQUEUE}; ROLLBACK")).await;
    assert_eq!(number(&first, ENQUEUE).await, 2);
    assert_eq!(number(&first, MARK).await, 1002);

    run(
        &first,
        &format!("BEGIN; SELECT setval('esker.job_id', 5000); {ENQUEUE}"),
    )
    .await;
    assert_eq!(number(&second, ENQUEUE).await, 5002);
    run(&first, "ROLLBACK").await;
    assert_eq!(number(&first, MARK).await, 6002);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_32_a_mark_lasts_for_1000_ids_and_replacing_it_fails_no_older_snapshot() {
    let database = Database::with_tables();
    let client = database.client().await;
    let strict = database.client().await;
    run(&client, ENQUEUE).await;
    run(
        &strict,
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT setval('esker.job_id', 1000)",
    )
    .await;

    for (id, mark) in [(1001, 1001), (1002, 2002)] {
        assert_eq!(number(&client, ENQUEUE).await, id);
        assert_eq!(number(&client, MARK).await, mark);
        assert_eq!(number(&client, MARK_ROWS).await, 1);
    }
    assert_eq!(number(&strict, ENQUEUE).await, 1003);
    run(&strict, "COMMIT").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_32_replicated_rows_move_their_sequences_forward() {
    let database = Database::with_tables();
    let client = database.client().await;
    run(&client, ENQUEUE).await;

    let replicate = "SET session_replication_role = replica; \
        INSERT INTO esker.job_id_marks VALUES (7000), (6000); \
        INSERT INTO esker.unsettled_keys OVERRIDING SYSTEM VALUE VALUES (7000, 'q', 'key', 1); \
        INSERT INTO esker.late_events (id, stream, created_at, payload) OVERRIDING SYSTEM VALUE \
            VALUES (7000, 's', 0, '')";
    run(&client, replicate).await;

    // A sequence that is added to the schema fails this test until it follows its rows too.
    let others = "SELECT count(*) FROM pg_sequences WHERE last_value IS DISTINCT FROM 7000 AND sequencename <> 'job_id_timeline'";
    assert_eq!(number(&client, others).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_32_an_upgrade_marks_the_ids_of_deleted_jobs() {
    let database = Database::new();
    let client = database.client().await;
    run(&client, include_str!("version_3.sql")).await;
    run(&client, "SELECT setval('esker.job_id', 41)").await;
    database
        .open_ready(esker_coord_postgres::Options::default())
        .await;

    run(&client, FORGET_IDS).await;
    assert_eq!(number(&client, ENQUEUE).await, 42);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_33_lagging_counters_are_found_and_repaired() {
    let database = Database::with_tables();
    let store = database.open().await;
    let client = database.client().await;
    let rows = "SELECT esker.enqueue_jobs('q', ARRAY['x', 'y']), esker.publish_event('s', 'x'); \
        INSERT INTO esker.unsettled_keys (queue, serial_key, serial_limit) VALUES ('q', 'key', 1); \
        INSERT INTO esker.late_events (transaction_id, stream, created_at, payload) VALUES ('3', 's', 0, '')";
    run(&client, rows).await;
    assert!(check_counters(&store, false).await.unwrap().is_empty());

    for (damage, name) in [
        ("SELECT setval('esker.job_id', 1)", "job ids"),
        ("DELETE FROM esker.job_id_marks", "replicated job ids"),
        (
            "ALTER TABLE esker.unsettled_keys ALTER id RESTART",
            "unsettled keys",
        ),
        ("ALTER TABLE esker.late_events ALTER id RESTART", "late events"),
        (
            "UPDATE esker.streams SET last_offset = last_offset - 1",
            "offsets",
        ),
    ] {
        run(&client, damage).await;
        for repair in [false, true] {
            let found = check_counters(&store, repair).await.unwrap();
            let names: Vec<&str> = found.iter().map(|counter| counter.name.as_str()).collect();
            assert_eq!(names, [name]);
        }
        assert!(check_counters(&store, false).await.unwrap().is_empty());
    }
    assert_eq!(number(&client, ENQUEUE).await, 1003);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_33_a_job_id_counts_as_used_in_each_table_that_outlives_its_job() {
    const COLUMNS: &str = "queue, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s, created_at, payload";
    const VALUES: &str = "'q', 0, 0, 0, 1, 1, 1, 0, ''";
    let database = Database::with_tables();
    let store = database.open().await;
    let client = database.client().await;

    for (id, row) in (1..).zip([
        &format!("dead_jobs (id, died_at, {COLUMNS}) VALUES (ID, 0, {VALUES})"),
        &format!("done_jobs (id, done_at, {COLUMNS}) VALUES (ID, 0, {VALUES})"),
        "job_steps (job_id, name, created_at) VALUES (ID, 'step', 0)",
        "job_children (child_id, job_id, name) VALUES (ID, 0, 'child')",
        "job_reports (job_id, progress) VALUES (ID, '')",
        "stream_events (job_id, stream, event_offset, created_at, payload) VALUES (ID, 's', 0, 0, '')",
    ]) {
        run(
            &client,
            &format!("INSERT INTO esker.{}", row.replace("ID", &id.to_string())),
        )
        .await;
        let found = check_counters(&store, false).await.unwrap();
        let used: Vec<i64> = found.iter().map(|counter| counter.used).collect();
        assert_eq!(used, [id, id], "{row}");
    }

    check_counters(&store, true).await.unwrap();
    assert_eq!(number(&client, ENQUEUE).await, 7);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_33_a_repair_moves_each_lagging_stream_to_its_own_offset() {
    let database = Database::with_tables();
    let store = database.open().await;
    let client = database.client().await;
    let publish = "SELECT esker.publish_event(name, 'x') FROM unnest(ARRAY['a', 'b', 'b', 'b']) name";
    run(
        &client,
        &format!("{publish}; UPDATE esker.streams SET last_offset = 0"),
    )
    .await;

    assert_eq!(check_counters(&store, true).await.unwrap().len(), 2);
    assert_eq!(number(&client, "SELECT esker.publish_event('a', 'x')").await, 2);
    assert_eq!(number(&client, "SELECT esker.publish_event('b', 'x')").await, 4);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_01_a_commit_publishes_its_events_in_the_role_of_a_replica() {
    let database = Database::with_tables();
    let client = database.client().await;
    let publish = "SET session_replication_role = replica; SELECT esker.publish_event_at_commit('s', 'x')";
    run(&client, publish).await;
    assert_eq!(
        number(&client, "SELECT count(*) FROM esker.stream_events").await,
        1
    );
}
