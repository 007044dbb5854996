//! Asserts the cost of each query shape in statements, index rows and events, so that none grows with the store
//! (STORE-F09).
//!
//! The figures are exact for a given layout and may be improved upon; a test that fails here shows a query that
//! began to read more than it returns.

#![allow(clippy::unwrap_used)]

mod addresses;
mod caching;
mod counts;
mod feeds;
mod indexing;
mod long_reads;
mod rooms;
mod shapes;

use std::{sync::Arc, time::Duration};

use esker_events_api::{EventStore as _, Options, Outcome, PageLimits, Query};
use esker_events_sqlite::{Cost, Settings, SqliteStore};
use esker_nostr::{Event, EventFields as _, Filter, Keys};

const AUTHORS: u64 = 20;
const THREADS: i64 = 40;

/// A new handle on the folder's store, as another process has it. Its caches are empty.
fn handle(folder: &tempfile::TempDir, waiting_tag_rows: usize) -> SqliteStore {
    let settings = Settings {
        waiting_tag_rows,
        // A query that moves to another thread begins its scans again.
        short_read: Duration::ZERO,
        ..Settings::default()
    };
    SqliteStore::open(&folder.path().join("cost.db"), Options::default(), settings).unwrap()
}

/// Adds events to the store, and to the list of its events.
async fn add(store: &SqliteStore, events: &mut Vec<Event>, new: Vec<Event>) {
    store
        .insert_batch(new.iter().cloned().map(Arc::new).collect())
        .await;
    events.extend(new);
}

/// A store of `count` events: 20 authors, round-robin, write notes, reactions, messages and reposts, each about one of
/// 40 threads, each to the next author, one in ten with a topic; times go up by one.
async fn store(count: i64, waiting_tag_rows: usize) -> (SqliteStore, Vec<Event>, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let store = handle(&folder, waiting_tag_rows);
    let keys: Vec<Keys> = (0..AUTHORS).map(Keys::from_seed).collect();
    let mut events = Vec::new();
    for number in 0..count {
        let ordinal = usize::try_from(number).unwrap();
        let author = &keys[ordinal % keys.len()];
        let recipient = keys[(ordinal + 1) % keys.len()].public().to_string();
        let mut tags = vec![
            vec!["e".to_owned(), format!("{:064x}", number % THREADS)],
            vec!["p".to_owned(), recipient],
        ];
        if number % 10 == 0 {
            tags.push(vec!["t".to_owned(), "topic".to_owned()]);
        }
        let kind = [1, 7, 4, 6][ordinal / keys.len() % 4];
        events.push(author.sign(kind, 1_000 + number, &tags, ""));
    }
    for batch in events.chunks(100) {
        let outcomes = store
            .insert_batch(batch.iter().cloned().map(Arc::new).collect())
            .await;
        assert!(
            outcomes.iter().all(|outcome| *outcome == Outcome::Stored),
            "{outcomes:?}"
        );
    }
    (store, events, folder)
}

/// Limits with which a result is one page, since only the last page's cost is kept.
const WHOLE: PageLimits = PageLimits {
    events: usize::MAX,
    bytes: usize::MAX,
    time: Duration::from_hours(1),
};

/// The cost of a filter. Its result is compared with the matcher's first.
async fn cost(store: &SqliteStore, events: &[Event], filter: &str) -> Cost {
    let filter = Filter::parse(filter.as_bytes()).unwrap();
    let mut expected: Vec<&Event> = events.iter().filter(|event| filter.matches(*event)).collect();
    expected.sort_by_key(|event| (-event.created_at(), event.id()));
    expected.truncate(
        filter
            .limit
            .map_or(usize::MAX, |limit| usize::try_from(limit).unwrap()),
    );
    let page = store.page(Query::new([filter]).with_limits(WHOLE)).await.unwrap();
    assert_eq!(
        page.events,
        expected
            .iter()
            .map(|event| event.json().clone())
            .collect::<Vec<_>>()
    );
    store.last_cost()
}

fn list(values: impl Iterator<Item = String>) -> String {
    values
        .map(|value| format!("\"{value}\""))
        .collect::<Vec<_>>()
        .join(",")
}

fn at_most(statements: u64, rows: u64, events: u64) -> Cost {
    Cost {
        statements,
        rows,
        events,
    }
}
