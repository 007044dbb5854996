//! A component for the tests, and handles on their databases.

use std::time::Duration;

use esker_db_postgres::{Database, Options, Schema};
use esker_testing::postgres;

/// A component with one table.
pub(crate) const NOTES: Schema = Schema {
    component: "notes",
    tables: "CREATE TABLE {schema}.notes (text text PRIMARY KEY)",
    upgrades: &[],
    functions: "",
    indexes: &[],
    unrecorded: None,
    workers: None,
    upgrade_report: None,
};

/// Longer than any test: only wakes end a wait.
const NEVER: Duration = Duration::from_hours(1);

pub(crate) fn only_wakes() -> Options {
    Options {
        safety_interval: NEVER,
        poll_interval: NEVER,
        idle_transaction: NEVER,
        ..Options::default()
    }
}

pub(crate) async fn open(database: &postgres::Database, options: Options) -> Database {
    Database::open(&database.url(), options, &[NOTES]).await.unwrap()
}

/// The texts of all notes.
pub(crate) async fn notes(database: &Database) -> Vec<String> {
    let sql = "SELECT text FROM {schema}.notes ORDER BY text";
    let rows = database.read(sql, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}
