//! Parses rows of stored events, and skips those whose checksum is wrong.

use std::sync::Arc;

use bytes::Bytes;
use esker_db_postgres::Error;
use esker_events_api::damage::Damage;
use esker_nostr::Event;
use tokio_postgres::Row;

/// The intact events of rows that have their `seq`, `json` and `checksum`.
pub(crate) fn events(rows: &[Row], damage: &Damage) -> Result<Vec<(i64, Arc<Event>)>, Error> {
    let event = |row: &Row| Some(parse(intact(row, damage)?).map(|event| (row.get("seq"), event)));
    rows.iter().filter_map(event).collect()
}

/// The JSON of such a row, unless it is missing or damaged.
pub(crate) fn intact(row: &Row, damage: &Damage) -> Option<Bytes> {
    let json: Option<&[u8]> = row.get("json");
    let checksum: Option<i32> = row.get("checksum");
    let json = json.filter(|json| damage.passes(row.get("seq"), json, checksum.map(i64::from)));
    json.map(Bytes::copy_from_slice)
}

/// Parses an event's JSON that has passed its checksum.
pub(crate) fn parse(json: Bytes) -> Result<Arc<Event>, Error> {
    let event = Event::from_canonical(json).map_err(|error| Error::Damaged(format!("an event: {error}")))?;
    Ok(Arc::new(event))
}
