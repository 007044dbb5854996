//! Queues on Postgres: the cost of claims, shared commits, and lost connections.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use esker_coord_postgres::Options;
use esker_coord_runtime::{Clock, DeadPage, NewJob, Queue, QueueOptions, Start, last_error};
use esker_testing::{poll_while, postgres::Server};
use futures_util::future::join_all;
use tokio_postgres::{
    Client,
    types::{ToSql, Type},
};

use crate::support::{Database, pages, stats};

/// The number of jobs of each kind that a claim must not read.
const MANY: i64 = 50_000;

/// Fills a queue with ready jobs, scheduled jobs of a higher priority, claimed jobs with and without attempts left, and dead
/// jobs.
async fn fill(client: &Client, queue: &str) {
    let insert = "INSERT INTO esker.jobs (id, queue, state, priority, run_at, attempts, max_attempts, \
        visibility_timeout_s, backoff_base_s, created_at, token, worker, claimed_at, claim_expires_at, payload) \
        SELECT nextval('esker.job_id'), $1, state, priority, run_at, attempts, attempts + 1, 300, 5, 0, \
            CASE WHEN attempts > 0 THEN n END, CASE WHEN attempts > 0 THEN 'w' END, \
            CASE WHEN attempts > 0 THEN 0 END, CASE WHEN attempts > 0 THEN 9000000000 + n END, 'payload' \
        FROM generate_series(1, $2) n, (VALUES ('pending', 0, 0, 0), ('pending', 9, 9000000000, 0), \
            ('processing', 5, 0, 1), ('final_attempt', 5, 0, 2)) AS kinds (state, priority, run_at, attempts)";
    client
        .execute_typed(insert, &[(&queue, Type::TEXT), (&MANY, Type::INT8)])
        .await
        .unwrap();
    let dead = "INSERT INTO esker.dead_jobs (id, queue, priority, run_at, attempts, max_attempts, visibility_timeout_s, \
        backoff_base_s, created_at, died_at, payload) \
        SELECT nextval('esker.job_id'), $1, 9, 0, 3, 3, 300, 5, 0, 0, 'payload' FROM generate_series(1, $2)";
    client
        .execute_typed(dead, &[(&queue, Type::TEXT), (&MANY, Type::INT8)])
        .await
        .unwrap();
}

/// Adds a running job with a serial key, and many that wait for it.
async fn fill_with_a_key(client: &Client, queue: &str) {
    let insert = "INSERT INTO esker.jobs (id, queue, state, priority, run_at, attempts, max_attempts, \
        visibility_timeout_s, backoff_base_s, created_at, token, worker, claimed_at, claim_expires_at, payload, serial_key, \
        serial_limit) SELECT nextval('esker.job_id'), $1, CASE WHEN n = 1 THEN 'processing' ELSE 'waiting' END, 9, n, \
            CASE WHEN n = 1 THEN 1 ELSE 0 END, 3, 300, 5, 0, CASE WHEN n = 1 THEN 7 END, CASE WHEN n = 1 THEN 'w' END, \
            CASE WHEN n = 1 THEN 0 END, CASE WHEN n = 1 THEN 9000000000 END, 'payload', 'hot', 2 \
        FROM generate_series(1, $2) n";
    let parameters: [(&(dyn ToSql + Sync), Type); 2] = [(&queue, Type::TEXT), (&MANY, Type::INT8)];
    client.execute_typed(insert, &parameters).await.unwrap();
}

/// Adds jobs whose claims expired within 20 seconds. The last two are urgent.
async fn fill_with_expired_claims(client: &Client, queue: &str, count: i64) {
    let insert = "INSERT INTO esker.jobs (id, queue, state, priority, run_at, attempts, max_attempts, \
        visibility_timeout_s, backoff_base_s, created_at, token, worker, claimed_at, claim_expires_at, payload) \
        SELECT nextval('esker.job_id'), $1, 'processing', CASE WHEN n > $2 - 2 THEN 9 ELSE 0 END, 0, 1, 3, 300, 5, 0, 7, \
            'w', 0, 1000 + n * 20 / ($2 + 1), 'payload' FROM generate_series(1, $2) n";
    let parameters: [(&(dyn ToSql + Sync), Type); 2] = [(&queue, Type::TEXT), (&count, Type::INT8)];
    client.execute_typed(insert, &parameters).await.unwrap();
}

/// Runs a statement. Returns the number of whole tables that it read, and the number of rows and index entries.
async fn cost(client: &mut Client, sql: &str) -> (i64, i64) {
    let transaction = client.transaction().await.unwrap();
    // The server's counters still include earlier transactions of the last second.
    let stats = "SELECT sum(seq_scan)::bigint, (sum(idx_tup_fetch) + sum(seq_tup_read))::bigint + \
        (SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid))::bigint FROM pg_index i \
            JOIN pg_class c ON c.oid = i.indrelid WHERE c.relname IN ('jobs', 'dead_jobs', 'queues', 'stream_events')) \
        FROM pg_stat_xact_user_tables WHERE relname IN ('jobs', 'dead_jobs', 'queues', 'stream_events')";
    let before = transaction.query_one(stats, &[]).await.unwrap();
    transaction.batch_execute(sql).await.unwrap();
    let after = transaction.query_one(stats, &[]).await.unwrap();
    let spent = |column| after.get::<_, i64>(column) - before.get::<_, i64>(column);
    (spent(0), spent(1))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn cq_08_jobs_that_cannot_be_claimed_cost_a_claim_nothing() {
    let database = Database::new();
    let store = database.open_ready(Options::default()).await;
    let mut client = database.client().await;
    fill(&client, "full").await;
    fill(&client, "other").await;
    // The server's statistics know no keys.
    client.batch_execute("ANALYZE esker.jobs").await.unwrap();
    fill_with_a_key(&client, "full").await;

    for statement in [
        "SELECT * FROM esker.claim_many(NULL, ARRAY['full'], ARRAY['w'], ARRAY[1], ARRAY[8], 1000, 4194304)",
        "SELECT * FROM esker.claim_many(NULL, ARRAY['full', 'other'], ARRAY['w', 'v'], ARRAY[1, 2], ARRAY[4, 4], 1000, 4194304)",
        "SELECT * FROM esker.next_ready(NULL, 'full')",
        "SELECT esker.enqueue(NULL, ARRAY['full'], ARRAY[1], ARRAY[NULL]::bigint[], ARRAY[NULL]::bigint[], ARRAY[0], \
            ARRAY[NULL]::bigint[], ARRAY[3], ARRAY[300], ARRAY[5], ARRAY[NULL]::bigint[], ARRAY[NULL]::bigint[], \
            ARRAY['p'::bytea], NULL, ARRAY['skip'], NULL, ARRAY[0], NULL)",
        "INSERT INTO esker.unsettled_keys (queue, serial_key, serial_limit) VALUES ('full', 'hot', 2); \
            SELECT * FROM esker.claim_many(NULL, ARRAY['full'], ARRAY['w'], ARRAY[1], ARRAY[8], 1000, 4194304)",
    ] {
        let (scans, looked) = cost(&mut client, statement).await;
        assert_eq!(scans, 0, "{statement}");
        assert!(
            looked < 150,
            "{statement} looked at {looked} rows and index entries"
        );
    }

    // The store's own connections planned their statements while the tables were empty.
    let queue = store.queue("full", QueueOptions::default()).unwrap();
    let claimed = queue.claim_batch("worker", 3).await.unwrap();
    assert_eq!(claimed.len(), 3);
    assert_eq!(queue.ack_batch(&claimed).await.unwrap(), 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn cq_08_plans_that_were_made_for_empty_tables_stay_right_when_they_fill() {
    let database = Database::new();
    database.open_ready(Options::default()).await;
    let mut client = database.client().await;
    let filler = database.client().await;

    // The server's statistics say that the tables are empty, and stay so.
    let empty = "ALTER TABLE esker.jobs SET (autovacuum_enabled = off)";
    filler.batch_execute(empty).await.unwrap();
    filler.batch_execute("VACUUM ANALYZE esker.jobs").await.unwrap();

    let claim =
        "SELECT * FROM esker.claim_many(NULL, ARRAY['full'], ARRAY['w'], ARRAY[1], ARRAY[8], 1000, 4194304)";
    let change =
        "INSERT INTO esker.unsettled_keys (queue, serial_key, serial_limit) VALUES ('full', 'hot', 2);";
    let after_change = format!("{change} {claim}");
    let of_one_job = "SELECT esker.claim_one(NULL, 'full', 7, 'w'), esker.heartbeat(NULL, 'full', 0, 7, 'w', 9), \
        esker.report(NULL, 'full', 0, 7, 'w', '1'), esker.ack_one(NULL, 'full', 0, 7, 'w'), \
        (SELECT count(*) FROM esker.live_job(0)), (SELECT count(*) FROM esker.dead_job(0))";

    for _ in 0..10 {
        assert_eq!(cost(&mut client, of_one_job).await, (0, 0));
        assert_eq!(cost(&mut client, claim).await, (0, 0));
        assert_eq!(cost(&mut client, &after_change).await, (0, 0));
    }

    fill(&filler, "full").await;
    fill_with_a_key(&filler, "full").await;
    for claim in [claim, &after_change, of_one_job] {
        let (scans, looked) = cost(&mut client, claim).await;
        assert!(
            scans == 0 && looked < 150,
            "{scans} scans, {looked} rows and index entries: {claim}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_08_expired_claims_cost_a_claim_the_same_at_any_number() {
    let database = Database::new();
    database.open_ready(Options::default()).await;
    let mut client = database.client().await;
    let mut costs = Vec::new();
    for (queue, count) in [("few", 22_000), ("many", 88_000)] {
        fill_with_expired_claims(&client, queue, count).await;
        let claim = format!(
            "SELECT * FROM esker.claim_many(NULL, ARRAY['{queue}'], ARRAY['w'], ARRAY[1], ARRAY[8], 1000, 4194304)"
        );
        let (scans, looked) = cost(&mut client, &claim).await;
        assert_eq!(scans, 0);
        costs.push(looked);
    }
    assert!(
        costs[1] < costs[0] + costs[0] / 20,
        "{costs:?} rows and index entries"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn ci_02_one_dead_job_of_many_is_redriven_at_its_own_cost() {
    let database = Database::new();
    let _store = database.open_ready(Options::default()).await;
    let mut client = database.client().await;
    fill(&client, "full").await;
    let middle = "SELECT min(id) + $1 / 2 FROM esker.dead_jobs";
    let row = client
        .query_typed_one(middle, &[(&MANY, Type::INT8)])
        .await
        .unwrap();
    let redrive = format!("SELECT esker.redrive(NULL, 'full', {})", row.get::<_, i64>(0));
    let (scans, looked) = cost(&mut client, &redrive).await;
    assert!(
        scans == 0 && looked < 50,
        "{scans} scans, {looked} rows and index entries"
    );
    // Without an id, every dead job is redriven.
    let all = "SELECT esker.redrive(NULL, 'full', NULL)";
    assert_eq!(client.query_one(all, &[]).await.unwrap().get::<_, i64>(0), MANY);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_08_earlier_claims_cost_a_claim_nothing() {
    // On a shared server, another test's open transaction could hold back the vacuum.
    let server = Server::start();
    let database = Database::on(&server.admin());
    let store = database.open_ready(Options::default()).await;
    let client = database.client().await;
    // The server's own vacuum would hide the store's.
    let own = "ALTER TABLE esker.jobs SET (autovacuum_enabled = off)";
    client.batch_execute(own).await.unwrap();

    let queue = store.queue("burst", QueueOptions::default()).unwrap();
    let claim =
        "SELECT * FROM esker.claim_many(NULL, ARRAY['burst'], ARRAY['w'], ARRAY[1], ARRAY[1], 1000, 4194304)";
    let fill = async |count: usize| {
        queue.enqueue_batch(vec!["job"; count]).await.unwrap();
    };

    fill(1000).await;
    // The first run also loads the session's caches.
    pages(&client, claim).await;
    let fresh = pages(&client, claim).await;

    fill(45_000).await;
    // The last of these claims starts the vacuum, so that no row changes while it runs.
    for _ in 0..40 {
        assert_eq!(queue.claim_batch("worker", 1000).await.unwrap().len(), 1000);
    }
    poll_while!(stats(&store).vacuums == 0, tokio::task::yield_now().await);

    let later = pages(&client, claim).await;
    assert!(later < 200, "{later} pages, {fresh} in a fresh table");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_08_a_claim_that_finds_nothing_only_reads() {
    let database = Database::new();
    let store = database.open().await;
    let queue = store.queue("idle", QueueOptions::default()).unwrap();
    let later = NewJob::new("later").start(Start::After(1000));
    queue.enqueue(later).await.unwrap();
    queue.enqueue("now").await.unwrap();
    assert!(queue.claim_one("holder").await.unwrap().is_some());
    let client = database.client().await;
    let look = "BEGIN; SELECT * FROM esker.claim_many(NULL, ARRAY['idle', 'none'], ARRAY['w', 'w'], ARRAY[1, 1], \
        ARRAY[8, 8], 1000, 4194304)";
    client.batch_execute(look).await.unwrap();
    let wrote = client
        .query_one("SELECT pg_current_xact_id_if_assigned() IS NOT NULL", &[])
        .await
        .unwrap();
    assert!(
        !wrote.get::<_, bool>(0),
        "a claim that found nothing wrote something"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_09_enqueues_claims_and_acks_that_wait_together_share_a_commit() {
    let database = Database::new();
    // An index that is still being built would wait for the transaction below, and that one for the index.
    let store = database.open_ready(Options::default()).await;
    let queue = store.queue("busy", QueueOptions::default()).unwrap();
    queue.enqueue("makes the queue").await.unwrap();
    let client = database.client().await;
    // This lock keeps every other transaction from changing jobs.
    let hold = "BEGIN; LOCK TABLE esker.jobs IN EXCLUSIVE MODE";

    client.batch_execute(hold).await.unwrap();
    let before = stats(&store).batches;
    let mut enqueues = Box::pin(join_all((0..63).map(|_| queue.enqueue("one of many"))));
    assert!(futures_util::poll!(&mut enqueues).is_pending());
    client.batch_execute("COMMIT").await.unwrap();
    let mut ids: Vec<i64> = enqueues.await.into_iter().map(Result::unwrap).collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 63);
    let then = stats(&store).batches;
    assert!(then - before <= 4);

    client.batch_execute(hold).await.unwrap();
    let workers: Vec<String> = (0..32).map(|number| format!("worker {number}")).collect();
    let mut claims = Box::pin(join_all(
        workers.iter().map(|worker| queue.claim_batch(worker, 2)),
    ));
    assert!(futures_util::poll!(&mut claims).is_pending());
    client.batch_execute("COMMIT").await.unwrap();
    let handles: Vec<_> = claims.await.into_iter().map(Result::unwrap).collect();
    for (worker, claimed) in workers.iter().zip(&handles) {
        assert_eq!(claimed.len(), 2);
        assert!(
            claimed
                .iter()
                .all(|handle| handle.job().worker.as_ref().unwrap().as_str() == worker)
        );
    }
    let claimed = stats(&store).batches;
    assert!(claimed - then <= 4);

    client.batch_execute(hold).await.unwrap();
    let mut acks = Box::pin(join_all(
        handles.iter().flatten().map(esker_coord_runtime::JobHandle::ack),
    ));
    assert!(futures_util::poll!(&mut acks).is_pending());
    client.batch_execute("COMMIT").await.unwrap();
    assert!(acks.await.into_iter().all(Result::unwrap));
    assert!(stats(&store).batches - claimed <= 4);
    assert!(queue.claim_one("worker").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_02_concurrent_claims_do_not_wait_for_each_other() {
    let database = Database::new();
    let store = database.open().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let first = queue.enqueue("first").await.unwrap();
    let second = queue.enqueue("second").await.unwrap();
    // Another claim has locked the first job.
    let client = database.client().await;
    client
        .batch_execute(&format!(
            "BEGIN; SELECT * FROM esker.jobs WHERE id = {first} FOR UPDATE"
        ))
        .await
        .unwrap();
    assert_eq!(queue.claim_one("w").await.unwrap().unwrap().job().id, second);
    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(queue.claim_one("w").await.unwrap().unwrap().job().id, first);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_02_concurrent_claims_take_urgent_jobs_from_thousands_of_expired_claims() {
    let database = Database::new();
    let store = database.open().await;
    let client = database.client().await;
    fill_with_expired_claims(&client, "q", 3000).await;
    let urgent = "SELECT id FROM esker.jobs WHERE priority = 9 ORDER BY id";
    let urgent = client.query(urgent, &[]).await.unwrap();
    let [first, second] = [0, 1].map(|n| urgent[n].get::<_, i64>(0));
    // Another claim has locked the first job.
    client
        .batch_execute(&format!(
            "BEGIN; SELECT * FROM esker.jobs WHERE id = {first} FOR UPDATE"
        ))
        .await
        .unwrap();
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    assert_eq!(queue.claim_one("w").await.unwrap().unwrap().job().id, second);
    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(queue.claim_one("w").await.unwrap().unwrap().job().id, first);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_01_an_open_transaction_blocks_nobody_from_a_new_queue() {
    let database = Database::new();
    let store = database.open().await;
    let mut held = store.begin().await.unwrap();
    held.enqueue("new", "held").await.unwrap();
    let queue = store.queue("new", QueueOptions::default()).unwrap();
    queue.enqueue("free").await.unwrap();
    held.commit().await.unwrap();
    assert_eq!(queue.claim_batch("w", 9).await.unwrap().len(), 2);
    let inspection = store.inspect().await.unwrap();
    assert_eq!(inspection.queues.len(), 1);
    assert_eq!(inspection.queues[0].running, 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_05_the_database_gives_dead_jobs_the_contracts_last_errors() {
    let database = Database::new();
    database.open().await;
    let client = database.client().await;
    let functions = "SELECT string_agg(prosrc, ' ') FROM pg_proc WHERE pronamespace = 'esker'::regnamespace";
    let source: String = client.query_one(functions, &[]).await.unwrap().get(0);
    for text in [last_error::EXPIRED, last_error::FAILED, last_error::MAX_ATTEMPTS] {
        assert!(source.contains(&format!("'{text}'")), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_05_a_worker_and_its_errors_may_be_any_text() {
    let database = Database::new();
    let store = database.open().await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let id = queue.enqueue("payload").await.unwrap();
    let (worker, error) = ("w\0\u{1}".repeat(2000), "went\0wrong\u{1}0");
    let handle = queue.claim_one(&worker).await.unwrap().unwrap();
    assert_eq!(
        queue.get_job(id).await.unwrap().unwrap().worker.unwrap().as_str(),
        worker
    );
    assert!(handle.fail(Some(error)).await.unwrap());
    let dead = queue.dead_jobs(DeadPage { after: 0, limit: 5 }).await.unwrap();
    assert_eq!(dead[0].last_error.as_deref(), Some(error));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_08_an_idle_worker_is_not_woken_by_other_queues_and_sends_no_statement() {
    let database = Database::new();
    let (one, other) = (
        database.open_ready(Options::default()).await,
        database.open_ready(Options::default()).await,
    );
    let queue = other.queue("mine", QueueOptions::default()).unwrap();
    let mut wakes = queue.listen().await.unwrap();
    let before = stats(&other);
    let busy = one.queue("busy", QueueOptions::default()).unwrap();
    for _ in 0..50 {
        busy.enqueue("job").await.unwrap();
    }
    one.queue("mine", QueueOptions::default())
        .unwrap()
        .enqueue("job")
        .await
        .unwrap();
    assert!(wakes.recv().await.is_some());
    assert!(wakes.try_recv().unwrap().is_none());
    assert_eq!(stats(&other).statements, before.statements);
    assert!(queue.claim_one("w").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_02_a_database_with_serializable_isolation_fails_no_call() {
    let database = Database::new();
    let client = database.client().await;
    let set = format!(
        "ALTER DATABASE {} SET default_transaction_isolation = 'serializable'",
        database.name()
    );
    client.batch_execute(&set).await.unwrap();

    let (one, other) = tokio::join!(database.open(), database.open());
    let stores = [one, other];
    let works = (0..40).map(|number| {
        let store = stores[number % 2].clone();
        async move {
            store.stream("s")?.publish("event").await?;
            let queue = store.queue("q", QueueOptions::default())?;
            queue.enqueue("job").await?;
            poll_while!(queue.claim_one("w").await?.is_none());
            Ok::<_, esker_coord_runtime::Error>(())
        }
    });
    for done in join_all(works).await {
        done.unwrap();
    }

    assert_eq!(
        stores[0].stream("s").unwrap().read_since(39, 9).await.unwrap()[0].offset,
        40
    );
}

/// Claims three jobs under a worker's name that others use too, and acknowledges them.
async fn work(queue: &Queue, working: &AtomicUsize, done: &Mutex<BTreeSet<i64>>) {
    let Ok(claimed) = queue.claim_batch("the same name", 3).await else {
        return;
    };
    working.fetch_add(claimed.len(), Ordering::SeqCst);
    for handle in claimed {
        // An acknowledgement with a lost answer may have been committed. If not, the job comes again.
        if let Ok(true) | Err(_) = handle.ack().await {
            done.lock().unwrap().insert(handle.job().id);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_02_lost_connections_strand_no_job() {
    const JOBS: usize = 200;
    let database = Database::new();
    let clock = Clock::manual(1_700_000_000);
    let options = || Options {
        clock: Some(clock.clone()),
        pool_size: 4,
        ..Options::default()
    };
    let stores = [
        database.open_with(options()).await,
        database.open_with(options()).await,
    ];

    let many = QueueOptions {
        max_attempts: 1000,
        ..QueueOptions::default()
    };
    stores[0]
        .queue("q", many)
        .unwrap()
        .enqueue_batch((0..JOBS).map(|number| number.to_string()))
        .await
        .unwrap();

    let working = Arc::new(AtomicUsize::new(0));
    let done = Arc::new(Mutex::new(BTreeSet::new()));
    let over = Arc::new(AtomicBool::new(false));
    let workers: Vec<_> = (0..6)
        .map(|number| {
            let queue = stores[number % 2].queue("q", many).unwrap();
            let working = working.clone();
            let done = done.clone();
            let over = over.clone();
            tokio::spawn(async move {
                // Some jobs may stay claimed after a lost answer, hence the flag.
                while done.lock().unwrap().len() < JOBS && !over.load(Ordering::SeqCst) {
                    work(&queue, &working, &done).await;
                }
            })
        })
        .collect();

    for cut in 1..=8 {
        poll_while!(
            working.load(Ordering::SeqCst) < cut * 20 && done.lock().unwrap().len() < JOBS,
            tokio::task::yield_now().await
        );
        database.cut_connections().await;
        // Claims with lost answers expire.
        clock.advance(301);
    }

    over.store(true, Ordering::SeqCst);
    for worker in workers {
        worker.await.unwrap();
    }

    // No worker holds a claim any more, so the clock may advance.
    let queue = stores[0].queue("q", many).unwrap();
    while done.lock().unwrap().len() < JOBS {
        clock.advance(301);
        work(&queue, &working, &done).await;
    }

    // Only jobs whose acknowledgement was lost may be left.
    clock.advance(301);
    let queue = database.open_with(options()).await.queue("q", many).unwrap();
    let left = queue.claim_batch("w", 1000).await.unwrap();
    assert_eq!(queue.ack_batch(&left).await.unwrap(), left.len());
    assert_eq!(queue.next_ready_at().await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_16_a_purge_in_slices_leaves_no_steps_behind() {
    let database = Database::with_tables();
    let jobs = database.open().await.inspected_queue("q").unwrap();
    let id = jobs.enqueue("x").await.unwrap();
    assert!(jobs.signal(id, "go", &true).await.unwrap());
    let held = jobs.claim_one("w").await.unwrap().unwrap();
    assert!(held.fail(None).await.unwrap());

    jobs.purge_in_slices().await.unwrap().finish().await.unwrap();
    let client = database.client().await;
    assert_eq!(
        client.execute("SELECT FROM esker.job_steps", &[]).await.unwrap(),
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ci_02_a_redrive_reads_no_dead_jobs_of_other_queues() {
    let database = Database::with_tables();
    let mut client = database.client().await;
    let dead = "INSERT INTO esker.dead_jobs (id, queue, priority, run_at, attempts, max_attempts, visibility_timeout_s, \
            backoff_base_s, created_at, died_at, payload) \
        SELECT n, 'many', 0, 0, 3, 3, 300, 5, 0, 0, '' FROM generate_series(1, 2000) n; \
        ANALYZE esker.dead_jobs; UPDATE esker.dead_jobs SET queue = 'few' WHERE id = 1000";
    client.batch_execute(dead).await.unwrap();

    let (_, looked) = cost(&mut client, "SELECT esker.redrive(NULL, 'few', NULL)").await;
    assert!((1..30).contains(&looked), "{looked} rows and index entries");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cp_04_a_signal_reads_no_other_steps_of_its_job() {
    let database = Database::with_tables();
    let client = database.client().await;
    let steps = "SELECT esker.enqueue_job('q', '1'); INSERT INTO esker.job_steps (job_id, name, created_at, value, signal_order) \
        SELECT id, n::text, 0, '1', nullif(n % 2 * n, 0) FROM esker.jobs, generate_series(1, 1000) n; ANALYZE esker.job_steps";
    client.batch_execute(steps).await.unwrap();

    let signal = "BEGIN; SELECT esker.signal_job(id, 'go', '1'::text) FROM esker.jobs";
    client.batch_execute(signal).await.unwrap();
    let read =
        "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'job_steps'";
    let read: i64 = client.query_one(read, &[]).await.unwrap().get(0);
    assert!(read < 10, "{read} steps");
    let order = "SELECT signal_order FROM esker.job_steps WHERE name = 'go'";
    assert_eq!(client.query_one(order, &[]).await.unwrap().get::<_, i64>(0), 1000);
}
