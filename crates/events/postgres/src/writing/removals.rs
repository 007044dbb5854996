//! Removes events: those that filters match, those that have expired, and those of an author who has sent a request to
//! vanish (NIP-62).
//!
//! A [`QueryExecutor`] gets `None` as its expiry time here, so that it finds expired events too.

use std::borrow::BorrowMut;

use esker_db_postgres::{Error, OpenTransaction};
use esker_events_api::{Filters, Progress, Query, Reason, admission::Effects};
use esker_nostr::{Filter, PublicKey, TagCondition, kind};
use tokio_postgres::types::Type;

use super::{SharedState, WriteTurn, batch::EPHEMERAL_KEPT, stored};
use crate::queries::{QueryExecutor, RoundLimits, Source};

/// The most that one transaction removes, so that other writes can run in between.
pub(super) const SLICE: RoundLimits = RoundLimits {
    events: 500,
    bytes: 4 << 20,
};

const EXPIRED: &str =
    "SELECT seq, json, checksum FROM {schema}.events WHERE expires <= $1 ORDER BY expires, seq LIMIT $2";

/// Deletes up to `$2` removals from the start of the log, and stops before the first whose time is `$1` or later. That
/// leaves no gap, so `forgotten_to` can record the offset up to which all removals are gone. If no such removal is
/// found, the bound is `i64::MAX`. The log's row is locked first, as by every write. Returns a row only if it has
/// deleted some removals.
const FORGET_REMOVALS: &str = "
    WITH log AS (SELECT FROM {schema}.event_log FOR UPDATE), \
    oldest AS (SELECT seq, time FROM {schema}.event_removals, log ORDER BY seq LIMIT $2), \
    old AS (SELECT seq FROM oldest WHERE seq < coalesce((SELECT min(seq) FROM oldest WHERE time >= $1), 9223372036854775807)), \
    forgotten AS (DELETE FROM {schema}.event_removals r USING old WHERE r.seq = old.seq RETURNING r.seq) \
    UPDATE {schema}.event_log SET forgotten_to = (SELECT max(seq) FROM forgotten) WHERE EXISTS (SELECT FROM forgotten) RETURNING 1";

/// Deletes the ephemeral events from before `$1`. Their table only passes them to other relays on the same database.
const FORGET_EPHEMERAL: &str = "DELETE FROM {schema}.ephemeral_events WHERE time < $1";

impl SharedState {
    /// Removes the events that the filters match, and returns their number (STORE-D08).
    pub(crate) async fn delete(&self, filters: Filters) -> Result<u64, Error> {
        let mut progress = Progress::new(filters);

        // A filter without a condition deletes nothing, so its limit becomes 0.
        for (filter, remaining) in progress.filters.iter().zip(&mut progress.remaining) {
            if !Query::may_delete(filter) {
                *remaining = 0;
            }
        }

        let mut executor = QueryExecutor::new(self, progress, None);
        let mut removed = 0;
        loop {
            let mut turn = self.turn().await?;
            let (count, more) = turn.remove_next(&mut executor, Reason::Erased, |_| true).await?;
            turn.commit().await?;
            removed += count;
            if !more {
                return Ok(removed);
            }
        }
    }

    /// Removes the events that have expired by now, and returns their number (STORE-W05).
    pub(crate) async fn delete_expired(&self) -> Result<u64, Error> {
        let now = self.options.clock.now();
        let slice = i64::try_from(SLICE.events).unwrap_or(i64::MAX);
        let mut removed = 0;
        loop {
            let mut turn = self.turn().await?;
            let expired = turn
                .transaction
                .query(EXPIRED, &[(&now, Type::INT8), (&slice, Type::INT8)])
                .await?;

            let intact = stored::events(&expired, &self.damage)?;
            let count = intact.len() as u64;
            for (seq, event) in intact {
                turn.batch.remove(seq, event, Reason::Expired);
            }
            turn.commit().await?;
            removed += count;

            // A slice of only damaged events would be read again forever.
            if expired.len() < SLICE.events || count == 0 {
                break;
            }
        }

        self.trim_log(now).await?;
        Ok(removed)
    }

    /// Forgets the removals that are past the change log's retention period, and deletes the ephemeral events that are
    /// older than `EPHEMERAL_KEPT` seconds.
    async fn trim_log(&self, now: i64) -> Result<(), Error> {
        let before = self.options.forgets_before(now);
        let ephemeral = now - EPHEMERAL_KEPT;
        self.database
            .write(FORGET_EPHEMERAL, &[(&ephemeral, Type::INT8)])
            .await?;

        let slice = i64::try_from(SLICE.events).unwrap_or(i64::MAX);
        let parameters = [(&before as _, Type::INT8), (&slice as _, Type::INT8)];
        while !self
            .database
            .write(FORGET_REMOVALS, &parameters)
            .await?
            .is_empty()
        {}
        Ok(())
    }
}

impl<T: BorrowMut<OpenTransaction> + Send> WriteTurn<'_, T> {
    /// Removes all events that a vanish request removes (STORE-D07): the author's own, except gift wraps to
    /// others, and the gift wraps to the author (STORE-W06).
    pub(super) async fn vanish(&mut self, effects: &Effects) -> Result<(), Error> {
        let Some((author, until)) = effects.vanished else {
            return Ok(());
        };

        let own = Filter {
            authors: Some([author].into_iter().collect()),
            until: Some(until),
            ..Filter::default()
        };
        let wraps = Filter {
            kinds: Some([kind::GIFT_WRAP].into_iter().collect()),
            tags: vec![TagCondition {
                name: 'p',
                values: [author.to_string().into_boxed_str()].into_iter().collect(),
            }],
            until: Some(until),
            ..Filter::default()
        };

        let mut executor = QueryExecutor::new(self.shared, Progress::new([own, wraps]), None);
        loop {
            // The test spares the gift wraps that belong to other recipients. `.1` says whether more events match.
            let next = self.remove_next(&mut executor, Reason::Vanished, |owner| owner == author);
            if !next.await?.1 {
                return Ok(());
            }
        }
    }

    /// Reads the query's next round, and removes those of its events whose owner passes `test`. Returns the number
    /// removed, and whether the query has further rounds.
    pub(super) async fn remove_next(
        &mut self,
        executor: &mut QueryExecutor<'_>,
        reason: Reason,
        test: impl Fn(PublicKey) -> bool,
    ) -> Result<(u64, bool), Error> {
        let round = executor
            .run_round(&mut Source::Write(self.transaction.borrow_mut()), SLICE)
            .await?;

        let mut removed = 0;
        for (seq, json) in round.events {
            let event = stored::parse(json)?;
            if test(event.owner()) {
                self.batch.remove(seq, event, reason);
                removed += 1;
            }
        }
        Ok((removed, round.more))
    }
}
