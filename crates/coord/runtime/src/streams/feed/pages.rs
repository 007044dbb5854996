//! The results of a feed's reads, which it keeps for its slower readers. [The feed](super) says when a page is valid.

use std::{cmp::Reverse, collections::VecDeque, sync::Arc};

use super::EVENTS_PER_PAGE;
use crate::{Budget, StreamEvent};

/// The most events that a feed keeps for its slower readers. Their payloads are also limited, to `Budget::BYTES`.
const MAX_KEPT_EVENTS: usize = 4 * EVENTS_PER_PAGE;

/// The result of one read.
pub(super) struct Page {
    /// Counts the feed's reads from 1.
    pub(super) read_number: u64,
    /// The round in which the read began.
    pub(super) round: u64,
    /// The offset after which it has read.
    pub(super) after: i64,
    pub(super) events: Vec<StreamEvent>,
    pub(super) payload_bytes: usize,
}

#[derive(Default)]
pub(super) struct PageCache {
    /// The pages with events that some reader has not passed, in the order of their arrival.
    pages: VecDeque<Arc<Page>>,
    /// An empty page, which shows where the stream ends. The cache keeps the one that serves the most readers: that of
    /// the latest round, and within it the lowest offset.
    end: Option<Arc<Page>>,
}

impl PageCache {
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Page>> {
        self.pages.iter().chain(&self.end)
    }

    /// Keeps a page for other readers. The oldest pages are evicted to stay within the limits.
    pub(super) fn keep(&mut self, page: Arc<Page>) {
        if page.events.is_empty() {
            // Prefer the later round, and then the lower offset.
            let is_better =
                |end: &Arc<Page>| (page.round, Reverse(page.after)) >= (end.round, Reverse(end.after));
            if self.end.as_ref().is_none_or(is_better) {
                self.end = Some(page);
            }
            return;
        }

        self.pages.push_back(page);
        while self.pages.len() > 1 && self.keeps_too_much() {
            self.pages.pop_front();
        }
    }

    fn keeps_too_much(&self) -> bool {
        let events: usize = self.pages.iter().map(|page| page.events.len()).sum();
        let bytes: usize = self.pages.iter().map(|page| page.payload_bytes).sum();
        events > MAX_KEPT_EVENTS || bytes > Budget::BYTES
    }

    /// Makes the empty page valid for `round`, unless the stream has grown past it.
    pub(super) fn renew_end(&mut self, newest_offset: i64, round: u64) {
        if let Some(end) = self.end.as_mut().filter(|end| newest_offset <= end.after) {
            *end = Arc::new(Page {
                round,
                events: Vec::new(),
                ..**end
            });
        }
    }

    /// Evicts the pages that have no event after this offset.
    pub(super) fn evict_up_to(&mut self, offset: i64) {
        self.pages
            .retain(|page| page.events.last().is_some_and(|last| last.offset > offset));
    }
}
