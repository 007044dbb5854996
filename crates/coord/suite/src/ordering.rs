//! CS-04: every consumer can read every committed event that it has not passed.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use esker_coord_runtime::{Error, Outcome, Payload, Result, Store, Stream, StreamEvent};
use esker_testing::random::Random;
use tokio::sync::Barrier;

use crate::{
    World,
    world::{events, stream, texts},
};

const PUBLISHERS: usize = 16;
const READERS: usize = 8;
/// The rounds of each publisher.
const ROUNDS: usize = 12;

/// Publishes in all ways, with late commits and rollbacks. Returns the committed events in order, each with its offset if the
/// publisher learnt it.
async fn publisher(store: Store, number: usize, committed: Arc<AtomicI64>) -> Vec<(Option<i64>, String)> {
    let random = &mut Random::new(number as u64);
    let stream = stream(&store, "s");
    let mut mine = Vec::new();
    for round in 0..ROUNDS {
        let texts: Vec<_> = (0..=random.below(3))
            .map(|n| format!("{number}/{round}/{n}"))
            .collect();
        let mut offsets = Vec::new();
        match random.below(4) {
            0 => {
                let batch = texts.iter().cloned();
                let published = stream.publish_batch(batch).await.unwrap();
                // The events of one batch have consecutive offsets.
                assert!(published.windows(2).all(|pair| pair[0] + 1 == pair[1]));
                offsets.extend(published.into_iter().map(Some));
            }
            way => {
                let mut transaction = store.begin().await.unwrap();
                for text in &texts {
                    offsets.push(if random.once_in(2) {
                        Some(transaction.publish("s", text.clone()).await.unwrap())
                    } else {
                        transaction.publish_at_commit("s", text.clone()).await.unwrap();
                        None
                    });
                    for _ in 0..random.below(6) {
                        tokio::task::yield_now().await;
                    }
                }
                if way == 3 && random.once_in(2) {
                    continue;
                }
                transaction.commit().await.unwrap();
            }
        }
        committed.fetch_add(i64::try_from(texts.len()).unwrap(), Ordering::SeqCst);
        assert_eq!(offsets.len(), texts.len());
        mine.extend(offsets.into_iter().zip(texts));
    }
    mine
}

/// Checks that offsets ascend without gaps or repeats.
struct Reader {
    read: Vec<StreamEvent>,
}

impl Reader {
    fn take(&mut self, event: StreamEvent) {
        assert_eq!(event.offset, self.last() + 1);
        self.read.push(event);
    }

    fn last(&self) -> i64 {
        self.read.last().map_or(0, |event| event.offset)
    }
}

/// Reads by offset until everything that was committed by `done` has been read.
async fn polls(stream: Stream, limit: i64, done: impl Fn(i64) -> bool) -> Reader {
    let mut reader = Reader { read: Vec::new() };
    while !done(reader.last()) {
        for event in stream.read_since(reader.last(), limit).await.unwrap() {
            reader.take(event);
        }
        tokio::task::yield_now().await;
    }
    reader
}

/// The same with a subscription.
async fn follows(
    stream: Stream,
    consumer: String,
    total: tokio::sync::watch::Receiver<Option<i64>>,
) -> Reader {
    let mut reader = Reader { read: Vec::new() };
    let mut receiver = stream.subscribe(&consumer).await.unwrap();
    let mut total = total;
    while total.borrow().is_none_or(|total| reader.last() < total) {
        tokio::select! {
            event = receiver.recv() => reader.take(event.expect("the store lives").unwrap()),
            changed = total.changed() => changed.expect("the test lives"),
        }
    }
    reader
}

pub async fn cs_04_every_reader_sees_each_committed_event_once_in_order(world: World) {
    let stores = [world.store().clone(), world.second().await];
    let committed = Arc::new(AtomicI64::new(0));
    let (finished, total) = tokio::sync::watch::channel(None);
    let mut readers = Vec::new();
    for n in 0..READERS {
        let stream = stream(&stores[n % 2], "s");
        if n < READERS / 2 {
            let total = total.clone();
            let done = move |last| total.borrow().is_some_and(|total| last >= total);
            let limit = [1, 3, 100, i64::MAX][n];
            readers.push(tokio::spawn(polls(stream, limit, done)));
        } else {
            readers.push(tokio::spawn(follows(stream, format!("c{n}"), total.clone())));
        }
    }
    let mut publishers = Vec::new();
    for number in 0..PUBLISHERS {
        let store = stores[number % 2].clone();
        publishers.push(tokio::spawn(publisher(store, number, committed.clone())));
    }
    let mut expected = BTreeMap::new();
    for (number, publisher) in publishers.into_iter().enumerate() {
        expected.insert(number.to_string(), publisher.await.unwrap());
    }
    finished.send_replace(Some(committed.load(Ordering::SeqCst)));
    for reader in readers {
        let read = reader.await.unwrap().read;
        // Exactly the committed events, each publisher's in order.
        let mut seen: BTreeMap<_, Vec<_>> = expected.keys().map(|key| (key.clone(), Vec::new())).collect();
        for (offset, text) in texts(&read) {
            let (number, _) = text.split_once('/').expect("a publisher's text");
            let mine = seen.get_mut(number).expect("a publisher");
            // A publisher may not know the offset.
            let known = expected[number].get(mine.len()).and_then(|(known, _)| *known);
            mine.push((known.and(Some(offset)), text));
        }
        assert_eq!(seen, expected);
    }
}

pub async fn cs_04_a_reader_that_is_ahead_misses_no_late_commit(world: World) {
    let second = world.second().await;
    let reader = stream(&second, "s");
    let mut late = world.store().begin().await.unwrap();
    late.publish_at_commit("s", "late 1").await.unwrap();
    late.publish_at_commit("s", "late 2").await.unwrap();
    let mut early = vec!["early 1", "early 2", "early 3"];
    let other = stream(&second, "s");
    let early = tokio::spawn(async move {
        for text in early.drain(..) {
            other.publish(text).await.unwrap();
        }
    });
    let mut read = Vec::new();
    if world.writers_wait() {
        assert!(events(&reader).await.is_empty());
        late.commit().await.unwrap();
        early.await.unwrap();
    } else {
        early.await.unwrap();
        read = reader.read_since(0, 9).await.unwrap();
        assert_eq!(read.len(), 3);
        late.commit().await.unwrap();
    }
    // Events that are committed after a read have greater offsets than those that it returned.
    let after = read.last().map_or(0, |event| event.offset);
    read.extend(reader.read_since(after, 9).await.unwrap());
    let offsets: Vec<_> = read.iter().map(|event| event.offset).collect();
    assert_eq!(offsets, [1, 2, 3, 4, 5]);
    assert_eq!(read, events(&world.stream("s")).await);
}

pub async fn cs_04_publishers_wait_for_an_offset_that_may_be_undone(world: World) {
    let second = world.second().await;
    for (n, commits) in (0..).zip([true, false, true]) {
        let before = events(&world.stream("s")).await.len();
        let next = i64::try_from(before).unwrap() + 1;
        let mut first = world.store().begin().await.unwrap();
        assert_eq!(first.publish("s", "first").await.unwrap(), next);
        let others = [0, 1, 2].map(|way| {
            let store = [world.store(), &second][(way + n) % 2].clone();
            tokio::spawn(async move {
                if way == 0 {
                    stream(&store, "s").publish("other").await.unwrap();
                    return;
                }
                let mut transaction = store.begin().await.unwrap();
                if way == 1 {
                    transaction.publish("s", "other").await.unwrap();
                } else {
                    transaction.publish_at_commit("s", "other").await.unwrap();
                }
                transaction.commit().await.unwrap();
            })
        });
        // Whatever the others do meanwhile, no event follows an offset that is not decided.
        for _ in 0..20 {
            assert_eq!(events(&stream(&second, "s")).await.len(), before);
        }
        if commits {
            first.commit().await.unwrap();
        } else {
            first.rollback().await.unwrap();
        }
        for other in others {
            other.await.unwrap();
        }
        let after = world.stream("s").read_since(next - 1, 9).await.unwrap();
        assert_eq!(after.len(), 3 + usize::from(commits));
        assert_eq!(after[0].payload == Payload::from("first"), commits);
        assert!(after.windows(2).all(|pair| pair[0].offset + 1 == pair[1].offset));
    }
}

pub async fn cs_04_a_deadlock_over_two_streams_ends_and_a_retry_helps(world: World) {
    async fn both(store: &Store, streams: [&str; 2], met: Option<&Barrier>) -> Result<()> {
        let mut transaction = store.begin().await?;
        transaction.publish(streams[0], "x").await?;
        if let Some(met) = met {
            met.wait().await;
        }
        transaction.publish(streams[1], "x").await?;
        transaction.commit().await
    }
    let second = world.second().await;
    // If writers wait for each other, the transactions cannot be open at the same time.
    let met = (!world.writers_wait()).then(|| Barrier::new(2));
    let ended: [Result<()>; 2] = tokio::join!(
        both(world.store(), ["a", "b"], met.as_ref()),
        both(&second, ["b", "a"], met.as_ref()),
    )
    .into();
    let undone: Vec<_> = ended.into_iter().filter_map(Result::err).collect();
    assert_eq!(undone.len(), usize::from(met.is_some()));
    for error in undone {
        assert!(matches!(error, Error::Conflict(_)), "{error:?}");
        assert_eq!(error.outcome(), Outcome::Aborted);
        both(&second, ["b", "a"], None).await.unwrap();
    }
    for name in ["a", "b"] {
        let offsets: Vec<_> = events(&world.stream(name))
            .await
            .iter()
            .map(|event| event.offset)
            .collect();
        assert_eq!(offsets, [1, 2], "{name}");
    }
}

pub async fn cs_04_a_rolled_back_publisher_blocks_no_reader(world: World) {
    let mut receiver = world.stream("s").subscribe("c").await.unwrap();
    for expected in 1..=5 {
        let mut gone = world.store().begin().await.unwrap();
        if expected % 2 == 0 {
            gone.publish("s", "ghost").await.unwrap();
        } else {
            gone.publish_at_commit("s", "ghost").await.unwrap();
        }
        let passes = expected % 2 == 1 && !world.writers_wait();
        if passes {
            world.stream("s").publish(expected.to_string()).await.unwrap();
        }
        drop(gone);
        if !passes {
            world.stream("s").publish(expected.to_string()).await.unwrap();
        }
        let event = receiver.recv().await.expect("the store lives").unwrap();
        assert_eq!(
            (event.offset, event.payload),
            (expected, expected.to_string().into())
        );
    }
}

pub async fn cs_04_transactions_over_several_streams_commit_in_any_order(world: World) {
    const STREAMS: [&str; 3] = ["a", "b", "c"];
    let stores = [world.store().clone(), world.second().await];
    for _ in 0..5 {
        let barrier = Arc::new(Barrier::new(6));
        let mut tasks = Vec::new();
        for (n, store) in stores.iter().cycle().take(6).cloned().enumerate() {
            let barrier = barrier.clone();
            tasks.push(tokio::spawn(async move {
                barrier.wait().await;
                let mut transaction = store.begin().await.unwrap();
                for step in 0..3 {
                    // Each task uses the streams in another order.
                    let stream = STREAMS[if n % 2 == 0 {
                        (n + step) % 3
                    } else {
                        (n + 3 - step) % 3
                    }];
                    transaction
                        .publish_at_commit(stream, n.to_string())
                        .await
                        .unwrap();
                    tokio::task::yield_now().await;
                }
                transaction.commit().await.unwrap();
            }));
        }
        for task in tasks {
            task.await.unwrap();
        }
    }
    for name in STREAMS {
        let offsets: Vec<_> = events(&world.stream(name))
            .await
            .iter()
            .map(|event| event.offset)
            .collect();
        assert_eq!(offsets, (1..=30).collect::<Vec<_>>());
    }
}
