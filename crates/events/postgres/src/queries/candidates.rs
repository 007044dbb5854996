//! The first step of a round: plans each filter's index scans, and executes them in the head cache or on the server.
//!
//! The scans that the server executes share one statement. Each reports where it stopped, so that the round knows how
//! far its candidates are complete.

use std::cmp::Reverse;

use esker_db_postgres::Error;
use esker_events_api::{
    audience::{Half, Reach, created_at},
    indexes::IndexStates,
    keys::Key,
};
use esker_nostr::Filter;
use tokio_postgres::Row;

use super::{
    MAX_CANDIDATES, QueryExecutor, RoundLimits, head_loader,
    index_scan::{IndexScan, Range},
    plan::plans,
    source::{Source, read_keys},
};
use crate::{
    heads::{EXHAUSTED, HeadRequest, SortKey, sort_key},
    parameters::Parameters,
};

/// To compare a filter's plans, the server counts at most this many rows of each scan.
const PROBE_ROWS: usize = 1000;
/// The most paths of a query that are merged from heads.
const MAX_PATHS: usize = 8192;
/// If some scans of a round need the server anyway, the remaining scans use the head cache only if they have more paths
/// than this.
const FEW_PATHS: usize = 32;

impl QueryExecutor<'_> {
    /// Finds the newest candidates of all filters. Returns `None` if every filter is finished.
    pub(super) async fn candidates(
        &mut self,
        source: &mut Source<'_>,
        wanted: RoundLimits,
    ) -> Result<Option<Candidates>, Error> {
        let mut parts = Vec::new();
        for (index, filter) in self.progress.filters.iter().enumerate() {
            let range = Range::after(self.progress.after, filter.since, filter.until);
            let Some(range) = range.filter(|_| self.progress.is_open(index)) else {
                continue;
            };

            let remaining = usize::try_from(self.progress.remaining[index]).unwrap_or(usize::MAX);
            // The extra candidate shows whether the result continues.
            let limit = self.scaled(
                wanted.events.min(remaining).saturating_add(self.spare),
                MAX_CANDIDATES,
            ) + 1;

            for &half in self.halves(index) {
                let Some(range) = range.within(half) else { continue };
                // If the reader sees only some rooms, the planner gets those rooms as a further tag condition.
                let narrowed = Reach::at(&self.reach, index).narrowed(filter, half);
                let scans = self
                    .cheapest_plan(source, narrowed.as_ref().unwrap_or(filter), range)
                    .await?;

                // A head holds a path's first rows, and public rows come before those of rooms. So heads serve the
                // rooms' half only in three cases, in which the scan has no public rows to get past: the reader's rooms
                // are its only author or tag condition, or the filter has ids, or it has the room tag `h`.
                let starts_at_head = half != Half::Rooms
                    || narrowed.is_some()
                        && filter.authors.is_none()
                        && filter.tags.is_empty()
                        && filter.tags_all.is_empty()
                    || filter.ids.is_some()
                    || filter.tags.iter().any(|tag| tag.name == 'h');
                parts.extend(scans.into_iter().map(|scan| FilterScan {
                    filter: index,
                    has_heads: starts_at_head && scan.has_heads(),
                    scan,
                    range,
                    limit,
                }));
            }
        }
        if parts.is_empty() {
            return Ok(None);
        }

        let mut candidates = Candidates {
            newest_offset: i64::MAX,
            ends: vec![None; self.progress.filters.len()],
            ..Candidates::default()
        };
        let requests = self.head_requests(source, &mut parts);
        // The head cache serves the first scans if it can, and the server executes the rest.
        let mut rest = &parts[..];
        if !requests.is_empty() {
            let found = head_loader::keys(self.shared, source, &requests).await?;
            self.uses_heads = found.is_some();
            if let Some((newest_offset, keys)) = found {
                candidates.newest_offset = newest_offset;
                for (part, keys) in parts.iter().zip(keys) {
                    candidates.add(part, keys, EXHAUSTED);
                }
                rest = &parts[requests.len()..];
            }
        }

        if !rest.is_empty() {
            self.scan(source, rest, &mut candidates).await?;
        }

        candidates
            .keys
            .sort_unstable_by_key(|key| Reverse(key.in_order()));
        candidates.keys.dedup();
        Ok(Some(candidates))
    }

    /// Moves the scans that the head cache should serve to the front, and returns their requests. A write
    /// cannot use the cache, which lacks its uncommitted changes.
    fn head_requests(&self, source: &Source<'_>, parts: &mut [FilterScan]) -> Vec<HeadRequest> {
        parts.sort_by_key(|part| !part.has_heads);
        let (cacheable, others) = parts.split_at(parts.partition_point(|part| part.has_heads));

        let paths: usize = cacheable.iter().map(|part| part.scan.count_paths()).sum();
        // Even one scan of lists is worth caching, because it costs the server a search for each replaceable kind.
        let has_lists = cacheable
            .iter()
            .any(|part| matches!(part.scan, IndexScan::Lists(..)));
        let pays = paths <= MAX_PATHS && (others.is_empty() || paths > FEW_PATHS || has_lists);
        if !self.uses_heads || !pays || matches!(source, Source::Write(_)) {
            return Vec::new();
        }

        cacheable
            .iter()
            .filter_map(|part| part.scan.head_request(part.range, part.limit))
            .collect()
    }

    /// Runs the scans on the server, all in one statement.
    async fn scan(
        &self,
        source: &mut Source<'_>,
        parts: &[FilterScan],
        candidates: &mut Candidates,
    ) -> Result<(), Error> {
        let mut parameters = Parameters::default();
        let mut scans = Vec::new();
        for FilterScan {
            scan, range, limit, ..
        } in parts
        {
            let feed = self
                .tries_feed_scan
                .then(|| scan.feed(*range, *limit, &mut parameters));
            let feed = feed.flatten();
            candidates.used_feed_scan |= feed.is_some();
            // An ordinary scan has the same columns as a feed scan. The two nulls stand for the sort key at which a
            // feed scan has given up.
            let keys = feed.unwrap_or_else(|| {
                let newest = scan.newest(*range, *limit, &mut parameters);
                format!(
                    "SELECT array_agg(time), array_agg(id_order), array_agg(seq), NULL::bigint, NULL::bigint \
                     FROM ({newest}) w"
                )
            });
            scans.push(format!(
                "SELECT {} AS scan_number, k.* FROM ({keys}) k",
                scans.len()
            ));
        }

        let scans = scans.join(" UNION ALL ");
        let sql =
            format!("l.last_offset, w.*, l.has_audiences FROM {{schema}}.event_log l CROSS JOIN ({scans}) w");
        for row in source.select(&sql, &parameters).await? {
            let found = ScanRow::read(&row);
            candidates.newest_offset = candidates.newest_offset.min(found.newest_offset);
            self.shared.note_audiences(found.has_audiences);
            candidates.add(
                &parts[found.scan_number],
                found.keys,
                found.feed_end.unwrap_or(EXHAUSTED),
            );
        }
        Ok(())
    }

    /// Chooses the plan that has the fewest index rows in the range.
    async fn cheapest_plan(
        &self,
        source: &mut Source<'_>,
        filter: &Filter,
        range: Range,
    ) -> Result<Vec<IndexScan>, Error> {
        let mut indexes = IndexStates::default();
        if filter.long_names().next().is_some() {
            // Tag names with more than one letter have optional indexes, which a plan can use only once they are built.
            // Their states are not cached, because a fail-over can undo part of a build.
            let rows = source
                .select("indexes FROM {schema}.event_log", &Parameters::default())
                .await?;
            indexes = IndexStates::parse(rows.first().map_or("", |row| row.get(1)));
        }

        let mut plans = plans(&indexes.covered(filter), self.shared.secret);
        if plans.len() == 1 {
            return Ok(plans.swap_remove(0));
        }

        let mut parameters = Parameters::default();
        // One statement counts the rows of all plans, with one column for each plan.
        let mut counts = Vec::with_capacity(plans.len());
        for plan in &plans {
            let scans = plan
                .iter()
                .map(|scan| format!("({})", scan.count(range, PROBE_ROWS, &mut parameters)));
            counts.push(scans.collect::<Vec<_>>().join(" + "));
        }
        let rows = source.select(&counts.join(", "), &parameters).await?;

        let count = |plan: &usize| rows.first().map_or(0, |row| row.get::<_, i64>(plan + 1));
        let best = (0..plans.len()).min_by_key(count).unwrap_or_default();
        Ok(plans.swap_remove(best))
    }
}

/// One result row of the statement with a round's scans.
struct ScanRow {
    newest_offset: i64,
    scan_number: usize,
    keys: Vec<Key>,
    /// The sort key at which a feed scan has given up.
    feed_end: Option<SortKey>,
    has_audiences: bool,
}

impl ScanRow {
    fn read(row: &Row) -> Self {
        let feed_end = row.get::<_, Option<i64>>(6).zip(row.get(7));
        Self {
            newest_offset: row.get(1),
            scan_number: usize::try_from(row.get::<_, i32>(2)).unwrap_or_default(),
            keys: read_keys(row, 3).collect(),
            feed_end: feed_end.map(|(time, id_order)| SortKey::new(time, id_order)),
            has_audiences: row.get(8),
        }
    }
}

/// A scan for one of the filters.
struct FilterScan {
    /// The index of the filter in the query.
    filter: usize,
    scan: IndexScan,
    /// True if the head cache can serve the scan.
    has_heads: bool,
    range: Range,
    limit: usize,
}

/// The candidates of one round.
#[derive(Default)]
pub(super) struct Candidates {
    /// The offset up to which both the cache and the server had seen all changes.
    pub(super) newest_offset: i64,
    /// The newest first.
    pub(super) keys: Vec<Key>,
    /// For each filter, the newest sort key at which one of its scans stopped. Candidates may be missing from that
    /// key down. It is `EXHAUSTED` if the scans have read their whole ranges, and `None` for a finished filter.
    pub(super) ends: Vec<Option<SortKey>>,
    /// True if some candidates come from [`IndexScan::feed`].
    pub(super) used_feed_scan: bool,
}

impl Candidates {
    /// Adds the keys of a scan, and records where it stopped. A scan that has reached its limit stopped at its oldest
    /// key. Any other stopped at `end`, which is `EXHAUSTED` (the lowest sort key) unless a feed scan gave up.
    fn add(&mut self, part: &FilterScan, keys: Vec<Key>, end: SortKey) {
        let oldest = keys.iter().min().filter(|_| keys.len() >= part.limit);
        let stop = oldest.map_or(end, |key| sort_key(*key));
        let unshifted = SortKey::new(created_at(stop.time), stop.id_order);
        self.ends[part.filter] = self.ends[part.filter].max(Some(unshifted));
        self.keys.extend(keys);
    }
}
