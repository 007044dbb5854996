//! Claims and polls while an old snapshot blocks the vacuum (CQ-21 to CQ-26).

use std::{cell::Cell, time::Duration};

use esker_coord_runtime::{
    Admission, Attempt, CancellationToken, ClaimRequest, Clock, Exchange, JobHandle, LocalName, Name, NewJob,
    Queue, QueueEngine as _, QueueOptions, QueuePoll, SettingsChange, Start, Store, WorkOptions,
};
use esker_testing::{poll_while, postgres::Server};
use tokio_postgres::Client;

use crate::{
    contract::options,
    support::{Database, engine, stats},
};

const NOW: i64 = 1000;

/// A store that has noticed an old snapshot.
struct Scene {
    store: Store,
    queue: Queue,
    clock: Clock,
    holder: Client,
    client: Client,
    database: Database,
}

impl Scene {
    async fn new() -> Self {
        Self::in_database(Database::with_tables()).await
    }

    async fn in_database(database: Database) -> Self {
        let clock = Clock::manual(NOW);
        let store = database.open_ready(options(&clock)).await;
        let scene = Self {
            queue: store.queue("q", QueueOptions::default()).unwrap(),
            holder: database.client().await,
            client: database.client().await,
            store,
            clock,
            database,
        };

        let hold = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1";
        scene.holder.batch_execute(hold).await.unwrap();
        scene.execute("SELECT pg_current_xact_id()").await;
        // Ten large claims lead to a check, and without dead rows it takes two to see that a snapshot is old.
        for _ in 0..20 {
            assert!(scene.claim_ids(100).await.is_empty());
        }
        scene
    }

    async fn execute(&self, sql: &str) {
        self.client.batch_execute(sql).await.unwrap();
    }

    async fn number(&self, sql: &str) -> i64 {
        self.client.query_one(sql, &[]).await.unwrap().get(0)
    }

    async fn claim(&self) -> JobHandle {
        self.queue.claim_one("w").await.unwrap().unwrap()
    }

    async fn claim_ids(&self, count: i64) -> Vec<i64> {
        let claimed = self.queue.claim_batch("w", count).await.unwrap();
        claimed.iter().map(|handle| handle.job().id).collect()
    }

    async fn poll(&self) -> QueuePoll {
        let queues = vec![Name::new("q").unwrap()];
        engine(&self.store).poll_queues(queues).await.unwrap()[0]
    }

    async fn next_time(&self) -> Option<i64> {
        self.poll().await.next_work().map(|time| time.at)
    }

    /// Finishes some jobs of a backlog, so that the bookmark moves past all that came before.
    async fn move_on(&self) {
        for _ in 0..2 {
            let claimed = self.queue.claim_batch("w", 3).await.unwrap();
            assert_eq!(self.queue.ack_batch(&claimed).await.unwrap(), 3);
        }
    }

    /// Asserts that the next claim gets this job, and finishes it.
    async fn expect_next(&self, id: i64, reason: &str) {
        let handle = self.claim().await;
        assert_eq!(handle.job().id, id, "{reason}");
        assert!(handle.ack().await.unwrap());
    }

    /// Inserts a job with the earliest start, as a copy does. `stamp` is SQL.
    async fn insert(&self, stamp: &str) -> i64 {
        let insert = format!(
            "INSERT INTO esker.jobs (id, queue, priority, run_at, max_attempts, visibility_timeout_s, \
                backoff_base_s, created_at, payload, written_by) \
            VALUES (nextval('esker.job_id'), 'q', 0, 0, 3, 300, 5, 0, '', {stamp}) RETURNING id"
        );
        self.number(&insert).await
    }

    /// Closes the store, and asserts that it has read only a few index entries for each of so many jobs.
    async fn assert_few_reads(self, jobs: i64) {
        // Sessions report their statistics when they end.
        self.store.close().await;
        let deleted = "SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'jobs'";
        let sessions = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()";
        poll_while!(self.number(sessions).await > 2 || self.number(deleted).await < jobs);

        let read = "SELECT sum(idx_tup_read)::bigint FROM pg_stat_user_indexes";
        let per_job = self.number(read).await / jobs;
        assert!((1..30).contains(&per_job), "{per_job} index entries for each job");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_21_a_worker_does_not_reread_finished_jobs_behind_a_locked_one() {
    const JOBS: i64 = 1000;
    let scene = Scene::new().await;
    scene
        .queue
        .configure(SettingsChange::new().concurrency(10))
        .await
        .unwrap();
    let jobs = (0..=JOBS).map(|number| NewJob::new("x").priority(-(number % 2)));
    let locked = scene.queue.enqueue_batch(jobs).await.unwrap()[0];
    let session = scene.database.client().await;
    let lock = format!("BEGIN; SELECT FROM esker.jobs WHERE id = {locked} FOR UPDATE");
    session.batch_execute(&lock).await.unwrap();

    let stop = CancellationToken::new();
    let started = Cell::new(0);
    let handler = async |_: &Attempt| {
        started.set(started.get() + 1);
        if started.get() == JOBS {
            stop.cancel();
        }
        Ok(())
    };
    let options = WorkOptions {
        concurrency: 10,
        ..WorkOptions::default()
    };
    scene
        .store
        .work(&["q"], options, handler, stop.clone())
        .await
        .unwrap();

    drop(session);
    scene.assert_few_reads(JOBS).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_21_past_deadlines_expiries_and_settled_keys_are_not_reread() {
    let scene = Scene::new().await;
    let unsettle = "INSERT INTO esker.unsettled_keys (queue, serial_key, serial_limit) \
        SELECT 'q', 'key', 1 FROM generate_series(1, 20)";
    for round in 0..60 {
        // Each round's jobs come before all finished ones.
        let job = NewJob::new("x")
            .start(Start::At(NOW - round))
            .expires_in(Duration::from_secs(i64::unsigned_abs(302 * round + 5)));
        scene.queue.enqueue_batch(vec![job; 10]).await.unwrap();
        scene.execute(unsettle).await;

        let claimed = scene.queue.claim_batch("w", 20).await.unwrap();
        assert_eq!(scene.queue.ack_batch(&claimed).await.unwrap(), 10);
        scene.clock.advance(301);
        assert_eq!(scene.next_time().await, None);
    }
    scene.assert_few_reads(600).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_21_a_bookmark_holds_100_priorities_and_lists_100_ready_and_20_delayed_jobs() {
    let scene = Scene::new().await;
    let advance =
        |queue: &str, mark: &str| format!("esker.advance_bookmark({NOW}, '{queue}', {mark}, false)");

    for (name, start, listed) in [("ready", 0, 100), ("delayed", 10, 20)] {
        let keep = format!("CREATE TABLE {name} AS SELECT {} AS mark", advance(name, "NULL"));
        scene.execute(&keep).await;
        let queue = scene.store.queue(name, QueueOptions::default()).unwrap();
        let jobs = vec![NewJob::new("x").start(Start::After(start)); 110];
        queue.enqueue_batch(jobs).await.unwrap();

        let front = format!(
            "SELECT cardinality(({}).front)::bigint FROM {name}",
            advance(name, "mark")
        );
        assert_eq!(scene.number(&front).await, listed, "CQ-26");
    }

    let has_bookmark = format!("SELECT count(({}).origin)", advance("q", "NULL"));
    for (priorities, bookmarks) in [(1..=100, 1), (0..=0, 0)] {
        let jobs = priorities.map(|priority| NewJob::new("x").priority(priority));
        scene.queue.enqueue_batch(jobs).await.unwrap();
        assert_eq!(scene.number(&has_bookmark).await, bookmarks);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_22_each_queue_has_its_own_bookmark_and_a_claim_keeps_to_its_lowest_priority() {
    let scene = Scene::new().await;
    let mut ids = Vec::new();
    for (name, priorities) in [("a", [5, 4, 3, 2]), ("b", [9, 8, 7, 6])] {
        let queue = scene.store.queue(name, QueueOptions::default()).unwrap();
        let jobs = priorities.map(|priority| NewJob::new("x").priority(priority));
        ids.push(queue.enqueue_batch(jobs).await.unwrap());
    }
    let names = ["a", "b"].map(|name| Name::new(name).unwrap());

    for (round, lowest) in [[5, 9], [4, 8], [3, 7]].into_iter().enumerate() {
        let requests = names.iter().zip(lowest).map(|(name, min_priority)| ClaimRequest {
            queue: name.clone(),
            count: 9,
            ahead: 0,
            min_priority,
            admission: Admission::All,
        });
        let exchange = Exchange {
            acks: Vec::new(),
            claims: requests.collect(),
            worker: LocalName::new("w").unwrap(),
            token: lowest[0],
        };
        let reply = engine(&scene.store).exchange(exchange).await.unwrap();
        let claimed = reply.claims.iter().flat_map(|claim| &claim.jobs);
        let claimed: Vec<_> = claimed.map(|claimed| claimed.job.id).collect();
        assert_eq!(claimed, [ids[0][round], ids[1][round]]);

        let polls = engine(&scene.store).poll_queues(names.to_vec()).await.unwrap();
        let next = lowest.map(|claimed| QueuePoll::Ready {
            priority: claimed - 1,
            now: NOW,
        });
        assert_eq!(polls, next);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_23_a_poll_finds_the_earliest_start_and_the_most_urgent_due_job_of_all_priorities() {
    let scene = Scene::new().await;
    let jobs = [(9, 30), (5, 10), (3, 10), (1, 20)]
        .map(|(priority, delay)| NewJob::new("x").priority(priority).start(Start::After(delay)));
    let ids = scene.queue.enqueue_batch(jobs).await.unwrap();
    assert_eq!(scene.next_time().await, Some(NOW + 10));

    scene.clock.advance(10);
    assert!(matches!(scene.poll().await, QueuePoll::Ready { priority: 5, .. }));
    assert_eq!(scene.claim_ids(9).await, ids[1..3]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_23_a_new_limit_counts_the_running_jobs_whether_or_not_it_is_their_last_attempt() {
    let scene = Scene::new().await;
    let jobs = [1, 3, 1, 3, 3].map(|attempts| NewJob::new("x").max_attempts(attempts));
    let ids = scene.queue.enqueue_batch(jobs).await.unwrap();
    assert_eq!(scene.claim_ids(2).await, ids[..2]);

    let limit = SettingsChange::new().concurrency(3);
    scene.queue.configure(limit).await.unwrap();
    assert_eq!(scene.claim_ids(9).await, [ids[2]]);
    assert!(scene.claim_ids(9).await.is_empty());

    assert!(scene.queue.cancel(ids[0]).await.unwrap());
    assert_eq!(scene.claim_ids(9).await, [ids[3]]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_23_after_the_deadline_of_an_ended_job_a_poll_finds_the_next_deadline() {
    for attempts in [1, 3] {
        let scene = Scene::new().await;
        let jobs = vec![NewJob::new("x").max_attempts(attempts); 2];
        scene.queue.enqueue_batch(jobs).await.unwrap();
        let ended = scene.claim().await;
        scene.clock.advance(10);
        scene.claim().await;
        assert!(ended.ack().await.unwrap());

        for seconds in [291, 9] {
            scene.clock.advance(seconds);
            assert_eq!(scene.next_time().await, Some(NOW + 311));
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_23_after_one_expiry_a_poll_finds_the_next_also_among_jobs_that_wait_for_a_key() {
    let scene = Scene::new().await;
    let queue = &scene.queue;
    let keyed = [
        NewJob::new("x").serial("key", 1),
        NewJob::new("x").tenant("ann", 1),
    ];
    queue.enqueue_batch(keyed.clone()).await.unwrap();
    assert_eq!(scene.claim_ids(9).await.len(), 2);

    let delayed = NewJob::new("x").start(Start::After(100));
    let unclaimable = [delayed.clone()].into_iter().chain(keyed).chain([delayed]);
    let ids = queue.enqueue_batch(unclaimable).await.unwrap();
    assert_eq!(scene.next_time().await, Some(NOW + 100));

    // Another program gives them their expiries, after the bookmark has seen them.
    for (id, seconds) in ids.into_iter().zip([5, 10, 15, 20]) {
        let update = format!("UPDATE esker.jobs SET expires_at = {NOW} + {seconds} WHERE id = {id}");
        scene.execute(&update).await;
    }

    for expired in 0..4 {
        assert!(scene.claim_ids(9).await.is_empty());
        assert_eq!(
            scene.number("SELECT count(*) FROM esker.dead_jobs").await,
            expired
        );
        assert_eq!(scene.next_time().await, Some(NOW + 5 * (expired + 1)));
        scene.clock.advance(5);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_22_a_job_that_appears_before_a_backlog_is_claimed_next() {
    let scene = Scene::new().await;
    let queue = &scene.queue;
    let early = || NewJob::new("early").start(Start::At(1));
    let delayed = queue
        .enqueue(NewJob::new("x").start(Start::After(50)))
        .await
        .unwrap();
    let sleeper = queue.enqueue("x").await.unwrap();
    let sleeper_token = scene.claim().await.token();
    let dead = queue.enqueue("x").await.unwrap();
    assert!(scene.claim().await.fail(None).await.unwrap());
    let mut transaction = scene.store.begin().await.unwrap();
    let late = transaction.enqueue("q", "x").await.unwrap();
    queue.enqueue_batch(["backlog"; 300]).await.unwrap();

    scene.move_on().await;
    transaction.commit().await.unwrap();
    scene.expect_next(late, "a late commit").await;
    scene
        .expect_next(queue.enqueue(early()).await.unwrap(), "a past start")
        .await;
    scene.expect_next(scene.insert("DEFAULT").await, "a copy").await;
    assert!(queue.redrive(dead).await.unwrap());
    scene.expect_next(dead, "a redrive").await;
    assert!(queue.run_now(delayed).await.unwrap());
    scene.expect_next(delayed, "an earlier start").await;

    let step = |verb, argument| {
        format!("SELECT esker.step({NOW}, '{verb}', 'q', {sleeper}, 's', {sleeper_token}, 'w', {argument})")
    };
    scene.execute(&step("wait", "'100'")).await;
    scene.execute(&step("sleep", "NULL")).await;
    scene.move_on().await;
    assert!(queue.signal(sleeper, "s", &1).await.unwrap());
    scene.expect_next(sleeper, "a signal").await;

    let released = scene.claim().await;
    scene.move_on().await;
    assert!(released.release().await.unwrap());
    scene.expect_next(released.job().id, "a release").await;

    let abandoned = scene.claim().await;
    scene.move_on().await;
    scene.clock.advance(301);
    scene.expect_next(abandoned.job().id, "an expired claim").await;

    scene.execute("BEGIN").await;
    let locked = scene.number("SELECT id FROM esker.claim_jobs('q', 'sql')").await;
    scene.move_on().await;
    scene.execute("ROLLBACK").await;
    scene.expect_next(locked, "a lock that has ended").await;

    for keyed in [early().serial("key", 1), early().tenant("tenant", 1)] {
        let ids = queue.enqueue_batch(vec![keyed; 2]).await.unwrap();
        let first = scene.claim().await;
        scene.move_on().await;
        assert!(first.ack().await.unwrap());
        scene.expect_next(ids[1], "a freed key").await;
    }

    let raise = "UPDATE esker.jobs SET priority = 7 WHERE id = (SELECT max(id) FROM esker.jobs) RETURNING id";
    scene
        .expect_next(scene.number(raise).await, "an update in SQL")
        .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_22_a_fair_queue_has_the_same_order_as_in_plain_sql_which_uses_no_bookmark() {
    let scene = Scene::new().await;
    let twin = scene.store.queue("twin", QueueOptions::default()).unwrap();
    let queues = [&scene.queue, &twin];
    // The first claim moves the jobs that are older than the setting. They are more than a bookmark lists.
    for queue in queues {
        let job = NewJob::new("early").tenant("early", 999);
        queue.enqueue_batch(vec![job; 101]).await.unwrap();
        queue.enqueue("without a tenant").await.unwrap();
        queue.configure(SettingsChange::new().fair(true)).await.unwrap();
    }

    let claim_twin = "SELECT payload FROM esker.claim_jobs('twin', 'sql', 1, $1)";
    for (tenant, jobs, claims) in [("ann", 9, 3), ("bob", 4, 2), ("cy", 2, 10)] {
        for queue in queues {
            let job = NewJob::new(tenant).tenant(tenant, 99);
            queue.enqueue_batch(vec![job; jobs]).await.unwrap();
        }
        for _ in 0..claims {
            let expected = scene
                .client
                .query_one(claim_twin, &[&scene.clock.now()])
                .await
                .unwrap();
            assert_eq!(
                scene.claim().await.job().payload.as_bytes(),
                expected.get::<_, &[u8]>(0)
            );
        }
        scene.clock.advance(1);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_22_more_jobs_and_priorities_than_a_bookmark_holds_keep_their_order() {
    let scene = Scene::new().await;
    let backlog = scene.queue.enqueue_batch(["x"; 110]).await.unwrap();
    assert_eq!(scene.claim_ids(105).await, backlog[..105]);

    let early = vec![NewJob::new("x").start(Start::At(1)); 110];
    let early = scene.queue.enqueue_batch(early).await.unwrap();
    assert_eq!(
        scene.claim_ids(112).await,
        [&early[..], &backlog[105..107]].concat()
    );

    let urgent = (1..=102)
        .rev()
        .map(|priority| NewJob::new("x").priority(priority));
    let urgent = scene.queue.enqueue_batch(urgent).await.unwrap();
    assert_eq!(
        scene.poll().await,
        QueuePoll::Ready {
            priority: 102,
            now: NOW
        }
    );
    for id in &urgent[..5] {
        scene.expect_next(*id, "the highest priority").await;
    }
    assert_eq!(
        scene.claim_ids(200).await,
        [&urgent[5..], &backlog[107..]].concat()
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_23_limits_and_times_follow_the_changes_of_other_programs() {
    let scene = Scene::new().await;
    let queue = &scene.queue;
    queue
        .configure(SettingsChange::new().concurrency(2))
        .await
        .unwrap();
    let delayed = vec![NewJob::new("x").start(Start::After(10)); 3];
    let ids = queue.enqueue_batch(delayed).await.unwrap();
    assert_eq!(scene.next_time().await, Some(NOW + 10));

    scene.clock.advance(10);
    scene
        .execute("BEGIN; SELECT esker.claim_jobs('q', 'sql', 1, 1010)")
        .await;
    assert_eq!(scene.next_time().await, Some(NOW + 10));
    scene.execute("COMMIT").await;
    assert_eq!(scene.claim_ids(3).await, [ids[1]]);
    assert_eq!(scene.next_time().await, Some(NOW + 311));

    scene
        .execute("SELECT esker.heartbeat_job(id, token, 5, 1010) FROM esker.jobs WHERE worker = 'sql'")
        .await;
    assert_eq!(scene.next_time().await, Some(NOW + 16));
    let expiring = queue
        .enqueue(NewJob::new("x").expires_in(Duration::from_secs(5)))
        .await
        .unwrap();
    assert_eq!(scene.next_time().await, Some(NOW + 15));

    scene.clock.advance(5);
    assert!(scene.claim_ids(3).await.is_empty());
    assert_eq!(scene.number("SELECT id FROM esker.dead_jobs").await, expiring);
    scene.clock.advance(1);
    assert_eq!(scene.claim_ids(3).await, [ids[0]]);
}

/// A row without a stamp shows whether a claim searches from the head.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_24_bookmarks_end_with_the_listening_connection_and_with_the_snapshot() {
    // On the shared server, another test's transaction could keep the snapshot old.
    let server = Server::start();
    let scene = Scene::in_database(Database::on(&server.admin())).await;
    let _wakes = scene.queue.listen().await.unwrap();
    let hidden = scene.insert("NULL").await;
    assert!(scene.claim_ids(1).await.is_empty());
    let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
        WHERE datname = current_database() AND state = 'idle' AND pid <> pg_backend_pid()";
    scene.execute(cut).await;
    poll_while!(
        stats(&scene.store).reconnects == 0,
        tokio::task::yield_now().await
    );
    poll_while!(scene.queue.claim_one("w").await.is_err());
    assert_eq!(scene.queue.get_job(hidden).await.unwrap().unwrap().attempts, 1);
    assert_eq!(scene.next_time().await, Some(NOW + 301));

    scene.insert("NULL").await;
    assert!(scene.claim_ids(1).await.is_empty());
    scene.holder.batch_execute("COMMIT").await.unwrap();
    poll_while!(scene.claim_ids(100).await.is_empty());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_24_a_bookmark_from_another_server_or_from_lost_commits_is_ignored() {
    let scene = Scene::new().await;
    scene
        .execute("CREATE TABLE kept AS SELECT esker.advance_bookmark(0, 'q', NULL, false) AS mark")
        .await;
    scene.insert("NULL").await;

    for (change, found) in [
        ("mark = mark", 0),
        ("mark.origin = 'other'", 1),
        (
            "mark.origin = replace((mark).origin, '/' || 'esker.jobs'::regclass::oid, '/1')",
            1,
        ),
        (
            "mark.origin = replace((mark).origin, extract(epoch FROM pg_postmaster_start_time())::text, '1')",
            1,
        ),
        ("mark.next_writer = '9000000000000'", 1),
    ] {
        scene.execute(&format!("BEGIN; UPDATE kept SET {change}")).await;
        let ready = "SELECT count(ready_at) FROM kept, esker.poll_bookmarks(0, '{q}', ARRAY[mark::text])";
        assert_eq!(scene.number(ready).await, found, "{change}");
        scene.execute("ROLLBACK").await;
    }
}

/// A row without a stamp shows whether a claim searches from the head.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_25_a_new_store_uses_bookmarks_at_once_if_a_snapshot_keeps_many_dead_rows() {
    let scene = Scene::new().await;
    let dead = "SELECT pg_stat_get_dead_tuples('esker.jobs'::regclass)";

    for (finished, all, is_found) in [(999, 999, true), (1, 1000, false)] {
        // Sessions report their statistics when they end.
        let finish = format!(
            "SELECT esker.enqueue_jobs('q', array_fill('x'::text, '{{{finished}}}')); \
            DELETE FROM esker.jobs WHERE token IS NULL"
        );
        let session = scene.database.client().await;
        session.batch_execute(&finish).await.unwrap();
        drop(session);
        poll_while!(scene.number(dead).await < all);

        let store = scene.database.open_ready(options(&scene.clock)).await;
        let queue = store.queue("q", QueueOptions::default()).unwrap();
        assert!(queue.claim_one("w").await.unwrap().is_none());
        scene.insert("NULL").await;
        assert_eq!(queue.claim_one("w").await.unwrap().is_some(), is_found);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_26_cancelled_future_jobs_are_not_reread_for_each_delayed_one() {
    let scene = Scene::new().await;
    let future = vec![NewJob::new("x").start(Start::After(10_000)); 500];
    scene.queue.enqueue_batch(future).await.unwrap();
    let session = scene.database.client().await;
    let cancel = "SELECT esker.cancel('q', id) FROM esker.jobs";
    session.batch_execute(cancel).await.unwrap();
    drop(session);

    for round in 1..=50 {
        let delayed = NewJob::new("x").start(Start::After(1));
        let id = scene.queue.enqueue(delayed).await.unwrap();
        assert_eq!(scene.next_time().await, Some(NOW + round));
        scene.clock.advance(1);
        scene.expect_next(id, "a delayed job").await;
        assert!(scene.claim_ids(1).await.is_empty());
    }

    // More delayed jobs than a bookmark lists keep their order.
    let delayed = (1..=25).map(|delay| NewJob::new("x").start(Start::After(delay)));
    let ids = scene.queue.enqueue_batch(delayed).await.unwrap();
    assert!(scene.claim_ids(30).await.is_empty());
    scene.clock.advance(24);
    assert_eq!(scene.claim_ids(30).await, ids[..24]);
    scene.assert_few_reads(550).await;
}
