//! Tells any number of futures in this process that something has changed.
//!
//! tokio's `watch` does the same, but wakes its receivers in a random order, which would keep the simulation tests from
//! being repeatable.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use tokio::sync::Notify;

/// The sending side. Clones notify the same receivers.
#[derive(Clone, Default)]
pub(crate) struct ChangeSignal(Arc<Shared>);

#[derive(Default)]
struct Shared {
    changes: AtomicU64,
    receivers: Notify,
}

impl ChangeSignal {
    pub(crate) fn notify(&self) {
        self.0.changes.fetch_add(1, SeqCst);
        self.0.receivers.notify_waiters();
    }

    /// Returns a receiver of the changes from now on.
    pub(crate) fn subscribe(&self) -> ChangeReceiver {
        ChangeReceiver {
            shared: Arc::clone(&self.0),
            seen_changes: self.0.changes.load(SeqCst),
        }
    }
}

/// The receiving side. Several changes in a row may appear as one.
#[derive(Clone)]
pub(crate) struct ChangeReceiver {
    shared: Arc<Shared>,
    seen_changes: u64,
}

impl ChangeReceiver {
    pub(crate) fn has_changed(&self) -> bool {
        self.shared.changes.load(SeqCst) != self.seen_changes
    }

    /// Waits for a change that this receiver has not seen, and marks all as seen.
    pub(crate) async fn changed(&mut self) {
        // This future gets every notification after its creation, so none is lost after the check.
        let notified = self.shared.receivers.notified();
        if !self.has_changed() {
            notified.await;
        }
        self.seen_changes = self.shared.changes.load(SeqCst);
    }
}
