//! What a dispatcher knows about one of its queues.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tokio::sync::watch;

use crate::{Name, QueueSettings};

/// A queue of a dispatcher.
pub(super) struct ServedQueue {
    pub(super) name: Name,
    pub(super) prefetch: usize,
    /// Changes when jobs were taken from their workers, or the queue was configured.
    pub(super) taken: watch::Sender<()>,
    /// `None` until they are read.
    pub(super) settings: watch::Sender<Option<QueueSettings>>,
    /// The number of wakes that may have announced newer settings than those.
    pub(super) unread_changes: AtomicU64,
}

impl ServedQueue {
    /// Returns the queue's settings, unless they are about to be read again.
    pub(super) fn current_settings(&self) -> Option<QueueSettings> {
        let is_current = self.unread_changes.load(SeqCst) == 0;
        self.settings.borrow().filter(|_| is_current)
    }

    pub(super) fn may_prefetch(&self) -> bool {
        self.prefetch > 0
    }

    /// Under a rate, prefetched jobs would gather and then start all at once (CJ-18).
    pub(super) fn prefetch(&self) -> usize {
        let is_allowed = self.may_prefetch()
            && self
                .settings
                .borrow()
                .is_some_and(|settings| settings.rate.is_none());
        if is_allowed { self.prefetch } else { 0 }
    }
}
