//! The time that the writer's connection waits for another process's lock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread::sleep,
    time::{Duration, Instant},
};

/// The pause between two attempts to get a lock. It is short and never grows, so that all waiting processes have the
/// same chance. SQLite's own handler waits longer each time, and so starves the process that has waited longest.
pub(crate) const LOCK_POLL: Duration = Duration::from_millis(1);

/// The busy timeout of one connection, in milliseconds. It can be changed while SQLite's busy handler uses it.
#[derive(Clone)]
pub(crate) struct BusyTimeout(Arc<AtomicU64>);

impl BusyTimeout {
    pub(crate) fn new(timeout: Duration) -> Self {
        let this = Self(Arc::default());
        this.set(timeout);
        this
    }

    pub(crate) fn set(&self, timeout: Duration) {
        self.0
            .store(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX), Relaxed);
    }

    /// The busy handler to install on the connection.
    /// SQLite passes it the number of earlier calls for the same lock, and tries again if it returns `true`.
    pub(crate) fn handler(&self) -> impl FnMut(i32) -> bool + Send + 'static {
        let timeout = self.0.clone();
        let mut began = Instant::now();
        move |attempts| {
            if attempts == 0 {
                began = Instant::now();
            }
            if began.elapsed() >= Duration::from_millis(timeout.load(Relaxed)) {
                return false;
            }
            sleep(LOCK_POLL);
            true
        }
    }
}
