//! Files of older schema versions, brought up to date when they are opened (STORE-K04).

#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use esker_db_sqlite::{Error, Snapshot, rusqlite::Connection};
use esker_events_api::{
    Check, CheckReport, Clock, Detail, EventStore, Options, Outcome, Outline, Query, Reconcile, Rejection,
};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{Canonical, Event, EventFields, Filter, Keys, SortedList, negentropy::Role};

/// Makes a file from the dump of one that version 1 wrote.
fn old_file(folder: &Path) -> PathBuf {
    let path = folder.join("old.db");
    let file = Connection::open(&path).unwrap();
    file.pragma_update(None, "application_id", 0x4553_4B52).unwrap();
    file.execute_batch(include_str!("version_1.sql")).unwrap();
    path
}

fn open(path: &Path) -> SqliteStore {
    let options = Options {
        clock: Clock::manual(1_000),
        ..Options::default()
    };
    SqliteStore::open(path, options, Settings::default()).unwrap()
}

/// The file's tables and indexes by name, without comments, quotes and white space.
async fn schema(store: &SqliteStore) -> BTreeMap<String, String> {
    let plain = |sql: String| {
        let lines = sql
            .lines()
            .map(|line| line.split("--").next().unwrap_or_default());
        lines
            .flat_map(|line| line.chars().filter(|c| *c != '"' && !c.is_whitespace()))
            .collect()
    };
    store
        .database()
        .read(Duration::MAX, move |snapshot: &mut Snapshot<'_>| {
            let mut statement = snapshot
                .connection()
                .prepare("SELECT name, sql FROM sqlite_schema WHERE sql IS NOT NULL")?;
            let rows = statement.query_map([], |row| Ok((row.get(0)?, plain(row.get(1)?))))?;
            Ok::<_, Error>(rows.collect::<Result<_, _>>()?)
        })
        .await
        .unwrap()
}

#[tokio::test]
async fn store_k04_an_upgraded_file_has_the_schema_of_a_new_one() {
    let folder = tempfile::tempdir().unwrap();
    let (new, old) = (
        open(&folder.path().join("new.db")),
        open(&old_file(folder.path())),
    );
    assert_eq!(schema(&old).await, schema(&new).await);
}

/// Asserts the contents of the events that a filter finds.
async fn finds(store: &SqliteStore, filter: &str, times: &[i64]) {
    let filter = Filter::parse(filter.as_bytes()).unwrap();
    let found = store.query([filter.clone()].into()).await.unwrap();
    let found: Vec<i64> = found
        .into_iter()
        .map(|json| Event::from_canonical(json).unwrap().created_at())
        .collect();
    assert_eq!(found, times, "{filter}");
}

#[tokio::test]
async fn store_k09_the_rows_of_an_old_file_are_found_before_and_after_they_are_packed() {
    let folder = tempfile::tempdir().unwrap();
    let path = old_file(folder.path());
    let store = open(&path);
    for is_packed in [false, true] {
        let file = Connection::open(&path).unwrap();
        let has_rows = |table| {
            file.prepare(&format!("SELECT 1 FROM {table}"))
                .unwrap()
                .exists([])
                .unwrap()
        };
        assert_eq!(
            (has_rows("esker_tag_blocks"), has_rows("esker_unpacked_tag_rows")),
            (is_packed, !is_packed)
        );
        finds(&store, r##"{"#t":["topic 1"]}"##, &[202, 107, 104, 101]).await;
        // Only rows with marks can tell the authors.
        let (fresh, topic) = (open(&path), Query::new([Filter::default().tag('t', ["topic 1"])]));
        let topic = topic.with_limits(esker_events_api::PageLimits {
            time: std::time::Duration::from_hours(1),
            ..Default::default()
        });
        let outline = fresh.outline(topic.clone(), Detail::Authors).await.unwrap();
        assert_eq!(fresh.last_cost().events == 0, is_packed);
        assert_eq!(
            outline.authors,
            Outline::of_page(&store, topic, Detail::Authors)
                .await
                .unwrap()
                .authors
        );
        let mut findings = Vec::new();
        let mut report = |report| findings.extend(matches!(report, CheckReport::Found(_)).then_some(report));
        store
            .check(
                Check {
                    repair: false,
                    signatures: false,
                },
                &mut report,
            )
            .await
            .unwrap();
        assert_eq!(findings, []);
        store.build_indexes().await.unwrap();
    }
}

#[tokio::test]
async fn store_n02_an_old_file_can_be_reconciled() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&old_file(folder.path()));
    let step = Reconcile {
        since: None,
        until: None,
        role: Role::Initiator,
        // The other side has nothing.
        message: Some(vec![0x61, 0, 0, 2, 0]),
        without: SortedList::default(),
        max: usize::MAX,
    };
    let mut found = store.reconcile(step).await.unwrap().have;
    let all = store.query([Filter::default()].into()).await.unwrap();
    let mut all: Vec<_> = all.iter().map(|json| Canonical::new(json).id()).collect();
    found.sort_unstable();
    all.sort_unstable();
    assert_eq!((found.len(), found), (15, all));
}

#[tokio::test]
async fn store_k04_an_old_file_keeps_everything() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&old_file(folder.path()));
    let [alice, bob, carol] = [1, 2, 3].map(Keys::from_seed);
    let notes: Vec<i64> = (100..110).rev().collect();
    let all = [&[207, 205, 203, 202, 201], &notes[..]].concat();

    // Every access path, with tag rows of the file and of events whose rows were still waiting.
    finds(&store, "{}", &all).await;
    finds(&store, r#"{"kinds":[10002]}"#, &[201]).await;
    finds(
        &store,
        &format!(r#"{{"authors":["{}"]}}"#, bob.public()),
        &[205, 203, 202],
    )
    .await;
    finds(&store, r##"{"#t":["topic 1"]}"##, &[202, 107, 104, 101]).await;
    finds(&store, r##"{"#t":["topic 2"]}"##, &[203, 108, 105, 102]).await;
    finds(&store, r##"{"#r":["old","new"]}"##, &[201]).await;
    let note = alice.sign(1, 100, &[vec!["t", "topic 0"], vec!["r", "0"]], "note");
    finds(&store, &format!(r#"{{"ids":["{}"]}}"#, note.id()), &[100]).await;
    let stats = store.stats().await.unwrap();
    assert_eq!((stats.events, stats.kinds.len()), (15, 5));

    // What admission looks up: ids, addresses, deletions and vanish requests.
    let outcomes = store
        .insert_batch(
            [
                note,
                alice.sign(10_002, 200, &[vec!["r", "old"]], ""),
                bob.sign(1, 204, &[vec!["t", "topic 1"]], "deleted"),
                carol.sign(1, 206, &[vec!["t", "topic 1"]], "vanished"),
                alice.sign(1, 300, &[vec!["t", "topic 1"]], "new"),
            ]
            .map(Arc::new)
            .to_vec(),
        )
        .await;
    let expected = [
        Outcome::Duplicate,
        Outcome::Replaced,
        Outcome::Rejected(Rejection::Deleted),
        Outcome::Rejected(Rejection::Vanished),
        Outcome::Stored,
    ];
    assert_eq!(outcomes, expected);

    // Sequence numbers go on after the newest that was ever given, and the sweep finds what expires.
    let filter = Filter::parse(br##"{"#t":["topic 1"],"limit":1}"##).unwrap();
    let page = store.page(Query::new([filter])).await.unwrap();
    assert_eq!(page.offsets, [19]);
    store.close().await;
    drop(store);
    let options = Options {
        clock: Clock::manual(5_000),
        ..Options::default()
    };
    let store = SqliteStore::open(&folder.path().join("old.db"), options, Settings::default()).unwrap();
    assert_eq!(store.delete_expired().await.unwrap(), 1);
    finds(&store, r##"{"#t":["topic 2"]}"##, &[108, 105, 102]).await;
}
