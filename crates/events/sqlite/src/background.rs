//! Work that a store does beside its callers, on a thread of its own.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use esker_db_sqlite::block_on;

/// One kind of work. At most one thread does it at a time.
#[derive(Clone, Default)]
pub(crate) struct Background {
    /// The number of calls since the thread started; 0 if there is none.
    calls: Arc<AtomicUsize>,
}

impl Background {
    /// Runs the work on a new thread. If a thread is already running, that thread repeats the work afterwards.
    pub(crate) fn start(&self, name: &str, work: impl AsyncFn() + Send + 'static) {
        if self.calls.fetch_add(1, SeqCst) > 0 {
            return;
        }

        let calls = Arc::clone(&self.calls);
        let until_done = move || {
            loop {
                let seen = calls.load(SeqCst);
                block_on(work());

                // If `start` was called during the work, the count has changed, and the work runs again.
                if calls.compare_exchange(seen, 0, SeqCst, SeqCst).is_ok() {
                    return;
                }
            }
        };

        if let Err(error) = thread::Builder::new().name(name.to_owned()).spawn(until_done) {
            tracing::warn!(%error, name, "cannot start a background thread; its work is postponed");
            self.calls.store(0, SeqCst);
        }
    }
}
