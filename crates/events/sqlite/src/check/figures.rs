//! The number and size of the events of each kind (STORE-K01).

use std::collections::BTreeMap;

use esker_db_sqlite::{Error as DatabaseError, rusqlite::Connection};
use esker_events_api::{Error, Part, Reporter, check::found};

use crate::{SqliteStore, writing::tally::Tally};

impl SqliteStore {
    /// One snapshot has the events and their figures. Writes keep the difference of the two as it is, so that it can be mended
    /// afterwards.
    pub(super) async fn check_figures(&self, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
        let differences = self.read_or_write(false, differences).await?;
        for (kind, (events, bytes)) in &differences {
            let text = format!("the statistics for kind {kind} are off by {events} events and {bytes} bytes");
            found(report, Part::Figures, text, repair);
        }
        if repair && !differences.is_empty() {
            let tally = Tally::of_kinds(differences);
            self.read_or_write(true, move |sql| tally.write(sql)).await?;
        }
        Ok(())
    }
}

/// The events and bytes that the figures of each kind lack.
fn differences(sql: &Connection) -> Result<BTreeMap<u16, (i64, i64)>, DatabaseError> {
    let mut kinds: BTreeMap<u16, (i64, i64)> = BTreeMap::new();
    let mut sum = |statement: &str, sign: i64| {
        let mut statement = sql.prepare(statement)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let (events, bytes) = kinds.entry(row.get(0)?).or_default();
            *events += sign * row.get::<_, i64>(1)?;
            *bytes += sign * row.get::<_, i64>(2)?;
        }
        Ok::<_, DatabaseError>(())
    };
    sum("SELECT kind, 1, length(json) FROM esker_events", 1)?;
    sum("SELECT kind, events, bytes FROM esker_event_kinds", -1)?;
    kinds.retain(|_, difference| *difference != (0, 0));
    Ok(kinds)
}
