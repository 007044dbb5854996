//! Counts the matches of a filter that has only kinds and times, without reading any event (STORE-C01).
//!
//! The table `esker_event_kinds` has each kind's number of `events`, and how many of them belong to rooms. It serves a
//! filter without times. For a filter with `since` or `until`, the index rows of each half are counted instead.

use esker_db_sqlite::{
    Error as DatabaseError, Snapshot,
    rusqlite::{Connection, params},
};
use esker_events_api::{Error, Filters, audience::Reach};
use esker_nostr::Filter;

use crate::{SqliteStore, audiences, store::error, vanishing::Vanishing, view::newest_offset};

/// Counts all events, and includes those of rooms if `?1` is true.
pub(crate) const COUNT_ALL: &str =
    "SELECT coalesce(sum(max(events - iif(?1, 0, room_events), 0)), 0) FROM esker_event_kinds";
pub(crate) const COUNT_TIME: &str = "SELECT count(*) FROM esker_events_by_time WHERE time BETWEEN ?1 AND ?2";
pub(crate) const COUNT_KIND: &str =
    "SELECT count(*) FROM esker_events_by_kind WHERE kind = ?3 AND time BETWEEN ?1 AND ?2";
/// Like `COUNT_ALL`, for the kind `?2`.
const COUNT_KIND_ALL: &str = "SELECT coalesce(sum(max(events - iif(?1, 0, room_events), 0)), 0) FROM esker_event_kinds WHERE kind = ?2";
/// Tests whether a stored event has expired by `?1`.
const HIDDEN: &str = "SELECT EXISTS (SELECT 1 FROM esker_events_by_expiry WHERE expires <= ?1)";

impl SqliteStore {
    /// A count that comes from an index alone, and the newest offset that it includes.
    ///
    /// Returns `None` if events must be read. `filter` is the only one of `filters`, which an error message quotes.
    /// `with_rooms` counts the events that only a room's members may read too.
    pub(crate) async fn fast_count(
        &self,
        filter: &Filter,
        filters: &Filters,
        with_rooms: bool,
    ) -> Result<Option<(u64, i64)>, Error> {
        let filter = filter.clone();
        let expired_by = self
            .shared
            .options
            .hide_expired
            .then(|| self.shared.options.clock.now());
        let budget = self.shared.options.query_budget;

        let counted = self
            .database
            .read(budget, move |snapshot: &mut Snapshot<'_>| {
                let sql = snapshot.connection();
                Ok(count_from_index(sql, &filter, with_rooms, expired_by)?.zip(Some(newest_offset(sql)?)))
            })
            .await;
        match counted {
            Err(DatabaseError::OverBudget(_)) => Err(Error::over_budget(budget, filters)),
            other => other.map_err(error),
        }
    }
}

/// Counts a [plain](esker_events_api::Progress::plain) filter, which names only kinds and times. Events that have
/// expired by `expired_by` are hidden. Expired and vanished (NIP-62) events keep their rows until they are removed in
/// the background. While there is such an event, the count would be too high, and this returns `None`.
///
/// The events of rooms are counted only if `with_rooms` is true.
fn count_from_index(
    sql: &Connection,
    filter: &Filter,
    with_rooms: bool,
    expired_by: Option<i64>,
) -> Result<Option<u64>, DatabaseError> {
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
