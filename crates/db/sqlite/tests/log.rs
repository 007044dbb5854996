//! The log lines about a full disk: one when it fills, one when there is space again.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "the names of tests document them, and tests fail by panicking"
)]

use esker_db_sqlite::{Database, Error, Options, Schema};
use esker_testing::log::Log;

const NOTES: Schema = Schema::new(
    "notes",
    "CREATE TABLE note (n INTEGER PRIMARY KEY, body BLOB) STRICT",
);

async fn execute(db: &Database, sql: &'static str) -> Result<(), Error> {
    db.write(move |tx| Ok(tx.connection().execute(sql, []).map(drop)?))
        .await
}

/// This test is alone in its file, because the writer's thread logs to the only subscriber of the process.
#[tokio::test]
async fn foundation_a_full_disk_is_logged_once_and_so_is_its_end() {
    let log = Log::collect();
    let folder = tempfile::tempdir().unwrap();
    let options = Options {
        max_pages: Some(64),
        ..Options::default()
    };
    let db = Database::open(&folder.path().join("notes.db"), options, &[NOTES]).unwrap();
    for _ in 0..2 {
        for _ in 0..3 {
            let full = execute(&db, "INSERT INTO note (body) VALUES (zeroblob(1000000))").await;
            assert!(matches!(full, Err(Error::DiskFull)), "{full:?}");
            // A commit that writes nothing does not show that there is space.
            execute(&db, "DELETE FROM note WHERE n < 0").await.unwrap();
        }
        for _ in 0..3 {
            execute(&db, "INSERT INTO note (body) VALUES ('')")
                .await
                .unwrap_err();
            execute(&db, "INSERT INTO note (body) VALUES (x'00')")
                .await
                .unwrap();
        }
    }
    db.close().await;
    let log = log.text();
    let levels: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("full") || line.contains("space is available again"))
        .map(|line| if line.contains(" WARN ") { "warn" } else { "info" })
        .collect();
    assert_eq!(levels, ["warn", "info", "warn", "info"], "{log}");
}
