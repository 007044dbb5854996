//! Checks the structure of the file. SQLite checks one table after the other, each in its own snapshot.

use std::time::Duration;

use esker_db_sqlite::{Database, Error, HISTORY, Snapshot, WAKES, rusqlite::Connection};
use esker_events_api::{CheckReport, Part, Reporter, check::found};

use crate::SCHEMA;

const ADVICE: &str = "restore a backup, or save the rest with `esker copy` or, if that fails, `esker export`";

/// The columns that the event store's tables should have, but lack. SQLite does not notice damage to a name.
fn missing_columns(file: &Connection) -> Result<Vec<String>, Error> {
    // A fresh database in memory shows the expected columns. `WAKES` and `HISTORY` are the database handle's own
    // tables.
    let new = Connection::open_in_memory()?;
    for schema in [WAKES, HISTORY, SCHEMA] {
        new.execute_batch(schema.tables)?;
    }
    let mut expected = new.prepare(
        "SELECT t.name, c.name FROM sqlite_schema t, pragma_table_info(t.name) c WHERE t.type = 'table'",
    )?;
    let mut present = file.prepare("SELECT 1 FROM pragma_table_info(?1) WHERE name = ?2")?;

    let mut missing = Vec::new();
    for names in expected.query_map([], |row| <(String, String)>::try_from(row))? {
        let (table, column) = names?;
        if !present.exists([&table, &column])? {
            missing.push(format!("{table} has no column `{column}`"));
        }
    }
    Ok(missing)
}

/// Checks every table of the file, also those of queues and of an app. Returns `false` if one is damaged.
pub(super) async fn is_intact(database: &Database, report: Reporter<'_>) -> Result<bool, Error> {
    let tables = database.read(Duration::MAX, |snapshot: &mut Snapshot<'_>| {
        // A virtual table has no pages to check, and its `rootpage` is 0.
        let tables = "SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0 ORDER BY name";
        let mut statement = snapshot.connection().prepare(tables)?;
        let names = statement.query_map([], |row| row.get(0))?;
        Ok::<Vec<String>, Error>(names.collect::<Result<_, _>>()?)
    });
    let tables = tables.await?;

    let total = tables.len() as u64;
    let mut is_intact = true;
    for (done, table) in (1..).zip(tables) {
        let problems = database.read(Duration::MAX, move |snapshot: &mut Snapshot<'_>| {
            // Some damage prevents the check itself.
            let problems = snapshot.check_table(&table);
            Ok::<_, Error>(problems.unwrap_or_else(|error| vec![format!("{table}: {error}")]))
        });
        for problem in problems.await? {
            is_intact = false;

            // `false` reports the problem as not repaired.
            found(report, Part::File, format!("{problem}; {ADVICE}"), false);
        }
        report(CheckReport::Progress {
            part: Part::File,
            done,
            total,
        });
    }

    let missing = database.read(Duration::MAX, |snapshot: &mut Snapshot<'_>| {
        missing_columns(snapshot.connection())
    });
    for problem in missing.await? {
        is_intact = false;
        found(report, Part::File, format!("{problem}; {ADVICE}"), false);
    }
    Ok(is_intact)
}
