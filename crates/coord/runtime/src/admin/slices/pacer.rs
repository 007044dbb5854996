//! The pauses in which other connections get SQLite's write lock (CX-17).
//!
//! SQLite has no queue of writers. Its busy handler sleeps up to 100 ms between two attempts, so a waiting
//! application can miss any number of shorter gaps.
//!
//! A bulk operation commits its slices back to back for one `BURST`, and then pauses.

use std::time::Duration;

use esker_db_api::{Instant, since_epoch};

use crate::sleep;

/// The time for which slices follow each other without a pause.
const BURST: Duration = Duration::from_millis(100);

/// The shortest pause. It is longer than the busy handler's longest sleep, so every waiting writer makes an attempt in
/// it.
const GAP: Duration = Duration::from_millis(120);

/// Bursts begin at multiples of this on the system's clock. Concurrent operations therefore pause together,
/// instead of filling each other's gaps.
const PERIOD_MS: u32 = 250;

/// Tracks the current burst of one bulk operation.
#[derive(Default)]
pub(super) struct Pacer {
    burst_began: Option<Instant>,
}

impl Pacer {
    /// Waits until the next slice may begin.
    pub(super) async fn wait(&mut self) {
        let began = *self.burst_began.get_or_insert_with(Instant::now);

        if let Some(pause) = pause_after(began.elapsed(), since_epoch()) {
            sleep(pause).await;
            self.burst_began = Some(Instant::now());
        }
    }
}

/// Returns the pause after a burst that has lasted for `worked`, or `None` if the burst may continue. The pause lasts
/// for `GAP`, and then until the next multiple of `PERIOD_MS`.
fn pause_after(worked: Duration, unix_time: Duration) -> Option<Duration> {
    let earliest_ms = (unix_time + GAP).subsec_millis();
    let until_period_ms = earliest_ms.next_multiple_of(PERIOD_MS) - earliest_ms;
    (worked >= BURST).then(|| GAP + Duration::from_millis(until_period_ms.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_17_pauses_outlast_the_busy_handler_and_end_together() {
        for now in (5000..6000).map(Duration::from_millis) {
            assert_eq!(pause_after(Duration::from_millis(99), now), None);

            let pause = pause_after(Duration::from_millis(100), now).unwrap();
            assert!((120..370).contains(&pause.as_millis()), "{pause:?}");
            assert_eq!((now + pause).as_millis() % 250, 0);
        }
    }
}
