//! The structure of the file: SQLite checks one table after the other, each in a snapshot of its own.

use std::time::Duration;

use esker_db_sqlite::{Database, Error, Snapshot};
use esker_events_api::{CheckReport, Part, Reporter, check::found};

/// Checks every table of the file, also those of queues and of an app. Returns `false` if one is damaged.
pub(super) async fn is_intact(database: &Database, report: Reporter<'_>) -> Result<bool, Error> {
    let tables = database.read(Duration::MAX, |snapshot: &mut Snapshot<'_>| {
        let tables = "SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0 ORDER BY name";
        let mut statement = snapshot.connection().prepare(tables)?;
        let names = statement.query_map([], |row| row.get(0))?;
        Ok::<Vec<String>, Error>(names.collect::<Result<_, _>>()?)
    });
    let tables = tables.await?;
    let (total, mut is_intact) = (tables.len() as u64, true);
    for (done, table) in (1..).zip(tables) {
        let problems = database.read(Duration::MAX, move |snapshot: &mut Snapshot<'_>| {
            // Some damage prevents the check itself.
            let problems = snapshot.check_table(&table);
            Ok::<_, Error>(problems.unwrap_or_else(|error| vec![format!("{table}: {error}")]))
        });
        for problem in problems.await? {
            is_intact = false;
            let text = format!("{problem}; restore a backup, or save the events with `esker export`");
            found(report, Part::File, text, false);
        }
        report(CheckReport::Progress {
            part: Part::File,
            done,
            total,
        });
    }
    Ok(is_intact)
}
