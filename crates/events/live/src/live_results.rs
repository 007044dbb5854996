//! A [`LiveQuery`] as a stream of whole results (LIVE-21).

use std::{
    fmt, mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use esker_events_api::{Clock, Error, admission::is_expired};
use esker_nostr::Event;
use futures_util::{FutureExt as _, Stream, StreamExt};

use crate::{LiveQuery, future_slot::FutureSlot, live_query::Coalescing};

/// A [`Stream`] of a query's results, newest event first. [`LiveQuery::into_stream`] creates it.
///
/// The first item is the current result. Each later item includes all changes that were waiting, so a burst
/// of events causes few redraws. Events leave the result when they expire (NIP-40). After an error, the next
/// poll tries again. The stream ends when the store is closed.
#[must_use = "streams do nothing unless they are polled"]
pub struct LiveResults {
    query: LiveQuery,
    clock: Clock,
    /// True until the first poll, which yields the current result without waiting for a change.
    is_first: bool,
    /// Completes when the next event of the result expires, and returns that time.
    expiry: FutureSlot<i64>,
}

impl LiveResults {
    pub(crate) fn new(query: LiveQuery, clock: Clock) -> Self {
        Self {
            query,
            clock,
            is_first: true,
            expiry: FutureSlot::new(None),
        }
    }

    /// Waits for the next result. Returns `None` once the store is closed. This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Vec<Arc<Event>>, Error>> {
        StreamExt::next(self).await
    }
}

impl Stream for LiveResults {
    type Item = Result<Vec<Arc<Event>>, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if let Poll::Ready(time) = this.expiry.poll(cx) {
            this.query.remove_expired(time);
        }

        loop {
            let updates = this.query.poll_updates(cx, Coalescing::AllWaiting)?;
            let is_first = mem::take(&mut this.is_first);
            // An empty list of updates means that the store is closed.
            match updates {
                Poll::Ready(updates) if updates.is_empty() => return Poll::Ready(None),
                Poll::Pending if !is_first => return Poll::Pending,
                _ => {}
            }

            // A result is never shown with an expired event. After removing one, the query may have to read an older
            // event to fill its limit, so the loop polls it again.
            let now = this.clock.now();
            let earliest = this
                .query
                .events()
                .iter()
                .filter_map(|event| event.expiration())
                .min();
            if is_expired(earliest, now) {
                this.query.remove_expired(now);
                continue;
            }

            let timer = earliest.map(|time| this.clock.sleep_until(time).map(move |()| time).boxed());
            this.expiry = FutureSlot::new(timer);
            return Poll::Ready(Some(Ok(this.query.events().to_vec())));
        }
    }
}

impl fmt::Debug for LiveResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveResults")
            .field("query", &self.query)
            .finish_non_exhaustive()
    }
}
