//! An observer that is removed when its owner ends.

use std::{fmt, sync::Arc};

use crate::{Change, EventStore, Observer};

/// Observes a store until it is dropped (STORE-L04).
#[must_use = "the observer is removed when this is dropped"]
pub struct Observing {
    store: Arc<dyn EventStore>,
    observer: Observer,
}

impl Observing {
    /// Adds an observer, as [`EventStore::observe`] does.
    pub fn new(store: &Arc<dyn EventStore>, observer: impl Fn(&[Change]) + Send + Sync + 'static) -> Self {
        let store = Arc::clone(store);
        let observer: Observer = Arc::new(observer);
        store.observe(Arc::clone(&observer));
        Self { store, observer }
    }
}

impl fmt::Debug for Observing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observing").finish_non_exhaustive()
    }
}

impl Drop for Observing {
    fn drop(&mut self) {
        self.store.unobserve(&self.observer);
    }
}
