//! CS-01 to CS-03, CS-05, CS-06 and CS-08: events and offsets.

use std::fmt::Debug;

use esker_coord_runtime::{Error, NewEvent, Outcome, Payload, Result};

use crate::{
    World,
    world::{NOW, events, stream, texts},
};

pub async fn cs_01_a_key_is_carried_and_orders_nothing(world: World) {
    let stream = world.stream("s");
    let keyed = |key| NewEvent::with_key(key, "same").unwrap();
    for (offset, event) in [
        (1, keyed("b")),
        (2, NewEvent::new("same")),
        (3, keyed("a")),
        (4, keyed("b")),
        (5, keyed(" ")),
    ] {
        assert_eq!(stream.publish(event).await.unwrap(), offset);
    }
    let keys: Vec<_> = events(&stream).await.into_iter().map(|event| event.key).collect();
    let keys: Vec<_> = keys.iter().map(|key| key.as_deref()).collect();
    assert_eq!(keys, [Some("b"), None, Some("a"), Some("b"), Some(" ")]);
}

pub async fn cs_01_streams_and_transactions_publish_with_a_key(world: World) {
    let stream = world.stream("s");
    assert_eq!(stream.publish_with_key(Some("a"), "x").await.unwrap(), 1);
    assert_eq!(stream.publish_with_key(None, "x").await.unwrap(), 2);
    let refused = stream.publish_with_key(Some(""), "x").await;
    assert!(matches!(refused, Err(Error::InvalidName { .. })));
    let mut transaction = world.store().begin().await.unwrap();
    assert_eq!(
        transaction.publish_with_key("s", Some("b"), "x").await.unwrap(),
        3
    );
    transaction.commit().await.unwrap();
    let events = events(&stream).await;
    let keys: Vec<_> = events.iter().map(|event| event.key.as_deref()).collect();
    assert_eq!(keys, [Some("a"), None, Some("b")]);
}

pub async fn cs_01_an_empty_key_is_refused(world: World) {
    let refused = NewEvent::with_key("", "x");
    assert!(matches!(refused, Err(Error::InvalidName { .. })));
    assert!(events(&world.stream("s")).await.is_empty());
}

pub async fn cs_01_a_key_has_at_most_2048_bytes(world: World) {
    let (stream, longest) = (world.stream("s"), "é".repeat(1024));
    assert_eq!(stream.publish_with_key(Some(&longest), "x").await.unwrap(), 1);
    let refused = stream.publish_with_key(Some(&format!("x{longest}")), "x").await;
    assert!(matches!(refused, Err(Error::InvalidName { .. })));
    assert_eq!(events(&stream).await[0].key, Some(longest));
}

pub async fn cs_02_an_event_is_read_as_it_was_published(world: World) {
    let stream = world.stream("orders/é");
    world.advance(3).await;
    let payload = Payload::json(&serde_json::json!({"n": 1})).unwrap();
    stream
        .publish(NewEvent::with_key("k", payload.clone()).unwrap())
        .await
        .unwrap();
    let read = &events(&stream).await[0];
    assert_eq!(
        (read.offset, read.stream.as_str(), read.created_at),
        (1, "orders/é", NOW + 3)
    );
    assert_eq!((read.key.as_deref(), &read.payload), (Some("k"), &payload));
    assert_eq!(read.payload_as::<serde_json::Value>().unwrap()["n"], 1);
}

pub async fn cs_02_an_event_has_the_time_of_its_call(world: World) {
    let mut transaction = world.store().begin().await.unwrap();
    for _ in 0..2 {
        transaction.publish_at_commit("late", "x").await.unwrap();
        transaction.publish("s", "x").await.unwrap();
        world.advance(10).await;
    }
    transaction.commit().await.unwrap();
    for name in ["s", "late"] {
        let events = events(&world.stream(name)).await;
        let times: Vec<_> = events.iter().map(|event| event.created_at).collect();
        assert_eq!(times, [NOW, NOW + 10], "{name}");
    }
}

pub async fn cs_03_offsets_count_from_one_in_each_stream(world: World) {
    let (a, b) = (world.stream("a"), world.stream("b"));
    assert_eq!(a.publish("1").await.unwrap(), 1);
    assert_eq!(b.publish("1").await.unwrap(), 1);
    assert_eq!(a.publish_batch(["2", "3"]).await.unwrap(), [2, 3]);
    assert_eq!(a.publish("4").await.unwrap(), 4);
    assert_eq!(b.publish("2").await.unwrap(), 2);
    assert!(a.publish_batch(Vec::<NewEvent>::new()).await.unwrap().is_empty());
    let expected = [1, 2, 3, 4].map(|n: i64| (n, n.to_string()));
    assert_eq!(texts(&events(&a).await), expected);
}

pub async fn cs_03_a_rolled_back_publish_leaves_no_gap(world: World) {
    let stream = world.stream("s");
    stream.publish("one").await.unwrap();
    for _ in 0..3 {
        let mut transaction = world.store().begin().await.unwrap();
        assert_eq!(transaction.publish("s", "ghost").await.unwrap(), 2);
        transaction.publish_at_commit("other", "ghost").await.unwrap();
        drop(transaction);
    }
    assert_eq!(stream.publish("two").await.unwrap(), 2);
    assert_eq!(world.stream("other").publish("first").await.unwrap(), 1);
}

pub async fn cs_03_no_offset_is_used_twice(world: World) {
    let stream = world.stream("s");
    stream.publish_batch(["1", "2", "3"]).await.unwrap();
    assert_eq!(stream.trim_to(i64::MAX).await.unwrap(), 3);
    assert_eq!(stream.publish("4").await.unwrap(), 4);
    assert_eq!(stream.trim_to(4).await.unwrap(), 1);
    let world = world.reopen().await;
    let stream = world.stream("s");
    assert_eq!(stream.publish("5").await.unwrap(), 5);
    assert_eq!(texts(&events(&stream).await), [(5, "5".to_owned())]);
}

pub async fn cs_05_reads_are_beyond_the_cursor_ascending_and_bounded(world: World) {
    let stream = world.stream("s");
    let batch = (1..=7).map(|n: i32| n.to_string());
    stream.publish_batch(batch).await.unwrap();
    world.stream("t").publish("other").await.unwrap();
    let read = async |after, limit| -> Vec<i64> {
        let events = stream.read_since(after, limit).await.unwrap();
        events.iter().map(|event| event.offset).collect()
    };
    assert_eq!(read(0, 3).await, [1, 2, 3]);
    assert_eq!(read(3, 3).await, [4, 5, 6]);
    assert_eq!(read(6, 3).await, [7]);
    assert!(read(7, 3).await.is_empty() && read(i64::MAX, 3).await.is_empty());
    assert_eq!(read(i64::MIN, i64::MAX).await, [1, 2, 3, 4, 5, 6, 7]);
    for limit in [0, -1, i64::MIN] {
        assert!(read(0, limit).await.is_empty());
        assert!(stream.read_from_consumer("c", limit).await.unwrap().is_empty());
    }
    assert!(events(&world.stream("unknown")).await.is_empty());
}

pub async fn cs_05_a_consumer_reads_from_its_saved_offset(world: World) {
    let stream = world.stream("s");
    stream.publish_batch(["1", "2", "3"]).await.unwrap();
    let read = async |consumer: &str| texts(&stream.read_from_consumer(consumer, 2).await.unwrap());
    assert_eq!(read("c").await, [(1, "1".to_owned()), (2, "2".to_owned())]);
    // Reading does not save an offset.
    assert_eq!(stream.get_offset("c").await.unwrap(), 0);
    stream.save_offset("c", 2).await.unwrap();
    assert_eq!(read("c").await, [(3, "3".to_owned())]);
    assert_eq!(read("d").await.len(), 2);
}

pub async fn cs_06_saved_offsets_only_grow(world: World) {
    let (s, t) = (world.stream("s"), world.stream("t"));
    s.publish_batch(["x"; 9]).await.unwrap();
    t.publish_batch(["x"; 7]).await.unwrap();
    assert_eq!(s.get_offset("c").await.unwrap(), 0);
    for (save, saved) in [(-5, 0), (5, 5), (3, 5), (i64::MIN, 5), (5, 5), (9, 9), (0, 9)] {
        s.save_offset("c", save).await.unwrap();
        assert_eq!(s.get_offset("c").await.unwrap(), saved, "after {save}");
    }
    assert_eq!(s.get_offset("d").await.unwrap(), 0);
    assert_eq!(t.get_offset("c").await.unwrap(), 0);
    assert!(s.read_from_consumer("c", 9).await.unwrap().is_empty());
    let mut transaction = world.store().begin().await.unwrap();
    transaction.save_offset("t", "c", 7).await.unwrap();
    transaction.save_offset("t", "c", 2).await.unwrap();
    assert_eq!(transaction.get_offset("t", "c").await.unwrap(), 7);
    transaction.commit().await.unwrap();
    assert_eq!(t.get_offset("c").await.unwrap(), 7);
}

/// Asserts that an offset was refused because of the newest one.
fn refused<T: Debug>(saved: Result<T>, newest: i64) {
    match saved {
        Err(error @ Error::OffsetBeyondNewest { newest: named, .. }) => {
            assert_eq!((named, error.outcome()), (newest, Outcome::Aborted));
        }
        other => panic!("{other:?}"),
    }
}

pub async fn cs_06_an_offset_beyond_the_newest_event_is_refused(world: World) {
    let stream = world.stream("s");
    refused(stream.save_offset("c", 1).await, 0);
    stream.publish_batch(["1", "2", "3"]).await.unwrap();
    for beyond in [4, i64::MAX] {
        refused(stream.save_offset("c", beyond).await, 3);
        refused(stream.seek("c", beyond).await, 3);
    }
    // The newest offset does not depend on a trim.
    stream.trim_to(3).await.unwrap();
    refused(stream.save_offset("c", 4).await, 3);
    assert_eq!(stream.get_offset("c").await.unwrap(), 0);
    stream.save_offset("c", 3).await.unwrap();
    assert_eq!(stream.get_offset("c").await.unwrap(), 3);
    // A transaction also counts its own events, and goes on after a refusal.
    let mut transaction = world.store().begin().await.unwrap();
    refused(transaction.save_offset("s", "c", 4).await, 3);
    transaction.publish("s", "4").await.unwrap();
    refused(transaction.save_offset("s", "c", 5).await, 4);
    transaction.save_offset("s", "c", 4).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(stream.get_offset("c").await.unwrap(), 4);
}

pub async fn cs_06_concurrent_saves_leave_the_highest(world: World) {
    world.stream("s").publish_batch(["x"; 24]).await.unwrap();
    let second = world.second().await;
    let mut saves = Vec::new();
    for offset in 1..=24 {
        let stream = stream(if offset % 2 == 0 { world.store() } else { &second }, "s");
        saves.push(tokio::spawn(async move {
            stream.save_offset("c", offset * 7 % 25).await
        }));
    }
    for save in saves {
        save.await.unwrap().unwrap();
    }
    assert_eq!(world.stream("s").get_offset("c").await.unwrap(), 24);
}

pub async fn cs_09_a_consumer_moves_back_and_forward(world: World) {
    let stream = world.stream("s");
    stream.publish_batch(["1", "2", "3"]).await.unwrap();
    let mut before = 0;
    for offset in [2, 1, 3, 0, -1, 3] {
        assert_eq!(stream.seek("c", offset).await.unwrap(), before);
        before = offset.max(0);
        assert_eq!(stream.get_offset("c").await.unwrap(), before);
    }
    assert_eq!(stream.get_offset("d").await.unwrap(), 0);
}

pub async fn cs_09_a_move_waits_for_transactions_of_the_consumer(world: World) {
    let stream = world.stream("s");
    stream.publish_batch(["1", "2", "3"]).await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    transaction.read_from_consumer("s", "c", 9).await.unwrap();
    let second = crate::world::stream(&world.second().await, "s");
    let moves = tokio::spawn(async move { second.seek("c", 1).await });
    // It has had time for many calls.
    for _ in 0..50 {
        stream.read_since(0, 1).await.unwrap();
    }
    assert!(!moves.is_finished());
    transaction.save_offset("s", "c", 3).await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(moves.await.unwrap().unwrap(), 3);
    assert_eq!(stream.get_offset("c").await.unwrap(), 1);
}

pub async fn cs_08_trimming_keeps_offsets(world: World) {
    let stream = world.stream("s");
    world.stream("t").publish("other").await.unwrap();
    let batch = (1..=6).map(|n: i32| n.to_string());
    stream.publish_batch(batch).await.unwrap();
    stream.save_offset("c", 1).await.unwrap();
    for (horizon, deleted) in [(i64::MIN, 0), (0, 0), (-1, 0), (3, 3), (3, 0), (1, 0), (4, 1)] {
        assert_eq!(stream.trim_to(horizon).await.unwrap(), deleted, "to {horizon}");
    }
    let rest = [(5, "5".to_owned()), (6, "6".to_owned())];
    assert_eq!(texts(&events(&stream).await), rest);
    // A saved offset of a trimmed event stays, and the next read begins with the oldest event that is left.
    assert_eq!(stream.get_offset("c").await.unwrap(), 1);
    assert_eq!(texts(&stream.read_from_consumer("c", 9).await.unwrap()), rest);
    assert_eq!(events(&world.stream("t")).await.len(), 1);
    assert_eq!(world.stream("unknown").trim_to(9).await.unwrap(), 0);
}

pub async fn cs_08_a_trim_sends_no_wake(world: World) {
    let (stream, channel) = (
        world.stream("s"),
        esker_coord_runtime::channels::stream(&crate::world::name("s")),
    );
    let mut published = world.inner().listen(channel.clone()).await.unwrap();
    stream.publish_batch(["1", "2"]).await.unwrap();
    published.recv().await.unwrap();
    // Wakes come in the order of their commits, so this one shows that all earlier ones have come.
    let mut marks = world.store().listen("mark").await.unwrap();
    let mut settle = async || {
        world.store().notify("mark", "").await.unwrap();
        marks.recv().await.unwrap();
    };
    settle().await;
    let mut wakes = world.inner().listen(channel).await.unwrap();
    assert_eq!(stream.trim_to(1).await.unwrap(), 1);
    settle().await;
    assert!(wakes.try_recv().unwrap().is_none());
}
