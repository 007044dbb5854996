//! One file for coordination and other components: their rows commit together.

use std::time::Duration;

use esker_coord_runtime::{Clock, Error, Outcome, Store};
use esker_coord_sqlite::{Database, Effects, Options, SCHEMA, Schema, SqliteEngine, SqliteTransaction};

use crate::support::queue;

const ORDERS: Schema = Schema::new("orders", "CREATE TABLE placed (n INTEGER PRIMARY KEY) STRICT");

struct Shop {
    folder: tempfile::TempDir,
    engine: SqliteEngine,
    coordination: Store,
}

fn shop() -> Shop {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("shop.db");
    let database = Database::open(&path, Options::default(), &[ORDERS, SCHEMA]).unwrap();
    let engine = SqliteEngine::on(database, Clock::system(), Duration::from_secs(10));
    Shop {
        folder,
        coordination: Store::new(engine.clone()),
        engine,
    }
}

impl Shop {
    fn orders(&self) -> i64 {
        let conn =
            esker_coord_sqlite::rusqlite::Connection::open(self.folder.path().join("shop.db")).unwrap();
        conn.query_row("SELECT count(*) FROM placed", [], |row| row.get(0))
            .unwrap()
    }
}

/// Places an order with all kinds of side effects. Returns the offset of its event.
fn place_order(effects: &mut Effects<'_, '_>, n: i64) -> Result<i64, Error> {
    let insert = "INSERT INTO placed VALUES (?1)";
    let tx = effects.savepoint();
    tx.connection()
        .execute(insert, [n])
        .map_err(esker_coord_sqlite::Error::from)?;
    effects.enqueue("jobs", "ship")?;
    effects.outbox_enqueue("mail", "thanks")?;
    effects.notify("placed")?;
    let offset = effects.publish("placed", n.to_string())?;
    effects.save_offset("placed", "billing", offset)?;
    Ok(offset)
}

#[tokio::test]
async fn ct_02_a_write_commits_its_rows_jobs_and_events_at_once() {
    let shop = shop();
    let mut heard = shop.coordination.listen("placed").await.unwrap();
    let before = shop.engine.database().stats().commits;
    let offset = shop
        .engine
        .write(|effects| place_order(effects, 7))
        .await
        .unwrap();
    assert_eq!(shop.engine.database().stats().commits, before + 1);
    assert_eq!((offset, shop.orders()), (1, 1));
    assert!(heard.try_recv().unwrap().is_some());
    let shipped = queue(&shop.coordination)
        .claim_one("worker")
        .await
        .unwrap()
        .unwrap();
    assert_eq!(shipped.job().payload.as_bytes(), b"ship");
    let mut mails = 0;
    let mail = shop.coordination.outbox("mail").unwrap();
    let sent = mail.run_once("worker", async |_| {
        mails += 1;
        Ok(())
    });
    assert!(sent.await.unwrap());
    assert_eq!(mails, 1);
    let stream = shop.coordination.stream("placed").unwrap();
    assert_eq!(stream.get_offset("billing").await.unwrap(), 1);
    assert_eq!(stream.read_since(0, 9).await.unwrap().len(), 1);
}

#[tokio::test]
async fn ct_02_a_failed_write_leaves_no_row_job_or_event() {
    let shop = shop();
    let mut heard = shop.coordination.listen("placed").await.unwrap();
    let failed: Result<(), Error> = shop
        .engine
        .write(|effects| {
            place_order(effects, 7)?;
            Err(Error::Closed)
        })
        .await;
    assert!(matches!(failed, Err(Error::Closed)));
    let panicked: Result<(), Error> = shop
        .engine
        .write(|effects| {
            place_order(effects, 7)?;
            panic!("inside")
        })
        .await;
    assert_eq!(panicked.unwrap_err().outcome(), Outcome::Aborted);
    assert_eq!(shop.orders(), 0);
    assert_eq!(heard.try_recv().unwrap(), None);
    assert!(
        queue(&shop.coordination)
            .claim_one("worker")
            .await
            .unwrap()
            .is_none()
    );
    // The offsets of undone events are assigned again.
    assert_eq!(
        shop.engine
            .write(|effects| place_order(effects, 7))
            .await
            .unwrap(),
        1
    );
}

#[tokio::test]
async fn ct_02_a_held_transaction_runs_the_callers_statements() {
    let shop = shop();
    for commits in [false, true] {
        let mut transaction = shop.coordination.begin().await.unwrap();
        SqliteTransaction::of(&mut transaction)
            .unwrap()
            .run(|tx| {
                tx.connection().execute("INSERT INTO placed VALUES (1)", [])?;
                Ok::<_, esker_coord_sqlite::Error>(())
            })
            .await
            .unwrap();
        transaction.enqueue("jobs", "ship").await.unwrap();
        transaction.publish("placed", "1").await.unwrap();
        assert_eq!(shop.orders(), 0);
        if commits {
            transaction.commit().await.unwrap();
        } else {
            drop(transaction);
        }
    }
    assert_eq!(shop.orders(), 1);
    let events = shop
        .coordination
        .stream("placed")
        .unwrap()
        .read_since(0, 9)
        .await
        .unwrap();
    assert_eq!((events.len(), events[0].offset), (1, 1));
    assert!(
        queue(&shop.coordination)
            .claim_one("worker")
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn cx_07_calls_of_a_closed_store_say_that_it_is_closed() {
    let shop = shop();
    let mut heard = shop.coordination.listen("placed").await.unwrap();
    shop.coordination.close().await;
    assert_eq!(heard.recv().await, None);
    assert!(matches!(
        queue(&shop.coordination).enqueue("1").await,
        Err(Error::Closed)
    ));
    assert!(matches!(
        queue(&shop.coordination).claim_one("w").await,
        Err(Error::Closed)
    ));
    assert!(matches!(
        shop.coordination.listen("placed").await,
        Err(Error::Closed)
    ));
    assert!(matches!(shop.coordination.begin().await, Err(Error::Closed)));
}

#[tokio::test]
async fn ct_02_a_transaction_of_the_handle_takes_jobs_and_events() {
    let shop = shop();
    for commits in [false, true] {
        let mut held = shop.engine.database().begin().await.unwrap();
        held.run(|savepoint| {
            savepoint
                .connection()
                .execute("INSERT INTO placed VALUES (1)", [])?;
            Ok::<_, esker_db_sqlite::Error>(())
        })
        .await
        .unwrap();
        let offset = shop
            .engine
            .write_in(&mut held, |effects| place_order(effects, 2))
            .await;
        assert_eq!(offset.unwrap(), 1);
        // An error undoes its own call only.
        let failed = shop.engine.write_in(&mut held, |effects| {
            place_order(effects, 3)?;
            Err::<(), _>(Error::Closed)
        });
        assert!(matches!(failed.await, Err(Error::Closed)));
        assert_eq!(shop.orders(), 0);
        if commits {
            held.commit().await.unwrap();
        }
    }
    assert_eq!(shop.orders(), 2);
    let stream = shop.coordination.stream("placed").unwrap();
    assert_eq!(stream.read_since(0, 9).await.unwrap().len(), 1);
    let jobs = queue(&shop.coordination);
    assert_eq!(jobs.claim_batch("worker", 9).await.unwrap().len(), 1);
}

#[tokio::test]
async fn store_k04_a_component_gets_its_tables_in_a_file_of_another() {
    let folder = tempfile::tempdir().unwrap();
    for (name, first, then) in [
        ("a.db", &[SCHEMA][..], &[SCHEMA, ORDERS][..]),
        ("b.db", &[ORDERS], &[ORDERS, SCHEMA]),
    ] {
        let path = folder.path().join(name);
        let open = |schemas| Database::open(&path, Options::default(), schemas).unwrap();
        open(first).close().await;
        let engine = SqliteEngine::on(open(then), Clock::system(), Duration::from_secs(10));
        assert_eq!(engine.write(|effects| place_order(effects, 1)).await.unwrap(), 1);
        engine.database().close().await;
        // A component can also be left out later.
        open(first).close().await;
    }
}
