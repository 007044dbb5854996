//! The listening connection: the wakes that it receives, and its recovery after a loss.

use std::time::Duration;

use esker_db_api::RECONNECTED;
use esker_db_postgres::{Channel, Database, Error, Options, WakeReceiver};
use esker_testing::{poll_while, postgres, wire::Wire};

use crate::support::{NOTES, only_wakes, open};

fn channel(name: &str) -> Channel {
    Channel::new(name)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_01_a_notification_with_any_payload_arrives() {
    let database = postgres::Database::new();
    let handles = [
        open(&database, only_wakes()).await,
        open(&database, only_wakes()).await,
    ];
    // Handles ignore their own wakes by these.
    let origins = [handles[0].origin(), handles[1].origin()];
    assert_ne!(origins[0], origins[1]);
    for receiver in &handles {
        let mut news = receiver.listen(channel("news")).await.unwrap();
        let mut end = receiver.listen(channel("end")).await.unwrap();
        for sender in &handles {
            for payload in origins {
                sender.notify(&channel("news"), payload.as_bytes()).await.unwrap();
                sender.notify(&channel("end"), b"end").await.unwrap();
                assert!(end.recv().await.is_some());
                assert!(news.try_recv().unwrap().is_some(), "{payload} did not arrive");
            }
        }
    }
}

/// Options for a handle whose listening connection, and no other, goes through the wire.
fn listening_by(wire: &Wire, heartbeat: Duration) -> Options {
    Options {
        listener_url: Some(wire.url().to_owned()),
        heartbeat,
        ..only_wakes()
    }
}

/// Notifies until a notification arrives. The connection may be lost meanwhile.
async fn arrives(handle: &Database, news: &mut WakeReceiver) {
    loop {
        handle.notify(&channel("news"), b"arrives").await.unwrap();
        // After a loss, every listener is woken with another channel.
        if news.recv().await.unwrap().channel == "news" {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_08_a_listening_connection_that_does_not_answer_is_replaced() {
    let database = postgres::Database::new();
    let wire = Wire::to(&database.url());
    let handle = open(&database, listening_by(&wire, Duration::from_millis(300))).await;
    let mut news = handle.listen(channel("news")).await.unwrap();
    wire.stall();
    wire.mend();
    while news.recv().await.unwrap().channel != RECONNECTED {}
    arrives(&handle, &mut news).await;
    assert!(handle.stats().reconnects > 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_08_the_next_connection_listens_to_channels_requested_before_the_loss() {
    let database = postgres::Database::new();
    let wire = Wire::to(&database.url());
    let handle = open(&database, listening_by(&wire, Duration::from_secs(1))).await;
    wire.stall();
    wire.mend();
    // Before the heartbeat, most likely: then nothing answers the LISTEN.
    let mut news = handle.listen(channel("news")).await.unwrap();
    arrives(&handle, &mut news).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_08_an_attempt_to_connect_that_hangs_is_given_up() {
    let database = postgres::Database::new();
    let wire = Wire::to(&database.url());
    let options = Options {
        operation_timeout: Duration::from_secs(2),
        ..listening_by(&wire, Duration::from_millis(300))
    };
    let handle = open(&database, options).await;
    let mut news = handle.listen(channel("news")).await.unwrap();
    wire.stall();
    poll_while!(wire.made_while_stalled() == 0, tokio::task::yield_now().await);
    // A caller that listens meanwhile need not wait.
    drop(handle.listen(channel("more")).await.unwrap());
    wire.mend();
    while news.recv().await.unwrap().channel != RECONNECTED {}
    arrives(&handle, &mut news).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_08_opening_gives_up_if_nothing_answers() {
    let database = postgres::Database::new();
    open(&database, Options::default()).await.close().await;
    let wire = Wire::to(&database.url());
    wire.stall();
    let unanswered = Options {
        operation_timeout: Duration::from_secs(2),
        ..listening_by(&wire, Duration::from_secs(1))
    };
    let refused = Database::open(&database.url(), unanswered, &[NOTES])
        .await
        .err()
        .unwrap();
    assert!(matches!(refused, Error::Timeout { .. }), "{refused:?}");
    assert_eq!(wire.made_while_stalled(), 1, "the listening connection was tried");

    // Another process creates the schema, and does not finish.
    let client = database.client().await;
    let hold = "BEGIN; SELECT pg_advisory_xact_lock(x'45534b52'::int, hashtext('held'))";
    client.batch_execute(hold).await.unwrap();
    let waits_for_it = Options {
        schema: "held".to_owned(),
        operation_timeout: Duration::from_secs(1),
        ..Options::default()
    };
    let refused = Database::open(&database.url(), waits_for_it, &[NOTES])
        .await
        .err()
        .unwrap();
    assert!(matches!(refused, Error::Timeout { .. }), "{refused:?}");
    // The statement that waited is cancelled.
    let waits =
        "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'advisory' AND datname = current_database()";
    poll_while!(
        !client.query(waits, &[]).await.unwrap().is_empty(),
        tokio::task::yield_now().await
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_01_channels_without_listeners_are_forgotten() {
    let database = postgres::Database::new();
    let options = Options {
        heartbeat: Duration::from_millis(10),
        ..only_wakes()
    };
    let handle = open(&database, options).await;
    let kept = handle.listen(channel("kept")).await.unwrap();
    for number in 0..20 {
        drop(handle.listen(channel(&format!("gone {number}"))).await.unwrap());
    }
    poll_while!(handle.stats().channels > 1, tokio::task::yield_now().await);
    drop(kept);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_05_a_transaction_wakes_other_processes_with_its_commit_and_never_without() {
    let database = postgres::Database::new();
    let one = open(&database, only_wakes()).await;
    let other = open(&database, only_wakes()).await;
    let mut wakes = other.listen(channel("notes")).await.unwrap();
    let mut end = other.listen(channel("end")).await.unwrap();
    for commits in [false, true] {
        let mut transaction = one.begin().await.unwrap();
        transaction.wake(channel("notes"));
        transaction.notify(&channel("notes"), b"payload").await.unwrap();
        if commits {
            transaction.commit().await.unwrap();
            assert!(wakes.recv().await.is_some());
        } else {
            drop(transaction);
            // Earlier notifications would have arrived before this one.
            one.notify(&channel("end"), b"end").await.unwrap();
            assert!(end.recv().await.is_some());
            assert!(wakes.try_recv().unwrap().is_none());
        }
    }
}
