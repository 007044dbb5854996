//! CS-04 with several processes: many tasks publish while many read, and no reader misses an event.
//!
//! This is for engines whose stores are shared by processes. The engine's test starts itself again [this many
//! times](PROCESSES). The children [publish and read](publish_and_read), and the test [checks the result](is_whole).

use std::collections::BTreeMap;

use esker_coord_runtime::{EventReceiver, Store, StreamEvent};
use esker_testing::processes::line_up;

use crate::world::{events, stream};

pub const PROCESSES: usize = 2;

const PUBLISHERS: usize = 8;
const READERS: usize = 4;
/// The events that each publisher commits.
const EVENTS: usize = 25;
const ALL: usize = PROCESSES * PUBLISHERS * EVENTS;

/// Runs in a child process, which passes its number.
///
/// # Panics
///
/// Panics if a reader misses an event or sees one that was rolled back.
pub async fn publish_and_read(store: &Store, process: usize) {
    let mut tasks = Vec::new();
    for reader in 0..READERS {
        let consumer = format!("{process}/{reader}");
        let receiver = stream(store, "s").subscribe(&consumer).await.unwrap();
        tasks.push(tokio::spawn(read(receiver)));
    }
    // All processes start together.
    line_up();
    for publisher in 0..PUBLISHERS {
        let publisher = format!("{process}.{publisher}");
        tasks.push(tokio::spawn(publish(store.clone(), publisher)));
    }
    for task in tasks {
        task.await.unwrap();
    }
}

/// Runs in the test process: checks the events of all children.
///
/// # Panics
///
/// Panics if an event is missing, or if one is stored that was rolled back.
pub async fn is_whole(store: &Store) {
    let mut seen = Seen::default();
    events(&stream(store, "s"))
        .await
        .iter()
        .for_each(|event| seen.take(event));
    assert_eq!(seen.count, ALL);
}

async fn publish(store: Store, publisher: String) {
    for n in 0..EVENTS {
        let text = format!("{publisher} {n}");
        if n % 5 == 0 {
            let mut ghost = store.begin().await.unwrap();
            ghost.publish("s", "ghost").await.unwrap();
            tokio::task::yield_now().await;
        }
        if n % 3 == 0 {
            stream(&store, "s").publish(text).await.unwrap();
            continue;
        }
        let mut transaction = store.begin().await.unwrap();
        if n % 2 == 0 {
            transaction.publish("s", text).await.unwrap();
        } else {
            transaction.publish_at_commit("s", text).await.unwrap();
        }
        // Commit late, so that other publishers can commit in between.
        for _ in 0..n {
            tokio::task::yield_now().await;
        }
        transaction.commit().await.unwrap();
    }
}

async fn read(mut receiver: EventReceiver) {
    let mut seen = Seen::default();
    while seen.count < ALL {
        let event = receiver.recv().await.expect("the store lives").unwrap();
        seen.take(&event);
    }
}

/// Checks that offsets ascend without gaps, and that each publisher's events are in order.
#[derive(Default)]
struct Seen {
    count: usize,
    next: BTreeMap<String, usize>,
}

impl Seen {
    fn take(&mut self, event: &StreamEvent) {
        self.count += 1;
        assert_eq!(usize::try_from(event.offset).unwrap(), self.count);
        let text = String::from_utf8(event.payload.as_bytes().to_vec()).unwrap();
        let (publisher, n) = text.split_once(' ').expect("no ghost");
        let next = self.next.entry(publisher.to_owned()).or_default();
        assert_eq!(n.parse(), Ok(*next), "{publisher}");
        *next += 1;
    }
}
