//! Follows the change log: reads it page by page, and waits at its end.
//!
//! The log keeps removals only for a limited time, and a database fail-over can lose its newest commits. Either leaves
//! a [`Gap`] for a reader, which [`LogTail`] bridges if it can.

use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
};

use esker_nostr::Filter;
use tokio::sync::Notify;

use crate::{
    Change, Error, EventStore, Gap, LogPage, LogPosition, Observing, PageLimits, skip_scan::SkipScan,
};

/// A reader that follows a store's change log (STORE-L02). Its methods are cancel safe.
pub struct LogTail<S = Arc<dyn EventStore>> {
    store: S,
    /// The position after the changes that were read, or `None` at the start of the log.
    position: Option<LogPosition>,
    limits: PageLimits,
    /// True if the reader cannot continue once the log has dropped removals that it has not read.
    needs_removals: bool,
    /// Filters the changes, and skips unwanted events by means of an index. `None` for a reader that wants every event.
    skip_scan: Option<SkipScan>,
    is_at_end: bool,
    /// Notified after each commit, to end `wait`.
    news: Arc<Notify>,
    /// The observer is added at the first wait, because a store does extra work while it has observers.
    observing: OnceLock<Observing>,
}

/// The result of reading the log.
#[non_exhaustive]
pub enum Tailed {
    /// The next changes, in order. There may be none.
    Changes(Vec<Change>),
    /// Some changes that were read before are gone, because they were lost in a fail-over or a restore (STORE-L05). The next read
    /// returns the changes since then.
    WentBack,
    /// The log cannot continue here.
    Broken(Gap),
}

impl<S: Deref<Target = dyn EventStore>> LogTail<S> {
    /// Reads the log after a position, or from its start.
    pub fn new(store: S, after: Option<LogPosition>) -> Self {
        Self {
            store,
            position: after,
            limits: PageLimits::default(),
            needs_removals: true,
            skip_scan: None,
            is_at_end: false,
            news: Arc::default(),
            observing: OnceLock::new(),
        }
    }

    /// Sets the size of a page.
    #[must_use]
    pub fn with_limits(mut self, limits: PageLimits) -> Self {
        self.limits = limits;
        self
    }

    /// For a reader that needs only accepted events: it continues where the log has forgotten removals.
    #[must_use]
    pub fn ignoring_removals(mut self) -> Self {
        self.needs_removals = false;
        self
    }

    /// Restricts the reader to the accepted events that match one of the filters, ignoring their `limit` and `search`.
    /// If few events match, an index finds them, so that the others need not be read (STORE-L07).
    #[must_use]
    pub fn only(mut self, filters: &[Filter]) -> Self {
        self.skip_scan = Some(SkipScan::new(filters));
        self.ignoring_removals()
    }

    /// The bytes that the reader holds for [`only`](Self::only), not counting the filters.
    pub fn memory(&self) -> usize {
        self.skip_scan.as_ref().map_or(0, SkipScan::memory)
    }

    /// The position after the changes that were read.
    pub fn position(&self) -> Option<LogPosition> {
        self.position
    }

    /// Continues after another position, or at the start.
    pub fn seek(&mut self, after: Option<LogPosition>) {
        self.position = after;
        self.is_at_end = false;
        self.skip_scan.iter_mut().for_each(SkipScan::reset);
    }

    /// Returns `true` if the last read reached the newest change.
    pub fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    /// Reads the next page, without waiting for new changes.
    pub async fn read(&mut self) -> Result<Tailed, Error> {
        self.is_at_end = false;
        // A filtered reader first tries the index. If that returns `None`, it reads the log like any other reader.
        if let Some((skip_scan, position)) = self.skip_scan.as_mut().zip(self.position)
            && let Some((changes, up_to)) = skip_scan.next(&*self.store, position, self.limits).await?
        {
            self.position = Some(position.at(up_to));
            return Ok(Tailed::Changes(changes));
        }

        let log = self.store.log();
        let gap = match log.changes(self.position, self.limits).await? {
            LogPage::Changes {
                mut changes,
                next,
                is_end,
            } => {
                self.position = Some(next);
                self.is_at_end = is_end;
                if let Some(skip_scan) = &mut self.skip_scan {
                    skip_scan.pick(&mut changes, is_end);
                }
                return Ok(Tailed::Changes(changes));
            }
            LogPage::StartAgain(gap) => gap,
        };

        // The reader can continue after a fail-over, or if the gap has only removals that it does not need.
        self.skip_scan.iter_mut().for_each(SkipScan::reset);
        let Some(position) = self.position else {
            return Ok(Tailed::Broken(gap));
        };
        if let Some(fork) = log.fork(position).await? {
            self.position = Some(fork);
            return Ok(Tailed::WentBack);
        }
        if gap == Gap::Forgotten && !self.needs_removals {
            self.position = Some(position.without_removals(log.end().await?));
            return Ok(Tailed::Changes(Vec::new()));
        }
        Ok(Tailed::Broken(gap))
    }
}

impl LogTail {
    /// Returns when there may be something to read.
    pub async fn wait(&self) {
        if !self.is_at_end {
            return;
        }

        self.observing.get_or_init(|| {
            // A commit may have happened since the last read.
            self.news.notify_one();
            let news = Arc::clone(&self.news);
            Observing::new(&self.store, move |_| news.notify_one())
        });
        self.news.notified().await;
    }
}
