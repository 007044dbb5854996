//! The upgrades of coordination on SQLite lead from each release to the schema of a new store.

use std::{collections::BTreeMap, fs};

use esker_db_sqlite::rusqlite::Connection;

use super::Released;
use crate::support::{Folder, tests_folder};

/// Opens a store, which creates or upgrades it, and returns the definition of each table, index, view and trigger.
/// Comments, quotes and layout are left out, because `ALTER TABLE` quotes new names and keeps old comments.
async fn definitions(path: &str) -> BTreeMap<String, String> {
    esker_coord::open(path).await.unwrap().close().await;

    let conn = Connection::open(path).unwrap();
    let mut query = conn
        .prepare("SELECT name, ifnull(sql, '') FROM sqlite_schema")
        .unwrap();
    let rows = query.query_map([], |row| {
        let sql: String = row.get(1)?;
        let code = sql.lines().filter_map(|line| line.split("--").next());
        let code = code
            .flat_map(str::chars)
            .filter(|c| !c.is_whitespace() && *c != '"');
        Ok((row.get(0)?, code.collect()))
    });
    rows.unwrap().map(Result::unwrap).collect()
}

#[tokio::test]
async fn rel_03_each_sqlite_store_gets_the_coordination_schema_of_a_new_one() {
    let folder = Folder::new();
    let new = definitions(&folder.path("new.db").display().to_string()).await;
    assert!(new.contains_key("esker_enqueue_job"));

    let fixtures = fs::read_dir(tests_folder().join("fixtures")).unwrap();
    let commits: Vec<_> = fixtures
        .map(Result::unwrap)
        .filter(|entry| entry.path().join("sqlite.db.zst").exists())
        .map(|entry| entry.file_name().into_string().unwrap())
        .collect();
    assert!(!commits.is_empty());

    // A released store also has the tables of events and the triggers of journals.
    for release in commits {
        let released = Released::on_sqlite(&release);
        let upgraded = definitions(&released.url).await;
        for (name, definition) in &new {
            assert_eq!(upgraded.get(name), Some(definition), "{name} of {release}");
        }
    }
}
