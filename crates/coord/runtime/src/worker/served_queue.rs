//! What a dispatcher knows about one of its queues.
//!
//! The store wakes a queue's channel `taken` when a claimed job was taken from its worker, as by a cancellation, or
//! when the queue's settings have changed. The dispatcher cannot tell which has happened. So for each wake, the
//! maintenance fires `maybe_cancelled`, increments `unread_changes`, and reads the settings again.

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
    /// Fires at each wake. The queue's claimed jobs listen, and renew their claims to find out whether they have been
    /// cancelled.
    pub(super) maybe_cancelled: ChangeSignal,
    /// The cached settings, or `None` before the first read.
    settings: Mutex<Option<QueueSettings>>,
    /// Fires only when a read has found different settings. Prefetched jobs listen while they wait for their turn to
    /// run, and then go back to the queue, because the new settings may not allow them.
    pub(super) settings_changed: ChangeSignal,
    /// The number of wakes since the settings were read. Unless it is 0, the cached settings may be stale.
    /// `maintenance::read_settings` resets it after `set_settings`, unless another wake has arrived during its read.
    pub(super) unread_changes: AtomicU64,
    /// All queues of a dispatcher share this record (CP-22).
    pub(super) probes: Arc<Probes>,
}

impl ServedQueue {
    pub(super) fn new(name: Name, prefetch: usize, probes: Arc<Probes>) -> Self {
        Self {
            name,
            prefetch,
            maybe_cancelled: ChangeSignal::default(),
            settings: Mutex::default(),
            settings_changed: ChangeSignal::default(),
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

    /// Caches the settings that were read, and returns whether they have changed. It leaves `unread_changes` as it is.
    pub(super) fn set_settings(&self, read: QueueSettings) -> bool {
        let has_changed = self.lock_settings().replace(read) != Some(read);
        if has_changed {
            self.settings_changed.notify();
        }
        has_changed
    }

    /// Returns whether the worker's own options ask for prefetching. The queue's stored settings can still prevent it,
    /// which the method `prefetch` takes into account.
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
