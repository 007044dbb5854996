//! Optional indexes, and the merges of a bulk load (STORE-I01, STORE-K09).

use esker_events_api::{EventStore as _, Indexes, Query};
use esker_nostr::{Filter, Keys};

use super::{WHOLE, add, cost, handle, store};

#[tokio::test]
async fn store_i01_an_optional_index_is_used_once_it_is_built() {
    let folder = tempfile::tempdir().unwrap();
    let store = handle(&folder, 100);
    store.set_indexes(Indexes::default()).await.unwrap();
    let event = |n: i64| {
        Keys::from_seed(n.cast_unsigned() % 2).sign(
            1,
            n,
            &[
                vec!["title", &n.to_string()],
                vec!["t", if n == 0 || n % 2 == 1 { "x" } else { "y" }],
            ],
            "",
        )
    };
    add(&store, &mut Vec::new(), (0..600).map(event).collect()).await;
    let indexes = Indexes::default().author_tags(true).tag("title");
    let by_author = Filter::default()
        .kinds([1])
        .authors([Keys::from_seed(0).public()]);
    let filters = [
        indexes.apply(Filter::default().long_tag("title", ["0"])),
        by_author.tag('t', ["x"]),
    ];
    store.set_indexes(indexes).await.unwrap();
    for is_built in [false, true] {
        for filter in &filters {
            let fresh = handle(&folder, 100);
            let query = Query::new([filter.clone()]).with_limits(WHOLE);
            assert_eq!(fresh.page(query).await.unwrap().events.len(), 1);
            assert_eq!(
                fresh.last_cost().events == 1,
                is_built,
                "{filter}: {:?}",
                fresh.last_cost()
            );
        }
        store.build_indexes().await.unwrap();
    }
}

#[tokio::test]
async fn store_k09_a_bulk_load_merges_less_and_its_end_or_a_sweep_catches_up() {
    let note = |time: i64| {
        let topics: Vec<_> = (0..50)
            .map(|topic| vec!["t".to_owned(), topic.to_string()])
            .collect();
        Keys::from_seed(1).sign(1, time, &topics, "")
    };
    for is_ended in [true, false] {
        let (store, mut events, folder) = store(0, 0).await;
        let file = esker_db_sqlite::rusqlite::Connection::open(folder.path().join("cost.db")).unwrap();
        let most_runs = || -> u32 {
            let most = "SELECT coalesce(max(runs), 0) FROM (SELECT count(*) AS runs FROM esker_tag_runs WHERE state = 'live' GROUP BY slice)";
            file.query_row(most, [], |row| row.get(0)).unwrap()
        };
        store.begin_bulk_load();
        for time in 0..40 {
            add(&store, &mut events, vec![note(time)]).await;
            assert!(most_runs() <= 20);
        }
        assert!(most_runs() >= 8);
        cost(&store, &events, r##"{"#t":["7"]}"##).await;
        if is_ended {
            store.end_bulk_load().await.unwrap();
        } else {
            handle(&folder, 0).delete_expired().await.unwrap();
        }
        assert!(most_runs() <= 4);
        cost(&store, &events, r##"{"#t":["7"]}"##).await;
    }
}
