//! Executes queries on PostgreSQL. A page of results is read in one or more *rounds*, each with three steps:
//!
//! 1. Scan the indexes for each filter's newest *candidates*: the events that may match. The scans run in the
//!    [head cache](crate::heads), or in one statement on the server.
//! 2. Fetch the candidates' JSON (their *texts*), from the event cache or from the server.
//! 3. Compare each candidate with the filters, because a scan covers only some of a filter's conditions, and
//!    different authors or tags can have the same 64-bit value in an index.
//!
//! # Order
//!
//! An event's *sort key* is its time and a number made from the first 64 bits of its id. Scans run from the greatest
//! sort key down, so the newest event comes first. A `Key` is a sort key with the event's *offset* (`seq`) in the
//! change log. The query's cursor holds a *position*, which is a time and a whole id.
//!
//! Every scan has a limit, so the scans of a round stop at different sort keys. A round returns events only
//! as far as the scans of all unfinished filters have read. Otherwise the cursor could skip an event. For example, if
//! one scan stops at time 90 and another at 70, the events from 90 down wait for the next round.
//!
//! The statements share no snapshot. Instead, the first round fixes an offset (`as_of`), and all rounds
//! ignore the events that were stored after it.
//!
//! # Scans
//!
//! - A *plan* is a set of index scans that together find all matches of a filter.
//! - A *path* is the range of an index under one author, tag or id and one kind. Its *head* is its newest rows, which
//!   the head cache keeps in memory.
//! - A *feed scan* serves a filter with many authors by reading the newest events of each kind, instead of seeking to
//!   each author. It gives up early if too few of those events are by the authors.
//! - Each index has two *halves*: one for the events of rooms (NIP-29 groups), which are said to have an *audience*,
//!   and one for the other, *public* events. The rooms' half stores times shifted below all public ones.
//!   `Key::in_order` and `created_at` undo that shift.
//!
//! A `Source` is the connection that runs the statements. Its result columns count from 1.

mod counting;
mod head_loader;
mod head_statements;
mod index_only;
mod index_scan;
mod plan;
#[cfg(test)]
mod query_plans;
mod source;
mod store_version;
mod texts;

use std::{cmp::Reverse, convert::Infallible};

use bytes::Bytes;
use esker_db_postgres::Error;
use esker_events_api::{
    Progress,
    admission::position,
    audience::{Half, Reach, Reaches, created_at},
    indexes::IndexStates,
    keys::Key,
    recent::Stored,
};
use esker_nostr::{Canonical, EventFields, Filter};

pub(crate) use self::{
    source::Source,
    store_version::{RouteRequest, VersionRequest},
};
use crate::{
    heads::{EXHAUSTED, HeadRequest, SortKey, sort_key},
    parameters::Parameters,
    queries::{
        index_scan::{IndexScan, Range},
        plan::plans,
        source::read_keys,
    },
    writing::Writer,
};

/// The most that one round should return.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundLimits {
    pub(crate) events: usize,
    /// Bytes of JSON. The first event is returned even if it is larger.
    pub(crate) bytes: usize,
}

impl RoundLimits {
    /// The events that a count or a snapshot reads at a time.
    pub(crate) const MANY: Self = Self {
        events: 1000,
        bytes: 4 << 20,
    };
}

/// The result of a round.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// The `seq` and the JSON of the events, in order.
    pub(crate) events: Vec<(i64, Bytes)>,
    /// True if the result may have more events.
    pub(crate) more: bool,
}

/// Runs one query round by round, and adapts the size of its statements to the share of candidates that
/// match.
pub(crate) struct QueryExecutor<'w> {
    /// The cursor: the position that was reached, and the number of events that each filter may still return.
    pub(crate) progress: Progress,
    /// For each filter, whether it covers public events, and which rooms.
    pub(crate) reach: Reaches,
    /// The state that all calls on this store share, such as its database and its caches.
    writer: &'w Writer,
    /// Events that expire at this time or before are hidden.
    expired_by: Option<i64>,
    /// The candidates to read for each event that is wanted. It grows while few of them match.
    overfetch: usize,
    /// The candidates to read on top of the wanted number: 0 in the first round, and then `SPARE_CANDIDATES`.
    spare: usize,
    /// Multiplies the limits further, without a bound. It grows while so many candidates share one sort key
    /// that a round cannot get past them.
    tie_factor: usize,
    /// True until a round returns too few events. Until then, filters with many authors use
    /// [`IndexScan::feed`].
    tries_feed_scan: bool,
    /// True until the head cache fails to answer this query.
    uses_heads: bool,
}

/// The most candidates that a statement finds for a filter, unless they all share a sort key.
const MAX_CANDIDATES: usize = 2048;
/// A later round reads this many extra candidates. Otherwise a few that do not match would cause yet another round.
const SPARE_CANDIDATES: usize = 8;
/// The most bytes of JSON that a round asks for.
const MAX_BYTES: usize = 4 << 20;
/// To compare a filter's plans, the server counts at most this many rows of each scan.
const PROBE_ROWS: usize = 1000;
/// The most paths of a query that are merged from heads.
const MAX_PATHS: usize = 8192;
/// If some scans of a round need the server anyway, the remaining scans use the head cache only if they have more paths
/// than this.
const FEW_PATHS: usize = 32;

/// A query for the newest offset, without the `SELECT` that `Source::select` adds.
const NEWEST_OFFSET: &str = "last_offset FROM {schema}.event_log";

impl<'w> QueryExecutor<'w> {
    /// Creates an executor that continues the query from `progress`.
    pub(crate) fn new(writer: &'w Writer, progress: Progress, expired_by: Option<i64>) -> Self {
        // A scan by author or tag without kinds is expensive to repeat. It also finds events of private kinds, which a
        // reader sees only as their author or recipient. So such a query starts with twice the candidates.
        let meets_private_kinds = |filter: &Filter| {
            filter.kinds.is_none()
                && filter.reader.is_some()
                && (filter.authors.is_some() || !filter.tags.is_empty())
        };

        Self {
            overfetch: 1 + usize::from(progress.filters.iter().any(meets_private_kinds)),
            progress,
            reach: Reaches::default(),
            writer,
            expired_by,
            spare: 0,
            tie_factor: 1,
            tries_feed_scan: true,
            // A head is validated by the store's *generation*, a number that changes when rows may have changed without
            // a log entry, as after a crash. A standby server cannot read that number.
            uses_heads: writer.uses_heads && !writer.database.is_standby(),
        }
    }

    /// Runs one round and advances the progress. A round without events need not be the last.
    pub(crate) async fn next(
        &mut self,
        source: &mut Source<'_>,
        wanted: RoundLimits,
    ) -> Result<Round, Error> {
        let mut round = Round::default();
        let knew_audiences = self.writer.knows_audiences();
        let Some(candidates) = self.candidates(source, wanted).await? else {
            // No filter can match, but even an empty result must report its offset.
            if self.progress.as_of.is_none() {
                let newest = source.select(NEWEST_OFFSET, &Parameters::default()).await?;
                self.progress.as_of = newest.first().map(|row| row.get(1));
            }
            return Ok(round);
        };

        // The scans were planned for a store without rooms, but their result has just told `writer` that the store has
        // some. The next round plans them again, for both halves.
        if self.writer.knows_audiences() != knew_audiences {
            round.more = true;
            return Ok(round);
        }

        // A replica that supplies the texts must have all changes up to this offset.
        source.needs(candidates.newest_offset);
        let texts = self.texts(source, &candidates.keys, wanted).await?;
        let before = self.progress.after;
        let read = texts.len();
        round.more = !self.take_matches(&candidates, texts, wanted, &mut round.events);

        // If fewer than half of the candidates were returned, read more next time. A feed scan that stops early leaves
        // candidates for the next round, which says nothing about how many of them match.
        if round.events.len() * 2 < read && !candidates.used_feed_scan {
            self.overfetch = self.overfetch.saturating_mul(4).min(MAX_CANDIDATES);
        }

        self.spare = SPARE_CANDIDATES;

        // A round that has not moved the cursor is stuck among candidates with one sort key, and needs higher limits.
        // While feed scans are tried, the limits stay, because the next round scans by author instead.
        let is_stuck = round.more && self.progress.after == before && !self.tries_feed_scan;
        // Give up feed scans once a round returns fewer events than wanted although the result continues.
        self.tries_feed_scan &= !round.more || round.events.len() >= wanted.events;
        self.tie_factor = if is_stuck {
            self.tie_factor.saturating_mul(8)
        } else {
            1
        };
        Ok(round)
    }

    /// The halves of the indexes that a filter scans. Each index keeps public events apart from those of
    /// rooms.
    fn halves(&self, filter: usize) -> &'static [Half] {
        let Ok(halves) =
            Reach::at(&self.reach, filter).halves(|| Ok::<_, Infallible>(self.writer.knows_audiences()));
        halves
    }

    /// Scales a number of candidates or bytes by `overfetch`, up to `most`, and then by `tie_factor`.
    fn scaled(&self, number: usize, most: usize) -> usize {
        let number = number.saturating_mul(self.overfetch).clamp(1, most);
        number.saturating_mul(self.tie_factor)
    }

    /// Finds the newest candidates of all filters. Returns `None` if every filter is finished.
    async fn candidates(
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
        // The head cache answers the first scans if it can, and the server runs the rest.
        let mut rest = &parts[..];
        if !requests.is_empty() {
            let found = head_loader::keys(self.writer, source, &requests).await?;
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

    /// Moves the scans that the head cache should answer to the front, and returns their requests. A write
    /// cannot use the cache, which lacks its uncommitted changes.
    fn head_requests(&self, source: &Source<'_>, parts: &mut [FilterScan]) -> Vec<HeadRequest> {
        parts.sort_by_key(|part| !part.has_heads);
        let (cacheable, others) = parts.split_at(parts.partition_point(|part| part.has_heads));

        let paths: usize = cacheable.iter().map(|part| part.scan.count_paths()).sum();
        // `Lists` scans the tags of replaceable events. Even one such scan is worth caching, because it costs the
        // server a search for each replaceable kind.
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
        // Columns: 1 newest offset, 2 scan number, 3-5 keys, 6-7 end of a feed scan, 8 `has_audiences`.
        for row in source.select(&sql, &parameters).await? {
            let part = &parts[usize::try_from(row.get::<_, i32>(2)).unwrap_or_default()];
            let end = row.get::<_, Option<i64>>(6).zip(row.get(7));
            candidates.newest_offset = candidates.newest_offset.min(row.get(1));
            self.writer.note_audiences(row.get(8));
            candidates.add(part, read_keys(&row, 3).collect(), end.unwrap_or(EXHAUSTED));
        }
        Ok(())
    }

    /// Fetches the JSON of the first candidates, within the round's limits. An event that was removed
    /// meanwhile is `None`.
    async fn texts(
        &self,
        source: &mut Source<'_>,
        keys: &[Key],
        wanted: RoundLimits,
    ) -> Result<Vec<Option<Stored>>, Error> {
        let most = self.scaled(wanted.events.saturating_add(self.spare), MAX_CANDIDATES) + 1;
        let keys = &keys[..keys.len().min(most)];
        texts::of(self.writer, source, keys, self.scaled(wanted.bytes, MAX_BYTES)).await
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

        // `covered` leaves out the conditions on tags without a built index. `secret` is the key of the hash that turns
        // tags into index values.
        let mut plans = plans(&indexes.covered(filter), self.writer.secret);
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

    /// Appends the matching candidates to `events`, in order, and advances the progress. `texts` has the JSON of the
    /// first candidates. Returns `true` if the result is complete.
    fn take_matches(
        &mut self,
        candidates: &Candidates,
        texts: Vec<Option<Stored>>,
        wanted: RoundLimits,
        events: &mut Vec<(i64, Bytes)>,
    ) -> bool {
        let Candidates {
            newest_offset,
            keys,
            ends,
            ..
        } = candidates;
        let as_of = *self.progress.as_of.get_or_insert(*newest_offset);
        // The first candidate whose text was not fetched.
        let next = keys.get(texts.len());
        let mut texts = texts.into_iter();
        // The filters that are still unfinished.
        let mut open: Vec<usize> = (0..ends.len()).filter(|filter| ends[*filter].is_some()).collect();
        let mut bytes = 0;

        // A sort key has only the first 64 bits of the id. Candidates that share one form a group, which must
        // be read completely before it can be ordered by whole ids.
        for group in keys.chunk_by(|a, b| a.same_sort_key(*b)) {
            // `end` is the newest sort key at which a scan of an unfinished filter has stopped.
            let Some(end) = open.iter().filter_map(|filter| ends[*filter]).max() else {
                return true;
            };
            // Stop where a scan or the fetched texts ended, since this group may be incomplete.
            if sort_key(group[0].in_order()) <= end || next.is_some_and(|next| next.same_sort_key(group[0])) {
                return false;
            }

            // `last` is the last position that this sort key can stand for. The cursor moves there once the group is
            // finished, even if none of its events has matched.
            let last = group[0].position();
            let mut group: Vec<(Key, Stored)> = group
                .iter()
                .zip(texts.by_ref())
                .filter_map(|(key, stored)| Some((*key, stored?)))
                .filter(|(key, stored)| self.is_visible(*key, stored, as_of))
                .collect();
            if group.len() > 1 {
                group.sort_by_key(|(_, stored)| Canonical::new(&stored.json).id());
            }

            for (key, Stored { json, .. }) in group {
                let event = Canonical::new(&json);
                let is_matching = |filter: &usize| self.progress.filters[*filter].matches(&event);
                let matching: Vec<usize> = open.iter().copied().filter(is_matching).collect();
                // An earlier round or page has covered this event.
                let is_given = self.progress.after.is_some_and(|after| position(&event) <= after);
                if matching.is_empty() || is_given {
                    continue;
                }
                if events.len() >= wanted.events || !events.is_empty() && bytes >= wanted.bytes {
                    return false;
                }

                bytes += json.len();
                self.progress.after = Some(position(&event));
                events.push((key.seq, json));
                for filter in matching {
                    self.progress.remaining[filter] -= 1;
                }
                open.retain(|filter| self.progress.remaining[*filter] > 0);
            }
            self.progress.after = Some(last);
        }

        // A scan that ended early may have missed events that come after all that were found.
        open.iter().all(|filter| ends[*filter] == Some(EXHAUSTED))
    }

    /// Returns `true` unless the event was stored after the query began, or is hidden as expired.
    fn is_visible(&self, key: Key, stored: &Stored, as_of: i64) -> bool {
        let is_hidden = self
            .expired_by
            .zip(stored.expires)
            .is_some_and(|(now, expires)| expires <= now);
        key.seq <= as_of && !is_hidden
    }
}

/// A scan for one of the filters.
struct FilterScan {
    /// The index of the filter in the query.
    filter: usize,
    scan: IndexScan,
    /// True if the head cache can answer the scan.
    has_heads: bool,
    range: Range,
    limit: usize,
}

/// The candidates of one round.
#[derive(Default)]
struct Candidates {
    /// The offset up to which both the cache and the server had seen all changes.
    newest_offset: i64,
    /// The newest first.
    keys: Vec<Key>,
    /// For each filter, the newest sort key at which one of its scans stopped. Candidates may be missing from that
    /// key down. It is `EXHAUSTED` if the scans have read their whole ranges, and `None` for a finished filter.
    ends: Vec<Option<SortKey>>,
    /// True if some candidates come from [`IndexScan::feed`].
    used_feed_scan: bool,
}

impl Candidates {
    /// Adds the keys of a scan, and records where it stopped. A scan that has reached its limit stopped at its oldest
    /// key. Any other stopped at `end`, which is `EXHAUSTED` (the lowest sort key) unless a feed scan gave up.
    fn add(&mut self, part: &FilterScan, keys: Vec<Key>, end: SortKey) {
        let oldest = keys.iter().min().filter(|_| keys.len() >= part.limit);
        let (time, id_order) = oldest.map_or(end, |key| sort_key(*key));
        self.ends[part.filter] = self.ends[part.filter].max(Some((created_at(time), id_order)));
        self.keys.extend(keys);
    }
}
