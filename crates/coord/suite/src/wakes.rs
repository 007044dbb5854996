//! CW-01 to CW-06: the wakes that listeners receive.

use std::time::Duration;

use esker_coord_runtime::{Closed, Error, JobHandle, Queue, RECONNECTED, Store, WakeReceiver};

use crate::{
    World, skip,
    world::{NOW, batch, claim, events, important, job, name, options, queue, stream},
};

/// Waits for a wake and asserts its channel.
async fn woken(receiver: &mut WakeReceiver, channel: &str) {
    assert_eq!(receiver.recv().await.expect("the source lives").channel, channel);
}

/// Waits until a marker has arrived. All wakes that were sent before it have arrived too, also repeated and late
/// ones.
async fn all_arrived(store: &Store, marker: &mut WakeReceiver) {
    store.notify("marker", "").await.unwrap();
    marker.recv().await.expect("the source lives");
}

pub async fn cw_01_a_notification_wakes_the_listeners_of_its_channel(world: World) {
    let second = world.second().await;
    let mut here = world.store().listen("a").await.unwrap();
    let mut there = second.listen("a").await.unwrap();
    let mut other = world.store().listen("b").await.unwrap();
    for (store, times) in [(world.store(), 2), (&second, 2)] {
        for _ in 0..times {
            store.notify("a", "payload").await.unwrap();
            woken(&mut here, "a").await;
            woken(&mut there, "a").await;
        }
    }
    world.store().notify("b", "").await.unwrap();
    woken(&mut other, "b").await;
    assert_eq!(here.try_recv().unwrap(), None);
    assert_eq!(other.try_recv().unwrap(), None);
}

pub async fn cw_01_listening_begins_now(world: World) {
    let mut marker = world.store().listen("marker").await.unwrap();
    world.store().notify("a", "before").await.unwrap();
    all_arrived(world.store(), &mut marker).await;
    let mut late = world.store().listen("a").await.unwrap();
    all_arrived(world.store(), &mut marker).await;
    assert_eq!(late.try_recv().unwrap(), None);
    // Nothing is stored for listeners that come after a restart either.
    let world = world.reopen().await;
    let mut marker = world.store().listen("marker").await.unwrap();
    let mut late = world.store().listen("a").await.unwrap();
    all_arrived(world.store(), &mut marker).await;
    assert_eq!(late.try_recv().unwrap(), None);
}

pub async fn cw_01_a_listener_hears_nothing_that_was_committed_before_it(world: World) {
    let second = world.second().await;
    let stores = [world.store(), &second];
    for (notifies, listens) in [(0, 0), (0, 1), (1, 0)].map(|(n, l)| (stores[n], stores[l])) {
        let mut marker = listens.listen("marker").await.unwrap();
        // The channel is in use already.
        let mut early = listens.listen("a").await.unwrap();
        for n in 0..20 {
            if n % 2 == 0 {
                notifies.notify("a", "before").await.unwrap();
            } else {
                let mut transaction = notifies.begin().await.unwrap();
                transaction.notify("a", "before").await.unwrap();
                transaction.commit().await.unwrap();
            }
            let mut late = listens.listen("a").await.unwrap();
            all_arrived(notifies, &mut marker).await;
            assert_eq!(late.try_recv().unwrap(), None, "{n}");
            assert!(early.try_recv().unwrap().is_some(), "{n}");
        }
    }
}

pub async fn cw_01_nothing_is_lost_from_the_moment_that_listening_resolves(world: World) {
    let second = world.second().await;
    for n in 0..30 {
        let channel = format!("c{n}");
        let mut receiver = second.listen(&channel).await.unwrap();
        let store = world.store().clone();
        let sent = tokio::spawn({
            let channel = channel.clone();
            async move { store.notify(&channel, "").await }
        });
        woken(&mut receiver, &channel).await;
        sent.await.unwrap().unwrap();
    }
}

pub async fn cw_01_notifications_of_a_transaction_come_after_its_commit(world: World) {
    let second = world.second().await;
    let mut here = world.store().listen("a").await.unwrap();
    let mut there = second.listen("a").await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    transaction.notify("a", "x").await.unwrap();
    transaction.publish("s", "x").await.unwrap();
    assert_eq!(here.try_recv().unwrap(), None);
    assert_eq!(there.try_recv().unwrap(), None);
    transaction.commit().await.unwrap();
    woken(&mut here, "a").await;
    woken(&mut there, "a").await;
    // A listener that wakes can read the committed event.
    assert_eq!(events(&stream(&second, "s")).await.len(), 1);
}

pub async fn cw_01_a_rollback_wakes_no_listener(world: World) {
    let second = world.second().await;
    let mut marker = world.store().listen("marker").await.unwrap();
    let mut marker_there = second.listen("marker").await.unwrap();
    let mut receivers = vec![
        world.store().listen("a").await.unwrap(),
        second.listen("a").await.unwrap(),
        world.stream("s").listen().await.unwrap(),
        world.queue("q").listen().await.unwrap(),
    ];
    for _ in 0..3 {
        let mut transaction = world.store().begin().await.unwrap();
        transaction.notify("a", "ghost").await.unwrap();
        transaction.publish("s", "ghost").await.unwrap();
        transaction.enqueue("q", "ghost").await.unwrap();
        drop(transaction);
    }
    all_arrived(world.store(), &mut marker).await;
    marker_there.recv().await.expect("the source lives");
    for receiver in &mut receivers {
        assert_eq!(receiver.try_recv().unwrap(), None);
    }
}

pub async fn cw_02_a_wake_names_its_channel_and_carries_nothing(world: World) {
    let mut receiver = world.store().listen("a").await.unwrap();
    for payload in ["one", "two", "three"] {
        world.store().notify("a", payload).await.unwrap();
    }
    // One wake or several: each is a hint to read again.
    woken(&mut receiver, "a").await;
    let mut marker = world.store().listen("marker").await.unwrap();
    all_arrived(world.store(), &mut marker).await;
    while let Some(wake) = receiver.try_recv().unwrap() {
        assert_eq!(wake.channel, "a");
    }
}

pub async fn cw_03_an_idle_source_a_timeout_and_the_end_differ(world: World) {
    let second = world.second().await;
    let mut receiver = world.store().listen("a").await.unwrap();
    let mut survivor = second.listen("a").await.unwrap();
    assert_eq!(receiver.try_recv().unwrap(), None);
    assert_eq!(receiver.recv_timeout(Duration::ZERO).await.unwrap(), None);
    world.store().notify("a", "").await.unwrap();
    let wake = receiver.recv_timeout(Duration::from_hours(1)).await.unwrap();
    assert_eq!(wake.expect("a wake").channel, "a");
    world.store().close().await;
    assert_eq!(receiver.recv().await, None);
    assert!(matches!(receiver.try_recv(), Err(Closed)));
    assert!(matches!(receiver.recv_timeout(Duration::MAX).await, Err(Closed)));
    // The receiver of the other handle still works.
    woken(&mut survivor, "a").await;
    second.notify("a", "").await.unwrap();
    woken(&mut survivor, "a").await;
}

pub async fn cw_03_the_end_wakes_waiting_receivers(world: World) {
    let mut receivers = vec![
        world.store().listen("a").await.unwrap(),
        world.stream("s").listen().await.unwrap(),
        world.queue("q").listen().await.unwrap(),
    ];
    let mut follows = world.stream("s").subscribe("c").await.unwrap();
    let mut waits = vec![tokio::spawn(async move { follows.recv().await.is_none() })];
    for mut receiver in receivers.drain(..) {
        waits.push(tokio::spawn(async move { receiver.recv().await.is_none() }));
    }
    tokio::task::yield_now().await;
    world.store().close().await;
    for wait in waits {
        assert!(wait.await.unwrap());
    }
}

pub async fn cw_03_a_lost_connection_wakes_all_listeners(world: World) {
    let mut receiver = world.store().listen("a").await.unwrap();
    let mut follows = world.stream("s").subscribe("c").await.unwrap();
    world.stream("s").publish("before").await.unwrap();
    if !world.cut_connections().await {
        skip("cw_03_after_a_lost_connection", "this engine has no connections");
        return;
    }
    while receiver.recv().await.expect("the source lives").channel != RECONNECTED {}
    // Calls on a connection that was cut can fail, and their work may have been done. Then everything works again.
    let mut failed = 0;
    let published = loop {
        match world.stream("s").publish("after").await {
            Ok(offset) => break offset,
            Err(Error::Database { .. }) if failed < 64 => failed += 1,
            Err(other) => panic!("{other:?}"),
        }
    };
    for expected in 1..=published {
        let mut next = follows.recv().await.expect("the store lives");
        while next.is_err() {
            next = follows.recv().await.expect("the store lives");
        }
        assert_eq!(next.unwrap().offset, expected);
    }
    world.store().notify("a", "").await.unwrap();
    woken(&mut receiver, "a").await;
}

pub async fn cw_04_a_payload_that_does_not_fit_is_refused_before_it_is_sent(world: World) {
    let mut receiver = world.store().listen("a").await.unwrap();
    let mut marker = world.store().listen("marker").await.unwrap();
    let Some(limit) = world.payload_limit() else {
        world.store().notify("a", vec![b'x'; 1_000_000]).await.unwrap();
        woken(&mut receiver, "a").await;
        return;
    };
    world.store().notify("a", vec![b'x'; limit]).await.unwrap();
    woken(&mut receiver, "a").await;
    let mut transaction = world.store().begin().await.unwrap();
    for too_large in [
        vec![b'x'; limit + 1],
        vec![b'x'; 1_000_000],
        vec![0xff; limit + 1],
    ] {
        let refused = [
            world.store().notify("a", too_large.clone()).await,
            transaction.notify("a", too_large).await,
        ];
        for refused in refused {
            match refused {
                Err(Error::PayloadTooLarge { limit: fits }) => assert!(fits <= limit),
                other => panic!("{other:?}"),
            }
        }
    }
    transaction.publish("s", "goes on").await.unwrap();
    transaction.commit().await.unwrap();
    all_arrived(world.store(), &mut marker).await;
    assert_eq!(receiver.try_recv().unwrap(), None);
    assert_eq!(events(&world.stream("s")).await.len(), 1);
}

pub async fn cw_05_each_publish_wakes_its_streams_channel(world: World) {
    let second = world.second().await;
    for listener in [world.store(), &second] {
        let stream = stream(listener, "s");
        let mut wakes = stream.listen().await.unwrap();
        let before = events(&stream).await.len();
        let seen = async |wakes: &mut WakeReceiver, n: usize| {
            while events(&stream).await.len() < before + n {
                wakes.recv().await.expect("the source lives");
            }
        };
        world.stream("s").publish("one").await.unwrap();
        seen(&mut wakes, 1).await;
        world.stream("s").publish_batch(["two", "three"]).await.unwrap();
        seen(&mut wakes, 3).await;
        let mut transaction = world.store().begin().await.unwrap();
        transaction.publish("s", "four").await.unwrap();
        transaction.commit().await.unwrap();
        wakes.recv().await.expect("the source lives");
        seen(&mut wakes, 4).await;
    }
}

pub async fn cw_05_each_enqueue_wakes_its_queues_channel(world: World) {
    let second = world.second().await;
    for listener in [world.store(), &second] {
        let (here, there) = (world.queue("q"), queue(listener, "q"));
        let mut wakes = there.listen().await.unwrap();
        here.enqueue("one").await.unwrap();
        takes(&there, &mut wakes).await;
        here.enqueue_batch(batch(1)).await.unwrap();
        takes(&there, &mut wakes).await;
        let mut transaction = world.store().begin().await.unwrap();
        transaction.enqueue("q", "three").await.unwrap();
        transaction.commit().await.unwrap();
        takes(&there, &mut wakes).await;
    }
    let outbox = second.outbox("o").unwrap();
    let mut wakes = outbox.queue().listen().await.unwrap();
    world.store().outbox("o").unwrap().enqueue("one").await.unwrap();
    takes(outbox.queue(), &mut wakes).await;
    let mut transaction = world.store().begin().await.unwrap();
    transaction.outbox_enqueue("o", "two").await.unwrap();
    transaction.commit().await.unwrap();
    takes(outbox.queue(), &mut wakes).await;
}

/// Waits for a wake and a job, and acknowledges the job.
async fn takes(queue: &Queue, wakes: &mut WakeReceiver) {
    loop {
        wakes.recv().await.expect("the source lives");
        if let Some(handle) = queue.claim_one("w").await.unwrap() {
            assert!(handle.ack().await.unwrap());
            return;
        }
    }
}

pub async fn cw_05_a_job_that_is_ready_sooner_than_known_wakes_its_queue(world: World) {
    let second = world.second().await;
    let queue_1 = world.queue("q");
    for listener in [world.store(), &second] {
        let waits = queue(listener, "q");
        queue_1.enqueue("x").await.unwrap();
        let mut held = claim(&queue_1, "w").await;
        let mut wakes = waits.listen().await.unwrap();
        // The waiting worker knows only of the end of the claim, in five minutes.
        assert_eq!(waits.next_ready_at().await.unwrap(), Some(NOW + 301));
        assert!(held.retry(Some("boom"), Some(0)).await.unwrap());
        held = claims(&waits, &mut wakes).await;
        assert!(held.release().await.unwrap());
        held = claims(&waits, &mut wakes).await;
        assert!(held.fail(None).await.unwrap());
        assert!(queue_1.redrive(held.job().id).await.unwrap());
        held = claims(&waits, &mut wakes).await;
        assert!(held.fail(None).await.unwrap());
        assert_eq!(queue_1.redrive_all().await.unwrap(), 1);
        held = claims(&waits, &mut wakes).await;
        assert!(held.ack().await.unwrap());
    }
}

async fn claims(queue: &Queue, wakes: &mut WakeReceiver) -> JobHandle {
    loop {
        wakes.recv().await.expect("the source lives");
        if let Some(handle) = queue.claim_one("w").await.unwrap() {
            return handle;
        }
    }
}

pub async fn cw_05_a_fired_schedule_wakes_its_queue(world: World) {
    world.store().schedule("s", "@every 10s", "q", "x").await.unwrap();
    let lock = world
        .store()
        .try_lock("l", "me", 60)
        .await
        .unwrap()
        .expect("a free lock");
    let second = world.second().await;
    for listener in [world.store(), &second] {
        let queue = queue(listener, "q");
        let mut wakes = queue.listen().await.unwrap();
        world.advance(10).await;
        world
            .inner()
            .fire_schedules(name("l"), lock.fence())
            .await
            .unwrap();
        takes(&queue, &mut wakes).await;
    }
}

pub async fn cw_05_changes_that_make_no_job_ready_sooner_wake_no_worker(world: World) {
    let queue = world.queue("q");
    let mut marker = world.store().listen("marker").await.unwrap();
    queue.enqueue_batch(batch(5)).await.unwrap();
    let claims = queue.claim_batch("w", 4).await.unwrap();
    let ready = job(&queue, claims[3].job().id + 1).await.id;
    let spent = world.queue_with("q", options(300, 1));
    spent.enqueue(important("spent", 1)).await.unwrap();
    let last = claim(&spent, "w").await;
    all_arrived(world.store(), &mut marker).await;
    let mut wakes = queue.listen().await.unwrap();
    // These heartbeats do not end the claim earlier than the worker knows.
    for extend in [300, 301, 1000, 1000] {
        assert!(claims[0].heartbeat(extend).await.unwrap());
    }
    assert!(claims[0].ack().await.unwrap());
    assert!(claims[1].fail(Some("broken")).await.unwrap());
    assert!(last.retry(Some("spent"), Some(0)).await.unwrap());
    assert!(queue.cancel(claims[2].job().id).await.unwrap());
    assert!(!claims[2].retry(None, Some(0)).await.unwrap());
    assert!(!claims[0].heartbeat(1).await.unwrap());
    assert!(!queue.redrive(ready).await.unwrap());
    assert_eq!(queue.purge_dead().await.unwrap(), 2);
    assert_eq!(queue.redrive_all().await.unwrap(), 0);
    assert_eq!(queue.sweep_expired().await.unwrap(), 0);
    assert!(queue.cancel(ready).await.unwrap());
    all_arrived(world.store(), &mut marker).await;
    assert_eq!(wakes.try_recv().unwrap(), None);
}

pub async fn cw_06_commits_to_other_channels_wake_no_listener(world: World) {
    world.stream("s").publish("x").await.unwrap();
    let mut marker = world.store().listen("marker").await.unwrap();
    let mut idle = [
        world.store().listen("a").await.unwrap(),
        world.stream("s").listen().await.unwrap(),
        world.queue("q").listen().await.unwrap(),
    ];
    world.store().notify("b", "").await.unwrap();
    world.stream("t").publish("x").await.unwrap();
    world.queue("r").enqueue("x").await.unwrap();
    world.stream("s").save_offset("c", 1).await.unwrap();
    world.store().try_lock("l", "me", 60).await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    transaction.publish("t", "x").await.unwrap();
    transaction.enqueue("r", "x").await.unwrap();
    transaction.commit().await.unwrap();
    all_arrived(world.store(), &mut marker).await;
    for receiver in &mut idle {
        assert_eq!(receiver.try_recv().unwrap(), None);
    }
}

pub async fn cw_06_listeners_come_and_go_and_the_others_are_woken(world: World) {
    for _ in 0..200 {
        drop(world.store().listen("a").await.unwrap());
    }
    let mut stay = Vec::new();
    for n in 0..50 {
        stay.push((
            format!("c{}", n % 5),
            world.store().listen(&format!("c{}", n % 5)).await.unwrap(),
        ));
    }
    // Dropping a receiver takes no wake from others.
    for (_, receiver) in &mut stay {
        assert_eq!(receiver.recv_timeout(Duration::ZERO).await.unwrap(), None);
    }
    for n in 0..5 {
        world.store().notify(&format!("c{n}"), "").await.unwrap();
    }
    for (channel, receiver) in &mut stay {
        woken(receiver, channel).await;
    }
}

pub async fn cj_03_a_call_wakes_the_waiters_of_the_store_at_once(world: World) {
    let (jobs, events) = (world.queue("same"), world.stream("same"));
    let mut receivers = [jobs.listen().await.unwrap(), events.listen().await.unwrap()];
    let mut woken = || receivers.each_mut().map(|one| one.try_recv().unwrap().is_some());
    jobs.wake();
    assert_eq!(woken(), [true, false]);
    events.wake();
    assert_eq!(woken(), [false, true]);
}
