//! A cache of one value, so that the store is asked at most once a second, however many clients ask.

use std::time::Duration;

use tokio::{sync::Mutex, time::Instant};

/// The time for which a value is reused.
const LIFETIME: Duration = Duration::from_secs(1);

/// The latest value, and when it was computed.
#[derive(Default)]
pub(crate) struct Cached<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> Cached<T> {
    /// Returns the cached value, or refreshes it if it has expired. `refresh` gets the expired value. Other callers wait
    /// for a refresh that is running.
    pub(super) async fn get<F: Future<Output = T>>(&self, refresh: impl FnOnce(Option<T>) -> F) -> T {
        let mut last = self.0.lock().await;
        if let Some((_, value)) = last.as_ref().filter(|(time, _)| time.elapsed() < LIFETIME) {
            return value.clone();
        }

        let value = refresh(last.clone().map(|(_, value)| value)).await;
        last.insert((Instant::now(), value)).1.clone()
    }
}
