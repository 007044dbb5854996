//! Imports events from the SQLite database of nostr-rs-relay, another relay. Its table `event` has the whole JSON of
//! each event in the column `content`.

use std::path::Path;

use esker_db_sqlite::rusqlite::{Connection, OpenFlags};

use crate::{SourceError, source::EntrySink};

/// Hidden events were deleted by their authors. The order is that of arrival.
const EVENTS: &str = "SELECT id, CAST(content AS BLOB) FROM event WHERE hidden IS NOT 1 ORDER BY id";

/// Opens the file for reading, and checks that it has the events of nostr-rs-relay.
pub(super) fn open(path: &Path) -> Result<Connection, SourceError> {
    let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    if database.table_exists(None, "event")? && database.column_exists(None, "event", "event_hash")? {
        return Ok(database);
    }

    if database.table_exists(None, "esker_events")? || database.table_exists(None, "event_store")? {
        return Err(SourceError::Unsupported(
            "a store of Esker; use `esker copy --store FILE TARGET`, or `esker export --store FILE | esker import -`",
        ));
    }
    Err(SourceError::Unsupported(
        "a SQLite database, but not one of nostr-rs-relay; export its events as JSON with the program that wrote it",
    ))
}

/// Passes each event to the sink, with its row id in place of a line number.
pub(super) fn read(path: &Path, sink: &mut impl EntrySink) -> Result<(), SourceError> {
    let database = open(path)?;
    let mut statement = database.prepare(EVENTS)?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let event: Option<Vec<u8>> = row.get(1)?;
        sink.add(row.get(0)?, Ok(&event.unwrap_or_default()))?;
    }
    Ok(())
}
