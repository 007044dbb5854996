//! What the upgrade from 0.1.4 reports (DB-70), and the exemptions that it writes.

use esker_coord::{Attempt, Error, QueueOptions, sqlite::rusqlite::Connection};

use super::{Released, database_of};
use crate::support::Folder;

/// Adds what the fixture lacks: a warning of changed code, a refund in the dead job 1, a saved join with a dead child in job 9, a
/// job of Django, an overdue schedule, and a consumer behind a trim.
const ADDITIONS: &str = r#"
    INSERT INTO esker.job_steps (job_id, name, created_at, value, begin_order, answer_order, has_children) VALUES
        (2, '(changed)', 0, CAST('"it has changed"' AS bytea), 0, NULL, false),
        (1, 'ship', 0, CAST('{"(failed)":"sold out","retry_in":null}' AS bytea), 1, 2, false),
        (1, 'refund', 0, CAST('null' AS bytea), 3, 4, false),
        (1, 'ship (fatal)', 0, CAST('true' AS bytea), 5, NULL, false),
        (9, 'copies', 0, CAST('{"done":0,"dead":1,"cancelled":0}' AS bytea), 1, 1, true);
    UPDATE esker.jobs SET payload = CAST('{"task":"shop.send","args":[],"kwargs":{}}' AS bytea) WHERE id = 16;
    UPDATE esker.schedules SET next_at = CASE name WHEN 'digest for ada' THEN 5 ELSE 9000000000 END;
    UPDATE esker.consumers SET saved_offset = 0 WHERE consumer = 'billing'"#;

async fn check(released: &Released) {
    let log = released.folder.run(&["migrate"]).stderr;
    for part in [
        "turns strict replay off: 2\n",
        "so a redrive needs force: 1\n",
        "unless it allows dead ones: 10\n",
        "must not fire: digest for ada\n",
        "skip the gap: billing of orders\n",
    ] {
        assert!(log.contains(part), "{part}: {log}");
    }
    assert!(!released.folder.run(&["migrate"]).stderr.contains("force"));

    let store = esker_coord::open_existing(&released.url).await.unwrap();
    let queue = |name| store.queue(name, QueueOptions::default()).unwrap();
    assert!(matches!(
        queue("mails").redrive(1).await,
        Err(Error::RedriveRefused { .. })
    ));
    assert_eq!(
        queue("receipts")
            .find_by_idempotency_key("shop.send pending")
            .await
            .unwrap(),
        Some(16)
    );

    // The saved join keeps its answer, and a new step may follow saved ones under a lock.
    let handler = async |job: &Attempt| {
        let _lock = store
            .hold_lock("account", std::time::Duration::from_mins(1))
            .await?;
        job.step("charge", async || Ok(String::new())).await?;
        assert_eq!(job.join("copies").await?.dead, 1);
        job.wait::<bool>("approval", super::LONG_WAIT).await?;
        job.step("ship", async || Ok(())).await
    };
    assert!(queue("flows").signal(9, "approval", &true).await.unwrap());
    assert_eq!(queue("flows").work_ready(handler).await.unwrap().acked, 1);
    store.close().await;
}

#[tokio::test]
async fn db_70_the_upgrade_reports_and_exempts_what_the_new_defaults_stop_on_sqlite() {
    let released = Released::on_sqlite("eceda847");
    let additions = ADDITIONS.replace("esker.", "esker_").replace("bytea", "BLOB");
    Connection::open(&released.url)
        .unwrap()
        .execute_batch(&additions)
        .unwrap();
    check(&released).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_70_the_upgrade_reports_and_exempts_what_the_new_defaults_stop_on_postgres() {
    let database = database_of("eceda847").await;
    database.client().await.batch_execute(ADDITIONS).await.unwrap();
    check(&Released::with(database.url(), Folder::new(), Some(database))).await;
}
