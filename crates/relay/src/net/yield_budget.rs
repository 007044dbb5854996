//! The turns that connections take on the threads of the runtime.

use tokio::task::yield_now;

/// The work of one turn, in bytes that are read, inflated and parsed.
pub(crate) const YIELD_AFTER: usize = 64 << 10;

/// The work of one loop of a connection since it last let others go on (RELAY-20).
///
/// A loop that always finds work never waits by itself, and would keep its thread.
#[derive(Debug, Default)]
pub(crate) struct YieldBudget {
    done: usize,
}

impl YieldBudget {
    /// Adds the work of one step.
    pub(crate) fn spend(&mut self, work: usize) {
        self.done = self.done.saturating_add(work);
    }

    /// Lets others go on if the turn is over. After a step of several turns it lets them go on as many times. Call it
    /// between two steps.
    pub(crate) async fn yield_if_spent(&mut self) {
        while self.done >= YIELD_AFTER {
            self.done -= YIELD_AFTER;
            yield_now().await;
        }
    }
}
