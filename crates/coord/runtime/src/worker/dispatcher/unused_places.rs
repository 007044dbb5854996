//! Takes over the places of tenants that other queues leave unused (CQ-28).
//!
//! A tenant's places go to its oldest jobs, whichever queues they are in. Such a queue may be paused or busy, or have no
//! worker. A worker with a free slot therefore takes a place whose job it has seen unclaimed for a while. The place returns
//! to that job afterwards, and is then taken again at once, until it is time to let the other queue try again.

use std::{collections::BTreeMap, time::Duration};

use esker_db_api::Instant;

use crate::{Engine, Name, Result};

/// How long another queue has to use a place, and so how often a worker looks.
pub(super) const UNUSED_PLACE_TIMEOUT: Duration = Duration::from_secs(1);

/// The time after which a job that has lost its place gets the `UNUSED_PLACE_TIMEOUT` again.
const SIGHTING_LIFETIME: Duration = Duration::from_secs(10);

/// What a worker has seen of the places that one of its queues waits for.
#[derive(Clone, Default)]
pub(super) struct UnusedPlaces {
    unclaimed_since: BTreeMap<i64, Instant>,
    next_read_at: Option<Instant>,
    /// Until then, each poll is followed by a look, because places were unused a moment ago.
    is_taking_until: Option<Instant>,
}

impl UnusedPlaces {
    /// Takes up to `most` places for a queue, and returns whether it got any.
    pub(super) async fn take(&mut self, engine: &dyn Engine, queue: &Name, most: usize) -> Result<bool> {
        let now = Instant::now();
        if self.next_read_at.is_some_and(|end| now < end) {
            return Ok(false);
        }

        self.unclaimed_since
            .retain(|_, seen_at| now < *seen_at + SIGHTING_LIFETIME);
        let mut unused = engine.unused_places(queue.clone()).await?;
        unused.retain(|holder| {
            now >= *self.unclaimed_since.entry(*holder).or_insert(now) + UNUSED_PLACE_TIMEOUT
        });
        unused.truncate(most);
        let has_taken = !unused.is_empty() && engine.take_places(queue.clone(), unused).await?;

        if has_taken {
            self.is_taking_until = Some(now + SIGHTING_LIFETIME);
        }
        self.next_read_at = self
            .is_taking_until
            .is_none_or(|end| now >= end)
            .then(|| now + UNUSED_PLACE_TIMEOUT);
        Ok(has_taken)
    }
}
