//! Queries without kinds in a store that has both public events and events of rooms.

#![allow(clippy::unwrap_used)]

use std::{cmp::Reverse, sync::Arc, time::Duration};

use esker_events_api::{EventStore, Options, PageLimits, Query, audience};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{Canonical, Event, EventFields, Filter, Keys};

/// Makes an author's events of two kinds: of each, some that are public and some in a room.
fn events_of(seed: u64, public: i64, in_room: i64) -> Vec<Event> {
    let keys = Keys::from_seed(seed);
    let start = 1_000 + 7 * seed.cast_signed();
    let mut events = Vec::new();
    for kind in [1, 9] {
        events.extend((0..public).map(|number| keys.unsigned::<&str>(kind, start + 3 * number, &[], "")));
        events.extend(
            (0..in_room).map(|number| keys.unsigned(kind, start + 5 * number, &[vec!["h", "a"]], "")),
        );
    }
    events
}

/// Opens a store that has the index rows of these events in its file.
async fn store_with(folder: &tempfile::TempDir, events: &[Event]) -> SqliteStore {
    let settings = Settings {
        waiting_tag_rows: 0,
        short_read: Duration::ZERO,
        ..Settings::default()
    };
    let store = SqliteStore::open(&folder.path().join("halves.db"), Options::default(), settings).unwrap();
    store
        .insert_batch(events.iter().cloned().map(Arc::new).collect())
        .await;
    audience::assign_stored(&store).await.unwrap();
    // A write flushes as many earlier index rows as it adds.
    let tags: Vec<_> = (0..100)
        .map(|number| vec!["t".to_owned(), number.to_string()])
        .collect();
    let filler = (0..100).map(|time| Arc::new(Keys::from_seed(999).unsigned(1, time, &tags, "")));
    store.insert_batch(filler.collect()).await;
    store
}

#[tokio::test]
async fn store_f17_cached_overviews_keep_the_order_of_both_halves() {
    // An overview lists up to eight rows of a kind.
    let counts = [0, 1, 8, 9, 12];
    let pairs = counts
        .iter()
        .flat_map(|&public| counts.map(|in_room| (public, in_room)));
    let mut events: Vec<_> = (0..)
        .zip(pairs)
        .flat_map(|(seed, (public, in_room))| events_of(seed, public, in_room))
        .collect();
    let folder = tempfile::tempdir().unwrap();
    let store = store_with(&folder, &events).await;
    events.sort_by_key(|event| (Reverse(event.created_at()), event.id()));
    let all = Filter::default().authors((0..25).map(|seed| Keys::from_seed(seed).public()));
    for filter in [
        all.clone(),
        all.clone().until(1_120),
        all.clone().since(1_120),
        all.clone().kinds([6, 7, 9]),
        all,
    ] {
        let expected: Vec<_> = events
            .iter()
            .filter(|event| filter.matches(*event))
            .map(Event::id)
            .collect();
        let found = store.query([filter].into()).await.unwrap();
        let found: Vec<_> = found.iter().map(|json| Canonical::new(json).id()).collect();
        assert_eq!(found, expected);
    }
}

#[tokio::test]
async fn store_f09_a_feed_starts_no_scan_for_the_rooms_of_quiet_authors() {
    // Nine rows show that a kind is frequent, and one more is its newest in a room.
    for (in_room, rows_per_kind) in [(0, 9), (12, 10)] {
        let mut events: Vec<_> = (0..20).flat_map(|seed| events_of(seed, 12, in_room)).collect();
        events.extend(events_of(100, 4, 0));
        let folder = tempfile::tempdir().unwrap();
        let store = store_with(&folder, &events).await;
        let filter = Filter::default()
            .authors(events.iter().map(Event::pubkey))
            .limit(3);
        let limits = PageLimits {
            time: Duration::from_hours(1),
            ..PageLimits::default()
        };
        let page = store
            .page(Query::new([filter]).with_limits(limits))
            .await
            .unwrap();
        assert_eq!(page.events.len(), 3);
        assert_eq!(store.last_cost().statements, 21, "one overview for each author");
        assert_eq!(store.last_cost().rows, 20 * 2 * rows_per_kind + 8);
    }
}
