//! Transactions that an application has opened with rusqlite (CJ-01, CJ-02).

use std::time::Duration;

use esker_coord::sqlite::Join;
use esker_coord_sqlite::rusqlite::Connection;
use esker_coord_suite::joining::{self, EveryCall};
use tokio::task::block_in_place;

use crate::support::Fixture;

fn connect(fixture: &Fixture) -> Connection {
    let conn = Connection::open(fixture.folder.path().join("coord.db")).unwrap();
    conn.busy_timeout(Duration::from_mins(1)).unwrap();
    conn
}

#[tokio::test(flavor = "multi_thread")]
async fn cj_01_effects_commit_with_a_transaction_of_rusqlite() {
    let fixture = Fixture::new();
    let mut conn = connect(&fixture);
    let calls = EveryCall::on(&fixture.store).await.unwrap();
    for commit in [false, true] {
        block_in_place(|| {
            let transaction = conn.transaction().unwrap();
            fixture
                .store
                .join(&transaction, async |effects| calls.run(effects).await)
                .unwrap();
            if commit {
                transaction.commit()
            } else {
                transaction.rollback()
            }
            .unwrap();
        });
        calls.check(commit).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cj_02_a_savepoint_undoes_its_effects_alone() {
    let fixture = Fixture::new();
    let mut conn = connect(&fixture);
    let publish = |conn: &Connection, text: &str| {
        let published = fixture.store.join(conn, async |effects| {
            effects.enqueue("q", text).await?;
            effects.publish_at_commit("s", text).await?;
            effects.publish("s", text).await
        });
        published.unwrap()
    };
    block_in_place(|| {
        let mut transaction = conn.transaction().unwrap();
        assert_eq!(publish(&transaction, "before"), 2);
        let mut savepoint = transaction.savepoint().unwrap();
        assert_eq!(publish(&savepoint, "undone"), 4);
        savepoint.rollback().unwrap();
        drop(savepoint);
        assert_eq!(publish(&transaction, "after"), 4);
        transaction.commit().unwrap();
    });
    joining::check_savepoint(&fixture.store).await.unwrap();
}
