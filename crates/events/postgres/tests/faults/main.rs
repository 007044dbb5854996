//! Faults of the database.

#![allow(clippy::unwrap_used)]

mod round_trips;

use std::{sync::Arc, time::Duration};

use esker_db_postgres::answer_timeout;
use esker_events_api::{Error, EventStore, Options, Outcome, quarantine::Destination};
use esker_events_postgres::{DatabaseOptions, PostgresStore};
use esker_events_suite::world::{Log, Seen};
use esker_nostr::{Event, EventFields, Filter, Keys};
use esker_testing::{
    poll_while,
    postgres::Database,
    wire::{UploadFault, Wire},
};
use tokio::time::sleep;

fn event(kind: u16, at: i64, tags: &[Vec<String>]) -> Arc<Event> {
    Arc::new(Keys::from_seed(1).sign(kind, at, tags, ""))
}

async fn open(database: &Database) -> Arc<dyn EventStore> {
    let url = database.url();
    let store = PostgresStore::open(&url, Options::default(), DatabaseOptions::default());
    Arc::new(store.await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w08_an_event_that_the_database_refuses_does_not_affect_the_others() {
    let database = Database::new();
    let store = open(&database).await;
    let log = Log::of(&store);
    let client = database.client().await;
    // The event itself is written before its tag is refused.
    let refuse = "ALTER TABLE esker.event_tags ADD CHECK (kind <> 7)";
    client.batch_execute(refuse).await.unwrap();
    let tag = || vec!["t".to_owned(), "x".to_owned()];
    let note = event(1, 1, &[tag()]);
    let refused = event(7, 2, &[tag()]);
    let other = event(1, 3, &[]);
    let delete = event(5, 4, &[vec!["e".to_owned(), note.id().to_string()]]);
    let batch = [&note, &refused, &note, &other, &delete].map(Arc::clone);
    let outcomes = store.insert_batch(batch.to_vec()).await;
    assert!(
        matches!(
            outcomes[..],
            [
                Outcome::Stored,
                Outcome::Failed(_),
                Outcome::Duplicate,
                Outcome::Stored,
                Outcome::Stored
            ]
        ),
        "{outcomes:?}"
    );
    let left = store.query(Arc::from([Filter::default()])).await.unwrap();
    assert_eq!(left, [delete.json().clone(), other.json().clone()]);
    let seen = log.wait(4);
    let ids: Vec<_> = seen
        .iter()
        .map(|seen| match seen {
            Seen::Accepted(id, Some(_)) => (*id, true),
            Seen::Accepted(id, None) | Seen::Removed(id) => (*id, false),
        })
        .collect();
    assert_eq!(
        ids,
        [
            (note.id(), true),
            (other.id(), true),
            (note.id(), false),
            (delete.id(), true)
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w09_after_lost_connections_the_store_goes_on() {
    let database = Database::new();
    let store = open(&database).await;
    let log = Log::of(&store);
    let mut stored = 0;
    for at in 0..40 {
        let note = event(1, at, &[]);
        if at % 10 == 5 {
            let (outcome, ()) = tokio::join!(store.insert(note.clone()), database.cut_connections());
            assert!(
                matches!(outcome, Outcome::Stored | Outcome::Failed(_)),
                "{outcome:?}"
            );
        }
        // A retry tells whether the first try was committed.
        let mut outcome = store.insert(note.clone()).await;
        while let Outcome::Failed(_) = outcome {
            outcome = store.insert(note.clone()).await;
        }
        assert!(
            matches!(outcome, Outcome::Stored | Outcome::Duplicate),
            "{outcome:?}"
        );
        stored += 1;
    }
    // Observers also hear of an event whose commit got no answer.
    let seen = log.wait(stored);
    assert_eq!(seen.len(), stored);
    assert_eq!(store.count(Arc::from([Filter::default()])).await.unwrap(), 40);
}

const NEVER: Duration = Duration::from_hours(1);

const MOMENT: Duration = Duration::from_millis(10);

/// Opens a store behind a proxy. It sends nothing by itself, and its only limit within a test is `silence_timeout`.
async fn open_behind(url: &str, database: &Database, silence_timeout: &str) -> PostgresStore {
    let options = DatabaseOptions {
        listener_url: Some(database.url()),
        operation_timeout: NEVER,
        idle_transaction: NEVER,
        safety_interval: NEVER,
        heartbeat: NEVER,
        ..DatabaseOptions::default()
    };
    let url = format!("{url}?silence_timeout={silence_timeout}");
    let store = PostgresStore::open(&url, Options::default(), options)
        .await
        .unwrap();
    poll_while!(!store.database().stats().indexes_ready, sleep(MOMENT).await);
    store
}

fn article(at: i64, bytes: usize) -> Arc<Event> {
    Arc::new(Keys::from_seed(2).sign(30_023, at, &[vec!["d", "x"]], &"x".repeat(bytes)))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w17_a_relay_that_freezes_with_the_lock_does_not_stop_the_others() {
    let database = Database::new();
    let other = open(&database).await;
    let client = database.client().await;
    let watcher = database.client().await;
    let waiting =
        "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";

    // The second old version is an answer that the sockets' buffers cannot hold. Only Linux ends that wait.
    let large = cfg!(target_os = "linux").then_some((10, 12 << 20));
    for (at, bytes) in [(1, 10)].into_iter().chain(large) {
        assert_eq!(other.insert(article(at, bytes)).await, Outcome::Stored);
        let wire = Wire::to(&database.url());
        let frozen = open_behind(wire.url(), &database, "300ms").await;

        client
            .batch_execute("BEGIN; SELECT FROM esker.event_log FOR UPDATE")
            .await
            .unwrap();
        let _inserting = tokio::spawn(async move { frozen.insert(article(at + 1, 10)).await });
        poll_while!(
            watcher.query(waiting, &[]).await.unwrap().is_empty(),
            sleep(MOMENT).await
        );
        wire.freeze();
        client.batch_execute("ROLLBACK").await.unwrap();

        assert_eq!(other.insert(event(1, at, &[])).await, Outcome::Stored);
        assert_eq!(
            other.contains(vec![article(at + 1, 10).id()]).await.unwrap(),
            [false]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w17_a_writer_whose_upload_is_too_slow_repeats_it_and_succeeds() {
    let database = Database::new();
    let wire = Wire::to(&database.url());
    let store = open_behind(wire.url(), &database, "300ms").await;
    wire.interrupt_uploads(100_000, UploadFault::Pause(Duration::from_millis(700)));
    wire.take_round_trips();

    assert_eq!(store.insert(article(1, 300_000)).await, Outcome::Stored);
    let attempts = wire.take_round_trips().concat().matches("BEGIN").count();
    assert!(attempts >= 2, "the first attempt must fail");

    store.insert_together(vec![article(2, 300_000)]).await.unwrap();
    let quarantine = store.quarantine().unwrap();
    quarantine.put(1, vec![article(3, 300_000)]).await.unwrap();
    assert_eq!(
        store.query(Arc::from([Filter::default()])).await.unwrap(),
        [article(2, 300_000).json().clone()]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w17_a_slow_move_into_or_out_of_the_quarantine_is_repeated_once_with_longer_limits() {
    // This ends each short transaction as the server ends a slow one, and others while the table `stuck` has a row.
    const END_SLOW_WRITES: &str = "
        CREATE SEQUENCE repeats;
        CREATE TABLE stuck ();
        CREATE FUNCTION end_slow_write() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF current_setting('idle_in_transaction_session_timeout') <> '300ms' THEN
                PERFORM nextval('repeats');
                IF NOT EXISTS (SELECT FROM stuck) THEN RETURN NULL; END IF;
            END IF;
            PERFORM pg_sleep(0.3);
            PERFORM pg_terminate_backend(pg_backend_pid());
            RETURN NULL;
        END $$;
        CREATE TRIGGER slow BEFORE INSERT OR DELETE ON esker.event_quarantine EXECUTE FUNCTION end_slow_write()";
    let database = Database::new();
    let wire = Wire::to(&database.url());
    let store = open_behind(wire.url(), &database, "300ms").await;
    let quarantine = store.quarantine().unwrap();
    let note = event(1, 1, &[]);
    store.insert(Arc::clone(&note)).await;
    let client = database.client().await;
    client.batch_execute(END_SLOW_WRITES).await.unwrap();

    assert_eq!(quarantine.hold(1, vec![note.id()]).await.unwrap(), 1);
    assert_eq!(
        quarantine
            .release(vec![note.id()], Destination::Store)
            .await
            .unwrap(),
        1
    );

    client
        .batch_execute("INSERT INTO stuck DEFAULT VALUES")
        .await
        .unwrap();
    assert!(quarantine.hold(1, vec![note.id()]).await.is_err());
    assert_eq!(store.contains(vec![note.id()]).await.unwrap(), [true]);

    let repeats = client.query_one("SELECT last_value FROM repeats", &[]).await;
    assert_eq!(repeats.unwrap().get::<_, i64>(0), 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w18_a_store_stays_writable_while_it_is_idle_or_waits_for_the_caller_of_a_turn() {
    const LONGER_THAN_LIMIT: Duration = Duration::from_millis(3_100);
    let database = Database::new();
    let wire = Wire::to(&database.url());
    // The limit also applies between `begin_turn` and `hold_longer`, so it must be long enough for a busy machine.
    let store = open_behind(wire.url(), &database, "3s").await;

    sleep(LONGER_THAN_LIMIT).await;
    store.check_writable().await.unwrap();

    let (mut turn, mut transaction) = store.begin_turn().await.unwrap();
    turn.hold_longer(Some(&mut *transaction));
    sleep(LONGER_THAN_LIMIT).await;
    store.check_writable().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w18_a_store_is_not_writable_while_its_write_waits_on_a_silent_connection() {
    let database = Database::new();
    let wire = Wire::to(&database.url());
    let store = Arc::new(open_behind(wire.url(), &database, "300ms").await);

    // The mark of another handle's turn says nothing about this one.
    let other = database.client().await;
    other
        .batch_execute("SELECT pg_advisory_lock_shared(7)")
        .await
        .unwrap();

    // Only the connection of this upload freezes.
    wire.interrupt_uploads(100_000, UploadFault::Freeze);
    let writer = Arc::clone(&store);
    let inserting = tokio::spawn(async move { writer.insert(article(1, 300_000)).await });
    poll_while!(store.check_writable().await.is_ok(), sleep(MOMENT).await);
    assert!(!inserting.is_finished());
    assert_eq!(store.count(Arc::from([Filter::default()])).await.unwrap(), 0);

    wire.interrupt_uploads(usize::MAX, UploadFault::Freeze);
    wire.cut();
    wire.mend();
    inserting.await.unwrap();
    poll_while!(store.check_writable().await.is_err(), sleep(MOMENT).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w18_a_store_stays_writable_while_its_write_waits_for_another_writer() {
    let database = Database::new();
    let wire = Wire::to(&database.url());
    let store = Arc::new(open_behind(wire.url(), &database, "300ms").await);
    let other = database.client().await;
    let watcher = database.client().await;
    let has_waited = "SELECT FROM pg_stat_activity WHERE datname = current_database() \
        AND wait_event_type = 'Lock' AND xact_start < now() - interval '400ms'";

    let lock = "BEGIN; SELECT FROM esker.event_log FOR UPDATE";
    other.batch_execute(lock).await.unwrap();
    let writer = Arc::clone(&store);
    let inserting = tokio::spawn(async move { writer.insert(article(1, 10)).await });
    poll_while!(
        watcher.query(has_waited, &[]).await.unwrap().is_empty(),
        sleep(MOMENT).await
    );
    store.check_writable().await.unwrap();

    other.batch_execute("ROLLBACK").await.unwrap();
    inserting.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_66_a_store_replaces_connections_that_have_gone_silent() {
    let database = Database::new();
    let wire = Wire::to(&database.url());
    let store = open_behind(wire.url(), &database, "300ms").await;
    let note = event(1, 1, &[]);
    store.insert(Arc::clone(&note)).await;

    let silence_several_connections = async || {
        let first = store.database().begin().await;
        let second = store.database().begin().await;
        for transaction in [first, second] {
            transaction.unwrap().rollback().await.unwrap();
        }
        wire.stall();
        wire.mend();
    };
    silence_several_connections().await;
    assert_eq!(store.contains(vec![note.id()]).await.unwrap(), [true]);
    assert_eq!(store.insert(event(1, 2, &[])).await, Outcome::Stored);

    let by_id: Arc<[Filter]> = Arc::from([Filter::default().ids([note.id()])]);
    // The first query begins to follow the log, and the second fills the caches.
    for _ in 0..2 {
        store.query(Arc::clone(&by_id)).await.unwrap();
    }
    silence_several_connections().await;
    assert_eq!(store.query(by_id).await.unwrap(), [note.json().clone()]);

    silence_several_connections().await;
    assert_eq!(store.log().end().await.unwrap().offset(), 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_66_a_read_that_began_in_an_outage_succeeds_after_it() {
    let database = Database::new();
    let wire = Wire::to(&database.url());
    let store = open_behind(wire.url(), &database, "100ms").await;

    wire.stall();
    let looking = tokio::spawn(async move { store.contains(vec![event(1, 1, &[]).id()]).await });
    poll_while!(wire.made_while_stalled() < 3, sleep(MOMENT).await);
    wire.mend();
    assert_eq!(looking.await.unwrap().unwrap(), [false]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_66_a_look_for_duplicates_that_is_only_slow_succeeds() {
    let database = Database::new();
    let wire = Wire::to(&database.url());
    let store = open_behind(wire.url(), &database, "100ms").await;
    let other = database.client().await;
    let watcher = database.client().await;
    let has_waited = "SELECT FROM pg_stat_activity WHERE datname = current_database() \
        AND wait_event_type = 'Lock' AND query_start < now() - interval '400ms'";

    other.batch_execute("BEGIN; LOCK esker.events").await.unwrap();
    let looking = tokio::spawn(async move { store.contains(vec![event(1, 1, &[]).id()]).await });
    poll_while!(
        !looking.is_finished() && watcher.query(has_waited, &[]).await.unwrap().is_empty(),
        sleep(MOMENT).await
    );
    other.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(looking.await.unwrap().unwrap(), [false]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_k05_a_count_that_times_out_is_over_its_budget_only_if_the_server_answers() {
    let database = Database::new();
    let open_at = async |url: &str| {
        let options = Options {
            query_budget: Duration::from_millis(50),
            ..Options::default()
        };
        PostgresStore::open(url, options, DatabaseOptions::default())
            .await
            .unwrap()
    };

    // The first count comes from the sums, and the second from a scan.
    for filter in [
        Filter::default().kinds([1]),
        Filter::default().authors([Keys::from_seed(1).public()]),
    ] {
        let wire = Wire::to(&database.url());
        let store = open_at(&format!("{}?silence_timeout=100ms", wire.url())).await;
        wire.stall();
        let counted = store.count([filter.clone()].into()).await;
        assert!(matches!(counted, Err(Error::Engine(_))), "{filter}: {counted:?}");
        drop(wire);

        let store = open_at(&database.url()).await;
        let other = database.client().await;
        other
            .batch_execute("BEGIN; LOCK esker.events, esker.event_kinds")
            .await
            .unwrap();
        let counted = store.count([filter.clone()].into()).await;
        assert!(
            matches!(counted, Err(Error::OverBudget { .. })),
            "{filter}: {counted:?}"
        );
        other.batch_execute("ROLLBACK").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn store_l09_only_a_process_that_has_seen_lost_events_warns() {
    let database = Database::new();
    let client = database.client().await;
    let (log, _collecting) = esker_testing::log::Log::of_thread();
    let store = open(&database).await;
    let counts = || ["offsets jump ahead", "are lost"].map(|text| log.text().matches(text).count());
    assert_eq!(store.insert(event(1, 1, &[])).await, Outcome::Stored);

    client.batch_execute("SELECT esker.rewind()").await.unwrap();
    assert_eq!(store.insert(event(1, 2, &[])).await, Outcome::Stored);
    assert_eq!(counts(), [1, 0]);
    assert!(!log.text().contains("WARN"), "{}", log.text());

    // Another process, which has not seen the lost event, lets the offsets jump.
    assert_eq!(store.insert(event(1, 3, &[])).await, Outcome::Stored);
    let lose = "DELETE FROM esker.events WHERE seq = (SELECT last_offset FROM esker.event_log); \
        UPDATE esker.event_log SET last_offset = last_offset - 1; SELECT esker.rewind()";
    client.batch_execute(lose).await.unwrap();
    let _other = open(&database).await;
    assert_eq!(store.insert(event(1, 4, &[])).await, Outcome::Stored);
    store.close().await;
    assert_eq!(counts(), [2, 1]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn relay_210_the_limit_for_a_trial_commit_is_three_seconds_or_the_silence_timeout_if_that_is_shorter() {
    let database = Database::new();
    for (parameters, millis) in [
        ("", 3_000),
        ("?silence_timeout=2s", 2_000),
        ("?silence_timeout=4s", 3_000),
    ] {
        let url = database.url() + parameters;
        let store = PostgresStore::open(&url, Options::default(), DatabaseOptions::default());
        assert_eq!(
            answer_timeout(store.await.unwrap().database()).as_millis(),
            millis
        );
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn store_l09_a_process_that_only_reads_warns_once_too() {
    let lose = "DELETE FROM esker.events; UPDATE esker.event_log SET last_offset = 0";
    let options = || DatabaseOptions {
        safety_interval: NEVER,
        heartbeat: NEVER,
        probe_timeout: NEVER,
        ..DatabaseOptions::default()
    };

    // The loss is found when the process follows the log, or through the position of one of its readers.
    for has_position in [false, true] {
        let database = Database::new();
        let (log, _collecting) = esker_testing::log::Log::of_thread();
        let warnings = || {
            log.text()
                .lines()
                .filter(|line| line.contains("WARN") && line.contains("are lost"))
                .count()
        };
        let store = PostgresStore::open(&database.url(), Options::default(), options())
            .await
            .unwrap();
        store.insert(event(1, 1, &[])).await;
        let seen = store.log().end().await.unwrap();
        database.client().await.batch_execute(lose).await.unwrap();

        if has_position {
            store.log().resume_after(seen).await.unwrap();
            assert_eq!(warnings(), 1);
        }
        // Closing follows the log to its end.
        store.close().await;
        assert_eq!(warnings(), 1, "{}", log.text());
    }
}
