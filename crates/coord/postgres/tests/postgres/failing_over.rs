//! The promotion of a real standby that lacks the last commits (CX-12).

use esker_coord_postgres::{Options, PostgresEngine};
use esker_coord_runtime::{EventReceiver, Store};
use esker_testing::postgres::Server;

async fn open(url: &str) -> Store {
    Store::new(PostgresEngine::open(url, Options::default()).await.unwrap())
}

async fn publish(store: &Store, stream: &str, payload: &str, count: usize) {
    for _ in 0..count {
        store.stream(stream).unwrap().publish(payload).await.unwrap();
    }
}

/// The payloads of the next events. The receiver reports the outage, and goes on.
async fn receive(receiver: &mut EventReceiver, count: usize) -> Vec<String> {
    let mut payloads = Vec::new();
    while payloads.len() < count {
        if let Ok(event) = receiver.recv().await.unwrap() {
            payloads.push(String::from_utf8_lossy(event.payload.as_bytes()).into_owned());
        }
    }
    payloads
}

async fn fence(store: &Store, name: &str) -> i64 {
    let lock = store.try_lock(name, "me", 60).await.unwrap().unwrap();
    assert!(lock.release().await.unwrap());
    lock.fence()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn db_12_no_offset_fence_or_job_id_is_used_again_after_two_fail_overs() {
    let first = Server::start();
    let before = open(&first.admin()).await;
    publish(&before, "old", "kept", 5).await;
    fence(&before, "old").await;
    // The second standby lacks all that happened on the first one, too.
    let (second, third) = (first.standby(), first.standby());
    for standby in [&second, &third] {
        standby.catch_up_with(&first);
        standby.stop("fast");
    }
    let url = Server::url_of_primary(&[&first, &second, &third]);
    let watcher = open(&url).await;
    // The stream and the lock named `new` are lost as a whole.
    let mut receivers = [
        watcher.stream("old").unwrap().subscribe("c").await.unwrap(),
        watcher.stream("new").unwrap().subscribe_after(0).await.unwrap(),
    ];
    assert_eq!(receive(&mut receivers[0], 5).await, ["kept"; 5]);
    let mut fences = [0; 2];
    let mut last_job = 0;
    for (round, server, next) in [
        ("first", &first, Some(&second)),
        ("second", &second, Some(&third)),
        ("third", &third, None),
    ] {
        let store = open(&url).await;
        for ((name, receiver), last) in ["old", "new"].into_iter().zip(&mut receivers).zip(&mut fences) {
            publish(&store, name, round, 20).await;
            assert_eq!(receive(receiver, 20).await, [round; 20], "{name}");
            for _ in 0..3 {
                let fence = fence(&store, name).await;
                assert!(fence > *last, "{round}, {name}: {fence} after {last}");
                *last = fence;
            }
        }
        let jobs = store
            .queue("q", esker_coord_runtime::QueueOptions::default())
            .unwrap();
        for count in [3, 1, 50] {
            let ids = jobs.enqueue_batch(vec!["x"; count]).await.unwrap();
            assert!(
                (last_job + 1..1 << 53).contains(&ids[0]),
                "{round}: {ids:?} after {last_job}"
            );
            last_job = ids[count - 1];
        }
        if let Some(next) = next {
            server.fail_over_to(next);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_12_a_consumer_can_save_a_lost_offset_and_its_lag_counts_only_events() {
    let primary = Server::start();
    let store = open(&primary.admin()).await;
    publish(&store, "s", "kept", 5).await;
    store.stream("s").unwrap().save_offset("slow", 2).await.unwrap();
    let standby = primary.standby();
    standby.catch_up_with(&primary);
    standby.stop("fast");
    publish(&store, "s", "lost", 20).await;
    primary.fail_over_to(&standby);

    let store = open(&standby.admin()).await;
    let stream = store.stream("s").unwrap();
    stream.save_offset("fast", 25).await.unwrap();
    // Plain SQL takes another path than the library.
    standby.ask("SELECT esker.publish_event('s', 'new')");
    publish(&store, "s", "new", 2).await;
    assert_eq!(stream.read_from_consumer("fast", 100).await.unwrap().len(), 3);
    let inspection = store.inspect().await.unwrap();
    let lags: Vec<_> = inspection.streams[0]
        .consumers
        .iter()
        .map(|consumer| (&*consumer.name, consumer.lag))
        .collect();
    assert_eq!(lags, [("fast", 3), ("slow", 6)]);
}
