//! The health of the relay: whether it can store events.

use std::time::Duration;

use esker_events_api::EventStore;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

/// The time for which an answer of the store is repeated, however many clients ask.
const VALID: Duration = Duration::from_secs(1);

/// The time after which a store that does not answer counts as failing.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The last answer of the store, with its time.
#[derive(Default)]
pub(crate) struct Health(Mutex<Option<(Instant, bool)>>);

impl Health {
    /// Returns `true` if the store can be written.
    pub(crate) async fn check(&self, store: &dyn EventStore) -> bool {
        let mut last = self.0.lock().await;
        if let Some((time, healthy)) = *last
            && time.elapsed() < VALID
        {
            return healthy;
        }
        let healthy = matches!(timeout(TIMEOUT, store.check_writable()).await, Ok(Ok(())));
        *last = Some((Instant::now(), healthy));
        healthy
    }
}
