//! Removes many events in slices, between which others write (STORE-D07, D08, W05).

#![allow(clippy::unwrap_used)]

use std::{
    path::Path,
    pin::pin,
    sync::{Arc, Mutex, mpsc::channel},
    task::{Context, Waker},
    time::Duration,
};

use esker_db_sqlite::{Error, Savepoint, Snapshot};
use esker_events_api::{Change, Clock, EventStore, Options, Outcome};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{Event, Filter, Keys};

/// The most events that one commit removes.
const SLICE: usize = 250;
const EVENTS: i64 = 1_100;

fn open(path: &Path, background_removal: bool, clock: &Clock) -> SqliteStore {
    let options = Options {
        clock: clock.clone(),
        ..Options::default()
    };
    let settings = Settings {
        background_removal,
        ..Settings::default()
    };
    SqliteStore::open(&path.join("events.db"), options, settings).unwrap()
}

/// Notes by one author, which expire.
fn notes(count: i64) -> Vec<Arc<Event>> {
    let note = |at: i64| {
        let tags = [vec!["expiration", "5000"], vec!["t", "x"]];
        Arc::new(Keys::from_seed(1).sign(1, at, &tags, ""))
    };
    (0..count).map(note).collect()
}

fn vanish() -> Arc<Event> {
    Arc::new(Keys::from_seed(1).sign(62, 4_000, &[vec!["relay", "ALL_RELAYS"]], ""))
}

/// The number of rows in all tables that have some for each event.
async fn rows(store: &SqliteStore) -> i64 {
    let count = |snapshot: &mut Snapshot<'_>| {
        let tables = [
            "esker_events",
            "esker_events_by_time",
            "esker_events_by_kind",
            "esker_events_by_expiry",
            "esker_vanishing",
        ];
        let mut rows = 0;
        for table in tables {
            let count = format!("SELECT count(*) FROM {table}");
            rows += snapshot
                .connection()
                .query_row(&count, [], |row| row.get::<_, i64>(0))?;
        }
        Ok::<_, Error>(rows)
    };
    store.database().read(Duration::MAX, count).await.unwrap()
}

fn removals(changes: &[Change]) -> usize {
    let removed = changes
        .iter()
        .filter(|change| matches!(change, Change::Removed(_)));
    removed.count()
}

async fn count(store: &SqliteStore) -> u64 {
    store.count([Filter::default()].into()).await.unwrap()
}

/// Removes all notes in a way of its own, while an observer inserts an event after the first slice.
async fn removes_in_slices(background: bool, remove: impl AsyncFn(&SqliteStore, &Clock)) {
    let folder = tempfile::tempdir().unwrap();
    let clock = Clock::manual(4_000);
    let store = open(folder.path(), background, &clock);
    store.insert_batch(notes(EVENTS)).await;

    let log: Arc<Mutex<Vec<usize>>> = Arc::default();
    let (observed, other) = (Arc::clone(&log), store.clone());
    let event = Arc::new(Keys::from_seed(2).sign::<&str>(1, 1, &[], "in between"));
    store.observe(Arc::new(move |changes| {
        let mut log = observed.lock().unwrap();
        log.push(removals(changes));
        if log.iter().filter(|removed| **removed > 0).count() == 1 {
            // One poll submits the call.
            let insert = other.insert(Arc::clone(&event));
            let _ = pin!(insert).poll(&mut Context::from_waker(Waker::noop()));
        }
    }));
    remove(&store, &clock).await;
    let log = log.lock().unwrap();
    let slices: Vec<usize> = log.iter().copied().filter(|removed| *removed > 0).collect();
    assert_eq!(slices.iter().sum::<usize>(), notes(EVENTS).len());
    assert!(slices.iter().all(|removed| *removed <= SLICE), "{slices:?}");
    let first = log.iter().position(|removed| *removed > 0).unwrap();
    let other = log.iter().skip(first).position(|removed| *removed == 0);
    assert!(
        other.is_some_and(|other| other <= 2),
        "the other write waited: {log:?}"
    );
}

#[tokio::test]
async fn store_d07_others_write_while_vanished_events_are_removed() {
    for background in [false, true] {
        removes_in_slices(background, async |store, _| {
            assert_eq!(store.insert(vanish()).await, Outcome::Stored);
            store.finish_removals().await.unwrap();
        })
        .await;
    }
}

#[tokio::test]
async fn store_d08_others_write_while_events_are_deleted() {
    removes_in_slices(true, async |store, _| {
        let filter = Filter::parse(br##"{"#t":["x"]}"##).unwrap();
        let deleted = store.delete([filter].into()).await.unwrap();
        assert_eq!(i64::try_from(deleted), Ok(EVENTS));
    })
    .await;
}

#[tokio::test]
async fn store_w05_others_write_during_a_sweep() {
    removes_in_slices(true, async |store, clock| {
        clock.set(5_000);
        let swept = store.delete_expired().await.unwrap();
        assert_eq!(i64::try_from(swept), Ok(EVENTS));
    })
    .await;
}

/// The write that all others wait for.
#[tokio::test]
async fn store_d07_a_request_changes_the_same_number_of_rows_however_many_events_vanish() {
    let mut changes = Vec::new();
    for events in [1, EVENTS] {
        let folder = tempfile::tempdir().unwrap();
        let store = open(folder.path(), false, &Clock::manual(4_000));
        store.insert_batch(notes(events)).await;
        let writer = store.clone();
        let insert = move |savepoint: &mut Savepoint<'_>| {
            let before = savepoint.connection().total_changes();
            writer.insert_in(savepoint, &[vanish()])?;
            Ok::<_, Error>(savepoint.connection().total_changes() - before)
        };
        changes.push(store.database().write(insert).await.unwrap());
        assert_eq!(count(&store).await, 1);
    }
    assert_eq!(changes[0], changes[1]);
}

#[tokio::test]
async fn store_k10_the_rows_of_removed_events_leave_the_index_after_a_day_or_a_compaction() {
    for compacts in [false, true] {
        let (folder, clock) = (tempfile::tempdir().unwrap(), Clock::manual(4_000));
        let options = Options {
            clock: clock.clone(),
            ..Options::default()
        };
        let settings = Settings {
            waiting_tag_rows: 0,
            ..Settings::default()
        };
        let store = SqliteStore::open(&folder.path().join("events.db"), options, settings).unwrap();
        for notes in notes(EVENTS).chunks(100) {
            store.insert_batch(notes.to_vec()).await;
        }
        let filter = Filter::parse(br#"{"kinds":[1]}"#).unwrap();
        store.delete([filter].into()).await.unwrap();
        let has_blocks = async || {
            let look = |snapshot: &mut Snapshot<'_>| {
                Ok::<_, Error>(
                    snapshot
                        .connection()
                        .prepare("SELECT 1 FROM esker_tag_blocks")?
                        .exists([])?,
                )
            };
            store.database().read(Duration::MAX, look).await.unwrap()
        };
        clock.set(4_000 + 86_399);
        store.delete_expired().await.unwrap();
        assert!(has_blocks().await);
        if compacts {
            store.compact(&mut |_, _| {}).await.unwrap();
        } else {
            clock.set(4_000 + 86_400);
            store.delete_expired().await.unwrap();
        }
        assert!(!has_blocks().await);
    }
}

mod processes {
    use esker_testing::processes::{Process, child, report, until_finished};

    use super::*;

    #[tokio::test]
    async fn store_d07_a_killed_process_leaves_the_rest_to_the_next() {
        let clock = Clock::manual(4_000);
        if let Some((folder, _)) = child() {
            let store = open(Path::new(&folder), true, &clock);
            store.insert_batch(notes(EVENTS)).await;
            store.observe(Arc::new(|changes| {
                if removals(changes) > 0 {
                    report("removed", i64::try_from(removals(changes)).unwrap());
                    // The writer goes no further.
                    until_finished();
                }
            }));
            store.insert(vanish()).await;
            store.finish_removals().await.unwrap();
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let mut killed = Process::start(
            "store_d07_a_killed_process_leaves_the_rest_to_the_next",
            folder.path(),
            0,
        );
        let removed = killed.reports("removed").next().unwrap();
        killed.kill();

        let store = open(folder.path(), true, &clock);
        assert_eq!(count(&store).await, 1);
        // The last commit may have had a second slice, from the background thread, so only the file tells what is left.
        let notes = |snapshot: &mut Snapshot<'_>| {
            let count = "SELECT count(*) FROM esker_events WHERE kind = 1";
            Ok::<i64, Error>(snapshot.connection().query_row(count, [], |row| row.get(0))?)
        };
        let mut left = store.database().read(Duration::MAX, notes).await.unwrap();
        assert!((1..=EVENTS - removed).contains(&left), "{left} notes");
        let (sender, receiver) = channel();
        store.observe(Arc::new(move |changes| sender.send(removals(changes)).unwrap()));
        // The next write finds out that there is work left.
        let other = Keys::from_seed(2).sign::<&str>(1, 1, &[], "");
        assert_eq!(store.insert(Arc::new(other)).await, Outcome::Stored);
        while left > 0 {
            let removed = receiver.recv_timeout(Duration::from_secs(20)).unwrap();
            left -= i64::try_from(removed).unwrap();
        }
        store.finish_removals().await.unwrap();
        // Two events, each with its rows in five tables.
        assert_eq!((count(&store).await, rows(&store).await), (2, 6));
    }
}
