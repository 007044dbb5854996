//! A subscription to changes (RELAY-15), whose events come with their offsets, in the order of arrival.
//!
//! The client saves those offsets, so they must be durable (STORE-L08). Each live event is therefore held back, and its
//! offset is published. The subscription's owner waits for that offset's flush, and then calls
//! [`Subscription::flushed`].

use std::sync::Arc;

use esker_nostr::{RelayMessage, message::change_head};
use tokio::sync::watch;

use super::{Phase, Subscription, SubscriptionKind};
use crate::Outbound;

impl Subscription {
    /// A subscription to changes. It holds back each live event until [`flushed`](Self::flushed) covers its offset.
    /// `flush_requests` gets the newest offset that waits.
    pub fn to_changes(id: &str, outbound: Arc<Outbound>, flush_requests: watch::Sender<i64>) -> Self {
        let mut subscription = Self::new(id, outbound);
        subscription.head = change_head(id).into();
        subscription.kind = SubscriptionKind::Changes { flush_requests };
        subscription.lock().flushed_to = 0;
        subscription
    }

    /// Ends the stored part of a subscription to changes, which has read the log up to this offset.
    pub fn changes_done(&self, end: i64) -> bool {
        self.end_stored(&RelayMessage::ChangesEnd(&self.id, end), Some(end))
    }

    /// Sends the live events up to an offset that is durable.
    pub fn flushed(&self, offset: i64) {
        let mut state = self.lock();
        state.flushed_to = offset;
        if state.phase == Phase::Live {
            self.send_held(&mut state);
        }
    }
}
