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
//! Scans go from the greatest [sort key](crate::heads::SortKey) down, so the newest event comes first.
//!
//! Every scan has a limit, so the scans of a round stop at different sort keys. A round returns events only
//! as far as the scans of all unfinished filters have read. Otherwise the cursor could skip an event. For example, if
//! one scan stops at time 90 and another at 70, the events from 90 down wait for the next round.
//!
//! The statements share no snapshot. Instead, the first round fixes an offset (`as_of`), and all rounds
//! ignore the events that were stored after it.

mod candidates;
mod counting;
mod head_loader;
mod head_statements;
mod index_only;
mod index_scan;
mod matching;
mod plan;
#[cfg(test)]
mod query_plans;
mod read_size;
mod single_scan;
mod source;
mod store_version;
mod texts;

use std::convert::Infallible;

use bytes::Bytes;
use esker_db_postgres::Error;
use esker_events_api::{
    Progress,
    audience::{Half, Reach, Reaches},
    keys::Key,
    recent::Stored,
};

use self::read_size::{ReadSize, RoundFeedback};
pub(crate) use self::{
    index_only::OutlineProgress,
    source::Source,
    store_version::{RouteRequest, VersionRequest},
};
use crate::{parameters::Parameters, shared::SharedState};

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

impl Round {
    fn with_more(events: Vec<(i64, Bytes)>) -> Self {
        Self { events, more: true }
    }
}

/// Executes one query round by round.
pub(crate) struct QueryExecutor<'w> {
    /// The cursor: the position that was reached, and the number of events that each filter may still return.
    pub(crate) progress: Progress,
    /// For each filter, whether it covers public events, and which rooms.
    pub(crate) reach: Reaches,
    shared: &'w SharedState,
    /// Events that expire at this time or before are hidden.
    expired_by: Option<i64>,
    read_size: ReadSize,
    /// True until a round returns too few events. Until then, filters with many authors use
    /// a [feed scan](index_scan::IndexScan::feed), which picks their events out of the newest ones of all authors.
    tries_feed_scan: bool,
    /// True until the head cache fails to serve this query.
    uses_heads: bool,
}

/// A query for the newest offset, without the `SELECT` that `Source::select` adds.
const NEWEST_OFFSET: &str = "last_offset FROM {schema}.event_log";

impl<'w> QueryExecutor<'w> {
    /// Creates an executor that continues the query from `progress`.
    pub(crate) fn new(shared: &'w SharedState, progress: Progress, expired_by: Option<i64>) -> Self {
        Self {
            read_size: ReadSize::first(&progress.filters),
            progress,
            reach: Reaches::default(),
            shared,
            expired_by,
            tries_feed_scan: true,
            // A head is validated by the store's generation, which a standby server cannot read.
            uses_heads: shared.uses_heads && !shared.database.is_standby(),
        }
    }

    /// Runs one round and advances the progress. A round without events need not be the last.
    pub(crate) async fn run_round(
        &mut self,
        source: &mut Source<'_>,
        wanted: RoundLimits,
    ) -> Result<Round, Error> {
        let knew_audiences = self.shared.knows_audiences();
        let Some(candidates) = self.find_candidates(source, wanted).await? else {
            // No filter can match, but even an empty result must report its offset.
            if self.progress.as_of.is_none() {
                let newest = source.select(NEWEST_OFFSET, &Parameters::default()).await?;
                self.progress.as_of = newest.first().map(|row| row.get(1));
            }
            return Ok(Round::default());
        };

        // The scans were planned for a store without rooms, but their result has just shown that the store has
        // some. The next round plans them again, for both halves.
        if self.shared.knows_audiences() != knew_audiences {
            return Ok(Round::with_more(Vec::new()));
        }

        // A replica that supplies the texts must have all changes up to this offset.
        source.needs(candidates.newest_offset);
        let texts = self.fetch_texts(source, &candidates.keys, wanted).await?;
        let cursor_before = self.progress.after;
        let fetched = texts.len();
        let round = self.take_matches(&candidates, texts, wanted);

        // A feed scan that stops early leaves candidates for the next round, which says nothing about how many of them
        // match.
        let has_few_matches = round.events.len() * 2 < fetched && !candidates.used_feed_scan;
        // A round that has not moved the cursor is stuck among candidates with one sort key. That does not hold
        // while feed scans are tried, because the next round scans by author instead.
        let is_stuck = round.more && self.progress.after == cursor_before && !self.tries_feed_scan;
        self.read_size.adapt(RoundFeedback {
            has_few_matches,
            is_stuck,
        });

        if round.more && round.events.len() < wanted.events {
            self.tries_feed_scan = false;
        }
        Ok(round)
    }

    /// The halves of the indexes that a filter scans.
    fn halves(&self, filter: usize) -> &'static [Half] {
        let Ok(halves) =
            Reach::at(&self.reach, filter).halves(|| Ok::<_, Infallible>(self.shared.knows_audiences()));
        halves
    }

    /// Fetches the JSON of the first candidates, within the round's limits. An event that was removed
    /// meanwhile is `None`.
    async fn fetch_texts(
        &self,
        source: &mut Source<'_>,
        keys: &[Key],
        wanted: RoundLimits,
    ) -> Result<Vec<Option<Stored>>, Error> {
        let keys = &keys[..keys.len().min(self.read_size.candidates(wanted.events))];
        texts::of(self.shared, source, keys, self.read_size.bytes(wanted.bytes)).await
    }
}
