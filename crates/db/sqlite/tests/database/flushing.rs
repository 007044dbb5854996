//! The thread that flushes a commit: the writer for a lone write, and otherwise the flusher.

use std::{
    fs,
    pin::pin,
    sync::{Arc, mpsc},
    task::{Context, Poll, Wake, Waker},
    thread,
};

use esker_db_sqlite::{Error, Outcome, Savepoint};
use esker_testing::poll_while;

use crate::support::{Fixture, note, submit_note};

const WRITER: &str = "esker-writer";
const FLUSHER: &str = "esker-flusher";

/// Calls a function on the thread that wakes it.
struct OnWake<F>(F);

impl<F: Fn() + Send + Sync + 'static> Wake for OnWake<F> {
    fn wake(self: Arc<Self>) {
        self.0();
    }
}

/// A write's result, the thread that has answered it, and the flushes between its start and that answer.
type WatchedWrite = (Result<(), Error>, String, u64);

fn write_and_watch(fx: &Fixture, work: impl FnOnce(&mut Savepoint<'_>) + Send + 'static) -> WatchedWrite {
    let before = fx.db.stats().flushes;
    let (report, reported) = mpsc::channel();
    let db = fx.db.clone();
    let waker = Waker::from(Arc::new(OnWake(move || {
        let name = thread::current().name().unwrap().to_owned();
        report.send((name, db.stats().flushes - before)).unwrap();
    })));
    let mut context = Context::from_waker(&waker);

    // The write waits until the waker is registered.
    let (open, opened) = mpsc::channel();
    let mut write = pin!(fx.db.write(move |tx| {
        opened.recv().unwrap();
        work(tx);
        tx.connection()
            .execute("REPLACE INTO note VALUES (0, randomblob(8))", [])?;
        Ok(())
    }));
    assert!(write.as_mut().poll(&mut context).is_pending());
    open.send(()).unwrap();

    let (name, flushes) = reported.recv().unwrap();
    let Poll::Ready(result) = write.poll(&mut context) else {
        panic!("the write was woken without its result");
    };
    (result, name, flushes)
}

/// A store whose writer flushes the next lone write itself.
fn after_lone_writes() -> Fixture {
    let fx = Fixture::new();
    poll_while!(write_and_watch(&fx, |_| ()).1 != WRITER);
    fx
}

#[test]
fn cx_08_the_writer_flushes_a_lone_write_before_it_answers() {
    let fx = after_lone_writes();
    for _ in 0..3 {
        let (result, thread, flushes) = write_and_watch(&fx, |_| ());
        result.unwrap();
        assert_eq!((thread.as_str(), flushes), (WRITER, 1));
    }
}

#[test]
fn cx_08_the_flusher_takes_over_when_another_write_waits() {
    let fx = after_lone_writes();
    let db = fx.db.clone();
    let (result, thread, flushes) = write_and_watch(&fx, move |tx| {
        tx.after_commit(move || drop(submit_note(&db, 1)));
    });
    result.unwrap();
    assert_eq!((thread.as_str(), flushes), (FLUSHER, 1));
}

#[cfg(unix)]
#[test]
fn db_01_a_lone_write_is_not_confirmed_if_its_log_is_removed_before_the_flush() {
    let fx = after_lone_writes();
    let log = format!("{}-wal", fx.path().display());
    let (result, thread, _) = write_and_watch(&fx, |tx| {
        note(tx, 1).unwrap();
        tx.after_commit(move || fs::remove_file(log).unwrap());
    });
    assert_eq!(
        (result.unwrap_err().outcome(), thread.as_str()),
        (Outcome::Unknown, WRITER)
    );
}
