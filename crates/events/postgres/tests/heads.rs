//! The index rows that a relay remembers: they save the server's work, and no answer shows them.

#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use esker_events_api::{
    Check, EventStore, Filters, Options, Query,
    audience::{Among, Name, PendingMoves, Reach},
};
use esker_events_postgres::{DatabaseOptions, PostgresStore};
use esker_nostr::{Event, EventFields, Filter, Keys};
use esker_testing::{
    postgres::{Database, Server},
    wire::Wire,
};

const MEMORY: u64 = 64 << 20;

async fn relay(database: &Database, cached_bytes: u64) -> PostgresStore {
    let options = Options {
        cached_bytes,
        ..Options::default()
    };
    PostgresStore::open(&database.url(), options, DatabaseOptions::default())
        .await
        .unwrap()
}

fn event(author: u64, kind: u16, at: i64) -> Arc<Event> {
    let tags = [at % 3, at % 5].map(|topic| vec!["t".to_owned(), topic.to_string()]);
    Arc::new(Keys::from_seed(author).sign(kind, at, &tags, ""))
}

/// Notes by 30 authors. The first has written half of them, so that a feed needs more than its share.
fn notes() -> Vec<Arc<Event>> {
    (0..600)
        .map(|at: i64| event((at % 2 * (at % 29 + 1)).unsigned_abs(), 1, at))
        .collect()
}

fn of_authors(authors: u64, kind: u16) -> Filter {
    Filter::default()
        .authors((0..authors).map(|seed| Keys::from_seed(seed).public()))
        .kinds([kind])
}

fn shapes(notes: &[Arc<Event>]) -> [Filters; 9] {
    [
        of_authors(25, 1).limit(40),
        Filter {
            until: Some(580),
            ..of_authors(25, 1).limit(40)
        },
        Filter {
            since: Some(400),
            ..of_authors(30, 1)
        },
        of_authors(30, 0),
        Filter {
            kinds: None,
            ..of_authors(25, 1).limit(40)
        },
        Filter::parse(br##"{"#t":["0","1","4"],"limit":30}"##).unwrap(),
        Filter::parse(br##"{"#t":["4"],"until":590,"limit":5}"##).unwrap(),
        Filter::parse(br##"{"#t":["0","1","2"],"kinds":[1,7],"limit":30}"##).unwrap(),
        Filter::default().ids(notes[560..].iter().map(|note| note.id())),
    ]
    .map(|filter| [filter].into())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f17_a_repeated_query_reads_no_event_and_no_index() {
    let database = Database::new();
    let notes = notes();
    let store = relay(&database, MEMORY).await;
    store.insert_batch(notes.clone()).await;
    let mut answers = Vec::new();
    for filters in shapes(&notes) {
        answers.push(store.query(filters).await.unwrap());
    }
    let hide = "ALTER TABLE esker.events RENAME TO hidden; ALTER TABLE esker.event_tags RENAME TO hidden_tags; \
        ALTER TABLE esker.event_lists RENAME TO hidden_lists";
    database.client().await.batch_execute(hide).await.unwrap();
    for (filters, answer) in shapes(&notes).into_iter().zip(answers) {
        assert_eq!(store.query(filters).await.unwrap(), answer);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f17_beside_rooms_a_repeated_query_searches_no_lists() {
    let database = Database::new();
    let store = relay(&database, MEMORY).await;
    store
        .insert_batch(vec![event(1, 1, 4), event(1, 3, 9), event(1, 1, 5)])
        .await;
    let audiences = store.audiences().unwrap();
    audiences.assign(PendingMoves::default()).await.unwrap();
    let outsider = Reach::new(true, Among::Named([Name::Metadata.into()].into_iter().collect()));
    let filters: Filters = [Filter::parse(br##"{"#t":["4"],"limit":5}"##).unwrap()].into();
    let found = async || {
        let page = audiences.page_within(Query::new(filters.clone()), outsider.for_each(&filters));
        page.await.unwrap().offsets
    };
    assert_eq!(found().await, [2, 1]);
    let hide = "ALTER TABLE esker.event_lists RENAME TO hidden";
    database.client().await.batch_execute(hide).await.unwrap();
    assert_eq!(found().await, [2, 1]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn store_f17_a_query_shows_each_write_of_another_relay_at_once() {
    let database = Database::new();
    let notes = notes();
    let writer = relay(&database, 0).await;
    let readers = [relay(&database, MEMORY).await, relay(&database, 40_000).await];
    let compare = async || {
        for filters in shapes(&notes) {
            for reader in &readers {
                let answer = reader.query(filters.clone()).await.unwrap();
                assert!(
                    answer == writer.query(filters.clone()).await.unwrap(),
                    "{}",
                    filters[0]
                );
            }
        }
    };
    compare().await;
    writer.insert_batch(notes[..570].to_vec()).await;
    for (at, pair) in (0..).zip(notes[570..].chunks(2)) {
        compare().await;
        writer
            .insert_batch([pair, &[event(3, 0, at), event(4, 3, 570 + 2 * at)]].concat())
            .await;
        compare().await;
        let removed = Filter::default().ids([pair[usize::from(at % 2 == 0)].id()]);
        assert_eq!(writer.delete([removed].into()).await.unwrap(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f17_a_relay_learns_of_a_repair_by_another_process() {
    let database = Database::new();
    let store = relay(&database, MEMORY).await;
    store.insert(event(0, 1, 1)).await;
    let found = async || store.query([of_authors(1, 1)].into()).await.unwrap().len();
    database
        .client()
        .await
        .batch_execute("UPDATE esker.events SET author = 0")
        .await
        .unwrap();
    assert_eq!(found().await, 0);
    let repair = Check {
        repair: true,
        signatures: false,
    };
    relay(&database, 0)
        .await
        .check(repair, &mut |_| {})
        .await
        .unwrap();
    assert_eq!(found().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f17_a_relay_forgets_its_heads_if_it_has_missed_removals() {
    let database = Database::new();
    let store = relay(&database, MEMORY).await;
    store.insert(event(0, 1, 1)).await;
    let found = async || store.query([of_authors(1, 1)].into()).await.unwrap().len();
    assert_eq!(found().await, 1);
    let forget = "DELETE FROM esker.events; UPDATE esker.event_log SET last_offset = 2, forgotten_to = 2";
    database.client().await.batch_execute(forget).await.unwrap();
    assert_eq!(found().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f17_a_relay_forgets_the_commits_that_a_server_has_lost() {
    let server = Server::start();
    let database = Database::on(&server.admin());
    let store = relay(&database, MEMORY).await;
    store.insert(event(0, 1, 1)).await;
    let found = async || store.query([of_authors(1, 1)].into()).await.unwrap().len();
    assert_eq!(found().await, 1);
    let lose = "DELETE FROM esker.events; UPDATE esker.event_log SET last_offset = 0";
    database.client().await.batch_execute(lose).await.unwrap();
    server.stop("fast");
    server.start_again();
    assert_eq!(found().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f17_a_relay_forgets_its_heads_after_a_crash_recovery() {
    let database = Database::new();
    let store = relay(&database, MEMORY).await;
    store.insert(event(0, 1, 1)).await;
    let found = async || store.query([of_authors(1, 1)].into()).await.unwrap().len();
    assert_eq!(found().await, 1);
    let client = database.client().await;
    // A recovery empties the unlogged tables, and the server keeps the time of its start.
    client
        .batch_execute("TRUNCATE esker.events, esker.event_lists, esker.event_era")
        .await
        .unwrap();
    assert_eq!([found().await, found().await], [0, 0]);
    assert_eq!(client.execute("TABLE esker.event_era", &[]).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_c03_a_count_reads_only_the_events_of_an_older_version() {
    let database = Database::new();
    let mut events = notes();
    events.extend((0..30).map(|author| event(author, 3, author.cast_signed())));
    let store = relay(&database, 0).await;
    store.insert_batch(events).await;
    let shapes: [(Filters, u64); 4] = [
        (of_authors(1, 1), 300),
        (Filter::default().authors([Keys::from_seed(0).public()]), 301),
        (Filter::parse(br##"{"#t":["3","4"],"kinds":[1]}"##).unwrap(), 240),
        (Filter::parse(br##"{"#t":["4"],"kinds":[3]}"##).unwrap(), 6),
    ]
    .map(|(filter, count)| ([filter].into(), count));
    let client = database.client().await;
    // A comparison with these texts finds no match, and the events without a mark need one.
    let spoil = "UPDATE esker.events SET json = (SELECT json FROM esker.events WHERE kind = 3 AND time = 1) WHERE mark IS NOT NULL";
    for change in [
        "UPDATE esker.events SET mark = NULL WHERE time % 4 = 0",
        "UPDATE esker.event_lists SET pubkey = NULL, entries = ARRAY (SELECT (e << 32) >> 32 FROM unnest(entries) e) WHERE time % 4 = 0",
        spoil,
    ] {
        client.batch_execute(change).await.unwrap();
        for (filters, count) in &shapes {
            assert_eq!(
                store.count(filters.clone()).await.unwrap(),
                *count,
                "{}",
                filters[0]
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_c03_the_ids_of_an_author_come_from_the_index() {
    let database = Database::new();
    let notes = notes();
    let store = relay(&database, 0).await;
    store.insert_batch(notes.clone()).await;
    let spoil = "UPDATE esker.events SET id_rest = NULL WHERE time % 4 = 0; UPDATE esker.events SET json = 'x' WHERE id_rest IS NOT NULL";
    database.client().await.batch_execute(spoil).await.unwrap();
    let listed = store.snapshot([of_authors(1, 1)].into(), 1_000).await.unwrap();
    let own = notes.iter().step_by(2).rev().map(|note| note.id());
    assert!(listed.iter().map(|position| position.id).eq(own));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn store_f17_concurrent_queries_share_the_question_for_the_newest_offset() {
    let database = Database::new();
    let store = relay(&database, MEMORY).await;
    store.insert_batch(notes()).await;
    let ask = || store.query([of_authors(25, 1).limit(40)].into());
    let expected = ask().await.unwrap();
    let before = store.database().stats().statements;
    for answer in futures_util::future::join_all((0..30).map(|_| ask())).await {
        assert_eq!(answer.unwrap(), expected);
    }
    let statements = store.database().stats().statements - before;
    assert!(statements < 10, "{statements}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f08_long_texts_among_short_ones_keep_their_places() {
    let database = Database::new();
    let store = relay(&database, 0).await;
    let note = |at: i64| {
        let text = "x".repeat(if at % 7 == 0 { 60_000 } else { 1 });
        Arc::new(Keys::from_seed(0).sign::<&str>(1, at, &[], &text))
    };
    let notes: Vec<_> = (0..700).map(note).collect();
    store.insert_batch(notes.clone()).await;
    let found = store.query([of_authors(1, 1)].into()).await.unwrap();
    assert!(found.iter().eq(notes.iter().rev().map(|note| note.json())));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f19_a_first_query_for_ids_or_profiles_takes_one_statement() {
    let database = Database::new();
    let notes = notes();
    let profiles: Vec<_> = (0..30).map(|author| event(author, 0, 1)).collect();
    let writer = relay(&database, 0).await;
    writer.insert_batch([&notes[..60], &profiles].concat()).await;

    let quiet = DatabaseOptions {
        safety_interval: Duration::from_hours(1),
        ..DatabaseOptions::default()
    };
    let reader = PostgresStore::open(&database.url(), Options::default(), quiet)
        .await
        .unwrap();
    // This begins to follow the log.
    reader.query([of_authors(1, 7)].into()).await.unwrap();

    // The fewest of several tries leave out the statements of background tasks.
    let mut fewest = [u64::MAX; 2];
    for (notes, profiles) in notes[..60].chunks(10).zip(profiles.chunks(5)) {
        let by_id = Filter::default().ids(notes.iter().map(|note| note.id()));
        let by_author = Filter::default()
            .authors(profiles.iter().map(|profile| profile.pubkey()))
            .kinds([0]);
        for (fewest, filter) in fewest.iter_mut().zip([by_id, by_author]) {
            let filters: Filters = [filter].into();
            let before = reader.database().stats().statements;
            let found = reader.query(filters.clone()).await.unwrap();
            *fewest = (reader.database().stats().statements - before).min(*fewest);
            assert_eq!(found, writer.query(filters).await.unwrap());
        }
    }
    assert_eq!(fewest, [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f19_the_filters_of_a_query_share_one_limit_for_those_texts() {
    let database = Database::new();
    let long = |author| Arc::new(Keys::from_seed(author).sign::<&str>(0, 1, &[], &"x".repeat(100_000)));
    let profiles: Vec<_> = (0..30).map(long).collect();
    relay(&database, 0).await.insert_batch(profiles.clone()).await;
    let by_id = |profile: &Arc<Event>| Filter::default().ids([profile.id()]);

    // Twenty of these texts fit into 2 MiB.
    for (count, needs_second) in [(20, false), (21, true)] {
        let wire = Wire::to(&database.url());
        let reader = PostgresStore::open(wire.url(), Options::default(), DatabaseOptions::default());
        let reader = reader.await.unwrap();
        wire.take_round_trips();

        let found = reader.query(profiles[..count].iter().map(by_id).collect()).await;
        assert_eq!(found.unwrap().len(), count);
        let sent = wire.take_round_trips().concat();
        assert_eq!(sent.contains("WHERE seq = ANY"), needs_second, "{count}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_f19_a_long_text_a_since_a_low_limit_or_a_regular_kind_takes_a_second_statement() {
    let database = Database::new();
    let of_length = |bytes: usize| {
        let sign = |content: &str| Keys::from_seed(9).sign::<&str>(1, 1, &[], content);
        Arc::new(sign(&"x".repeat(bytes - sign("").json().len())))
    };
    let [longest, too_long] = [128 << 10, (128 << 10) + 1].map(of_length);
    let mut events = vec![Arc::clone(&longest), Arc::clone(&too_long)];
    events.extend([event(0, 0, 5), event(1, 0, 5), event(0, 3, 5), event(0, 1, 5)]);
    relay(&database, 0).await.insert_batch(events).await;

    for (filter, count, needs_second) in [
        (Filter::default().ids([longest.id()]), 1, false),
        (Filter::default().ids([too_long.id()]), 1, true),
        (of_authors(2, 0).since(0), 2, false),
        (of_authors(2, 0).since(1), 2, true),
        (of_authors(2, 0).limit(2), 2, false),
        (of_authors(2, 0).limit(1), 1, true),
        (of_authors(2, 0).kinds([0, 3]), 3, false),
        (of_authors(2, 0).kinds([0, 1]), 3, true),
    ] {
        let wire = Wire::to(&database.url());
        let reader = PostgresStore::open(wire.url(), Options::default(), DatabaseOptions::default());
        let reader = reader.await.unwrap();
        wire.take_round_trips();

        let found = reader.query([filter.clone()].into()).await.unwrap();
        let sent = wire.take_round_trips().concat();
        assert_eq!(
            (found.len(), sent.contains("WHERE seq = ANY")),
            (count, needs_second),
            "{filter}"
        );
    }
}
