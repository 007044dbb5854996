//! Keeps the pool small while it has little to do (DB-34).
//!
//! Closing unused connections is not enough. Background calls often poll at the same moment, and would use or
//! reopen a connection each. So calls on an idle pool queue for the connections that it has kept.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use crate::pool::Pool;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A pool is idle if all its connections together were in use for less than this between two checks.
const IDLE_BELOW: Duration = Duration::from_millis(500);

/// The time after which even a busy pool closes a connection that it has not used.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(10);

const KEPT_CONNECTIONS: usize = 2;

/// A call waits for a permit as long as a new connection would take, within these limits.
const MIN_WAIT: Duration = Duration::from_millis(10);
const MAX_WAIT: Duration = Duration::from_millis(250);

/// The recent load of a pool.
pub(crate) struct PoolLoad {
    is_idle: AtomicBool,
    /// The time for which connections were in use since the last check.
    busy_micros: AtomicU64,
    /// The time that it took to open the newest connection.
    connect_micros: AtomicU64,
    /// One permit for each kept connection.
    permits: Arc<Semaphore>,
}

impl PoolLoad {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            is_idle: AtomicBool::new(false),
            busy_micros: AtomicU64::new(0),
            connect_micros: AtomicU64::new(0),
            permits: Arc::new(Semaphore::new(KEPT_CONNECTIONS)),
        })
    }

    pub(crate) fn record_connect(&self, time: Duration) {
        self.connect_micros.store(micros(time), Relaxed);
    }

    /// Waits briefly for a kept connection if the pool is idle. If none becomes free, the pool may grow.
    pub(crate) async fn acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        if !self.is_idle.load(Relaxed) {
            return None;
        }

        let limit = Duration::from_micros(self.connect_micros.load(Relaxed)).clamp(MIN_WAIT, MAX_WAIT);
        let permit = timeout(limit, self.permits.clone().acquire_owned()).await;
        // Opening a connection would have been faster than this wait.
        if permit.is_err() {
            self.is_idle.store(false, Relaxed);
        }
        permit.ok()?.ok()
    }
}

/// One use of a connection. Dropping it adds its duration to the pool's load, and releases its permit.
pub(crate) struct UseGuard {
    load: Arc<PoolLoad>,
    began: Instant,
    _permit: Option<OwnedSemaphorePermit>,
}

impl UseGuard {
    pub(crate) fn new(load: Arc<PoolLoad>, permit: Option<OwnedSemaphorePermit>) -> Self {
        Self {
            load,
            began: Instant::now(),
            _permit: permit,
        }
    }
}

impl Drop for UseGuard {
    fn drop(&mut self) {
        let used = micros(self.began.elapsed());
        let earlier = self.load.busy_micros.fetch_add(used, Relaxed);
        if earlier + used >= micros(IDLE_BELOW) {
            self.load.is_idle.store(false, Relaxed);
        }
    }
}

/// Closes the connections that the pool does not need, until the future is dropped.
pub(crate) async fn shrink(pool: Pool) {
    let load = &pool.manager().load;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_idle = load.busy_micros.swap(0, Relaxed) < micros(IDLE_BELOW);
        load.is_idle.store(is_idle, Relaxed);

        // One free connection stays, since long transactions may hold all others.
        let status = pool.status();
        let surplus = status.size.saturating_sub(KEPT_CONNECTIONS);
        let mut spare = surplus.min(status.available.saturating_sub(1));
        drop(pool.retain(|_, metrics| {
            let is_closed = spare > 0 && (is_idle || metrics.last_used() >= UNUSED_TIMEOUT);
            spare -= usize::from(is_closed);
            !is_closed
        }));
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
