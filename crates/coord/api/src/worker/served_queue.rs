//! What a dispatcher knows about one of its queues.
//!
//! A *dispatcher* is the part of a worker that claims and runs jobs. It caches each queue's settings, and reads them
//! again after a *wake*: a hint from the store that something has changed.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use crate::{Name, QueueSettings, wakes::change_signal::ChangeSignal, workflows::replay::probes::Probes};

/// A queue of a dispatcher.
pub(super) struct ServedQueue {
    pub(super) name: Name,
    /// The configured number of jobs that may be claimed in advance, beyond those that can run.
    prefetch: usize,
    /// Fires when claimed jobs were taken from their workers, as by a cancellation, or the queue was configured.
    pub(super) taken: ChangeSignal,
    /// The cached settings, or `None` before the first read.
    settings: Mutex<Option<QueueSettings>>,
    /// Fires when a read has changed the cached settings.
    pub(super) configured: ChangeSignal,
    /// The number of wakes since the settings were read. Unless it is 0, the cached settings may be stale.
    pub(super) unread_changes: AtomicU64,
    /// The record of whether this worker's code can replay the jobs that newer code has run (CP-22). All queues of a
    /// dispatcher share it.
    pub(super) probes: Arc<Probes>,
}

impl ServedQueue {
    pub(super) fn new(name: Name, prefetch: usize, probes: Arc<Probes>) -> Self {
        Self {
            name,
            prefetch,
            taken: ChangeSignal::default(),
            settings: Mutex::default(),
            configured: ChangeSignal::default(),
            unread_changes: AtomicU64::new(0),
            probes,
        }
    }

    /// Returns the settings that were last read.
    pub(super) fn settings(&self) -> Option<QueueSettings> {
        *self.lock_settings()
    }

    /// Returns the queue's settings, unless they are about to be read again.
    pub(super) fn current_settings(&self) -> Option<QueueSettings> {
        let is_current = self.unread_changes.load(SeqCst) == 0;
        self.settings().filter(|_| is_current)
    }

    /// Notes the settings that were read, and returns whether they have changed.
    pub(super) fn set_settings(&self, read: QueueSettings) -> bool {
        let has_changed = self.lock_settings().replace(read) != Some(read);
        if has_changed {
            self.configured.notify();
        }
        has_changed
    }

    /// Returns whether prefetching was configured, whatever the queue's settings allow.
    pub(super) fn may_prefetch(&self) -> bool {
        self.prefetch > 0
    }

    /// Returns the number of jobs that may be claimed in advance now. It is 0 until the settings are known, and under a
    /// rate limit, because prefetched jobs would gather and then start all at once (CJ-18).
    pub(super) fn prefetch(&self) -> usize {
        let is_allowed =
            self.may_prefetch() && self.settings().is_some_and(|settings| settings.rate.is_none());
        if is_allowed { self.prefetch } else { 0 }
    }

    fn lock_settings(&self) -> MutexGuard<'_, Option<QueueSettings>> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
