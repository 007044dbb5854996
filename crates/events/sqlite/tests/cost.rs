//! Asserts the cost of each query shape in statements, index rows and events, so that none grows with the store
//! (STORE-F09).
//!
//! The figures are exact for a given layout and may be improved upon; a test that fails here shows a query that
//! began to read more than it returns.

#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use esker_events_api::{
    BoxFuture, Clock, Detail, Error, EventStore, Guard, Guarded, Indexes, Options, Outcome, PageLimits,
    Query, Selection,
    audience::{self, Reach},
};
use esker_events_sqlite::{Cost, Settings, SqliteStore};
use esker_nostr::{Canonical, Event, EventFields, Filter, Keys, Reader};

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

/// Shape, filter (`ID` stands for a stored id), and what it may cost.
fn shapes() -> Vec<(&'static str, String, Cost)> {
    let author = |number: u64| Keys::from_seed(number).public().to_string();
    let all_authors = list((0..AUTHORS).map(author));
    let threads = list((0..5).map(|thread| format!("{thread:064x}")));
    let (one, next, thread) = (author(3), author(4), format!("{:064x}", 7));
    vec![
        (
            "kinds only",
            r#"{"kinds":[1],"limit":20}"#.into(),
            at_most(1, 21, 20),
        ),
        (
            "two kinds",
            r#"{"kinds":[1,7],"limit":20}"#.into(),
            at_most(3, 120, 20),
        ),
        (
            "since only",
            r#"{"since":1900,"until":1919}"#.into(),
            at_most(1, 20, 20),
        ),
        ("newest", r#"{"limit":20}"#.into(), at_most(1, 21, 20)),
        (
            "profile",
            format!(r#"{{"authors":["{one}"],"kinds":[1],"limit":10}}"#),
            at_most(1, 11, 10),
        ),
        (
            "author alone",
            format!(r#"{{"authors":["{one}"],"limit":8}}"#),
            at_most(5, 52, 8),
        ),
        (
            "feed",
            format!(r#"{{"authors":[{all_authors}],"kinds":[1],"limit":20}}"#),
            at_most(1, 128, 20),
        ),
        (
            "metadata",
            format!(r#"{{"authors":[{all_authors}],"kinds":[0]}}"#),
            at_most(20, 0, 0),
        ),
        (
            "thread",
            format!(r##"{{"#e":["{thread}"],"kinds":[1],"limit":5}}"##),
            at_most(1, 6, 5),
        ),
        (
            "tag without kinds",
            format!(r##"{{"#e":["{thread}"],"limit":5}}"##),
            at_most(3, 30, 5),
        ),
        (
            "five threads",
            format!(r##"{{"#e":[{threads}],"kinds":[1,7],"limit":20}}"##),
            at_most(10, 20, 20),
        ),
        (
            "author, kind and tag",
            format!(r##"{{"authors":["{one}"],"kinds":[4],"#p":["{next}"],"limit":5}}"##),
            at_most(1, 6, 5),
        ),
        ("ids", r#"{"ids":["ID"]}"#.into(), at_most(1, 1, 1)),
    ]
}

#[tokio::test]
#[ignore = "slow"]
async fn store_f09_no_shape_grows_with_the_store() {
    for waiting_tag_rows in [0, 1_000_000] {
        for count in [2_000, 6_000] {
            let (store, events, folder) = store(count, waiting_tag_rows).await;
            for (shape, filter, most) in shapes() {
                let filter = filter.replace("ID", &events[500].id().to_string());
                let cold = handle(&folder, waiting_tag_rows);
                let cost = cost(&cold, &events, &filter).await;
                cold.close().await;
                assert!(
                    cost.statements <= most.statements
                        && cost.rows <= most.rows
                        && cost.events <= most.events,
                    "{shape}, {count} events, {waiting_tag_rows} waiting: {cost:?} is more than {most:?}",
                );
            }
            store.close().await;
        }
    }
}

#[tokio::test]
async fn store_f09_a_feed_asks_for_each_author_once() {
    // Nothing waits, so authors are looked up in the file.
    let (store, mut events, _folder) = store(2_000, 0).await;
    let others: Vec<Event> = (0..400)
        .map(|number| {
            Keys::from_seed(100 + number % 50).sign::<&str>(
                1,
                4_000 + i64::try_from(number).unwrap(),
                &[],
                "",
            )
        })
        .collect();
    add(&store, &mut events, others).await;
    let authors = list((0..AUTHORS).map(|number| Keys::from_seed(number).public().to_string()));
    let feed = format!(r#"{{"authors":[{authors}],"kinds":[1,6],"limit":10}}"#);
    // A page of the newest notes, and a search for each author and kind.
    let first = cost(&store, &events, &feed).await;
    let most = at_most(41, 208, 10);
    assert!(
        first.statements <= most.statements && first.rows <= most.rows,
        "{first:?}"
    );
    // Their newest rows and events are in memory now.
    let second = cost(&store, &events, &feed).await;
    assert_eq!(second, at_most(1, 128, 0));
}

#[tokio::test]
async fn store_f17_a_repeated_query_reads_only_what_has_changed() {
    let (store, mut events, folder) = store(2_000, 0).await;
    let author = Keys::from_seed(3);
    let profile = format!(r#"{{"authors":["{}"],"kinds":[1]}}"#, author.public());
    assert_eq!(cost(&store, &events, &profile).await.events, 25);

    let other = handle(&folder, 1_000_000);
    let removed = events.remove(3).id();
    assert_eq!(
        other
            .delete([Filter::default().ids([removed])].into())
            .await
            .unwrap(),
        1
    );
    events.push(author.sign::<&str>(1, 1_500, &[], "new"));
    other.insert_batch(vec![Arc::new(events[1_999].clone())]).await;
    assert_eq!(cost(&store, &events, &profile).await, at_most(0, 0, 2));
    cost(&store, &events, &format!(r#"{{"ids":["{removed}"]}}"#)).await;

    // This one flushes the new row, so the remembered head lacks it.
    let flushing = handle(&folder, 0);
    let tags: Vec<_> = (0..2_000).map(|n| vec!["t".to_owned(), n.to_string()]).collect();
    flushing
        .insert_batch(vec![Arc::new(author.sign(7, 1, &tags, ""))])
        .await;
    // The row of the removed event stays until a merge, which runs in the background.
    let (unmerged, merged) = (at_most(1, 26, 1), at_most(1, 25, 0));
    let found = cost(&store, &events, &profile).await;
    assert!(found == unmerged || found == merged, "{found:?}");
}

#[tokio::test]
async fn store_f17_a_process_that_only_reads_drops_the_rows_that_others_have_flushed() {
    let (writing, _, folder) = store(0, 200).await;
    let reading = handle(&folder, 200);
    let author = Keys::from_seed(1);
    for round in 0..40_i64 {
        let note =
            |n: i64| Arc::new(author.sign(1, round * 50 + n, &[vec!["t".to_owned(), n.to_string()]], ""));
        writing.insert_batch((0..50).map(note).collect()).await;
        let counted = reading.count([Filter::default().tag('t', ["7"])].into()).await;
        assert_eq!(counted.unwrap(), round.unsigned_abs() + 1);
    }
    assert_eq!(reading.waiting_tag_rows(), writing.waiting_tag_rows());
}

#[tokio::test]
async fn store_f15_a_subscription_costs_one_event_more_than_it_gets() {
    let (store, events, folder) = store(2_000, 1_000_000).await;
    let one = Keys::from_seed(3).public();
    for (filter, most) in [
        (r#"{"kinds":[1],"limit":20}"#.to_owned(), at_most(1, 22, 21)),
        (
            format!(r#"{{"authors":["{one}"],"kinds":[1],"limit":10}}"#),
            at_most(1, 12, 11),
        ),
    ] {
        let filter = Filter::parse(filter.as_bytes()).unwrap();
        let matching = events.iter().rev().filter(|event| filter.matches(*event));
        let expected = matching.take(usize::try_from(filter.limit.unwrap()).unwrap());
        let expected: Vec<_> = expected.map(|event| event.json().clone()).collect();
        let mut selection = Selection::new([filter].into(), WHOLE, 500);
        let cold = handle(&folder, 1_000_000);
        let found = selection.next_page(&cold).await.unwrap();
        assert!(found.into_iter().map(|(_, event)| event).eq(expected));
        assert!(selection.has_ended(), "one page is enough");
        let cost = cold.last_cost();
        cold.close().await;
        assert!(
            cost.statements <= most.statements && cost.rows <= most.rows && cost.events <= most.events,
            "{cost:?} is more than {most:?}"
        );
    }
    store.close().await;
}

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
async fn store_f09_a_feed_does_not_read_a_whole_kind_that_only_others_write() {
    let (store, mut events, _folder) = store(2_000, 0).await;
    let other = Keys::from_seed(100);
    let others: Vec<Event> = (0..5_000)
        .map(|time| other.unsigned::<&str>(9, time, &[], ""))
        .collect();
    add(&store, &mut events, others).await;
    let authors = list((0..AUTHORS).map(|number| Keys::from_seed(number).public().to_string()));
    let feed = format!(r#"{{"authors":[{authors}],"kinds":[1,9],"limit":10}}"#);
    let cost = cost(&store, &events, &feed).await;
    assert!(cost.rows <= 1_500, "{cost:?}");
}

#[tokio::test]
async fn store_f09_a_sparse_feed_leaves_its_scan_early_only_for_the_newest_events() {
    // All rows of authors are in memory, so only the scan counts.
    let (store, mut events, _folder) = store(0, 1_000_000).await;
    let keys: Vec<_> = (0..128).map(Keys::from_seed).collect();
    let notes = (0..640)
        .zip(keys.iter().cycle())
        .map(|(time, author)| author.unsigned::<&str>(1, time, &[], ""));
    add(&store, &mut events, notes.collect()).await;
    let authors = list(keys[..15].iter().map(|author| author.public().to_string()));
    // Each page has 15 matches. The searches cost 180 rows, and each further match is estimated at 8.
    for (rest, pages) in [
        (r#""limit":37"#, 3),
        (r#""limit":38"#, 1),
        (r#""limit":38,"until":999"#, 3),
    ] {
        let feed = format!(r#"{{"authors":[{authors}],"kinds":[1,6,16,20],{rest}}}"#);
        assert_eq!(cost(&store, &events, &feed).await.rows, pages * 128, "{rest}");
    }
}

#[tokio::test]
async fn store_f09_a_scan_of_a_table_reads_few_rows_beyond_its_limit() {
    let (store, events, _folder) = store(1_200, 1_000_000).await;
    for (filter, expected) in [
        (r#"{"limit":191}"#, (2, 192)),
        (r#"{"limit":192}"#, (3, 256)),
        (r#"{"limit":200,"kinds":[1]}"#, (3, 256)),
        (r#"{"limit":700}"#, (10, 729)),
    ] {
        let cost = cost(&store, &events, filter).await;
        assert_eq!((cost.statements, cost.rows), expected, "{filter}");
    }
}

#[tokio::test]
async fn store_f09_one_look_up_serves_all_kinds_of_a_rare_value() {
    let (store, mut events, _folder) = store(0, 0).await;
    let reaction =
        |n: u16| Keys::from_seed(1).sign(6 + n / 50, n.into(), &[vec!["r", &(n % 50).to_string()]], "");
    add(&store, &mut events, (0..200).map(reaction).collect()).await;
    let values = list((0..50).map(|number| number.to_string()));
    let filter = format!(r##"{{"#r":[{values}],"kinds":[1,6,7,9,9735]}}"##);
    let first = cost(&store, &events, &filter).await;
    assert_eq!((first.statements, first.events), (50, 150));
    assert_eq!(cost(&store, &events, &filter).await, Cost::default());
}

#[tokio::test]
async fn store_f09_the_rows_of_removed_events_cost_few_reads_of_events() {
    let (store, mut events, _folder) = store(2_000, 0).await;
    store
        .delete([Filter::default().since(1_100)].into())
        .await
        .unwrap();
    events.truncate(100);
    assert!(cost(&store, &events, r##"{"#t":["topic"]}"##).await.events <= 10 + 8);
}

#[tokio::test]
#[ignore = "slow"]
async fn store_f09_two_long_lists_do_not_cost_their_product() {
    let (store, events, _folder) = store(2_000, 0).await;
    let topics = list((0..200).map(|number| number.to_string()));
    let kinds: Vec<u16> = (2..200).collect();
    let filter = format!(r##"{{"#t":["topic",{topics}],"kinds":{kinds:?},"limit":5}}"##);
    let cost = cost(&store, &events, &filter).await;
    assert!(cost.statements <= 220, "{cost:?}");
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
async fn store_f09_the_file_is_not_searched_for_rows_that_are_newer_than_its_own() {
    let (_store, mut events, folder) = store(2_000, 0).await;
    let store = handle(&folder, 1_000_000);
    let notes = (0..60).map(|number| {
        Keys::from_seed(number % AUTHORS).sign::<&str>(1, 5_000 + number.cast_signed(), &[], "")
    });
    add(&store, &mut events, notes.collect()).await;
    let authors = list((0..AUTHORS).map(|number| Keys::from_seed(number).public().to_string()));
    for rest in [r#""limit":50"#, r#""since":4000"#] {
        let filter = format!(r#"{{"authors":[{authors}],{rest}}}"#);
        assert_eq!(cost(&store, &events, &filter).await.statements, 0, "{rest}");
    }
    let further = format!(r#"{{"authors":[{authors}],"limit":1000}}"#);
    assert!(cost(&store, &events, &further).await.statements > 0);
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

#[tokio::test]
async fn store_f09_events_by_address_are_read_once_up_to_a_mebibyte() {
    let author = Keys::from_seed(1);
    let names = || (0..20).map(|name| name.to_string());
    let filter = Filter::default()
        .kinds([30_023])
        .authors([author.public()])
        .tag('d', names())
        .to_string();

    // Only 19 of the longer articles fit into a mebibyte.
    for (length, reads) in [(52_000, 20), (53_000, 21)] {
        let (store, mut events, folder) = store(0, 0).await;
        let content = "x".repeat(length);
        let articles = names().map(|name| author.sign(30_023, 1, &[vec!["d", &name]], &content));
        add(&store, &mut events, articles.collect()).await;

        let fresh = handle(&folder, 0);
        assert_eq!(cost(&fresh, &events, &filter).await, at_most(20, 20, reads));
    }
}

#[tokio::test]
async fn store_w05_an_event_by_address_is_hidden_once_it_expires() {
    let folder = tempfile::tempdir().unwrap();
    let clock = Clock::manual(99);
    let options = Options {
        clock: clock.clone(),
        hide_expired: true,
        cached_bytes: 0,
        ..Options::default()
    };
    let store = SqliteStore::open(&folder.path().join("cost.db"), options, Settings::default()).unwrap();

    let article = Keys::from_seed(1).sign(30_023, 1, &[vec!["d", "a"], vec!["expiration", "100"]], "");
    let filter = Filter::default()
        .kinds([30_023])
        .authors([article.pubkey()])
        .tag('d', ["a"]);
    store.insert(Arc::new(article)).await;

    for (now, expected) in [(99, 1), (100, 0)] {
        clock.set(now);
        let found = store.query([filter.clone()].into()).await.unwrap();
        assert_eq!(found.len(), expected);
    }
}

#[tokio::test]
async fn store_f09_articles_by_rare_names_need_no_look_up_of_their_authors() {
    let (store, mut events, folder) = store(0, 0).await;
    let article = |n: u64| Keys::from_seed(n % AUTHORS).sign(30_023, 1, &[vec!["d", &n.to_string()]], "");
    add(&store, &mut events, (0..200).map(article).collect()).await;
    // These push the articles' rows into the file.
    let note = |time| Keys::from_seed(99).sign::<&str>(1, time, &[], "");
    add(&store, &mut events, (0..500).map(note).collect()).await;
    let authors = list((1..=AUTHORS).map(|seed| Keys::from_seed(seed).public().to_string()));
    let names = list((0..20).map(|name| name.to_string()));
    let filter = format!(r##"{{"kinds":[30023],"authors":[{authors}],"#d":[{names}]}}"##);
    let uncached = Options {
        cached_bytes: 0,
        ..Options::default()
    };
    let settings = Settings {
        short_read: Duration::ZERO,
        ..Settings::default()
    };
    let fresh = SqliteStore::open(&folder.path().join("cost.db"), uncached, settings).unwrap();
    assert_eq!(cost(&fresh, &events, &filter).await, at_most(20, 20, 20));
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

/// A reader who sees no room.
struct Outsider;

impl Guard for Outsider {
    fn catch_up(&self, _: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        event.audience().is_none()
    }

    fn reach(&self, _: &Filter) -> Reach {
        Reach::PUBLIC
    }

    fn sees_public(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn store_a04_an_outsider_reads_no_event_of_a_room_and_skips_its_rows() {
    let (store, events, folder) = store(800, 0).await;
    let (author, thread) = (events[0].pubkey(), format!("{:064x}", 0));
    let filters = [
        r#"{"limit":20}"#.to_owned(),
        r#"{"kinds":[1],"limit":20}"#.to_owned(),
        r#"{"kinds":[9]}"#.to_owned(),
        format!(r#"{{"kinds":[1],"authors":["{author}"]}}"#),
        format!(r##"{{"kinds":[1],"#e":["{thread}"]}}"##),
    ];
    let costs = async || {
        let mut costs = Vec::new();
        for filter in &filters {
            let (store, filter) = (handle(&folder, 0), Filter::parse(filter.as_bytes()).unwrap());
            let guarded = Guarded::new(Arc::new(store.clone()), Arc::new(Outsider));
            guarded
                .page(Query::new([filter.clone()]).with_limits(WHOLE))
                .await
                .unwrap();
            let of_page = store.last_cost();
            let counted = guarded.count([filter].into()).await.unwrap();
            costs.push((of_page, counted, store.last_cost()));
        }
        costs
    };
    store.compact(&mut |_, _| ()).await.unwrap();
    let before = costs().await;
    let tags = [vec!["h", "secret"], vec!["e", &thread]];
    let private = (0..3_000).map(|number| {
        Keys::from_seed(0).unsigned(
            [1, 9][number % 2],
            1_000 + i64::try_from(number).unwrap(),
            &tags,
            "",
        )
    });
    store.insert_batch(private.map(Arc::new).collect()).await;
    audience::assign_stored(&store).await.unwrap();
    for (beside, alone) in costs().await.into_iter().zip(before) {
        // One row shows that there is a further kind.
        assert!(beside.0.rows <= alone.0.rows + 1, "{beside:?}, {alone:?}");
        assert_eq!(
            (beside.0.statements, beside.0.events, beside.1, beside.2),
            (alone.0.statements, alone.0.events, alone.1, alone.2)
        );
    }

    // The rows of a room are found from any place in them.
    let filter = Filter::default()
        .tag('h', ["secret"])
        .kinds([9])
        .until(2_000)
        .limit(5);
    let found = handle(&folder, 0).query([filter].into()).await.unwrap();
    let times: Vec<_> = found
        .iter()
        .map(|json| Canonical::new(json).created_at())
        .collect();
    assert_eq!(times, [1_999, 1_997, 1_995, 1_993, 1_991]);
}
