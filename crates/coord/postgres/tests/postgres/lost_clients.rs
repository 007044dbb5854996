//! Workers whose host dies while their own transaction locks a job (CJ-61).
#![cfg(target_os = "linux")]

use std::time::Duration;

use esker_coord::postgres::Join as _;
use esker_coord_runtime::{Attempt, NewJob, QueueOptions};
use esker_testing::{poll_while, postgres, wire::Wire};
use tokio::time::sleep;
use tokio_postgres::GenericClient;

use crate::support::Database;

async fn limits(client: &impl GenericClient) -> String {
    let limits = "SELECT concat_ws(' ', current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_interval'), \
        current_setting('tcp_user_timeout'), current_setting('idle_in_transaction_session_timeout'))";
    client.query_one(limits, &[]).await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_61_a_transaction_that_locks_its_job_gets_keepalives_until_it_ends() {
    let database = Database::with_tables();
    let store = database.open().await;
    let queue = store.queue("mails", QueueOptions::default()).unwrap();
    let id = queue.enqueue(NewJob::new("x")).await.unwrap();
    let job = queue.claim_one("w").await.unwrap().unwrap();
    let mut client = database.client().await;
    let token: i64 = client
        .query_one("SELECT token FROM esker.jobs", &[])
        .await
        .unwrap()
        .get(0);
    store.stream("orders").unwrap().publish("tea").await.unwrap();
    let before = limits(&client).await;

    for (settings, call, expected) in [
        ("", format!("ack_job({id}, {token})"), "10 2 30000 5min"),
        (
            "SET LOCAL idle_in_transaction_session_timeout = '1min'",
            format!("ack_job({id}, {token})"),
            "10 2 30000 1min",
        ),
        (
            "SET LOCAL idle_in_transaction_session_timeout = '1h'",
            format!("ack_job({id}, {token})"),
            "10 2 30000 5min",
        ),
        (
            "",
            "advance_offset('orders', 'totals', 0, 1)".to_owned(),
            "10 2 30000 0",
        ),
        (
            "",
            format!("save_step({id}, {token}, 'book', '1'::text)"),
            "10 2 30000 0",
        ),
        (
            "SET LOCAL tcp_keepalives_idle = 9; SET LOCAL tcp_keepalives_interval = 1; SET LOCAL tcp_user_timeout = 99000",
            format!("ack_job({id}, {token})"),
            "9 1 99000 5min",
        ),
        (
            "SET LOCAL tcp_keepalives_idle = 11; SET LOCAL tcp_keepalives_interval = 3",
            format!("ack_job({id}, {token})"),
            "10 2 30000 5min",
        ),
    ] {
        let transaction = client.transaction().await.unwrap();
        transaction
            .batch_execute(&format!("{settings}; SELECT esker.{call}"))
            .await
            .unwrap();
        assert_eq!(limits(&transaction).await, expected, "{call}");
    }

    let mut transaction = client.transaction().await.unwrap();
    let mut effects = store.join(&mut transaction).unwrap();
    effects.advance_offset("orders", "totals", 0, 1).await.unwrap();
    drop(effects);
    assert_eq!(limits(&transaction).await, "10 2 30000 0");
    transaction.rollback().await.unwrap();

    let mut transaction = client.transaction().await.unwrap();
    assert!(
        job.ack_in(&mut store.join(&mut transaction).unwrap())
            .await
            .unwrap()
    );
    assert_eq!(limits(&transaction).await, "10 2 30000 5min");
    transaction.commit().await.unwrap();
    assert_eq!(limits(&client).await, before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_61_a_joined_transaction_that_saves_a_step_gets_keepalives() {
    let database = Database::with_tables();
    let store = database.open().await;
    let queue = store.queue("mails", QueueOptions::default()).unwrap();
    queue.enqueue("x").await.unwrap();

    let handler = async |job: &Attempt| {
        let mut client = database.client().await;
        let mut transaction = client.transaction().await?;
        job.save_in(&mut store.join(&mut transaction)?, "book", &1)
            .await?;
        assert_eq!(limits(&transaction).await, "10 2 30000 0");
        Ok(transaction.commit().await?)
    };
    assert_eq!(queue.work_ready(handler).await.unwrap().acked, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn cj_61_the_job_of_a_dead_host_runs_again_and_that_of_a_working_one_does_not() {
    let database = Database::with_tables();
    let store = database.open().await;
    let options = QueueOptions {
        visibility_timeout_s: 10,
        ..QueueOptions::default()
    };
    let queue = store.queue("mails", options).unwrap();
    let wire = Wire::to(&database.url());
    let mut clients = [
        database.client().await,
        postgres::connect(wire.url()).await.unwrap(),
    ];

    let mut transactions = Vec::new();
    let mut ids = Vec::new();
    for (client, key) in clients.iter_mut().zip(["living", "dead"]) {
        ids.push(queue.enqueue(NewJob::new("x").serial(key, 1)).await.unwrap());
        let job = queue.claim_one("w").await.unwrap().unwrap();
        let mut transaction = client.transaction().await.unwrap();
        assert!(
            job.ack_in(&mut store.join(&mut transaction).unwrap())
                .await
                .unwrap()
        );
        // Only the keepalives may end the transaction.
        let no_idle_limit = "SET LOCAL idle_in_transaction_session_timeout = 0";
        transaction.batch_execute(no_idle_limit).await.unwrap();
        transactions.push(transaction);
    }
    wire.drop_packets();

    let mut again = None;
    poll_while!(again.is_none(), {
        sleep(Duration::from_millis(500)).await;
        transactions[0]
            .batch_execute("SELECT 'still working'")
            .await
            .unwrap();
        again = queue.claim_one("other").await.unwrap();
    });
    assert_eq!(again.unwrap().job().id, ids[1]);
    transactions.remove(0).commit().await.unwrap();
    assert!(queue.claim_one("other").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cj_61_an_acknowledgement_limits_idleness_to_its_own_jobs_visibility_timeout() {
    let database = Database::with_tables();
    let store = database.open().await;
    let mut client = database.client().await;
    // The server's setting holds no more than the second value.
    for (visibility_timeout_s, limit) in [(90, "90s"), (10_000_000, "2147483s")] {
        let options = QueueOptions {
            visibility_timeout_s,
            ..QueueOptions::default()
        };
        let queue = store.queue(limit, options).unwrap();
        queue.enqueue("x").await.unwrap();
        let job = queue.claim_one("w").await.unwrap().unwrap();

        let mut transaction = client.transaction().await.unwrap();
        assert!(
            job.ack_in(&mut store.join(&mut transaction).unwrap())
                .await
                .unwrap()
        );
        assert_eq!(limits(&transaction).await, format!("10 2 30000 {limit}"));
        transaction.commit().await.unwrap();
    }
}
