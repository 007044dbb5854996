//! Hands over from a subscription to its *successor*, a later one with the same id, without a gap.
//!
//! The *predecessor* takes live events until the dispatcher puts the successor in force. Only then does the successor's
//! query begin, so it finds every event that the predecessor has not got.

use std::sync::Arc;

use super::{Phase, Subscription, SubscriptionState};

impl Subscription {
    /// Makes this the successor of `predecessor`, an earlier subscription with the same id.
    ///
    /// The stored part of `predecessor` ends now, without an `EOSE`. Its live events go on until everything that
    /// was committed before the successor's registration is dispatched. Then it ends, and the successor is
    /// [in force](Self::when_in_force) and may begin its query. Cancelling the successor cancels both.
    #[must_use]
    pub fn replacing(self, predecessor: Arc<Self>) -> Self {
        predecessor.lock().is_replaced = true;
        self.lock().predecessor = Some(predecessor);
        self
    }

    /// Returns when no frame of an earlier subscription with the same id can follow (LIVE-18). The query may
    /// begin then. Such a frame can be late if it carries the client's own event, and waits for that event's `OK`.
    pub async fn earlier_sent(&self) {
        self.outbound.all_answered(&self.head).await;
    }

    /// Ends the stored part of a successor whose client has its `EOSE` already.
    pub fn stored_done_without_eose(&self) {
        let mut state = self.lock();
        if state.takes_stored() {
            state.phase = Phase::Live;
            self.send_held(&mut state);
        }
    }

    /// Ends in favour of a successor that is in force now. The events that were held back are still sent.
    pub(super) fn yield_to_successor(&self) {
        let mut state = self.lock();
        self.send_held(&mut state);
        self.end(&mut state);
    }
}

impl SubscriptionState {
    /// Ends the predecessors that are yet to be replaced. They form a chain if a client replaces subscriptions faster
    /// than the dispatcher works.
    pub(super) fn end_predecessors(&mut self) {
        let mut waiting = self.predecessor.take();
        while let Some(predecessor) = waiting {
            let mut state = predecessor.lock();
            predecessor.end_alone(&mut state);
            waiting = state.predecessor.take();
        }
    }
}
