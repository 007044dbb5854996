//! An app's stream of matching changes (LIVE-22).

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll, ready},
};

use esker_events_api::Change;
use futures_util::{Stream, StreamExt};

use crate::{Ended, change_feed::ChangeFeed, observer::Message};

/// A [`Stream`] of the changes that match some filters, in commit order and including ephemeral events.
///
/// If another process removes an event, only its id is known, so every subscriber receives that removal.
#[must_use = "dropping a subscriber unsubscribes"]
pub struct Subscriber {
    feed: ChangeFeed,
}

/// A subscriber has missed changes, because it fell 4,096 changes behind or the store has failed over. It
/// continues with new changes. Query the store for the stored events that it has missed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the subscriber has missed changes, because it fell behind or the store has failed over")]
#[non_exhaustive]
pub struct Lagged;

impl Subscriber {
    pub(crate) fn new(feed: ChangeFeed) -> Self {
        Self { feed }
    }

    /// Waits for the next change. Returns `None` once the store is closed. This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Change, Lagged>> {
        StreamExt::next(self).await
    }
}

impl Stream for Subscriber {
    type Item = Result<Change, Lagged>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match ready!(self.feed.poll(cx)) {
                Ok(Message::Change(change)) => return Poll::Ready(Some(Ok(change))),
                // A subscriber gets single changes, so it ignores where a batch of them ends.
                Ok(Message::BatchEnd(_)) => {}
                Err(Ended::Lagged) => return Poll::Ready(Some(Err(Lagged))),
                Err(Ended::Stopped) => return Poll::Ready(None),
            }
        }
    }
}

impl fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscriber")
            .field("filters", &self.feed.filters)
            .finish_non_exhaustive()
    }
}
