//! Wakes: at once in the same process, by the watcher for other handles.

use std::time::Duration;

use esker_db_sqlite::{Channel, Database, Error, Options, rusqlite::Connection};
use esker_testing::poll_while;

use crate::support::{Fixture, NOTES};

/// The channel of the wake after lost wakes.
const RECONNECTED: &str = esker_db_api::RECONNECTED;

/// Options without a useful safety poll: a test hangs if the watcher misses a notification.
fn no_poll() -> Options {
    Options {
        safety_poll: Duration::from_hours(1),
        ..Options::default()
    }
}

/// Another handle on the file, as another process would have it.
fn second(fx: &Fixture) -> Database {
    Database::open(&fx.path(), Options::default(), &[NOTES]).unwrap()
}

fn channel(name: &str) -> Channel {
    Channel::new(name)
}

async fn wake(db: &Database, name: &'static str) -> Result<(), Error> {
    db.write(move |savepoint| {
        savepoint.wake(&channel(name));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn cw_06_in_one_process_a_wake_arrives_before_the_write_returns() {
    let fx = Fixture::with(no_poll());
    let mut a = fx.db.listen(channel("a")).await.unwrap();
    let mut b = fx.db.listen(channel("b")).await.unwrap();
    wake(&fx.db, "a").await.unwrap();
    assert_eq!(a.try_recv().unwrap().unwrap().channel, "a");
    assert_eq!(b.try_recv().unwrap(), None);
}

#[tokio::test]
async fn cw_06_a_held_transaction_of_another_handle_wakes_only_after_its_commit() {
    let fx = Fixture::with(no_poll());
    let mut a = fx.db.listen(channel("a")).await.unwrap();
    let mut last = fx.db.listen(channel("last")).await.unwrap();
    let second = second(&fx);
    for (name, commits) in [("a", false), ("last", true)] {
        let mut held = second.begin().await.unwrap();
        held.run(move |savepoint| {
            savepoint.wake(&channel(name));
            Ok::<_, Error>(())
        })
        .await
        .unwrap();
        assert_eq!(last.try_recv().unwrap(), None);
        if commits {
            held.commit().await.unwrap();
        }
    }
    last.recv().await.unwrap();
    assert_eq!(a.try_recv().unwrap(), None);
}

#[tokio::test]
async fn cw_03_after_missed_wakes_every_listener_is_woken() {
    let fx = Fixture::with(no_poll());
    let mut quiet = fx.db.listen(channel("quiet")).await.unwrap();
    let second = second(&fx);
    // One commit with more wakes than are kept, so that the watcher cannot have read the first.
    let many = second.write(|savepoint| {
        for n in 0..2000 {
            savepoint.wake(&Channel::new(format!("channel {n}")));
        }
        Ok::<_, Error>(())
    });
    many.await.unwrap();
    assert_eq!(quiet.recv().await.unwrap().channel, RECONNECTED);
    // Later wakes arrive as before.
    wake(&second, "quiet").await.unwrap();
    assert_eq!(quiet.recv().await.unwrap().channel, "quiet");
}

#[tokio::test]
async fn cw_07_the_rows_of_wakes_stay_bounded() {
    let fx = Fixture::with(no_poll());
    let ask = |sql: &str| -> i64 {
        let conn = Connection::open(fx.path()).unwrap();
        conn.query_row(sql, [], |row| row.get(0)).unwrap()
    };
    let mut rows = 0;
    for n in 0..30 {
        let many = fx.db.write(|savepoint| {
            for n in 0..100 {
                savepoint.wake(&Channel::new(format!("channel {n}")));
            }
            Ok::<_, Error>(())
        });
        many.await.unwrap();
        rows = ask("SELECT count(*) FROM esker_wakes");
        assert!(rows <= 1024 + 256 + 100, "{rows} after {n}");
    }
    assert!(rows >= 1024);
    assert_eq!(ask("SELECT max(id) FROM esker_wakes"), 3000);
}

/// Without inotify, the watcher polls.
#[cfg(all(target_os = "linux", not(esker_portable)))]
#[tokio::test]
async fn cw_06_an_idle_watcher_reads_nothing() {
    let fx = Fixture::with(no_poll());
    let mut listeners = Vec::new();
    for n in 0..100 {
        let channel = Channel::new(format!("channel {n}"));
        listeners.push(fx.db.listen(channel).await.unwrap());
    }
    // Reads do not change the log.
    for _ in 0..100 {
        let read = fx.db.read(Duration::from_secs(10), |snapshot| {
            let count = "SELECT count(*) FROM note";
            Ok::<i64, Error>(snapshot.connection().query_row(count, [], |row| row.get(0))?)
        });
        assert_eq!(read.await.unwrap(), 0);
    }
    let idle = fx.db.stats();
    assert_eq!((idle.watcher_checks, idle.watcher_reads), (0, 0));
    let second = second(&fx);
    wake(&second, "channel 7").await.unwrap();
    listeners[7].recv().await.unwrap();
    let woken = fx.db.stats();
    // One check for each write to the log that was notified by itself, and some after the last.
    assert!((1..=30).contains(&woken.watcher_checks), "{woken:?}");
    assert_eq!(woken.writes, 0);
    // A handle without listeners has no watcher.
    assert_eq!(second.stats().watcher_checks, 0);
}

#[tokio::test]
async fn cw_03_a_replaced_file_ends_all_receivers() {
    let fx = Fixture::with(no_poll());
    let mut a = fx.db.listen(channel("a")).await.unwrap();
    let mut b = fx.db.listen(channel("b")).await.unwrap();
    std::fs::rename(fx.path(), fx.folder.path().join("away.db")).unwrap();
    assert_eq!(a.recv().await, None);
    assert_eq!(b.recv().await, None);
    assert!(matches!(a.try_recv(), Err(esker_db_api::Closed)));
    assert!(fx.db.listen(channel("a")).await.is_err());
    assert!(wake(&fx.db, "a").await.is_err());
}

#[tokio::test]
async fn cw_03_a_file_that_another_is_renamed_over_ends_all_receivers() {
    let fx = Fixture::with(no_poll());
    let mut receiver = fx.db.listen(channel("a")).await.unwrap();
    let other = fx.folder.path().join("other.db");
    let db = Database::open(&other, Options::default(), &[NOTES]).unwrap();
    wake(&db, "a").await.unwrap();
    db.close().await;
    std::fs::rename(other, fx.path()).unwrap();
    assert_eq!(receiver.recv().await, None);
}

#[tokio::test]
async fn cw_03_dropping_the_handle_ends_its_receivers() {
    let fx = Fixture::with(no_poll());
    let mut receiver = fx.db.listen(channel("a")).await.unwrap();
    drop(fx.db);
    assert_eq!(receiver.recv().await, None);
}

#[tokio::test]
async fn cw_06_a_notification_that_comes_before_its_commit_is_not_lost() {
    let fx = Fixture::with(no_poll());
    let mut receiver = fx.db.listen(channel("a")).await.unwrap();
    // This connection writes the log, which notifies the watcher. It then flushes the log, and only then makes the
    // commit visible.
    let conn = Connection::open(fx.path()).unwrap();
    conn.pragma_update(None, "synchronous", "full").unwrap();
    for _ in 0..30 {
        conn.execute("INSERT INTO esker_wakes (origin, channel) VALUES (0, 'a')", [])
            .unwrap();
        assert_eq!(receiver.recv().await.unwrap().channel, "a");
    }
}

#[tokio::test]
async fn cw_06_a_watcher_does_not_repeat_its_own_handles_wakes() {
    // The interval is long, so that most checks come after the wake was received.
    let fx = Fixture::with(Options {
        inotify: false,
        watch_interval: Duration::from_millis(20),
        ..no_poll()
    });
    let mut a = fx.db.listen(channel("a")).await.unwrap();
    let mut last = fx.db.listen(channel("last")).await.unwrap();
    let second = second(&fx);
    for _ in 0..10 {
        wake(&fx.db, "a").await.unwrap();
        assert!(a.try_recv().unwrap().is_some());
        // The watcher reads this row after the one before.
        wake(&second, "last").await.unwrap();
        last.recv().await.unwrap();
        assert_eq!(a.try_recv().unwrap(), None);
    }
}

#[tokio::test]
async fn cw_01_a_listener_hears_no_wake_that_was_committed_before_it() {
    // The interval is long, so that most checks come after the listener.
    let fx = Fixture::with(Options {
        inotify: false,
        watch_interval: Duration::from_millis(20),
        ..no_poll()
    });
    let mut early = fx.db.listen(channel("a")).await.unwrap();
    let mut last = fx.db.listen(channel("last")).await.unwrap();
    let second = second(&fx);
    for _ in 0..10 {
        wake(&second, "a").await.unwrap();
        let mut late = fx.db.listen(channel("a")).await.unwrap();
        wake(&second, "last").await.unwrap();
        last.recv().await.unwrap();
        assert_eq!(late.try_recv().unwrap(), None);
        assert!(early.try_recv().unwrap().is_some());
    }
}

#[tokio::test]
async fn cw_06_without_notifications_the_watcher_checks_at_intervals() {
    let fx = Fixture::with(Options {
        inotify: false,
        ..no_poll()
    });
    let mut receiver = fx.db.listen(channel("a")).await.unwrap();
    let second = second(&fx);
    for _ in 0..10 {
        wake(&second, "a").await.unwrap();
        assert_eq!(receiver.recv().await.unwrap().channel, "a");
    }
    fx.db.close().await;
    assert_eq!(receiver.recv().await, None);
}

#[tokio::test]
async fn cw_06_the_safety_poll_checks_without_a_notification() {
    let fx = Fixture::with(Options {
        safety_poll: Duration::from_millis(1),
        ..Options::default()
    });
    let mut receiver = fx.db.listen(channel("a")).await.unwrap();
    let before = fx.db.stats().watcher_checks;
    poll_while!(
        fx.db.stats().watcher_checks < before + 5,
        tokio::task::yield_now().await
    );
    assert_eq!(fx.db.stats().watcher_reads, 0);
    assert_eq!(receiver.try_recv().unwrap(), None);
}

#[tokio::test]
async fn cw_06_the_watcher_rests_without_listeners_and_resumes_without_the_wakes_in_between() {
    for inotify in [true, false] {
        let fx = Fixture::with(Options { inotify, ..no_poll() });
        let second = second(&fx);
        drop(fx.db.listen(channel("a")).await.unwrap());
        let checks = fx.db.stats().watcher_checks;

        // These are more wakes than the table keeps.
        for _ in 0..20 {
            let many = second.write(|savepoint| {
                for n in 0..100 {
                    savepoint.wake(&channel(&n.to_string()));
                }
                Ok::<_, Error>(())
            });
            many.await.unwrap();
        }
        assert!(fx.db.stats().watcher_checks <= checks + 1);

        let mut quiet = fx.db.listen(channel("7")).await.unwrap();
        let mut last = fx.db.listen(channel("last")).await.unwrap();
        wake(&second, "last").await.unwrap();
        assert_eq!(last.recv().await.unwrap().channel, "last");
        assert_eq!(quiet.try_recv().unwrap(), None);
    }
}
