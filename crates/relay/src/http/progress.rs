//! The time limit of an HTTP exchange, which counts from its last progress.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// The time of an exchange's last progress, or `None` while the time limit is suspended. An update wakes no task, because
/// each chunk of a transfer makes one.
pub(crate) struct ProgressTimer(Mutex<Option<Instant>>);

impl ProgressTimer {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Some(Instant::now())))
    }

    /// Notes progress, which restarts the time limit.
    pub(crate) fn note(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    /// Suspends the limit until the next progress, for work that has time limits of its own.
    pub(crate) fn suspend(&self) {
        *self.0.lock() = None;
    }

    /// Returns when there has been no progress for so long.
    pub(super) async fn stalled(&self, limit: Duration) {
        let idle = || self.0.lock().map_or(Duration::ZERO, |last| last.elapsed());
        loop {
            sleep(limit.saturating_sub(idle())).await;
            if idle() >= limit {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_exchange_is_stalled_one_limit_after_its_last_progress() {
        for (is_suspended, progress_at, end) in [(false, 9, 19), (false, 11, 10), (true, 95, 105)] {
            let progress = ProgressTimer::new();
            let began = Instant::now();
            if is_suspended {
                progress.suspend();
            }
            let stalled = async {
                progress.stalled(Duration::from_secs(10)).await;
                began.elapsed().as_secs()
            };
            let moving = async {
                sleep(Duration::from_secs(progress_at)).await;
                progress.note();
            };
            assert_eq!(tokio::join!(stalled, moving).0, end);
        }
    }
}
