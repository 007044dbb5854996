//! Cooperative scheduling, which keeps a busy connection from occupying a thread of the runtime.

use tokio::task::yield_now;

/// The work between two yields, in bytes that are read, inflated and parsed.
pub(crate) const YIELD_AFTER: usize = 64 << 10;

/// The work of one loop of a connection since it last yielded (RELAY-20).
///
/// A loop that always finds work never waits by itself, and would keep its thread.
#[derive(Debug, Default)]
pub(crate) struct YieldBudget {
    spent: usize,
}

impl YieldBudget {
    /// Adds the work of one step.
    pub(crate) fn spend(&mut self, work: usize) {
        self.spent = self.spent.saturating_add(work);
    }

    /// Yields once for each whole budget that was spent, so a large step yields several times.
    pub(crate) async fn yield_if_spent(&mut self) {
        while self.spent >= YIELD_AFTER {
            self.spent -= YIELD_AFTER;
            yield_now().await;
        }
    }
}
