//! Keys of jobs (CJ-12) and journals (CJ-15) while transactions are open.

use std::time::Duration;

use esker_coord_postgres::Options;
use esker_coord_runtime::{NewJob, Queue, QueueOptions, Repeat, Start};
use esker_testing::poll_while;
use futures_util::future::join_all;

use crate::support::Database;

async fn claim(queue: &Queue) -> Option<i64> {
    let claimed = queue.claim_one("w").await.unwrap();
    claimed.map(|handle| handle.job().id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_12_a_job_goes_on_after_the_rollback_of_a_transaction_that_met_it() {
    let database = Database::with_tables();
    let store = database.open().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let running = queue.enqueue(NewJob::new("x").serial("key", 1)).await.unwrap();
    assert_eq!(claim(&queue).await, Some(running));
    let next = NewJob::new("y").serial("key", 1).unique("only", Repeat::Skip);
    let next = queue.enqueue(next).await.unwrap();
    let mut transaction = store.begin().await.unwrap();
    let again = NewJob::new("z").unique("only", Repeat::Skip);
    assert_eq!(transaction.enqueue("q", again).await.unwrap(), next);
    assert!(queue.cancel(running).await.unwrap());
    assert_eq!(claim(&queue).await, None);
    assert!(queue.next_ready_at().await.unwrap().is_some());
    transaction.rollback().await.unwrap();
    assert_eq!(claim(&queue).await, Some(next));
}

/// A claim settles a limited number of keys.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_12_a_worker_does_not_wait_while_keys_are_unsettled() {
    let database = Database::with_tables();
    let store = database.open().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    queue.enqueue(NewJob::new("x").serial("key", 1)).await.unwrap();
    let running = queue.claim_one("w").await.unwrap().unwrap();
    let changes = "INSERT INTO esker.unsettled_keys (queue, serial_key, serial_limit) \
        SELECT 'q', 'key', 1 FROM generate_series(1, 5000)";
    database.client().await.batch_execute(changes).await.unwrap();
    let other = queue.enqueue(NewJob::new("y").serial("other", 1)).await.unwrap();
    let mut found = None;
    while found.is_none()
        && queue.next_ready_at().await.unwrap() <= Some(running.job().claimed_at.unwrap() + 60)
    {
        found = claim(&queue).await;
    }
    assert_eq!(found, Some(other));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_12_batches_with_the_same_keys_in_another_order_do_not_deadlock() {
    let database = Database::with_tables();
    // Two stores that build indexes at once can deadlock, too.
    let stores = [
        database.open_ready(Options::default()).await,
        database.open().await,
    ];
    let client = database.client().await;

    let batches = stores.iter().enumerate().map(async |(number, store)| {
        let queue = store.queue("q", QueueOptions::default()).unwrap();
        for _ in 0..30 {
            let mut keys: Vec<i32> = (0..50).collect();
            if number == 1 {
                keys.reverse();
            }
            let jobs = keys
                .iter()
                .map(|key| NewJob::new("x").unique(key.to_string(), Repeat::Replace));
            queue.enqueue_batch(jobs).await.unwrap();
        }
    });
    join_all(batches).await;

    let deadlocks = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()";
    assert_eq!(
        client.query_one(deadlocks, &[]).await.unwrap().get::<_, i64>(0),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_06_a_held_unique_key_delays_no_other_queue() {
    let database = Database::with_tables();
    let store = database
        .open_with(Options {
            operation_timeout: Duration::from_secs(5),
            ..Options::default()
        })
        .await;
    let job = || NewJob::new("x").unique("key", Repeat::Skip);

    let mut transaction = store.begin().await.unwrap();
    let held = transaction.enqueue("held", job()).await.unwrap();
    let callers = ["held"; 4].map(|name| {
        let queue = store.queue(name, QueueOptions::default()).unwrap();
        tokio::spawn(async move { queue.enqueue(job()).await.unwrap() })
    });
    let client = database.client().await;
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
    poll_while!(client.query_one(waits, &[]).await.unwrap().get::<_, i64>(0) == 0);

    let other = store.queue("other", QueueOptions::default()).unwrap();
    assert_ne!(other.enqueue(job()).await.unwrap(), held);

    transaction.commit().await.unwrap();
    for caller in callers {
        assert_eq!(caller.await.unwrap(), held);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_15_a_journal_is_kept_although_an_open_transaction_had_added_the_queue() {
    let database = Database::with_tables();
    let store = database.open().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let mut transaction = store.begin().await.unwrap();
    transaction.enqueue("q", "first").await.unwrap();
    queue.keep_journal(true).await.unwrap();
    transaction.commit().await.unwrap();
    let job = queue.enqueue("second").await.unwrap();
    assert_eq!(queue.history(job).await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_06_callers_of_many_held_unique_keys_delay_no_free_one() {
    let database = Database::with_tables();
    let store = database.open().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let job = |key: usize| NewJob::new("x").unique(key.to_string(), Repeat::Skip);
    let mut transaction = store.begin().await.unwrap();
    let mut callers = Vec::new();
    for key in 0..20 {
        transaction.enqueue("q", job(key)).await.unwrap();
        let queue = queue.clone();
        callers.push(tokio::spawn(
            async move { queue.enqueue(job(key)).await.unwrap() },
        ));
    }
    let client = database.client().await;
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
    poll_while!(client.query_one(waits, &[]).await.unwrap().get::<_, i64>(0) < 3);
    queue.enqueue(job(20)).await.unwrap();
    transaction.commit().await.unwrap();
    for caller in callers {
        caller.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_12_a_commit_that_cannot_see_all_jobs_of_its_key_leaves_the_key_to_claims() {
    // The first misses a later commit. The second holds the key, as a commit under way does.
    for begin in [
        "BEGIN ISOLATION LEVEL REPEATABLE READ",
        "BEGIN; SET CONSTRAINTS ALL IMMEDIATE",
    ] {
        let database = Database::with_tables();
        let (store, client) = (database.open().await, database.client().await);
        let queue = store.queue("q", QueueOptions::default()).unwrap();
        let first = format!("{begin}; SELECT esker.enqueue_job('q', 'x', serial_key => 'key')");
        client.batch_execute(&first).await.unwrap();
        let second = queue.enqueue(NewJob::new("y").serial("key", 1)).await.unwrap();
        client.batch_execute("COMMIT").await.unwrap();
        assert_eq!(
            [claim(&queue).await, claim(&queue).await],
            [Some(1), None],
            "{begin}"
        );
        queue.cancel(1).await.unwrap();
        assert_eq!(claim(&queue).await, Some(second), "{begin}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_15_a_commit_reads_each_of_its_changes_and_keys_a_few_times() {
    let database = Database::with_tables();
    let (store, client) = (database.open().await, database.client().await);
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    queue.keep_journal(true).await.unwrap();
    let work = "BEGIN; SELECT esker.enqueue_job('q', 'x', serial_key => n::text) FROM generate_series(1, 500) n; \
        SET CONSTRAINTS ALL IMMEDIATE";
    client.batch_execute(work).await.unwrap();
    for table in ["late_events", "changed_keys"] {
        let read = format!("SELECT pg_stat_get_xact_tuples_returned('esker.{table}_transaction'::regclass)");
        let read: i64 = client.query_one(&read, &[]).await.unwrap().get(0);
        assert!((500..1500).contains(&read), "{table}: {read} index entries");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_15_jobs_without_keys_and_journal_call_no_function_of_those() {
    let database = Database::with_tables();
    let (store, client) = (database.open().await, database.client().await);
    store
        .queue("other", QueueOptions::default())
        .unwrap()
        .keep_journal(true)
        .await
        .unwrap();
    let work = "BEGIN; SET track_functions = 'all'; SELECT esker.enqueue_job('q', 'x') FROM generate_series(1, 3); \
        SELECT esker.claim_one(NULL, 'q', 7, 'w'), esker.ack_one(NULL, 'q', 1, 7, 'w'); \
        SELECT esker.claim_many(NULL, '{q}', '{w}', '{7}', '{2}', 1000, 1000); SELECT esker.ack(NULL, '{q}', '{2}', '{7}', '{w}')";
    client.batch_execute(work).await.unwrap();
    let called = "SELECT string_agg(funcname, ' ' ORDER BY funcname) FROM pg_stat_xact_user_functions \
        WHERE funcname ~ 'ack|claim|change|end|key|settle|stamp'";
    let called: String = client.query_one(called, &[]).await.unwrap().get(0);
    assert_eq!(called, "ack ack_one claim_many claim_one");
    let triggers = "SELECT FROM pg_trigger WHERE tgrelid = 'esker.jobs'::regclass \
        AND tgname NOT IN ('jobs_resume_ids', 'jobs_mark_ids', 'jobs_stamp')";
    assert_eq!(client.execute(triggers, &[]).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_12_a_job_that_a_transaction_has_met_neither_loses_its_turn_nor_keeps_that_of_another() {
    let database = Database::with_tables();
    let store = database.open().await;
    for delay in [0, 3600] {
        let queue = store.queue(&delay.to_string(), QueueOptions::default()).unwrap();
        let job = || NewJob::new("x").serial(delay.to_string(), 1);
        let unique = || job().unique("only", Repeat::Skip).start(Start::After(delay));
        let first = queue.enqueue(job()).await.unwrap();
        let met = queue.enqueue(unique()).await.unwrap();
        if delay > 0 {
            queue.cancel(first).await.unwrap();
        }
        let mut transaction = store.begin().await.unwrap();
        queue.enqueue_in(&mut transaction, unique()).await.unwrap();
        let last = queue.enqueue(job()).await.unwrap();
        queue.cancel(first).await.unwrap();
        assert_eq!(claim(&queue).await, None);
        transaction.rollback().await.unwrap();
        assert_eq!(claim(&queue).await, Some(if delay > 0 { last } else { met }));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_12_a_commit_settles_its_keys_whatever_its_role() {
    let database = Database::with_tables();
    let (store, client) = (database.open().await, database.client().await);
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    queue.keep_journal(true).await.unwrap();
    for (id, role) in [(1, "ROLE pg_monitor"), (2, "session_replication_role = replica")] {
        let work = format!(
            "BEGIN; SET LOCAL {role}; SET LOCAL ROLE NONE; \
            SELECT esker.enqueue_job('q', 'x', serial_key => '{id}'); SET LOCAL {role}; COMMIT"
        );
        client.batch_execute(&work).await.unwrap();
        assert_eq!(claim(&queue).await, Some(id), "{role}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn cq_08_a_commit_and_a_claim_settle_a_limited_number_of_keys() {
    let database = Database::with_tables();
    let (_store, client) = (database.open().await, database.client().await);
    let settle = "SELECT esker.settle_keys(0, 'q')";
    let enqueue = "SELECT esker.enqueue_jobs('q', array_agg('x'::text), jsonb_agg(jsonb_build_object('serial_key', n::text))) \
        FROM generate_series(1, 10300) n";
    for (work, left) in [
        ("VACUUM ANALYZE esker.unsettled_keys", 0),
        (settle, 0),
        (enqueue, 300),
        (settle, 50),
    ] {
        client.batch_execute(work).await.unwrap();
        let found = client
            .execute("SELECT FROM esker.unsettled_keys", &[])
            .await
            .unwrap();
        assert_eq!(found, left, "{work}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_65_a_key_that_a_commit_has_left_reaches_the_queue_of_its_next_job() {
    let database = Database::with_tables();
    let (store, client) = (database.open().await, database.client().await);
    let [unserved, served] =
        ["unserved", "served"].map(|name| store.queue(name, QueueOptions::default()).unwrap());

    for job in [
        NewJob::new("x").serial("key", 1),
        NewJob::new("x").tenant("acme", 1),
    ] {
        for level in ["REPEATABLE READ", "SERIALIZABLE"] {
            let first = unserved.enqueue(job.clone()).await.unwrap();
            let next = served.enqueue(job.clone()).await.unwrap();
            let cancel = format!("BEGIN ISOLATION LEVEL {level}; SELECT esker.cancel_job({first}); COMMIT");
            client.batch_execute(&cancel).await.unwrap();

            // Such a commit may not look for the next job, so the upkeep of its queue fetches the key.
            if level == "SERIALIZABLE" {
                assert_eq!(claim(&served).await, None);
                let adopt = "SELECT esker.adopt_keys('served', 1000)";
                client.batch_execute(adopt).await.unwrap();
            }
            assert_eq!(claim(&served).await, Some(next), "{level}");
            assert!(served.cancel(next).await.unwrap());
        }
    }
}
