//! Several processes on one database, some of them killed.

use std::{collections::BTreeSet, time::Duration};

use esker_coord_postgres::{Options, PostgresEngine};
use esker_coord_runtime::{Clock, QueueOptions, Store};
use esker_coord_suite::{
    crowd, killing,
    takeover::{self, Lead},
};
use esker_testing::processes::{self, Process, report};

use crate::support::Database;

/// Opens a store on the parent's database, in a child process.
async fn child() -> Option<Store> {
    let (url, _) = processes::child()?;
    let engine = PostgresEngine::open(&url, Options::default()).await.unwrap();
    Some(Store::new(engine))
}

async fn work(store: &Store, n: i64) {
    let jobs = store.queue("jobs", QueueOptions::default()).unwrap();
    loop {
        let claimed = jobs.claim_batch("worker", n).await.unwrap();
        if claimed.is_empty() {
            return;
        }
        for handle in &claimed {
            assert!(handle.ack().await.unwrap());
            report("acked", handle.job().id);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn cq_03_killed_workers_lose_no_job_and_end_none_twice() {
    const JOBS: usize = 1000;
    const TEST: &str = "cq_03_killed_workers_lose_no_job_and_end_none_twice";
    if let Some(store) = child().await {
        // Three workers at a time, so that a kill interrupts claims, acks and batches.
        let workers = [1, 4, 16].map(|n| {
            let store = store.clone();
            tokio::spawn(async move { work(&store, n).await })
        });
        for worker in workers {
            worker.await.unwrap();
        }
        return;
    }
    let database = Database::new();
    let store = database.open().await;
    let options = QueueOptions {
        max_attempts: 100,
        ..QueueOptions::default()
    };
    let jobs = store.queue("jobs", options).unwrap();
    let ids = BTreeSet::from_iter(jobs.enqueue_batch(["work"; JOBS]).await.unwrap());
    let kills = [1, 7, 40, 111, 222];
    let acked = processes::ids_before_kills(TEST, database.url(), "acked", &kills, || {});
    store.close().await;
    // Much later, every claim has expired.
    let later = Options {
        clock: Some(Clock::manual(Clock::system().now() + 100_000)),
        ..Options::default()
    };
    let store = database.open_with(later).await;
    let jobs = store.queue("jobs", options).unwrap();
    let end_some = async || {
        let claimed = jobs.claim_batch("survivor", 64).await.unwrap();
        assert_eq!(jobs.ack_batch(&claimed).await.unwrap(), claimed.len());
        claimed.iter().map(|handle| handle.job().id).collect::<Vec<_>>()
    };
    // Each worker of a killed process may have one acknowledged job that it did not report.
    processes::assert_each_ended_once(&ids, acked, kills.len() * 3, end_some).await;
    let inspection = store.inspect().await.unwrap();
    let of = &inspection.queues[0];
    assert_eq!((of.ready, of.running, of.scheduled, of.dead), (0, 0, 0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn cs_04_killed_publishers_leave_no_gap_that_makes_a_reader_skip_events() {
    const TEST: &str = "cs_04_killed_publishers_leave_no_gap_that_makes_a_reader_skip_events";
    if let Some(store) = child().await {
        let publishers = (0..8).map(|task: i64| {
            let store = store.clone();
            tokio::spawn(async move {
                let stream = store.stream("events").unwrap();
                for n in 0.. {
                    if (n + task) % 3 == 0 {
                        // Dropped, and so rolled back.
                        let mut transaction = store.begin().await.unwrap();
                        transaction.publish("events", "ghost").await.unwrap();
                        continue;
                    }
                    report("published", stream.publish("event").await.unwrap());
                }
            })
        });
        for publisher in publishers.collect::<Vec<_>>() {
            publisher.await.unwrap();
        }
        return;
    }
    let database = Database::new();
    let store = database.open().await;
    let stream = store.stream("events").unwrap();
    let mut receiver = stream.subscribe("reader").await.unwrap();
    let reader = tokio::spawn(async move {
        // The offsets must be consecutive up to the final event.
        let mut offsets = Vec::new();
        while let Some(event) = receiver.recv().await {
            let event = event.unwrap();
            offsets.push(event.offset);
            match event.payload.as_bytes() {
                b"event" => {}
                b"end" => return offsets,
                other => panic!("a ghost: {other:?}"),
            }
        }
        panic!("the subscription ended");
    });
    let mut published = BTreeSet::new();
    for kill_after in [5, 50, 200] {
        // One is killed while the other goes on; then the other is killed too.
        for mut publisher in [0, 1].map(|number| Process::start(TEST, database.url(), number)) {
            for (seen, offset) in publisher.reports("published").enumerate() {
                assert!(published.insert(offset), "offset {offset} was given twice");
                if seen + 1 == kill_after {
                    publisher.kill();
                }
            }
        }
    }
    let end = stream.publish("end").await.unwrap();
    let read = reader.await.unwrap();
    assert_eq!(read, (1..=end).collect::<Vec<_>>());
    assert!(published.is_subset(&read.into_iter().collect()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL; slow"]
async fn cs_04_many_readers_and_publishers_of_two_processes_skip_no_event() {
    const TEST: &str = "cs_04_many_readers_and_publishers_of_two_processes_skip_no_event";
    if let Some((url, number)) = processes::child() {
        let engine = PostgresEngine::open(&url, Options::default()).await.unwrap();
        let store = Store::new(engine);
        crowd::publish_and_read(&store, number).await;
        store.close().await;
        return;
    }
    let database = Database::new();
    let store = database.open().await;
    for process in Process::start_together(TEST, database.url(), crowd::PROCESSES) {
        process.finish();
    }
    crowd::is_whole(&store).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL; slow"]
async fn cd_02_another_leads_after_a_leaders_kill_and_each_boundary_fires_once() {
    const TEST: &str = "cd_02_another_leads_after_a_leaders_kill_and_each_boundary_fires_once";
    if let Some(store) = child().await {
        takeover::run_schedules(&store).await;
        store.close().await;
        return;
    }
    let database = Database::new();
    let (store, client) = (
        database.open_ready(Options::default()).await,
        database.client().await,
    );
    let lead = async || {
        let lock = "SELECT owner, fence, expires_at FROM esker.locks WHERE name = '__alkstore_scheduler'";
        let row = client.query_one(lock, &[]).await.unwrap();
        Lead {
            owner: row.get(0),
            fence: row.get(1),
            expires_at: row.get(2),
        }
    };
    // Stops the leader inside the transaction that fires, which waits for this lock.
    let catch = async || {
        let hold = database.client().await;
        let lock = "BEGIN; LOCK TABLE esker.jobs IN EXCLUSIVE MODE";
        hold.batch_execute(lock).await.unwrap();
        let waits = "SELECT count(*) FROM pg_locks WHERE NOT granted AND relation = 'esker.jobs'::regclass";
        esker_testing::poll_while!(
            client.query_one(waits, &[]).await.unwrap().get::<_, i64>(0) == 0,
            tokio::time::sleep(Duration::from_millis(1)).await
        );
        hold
    };
    let start = || Process::start(TEST, database.url(), 0);
    takeover::another_leads_after_a_kill(&store, start, lead, catch).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL; slow"]
async fn cq_12_limits_and_steps_hold_while_eight_workers_are_killed() {
    const TEST: &str = "cq_12_limits_and_steps_hold_while_eight_workers_are_killed";
    if let Some((url, number)) = processes::child() {
        let engine = PostgresEngine::open(
            &url,
            Options {
                pool_size: 6,
                ..Options::default()
            },
        )
        .await
        .unwrap();
        return killing::work(&Store::new(engine), number).await;
    }
    let database = Database::new();
    killing::limits_and_steps_hold(&database.open().await, |number| {
        Process::start(TEST, database.url(), number)
    })
    .await;
}
