//! Answers queries in rounds. One statement finds the keys of the newest candidates of every filter, all in one snapshot. Their texts
//! come from memory, or from a second statement; each candidate is then compared with the filters.

mod plan;
#[cfg(test)]
mod query_plans;
mod walk;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use esker_db_postgres::{Database, Error, HeldTransaction};
use esker_events_api::{
    Progress,
    admission::position,
    keys::{Key, Secret},
    recent::{Recent, Stored},
};
use esker_nostr::{Canonical, EventFields, Filter};
use tokio_postgres::Row;

use crate::{
    BY_INDEX,
    parameters::Parameters,
    queries::{
        plan::ways,
        walk::{Range, Walk},
    },
    writing::Writer,
};

/// The connection that a query reads from.
pub(crate) enum Source<'s> {
    /// The connections of the pool, for the time that is left to the query.
    Pool(&'s Database, &'s mut Duration),
    /// The transaction of a write, with its own changes.
    Write(&'s mut HeldTransaction),
}

/// The microseconds that the server has worked on a statement that is a transaction of its own. A wait for this process or
/// the network does not count as the work of a query (STORE-K05).
const WORKED: &str = "(extract(epoch FROM clock_timestamp() - now()) * 1e6)::bigint";

impl Source<'_> {
    /// Runs a query for these columns, which follow [`WORKED`] in the answer.
    async fn select(&mut self, columns: &str, parameters: &Parameters<'_>) -> Result<Vec<Row>, Error> {
        let sql = format!("SELECT {WORKED}, {columns}");
        match self {
            Self::Pool(database, left) => {
                let rows = database
                    .read_with(BY_INDEX, **left, &sql, &parameters.list())
                    .await;
                let worked = match &rows {
                    Ok(rows) => rows.last().map_or(0, |row| row.get(0)),
                    Err(Error::Timeout { .. }) => i64::MAX,
                    Err(_) => 0,
                };
                **left = left.saturating_sub(Duration::from_micros(worked.unsigned_abs()));
                rows
            }
            Self::Write(transaction) => transaction.query(&sql, &parameters.list()).await,
        }
    }
}

/// The most events that a round should give.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) events: usize,
    /// Bytes of JSON. The first event is given even if it has more.
    pub(crate) bytes: usize,
}

/// The result of a round.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// The `seq` and the JSON of the events, in order.
    pub(crate) events: Vec<(i64, Bytes)>,
    /// True if the result may have more events.
    pub(crate) more: bool,
}

/// The query of one caller, and the size of its next statement.
pub(crate) struct Selection {
    pub(crate) progress: Progress,
    secret: Secret,
    recent: Arc<Recent>,
    /// Events that expire at this time or before are hidden.
    expired_by: Option<i64>,
    /// The candidates to read for each event that is wanted. It grows while few of them match.
    factor: usize,
    /// A further factor, without a bound. It grows while a statement does not reach the next sort key.
    stretch: usize,
    /// True while the events of many authors are picked out of those of all.
    picks: bool,
}

/// The most candidates that a statement finds for a filter, unless they all share a sort key.
const CANDIDATES: usize = 2048;
/// The most bytes of JSON that a statement gives, or one event.
const BYTES: usize = 4 << 20;
/// The number of rows up to which ways to answer a filter are counted.
const PROBE: usize = 1000;

const NEWEST_OFFSET: &str = "last_offset FROM {schema}.event_log";

/// The events with these numbers, each with the bytes of those before it. Without JSON, the events before it are as large as the answer
/// may be.
const TEXTS: &str = "t.number, t.expires, CASE WHEN t.before < $2 THEN t.json END FROM (\
    SELECT k.number, e.expires, e.json, coalesce(sum(octet_length(e.json)) OVER \
    (ORDER BY k.number ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS before \
    FROM unnest($1) WITH ORDINALITY k (seq, number) CROSS JOIN LATERAL (\
    SELECT expires, json FROM {schema}.events WHERE seq = k.seq LIMIT 1) e) t";

impl Selection {
    pub(crate) fn new(writer: &Writer, progress: Progress, expired_by: Option<i64>) -> Self {
        Self {
            progress,
            secret: writer.secret,
            recent: Arc::clone(&writer.recent),
            expired_by,
            factor: 1,
            stretch: 1,
            picks: true,
        }
    }

    /// Reads the next events. The progress follows, and a round that gives no event may still have more.
    pub(crate) async fn next(&mut self, source: &mut Source<'_>, wanted: Wanted) -> Result<Round, Error> {
        let mut round = Round::default();
        let Some(candidates) = self.candidates(source, wanted).await? else {
            if self.progress.as_of.is_none() {
                let newest = source.select(NEWEST_OFFSET, &Parameters::default()).await?;
                self.progress.as_of = newest.first().map(|row| row.get(1));
            }
            return Ok(round);
        };
        let texts = self.texts(source, &candidates.keys, wanted).await?;
        let (before, read) = (self.progress.after, texts.len());
        round.more = !self.take(&candidates, texts, wanted, &mut round.events);
        // The candidates of a feed that ended early were not refused, but left for the next round.
        if round.events.len() * 2 < read && !candidates.are_picked {
            self.factor = self.factor.saturating_mul(4).min(CANDIDATES);
        }
        // A longer walk would not help a feed that was picked out of the newest events.
        let is_stuck = round.more && self.progress.after == before && !self.picks;
        self.picks &= !round.more || round.events.len() >= wanted.events;
        self.stretch = if is_stuck {
            self.stretch.saturating_mul(8)
        } else {
            1
        };
        Ok(round)
    }

    /// A number of candidates or bytes, larger while few candidates match.
    fn scaled(&self, number: usize, most: usize) -> usize {
        let number = number.saturating_mul(self.factor).clamp(1, most);
        number.saturating_mul(self.stretch)
    }

    /// Finds the newest candidates of all filters; `None` if no filter can give any.
    async fn candidates(&self, source: &mut Source<'_>, wanted: Wanted) -> Result<Option<Candidates>, Error> {
        let mut parameters = Parameters::default();
        let (mut walks, mut limits) = (Vec::new(), Vec::new());
        let mut are_picked = false;
        let mut ends = vec![None; self.progress.filters.len()];
        for (index, filter) in self.progress.filters.iter().enumerate() {
            let range = Range::after(self.progress.after, filter.since, filter.until);
            let Some(range) = range.filter(|_| self.progress.is_open(index)) else {
                continue;
            };
            ends[index] = Some(WHOLE);
            let remaining = usize::try_from(self.progress.remaining[index]).unwrap_or(usize::MAX);
            // One more than wanted tells whether there are more.
            let limit = self.scaled(wanted.events.min(remaining), CANDIDATES) + 1;
            for walk in self.best_way(source, filter, range).await? {
                let feed = self.picks.then(|| walk.feed(range, limit, &mut parameters));
                let feed = feed.flatten();
                are_picked |= feed.is_some();
                let keys = feed.unwrap_or_else(|| {
                    let newest = walk.newest(range, limit, &mut parameters);
                    format!(
                        "SELECT array_agg(time), array_agg(id_order), array_agg(seq), NULL::bigint, NULL::bigint \
                         FROM ({newest}) w"
                    )
                });
                walks.push(format!("SELECT {} AS walk, k.* FROM ({keys}) k", limits.len()));
                limits.push((index, limit));
            }
        }
        if walks.is_empty() {
            return Ok(None);
        }
        let walks = walks.join(" UNION ALL ");
        let sql = format!("l.last_offset, w.* FROM {{schema}}.event_log l CROSS JOIN ({walks}) w");
        let rows = source.select(&sql, &parameters).await?;
        let mut keys = Vec::new();
        for row in &rows {
            let (filter, limit) = limits[usize::try_from(row.get::<_, i32>(2)).unwrap_or_default()];
            let found = keys.len();
            keys.extend(read_keys(row));
            let end = if keys.len() - found < limit {
                row.get::<_, Option<i64>>(6).zip(row.get(7))
            } else {
                keys[found..].iter().map(|key| sort_key(*key)).min()
            };
            ends[filter] = ends[filter].max(end);
        }
        keys.sort_unstable_by(|a, b| b.cmp(a));
        keys.dedup();
        Ok(Some(Candidates {
            newest_offset: rows.first().map_or(0, |row| row.get(1)),
            keys,
            ends,
            are_picked,
        }))
    }

    /// The texts of the next candidates: of as many as are wanted, or as fit into an answer. An event that was removed meanwhile has
    /// none.
    async fn texts(
        &self,
        source: &mut Source<'_>,
        keys: &[Key],
        wanted: Wanted,
    ) -> Result<Vec<Option<Stored>>, Error> {
        let most = self.scaled(wanted.events, CANDIDATES) + 1;
        let keys = &keys[..keys.len().min(most)];
        let mut texts: Vec<_> = keys.iter().map(|key| self.recent.get(*key)).collect();
        let missing = texts.iter().enumerate().filter(|(_, text)| text.is_none());
        let missing: Vec<usize> = missing.map(|(index, _)| index).collect();
        if missing.is_empty() {
            return Ok(texts);
        }
        let mut parameters = Parameters::default();
        parameters.bigints(missing.iter().map(|index| keys[*index].seq).collect());
        let bytes = self.scaled(wanted.bytes, BYTES);
        parameters.bigint(i64::try_from(bytes).unwrap_or(i64::MAX));
        let mut end = texts.len();
        for row in source.select(TEXTS, &parameters).await? {
            let index = missing[usize::try_from(row.get::<_, i64>(1) - 1).unwrap_or_default()];
            let Some(json) = row.get::<_, Option<&[u8]>>(3) else {
                end = end.min(index);
                continue;
            };
            let stored = Stored {
                json: Bytes::copy_from_slice(json),
                expires: row.get(2),
            };
            self.recent.keep(keys[index], stored.clone());
            texts[index] = Some(stored);
        }
        texts.truncate(end);
        Ok(texts)
    }

    /// The way with the fewest rows.
    async fn best_way(
        &self,
        source: &mut Source<'_>,
        filter: &Filter,
        range: Range,
    ) -> Result<Vec<Walk>, Error> {
        let mut ways = ways(filter, self.secret);
        if ways.len() == 1 {
            return Ok(ways.swap_remove(0));
        }
        let mut parameters = Parameters::default();
        let mut counts = Vec::with_capacity(ways.len());
        for way in &ways {
            let walks = way
                .iter()
                .map(|walk| format!("({})", walk.count(range, PROBE, &mut parameters)));
            counts.push(walks.collect::<Vec<_>>().join(" + "));
        }
        let rows = source.select(&counts.join(", "), &parameters).await?;
        let count = |way: &usize| rows.first().map_or(0, |row| row.get::<_, i64>(way + 1));
        let best = (0..ways.len()).min_by_key(count).unwrap_or_default();
        Ok(ways.swap_remove(best))
    }

    /// Gives the candidates that match. True if the result is complete.
    fn take(
        &mut self,
        candidates: &Candidates,
        texts: Vec<Option<Stored>>,
        wanted: Wanted,
        events: &mut Vec<(i64, Bytes)>,
    ) -> bool {
        let Candidates {
            newest_offset,
            keys,
            ends,
            ..
        } = candidates;
        let as_of = *self.progress.as_of.get_or_insert(*newest_offset);
        let next = keys.get(texts.len());
        let mut texts = texts.into_iter();
        let mut open: Vec<usize> = (0..ends.len()).filter(|filter| ends[*filter].is_some()).collect();
        let mut bytes = 0;
        // The ids of a group agree in their first 64 bits.
        for group in keys.chunk_by(|a, b| a.same_sort_key(*b)) {
            let Some(end) = open.iter().filter_map(|filter| ends[*filter]).max() else {
                return true;
            };
            // Other events of this group, or before the next one, may not have been read.
            if sort_key(group[0]) <= end || next.is_some_and(|next| next.same_sort_key(group[0])) {
                return false;
            }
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
        // A walk that ended early may have missed events that come after all that were found.
        open.iter().all(|filter| ends[*filter] == Some(WHOLE))
    }

    fn is_visible(&self, key: Key, stored: &Stored, as_of: i64) -> bool {
        let is_hidden = self
            .expired_by
            .zip(stored.expires)
            .is_some_and(|(now, expires)| expires <= now);
        key.seq <= as_of && !is_hidden
    }
}

/// The candidates that one statement has found.
struct Candidates {
    newest_offset: i64,
    /// The newest first.
    keys: Vec<Key>,
    /// For each filter, the sort key at which its walks ended for now. Later ones may be missing, and others with this one. `None` if
    /// the filter can give no more events.
    ends: Vec<Option<(i64, i64)>>,
    /// True if some were picked out of the events of all authors.
    are_picked: bool,
}

/// The end of a walk that has found everything.
const WHOLE: (i64, i64) = (i64::MIN, i64::MIN);

fn sort_key(key: Key) -> (i64, i64) {
    (key.time, key.id_order)
}

/// The keys that a walk has found: a column for each part of them, empty if there are none.
fn read_keys(row: &Row) -> impl Iterator<Item = Key> {
    let column = |index| {
        row.get::<_, Option<Vec<i64>>>(index)
            .unwrap_or_default()
            .into_iter()
    };
    let columns = column(3).zip(column(4)).zip(column(5));
    columns.map(|((time, id_order), seq)| Key { time, id_order, seq })
}
