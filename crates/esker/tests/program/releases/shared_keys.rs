//! How the upgrade from 0.1.4 merges the lines of serial keys and tenants (CJ-67).

use esker_coord::{QueueOptions, sqlite::rusqlite::Connection};
use serde_json::{Value, json};

use super::{Released, database_of};
use crate::support::Folder;

/// Each job's queue, payload, start and key. Each key had a line in `a` and one in `b`, so most of them could start.
const JOBS: &[(&str, &str, i64, &str)] = &[
    ("a", "second", 20, "serial"),
    ("b", "first", 10, "serial"),
    ("b", "third", 30, "serial"),
    ("a", "late", 20, "tenant"),
    ("b", "early", 10, "tenant"),
    ("a", "begun a", 50, "begun"),
    ("b", "begun b", 60, "begun"),
    ("a", "parent", 70, "family"),
    ("b", "child", 80, "family"),
    // Only a descendant with an ancestor's key gets another key.
    ("a", "middle", 90, "none"),
    ("c", "grandchild", 91, "family"),
    ("c", "other child", 92, "serial"),
    // A job that has begun goes before one with an earlier start.
    ("a", "new", 100, "resumed"),
    ("b", "retried", 101, "resumed"),
    ("c", "asleep", 102, "resumed"),
    // Each limit has a line of its own.
    ("a", "serial 1", 110, "serial for two"),
    ("b", "serial 2", 111, "serial for two"),
    ("c", "serial 3", 112, "serial for two"),
    ("a", "tenant 1", 120, "tenant for two"),
    ("b", "tenant 2", 121, "tenant for two"),
    ("c", "tenant 3", 122, "tenant for two"),
    // A job that waits for its serial key takes no place of its tenant.
    ("a", "ahead", 130, "only serial"),
    ("b", "both", 131, "both"),
    ("c", "passes", 132, "only tenant"),
    // The keys of a hook stay apart.
    ("hook.h", "hook 1", 140, "serial"),
    ("hook.h", "hook 2", 141, "serial"),
    ("hook.h", "hook 3", 142, "tenant"),
];

fn options(run_at: i64, key: &str) -> Value {
    let mut options = match key {
        "none" => json!({}),
        "tenant" => json!({"tenant": key, "tenant_limit": 1}),
        "serial for two" => json!({"serial_key": "serial", "serial_limit": 2}),
        "tenant for two" => json!({"tenant": "tenant", "tenant_limit": 2}),
        "only serial" => json!({"serial_key": "both"}),
        "only tenant" => json!({"tenant": "both", "tenant_limit": 1}),
        "both" => json!({"serial_key": key, "tenant": key, "tenant_limit": 1}),
        _ => json!({"serial_key": key}),
    };
    options["run_at"] = run_at.into();
    options
}

const PROGRESS: &str = "
    UPDATE esker.jobs SET attempts = 1 WHERE run_at IN (50, 60, 101);
    UPDATE esker.jobs SET sleeps_on = 'nap' WHERE run_at = 102;
    INSERT INTO esker.job_children (job_id, name, child_id)
        SELECT p.id, 'parts', c.id FROM esker.jobs p, esker.jobs c
        WHERE (p.run_at, c.run_at) IN (VALUES (70, 80), (70, 90), (90, 91), (70, 92))";

async fn check(released: &Released) {
    released.folder.run(&["migrate"]);
    let store = esker_coord::open_existing(&released.url).await.unwrap();
    let queues = ["a", "b", "c", "hook.h"].map(|name| store.queue(name, QueueOptions::default()).unwrap());

    for expected in [
        "begun a, parent, middle, serial 1, tenant 1, ahead, \
         first, early, begun b, child, retried, serial 2, tenant 2, \
         grandchild, asleep, passes, hook 1, hook 3",
        "second, late, new, both, serial 3, tenant 3, hook 2",
        "third",
        "other child",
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
        assert_eq!(payloads.join(", "), expected);
    }
    store.close().await;
}

#[tokio::test]
async fn cj_67_the_upgrade_merges_the_lines_of_each_key_on_sqlite() {
    let released = Released::on_sqlite("eceda847");
    let conn = Connection::open(&released.url).unwrap();
    let enqueue = "INSERT INTO esker_enqueue_job (queue, payload, run_at, serial_key, serial_limit, tenant, tenant_limit) \
        VALUES (?1, ?2, ?3 ->> 'run_at', ?3 ->> 'serial_key', ?3 ->> 'serial_limit', ?3 ->> 'tenant', ?3 ->> 'tenant_limit')";
    for &(queue, payload, run_at, key) in JOBS {
        let options = options(run_at, key).to_string();
        conn.execute(enqueue, (queue, payload, options)).unwrap();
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
    for &(queue, payload, run_at, key) in JOBS {
        let options = options(run_at, key);
        let enqueue = format!("SELECT esker.enqueue_job_with('{queue}', '{payload}', '{options}')");
        client.batch_execute(&enqueue).await.unwrap();
    }
    client.batch_execute(PROGRESS).await.unwrap();
    check(&Released::with(database.url(), Folder::new(), Some(database))).await;
}
