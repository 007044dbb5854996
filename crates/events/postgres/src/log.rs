//! The change log: the events themselves, and a row for each removal. One counter numbers both.
//!
//! The counter is in the only row of `event_log`. Old removals are *forgotten*, and a reader that still needs them must
//! start again.
//!
//! A reader's [`LogPosition`] has the epoch and two offsets: the reader needs the events after `offset`, and the
//! removals after `removals_after`. A new reader never saw the events that were removed before it began, so it starts
//! with `offset` at 0 and `removals_after` at the log's end. Once `offset` has caught up, the two advance together.

mod readers;

use std::time::Duration;

use esker_db_postgres::{Database, Error, Planner, read_promptly};
use esker_events_api::{
    Accepted, Change, Gap, LogPage, LogPosition, PageLimits, Reason, Removal, damage::Damage,
};
use esker_nostr::{EventFields, EventId, kind};
use tokio_postgres::{Row, types::Type};

pub(crate) use self::readers::{
    REMOVE_STATE, SAVE_STATE, forget_consumer, position_of, save_position, save_state, state_of, states_after,
};
use crate::{fail_over, shared::SharedState, writing::stored};

/// Selects the columns of a [`LogState`], and whether the server has failed over since the log was last resumed. A
/// fail-over changes the server's `timeline()`.
///
/// The stored epoch is combined by XOR (`#`) with the table's OID, so that a restored dump gets a new epoch.
const STATE: &str = "SELECT epoch # tableoid::bigint, last_offset, forgotten_to, resumed_at, \
    (timeline <> {schema}.timeline()) IS TRUE FROM {schema}.event_log";
/// The last column of `STATE`.
const HAS_FAILED_OVER: usize = 4;

/// A fragment for [`next_changes`]: the events after the offset `$1` and the removals after the offset `$2`, both up to
/// the offset `$3`, and at most `$4` of each. `l` is the enclosing query's name for the row of `event_log`, so a null
/// `$2` stands for the log's end, and selects no removals.
///
/// Each part has a limit of its own. Otherwise the server would sort the whole rest of the log for each page.
const ACCEPTED_AND_REMOVED: &str = "(SELECT seq, NULL::bytea AS id, NULL::text AS reason, json, checksum FROM {schema}.events \
    WHERE seq > $1 AND seq <= $3 ORDER BY seq LIMIT $4) \
    UNION ALL (SELECT seq, id, reason, NULL::bytea, NULL::int FROM {schema}.event_removals \
    WHERE seq > coalesce($2, l.last_offset) AND seq <= $3 ORDER BY seq LIMIT $4)";

/// A further fragment with the same parameters: the ephemeral events, which an unlogged table passes to the observers
/// of other relays.
const EPHEMERAL: &str = "UNION ALL (SELECT seq, NULL::bytea, NULL::text, json, NULL::int FROM {schema}.ephemeral_events \
    WHERE seq > $1 AND seq <= $3 ORDER BY seq LIMIT $4)";

/// Builds the query for a page of changes. `changes` is `ACCEPTED_AND_REMOVED`, optionally followed by `EPHEMERAL`. The
/// query returns their first `$4` rows in the order of offsets, and stops once their JSON reaches `$5` bytes.
///
/// Each row also has the log's state, from the same snapshot. If there are no changes, a single row has only
/// the state.
fn next_changes(changes: &str) -> String {
    format!(
        "SELECT l.epoch # l.tableoid::bigint, l.last_offset, l.forgotten_to, c.seq, c.id, c.reason, c.json, c.checksum, l.resumed_at \
         FROM {{schema}}.event_log l LEFT JOIN LATERAL (\
           SELECT *, coalesce(sum(octet_length(json)) OVER \
             (ORDER BY seq ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS bytes_before \
           FROM ({changes} ORDER BY seq LIMIT $4) next) c ON c.bytes_before < $5 ORDER BY c.seq"
    )
}

// Columns of `next_changes`. Only a removal has an id and a reason.
const SEQ: usize = 3;
const REMOVED_ID: usize = 4;
const REASON: usize = 5;

/// The events at the offsets `$1`, as many as it takes to reach `$2` bytes.
const ACCEPTED_AT: &str = "SELECT seq, json, checksum FROM (SELECT k.seq, e.json, e.checksum, coalesce(sum(octet_length(e.json)) OVER \
    (ORDER BY k.seq ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS bytes_before \
    FROM unnest($1) k (seq) CROSS JOIN LATERAL (SELECT json, checksum FROM {schema}.events WHERE seq = k.seq LIMIT 1) e) found \
    WHERE bytes_before < $2 ORDER BY seq";

/// The state of the log.
pub(crate) struct LogState {
    /// The position after the newest change.
    pub(crate) end: LogPosition,
    /// The offset up to which removals are forgotten.
    forgotten_to: i64,
    /// The offset to which the log jumped after the last fail-over, or 0.
    pub(crate) resumed_at: i64,
}

impl LogState {
    /// Decodes the first row of `STATE` or `next_changes`. Both begin with the epoch, the last offset and
    /// `forgotten_to`.
    fn of(rows: &[Row]) -> Result<Self, Error> {
        let row = only_row(rows)?;
        Ok(Self {
            end: LogPosition::new(row.get::<_, i64>(0).cast_unsigned(), row.get(1)),
            forgotten_to: row.get(2),
            resumed_at: row.get("resumed_at"),
        })
    }
}

/// Runs a query of the log's only row.
///
/// The server should answer it at once, so `read_promptly` repeats it on a new connection after a few seconds of
/// silence. The plan does not matter for one row, so `Planner::Any` leaves the session's planner settings as they are.
pub(crate) async fn read_row(database: &Database, sql: &str) -> Result<Vec<Row>, Error> {
    read_promptly(database, Planner::Any, sql, &[]).await
}

/// Returns the single row of a query of `event_log`.
pub(crate) fn only_row(rows: &[Row]) -> Result<&Row, Error> {
    rows.first()
        .ok_or_else(|| Error::Damaged("the log has no row".to_owned()))
}

/// Reads the log's state. After a fail-over, it first *resumes* the log, which makes the offsets jump past any
/// that were lost, so that no reader is ahead of its end.
pub(crate) async fn state(database: &Database) -> Result<LogState, Error> {
    let mut rows = read_row(database, STATE).await?;
    let has_failed_over: bool = only_row(&rows)?.get(HAS_FAILED_OVER);
    let highest_offset_seen = 0;
    // Resuming fails for a database role that may only read, and the next write then resumes the log.
    if has_failed_over && fail_over::resume(database, highest_offset_seen).await.is_ok() {
        rows = read_row(database, STATE).await?;
    }
    LogState::of(&rows)
}

/// The position after the newest change.
pub(crate) async fn end(database: &Database) -> Result<LogPosition, Error> {
    Ok(state(database).await?.end)
}

/// A page of changes, with the log's state from the same snapshot.
pub(crate) struct ChangePage {
    pub(crate) state: LogState,
    pub(crate) changes: Vec<Change>,
    /// The offset after which `changes` is complete. It is later than the requested one if removals were forgotten,
    /// which tells a cache that it has missed changes.
    pub(crate) after: i64,
    /// The offset up to which `changes` is complete.
    pub(crate) up_to: i64,
}

/// The offsets of the changes to read.
#[derive(Clone, Copy)]
struct ChangeRange {
    events_after: i64,
    /// `None` leaves out the removals.
    removals_after: Option<i64>,
    until: i64,
}

/// Reads the first changes of a range. `changes_sql` is the fragment for `next_changes`.
///
/// Events that fail their checksum are skipped, and recorded in `damage`.
async fn read_changes(
    SharedState { database, damage, .. }: &SharedState,
    changes_sql: &str,
    ChangeRange {
        events_after: after,
        removals_after,
        until,
    }: ChangeRange,
    limits: PageLimits,
) -> Result<ChangePage, Error> {
    let to_bigint = |limit: usize| i64::try_from(limit.max(1)).unwrap_or(i64::MAX);
    let events = to_bigint(limits.events);
    let bytes = to_bigint(limits.bytes);
    let parameters = [
        (&after as _, Type::INT8),
        (&removals_after as _, Type::INT8),
        (&until as _, Type::INT8),
        (&events as _, Type::INT8),
        (&bytes as _, Type::INT8),
    ];
    let rows = database
        .read_planned(
            Planner::ByIndex,
            Duration::MAX,
            &next_changes(changes_sql),
            &parameters,
        )
        .await?;

    let state = LogState::of(&rows)?;
    // The row that has only the state is no change.
    let found = rows.iter().filter(|row| row.get::<_, Option<i64>>(SEQ).is_some());
    let changes = found
        .filter_map(|row| decode_change(row, damage))
        .collect::<Result<Vec<_>, _>>()?;

    // A page that has reached a limit is complete only up to its last row.
    let is_full = rows.len() >= limits.events.max(1) || json_bytes(&rows) >= limits.bytes.max(1);
    let last = rows.last().and_then(|row| row.get("seq"));
    Ok(ChangePage {
        after: after.max(state.forgotten_to),
        up_to: last.filter(|_| is_full).unwrap_or(until.min(state.end.offset())),
        state,
        changes,
    })
}

fn json_bytes(rows: &[Row]) -> usize {
    rows.iter()
        .filter_map(|row| row.get::<_, Option<&[u8]>>("json"))
        .map(<[u8]>::len)
        .sum()
}

/// Decodes a change, or returns `None` if it is damaged. A removal with an unknown reason counts as erased. This
/// function reports neither that nor a damaged id, which the store's integrity check finds.
fn decode_change(row: &Row, damage: &Damage) -> Option<Result<Change, Error>> {
    let Some(reason) = row.get(REASON) else {
        return decode_accepted(row, damage);
    };
    Some(Ok(Change::Removed(Removal {
        offset: row.get(SEQ),
        id: EventId(row.get::<_, &[u8]>(REMOVED_ID).try_into().ok()?),
        reason: Reason::named(reason).unwrap_or(Reason::Erased),
        event: None,
    })))
}

/// Decodes an accepted event, or returns `None` if it is damaged. An ephemeral event is reported without an offset.
fn decode_accepted(row: &Row, damage: &Damage) -> Option<Result<Change, Error>> {
    Some(stored::parse(stored::intact(row, damage)?).map(|event| {
        let offset = (!kind::is_ephemeral(event.kind())).then(|| row.get("seq"));
        Change::Accepted(Accepted { offset, event })
    }))
}

/// Reads the next changes for observers, ephemeral events too.
pub(crate) async fn changes_for_observers(
    shared: &SharedState,
    after: i64,
    until: i64,
) -> Result<ChangePage, Error> {
    // A standby cannot read unlogged tables.
    let ephemeral = if shared.database.is_standby() {
        ""
    } else {
        EPHEMERAL
    };
    let changes = format!("{ACCEPTED_AND_REMOVED} {ephemeral}");
    let range = ChangeRange {
        events_after: after,
        removals_after: Some(after),
        until,
    };
    read_changes(shared, &changes, range, PageLimits::default()).await
}

/// Reads a page of the log for a reader at the position `after`, or from the beginning if that is `None`.
pub(crate) async fn page(
    shared: &SharedState,
    after: Option<LogPosition>,
    limits: PageLimits,
) -> Result<LogPage, Error> {
    // A new reader begins at offset 0, and its first page has no removals.
    let range = ChangeRange {
        events_after: after.map_or(0, |after| after.offset()),
        removals_after: after.map(|after| after.removals_after()),
        until: i64::MAX,
    };
    let ChangePage {
        state,
        changes,
        up_to,
        ..
    } = read_changes(shared, ACCEPTED_AND_REMOVED, range, limits).await?;

    let end = state.end;
    let position = after.unwrap_or_else(|| LogPosition::start(end.epoch(), end.offset()));

    if is_of_other_log(&shared.database, position, &state).await? {
        return Ok(LogPage::StartAgain(Gap::OtherLog));
    }
    if position.removals_after() < state.forgotten_to {
        return Ok(LogPage::StartAgain(Gap::Forgotten));
    }

    Ok(LogPage::Changes {
        changes,
        next: position.at(up_to),
        is_end: up_to >= end.offset(),
    })
}

/// Returns `true` if the position has another epoch, lies beyond the log's end, or lies among the offsets that a jump
/// has skipped. In the last case, its reader has seen commits that were lost.
async fn is_of_other_log(database: &Database, position: LogPosition, log: &LogState) -> Result<bool, Error> {
    let highest_seen = position.removals_after();
    if position.epoch() != log.end.epoch() || highest_seen > log.end.offset() {
        return Ok(true);
    }
    // No jump has skipped an offset from `resumed_at` on, which usually saves the query.
    Ok(highest_seen < log.resumed_at && fail_over::fork(database, position).await?.is_some())
}

/// Reads the stored events at `offsets`, and stops once their JSON reaches `bytes`.
pub(crate) async fn accepted_at(
    shared: &SharedState,
    mut offsets: Vec<i64>,
    bytes: usize,
) -> Result<Vec<Change>, Error> {
    let mut found = Vec::new();
    let mut bytes_left = bytes.max(1);
    loop {
        let max_bytes = i64::try_from(bytes_left).unwrap_or(i64::MAX);
        let parameters = [(&offsets as _, Type::INT8_ARRAY), (&max_bytes as _, Type::INT8)];
        let rows = shared
            .database
            .read_planned(Planner::ByIndex, Duration::MAX, ACCEPTED_AT, &parameters)
            .await?;
        let intact = rows.iter().filter_map(|row| decode_accepted(row, &shared.damage));
        let mut intact = intact.collect::<Result<Vec<_>, _>>()?;

        // Damaged events do not count towards `bytes`, so another query makes up for them.
        bytes_left = bytes_left.saturating_sub(intact.iter().map(Change::json_bytes).sum());
        // The loop continues after the last row only if some event was damaged and bytes are left.
        let last = rows
            .last()
            .filter(|_| intact.len() < rows.len() && bytes_left > 0);
        found.append(&mut intact);
        let Some(last) = last else { return Ok(found) };
        offsets.retain(|offset| *offset > last.get("seq"));
    }
}

#[cfg(test)]
mod tests {
    use esker_db_postgres::Options;
    use esker_testing::postgres;

    use super::*;
    use crate::SCHEMA;

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn store_l02_a_page_of_the_log_does_not_read_the_rest() {
        let server = postgres::Database::new();
        let database = Database::open(&server.url(), Options::default(), &[SCHEMA])
            .await
            .unwrap();
        let mut transaction = database.begin_with(crate::BY_INDEX).await.unwrap();
        let page = next_changes(&format!("{ACCEPTED_AND_REMOVED} {EPHEMERAL}"));
        for statement in [
            "INSERT INTO {schema}.events SELECT s, s, s, s, 1, NULL, NULL, 'x' FROM generate_series(1, 3000, 3) s",
            "INSERT INTO {schema}.event_removals SELECT seq + 1, 'x', 'erased', 0 FROM {schema}.events",
            "INSERT INTO {schema}.ephemeral_events SELECT seq + 2, 0, 'x' FROM {schema}.events",
            &format!("PREPARE page (bigint, bigint, bigint, bigint, bigint) AS {page}"),
        ] {
            transaction.query(statement, &[]).await.unwrap();
        }
        let explain = "EXPLAIN (ANALYZE, COSTS OFF) EXECUTE page (0, 0, 3000, 10, 1000)";
        let plan = transaction.query(explain, &[]).await.unwrap();
        let plan: Vec<&str> = plan.iter().map(|row| row.get(0)).collect();
        let rows = |line: &&str| {
            line.split("rows=")
                .nth(1)?
                .split([' ', '.'])
                .next()?
                .parse::<u32>()
                .ok()
        };
        assert!(
            matches!(plan.iter().filter_map(rows).max(), Some(10..=30)),
            "{plan:#?}"
        );
    }
}
