//! Reads: their snapshot, their time budget, and their queue.

use std::{
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use esker_db_sqlite::{Database, Error, Options, Snapshot};

use crate::support::{Fixture, MINUTE, poll, started, write_note};

fn count(snapshot: &Snapshot<'_>) -> Result<i64, Error> {
    Ok(snapshot
        .connection()
        .query_row("SELECT count(*) FROM note", [], |row| row.get(0))?)
}

const ENDLESS: &str =
    "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT count(*) FROM n";

fn one_reader() -> Fixture {
    with_readers(1)
}

fn with_readers(readers: usize) -> Fixture {
    Fixture::with(Options {
        readers,
        ..Options::default()
    })
}

#[tokio::test]
async fn store_k05_a_statement_past_its_budget_is_interrupted() {
    let fx = one_reader();
    let budget = Duration::from_millis(5);
    let endless = fx
        .db
        .read(budget, |snapshot| {
            Ok::<i64, Error>(snapshot.connection().query_row(ENDLESS, [], |row| row.get(0))?)
        })
        .await;
    assert!(matches!(endless, Err(Error::OverBudget(spent)) if spent == budget));
    assert_eq!(fx.db.stats().reads_over_budget, 1);
    // The reader serves the next read with a budget of its own.
    write_note(&fx.db, 1).await.unwrap();
    assert_eq!(fx.db.read(MINUTE, |snapshot| count(snapshot)).await.unwrap(), 1);
}

#[tokio::test]
async fn store_k05_a_loop_outside_of_sql_can_check_the_deadline() {
    let fx = one_reader();
    let budget = Duration::from_millis(5);
    let endless: Result<(), Error> = fx
        .db
        .read(budget, |snapshot| {
            loop {
                snapshot.check()?;
            }
        })
        .await;
    assert!(matches!(endless, Err(Error::OverBudget(_))));
    let refreshing: Result<(), Error> = fx
        .db
        .read(budget, |snapshot| {
            loop {
                snapshot.refresh()?;
            }
        })
        .await;
    assert!(matches!(refreshing, Err(Error::OverBudget(_))));
}

#[tokio::test]
async fn store_k05_a_read_knows_its_deadline() {
    let fx = one_reader();
    let (deadline, now) = fx
        .db
        .read(MINUTE, |snapshot| {
            Ok::<_, Error>((snapshot.deadline(), Instant::now()))
        })
        .await
        .unwrap();
    assert!(deadline.is_some_and(|deadline| deadline > now && deadline <= now + MINUTE));
    let never = fx
        .db
        .read(Duration::MAX, |snapshot| Ok::<_, Error>(snapshot.deadline()))
        .await
        .unwrap();
    assert_eq!(never, None);
}

#[tokio::test]
async fn foundation_a_read_sees_one_snapshot_until_it_refreshes() {
    let fx = one_reader();
    write_note(&fx.db, 1).await.unwrap();
    let (looked, first_look) = tokio::sync::oneshot::channel();
    let (go_on, wrote) = mpsc::channel();
    let read = started(fx.db.clone(), |db| async move {
        db.read(MINUTE, move |snapshot| {
            assert!(!snapshot.connection().is_autocommit());
            let first = count(snapshot)?;
            looked.send(()).unwrap();
            wrote.recv().unwrap();
            let second = count(snapshot)?;
            snapshot.refresh()?;
            Ok::<_, Error>((first, second, count(snapshot)?))
        })
        .await
    });
    first_look.await.unwrap();
    write_note(&fx.db, 2).await.unwrap();
    go_on.send(()).unwrap();
    assert_eq!(read.await.unwrap(), (1, 1, 2));
}

#[tokio::test]
async fn foundation_a_read_after_a_write_sees_it() {
    let fx = Fixture::new();
    for n in 1..50 {
        write_note(&fx.db, n).await.unwrap();
        assert_eq!(fx.db.read(MINUTE, |snapshot| count(snapshot)).await.unwrap(), n);
    }
}

#[tokio::test]
async fn foundation_reads_do_not_wait_for_the_writer() {
    let fx = Fixture::new();
    let gate = fx.block_writer().await;
    assert_eq!(fx.db.read(MINUTE, |snapshot| count(snapshot)).await.unwrap(), 0);
    gate.open().await.unwrap();
}

#[tokio::test]
async fn foundation_a_read_cannot_write() {
    let fx = Fixture::new();
    for sql in [
        "INSERT INTO note (n) VALUES (1)",
        "CREATE TEMP TABLE t (x)",
        "DROP TABLE note",
    ] {
        let wrote = fx
            .db
            .read(MINUTE, move |snapshot| {
                Ok::<_, Error>(snapshot.connection().execute_batch(sql)?)
            })
            .await;
        assert!(matches!(wrote, Err(Error::Sqlite(_))), "{sql}");
    }
}

#[tokio::test]
async fn foundation_a_panic_of_a_read_fails_that_read_only() {
    let fx = one_reader();
    let panicked: Result<(), Error> = fx.db.read(MINUTE, |_| panic!("reading")).await;
    assert!(matches!(panicked, Err(Error::Panicked(message)) if message == "reading"));
    assert_eq!(fx.db.read(MINUTE, |snapshot| count(snapshot)).await.unwrap(), 0);
}

#[tokio::test]
async fn foundation_reads_wait_in_order_and_are_skipped_when_nobody_waits_for_them() {
    let fx = Fixture::with(Options {
        readers: 1,
        read_queue: 3,
        ..Options::default()
    });
    let order = Arc::new(Mutex::new(Vec::new()));
    let gate = fx.block_reader().await;
    let mut waiting: Vec<_> = (0..5)
        .map(|n| {
            let order = order.clone();
            started(fx.db.clone(), |db| async move {
                db.read(MINUTE, move |_| {
                    order.lock().unwrap().push(n);
                    Ok::<_, Error>(())
                })
                .await
            })
        })
        .collect();
    assert_eq!(fx.db.stats().reads_waiting, 3);
    drop(waiting.remove(1));
    gate.open().await.unwrap();
    for read in waiting {
        read.await.unwrap();
    }
    assert_eq!(*order.lock().unwrap(), [0, 2, 3, 4]);
    let stats = fx.db.stats();
    assert_eq!((stats.reads, stats.reads_skipped), (5, 1));
}

#[tokio::test]
async fn foundation_a_short_read_runs_on_its_callers_thread_while_a_reader_is_free() {
    let fx = with_readers(2);
    let short = async |db: Database| {
        let read = db.read_short(MINUTE, |snapshot| {
            Ok::<_, Error>((thread::current().id(), count(snapshot)?))
        });
        read.await.unwrap()
    };
    let here = thread::current().id();
    assert_eq!(short(fx.db.clone()).await, (here, 0));
    let gate = fx.block_reader().await;
    write_note(&fx.db, 1).await.unwrap();
    assert_eq!(short(fx.db.clone()).await, (here, 1));

    let last = fx.block_reader().await;
    let waiting = started(fx.db.clone(), short);
    last.open().await.unwrap();
    gate.open().await.unwrap();
    let (thread, notes) = waiting.await;
    assert!(thread != here && notes == 1);
}

#[tokio::test]
async fn foundation_a_short_read_that_fails_leaves_its_reader_to_others() {
    let fx = one_reader();
    let panicked: Result<(), Error> = fx.db.read_short(MINUTE, |_| panic!("reading")).await;
    assert!(matches!(panicked, Err(Error::Panicked(message)) if message == "reading"));
    let budget = Duration::from_millis(5);
    let endless = fx.db.read_short(budget, |snapshot| {
        Ok::<i64, Error>(snapshot.connection().query_row(ENDLESS, [], |row| row.get(0))?)
    });
    assert!(matches!(endless.await, Err(Error::OverBudget(_))));
    assert_eq!(fx.db.read(MINUTE, |snapshot| count(snapshot)).await.unwrap(), 0);
    fx.db.close().await;
    let late = fx.db.read_short(MINUTE, |snapshot| count(snapshot)).await;
    assert!(matches!(late, Err(Error::Closed)), "{late:?}");
}

#[tokio::test]
async fn foundation_close_answers_waiting_reads() {
    let fx = one_reader();
    let (enter, entered) = tokio::sync::oneshot::channel();
    let (open, opened) = mpsc::channel::<()>();
    let first = started(fx.db.clone(), |db| async move {
        db.read(MINUTE, move |snapshot| {
            enter.send(()).unwrap();
            opened.recv().unwrap();
            count(snapshot)
        })
        .await
    });
    entered.await.unwrap();
    let second = started(
        fx.db.clone(),
        |db| async move { db.read(MINUTE, |s| count(s)).await },
    );
    let mut closing = started(fx.db.clone(), |db| async move { db.close().await });
    assert!(poll(closing.as_mut()).is_pending());
    open.send(()).unwrap();
    closing.await;
    assert_eq!((first.await.unwrap(), second.await.unwrap()), (0, 0));
}

#[tokio::test]
async fn foundation_a_statement_is_planned_once_for_all_values() {
    use esker_db_sqlite::rusqlite::{Connection, StatementStatus};
    /// The number of times that SQLite planned a query again for other values.
    fn planned_again(sql: &Connection) -> Result<i32, Error> {
        let mut scan = sql.prepare(
            "SELECT a FROM pair WHERE (a, b) < (?1, ?2) AND a >= ?3 ORDER BY a DESC, b DESC LIMIT ?4",
        )?;
        for value in 1..5 {
            let mut rows = scan.query([value; 4])?;
            while rows.next()?.is_some() {}
        }
        Ok(scan.get_status(StatementStatus::RePrepare))
    }
    let fx = Fixture::new();
    let writing = fx.db.write(|tx| {
        let table = "CREATE TABLE pair (a INTEGER, b INTEGER, PRIMARY KEY (a, b)) WITHOUT ROWID";
        tx.connection().execute_batch(table)?;
        planned_again(tx.connection())
    });
    assert_eq!(writing.await.unwrap(), 0);
    let reading = fx
        .db
        .read(MINUTE, |snapshot| planned_again(snapshot.connection()));
    assert_eq!(reading.await.unwrap(), 0);
}
