//! Reads that take long are divided, or move to another thread (STORE-K05).

use std::time::Duration;

use esker_events_api::{EventStore as _, Options, PageLimits, Query};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{Filter, Keys};

use super::{THREADS, WHOLE, list, store};

#[tokio::test]
async fn store_k05_a_long_count_is_read_in_parts() {
    let (store, events, _folder) = store(2_000, 0).await;
    let limits = PageLimits {
        time: Duration::ZERO,
        ..PageLimits::default()
    };
    // Two filters, so that no index can count them.
    let filters = [Filter::default(), Filter::default()];
    let (mut counted, mut parts) = (0, 0);
    let mut next = Some(Query::new(filters).with_limits(limits));
    while let Some(query) = next {
        let part;
        (part, next) = store.count_page(query).await.unwrap();
        assert!(store.last_cost().events <= 32, "{:?}", store.last_cost());
        (counted, parts) = (counted + part, parts + 1);
    }
    assert_eq!(counted, events.len() as u64);
    assert!(parts > 50, "{parts}");
}

#[tokio::test]
async fn store_k05_a_page_that_is_slow_to_start_reads_more_than_the_minimum() {
    let (store, _, _folder) = store(2_000, 0).await;
    let threads = list((0..THREADS * 20).map(|number| format!("{number:064x}")));
    let filter = Filter::parse(format!(r##"{{"#e":[{threads}]}}"##).as_bytes()).unwrap();
    let largest_page = async |time| {
        let mut next = Some(Query::new([filter.clone()]).with_limits(PageLimits { time, ..WHOLE }));
        let mut largest = 0;
        for _ in 0..20 {
            let Some(query) = next else { break };
            let page = store
                .page(Query {
                    spent: Duration::ZERO,
                    ..query
                })
                .await
                .unwrap();
            largest = largest.max(page.events.len());
            next = page.next;
        }
        largest
    };
    assert_eq!(largest_page(Duration::ZERO).await, 16);
    assert!(largest_page(Duration::from_nanos(1)).await > 16);
}

#[tokio::test]
async fn store_k05_a_query_leaves_the_thread_of_its_caller_in_time_even_if_it_finds_nothing() {
    let (_store, _, folder) = store(2_000, 0).await;
    let strangers = (100..300).map(|number| Keys::from_seed(number).public());
    let feed = Filter::default().authors(strangers).kinds([1]).limit(1);
    for (short_read, reads) in [(Duration::from_hours(1), 1), (Duration::from_nanos(1), 2)] {
        let settings = Settings {
            short_read,
            ..Settings::default()
        };
        let store = SqliteStore::open(&folder.path().join("cost.db"), Options::default(), settings).unwrap();
        let before = store.database().stats().reads;
        assert!(store.query([feed.clone()].into()).await.unwrap().is_empty());
        assert_eq!(store.database().stats().reads - before, reads);
    }
}
