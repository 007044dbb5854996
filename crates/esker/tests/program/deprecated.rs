//! Code that was written against an older release compiles, and does what it did (REL-01).
#![expect(deprecated, reason = "these are the tests of the deprecated forms")]

use std::{sync::Arc, time::Duration};

use esker_coord::{
    Clock, EnqueueOptions, Job, Name, NewEvent, Payload, QueueOptions, Store,
    engine::{self, Channel, channels},
    postgres::PostgresEngine,
    sqlite::{self, SqliteEngine},
};
use esker_events::{EventFields as _, Filter, api};
use esker_testing::postgres::Database;

use crate::support::{Folder, note};

const NOW: i64 = 1000;

/// `delay` overrides `run_at`.
const OPTIONS: EnqueueOptions = EnqueueOptions {
    delay: Some(10),
    run_at: Some(5),
    priority: 3,
    max_attempts: Some(9),
    expires: Some(20),
};

fn open(folder: &Folder) -> (Store, SqliteEngine) {
    let settings = sqlite::Settings {
        clock: sqlite::Clock::manual(NOW),
        ..sqlite::Settings::default()
    };
    let engine = SqliteEngine::open(&folder.path("old.db"), settings).unwrap();
    (Store::new(engine.clone()), engine)
}

fn options_of(job: &Job) -> (i64, i64, i64, Option<i64>) {
    (job.run_at, job.priority, job.options.max_attempts, job.expires_at)
}

#[tokio::test]
async fn rel_01_every_way_to_enqueue_takes_enqueue_options() {
    let folder = Folder::new();
    let (store, engine) = open(&folder);
    let (queue, outbox) = (
        store.queue("q", QueueOptions::default()).unwrap(),
        store.outbox("o").unwrap(),
    );
    let batch = || vec![(Payload::from("job"), OPTIONS)];

    let mut jobs = vec![queue.enqueue_with("job", OPTIONS).await.unwrap()];
    jobs.extend(queue.enqueue_batch(batch()).await.unwrap());
    let mut deliveries = vec![outbox.enqueue_with("job", OPTIONS).await.unwrap()];
    jobs.push(
        engine
            .write(|effects| effects.enqueue_with("q", "job", OPTIONS))
            .await
            .unwrap(),
    );
    let mut transaction = store.begin().await.unwrap();
    jobs.push(transaction.enqueue_with("q", "job", OPTIONS).await.unwrap());
    jobs.extend(transaction.enqueue_batch("q", batch()).await.unwrap());
    jobs.push(
        queue
            .enqueue_in_with(&mut transaction, "job", OPTIONS)
            .await
            .unwrap(),
    );
    jobs.extend(queue.enqueue_batch_in(&mut transaction, batch()).await.unwrap());
    deliveries.push(
        outbox
            .enqueue_in_with(&mut transaction, "job", OPTIONS)
            .await
            .unwrap(),
    );
    transaction.commit().await.unwrap();

    assert_eq!(jobs.len(), 7);
    for (queue, ids) in [(&queue, jobs), (outbox.queue(), deliveries)] {
        for id in ids {
            let job = queue.get_job(id).await.unwrap().unwrap();
            assert_eq!(
                (options_of(&job), job.payload),
                ((NOW + 10, 3, 9, Some(NOW + 30)), "job".into())
            );
        }
    }
    for run_at in [None, Some(5)] {
        let options = EnqueueOptions {
            run_at,
            ..EnqueueOptions::default()
        };
        let id = queue.enqueue_with("job", options).await.unwrap();
        let job = queue.get_job(id).await.unwrap().unwrap();
        assert_eq!(options_of(&job), (run_at.unwrap_or(NOW), 0, 3, None));
    }
}

#[tokio::test]
async fn rel_01_own_statements_on_sqlite_run_through_sql() {
    let folder = Folder::new();
    let (store, engine) = open(&folder);
    let mut woken = store.listen("placed").await.unwrap();
    let written = engine.write(|effects| {
        let transaction: &mut sqlite::Transaction<'_> = effects.transaction();
        transaction
            .sql()
            .execute_batch("CREATE TABLE own AS SELECT 7")
            .map_err(sqlite::Error::from)?;
        transaction.wake(&Channel::notify(&Name::new("placed")?));
        let events = [NewEvent::new("one")];
        effects.publish_batch("s", &events[..])?;
        effects.publish_with_key("s", Some("key"), "two")
    });
    assert_eq!(written.await.unwrap(), 2);
    assert!(woken.try_recv().unwrap().is_some());
    let second = store.stream("s").unwrap().read_since(1, 1).await.unwrap();
    assert_eq!(second[0].key.as_deref(), Some("key"));
    let read = engine.database().read(Duration::from_mins(1), |snapshot| {
        let number = snapshot
            .sql()
            .query_row("SELECT * FROM own", [], |row| row.get::<_, i64>(0));
        number.map_err(esker_db_sqlite::Error::from)
    });
    assert_eq!(read.await.unwrap(), 7);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rel_01_the_engine_on_postgres_has_the_figures_of_its_handle() {
    let server = Database::new();
    let store = esker_coord::open(&server.url()).await.unwrap();
    store.notify("channel", "").await.unwrap();
    let engine = store.engine::<PostgresEngine>().unwrap();
    assert!(engine.stats().statements > 0);
    assert_eq!(engine.number(), engine.database().origin());
    let _: esker_coord::postgres::WakeMode = engine.wake_mode();
    let failed = server
        .client()
        .await
        .batch_execute("SELECT 1 / 0")
        .await
        .unwrap_err();
    assert_eq!(
        esker_coord::postgres::Error::from(failed).code().unwrap().code(),
        "22012"
    );
}

#[tokio::test]
async fn rel_01_the_rules_for_engines_have_their_old_names() {
    let folder = Folder::new();
    let queue = open(&folder).0.queue("q", QueueOptions::default()).unwrap();
    let id = queue.enqueue_with("job", OPTIONS).await.unwrap();
    let job = queue.get_job(id).await.unwrap().unwrap();
    let expired = engine::Settlement::Dead(esker_coord::last_error::EXPIRED);
    assert_eq!(
        [NOW, NOW + 30].map(|now| engine::settles(&job, now, false)),
        [engine::Settlement::Live, expired]
    );
    assert_eq!(engine::claim_order(&job), (std::cmp::Reverse(3), NOW + 10, id));
    assert!(!engine::has_lapsed(&job, NOW));
    assert_eq!(engine::spent_error(None, Some("before".into())), "before");
    assert_eq!(
        (engine::extent(-1), engine::MOST_REPLAYED, engine::MOST_SETTLED),
        (0, 64, 1000)
    );
    assert_eq!(engine::Cursor::After(1), engine::ReadFrom::After(1));
    assert_eq!(engine::NextTime::seen(5, 2).wait, Duration::from_secs(3));

    let schedule = engine::NewSchedule {
        name: Name::new("n").unwrap(),
        spec: engine::Spec::every(60).unwrap(),
        queue: Name::new("q").unwrap(),
        job: engine::CheckedJob::new("job", QueueOptions::default()).unwrap(),
    };
    let first: engine::NewJob = schedule.job_at(60);
    assert_eq!(
        (first.start, schedule.spec.seconds()),
        (engine::Start::At(60), 60)
    );
    let (mut room, mut taken) = (engine::FiringRoom::default(), 0);
    while room.is_left() {
        room.take(&schedule, &schedule.spec.catch_up(60, 60));
        taken += 1;
    }
    assert_eq!(taken, 1024);
}

#[test]
fn rel_01_channels_clocks_and_counters_have_their_old_names() {
    let name = Name::new("orders").unwrap();
    assert_eq!(Channel::notify(&name), channels::notify(&name));
    assert_eq!(Channel::stream(&name), channels::stream(&name));
    assert_eq!(Channel::queue(&name), channels::queue(&name));
    assert_eq!(Channel::released(&name), None);
    assert_eq!(
        Channel::released(&"__alkstore_scheduler"),
        Some(channels::schedules())
    );

    let hub = engine::WakeHub::new();
    let _listener = hub.listen(Channel::of_text("orders"));
    assert!(hub.is_heard(&channels::notify(&name)) && !hub.is_heard(&Channel::schedules()));
    let clock = Clock::manual(NOW);
    clock.tick();
    assert_eq!([clock.now(), clock.now()], [NOW, NOW + 1]);
    let counter = esker_relay::Counter::default();
    counter.add(2);
    assert_eq!(counter.load(std::sync::atomic::Ordering::Relaxed), 2);
}

#[tokio::test]
async fn rel_01_the_event_store_has_its_old_functions() {
    let memory = Arc::new(esker_events_memory::MemoryStore::open(api::Options::default()));
    let store = esker_events::with_search(memory, None, Duration::from_mins(1), false)
        .await
        .unwrap();
    let [gone, kept] = ["gone", "kept"].map(|content| Arc::new(note(1, NOW, content)));
    store
        .insert_batch(vec![Arc::clone(&gone), Arc::clone(&kept)])
        .await;
    assert!(store.has_search() && store.delete_id(gone.id()).await.unwrap());
    assert!(!store.delete_id(gone.id()).await.unwrap());
    assert_eq!(
        store.contains(vec![gone.id(), kept.id()]).await.unwrap(),
        [false, true]
    );

    let query = api::Query::new([Filter::default(), Filter::default().limit(0)]);
    assert!(query.is_open(0) && !query.is_open(1));
    assert!(api::search::constrains("word") && !api::search::constrains("include:spam"));
    assert_eq!(esker_nostr::hex::decode_to_vec(b"00ff"), Some(vec![0, 255]));
    assert_eq!(esker_nostr::hex::decode_to_vec(b"00f"), None);
    assert_eq!(esker_nostr::filter::MAX_TAG_CONDITIONS, 64);
}
