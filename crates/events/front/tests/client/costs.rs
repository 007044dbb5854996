//! What an app pays for opening a store, for inserts, and for its first search.

use std::sync::Arc;

use esker_db_sqlite::rusqlite::Connection;
use esker_events::{
    Event, EventFields as _, Events, Filter, Keys, NO_TAGS, Options, Outcome, Rejection, Update, api::Clock,
};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_testing::postgres::Database;

use crate::support::{TempStore, note, open, without_search};

/// A handle, and its engine for the counters.
fn open_counting(store: &TempStore) -> (Events, SqliteStore) {
    let engine = SqliteStore::open(&store.path, Options::default(), Settings::small()).unwrap();
    (Events::on(Arc::new(engine.clone())).unwrap(), engine)
}

#[tokio::test]
async fn db_31_a_duplicate_is_flushed_only_if_the_stored_event_may_not_be_durable() {
    let store = TempStore::new();
    let (events, engine) = open_counting(&store);
    let other = open(&format!("{}&synchronous=normal", store.url)).await;
    let flushes = || engine.database().stats().flushes;

    for (time, writer, expected) in [(1, &events, 1), (2, &other, 2), (3, &events, 3)] {
        assert_eq!(writer.insert(note(time)).await.unwrap(), Outcome::Stored);
        for _ in 0..10 {
            assert_eq!(events.insert(note(time)).await.unwrap(), Outcome::Duplicate);
            assert_eq!(flushes(), expected);
        }
    }
}

#[tokio::test]
async fn store_w14_a_batch_has_one_commit_and_a_result_for_each_event() {
    let store = TempStore::new();
    let (events, engine) = open_counting(&store);
    let author = Keys::from_seed(1);

    // Only the second batch is verified on other threads.
    for times in [0..4, 100..170] {
        let first = times.start;
        let deletion = author.sign(5, 200, &[vec!["e", &note(first).id().to_string()]], "");
        events.insert_together([deletion, note(first + 1)]).await.unwrap();

        let is_forged = |time: i64| time % 10 == 2;
        let batch: Vec<Event> = times
            .clone()
            .map(|time| {
                if is_forged(time) {
                    author.unsigned(1, time, NO_TAGS, "")
                } else {
                    note(time)
                }
            })
            .collect();
        let commits = engine.database().stats().commits;
        let results = events.insert_batch(batch).await;
        assert_eq!(engine.database().stats().commits, commits + 1);

        let mut expected: Vec<_> = times
            .map(|time| (!is_forged(time)).then_some(Outcome::Stored))
            .collect();
        expected[0] = Some(Outcome::Rejected(Rejection::Deleted));
        expected[1] = Some(Outcome::Duplicate);
        assert_eq!(results.into_iter().map(Result::ok).collect::<Vec<_>>(), expected);
    }
    assert_eq!(
        events.count([Filter::default().kinds([1])]).await.unwrap(),
        2 + 62
    );
}

#[tokio::test]
async fn store_w14_each_event_is_verified_whatever_its_place_and_the_size_of_the_batch() {
    let events = open("memory:").await;
    let forged = |time| Keys::from_seed(1).unsigned(1, time, NO_TAGS, "");
    for size in [0, 1, 16, 17, 33] {
        let results = events.insert_batch((0..size).map(forged)).await;
        assert_eq!(results.len(), usize::try_from(size).unwrap());
        assert!(results.iter().all(Result::is_err), "{size}: {results:?}");
    }
    assert_eq!(events.count([Filter::default()]).await.unwrap(), 0);
}

#[tokio::test]
async fn store_i03_opening_and_reading_neither_write_nor_wait_for_a_writer() {
    let store = TempStore::new();
    let earlier = open(&store.url).await;
    earlier.insert(note(1)).await.unwrap();
    earlier.close().await;

    // Any write would wait for this lock for a day.
    let writer = Connection::open(&store.path).unwrap();
    writer.execute_batch("BEGIN IMMEDIATE").unwrap();
    let url = format!("{}&busy_timeout_ms=86400000", store.url);
    let events = esker_events::open(&url).await.unwrap();
    assert_eq!(events.query([Filter::default()]).await.unwrap(), [note(1)]);
    events.close().await;

    let events = open(&url).await;
    let mut list = events.live([Filter::default()]).await.unwrap();
    assert_eq!(list.events().len(), 1);

    writer.execute_batch("ROLLBACK").unwrap();
    open(&url).await.insert(note(2)).await.unwrap();
    assert_eq!(list.next().await.unwrap(), [Update::Inserted(0)]);
}

async fn assert_opens_during_a_write_turn(url: &str) {
    // On PostgreSQL, a search index would get a folder in the working directory.
    let client = without_search;
    let indexing = || client().index_author_tags(true).index_tag("title");
    let earlier = indexing().open(url).await.unwrap();
    earlier.insert(note(1)).await.unwrap();
    let _turn = earlier.store().begin_turn().await.unwrap();

    // The store has the optional indexes of both presets.
    for preset in [indexing(), client()] {
        let events = preset.open(url).await.unwrap();
        events.store().build_indexes().await.unwrap();
        assert_eq!(events.query([Filter::default()]).await.unwrap(), [note(1)]);
        assert_eq!(events.count([Filter::default().kinds([1])]).await.unwrap(), 1);
        events.close().await;
    }
}

#[tokio::test]
async fn store_i03_a_store_that_has_its_optional_indexes_opens_during_a_write_turn() {
    let store = TempStore::new();
    assert_opens_during_a_write_turn(&format!("{}&busy_timeout_ms=86400000", store.url)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn store_i03_a_store_that_has_its_optional_indexes_opens_during_a_write_turn_on_postgres() {
    assert_opens_during_a_write_turn(&Database::new().url()).await;
}

#[tokio::test]
async fn store_f09_a_few_profiles_are_read_without_filling_the_memtable() {
    let store = TempStore::new();
    let profile = |time| Keys::from_seed(1).sign(0, time, &[vec!["d", "ignored"]], "{}");
    let earlier = open(&store.url).await;
    earlier
        .insert_together([profile(1), profile(2), note(3)])
        .await
        .unwrap();

    let (events, engine) = open_counting(&store);
    for (authors, is_filled) in [(8, false), (9, true)] {
        let authors = (0..authors).map(|seed| Keys::from_seed(seed).public());
        let filter = Filter::default().kinds([0]).authors(authors);
        assert_eq!(events.query([filter.clone()]).await.unwrap(), [profile(2)]);
        assert_eq!(events.count([filter]).await.unwrap(), 1);
        assert_eq!(engine.waiting_tag_rows() > 0, is_filled);
    }
}

#[tokio::test]
async fn store_i04_short_lived_live_queries_share_one_write() {
    let store = TempStore::new();
    let (events, engine) = open_counting(&store);
    let other = open(&store.url).await;
    assert_eq!(engine.database().stats().writes, 0);

    for time in 0..5 {
        let mut list = events.live([Filter::default()]).await.unwrap();
        other.insert(note(time)).await.unwrap();
        assert_eq!(list.next().await.unwrap(), [Update::Inserted(0)]);
    }
    assert_eq!(engine.database().stats().writes, 1);
}

#[tokio::test]
async fn store_i04_a_handle_with_observers_writes_its_row_every_half_hour() {
    let store = TempStore::new();
    let clock = Clock::manual(0);
    let options = Options {
        clock: clock.clone(),
        ..Options::default()
    };
    let engine = SqliteStore::open(&store.path, options, Settings::small()).unwrap();
    let events = Events::on(Arc::new(engine.clone())).unwrap();
    let before = engine.database().stats().writes;

    for (time, writes) in [(0, 1), (1_799, 1), (1_800, 2), (3_599, 2), (3_600, 3)] {
        clock.set(time);
        drop(events.subscribe([Filter::default()]).await.unwrap());
        assert_eq!(engine.database().stats().writes - before, writes, "at {time} s");
    }

    // An observer that stays renews the row too, although nothing wakes its handle.
    let _subscriber = events.subscribe([Filter::default()]).await.unwrap();
    clock.advance(1_800);
    esker_testing::poll_while!(engine.database().stats().writes - before < 4);
}

#[cfg(feature = "search")]
#[tokio::test]
async fn store_s09_a_client_indexes_old_and_new_events_before_its_first_search() {
    let store = TempStore::new();
    open(&store.url).await.insert(note(1)).await.unwrap();
    let events = esker_events::open(&store.url).await.unwrap();

    let folder = esker_events::search_folder(&store.path);
    let index_state = || std::fs::read_to_string(folder.join("meta.json")).unwrap_or_default();
    for time in [2, 3] {
        let complete = format!("complete {}", events.store().log().end().await.unwrap());
        esker_testing::poll_while!(!index_state().contains(&complete));
        events.insert(note(time)).await.unwrap();
    }
    assert_eq!(
        events.count([Filter::default().search("glacier")]).await.unwrap(),
        3
    );

    // A search does not wait for the next look at other handles' commits (STORE-S06).
    open(&store.url).await.insert(note(4)).await.unwrap();
    assert_eq!(
        events.count([Filter::default().search("glacier")]).await.unwrap(),
        4
    );
    events.close().await;
}

#[cfg(feature = "search")]
#[test]
fn store_s09_a_search_needs_no_runtime() {
    for preset in [
        esker_events::Preset::client(),
        esker_events::Preset::relay("wss://relay.example"),
    ] {
        let store = TempStore::new();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let events = runtime.block_on(preset.open(&store.url)).unwrap();
        drop(runtime);

        esker_db_api::block_on(async {
            events.insert(note(1)).await.unwrap();
            assert_eq!(
                events.query([Filter::default().search("glacier")]).await.unwrap(),
                [note(1)]
            );
            events.close().await;
        });
    }
}

#[cfg(all(feature = "search", unix))]
#[tokio::test]
async fn store_s10_an_apps_search_waits_for_the_index_only_as_long_as_its_budget() {
    use esker_events::{Error, api, search_folder};

    // The index cannot catch up while another store holds its folder.
    let [held, waiting] = [TempStore::new(), TempStore::new()];
    let search = || [Filter::default().search("glacier")];
    let holder = esker_events::open(&held.url).await.unwrap();
    assert_eq!(holder.count(search()).await.unwrap(), 0);
    std::os::unix::fs::symlink(search_folder(&held.path), search_folder(&waiting.path)).unwrap();

    let preset = esker_events::Preset::client()
        .options(|options| options.query_budget = std::time::Duration::from_millis(20));
    let events = preset.open(&waiting.url).await.unwrap();
    let found = events.query(search()).await;
    assert!(
        matches!(found, Err(Error::Store(api::Error::SearchNotReady))),
        "{found:?}"
    );
    events.close().await;
    holder.close().await;
}
