//! Checks the statistics, or *figures*: the stored number and size of the events of each kind (STORE-K01).

use esker_db_sqlite::{Error as DatabaseError, rusqlite::Connection};
use esker_events_api::{Error, Part, Reporter, check::found, kinds::KindChanges};

use crate::{SqliteStore, writing::tally::Tally};

impl SqliteStore {
    /// Compares the statistics with the events in one snapshot. Later writes change both equally, so a repair can
    /// add the differences in a separate transaction.
    pub(super) async fn check_figures(&self, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
        let differences = self.read_snapshot(differences).await?;
        for text in differences.problems() {
            found(report, Part::Figures, text, repair);
        }
        if repair && differences.iter().next().is_some() {
            // Writing a `Tally` adds its amounts to the stored statistics.
            let tally = Tally::of_kinds(differences);
            self.read_or_write(true, move |sql| tally.write(sql)).await?;
        }
        Ok(())
    }
}

/// Counts the events of each kind, and subtracts the stored statistics.
fn differences(sql: &Connection) -> Result<KindChanges, DatabaseError> {
    // Each statement yields a kind, and the amounts to add to its events, its bytes and its events in rooms.
    let mut kinds = KindChanges::default();
    for statement in [
        "SELECT kind, 1, length(json), 0 FROM esker_events",
        // If the store files events under their rooms (`has_audiences`), the stored JSON of such an event ends with an
        // array that names its room.
        "SELECT kind, 0, 0, 1 FROM esker_events WHERE substr(json, -2) = CAST(']}' AS BLOB) \
            AND (SELECT has_audiences FROM esker_event_store)",
        "SELECT kind, -events, -bytes, -room_events FROM esker_event_kinds",
    ] {
        let mut statement = sql.prepare(statement)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            kinds.change(row.get(0)?, [row.get(1)?, row.get(2)?, row.get(3)?]);
        }
    }
    Ok(kinds)
}
