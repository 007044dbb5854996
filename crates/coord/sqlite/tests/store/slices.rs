//! Bulk operations on SQLite: their transactions, their pauses, and failures in their middle.

use std::{
    error::Error as _,
    time::{Duration, Instant},
};

use esker_coord_runtime::{Clock, NewJob, Repeat, Start};
use esker_coord_sqlite::{Error, Settings, SqliteTransaction, rusqlite::Connection};
use esker_db_sqlite::write_alone;

use crate::support::{Fixture, engine};

const DEAD: &str = "SELECT count(*) FROM esker_dead_jobs";

async fn with_expired(job: NewJob, count: usize) -> Fixture {
    let clock = Clock::manual(1000);
    let fx = Fixture::with(Settings {
        clock: clock.clone(),
        ..Settings::default()
    });
    fx.queue()
        .enqueue_batch(vec![job.expires_in(Duration::from_secs(1)); count])
        .await
        .unwrap();
    clock.advance(1);
    fx
}

/// Makes the death of a job fail, until the trigger `refuse` is dropped.
fn refuse_death(fx: &Fixture, id: i64) -> Connection {
    let conn = Connection::open(fx.folder.path().join("coord.db")).unwrap();
    let trigger = format!(
        "CREATE TRIGGER refuse AFTER INSERT ON esker_dead_jobs WHEN NEW.id = {id} \
         BEGIN SELECT RAISE(ABORT, 'refused'); END"
    );
    conn.execute_batch(&trigger).unwrap();
    conn
}

#[tokio::test]
async fn cx_16_a_failed_slice_is_undone_and_can_be_repeated() {
    let fx = with_expired("x".into(), 253).await;
    let conn = refuse_death(&fx, 253);

    let mut sweep = fx.queue().sweep_in_slices().await.unwrap();
    assert!(sweep.finish().await.is_err());
    assert_eq!(
        (sweep.changed(), sweep.remaining(), fx.ask(DEAD)),
        (250, Some(3), 250)
    );

    conn.execute_batch("DROP TRIGGER refuse").unwrap();
    assert_eq!((sweep.finish().await.unwrap(), fx.ask(DEAD)), (253, 253));
}

#[tokio::test]
async fn cx_17_keys_make_slices_smaller() {
    let job = || NewJob::new("x");
    for (keyed, expected) in [
        (job().serial("k", 1), 50),
        (job().serial("k", 200), 25),
        (job().tenant("t", 1000), 10),
    ] {
        let fx = with_expired(keyed, 51).await;
        let mut sweep = fx.queue().sweep_in_slices().await.unwrap();
        assert!(sweep.next_slice().await.unwrap());
        assert_eq!(sweep.changed(), expected);

        fx.queue().sweep_expired().await.unwrap();
        let mut redrive = fx.queue().redrive_in_slices().await.unwrap();
        assert!(redrive.next_slice().await.unwrap());
        assert_eq!(redrive.changed(), expected);
    }
}

#[tokio::test]
async fn cx_17_a_unique_key_counts_in_a_sweep_and_no_key_counts_in_a_purge() {
    let fx = with_expired("x".into(), 0).await;
    let keyed = |key: u8| NewJob::new("x").unique(key.to_string(), Repeat::Skip);
    let expired = (0..51).map(|key| keyed(key).start(Start::At(0)).expires_in(Duration::from_secs(1)));
    fx.queue().enqueue_batch(expired).await.unwrap();

    let mut sweep = fx.queue().sweep_in_slices().await.unwrap();
    assert!(sweep.next_slice().await.unwrap());
    assert_eq!(sweep.changed(), 50);
    sweep.finish().await.unwrap();

    let mut purge = fx.queue().purge_in_slices().await.unwrap();
    assert!(purge.next_slice().await.unwrap());
    assert_eq!(purge.changed(), 51);
}

#[tokio::test]
async fn cx_07_the_source_of_an_error_is_the_engines_and_contains_the_drivers() {
    let fx = with_expired("x".into(), 1).await;
    refuse_death(&fx, 1);

    let error = fx.queue().sweep_expired().await.unwrap_err();
    let source = error.source().unwrap().downcast_ref();
    assert!(
        matches!(source, Some(Error::Database(esker_db_sqlite::Error::Sqlite(_)))),
        "{error:?}"
    );
}

#[tokio::test]
async fn cx_17_a_pause_follows_a_burst() {
    let fx = with_expired("x".into(), 251).await;
    let mut sweep = fx.queue().sweep_in_slices().await.unwrap();
    assert!(sweep.next_slice().await.unwrap());

    // Both times are lower bounds, which no load can break.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let began = Instant::now();
    assert!(sweep.next_slice().await.unwrap());
    assert!(began.elapsed() >= Duration::from_millis(120));
}

#[tokio::test]
async fn cx_18_a_failed_sweep_changes_nothing_and_spares_other_writes() {
    let fx = with_expired("x".into(), 3).await;
    let jobs = fx.queue();
    refuse_death(&fx, 3);

    // The calls wait behind the transaction, so they could share a commit.
    let held = fx.store.begin().await.unwrap();
    let (before, swept, after, ()) = tokio::join!(
        jobs.enqueue("x"),
        jobs.sweep_expired(),
        jobs.enqueue("x"),
        async { drop(held) }
    );
    assert!(before.is_ok() && after.is_ok());
    assert!(swept.unwrap_err().report().contains("refused"));
    assert_eq!((fx.ask(DEAD), fx.ask("SELECT count(*) FROM esker_jobs")), (0, 5));
}

#[tokio::test]
async fn cx_18_a_bulk_call_has_its_own_transaction_and_no_savepoint() {
    let fx = with_expired("x".into(), 3).await;
    let jobs = fx.queue();
    let held = fx.store.begin().await.unwrap();
    let commits = fx.stats().commits;
    let release = async {
        drop(held);
        Ok(())
    };
    tokio::try_join!(
        jobs.sweep_expired(),
        jobs.enqueue("x"),
        jobs.redrive_all(),
        jobs.enqueue("x"),
        jobs.purge_dead(),
        jobs.enqueue("x"),
        jobs.cancel_with_children(4),
        release
    )
    .unwrap();
    assert_eq!(fx.stats().commits, commits + 7);

    let has_savepoint = write_alone(engine(&fx.store).database(), |tx| {
        Ok::<_, Error>(tx.connection().execute_batch("ROLLBACK TO esker").is_ok())
    });
    assert!(!has_savepoint.await.unwrap());
}

#[tokio::test]
async fn cx_18_a_batch_with_over_100_unique_keys_has_its_own_transaction() {
    for (keys, commits) in [(100, 1), (101, 3)] {
        let fx = Fixture::new();
        let jobs = fx.queue();
        let batch = (0..keys).map(|key| NewJob::new("x").unique(key.to_string(), Repeat::Replace));
        let held = fx.store.begin().await.unwrap();
        let before = fx.stats().commits;
        let release = async {
            drop(held);
            Ok(())
        };
        tokio::try_join!(
            jobs.enqueue("x"),
            jobs.enqueue_batch(batch),
            jobs.enqueue("x"),
            release
        )
        .unwrap();
        assert_eq!(fx.stats().commits, before + commits, "{keys} keys");
    }
}

#[tokio::test]
async fn cx_18_an_acknowledgement_of_over_1_000_jobs_has_its_own_transaction() {
    for (count, commits) in [(1000, 1), (1001, 3)] {
        let fx = Fixture::new();
        let jobs = fx.queue();
        jobs.enqueue_batch(vec!["x"; count]).await.unwrap();
        let claimed = jobs.claim_batch("worker", 2000).await.unwrap();
        let held = fx.store.begin().await.unwrap();
        let before = fx.stats().commits;
        let release = async {
            drop(held);
            Ok(())
        };
        let (_, acked, ..) = tokio::try_join!(
            jobs.enqueue("x"),
            jobs.ack_batch(&claimed),
            jobs.enqueue("x"),
            release
        )
        .unwrap();
        assert_eq!(acked, count);
        assert_eq!(fx.stats().commits, before + commits, "{count} jobs");
    }
}

#[tokio::test]
async fn cx_18_only_a_batch_with_over_100_unique_keys_takes_its_transaction_along_when_it_fails() {
    for (keys, is_committed) in [(100, true), (101, false)] {
        let fx = Fixture::new();
        let mut transaction = fx.store.begin().await.unwrap();
        let refuse = "CREATE TRIGGER refuse AFTER INSERT ON esker_jobs WHEN NEW.id = 50 \
            BEGIN SELECT RAISE(ABORT, 'refused'); END";
        let held = SqliteTransaction::of(&mut transaction).unwrap();
        held.run(move |tx| Ok::<_, Error>(tx.connection().execute_batch(refuse)?))
            .await
            .unwrap();
        transaction.enqueue("q", "earlier").await.unwrap();

        let batch = (0..keys).map(|key| NewJob::new("x").unique(key.to_string(), Repeat::Replace));
        assert!(transaction.enqueue_batch("q", batch).await.is_err());
        assert_eq!(transaction.commit().await.is_ok(), is_committed, "{keys} keys");
        assert_eq!(fx.ask("SELECT count(*) FROM esker_jobs"), i64::from(is_committed));
    }
}
