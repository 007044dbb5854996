//! Counts that need no event: of everything, or of kinds within times, from an index (STORE-C01).

use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, params},
};
use esker_events_api::audience::Reach;
use esker_nostr::Filter;

use crate::{audiences, vanishing::Vanishing};

pub(crate) const COUNT_ALL: &str =
    "SELECT coalesce(sum(max(events - iif(?1, 0, room_events), 0)), 0) FROM esker_event_kinds";
pub(crate) const COUNT_TIME: &str = "SELECT count(*) FROM esker_events_by_time WHERE time BETWEEN ?1 AND ?2";
pub(crate) const COUNT_KIND: &str =
    "SELECT count(*) FROM esker_events_by_kind WHERE kind = ?3 AND time BETWEEN ?1 AND ?2";
const COUNT_KIND_ALL: &str = "SELECT coalesce(sum(max(events - iif(?1, 0, room_events), 0)), 0) FROM esker_event_kinds WHERE kind = ?2";
const HIDDEN: &str = "SELECT EXISTS (SELECT 1 FROM esker_events_by_expiry WHERE expires <= ?1)";

/// The count of a [plain](esker_events_api::Progress::plain) filter. `expired_by` is the time by which
/// expired events are hidden. While such an event waits for the sweep, or a vanished one still has rows, an
/// index cannot count, and this gives `None`.
pub(crate) fn fast_count(
    sql: &Connection,
    filter: &Filter,
    with_rooms: bool,
    expired_by: Option<i64>,
) -> Result<Option<u64>, Error> {
    let is_hidden = |now| sql.prepare_cached(HIDDEN)?.query_row([now], |row| row.get(0));
    if Vanishing::read(sql)?.any || expired_by.map_or(Ok(false), is_hidden)? {
        return Ok(None);
    }

    let mut count = 0;
    if filter.since.is_none() && filter.until.is_none() {
        match &filter.kinds {
            None => {
                count = sql
                    .prepare_cached(COUNT_ALL)?
                    .query_row([with_rooms], |row| row.get(0))?;
            }
            Some(kinds) => {
                let mut statement = sql.prepare_cached(COUNT_KIND_ALL)?;
                for kind in kinds.iter() {
                    count += statement.query_row(params![with_rooms, kind], |row| row.get::<_, u64>(0))?;
                }
            }
        }
    } else {
        let reach = if with_rooms { Reach::ALL } else { Reach::PUBLIC };
        for half in reach.halves(|| audiences::are_assigned(sql))? {
            let (since, until) =
                half.times(filter.since.unwrap_or(i64::MIN), filter.until.unwrap_or(i64::MAX));
            let Some(kinds) = &filter.kinds else {
                count += sql
                    .prepare_cached(COUNT_TIME)?
                    .query_row([since, until], |row| row.get::<_, u64>(0))?;
                continue;
            };
            let mut statement = sql.prepare_cached(COUNT_KIND)?;
            for kind in kinds.iter() {
                count += statement.query_row(params![since, until, kind], |row| row.get::<_, u64>(0))?;
            }
        }
    }

    Ok(Some(filter.limit.map_or(count, |limit| count.min(limit))))
}
