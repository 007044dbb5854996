//! Counts, outlines and snapshots that an index answers (STORE-C03).

use esker_events_api::{Detail, EventStore as _, Query};
use esker_nostr::{Event, EventFields as _, Filter, Keys, Reader};

use super::{WHOLE, handle, store};

#[tokio::test]
async fn store_c03_counts_and_outlines_of_one_condition_read_no_event() {
    let (_store, events, folder) = store(2_000, 1_500).await;
    let (author, next) = (Keys::from_seed(0).public(), Keys::from_seed(1).public());
    let notes = Filter::default().kinds([1]);
    let topic = Filter::default().tag('t', ["topic"]);
    for (filter, needs_events) in [
        (notes.clone().since(1_100), false),
        (notes.clone().authors([author]), false),
        (Filter::default().authors([author, next]).limit(50), false),
        (topic.clone().until(2_500), false),
        (
            notes
                .clone()
                .tag('e', (0..5).map(|thread| format!("{thread:064x}"))),
            false,
        ),
        (notes.authors([author]).tag('p', [next.to_string()]), false),
        (topic.tag('p', [next.to_string()]), true),
    ] {
        let matches = events.iter().filter(|event| filter.matches(*event)).count() as u64;
        let query = Query::new([filter.clone()]).with_limits(WHOLE);
        for detail in [
            None,
            Some(Detail::Offsets),
            Some(Detail::Positions),
            Some(Detail::Authors),
        ] {
            let fresh = handle(&folder, 1_500);
            let count = match detail {
                None => fresh.count_page(query.clone()).await.unwrap().0,
                Some(detail) => fresh.outline(query.clone(), detail).await.unwrap().offsets.len() as u64,
            };
            assert_eq!(count, matches.min(filter.limit.unwrap_or(u64::MAX)), "{filter}");
            assert!(
                count > 0 && (fresh.last_cost().events > 0) == needs_events,
                "{filter}: {:?}",
                fresh.last_cost()
            );
        }
    }
}

#[tokio::test]
async fn store_c03_the_rows_of_an_author_have_the_whole_ids() {
    let (store, events, folder) = store(2_000, 0).await;
    let file = esker_db_sqlite::rusqlite::Connection::open(folder.path().join("cost.db")).unwrap();
    file.execute("DELETE FROM esker_events_by_time", []).unwrap();
    let filter = Filter::default().authors([Keys::from_seed(3).public()]);
    let expected = events.iter().rev().filter(|event| filter.matches(*event));
    let found = store.snapshot([filter.clone()].into(), 200).await.unwrap();
    assert!(
        found
            .iter()
            .map(|position| position.id)
            .eq(expected.map(Event::id))
    );
    assert_eq!((found.len(), store.last_cost().events), (100, 0));
}

#[tokio::test]
async fn store_c03_private_events_are_counted_from_the_index_for_their_author_and_a_stranger() {
    let (_store, _, folder) = store(2_000, 0).await;
    let [author, recipient] = [3, 4].map(|seed| Keys::from_seed(seed).public());
    for (keys, expected, is_read) in [
        (vec![], 75, false),
        (vec![author], 100, false),
        (vec![recipient], 100, true),
    ] {
        let reader = Reader {
            private_kinds: [4].into_iter().collect(),
            keys: keys.into_iter().collect(),
        };
        let filter = Filter {
            reader: Some(reader),
            ..Filter::default().authors([author])
        };
        let fresh = handle(&folder, 0);
        let (count, _) = fresh
            .count_page(Query::new([filter]).with_limits(WHOLE))
            .await
            .unwrap();
        // The few rows that still wait in memory do lead to their events.
        assert_eq!((count, fresh.last_cost().events > 5), (expected, is_read));
    }
}
