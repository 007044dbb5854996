//! Keeps the pool small while it has little to do (DB-34).
//!
//! Closing unused connections is not enough. Background tasks often poll at the same moment, and
//! would use or reopen a connection each. So while the pool is idle, a call first takes one of
//! [`KEPT_CONNECTIONS`] permits. A long wait for a permit, or much use of the connections, ends the
//! idle state at once.
//!
//! [`shrink`] checks the pool's load at intervals, and closes spare connections.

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

    /// Adds one use of a connection to the load. Enough load ends the idle state before the next check.
    fn record_use(&self, time: Duration) {
        let used = micros(time);
        let earlier = self.busy_micros.fetch_add(used, Relaxed);
        if earlier + used >= micros(IDLE_BELOW) {
            self.is_idle.store(false, Relaxed);
        }
    }

    /// Waits briefly for a kept connection if the pool is idle. If none becomes free, the pool may grow.
    /// `None` means that the caller continues without a permit.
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
        self.load.record_use(self.began.elapsed());
    }
}

/// Closes the connections that the pool does not need, until the future is dropped.
pub(crate) async fn shrink(pool: Pool) {
    let load = &pool.manager().load;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_idle = load.busy_micros.swap(0, Relaxed) < micros(IDLE_BELOW);
        load.is_idle.store(is_idle, Relaxed);

        let status = pool.status();
        let mut spare = spare_connections(status.size, status.available);
        // `retain` visits only the free connections. Dropping those that it removes closes them.
        drop(pool.retain(|_, metrics| {
            let is_closed = spare > 0 && is_unneeded(is_idle, metrics.last_used());
            spare -= usize::from(is_closed);
            !is_closed
        }));
    }
}

/// The most connections that may be closed. One free connection stays, since long transactions may hold all others.
fn spare_connections(open: usize, free: usize) -> usize {
    open.saturating_sub(KEPT_CONNECTIONS).min(free.saturating_sub(1))
}

fn is_unneeded(is_pool_idle: bool, unused_for: Duration) -> bool {
    is_pool_idle || unused_for >= UNUSED_TIMEOUT
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, pool::Manager, target::Target};

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    /// The load of a pool that never connects, but is checked like any other.
    fn checked_load() -> Arc<PoolLoad> {
        let mut options = Options::default();
        let url = "postgres://me@localhost/app?sslmode=disable";
        let target = Target::parse(url, &mut options, &|_| None).unwrap();
        let is_behind_pooler = true;
        let pool = Pool::builder(Manager::new(target, &options, is_behind_pooler))
            .build()
            .unwrap();
        tokio::spawn(shrink(pool.clone()));
        Arc::clone(&pool.manager().load)
    }

    #[tokio::test(start_paused = true)]
    async fn db_34_a_pool_is_idle_after_five_seconds_with_less_than_half_a_second_of_use() {
        let load = checked_load();
        let is_idle = || load.is_idle.load(Relaxed);

        load.record_use(ms(499));
        sleep(ms(4999)).await;
        assert!(!is_idle());
        sleep(ms(2)).await;
        assert!(is_idle());

        // The uses add up, and end the idleness before the next check.
        load.record_use(ms(499));
        assert!(is_idle());
        load.record_use(ms(1));
        assert!(!is_idle());

        for expected in [false, true] {
            sleep(ms(5000)).await;
            assert_eq!(is_idle(), expected);
        }

        let mut long_use = UseGuard::new(Arc::clone(&load), None);
        long_use.began -= ms(500);
        drop(long_use);
        assert!(!is_idle());
    }

    #[tokio::test(start_paused = true)]
    async fn db_34_a_third_call_waits_as_long_as_a_new_connection_takes_and_then_lets_the_pool_grow() {
        for (connect_ms, wait_ms) in [(1, 10), (40, 40), (900, 250)] {
            let load = PoolLoad::new();
            assert!(load.acquire_permit().await.is_none(), "a busy pool has no queue");

            load.is_idle.store(true, Relaxed);
            load.record_connect(ms(connect_ms));
            let _kept = [
                load.acquire_permit().await.unwrap(),
                load.acquire_permit().await.unwrap(),
            ];

            let began = tokio::time::Instant::now();
            assert!(load.acquire_permit().await.is_none());
            assert_eq!(began.elapsed(), ms(wait_ms));
            assert!(!load.is_idle.load(Relaxed));
        }
    }

    #[test]
    fn db_34_a_pool_keeps_two_connections_and_a_busy_one_those_of_the_last_ten_seconds() {
        for (open, free, spare) in [(2, 2, 0), (6, 6, 4), (6, 3, 2), (6, 1, 0), (6, 0, 0)] {
            assert_eq!(spare_connections(open, free), spare, "{open} {free}");
        }
        assert!(is_unneeded(true, ms(0)));
        assert!(!is_unneeded(false, ms(9999)));
        assert!(is_unneeded(false, ms(10_000)));
    }
}
