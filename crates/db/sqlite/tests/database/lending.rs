//! Writes on the caller's own thread.

use std::{fs, thread};

use esker_db_api::allow_blocking;
use esker_db_sqlite::{Database, Error, Options, rusqlite::Connection, with_suffix};

use crate::support::{Fixture, MINUTE, note, poll, started};

/// Enough lone writes for the writer to be idle at one of them, even on a busy machine.
const MANY_WRITES: usize = 10_000;

/// Stores a note that fills a page. Returns `true` if that has happened on this thread.
async fn write(db: &Database, may_block: bool) -> Result<bool, Error> {
    let caller = thread::current().id();
    let writing = db.write(move |tx| {
        tx.connection()
            .execute("INSERT INTO note (body) VALUES (zeroblob(4000))", [])?;
        Ok(thread::current().id() == caller)
    });
    allow_blocking(|| may_block, writing).await
}

async fn write_until_lent(db: &Database) {
    for _ in 0..MANY_WRITES {
        if write(db, true).await.unwrap() {
            return;
        }
    }
    panic!("the writer was never lent");
}

#[tokio::test]
async fn db_80_only_a_caller_that_may_block_writes_on_its_thread_and_that_is_flushed() {
    let fx = Fixture::new();
    for _ in 0..20 {
        write_until_lent(&fx.db).await;
        assert!(!write(&fx.db, false).await.unwrap());
    }

    let before = fx.db.stats();
    write_until_lent(&fx.db).await;
    let after = fx.db.stats();
    assert_eq!(after.flushes - before.flushes, after.writes - before.writes);
}

#[tokio::test]
async fn db_80_the_caller_does_not_wait_for_the_write_lock() {
    let fx = Fixture::new();
    write_until_lent(&fx.db).await;
    let other = Connection::open(fx.path()).unwrap();
    other.busy_timeout(MINUTE).unwrap();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();

    let waiting = started(fx.db.clone(), |db| async move { write(&db, true).await });
    other.execute_batch("COMMIT").unwrap();
    assert!(!waiting.await.unwrap());
}

#[tokio::test]
async fn db_80_no_write_overtakes_one_in_the_queue() {
    let fx = Fixture::new();
    for n in (1..=30).map(|round| round * 1_000_000) {
        write_until_lent(&fx.db).await;
        let mut earlier = Box::pin(fx.db.write(move |tx| note(tx, n)));
        let _submitted = poll(earlier.as_mut());

        let repeat = allow_blocking(|| true, fx.db.write(move |tx| note(tx, n))).await;
        assert!(repeat.is_err(), "the note {n} was not stored yet");
    }
}

#[tokio::test]
async fn db_80_the_log_is_still_restarted_at_its_limit() {
    let limit = 256 << 10;
    let fx = Fixture::with(Options {
        wal_limit: limit,
        ..Options::default()
    });
    for _ in 0..200 {
        write_until_lent(&fx.db).await;
        assert!(fx.wal_bytes() < limit * 3 / 2, "{}", fx.wal_bytes());
    }
}

#[tokio::test]
async fn db_80_a_removed_log_is_detected() {
    let fx = Fixture::new();
    write_until_lent(&fx.db).await;
    fs::remove_file(with_suffix(&fx.path(), "-wal")).unwrap();
    assert!(matches!(write(&fx.db, true).await, Err(Error::Replaced(_))));
}

#[tokio::test]
async fn db_80_a_write_after_one_that_may_block_does_not_inherit_that() {
    let fx = Fixture::new();
    write_until_lent(&fx.db).await;
    assert!(!esker_db_api::may_block());
}
