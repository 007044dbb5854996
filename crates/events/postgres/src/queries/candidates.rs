//! The first step of a round: finds the *candidates*, which are the keys of the newest events that may match.
//!
//! 1. Each unfinished filter gets a plan, which is a few index scans, for each half of the indexes that it may read.
//! 2. The [head cache](crate::heads) serves the scans that it covers, if that is worthwhile.
//! 3. The server runs all other scans in one statement.
//!
//! Every scan has a limit, so it may stop before the end of its range. The candidates record where, because the round
//! may return events only down to there.

use std::cmp::Reverse;

use esker_db_postgres::Error;
use esker_events_api::{
    audience::{Half, Reach, created_at},
    keys::Key,
};
use esker_nostr::Filter;
use tokio_postgres::Row;

use super::{
    QueryExecutor, RoundLimits, head_loader,
    index_scan::{IndexScan, Range},
    plan::cheapest_plan,
    source::{Source, read_keys},
};
use crate::{
    heads::{EXHAUSTED, HeadRequest, SortKey, sort_key},
    parameters::Parameters,
};

/// The most paths of a query that are merged from heads.
const MAX_PATHS: usize = 8192;
/// If some scans of a round need the server anyway, the remaining scans use the head cache only if they have more paths
/// than this.
const FEW_PATHS: usize = 32;

/// The candidates of one round.
#[derive(Default)]
pub(super) struct Candidates {
    /// The offset up to which both the cache and the server had seen all changes.
    pub(super) newest_offset: i64,
    /// The newest first.
    pub(super) keys: Vec<Key>,
    /// For each filter, the newest sort key at which one of its scans stopped. Candidates may be missing from that
    /// key down. It is `EXHAUSTED` if the scans have read their whole ranges, and `None` for a finished filter.
    pub(super) stopped_at: Vec<Option<SortKey>>,
    /// True if some candidates come from [`IndexScan::feed`].
    pub(super) used_feed_scan: bool,
}

impl Candidates {
    /// Adds the keys of a scan, and records where it stopped: at its oldest key if it has reached its limit, and
    /// otherwise at the end of its range, unless it is a feed scan that gave up.
    fn add(&mut self, scan: &FilterScan, keys: Vec<Key>, gave_up_at: Option<SortKey>) {
        let limit_reached_at = keys.iter().min().filter(|_| keys.len() >= scan.limit);
        let in_index = limit_reached_at.map_or(gave_up_at.unwrap_or(EXHAUSTED), |key| sort_key(*key));
        // The rooms' half stores shifted times, and results are ordered by the real ones.
        let in_result = SortKey::new(created_at(in_index.time), in_index.id_order);

        let stopped_at = &mut self.stopped_at[scan.filter_index];
        *stopped_at = (*stopped_at).max(Some(in_result));
        self.keys.extend(keys);
    }
}

/// An index scan for one of the query's filters, with its bounds in this round.
struct FilterScan {
    filter_index: usize,
    scan: IndexScan,
    is_cacheable: bool,
    range: Range,
    limit: usize,
}

impl QueryExecutor<'_> {
    /// Finds the newest candidates of all filters. Returns `None` if every filter is finished.
    pub(super) async fn find_candidates(
        &mut self,
        source: &mut Source<'_>,
        wanted: RoundLimits,
    ) -> Result<Option<Candidates>, Error> {
        let mut scans = self.plan_scans(source, wanted).await?;
        if scans.is_empty() {
            return Ok(None);
        }
        scans.sort_by_key(|scan| !scan.is_cacheable);
        let (cacheable, uncacheable) = scans.split_at(scans.partition_point(|scan| scan.is_cacheable));

        let mut candidates = Candidates {
            newest_offset: i64::MAX,
            stopped_at: vec![None; self.progress.filters.len()],
            ..Candidates::default()
        };
        // A write cannot use the cache, which lacks its uncommitted changes.
        let tries_cache = self.uses_heads
            && !matches!(source, Source::Write(_))
            && is_worth_caching(cacheable, !uncacheable.is_empty());
        let mut for_server = &scans[..];
        if tries_cache {
            let requests: Vec<HeadRequest> = cacheable.iter().filter_map(FilterScan::head_request).collect();
            match head_loader::serve(self.shared, source, &requests).await? {
                Some(served) => {
                    candidates.newest_offset = served.newest_offset;
                    for (scan, keys) in cacheable.iter().zip(served.keys_by_request) {
                        candidates.add(scan, keys, None);
                    }
                    for_server = uncacheable;
                }
                None => self.uses_heads = false,
            }
        }
        if !for_server.is_empty() {
            self.scan_on_server(source, for_server, &mut candidates).await?;
        }

        candidates
            .keys
            .sort_unstable_by_key(|key| Reverse(key.in_order()));
        candidates.keys.dedup();
        Ok(Some(candidates))
    }

    /// Chooses the scans that continue each unfinished filter from the cursor.
    async fn plan_scans(
        &self,
        source: &mut Source<'_>,
        wanted: RoundLimits,
    ) -> Result<Vec<FilterScan>, Error> {
        let mut scans = Vec::new();
        for (filter_index, filter) in self.progress.filters.iter().enumerate() {
            let range = Range::after(self.progress.after, filter.since, filter.until);
            let Some(range) = range.filter(|_| self.progress.is_open(filter_index)) else {
                continue;
            };

            let remaining = usize::try_from(self.progress.remaining[filter_index]).unwrap_or(usize::MAX);
            let limit = self.read_size.candidates(wanted.events.min(remaining));

            for &half in self.halves(filter_index) {
                let Some(range) = range.within(half) else { continue };
                // If the reader sees only some rooms, the planner gets those rooms as a further tag condition.
                let in_own_rooms = Reach::at(&self.reach, filter_index).narrowed(filter, half);
                let planned_filter = in_own_rooms.as_ref().unwrap_or(filter);
                let plan = cheapest_plan(source, planned_filter, range, self.shared.secret).await?;

                // A head holds a path's first rows, and public rows come before those of rooms.
                let starts_at_head =
                    half != Half::Rooms || skips_no_public_rows(filter, in_own_rooms.is_some());
                scans.extend(plan.into_iter().map(|scan| FilterScan {
                    filter_index,
                    is_cacheable: starts_at_head && scan.has_heads(),
                    scan,
                    range,
                    limit,
                }));
            }
        }
        Ok(scans)
    }

    /// Runs the scans in one statement, and adds their keys to `candidates`.
    async fn scan_on_server(
        &self,
        source: &mut Source<'_>,
        scans: &[FilterScan],
        candidates: &mut Candidates,
    ) -> Result<(), Error> {
        let mut parameters = Parameters::default();
        let mut selects = Vec::new();
        for (number, scan) in scans.iter().enumerate() {
            let feed = if self.tries_feed_scan {
                scan.scan.feed(scan.range, scan.limit, &mut parameters)
            } else {
                None
            };
            candidates.used_feed_scan |= feed.is_some();
            let keys = feed.unwrap_or_else(|| scan.select_keys(&mut parameters));
            selects.push(format!("SELECT {number} AS scan_number, k.* FROM ({keys}) k"));
        }

        let selects = selects.join(" UNION ALL ");
        let sql = format!(
            "l.last_offset, w.*, l.has_audiences FROM {{schema}}.event_log l CROSS JOIN ({selects}) w"
        );
        for row in source.select(&sql, &parameters).await? {
            let found = ScanRow::read(&row);
            candidates.newest_offset = candidates.newest_offset.min(found.newest_offset);
            self.shared.note_audiences(found.has_audiences);
            candidates.add(&scans[found.scan_number], found.keys, found.gave_up_at);
        }
        Ok(())
    }
}

impl FilterScan {
    fn head_request(&self) -> Option<HeadRequest> {
        self.scan.head_request(self.range, self.limit)
    }

    /// Builds a query with the columns of a [feed scan](IndexScan::feed): three arrays with the parts of the keys, and
    /// the sort key at which it gave up, which is null here.
    fn select_keys(&self, parameters: &mut Parameters<'_>) -> String {
        let newest = self.scan.newest(self.range, self.limit, parameters);
        format!(
            "SELECT array_agg(time), array_agg(id_order), array_agg(seq), NULL::bigint, NULL::bigint \
             FROM ({newest}) w"
        )
    }
}

/// Returns `true` if the filter's scans of the rooms' half have no public rows to get past. That holds if it looks up
/// ids or the room tag `h`, or if the reader's own rooms are its only author or tag condition.
fn skips_no_public_rows(filter: &Filter, is_limited_to_own_rooms: bool) -> bool {
    let has_no_author_or_tag =
        filter.authors.is_none() && filter.tags.is_empty() && filter.tags_all.is_empty();
    is_limited_to_own_rooms && has_no_author_or_tag
        || filter.ids.is_some()
        || filter.tags.iter().any(|tag| tag.name == 'h')
}

/// Returns `true` if the head cache is expected to serve these scans faster than the server.
fn is_worth_caching(cacheable: &[FilterScan], needs_server_anyway: bool) -> bool {
    let paths: usize = cacheable.iter().map(|part| part.scan.estimated_paths()).sum();
    // Even one scan of lists is worth caching, because it costs the server a search for each replaceable kind.
    let has_lists = cacheable
        .iter()
        .any(|part| matches!(part.scan, IndexScan::Lists(..)));
    !cacheable.is_empty() && paths <= MAX_PATHS && (!needs_server_anyway || paths > FEW_PATHS || has_lists)
}

/// One result row of the statement in [`QueryExecutor::scan_on_server`].
struct ScanRow {
    newest_offset: i64,
    scan_number: usize,
    keys: Vec<Key>,
    /// Only a feed scan can give up before its limit.
    gave_up_at: Option<SortKey>,
    has_audiences: bool,
}

impl ScanRow {
    /// Column 0 belongs to [`Source::select`].
    fn read(row: &Row) -> Self {
        let gave_up_at = row.get::<_, Option<i64>>(6).zip(row.get(7));
        Self {
            newest_offset: row.get(1),
            scan_number: usize::try_from(row.get::<_, i32>(2)).unwrap_or_default(),
            keys: read_keys(row, 3).collect(),
            gave_up_at: gave_up_at.map(|(time, id_order)| SortKey::new(time, id_order)),
            has_audiences: row.get(8),
        }
    }
}
