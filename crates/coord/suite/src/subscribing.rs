//! CS-07: consumers that follow a stream.

use esker_coord_runtime::{Budget, Error, EventReceiver, Outcome, Result, Store};
use tokio::sync::Barrier;

use crate::{World, world::stream};

async fn next(receiver: &mut EventReceiver) -> i64 {
    let event = receiver.recv().await.expect("the store lives");
    event.unwrap().offset
}

async fn publish(world: &World, n: usize) {
    let events = (0..n).map(|n| n.to_string());
    world.stream("s").publish_batch(events).await.unwrap();
}

pub async fn cs_07_a_consumer_reads_from_its_saved_offset_and_follows(world: World) {
    publish(&world, 4).await;
    world.stream("s").save_offset("c", 2).await.unwrap();
    let mut receiver = stream(&world.second().await, "s").subscribe("c").await.unwrap();
    assert_eq!(receiver.offset(), 0);
    assert_eq!((next(&mut receiver).await, next(&mut receiver).await), (3, 4));
    assert_eq!(receiver.try_recv().await.unwrap(), None);
    for expected in 5..9 {
        let waits = tokio::spawn(async move { (next(&mut receiver).await, receiver) });
        world.stream("s").publish("more").await.unwrap();
        let (offset, back) = waits.await.unwrap();
        receiver = back;
        assert_eq!((offset, receiver.offset()), (expected, expected));
    }
}

pub async fn cs_07_offsets_are_saved_only_on_request(world: World) {
    publish(&world, 5).await;
    let saved = async || world.stream("s").get_offset("c").await.unwrap();
    let mut receiver = world.stream("s").subscribe("c").await.unwrap();
    // There is nothing to save before the first event.
    receiver.save_offset().await.unwrap();
    assert_eq!((saved().await, receiver.offset()), (0, 0));
    assert_eq!(next(&mut receiver).await, 1);
    assert_eq!(saved().await, 0);
    assert_eq!(next(&mut receiver).await, 2);
    receiver.save_offset().await.unwrap();
    assert_eq!(saved().await, 2);
    assert_eq!(next(&mut receiver).await, 3);
    drop(receiver);
    assert_eq!(saved().await, 2);
    // The next subscription begins after the saved offset.
    let mut receiver = world.stream("s").subscribe("c").await.unwrap();
    assert_eq!(next(&mut receiver).await, 3);
}

pub async fn cs_07_read_since_does_not_move_the_receiver(world: World) {
    publish(&world, 5).await;
    let mut receiver = world.stream("s").subscribe("c").await.unwrap();
    assert_eq!(receiver.read_since(3, 9).await.unwrap().len(), 2);
    assert!(receiver.read_since(0, 0).await.unwrap().is_empty());
    assert_eq!((next(&mut receiver).await, receiver.offset()), (1, 1));
}

pub async fn cs_07_pages_follow_without_a_gap(world: World) {
    publish(&world, 700).await;
    let mut receiver = world.stream("s").subscribe("c").await.unwrap();
    for expected in 1..=700 {
        assert_eq!(next(&mut receiver).await, expected);
        if expected == 300 {
            publish(&world, 3).await;
        }
    }
    for expected in 701..=703 {
        assert_eq!(
            receiver.try_recv().await.unwrap().expect("an event").offset,
            expected
        );
    }
    assert_eq!(receiver.try_recv().await.unwrap(), None);
}

pub async fn cs_07_nothing_is_missed_at_the_attach(world: World) {
    const EVENTS: i64 = 60;
    let stores = [world.store().clone(), world.second().await];
    let publisher = tokio::spawn({
        let stream = world.stream("s");
        async move {
            for n in 0..EVENTS {
                stream.publish(n.to_string()).await.unwrap();
                tokio::task::yield_now().await;
            }
        }
    });
    let mut followers = Vec::new();
    for n in 0..6_usize {
        let stream = stream(&stores[n % 2], "s");
        followers.push(tokio::spawn(async move {
            let mut receiver = stream.subscribe(&format!("c{n}")).await.unwrap();
            for expected in 1..=EVENTS {
                assert_eq!(next(&mut receiver).await, expected);
            }
        }));
    }
    for follower in followers {
        follower.await.unwrap();
    }
    publisher.await.unwrap();
}

pub async fn cs_07_a_subscription_can_begin_after_any_offset_without_a_consumer(world: World) {
    publish(&world, 3).await;
    let mut receiver = world.stream("s").subscribe_after(2).await.unwrap();
    assert_eq!(next(&mut receiver).await, 3);
    receiver.save_offset().await.unwrap();
    let waits = tokio::spawn(async move { next(&mut receiver).await });
    publish(&world, 1).await;
    assert_eq!(waits.await.unwrap(), 4);
    let inspected = world.store().inspect().await.unwrap();
    assert!(inspected.streams[0].consumers.is_empty(), "{inspected:?}");
}

pub async fn cs_07_consumers_are_independent(world: World) {
    publish(&world, 3).await;
    let mut a = world.stream("s").subscribe("a").await.unwrap();
    let mut b = world.stream("s").subscribe("b").await.unwrap();
    // Two subscriptions of one consumer both receive everything.
    let mut also_a = world.stream("s").subscribe("a").await.unwrap();
    for receiver in [&mut a, &mut b, &mut also_a] {
        for expected in 1..=3 {
            assert_eq!(next(receiver).await, expected);
        }
    }
    a.save_offset().await.unwrap();
    assert_eq!(world.stream("s").get_offset("a").await.unwrap(), 3);
    assert_eq!(world.stream("s").get_offset("b").await.unwrap(), 0);
}

pub async fn cs_07_trimmed_events_are_passed_over(world: World) {
    publish(&world, 600).await;
    let mut receiver = world.stream("s").subscribe("c").await.unwrap();
    assert_eq!(next(&mut receiver).await, 1);
    world.stream("s").trim_to(590).await.unwrap();
    // Events that were read before the trim are still received, then the oldest that is left.
    let mut last = 1;
    while last < 600 {
        let offset = next(&mut receiver).await;
        // A subscription holds one page of events at most.
        let held = offset == last + 1 && (offset <= 256 || last >= 591);
        assert!(held || (offset == 591 && last <= 256), "{offset} after {last}");
        last = offset;
    }
    let mut late = world.stream("s").subscribe("d").await.unwrap();
    assert_eq!(next(&mut late).await, 591);
}

pub async fn cs_10_events_that_are_trimmed_before_a_consumer_has_read_them_are_reported(world: World) {
    let stream = world.stream("s");
    stream.publish_batch(crate::world::batch(9)).await.unwrap();
    for (consumer, offset) in [("behind", 2), ("level", 6)] {
        stream.save_offset(consumer, offset).await.unwrap();
    }
    stream.trim_to(6).await.unwrap();
    let found = &world.store().inspect().await.unwrap().streams[0];
    assert_eq!([0, 1].map(|n| found.missed(&found.consumers[n])), [4, 0]);
    for (consumer, missed) in [("behind", 4), ("level", 0), ("new", 0)] {
        let mut receiver = stream.subscribe(consumer).await.unwrap();
        assert_eq!(
            (receiver.recv().await.unwrap().unwrap().offset, receiver.missed()),
            (7, missed)
        );
    }
}

pub async fn cs_07_a_page_of_large_events_is_short(world: World) {
    let stream = world.stream("s");
    for _ in 0..9 {
        stream.publish(vec![7; Budget::BYTES / 3]).await.unwrap();
    }
    let mut receiver = stream.subscribe("c").await.unwrap();
    assert_eq!(next(&mut receiver).await, 1);
    // The events that the subscription does not hold yet are gone.
    stream.trim_to(8).await.unwrap();
    for expected in [2, 3, 4, 9] {
        assert_eq!(next(&mut receiver).await, expected);
    }
    stream.publish(vec![7; 2 * Budget::BYTES]).await.unwrap();
    assert_eq!(next(&mut receiver).await, 10);
}

pub async fn cs_07_a_consumer_at_the_end_waits_for_later_events(world: World) {
    publish(&world, 3).await;
    world.stream("s").save_offset("c", 3).await.unwrap();
    let mut receiver = world.stream("s").subscribe("c").await.unwrap();
    publish(&world, 2).await;
    assert_eq!((next(&mut receiver).await, next(&mut receiver).await), (4, 5));
}

pub async fn cs_09_a_subscription_follows_a_move_back(world: World) {
    publish(&world, 4).await;
    let stream = world.stream("s");
    let mut receiver = stream.subscribe("c").await.unwrap();
    for expected in 1..=4 {
        assert_eq!(next(&mut receiver).await, expected);
    }
    receiver.save_offset().await.unwrap();
    // One that waits for events is woken.
    let waits = tokio::spawn(async move { (next(&mut receiver).await, receiver) });
    let second = crate::world::stream(&world.second().await, "s");
    assert_eq!(second.seek("c", 1).await.unwrap(), 4);
    let (offset, mut receiver) = waits.await.unwrap();
    assert_eq!(offset, 2);
    // One that is busy follows when it saves, and does not undo the move.
    assert_eq!(next(&mut receiver).await, 3);
    receiver.save_offset().await.unwrap();
    assert_eq!(next(&mut receiver).await, 4);
    assert_eq!(second.seek("c", 0).await.unwrap(), 3);
    receiver.save_offset().await.unwrap();
    assert_eq!(stream.get_offset("c").await.unwrap(), 0);
    assert_eq!(receiver.offset(), 0);
    for expected in 1..=4 {
        assert_eq!(next(&mut receiver).await, expected);
        receiver.save_offset().await.unwrap();
    }
    assert_eq!(stream.get_offset("c").await.unwrap(), 4);
}

pub async fn cs_07_the_end_of_the_store_is_the_end(world: World) {
    publish(&world, 2).await;
    let mut receiver = world.stream("s").subscribe("c").await.unwrap();
    assert_eq!(next(&mut receiver).await, 1);
    world.store().close().await;
    // An event that was read before is still received.
    assert_eq!(next(&mut receiver).await, 2);
    assert!(receiver.recv().await.is_none());
    assert!(matches!(receiver.try_recv().await, Err(Error::Closed)));
    assert!(matches!(receiver.save_offset().await, Err(Error::Closed)));
}

pub async fn cs_06_two_processes_of_one_consumer_continue_after_each_other(world: World) {
    const EVENTS: i64 = 60;
    publish(&world, 60).await;
    let project = async |store: Store, reads: bool| {
        loop {
            let mut transaction = store.begin().await.unwrap();
            let read = if reads {
                transaction.read_from_consumer("s", "c\0", 2).await
            } else {
                let saved = transaction.get_offset("s", "c\0").await.unwrap();
                transaction.read_since("s", saved, 2).await
            };
            let read = read.unwrap();
            let Some(last) = read.last() else { return };
            for event in &read {
                transaction.publish("copy", event.payload.clone()).await.unwrap();
            }
            transaction.save_offset("s", "c\0", last.offset).await.unwrap();
            transaction.commit().await.unwrap();
        }
    };
    let stores = [world.store().clone(), world.second().await];
    let tasks: Vec<_> = (0..4)
        .map(|n| tokio::spawn(project(stores[n / 2].clone(), n % 2 == 0)))
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let copied = world.stream("copy").read_since(0, 1000).await.unwrap();
    let copied: Vec<_> = copied.into_iter().map(|event| event.payload).collect();
    let published = world.stream("s").read_since(0, EVENTS).await.unwrap();
    assert_eq!(
        copied,
        published
            .into_iter()
            .map(|event| event.payload)
            .collect::<Vec<_>>()
    );
}

pub async fn cs_06_a_deadlock_over_two_consumers_ends(world: World) {
    async fn both(store: &Store, [first, second]: [&str; 2], met: Option<&Barrier>) -> Result<()> {
        let mut transaction = store.begin().await?;
        transaction.get_offset("s", first).await?;
        if let Some(met) = met {
            met.wait().await;
        }
        let saved = transaction.get_offset("s", second).await?;
        transaction.save_offset("s", second, saved + 1).await?;
        transaction.commit().await
    }
    publish(&world, 2).await;
    let second = world.second().await;
    // If writers wait for each other, the transactions cannot be open at the same time.
    let met = (!world.writers_wait()).then(|| Barrier::new(2));
    let (one, other) = tokio::join!(
        both(world.store(), ["a", "b"], met.as_ref()),
        both(&second, ["b", "a"], met.as_ref()),
    );
    assert!(one.is_ok() || other.is_ok(), "{one:?} {other:?}");
    for refused in [&one, &other]
        .into_iter()
        .filter_map(|ended| ended.as_ref().err())
    {
        assert!(matches!(refused, Error::Conflict(_)), "{refused:?}");
        assert_eq!(refused.outcome(), Outcome::Aborted);
    }
    // The transaction that was rolled back has saved no offset and holds no consumer.
    for (consumer, saved) in [("a", &other), ("b", &one)] {
        let offset = world.stream("s").get_offset(consumer).await.unwrap();
        assert_eq!(offset, i64::from(saved.is_ok()), "{consumer}");
    }
    both(&second, ["b", "a"], None).await.unwrap();
}

pub async fn cs_06_an_offset_that_commits_with_the_work_is_exactly_once(world: World) {
    const EVENTS: i64 = 20;
    publish(&world, 20).await;
    // Half of the attempts fail after the work, and each starts where it was saved.
    for attempt in 0.. {
        let saved = world.stream("s").get_offset("c").await.unwrap();
        if saved == EVENTS {
            break;
        }
        let mut transaction = world.store().begin().await.unwrap();
        let read = transaction.read_from_consumer("s", "c", 3).await.unwrap();
        for event in &read {
            transaction.publish("copy", event.payload.clone()).await.unwrap();
        }
        let last = read.last().expect("events are left").offset;
        transaction.save_offset("s", "c", last).await.unwrap();
        if attempt % 2 == 1 {
            transaction.commit().await.unwrap();
        }
    }
    let copy: Vec<_> = crate::world::events(&world.stream("copy"))
        .await
        .into_iter()
        .map(|e| e.payload)
        .collect();
    let all: Vec<_> = crate::world::events(&world.stream("s"))
        .await
        .into_iter()
        .map(|e| e.payload)
        .collect();
    assert_eq!(copy, all);
}
