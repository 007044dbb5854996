//! Lets a reader that wants few of the log's events skip the others (STORE-L07).
//!
//! An index is not ordered by offset, so the offsets of all matches (their [`Outline`]) must be read before the
//! next match is known. Whether that is faster than reading the log is unknown beforehand. So the reader alternates
//! between both, a page each, and never needs more than twice the pages of the better way.
//!
//! [`LogTail`](crate::LogTail) drives the scan: it calls `next` first, and if that returns `None`, it reads a page of
//! the log and passes it to `pick`. Once the outline is complete, `next` fetches the matches directly by their offsets.
//! Each part of an outline counts as one page.

use std::mem;

use esker_nostr::Filter;

use crate::{Change, Detail, Error, EventStore, Filters, LogPosition, Outline, PageLimits, Query};

/// A part of the outline is read next if fewer than one in this many events of a page of the log matched.
const SPARSE: usize = 8;

/// The events that a reader wants, and the offsets that the index has returned for them.
pub(crate) struct SkipScan {
    /// The reader's filters, without their limits and searches.
    filters: Filters,
    /// The query for the outline's next part. It is `None` before the first part and after the last.
    query: Option<Query>,
    /// The offsets of matches, in descending order once the outline is complete.
    offsets: Vec<i64>,
    /// The offset up to which the outline gives all matches. It is `i64::MAX` until the first part is read.
    up_to: i64,
    /// True once all parts of the outline are read, so that `offsets` has every match up to `up_to`.
    is_complete: bool,
    /// True if the next call of `next` reads a part of the outline.
    is_due: bool,
    /// True once an outline has exceeded the time budget of a query. From then on, only the log is read.
    is_too_slow: bool,
}

impl SkipScan {
    pub(crate) fn new(filters: &[Filter]) -> Self {
        let widen = |filter: &Filter| Filter {
            limit: None,
            search: None,
            ..filter.clone()
        };
        Self {
            filters: filters.iter().map(widen).collect(),
            query: None,
            offsets: Vec::new(),
            up_to: i64::MAX,
            is_complete: false,
            is_due: false,
            is_too_slow: false,
        }
    }

    /// Forgets the outline.
    pub(crate) fn reset(&mut self) {
        self.query = None;
        self.offsets = Vec::new();
        self.up_to = i64::MAX;
        self.is_complete = false;
        self.is_due = false;
    }

    /// The bytes that the offsets take.
    pub(crate) fn memory(&self) -> usize {
        self.offsets.capacity() * size_of::<i64>()
    }

    /// Keeps the wanted events of a page of the log, and decides whether a part of the outline is read next.
    /// `is_end` says that the page has reached the newest change.
    pub(crate) fn pick(&mut self, changes: &mut Vec<Change>, is_end: bool) {
        let read = changes
            .iter()
            .filter(|change| matches!(change, Change::Accepted(_)))
            .count();
        changes.retain(|change| match change {
            Change::Accepted(accepted) => self.filters.iter().any(|filter| filter.matches(&*accepted.event)),
            Change::Removed(_) => false,
        });

        if is_end {
            self.reset();
        }
        self.is_due = !is_end && !self.is_too_slow && changes.len() * SPARSE < read;
    }

    /// Returns the next wanted events after the reader's position, and the offset up to which no other event matches.
    /// Returns `None` if the log is to be read next.
    pub(crate) async fn next(
        &mut self,
        store: &dyn EventStore,
        after: LogPosition,
        limits: PageLimits,
    ) -> Result<Option<(Vec<Change>, i64)>, Error> {
        if mem::take(&mut self.is_due) {
            self.outline(store, after, limits).await?;
        }
        if !self.is_complete {
            return Ok(None);
        }

        // Drop the offsets that the reader has passed. They are at the end, because the order is descending.
        self.offsets
            .truncate(self.offsets.partition_point(|offset| *offset > after.offset()));
        // The outline is used up.
        if after.offset() >= self.up_to {
            self.reset();
            return Ok(None);
        }

        // Fetch a page of the lowest offsets. `last_asked` is set only if further offsets remain.
        let asked: Vec<i64> = self
            .offsets
            .iter()
            .rev()
            .take(limits.events.max(1))
            .copied()
            .collect();
        let last_asked = asked.last().copied().filter(|_| asked.len() < self.offsets.len());
        let changes = store.log().accepted_at(asked, limits.bytes).await?;

        // If the byte limit has cut the page short, the reader advances to the last event that was returned. Otherwise
        // it advances to `last_asked`, or to `up_to` if no offsets remain.
        let is_full = changes.iter().map(Change::json_bytes).sum::<usize>() >= limits.bytes;
        let last = changes
            .last()
            .and_then(Change::offset)
            .filter(|_| is_full)
            .or(last_asked);
        Ok(Some((changes, last.unwrap_or(self.up_to))))
    }

    /// Reads the next part of the outline, and keeps its lowest offsets after a position.
    async fn outline(
        &mut self,
        store: &dyn EventStore,
        after: LogPosition,
        limits: PageLimits,
    ) -> Result<(), Error> {
        let first = || Query::new(Filters::clone(&self.filters)).with_limits(limits);
        let part = match store
            .outline(self.query.clone().unwrap_or_else(first), Detail::Offsets)
            .await
        {
            Err(Error::OverBudget { .. }) => {
                self.reset();
                self.is_too_slow = true;
                return Ok(());
            }
            part => part?,
        };

        // `fork` is `Some` if the reader has seen commits that a fail-over has lost. Only a read of the log reports
        // that to the reader, so the scan must not skip ahead.
        if part.next.is_none() && store.log().fork(after).await?.is_some() {
            self.reset();
            return Ok(());
        }

        // `as_of` is the newest offset that the query saw. The reader may save it as its position, so wait until that
        // commit is durable.
        store.log().flushed(part.as_of).await?;
        self.up_to = self.up_to.min(part.as_of);
        self.offsets.extend(part.offsets);
        self.offsets
            .retain(|offset| *offset > after.offset() && *offset <= self.up_to);

        // Only the lowest offsets are kept, to bound the memory, and `up_to` becomes the highest of them. A later
        // outline finds the others.
        let most = limits.events.max(1).saturating_mul(Outline::PAGES);
        if self.offsets.len() > most {
            self.up_to = *self.offsets.select_nth_unstable(most - 1).1;
            self.offsets.truncate(most);
        }

        self.is_complete = part.next.is_none();
        self.query = part.next;
        if self.is_complete {
            self.offsets.sort_unstable_by(|a, b| b.cmp(a));
        }
        Ok(())
    }
}
