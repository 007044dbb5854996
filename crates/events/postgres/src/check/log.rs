//! Checks the counters of the change log and the quarantine (DB-33), and the log's removals.
//!
//! A counter that is behind a value in use would hand out that value again.

use std::collections::HashMap;

use esker_db_postgres::{Error, OpenTransaction};
use esker_events_api::{
    CheckReport, Part, Reporter,
    check::{LoggedRemoval, found},
    keys::id_order,
};
use esker_nostr::{Canonical, EventFields as _, EventId};
use tokio_postgres::{Row, types::Type};

use super::begin;
use crate::{rows::with_ids, shared::SharedState};

/// The log's counter, and the highest offset in use.
const COUNTER: &str = "SELECT last_offset, greatest(coalesce((SELECT max(seq) FROM {schema}.events), 0), \
    coalesce((SELECT max(seq) FROM {schema}.event_removals), 0)) FROM {schema}.event_log";

const SET_COUNTER: &str = "UPDATE {schema}.event_log SET last_offset = greatest(last_offset, $1)";

/// The value of the quarantine's sequence and the highest value in use. It returns a row only if the sequence is
/// behind.
const QUARANTINE_COUNTER: &str = "SELECT value, used FROM \
    coalesce(pg_sequence_last_value('{schema}.event_quarantine_cursor_seq'), 0) value, \
    (SELECT max(cursor) AS used FROM {schema}.event_quarantine) newest WHERE value < used";

const SET_QUARANTINE_COUNTER: &str = "SELECT setval('{schema}.event_quarantine_cursor_seq', \
    greatest(last_value, $1)) FROM {schema}.event_quarantine_cursor_seq";

/// The next removals after the offset `$1`. The last column is true if an event has the same offset, which is an error.
const REMOVALS: &str = "SELECT seq, id, reason, EXISTS (SELECT FROM {schema}.events e WHERE e.seq = r.seq) \
    FROM {schema}.event_removals r WHERE seq > $1 ORDER BY seq LIMIT 1000";

/// Forgets the removals up to an offset, as if they were old. Readers that are before that offset must start again.
const FORGET: &str = "WITH gone AS (DELETE FROM {schema}.event_removals WHERE seq <= $1) \
    UPDATE {schema}.event_log SET forgotten_to = greatest(forgotten_to, $1)";

/// Reports the problems, and with `repair` mends them. A wrong removal cannot be corrected, so it is forgotten together
/// with all earlier ones.
pub(super) async fn check(shared: &SharedState, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
    let rows = shared.database.read(COUNTER, &[]).await?;
    let (counter, last): (i64, i64) = rows.first().map_or((0, 0), |row| (row.get(0), row.get(1)));
    if counter < last {
        let text = format!("the offset counter is at {counter}, but offset {last} is in use");
        found(report, Part::Log, text, repair);
        if repair {
            repair_with(shared, SET_COUNTER, last).await?;
        }
    }

    if let Some(row) = shared.database.read(QUARANTINE_COUNTER, &[]).await?.first() {
        let value: i64 = row.get(0);
        let used: i64 = row.get(1);
        let text = format!("the counter of the quarantine is at {value}, but {used} is in use");
        found(report, Part::Log, text, repair);
        if repair {
            repair_with(shared, SET_QUARANTINE_COUNTER, used).await?;
        }
    }

    let mut after: i64 = 0;
    loop {
        let mut snapshot = super::snapshot(shared).await?;
        let removals = snapshot.query(REMOVALS, &[(&after, Type::INT8)]).await?;
        let stored = stored(&mut snapshot, &removals).await?;
        snapshot.rollback().await?;
        let Some(end) = removals.last() else { return Ok(()) };
        after = end.get(0);

        for row in &removals {
            let seq: i64 = row.get(0);
            let id: &[u8] = row.get(1);
            let is_stored_before = stored.get(id).is_some_and(|stored| *stored < seq);
            let removal = LoggedRemoval {
                id,
                reason: row.get(2),
                has_offset_of_event: row.get(3),
                is_stored_before,
            };
            let Some(problem) = removal.problem() else {
                continue;
            };
            let text = format!("the removal at offset {seq} {problem}");
            found(report, Part::Log, text, repair);
            if repair {
                repair_with(shared, FORGET, seq).await?;
            }
        }

        report(CheckReport::Progress {
            part: Part::Log,
            done: after.unsigned_abs(),
            total: last.unsigned_abs(),
        });
    }
}

/// Looks up the events that these removals name, and returns the offset of each that is stored, by id.
async fn stored(snapshot: &mut OpenTransaction, removals: &[Row]) -> Result<HashMap<[u8; 32], i64>, Error> {
    let ids = removals
        .iter()
        .filter_map(|row| row.get::<_, &[u8]>(1).try_into().ok());
    let keys: Vec<i64> = ids.map(|id| id_order(EventId(id))).collect();
    let rows = snapshot.query(&with_ids(), &[(&keys, Type::INT8_ARRAY)]).await?;
    let event = |row: &Row| (Canonical::new(row.get(1)).id().0, row.get(0));
    Ok(rows.iter().map(event).collect())
}

/// Runs a statement with this parameter under the write lock.
async fn repair_with(shared: &SharedState, statement: &str, offset: i64) -> Result<(), Error> {
    let mut transaction = begin(shared, true).await?;
    transaction.query(statement, &[(&offset, Type::INT8)]).await?;
    transaction.commit().await
}
