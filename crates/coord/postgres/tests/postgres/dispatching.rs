//! What a worker for many queues costs the server (CQ-20).

use std::{cell::RefCell, time::Duration};

use esker_coord_postgres::Options;
use esker_coord_runtime::{Attempt, CancellationToken, Clock, NewJob, QueueOptions, WorkOptions};
use esker_testing::poll_while;

use crate::support::{Database, stats};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_20_a_job_costs_one_statement_and_a_hundred_queues_cost_few() {
    let database = Database::new();
    let store = database
        .open_ready(Options {
            clock: Some(Clock::manual(1000)),
            ..Options::default()
        })
        .await;
    let queues: Vec<String> = (0..100).map(|number| format!("q{number}")).collect();
    for queue in &queues[..2] {
        store
            .queue(queue, QueueOptions::default())
            .unwrap()
            .enqueue_batch(["x"; 100])
            .await
            .unwrap();
    }

    let before = stats(&store).statements;
    let stop = CancellationToken::new();
    let statements = RefCell::new(Vec::new());
    let handler = async |_: &Attempt| {
        statements.borrow_mut().push(stats(&store).statements - before);
        if statements.borrow().len() == 200 {
            stop.cancel();
        }
        Ok(())
    };
    let options = WorkOptions {
        concurrency: 1,
        ..WorkOptions::default()
    };
    store.work(&queues, options, handler, stop.clone()).await.unwrap();

    let statements = statements.into_inner();
    assert!((200..240).contains(&statements[199]), "{statements:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn cq_20_an_idle_store_settles_at_three_connections() {
    let database = Database::new();
    let store = database.open_ready(Options::default()).await;
    let mut transactions = Vec::new();
    for _ in 0..5 {
        transactions.push(store.begin().await.unwrap());
    }
    let client = database.client().await;
    let others = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()";
    let connections = async || client.query(others, &[]).await.unwrap().len();
    assert!(connections().await > 5);
    for transaction in transactions {
        transaction.commit().await.unwrap();
    }
    poll_while!(
        connections().await > 3,
        tokio::time::sleep(Duration::from_millis(200)).await
    );
    assert_eq!(connections().await, 3);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cq_19_a_locked_job_does_not_starve_the_jobs_behind_it() {
    let database = Database::new();
    let store = database.open().await;
    let queue = |name| store.queue(name, QueueOptions::default()).unwrap();
    queue("locked")
        .enqueue_batch([NewJob::new("x").priority(10), NewJob::new("x")])
        .await
        .unwrap();
    queue("busy").enqueue_batch(["x"; 100]).await.unwrap();

    let client = database.client().await;
    client
        .batch_execute("BEGIN; SELECT FROM esker.jobs WHERE priority = 10 FOR UPDATE")
        .await
        .unwrap();

    let stop = CancellationToken::new();
    let handler = async |job: &Attempt| {
        if job.queue.as_str() == "locked" {
            stop.cancel();
        }
        Ok(())
    };
    let options = WorkOptions {
        concurrency: 1,
        ..WorkOptions::default()
    };

    let report = store
        .work(&["locked", "busy"], options, handler, stop.clone())
        .await
        .unwrap();
    assert_eq!(report.acked, 20);
}
