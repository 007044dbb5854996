//! The client's part in a history with a consumer: it publishes, and in the end skips the events that always fail.

use esker_coord_runtime::{Result, Store, VersionStart, slowest_consumers};
use esker_db_api::Instant;

use super::Scenario;
use crate::{
    app::{
        Release,
        projection::{CONSUMER, POISON, ProjectionEvent, STREAM},
    },
    history::{CLIENT, Event},
};

impl Scenario<'_> {
    pub(super) fn publish(&mut self) {
        let payloads: Vec<_> = (0..self.rng.u8(1..=5))
            .map(|_| if self.rng.u8(..15) == 0 { POISON } else { "order" })
            .collect();
        let stream = self.client.stream(STREAM).unwrap();
        self.cluster
            .call(async move { stream.publish_batch(payloads).await.unwrap() });
    }

    /// Waits until the consumer has saved all events.
    pub(super) fn settle_projection(&mut self, deadline: Instant) {
        // The layer of faults records the skips.
        let (_, store) = self.network.connect(CLIENT, (self.connect)());
        let has_caught_up = |scenario: &mut Self| {
            let store = store.clone();
            scenario
                .cluster
                .call(async move { skip_poison(&store).await.unwrap() })
        };

        if !self.wait_until(deadline, has_caught_up) {
            self.history
                .record(CLIENT, Event::Projection(ProjectionEvent::Stalled));
        }
    }
}

/// Skips a gap, and an event only if the stored failure names it alone. Returns whether the consumer has caught up.
async fn skip_poison(store: &Store) -> Result<bool> {
    let Some(status) = slowest_consumers(store).await?.pop() else {
        return Ok(false);
    };

    let stream = store.stream(STREAM)?;
    // A trim or a rollback may have shut the new release out.
    stream
        .set_consumer_version(CONSUMER, Release::New.consumer_version(), VersionStart::Saved)
        .await?;
    if let Some(failure) = status
        .failure
        .filter(|failure| failure.first_offset == failure.last_offset)
    {
        let events = stream.read_since(failure.first_offset - 1, 1).await?;
        if events.first().is_some_and(|event| {
            event.offset > failure.first_offset || event.payload.as_bytes() == POISON.as_bytes()
        }) {
            stream.skip(CONSUMER, failure.first_offset).await?;
        }
    }
    Ok(status.unread == 0)
}
