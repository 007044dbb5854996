//! An application on SQLite 3.37 shares a file with both stores (DB-17).

#![allow(clippy::unwrap_used)]

use std::{env, fs, path::Path, process::Command, time::Duration};

use esker_coord_runtime::{Clock, Queue, QueueOptions, SettingsChange, Store};
use esker_coord_sqlite::SqliteEngine;
use esker_db_sqlite::{Database, Options, rusqlite::Connection};

const MANUAL: &str = include_str!("../../../../docs/reference/sql.md");

/// The functions that the schema may call. Before you add one, check that SQLite 3.37 has it.
const FUNCTIONS: &str = "cast char coalesce count ifnull iif instr json_array_length json_each json_extract \
    json_object json_type json_valid length max min nullif raise replace row_number rtrim strftime substr \
    trim typeof";

/// Creates or upgrades all tables. The queue uses the optional triggers.
async fn open(path: &Path) -> Queue {
    let schemas = [esker_events_sqlite::SCHEMA, esker_coord_sqlite::SCHEMA];
    let database = Database::open(path, Options::default(), &schemas).unwrap();
    let store = Store::new(SqliteEngine::on(
        database,
        Clock::system(),
        Duration::from_mins(1),
    ));
    let queue = store.queue("old", QueueOptions::default()).unwrap();
    queue.keep_journal(true).await.unwrap();
    queue
        .configure(SettingsChange::new().concurrency(1))
        .await
        .unwrap();
    queue
}

#[tokio::test]
async fn db_17_the_schema_uses_no_newer_function_or_operator() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("app.db");
    let _queue = open(&path).await;
    let conn = Connection::open(path).unwrap();
    let schema = "SELECT lower(group_concat(sql, char(10))) FROM sqlite_schema";
    let schema: String = conn.query_one(schema, [], |row| row.get(0)).unwrap();
    assert!(schema.contains("esker_jobs_end_in_journal"));
    for line in schema.lines().filter_map(|line| line.split("--").next()) {
        for newer in ["->", "distinct from", "right join", "full join", "outer join"] {
            assert!(!line.contains(newer), "{newer} in {line}");
        }
        for (at, _) in line.match_indices('(') {
            let name = line[..at]
                .rsplit(|c: char| !c.is_alphanumeric() && c != '_')
                .next()
                .unwrap();
            let is_function = !name.is_empty() && !name.starts_with("sqlite_s");
            assert!(
                !is_function || FUNCTIONS.split(' ').any(|old| old == name),
                "{name} in {line}"
            );
        }
    }
}

/// Runs SQL in the old shell, and returns its output.
fn shell(path: &Path, sql: &str) -> String {
    let mut shell = Command::new(env::var_os("ESKER_TEST_OLD_SQLITE").unwrap());
    let output = shell
        .args(["-bail", "-cmd", ".timeout 60000"])
        .arg(path)
        .arg(sql)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{sql}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[tokio::test]
#[ignore = ".ci/parts/old-sqlite runs it, with an old shell and the stores of all releases"]
async fn db_17_sqlite_3_37_works_with_new_and_upgraded_stores() {
    let folder = env::var("ESKER_TEST_STORES").unwrap();
    let mut paths: Vec<_> = fs::read_dir(&folder)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    assert!(!paths.is_empty());
    paths.push(Path::new(&folder).join("new.db"));
    for path in &paths {
        println!("{}", path.display());
        let queue = open(path).await;
        assert!(shell(path, "SELECT sqlite_version()").starts_with("3.37."));
        for block in MANUAL.split("```sql\n-- SQLite\n").skip(1) {
            shell(path, block.split("```").next().unwrap());
        }
        // A rename makes SQLite resolve every view and trigger.
        assert_eq!(
            shell(
                path,
                "ALTER TABLE orders RENAME TO sales; SELECT count(*) FROM sales"
            ),
            "1"
        );

        let id = shell(
            path,
            "INSERT INTO esker_enqueue_job (queue, payload, unique_key, serial_key, visibility_timeout_s, tenant, tenant_limit)
            VALUES ('old', 'x', 'u', 's', 599.5, 't', 1); SELECT id FROM esker_newest_job",
        );
        let claimed = queue.claim_one("w").await.unwrap().unwrap();
        assert_eq!(claimed.job().options.visibility_timeout_s, 600);
        let token = claimed.token();
        let work = format!(
            "INSERT INTO esker_save_step (id, token, name, value) VALUES ({id}.0, '{token}', 'paid', '[7]');
            INSERT INTO esker_signal_job (id, name, value) VALUES ({id}.0, 'approved', 'true');
            INSERT INTO esker_send_to_job (id, name, value) VALUES ({id}.0, 'approved', 'true');
            SELECT count(*), (SELECT state FROM esker_job_status WHERE id = {id}) FROM esker_saved_step WHERE id = {id};
            INSERT INTO esker_ack_job (id, token) VALUES ({id}.0, '{token}');
            SELECT count(*) FROM esker_stream_events WHERE job_id = {id}"
        );
        assert_eq!(shell(path, &work), "3|running\n3");
        assert_eq!(queue.get_job(claimed.job().id).await.unwrap(), None);
        assert_eq!(shell(path, "PRAGMA integrity_check"), "ok");
    }
}
