//! Opens and closes the `REQ`s for live events on the current connection, and hands over what they have brought.

use std::mem;

use esker_nostr::Filter;
use tokio::time::Instant;

use super::{ANSWER_TIMEOUT, LiveSubscription, MAX_ARRIVED_BYTES, Peer, ResponsePart, closing_message};
use crate::{Failure, refusal::RelayRefusal};

impl Peer {
    /// Subscribes to the new events of a filter, unless this connection already has.
    pub(crate) async fn subscribe(&mut self, filter: &Filter) -> Result<(), Failure> {
        if self.session()?.live.iter().any(|live| live.filter == *filter) {
            return Ok(());
        }

        // Stored events are not wanted, but the limit is 1: with a limit of 0, nostr-rs-relay sends no `EOSE`, and so
        // no sign that it has agreed. Events before the `EOSE` are kept as live ones.
        let mut request = self.request(&filter.clone().limit(1)).await?;
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        while Instant::now() < deadline {
            match self.next_part(&mut request).await {
                Ok(ResponsePart::Event(json)) if self.arrived_bytes < MAX_ARRIVED_BYTES => {
                    self.arrived_bytes += json.len();
                    self.arrived.push(json);
                }
                Ok(_) => break,
                Err(failure) => return Err(failure),
            }
        }

        // `request` has queued a `CLOSE`, but this subscription must stay open.
        let session = self.session()?;
        let close = closing_message("CLOSE", &request.id);
        session.closing.retain(|message| *message != close);
        session.live.push(LiveSubscription {
            id: request.id,
            filter: filter.clone(),
        });
        Ok(())
    }

    /// Closes the subscriptions for new events.
    pub(crate) fn unsubscribe(&mut self) {
        self.retain_subscriptions(|_| false);
    }

    /// Closes the subscriptions for new events whose filters are not needed.
    pub(crate) fn retain_subscriptions(&mut self, is_needed: impl Fn(&Filter) -> bool) {
        if let Some(session) = &mut self.session {
            let unneeded = session.live.extract_if(.., |live| !is_needed(&live.filter));
            session
                .closing
                .extend(unneeded.map(|live| closing_message("CLOSE", &live.id)));
        }
    }

    /// The number of subscriptions for new events.
    pub(crate) fn subscriptions(&self) -> usize {
        self.session.as_ref().map_or(0, |session| session.live.len())
    }

    /// The reason for which the relay has ended a subscription for new events since the last call.
    pub(crate) fn take_ended(&mut self) -> Option<RelayRefusal> {
        self.session.as_mut()?.live_ended.take()
    }

    /// The live events since the last call.
    pub(crate) fn take_arrived(&mut self) -> Vec<Vec<u8>> {
        self.arrived_bytes = 0;
        mem::take(&mut self.arrived)
    }
}
