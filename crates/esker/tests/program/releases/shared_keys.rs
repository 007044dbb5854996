//! How the upgrade from 0.1.4 merges the lines of serial keys and tenants (CJ-67).

use esker_coord::{QueueOptions, sqlite::rusqlite::Connection};
use serde_json::json;

use super::{Released, database_of};
use crate::support::Folder;

/// Each job's queue, payload, start and key. Each key had a line in `a` and one in `b`, so most of them could start.
const JOBS: [(&str, &str, i64, &str); 9] = [
    ("a", "second", 20, "serial"),
    ("b", "first", 10, "serial"),
    ("b", "third", 30, "serial"),
    ("a", "late", 20, "tenant"),
    ("b", "early", 10, "tenant"),
    ("a", "begun a", 50, "begun"),
    ("b", "begun b", 60, "begun"),
    ("a", "parent", 70, "family"),
    ("b", "child", 80, "family"),
];

const PROGRESS: &str = "
    UPDATE esker.jobs SET attempts = 1 WHERE run_at IN (50, 60);
    INSERT INTO esker.job_children (job_id, name, child_id)
        SELECT p.id, 'parts', c.id FROM esker.jobs p, esker.jobs c WHERE p.run_at = 70 AND c.run_at = 80";

async fn check(released: &Released) {
    released.folder.run(&["migrate"]);
    let store = esker_coord::open_existing(&released.url).await.unwrap();
    let queues = ["a", "b"].map(|name| store.queue(name, QueueOptions::default()).unwrap());

    for expected in [
        &["begun a", "parent", "first", "early", "begun b", "child"][..],
        &["second", "late"],
        &["third"],
    ] {
        let mut running = Vec::new();
        for queue in &queues {
            running.extend(queue.claim_batch("w", 100).await.unwrap());
        }
        let mut payloads = Vec::new();
        for held in &running {
            let payload = str::from_utf8(held.job().payload.as_bytes()).unwrap();
            assert_eq!(
                held.job().serial_key.as_deref() == Some("b family"),
                payload == "child"
            );
            assert!(held.ack().await.unwrap());
            payloads.push(payload);
        }
        assert_eq!(payloads, expected);
    }
    store.close().await;
}

#[tokio::test]
async fn cj_67_the_upgrade_merges_the_lines_of_each_key_on_sqlite() {
    let released = Released::on_sqlite("eceda847");
    let conn = Connection::open(&released.url).unwrap();
    let enqueue = "INSERT INTO esker_enqueue_job (queue, payload, run_at, serial_key, tenant, tenant_limit) \
        VALUES (?1, ?2, ?3, nullif(?4, 'tenant'), iif(?4 = 'tenant', ?4, NULL), iif(?4 = 'tenant', 1, NULL))";
    for job in JOBS {
        conn.execute(enqueue, job).unwrap();
    }
    conn.execute_batch(&PROGRESS.replace("esker.", "esker_")).unwrap();
    drop(conn);
    check(&released).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cj_67_the_upgrade_merges_the_lines_of_each_key_on_postgres() {
    let database = database_of("eceda847").await;
    let client = database.client().await;
    for (queue, payload, run_at, key) in JOBS {
        let options = match key {
            "tenant" => json!({"run_at": run_at, "tenant": key, "tenant_limit": 1}),
            _ => json!({"run_at": run_at, "serial_key": key}),
        };
        let enqueue = format!("SELECT esker.enqueue_job_with('{queue}', '{payload}', '{options}')");
        client.batch_execute(&enqueue).await.unwrap();
    }
    client.batch_execute(PROGRESS).await.unwrap();
    check(&Released::with(database.url(), Folder::new(), Some(database))).await;
}
