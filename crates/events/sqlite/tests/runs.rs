//! Which runs of the tag index are merged and read (STORE-K09).

#![allow(clippy::unwrap_used)]

use std::{ops::Range, sync::Arc};

use esker_db_sqlite::rusqlite::Connection;
use esker_events_api::{EventStore, Options, Outcome, Query};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{Filter, Keys};
use tempfile::TempDir;

/// The notes of one author, in a store that flushes at every insert.
struct Notes {
    store: SqliteStore,
    file: Connection,
    _folder: TempDir,
}

impl Notes {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("runs.db");
        let settings = Settings {
            waiting_tag_rows: 0,
            ..Settings::default()
        };
        Self {
            store: SqliteStore::open(&path, Options::default(), settings).unwrap(),
            file: Connection::open(path).unwrap(),
            _folder: folder,
        }
    }

    async fn insert(&self, times: Range<i64>) -> Vec<Outcome> {
        let keys = Keys::from_seed(1);
        let notes = times.map(|time| Arc::new(keys.sign::<&str>(1, time, &[], "")));
        self.store.insert_batch(notes.collect()).await
    }

    /// Inserts notes, and writes all their rows to the file.
    async fn add(&self, times: Range<i64>) {
        self.insert(times).await;
        esker_testing::poll_while!(self.store.waiting_tag_rows() > 0, self.insert(0..0).await);
    }

    /// The number of live runs in the author's shard.
    fn runs(&self) -> u32 {
        let count = "SELECT count(*) FROM esker_tag_runs WHERE state = 'live' AND slice = (SELECT slice FROM esker_tag_runs ORDER BY rows DESC)";
        self.file.query_row(count, [], |row| row.get(0)).unwrap()
    }
}

#[tokio::test]
async fn store_k09_a_sweep_merges_the_runs_that_inserts_and_bulk_loads_leave() {
    for is_bulk_load in [false, true] {
        let notes = Notes::new();
        if is_bulk_load {
            notes.store.begin_bulk_load();
        }
        notes.add(0..145).await;
        notes.add(145..245).await;
        notes.store.end_bulk_load().await.unwrap();
        assert_eq!(notes.runs(), 2);
        notes.store.delete_expired().await.unwrap();
        assert_eq!(notes.runs(), 1);
    }
}

#[tokio::test]
async fn store_k09_a_bulk_load_leaves_its_obsolete_runs_to_a_sweep() {
    let notes = Notes::new();
    notes.store.begin_bulk_load();
    for first in [0, 100, 200] {
        notes.add(first..first + 100).await;
    }
    notes.store.end_bulk_load().await.unwrap();
    let has_obsolete = || {
        notes
            .file
            .prepare("SELECT 1 FROM esker_tag_runs WHERE state = 'obsolete'")
            .unwrap()
            .exists([])
            .unwrap()
    };
    assert_eq!((notes.runs(), has_obsolete()), (1, true));
    notes.store.delete_expired().await.unwrap();
    assert!(!has_obsolete());
}

#[tokio::test]
async fn store_k09_a_time_spares_the_older_runs_but_not_one_that_ends_with_it() {
    let notes = Notes::new();
    notes.add(0..400).await;
    notes.add(400..410).await;
    assert_eq!(notes.insert(0..410).await, vec![Outcome::Duplicate; 410]);
    // From here on, each look-up in the older runs fails.
    let damage = "UPDATE esker_tag_parts SET fences = x'', filter = x'', stamp = random() \
        WHERE run IN (SELECT run FROM esker_tag_runs WHERE newest < 400); \
        UPDATE esker_event_store SET stamps = randomblob(length(stamps))";
    notes.file.execute_batch(damage).unwrap();
    let author = Keys::from_seed(1).public();
    for (since, expected) in [(409, Some(1)), (400, Some(10)), (399, None)] {
        let filter = format!(r#"{{"authors":["{author}"],"kinds":[1],"since":{since}}}"#);
        let query = Query::new([Filter::parse(filter.as_bytes()).unwrap()]);
        let page = notes.store.page(query).await;
        assert_eq!(page.ok().map(|page| page.events.len()), expected, "{since}");
    }
    assert_eq!(notes.insert(410..420).await, vec![Outcome::Stored; 10]);
}
