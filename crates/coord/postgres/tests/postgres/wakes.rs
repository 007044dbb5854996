//! Wakes on Postgres: after the commit, after lost connections, and behind a pooler.

use std::{future::poll_fn, time::Duration};

use esker_coord::postgres::Join as _;
use esker_coord_postgres::{Options, PostgresEngine, WakeMode};
use esker_coord_runtime::{Error, NewJob, QueueOptions, Store};
use esker_testing::{
    poll_while,
    postgres::{Pooler, Server},
};
use tokio::sync::mpsc;
use tokio_postgres::{AsyncMessage, Client, NoTls, Notification};

use crate::support::{Database, engine, stats};

/// Longer than any test: only wakes end a wait.
pub(crate) const NEVER: Duration = Duration::from_hours(1);

pub(crate) fn only_wakes() -> Options {
    Options {
        safety_interval: NEVER,
        poll_interval: NEVER,
        ..Options::default()
    }
}

/// A client of the driver alone, and the notifications that it receives.
async fn plain_client(database: &Database) -> (Client, mpsc::UnboundedReceiver<Notification>) {
    let (client, mut connection) = tokio_postgres::connect(&database.url(), NoTls).await.unwrap();
    let (sender, received) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
            if let AsyncMessage::Notification(notification) = message {
                let _ended = sender.send(notification);
            }
        }
    });
    (client, received)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_04_other_programs_listen_and_notify_by_the_name_of_the_channel() {
    let database = Database::new();
    let store = database.open_with(only_wakes()).await;
    let (client, mut received) = plain_client(&database).await;
    let long = "x".repeat(200);
    let listen = "LISTEN orders; LISTEN \"Two \"\"words\"\"\"; LISTEN esker_aa20c23e3201834050679e1d88941b9a";
    client.batch_execute(listen).await.unwrap();
    // The second payload could be a number in hexadecimal.
    let digits = "0123456789abcdef";
    let sent = [
        ("orders", &b"order 7"[..], "order 7"),
        ("orders", digits.as_bytes(), digits),
        ("orders", &[0xff, 0], "\\xff00"),
        ("Two \"words\"", b"", ""),
        (&long, b"long", "long"),
    ];
    for (channel, payload, _) in sent {
        store.notify(channel, payload.to_vec()).await.unwrap();
    }
    let mut transaction = store.begin().await.unwrap();
    transaction.notify("orders", "committed").await.unwrap();
    transaction.commit().await.unwrap();
    let expected = sent.iter().map(|(_, _, text)| *text).chain(["committed"]);
    for text in expected {
        assert_eq!(received.recv().await.unwrap().payload(), text);
    }
    let mut orders = store.listen("orders").await.unwrap();
    client.batch_execute("NOTIFY orders, 'from psql'").await.unwrap();
    assert_eq!(orders.recv().await.unwrap().channel, "orders");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_04_a_channel_name_that_the_encoding_lacks_works_among_stores() {
    let database = Database::new();
    let client = database.client().await;
    let name = format!("{}_latin", database.name());
    let create =
        format!("CREATE DATABASE {name} ENCODING 'LATIN1' LC_COLLATE 'C' LC_CTYPE 'C' TEMPLATE template0");
    client.batch_execute(&create).await.unwrap();
    let url = database.url().replace(database.name(), &name);
    let store = Store::new(PostgresEngine::open(&url, only_wakes()).await.unwrap());
    let mut news = store.listen("\u{65e5}\u{672c}").await.unwrap();
    store.notify("\u{65e5}\u{672c}", "").await.unwrap();
    assert_eq!(news.recv().await.unwrap().channel, "\u{65e5}\u{672c}");
    store.close().await;
    let drop = format!("DROP DATABASE {name} WITH (FORCE)");
    client.batch_execute(&drop).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_05_a_commit_wakes_other_processes() {
    let database = Database::new();
    let (one, other) = (
        database.open_with(only_wakes()).await,
        database.open_with(only_wakes()).await,
    );
    let mut follower = other
        .stream("orders")
        .unwrap()
        .subscribe("follower")
        .await
        .unwrap();
    let queue = other.queue("mails", QueueOptions::default()).unwrap();
    let mut waiting = queue.listen().await.unwrap();

    let mut transaction = one.begin().await.unwrap();
    transaction.publish("orders", "first").await.unwrap();
    transaction.enqueue("mails", "welcome").await.unwrap();
    assert!(waiting.try_recv().unwrap().is_none());
    transaction.commit().await.unwrap();
    assert_eq!(follower.recv().await.unwrap().unwrap().offset, 1);
    assert!(waiting.recv().await.is_some());
    assert!(queue.claim_one("w").await.unwrap().is_some());
    assert_eq!(stats(&other).lost_wakes, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_05_one_of_many_joined_enqueues_wakes_other_processes() {
    let database = Database::new();
    let (one, other) = (database.open().await, database.open_with(only_wakes()).await);
    let mut client = database.client().await;
    // A job with a key takes another statement.
    for (name, job) in [
        ("plain", NewJob::new("x")),
        ("keyed", NewJob::new("x").serial("k", 1)),
    ] {
        let queue = other.queue(name, QueueOptions::default()).unwrap();
        let mut waiting = queue.listen().await.unwrap();
        let mut transaction = client.transaction().await.unwrap();
        while engine(&one).database().should_notify() {}
        let id = one
            .join(&mut transaction)
            .unwrap()
            .enqueue(name, job)
            .await
            .unwrap();
        transaction.commit().await.unwrap();
        assert!(waiting.recv().await.is_some());
        assert_eq!(queue.claim_one("w").await.unwrap().unwrap().job().id, id);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_05_no_commit_waits_for_the_lock_of_notifications() {
    let server = Server::start();
    let database = Database::on(&server.admin());
    let (client, notifier) = (database.client().await, database.client().await);
    // A commit with `synchronous_commit = on` waits for a standby that does not exist, and keeps its locks.
    for set in [
        "ALTER SYSTEM SET synchronous_commit = local",
        "ALTER SYSTEM SET synchronous_standby_names = 'nobody'",
        "SELECT pg_reload_conf()",
    ] {
        client.batch_execute(set).await.unwrap();
    }
    let local = "SHOW synchronous_commit";
    let fresh = async || database.client().await.query_one(local, &[]).await.unwrap();
    poll_while!(
        fresh().await.get::<_, String>(0) != "local",
        tokio::task::yield_now().await
    );
    let store = database.open_with(only_wakes()).await;
    let (stream, queue) = (
        store.stream("orders").unwrap(),
        store.queue("mails", QueueOptions::default()).unwrap(),
    );
    tokio::spawn(async move {
        notifier
            .batch_execute("SET synchronous_commit = on")
            .await
            .unwrap();
        // It waits as soon as the server has read the settings, but only if it has written to the log.
        let notify = "SELECT pg_logical_emit_message(true, '', ''); NOTIFY elsewhere";
        while notifier.batch_execute(notify).await.is_ok() {}
    });
    let waits = "SELECT 1 FROM pg_stat_activity a JOIN pg_locks l USING (pid) WHERE a.wait_event = 'SyncRep' \
        AND l.classid = 'pg_database'::regclass AND l.objid = 0 AND l.mode = 'AccessExclusiveLock' AND l.granted";
    poll_while!(
        client.query(waits, &[]).await.unwrap().is_empty(),
        tokio::task::yield_now().await
    );

    for reads in [false, true] {
        let mut transaction = store.begin().await.unwrap();
        transaction.publish("orders", "event").await.unwrap();
        transaction.enqueue("mails", "job").await.unwrap();
        if reads {
            assert_eq!(transaction.read_since("orders", 1, 9).await.unwrap().len(), 1);
        }
        transaction.commit().await.unwrap();
    }
    assert_eq!(stream.publish("event").await.unwrap(), 3);
    queue.enqueue("job").await.unwrap();
    for job in queue.claim_batch("worker", 3).await.unwrap() {
        assert!(job.heartbeat(60).await.unwrap() && job.retry(None, Some(0)).await.unwrap());
    }
    store
        .schedule("hourly", "@every 1h", "mails", "job")
        .await
        .unwrap();
    let lock = store.try_lock("lock", "owner", 60).await.unwrap().unwrap();
    assert!(lock.release().await.unwrap());
    assert!(!client.query(waits, &[]).await.unwrap().is_empty());
    server.stop("immediate");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_07_a_heartbeat_wakes_listeners_only_if_the_claim_expires_sooner() {
    let database = Database::new();
    let store = database.open_with(only_wakes()).await;
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    queue.enqueue("job").await.unwrap();
    let claimed = queue.claim_one("worker").await.unwrap().unwrap();
    let mut waiting = queue.listen().await.unwrap();
    // Listeners in the same process are woken before the call returns.
    for (extend, wakes) in [
        (1000, false),
        (1000, false),
        (2000, false),
        (100, true),
        (300, false),
    ] {
        assert!(claimed.heartbeat(extend).await.unwrap());
        assert_eq!(waiting.try_recv().unwrap().is_some(), wakes, "{extend}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_05_a_rollback_wakes_nobody() {
    let database = Database::new();
    let store = database.open_with(only_wakes()).await;
    let mut wakes = store.stream("orders").unwrap().listen().await.unwrap();
    let mut news = store.listen("news").await.unwrap();
    let mut transaction = store.begin().await.unwrap();
    transaction.publish("orders", "ghost").await.unwrap();
    transaction.notify("news", "ghost").await.unwrap();
    drop(transaction);
    // A notification of the rolled back transaction would have arrived before this one.
    store.notify("news", "real").await.unwrap();
    assert!(news.recv().await.is_some());
    assert!(news.try_recv().unwrap().is_none());
    assert!(wakes.try_recv().unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_06_wakes_within_one_process_need_no_notifications() {
    let (database, elsewhere) = (Database::new(), Database::new());
    // Notifications do not cross databases, so that this store receives none.
    let no_notifications = Options {
        listener_url: Some(elsewhere.url()),
        probe_timeout: Duration::from_millis(1),
        ..only_wakes()
    };
    let store = database.open_with(no_notifications).await;
    assert_eq!(engine(&store).database().wake_mode(), WakeMode::Polling);
    let stream = store.stream("orders").unwrap();
    let mut follower = stream.subscribe("follower").await.unwrap();
    let mut queue = store
        .queue("mails", QueueOptions::default())
        .unwrap()
        .listen()
        .await
        .unwrap();
    let mut news = store.listen("news").await.unwrap();
    let receiving = tokio::spawn(async move { follower.recv().await });
    stream.publish("first").await.unwrap();
    assert_eq!(receiving.await.unwrap().unwrap().unwrap().offset, 1);
    store
        .queue("mails", QueueOptions::default())
        .unwrap()
        .enqueue("welcome")
        .await
        .unwrap();
    assert!(queue.recv().await.is_some());
    store.notify("news", "arrives").await.unwrap();
    assert!(news.recv().await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_05_a_lost_wake_costs_latency_and_is_counted() {
    let database = Database::new();
    let options = Options {
        safety_interval: Duration::from_millis(20),
        ..Options::default()
    };
    let store = database.open_ready(options).await;
    let mut follower = store
        .stream("orders")
        .unwrap()
        .subscribe("follower")
        .await
        .unwrap();
    let client = database.client().await;
    let before = stats(&store);
    let receiving = tokio::spawn(async move { follower.recv().await });
    // The follower has read twice, so the next event is found by the safety interval and not by a wake.
    poll_while!(
        stats(&store).statements < before.statements + 2,
        tokio::task::yield_now().await
    );
    // Without a wake, as after a publisher's crash between its commit and its wakes.
    let silent = "SELECT esker.publish(NULL, 'wait', ARRAY['orders'], ARRAY[1], ARRAY[1], ARRAY[1], ARRAY[0], ARRAY[NULL], \
        ARRAY['p'::bytea], NULL)";
    client.batch_execute(silent).await.unwrap();
    assert_eq!(receiving.await.unwrap().unwrap().unwrap().offset, 1);
    assert_eq!(stats(&store).lost_wakes - before.lost_wakes, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_03_after_a_lost_listening_connection_listeners_read_again_and_wakes_arrive_again() {
    let database = Database::new();
    let (one, other) = (
        database.open_with(only_wakes()).await,
        database.open_with(only_wakes()).await,
    );
    let mut follower = other
        .stream("orders")
        .unwrap()
        .subscribe("follower")
        .await
        .unwrap();
    let mut news = other.listen("news").await.unwrap();
    for round in 1..=3 {
        // Wakes of this publish may be lost. The follower finds the event because it reads again.
        database.cut_connections().await;
        let stream = one.stream("orders").unwrap();
        let published = loop {
            match stream.publish("event").await {
                Ok(offset) => break offset,
                // The pool notices each dead connection on its next use.
                Err(Error::Database { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        };
        while follower.recv().await.unwrap().unwrap().offset < published {}
        assert_eq!(
            news.recv().await.unwrap().channel,
            "__alkstore_listener_reconnected__"
        );
        poll_while!(
            engine(&other).database().wake_mode() != WakeMode::Listening
                || engine(&one).database().wake_mode() != WakeMode::Listening,
            tokio::task::yield_now().await
        );
        assert!(stats(&other).reconnects >= round);
        while news.try_recv().unwrap().is_some() {}
        one.notify("news", "arrives again").await.unwrap();
        assert_eq!(news.recv().await.unwrap().channel, "news");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cw_03_closing_ends_listeners() {
    let database = Database::new();
    let store = database.open().await;
    let mut news = store.listen("news").await.unwrap();
    let mut follower = store
        .stream("orders")
        .unwrap()
        .subscribe("follower")
        .await
        .unwrap();
    store.close().await;
    assert_eq!(news.recv().await, None);
    assert!(follower.recv().await.is_none());
    assert!(matches!(store.listen("news").await, Err(Error::Closed)));
    // The store's sessions end. The last one is the test's own.
    let client = database.client().await;
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()";
    poll_while!(
        client.query_one(sessions, &[]).await.unwrap().get::<_, i64>(0) > 1,
        tokio::task::yield_now().await
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn cw_08_behind_a_pooler_the_store_reports_that_it_polls_and_everything_works() {
    let database = Database::new();
    let pooler = Pooler::start(&database);
    let polling = Options {
        poll_interval: Duration::from_millis(20),
        probe_timeout: Duration::from_millis(200),
        safety_interval: NEVER,
        ..Options::default()
    };
    let one = Store::new(
        PostgresEngine::open(&pooler.url(), polling.clone())
            .await
            .unwrap(),
    );
    let other = Store::new(
        PostgresEngine::open(&pooler.url(), polling.clone())
            .await
            .unwrap(),
    );
    assert_eq!(engine(&one).database().wake_mode(), WakeMode::Polling);
    let mut follower = other
        .stream("orders")
        .unwrap()
        .subscribe("follower")
        .await
        .unwrap();
    assert_eq!(one.stream("orders").unwrap().publish("first").await.unwrap(), 1);
    assert_eq!(follower.recv().await.unwrap().unwrap().offset, 1);
    assert!(stats(&other).polls > 0);
    everything(&one, &other).await;

    // With a direct URL for the listening connection, notifications arrive.
    let direct_listener = Options {
        listener_url: Some(database.url()),
        ..only_wakes()
    };
    let direct = Store::new(
        PostgresEngine::open(&pooler.url(), direct_listener)
            .await
            .unwrap(),
    );
    assert_eq!(engine(&direct).database().wake_mode(), WakeMode::Listening);
    let mut news = direct.listen("news").await.unwrap();
    one.notify("news", "arrives").await.unwrap();
    assert_eq!(news.recv().await.unwrap().channel, "news");
}

/// Uses every mechanism through connections that the pooler exchanges.
async fn everything(one: &Store, other: &Store) {
    let queue = one.queue("jobs", QueueOptions::default()).unwrap();
    for number in 0..20 {
        queue.enqueue(format!("{number}")).await.unwrap();
    }
    let elsewhere = other.queue("jobs", QueueOptions::default()).unwrap();
    let claimed = elsewhere.claim_batch("w", 15).await.unwrap();
    assert_eq!(elsewhere.ack_batch(&claimed).await.unwrap(), 15);
    one.stream("pooled").unwrap().publish("first").await.unwrap();
    let transactions = (0..12).map(|number| async move {
        let store = if number % 2 == 0 { one } else { other };
        let mut transaction = store.begin().await?;
        transaction.publish("pooled", "event").await?;
        transaction.enqueue("jobs", "job").await?;
        transaction.save_offset("pooled", "c", 1).await?;
        transaction.commit().await
    });
    for committed in futures_util::future::join_all(transactions).await {
        committed.unwrap();
    }
    assert_eq!(
        one.stream("pooled")
            .unwrap()
            .read_since(0, 99)
            .await
            .unwrap()
            .len(),
        13
    );
    assert_eq!(other.stream("pooled").unwrap().get_offset("c").await.unwrap(), 1);
    let lock = one.try_lock("leader", "one", 60).await.unwrap().unwrap();
    assert!(other.try_lock("leader", "other", 60).await.unwrap().is_none());
    assert!(lock.renew(60).await.unwrap() && lock.release().await.unwrap());
    let inspection = one.inspect().await.unwrap();
    assert_eq!(inspection.queues[0].ready, 17);
}
