//! Events, jobs and offsets in one write of a handle that the event store shares with coordination (STORE-W11).

#![allow(clippy::unwrap_used)]

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use esker_coord_sqlite::Effects;
use esker_db_sqlite::{Database, Error, Savepoint, Snapshot};
use esker_events_api::{Change, EventStore, Options, Outcome, PageLimits};
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{Event, EventFields, EventId, Filter, Keys};

type Failure = Box<dyn std::error::Error + Send + Sync>;

struct Shared {
    database: Database,
    events: SqliteStore,
    /// The accepted events that an observer has seen.
    seen: Arc<Mutex<Vec<EventId>>>,
    _folder: tempfile::TempDir,
}

impl Shared {
    fn open(waiting_tag_rows: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let schemas = [esker_events_sqlite::SCHEMA, esker_coord_sqlite::SCHEMA];
        let database = Database::open(
            &folder.path().join("shared.db"),
            esker_db_sqlite::Options::default(),
            &schemas,
        )
        .unwrap();
        let settings = Settings {
            waiting_tag_rows,
            ..Settings::default()
        };
        let events = SqliteStore::on(database.clone(), Options::default(), &settings).unwrap();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&seen);
        events.observe(Arc::new(move |changes| {
            let accepted = changes.iter().filter_map(|change| match change {
                Change::Accepted(accepted) => Some(accepted.event.id()),
                Change::Removed(_) => None,
            });
            log.lock().unwrap().extend(accepted);
        }));
        Self {
            database,
            events,
            seen,
            _folder: folder,
        }
    }

    /// Asserts that exactly these notes are stored and were seen, each with its job, and that the offset is the newest
    /// note's.
    async fn holds(&self, notes: &[&Arc<Event>]) {
        let filter = Filter::parse(br##"{"#t":["shared"]}"##).unwrap();
        let newest_first: Vec<_> = notes.iter().rev().map(|note| note.json().clone()).collect();
        assert_eq!(self.events.query([filter].into()).await.unwrap(), newest_first);
        let ids: Vec<_> = notes.iter().map(|note| note.id()).collect();
        assert_eq!(*self.seen.lock().unwrap(), ids);
        let (jobs, offset) = self
            .database
            .write(|savepoint: &mut Savepoint<'_>| {
                let mut effects = Effects::new(savepoint, 1_000);
                let mut jobs = 0;
                while effects.get_job("index", jobs + 1)?.is_some() {
                    jobs += 1;
                }
                Ok::<_, Failure>((jobs, effects.get_offset("notes", "indexer")?))
            })
            .await
            .unwrap();
        let count = i64::try_from(notes.len()).unwrap();
        assert_eq!((jobs, offset), (count, count));
    }
}

fn note(time: i64) -> Arc<Event> {
    Arc::new(Keys::from_seed(1).sign(1, time, &[vec!["t", "shared"]], ""))
}

/// Stores the note, a job about it, and the offset of a consumer.
fn post(events: &SqliteStore, savepoint: &mut Savepoint<'_>, note: &Arc<Event>) -> Result<(), Failure> {
    let outcomes = events.insert_in(savepoint, std::slice::from_ref(note))?;
    assert_eq!(outcomes, [Outcome::Stored]);
    let mut effects = Effects::new(savepoint, 1_000);
    effects.enqueue("index", note.id().to_string())?;
    let offset = effects.publish("notes", note.id().to_string())?;
    effects.save_offset("notes", "indexer", offset)?;
    Ok(())
}

#[tokio::test]
async fn store_w11_an_event_commits_with_the_callers_write_or_not_at_all() {
    for waiting_tag_rows in [0, 1_000] {
        let shared = Shared::open(waiting_tag_rows);
        let write = async |note: &Arc<Event>, end: fn() -> Result<(), Failure>| {
            let (events, note) = (shared.events.clone(), Arc::clone(note));
            let work = move |savepoint: &mut Savepoint<'_>| {
                post(&events, savepoint, &note)?;
                end()
            };
            shared.database.write(work).await
        };
        let (first, second) = (note(1), note(2));
        write(&first, || Ok(())).await.unwrap();
        shared.holds(&[&first]).await;
        write(&second, || Err("changed my mind".into()))
            .await
            .unwrap_err();
        shared.holds(&[&first]).await;
        let panicked = write(&second, || panic!("as the test asked")).await.unwrap_err();
        assert!(matches!(
            panicked.downcast_ref::<Error>(),
            Some(Error::Panicked(_))
        ));
        shared.holds(&[&first]).await;
        write(&second, || Ok(())).await.unwrap();
        shared.holds(&[&first, &second]).await;
    }
}

#[tokio::test]
async fn store_w11_an_event_commits_with_a_held_transaction_or_not_at_all() {
    for waiting_tag_rows in [0, 1_000] {
        let shared = Shared::open(waiting_tag_rows);
        let notes = [note(1), note(2), note(3)];
        for commits in [false, true] {
            let mut held = shared.database.begin().await.unwrap();
            for note in &notes {
                let (events, note) = (shared.events.clone(), Arc::clone(note));
                let work = move |savepoint: &mut Savepoint<'_>| post(&events, savepoint, &note);
                held.run(work).await.unwrap();
                assert!(shared.seen.lock().unwrap().is_empty());
            }
            if commits {
                held.commit().await.unwrap();
                shared.holds(&notes.each_ref()).await;
            } else {
                drop(held);
                shared.holds(&[]).await;
            }
        }
    }
}

/// Neither the file nor the memtable has the ids of events that are not committed yet.
#[tokio::test]
async fn store_w08_later_writes_of_a_transaction_see_its_events() {
    for waiting_tag_rows in [0, 1_000] {
        let shared = Shared::open(waiting_tag_rows);
        let mut held = shared.database.begin().await.unwrap();
        let mut insert = async |events: Vec<Arc<Event>>, fails: bool| {
            let store = shared.events.clone();
            let work = move |savepoint: &mut Savepoint<'_>| {
                let outcomes = store.insert_in(savepoint, &events)?;
                if fails {
                    Err("changed my mind".into())
                } else {
                    Ok(outcomes)
                }
            };
            held.run(work).await.map_err(|error: Failure| error.to_string())
        };
        insert(vec![note(1), note(2)], true).await.unwrap_err();
        assert_eq!(insert(vec![note(1)], false).await.unwrap(), [Outcome::Stored]);
        let both = insert(vec![note(1), note(2)], false).await.unwrap();
        assert_eq!(both, [Outcome::Duplicate, Outcome::Stored]);
        let tag = vec!["e".to_owned(), note(2).id().to_string()];
        let deletion = Arc::new(Keys::from_seed(1).sign(5, 9, &[tag], ""));
        assert_eq!(insert(vec![deletion], false).await.unwrap(), [Outcome::Stored]);
        held.commit().await.unwrap();
        let stored = shared.events.contains(vec![note(1).id(), note(2).id()]).await;
        assert_eq!(stored.unwrap(), [true, false]);
    }
}

/// Its rows of the tag index may wait in that process only.
#[tokio::test]
async fn store_w08_an_event_that_another_handle_stored_is_a_duplicate() {
    for waiting_tag_rows in [0, 1_000] {
        let shared = Shared::open(waiting_tag_rows);
        let other = Database::open(
            shared.database.path(),
            esker_db_sqlite::Options::default(),
            &[esker_events_sqlite::SCHEMA],
        );
        let other = SqliteStore::on(other.unwrap(), Options::default(), &Settings::default()).unwrap();
        for time in 0..5 {
            assert_eq!(shared.events.insert(note(time)).await, Outcome::Stored);
            assert_eq!(other.insert(note(time)).await, Outcome::Duplicate);
            assert_eq!(other.insert(note(100 + time)).await, Outcome::Stored);
            assert_eq!(shared.events.insert(note(100 + time)).await, Outcome::Duplicate);
        }
    }
}

/// Readers see a commit before it is on the disk. Whoever learns that the store has an event relies on it.
#[tokio::test]
async fn store_w11_an_event_is_confirmed_after_a_flush() {
    let shared = Shared::open(1_000);
    let other = SqliteStore::open(shared.database.path(), Options::default(), Settings::default()).unwrap();
    assert_eq!(other.insert(note(1)).await, Outcome::Stored);
    for (time, stored) in [(1, true), (2, false)] {
        let flushes = shared.database.stats().flushes;
        let ids = vec![note(time).id()];
        assert_eq!(shared.events.contains(ids).await.unwrap(), [stored]);
        assert_eq!(shared.database.stats().flushes, flushes + u64::from(stored));
    }
    let flushes = shared.database.stats().flushes;
    assert_eq!(shared.events.insert(note(1)).await, Outcome::Duplicate);
    assert_eq!(shared.database.stats().flushes, flushes + 1);
}

#[tokio::test]
async fn store_l08_an_offset_of_another_process_is_flushed_once_before_a_reader_gets_it() {
    let folder = tempfile::tempdir().unwrap();
    let open = || {
        SqliteStore::open(
            &folder.path().join("events.db"),
            Options::default(),
            Settings::default(),
        )
        .unwrap()
    };
    let (writer, reader) = (open(), open());
    let flushes = || reader.database().stats().flushes;
    reader.log().end().await.unwrap();
    for time in 0..2 {
        assert_eq!(writer.insert(note(time)).await, Outcome::Stored);
        let before = flushes();
        for _ in 0..2 {
            if time == 0 {
                reader.log().end().await.unwrap();
            } else {
                reader.log().changes(None, PageLimits::default()).await.unwrap();
            }
            assert_eq!(flushes(), before + 1);
        }
    }
}

#[tokio::test]
async fn store_k13_only_damaged_events_are_set_aside_and_their_bytes_are_kept() {
    let shared = Shared::open(0);
    shared.events.insert_batch(vec![note(1), note(2)]).await;
    let damage = "UPDATE esker_events SET json = substr(json, 2) WHERE seq = 2";
    let damage =
        move |savepoint: &mut Savepoint<'_>| Ok::<_, Error>(savepoint.connection().execute(damage, [])?);
    shared.database.write(damage).await.unwrap();
    assert_eq!(
        shared
            .events
            .quarantine()
            .unwrap()
            .set_aside(vec![1, 2, 3])
            .await
            .unwrap(),
        1
    );
    assert_eq!(
        shared
            .events
            .contains(vec![note(1).id(), note(2).id()])
            .await
            .unwrap(),
        [true, false]
    );
    let kept = |snapshot: &mut Snapshot<'_>| {
        let kept = "SELECT json FROM esker_damaged_events";
        Ok::<Vec<u8>, Error>(snapshot.connection().query_one(kept, [], |row| row.get(0))?)
    };
    assert_eq!(
        shared.database.read(Duration::MAX, kept).await.unwrap(),
        note(2).json()[1..]
    );
}

/// A process that only ever inserts within its own writes fills the tag index too.
#[tokio::test]
async fn tag_rows_are_written_without_a_reader() {
    let shared = Shared::open(0);
    let began = Instant::now();
    for time in 0.. {
        let events = shared.events.clone();
        let insert = move |savepoint: &mut Savepoint<'_>| events.insert_in(savepoint, &[note(time)]);
        shared.database.write(insert).await.unwrap();
        let count = |snapshot: &mut Snapshot<'_>| {
            let count = "SELECT count(*) FROM esker_tag_blocks";
            Ok::<i64, Error>(snapshot.connection().query_row(count, [], |row| row.get(0))?)
        };
        if shared.database.read(Duration::MAX, count).await.unwrap() > 0 {
            return;
        }
        assert!(began.elapsed() < Duration::from_secs(20), "{time} events, no row");
    }
}

#[tokio::test]
async fn store_l03_a_position_commits_with_the_callers_write_or_not_at_all() {
    let shared = Shared::open(0);
    shared.events.insert(note(1)).await;
    let log = shared.events.log();
    let end = log.end().await.unwrap();
    for commits in [false, true] {
        let work = move |savepoint: &mut Savepoint<'_>| -> Result<(), Failure> {
            SqliteStore::save_position_in(savepoint, "bot", end)?;
            if commits {
                Ok(())
            } else {
                Err("the work failed".into())
            }
        };
        assert_eq!(shared.database.write(work).await.is_ok(), commits);
        assert_eq!(
            log.position_of("bot".into()).await.unwrap(),
            commits.then_some(end)
        );
    }
}
