//! The options of a worker, and their checks.

use std::{process, time::Duration};

use esker_db_api::random;

use crate::{Error, LocalName, Result};

/// The most handlers that one worker runs at the same time.
const MAX_CONCURRENCY: usize = 65_536;

/// Options for a worker. A worker rejects invalid values when it starts (CX-05).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkOptions {
    /// The worker's name, which is recorded on the jobs it claims. It need not be unique. The default contains the
    /// process id.
    pub worker: String,
    /// The number of handlers that run concurrently: 1 to 65,536. Default 10.
    pub concurrency: usize,
    /// The number of extra jobs that the worker may hold, either claimed and waiting for a free handler, or done
    /// but not yet acknowledged: 0 to 65,536. Default 0.
    ///
    /// With a value such as 100, short jobs share commits and run many times faster. The trade-off is that
    /// prefetched jobs are unavailable to other workers, an urgent job waits behind them, and a crash costs each of
    /// them an attempt. Stopping the worker releases them. A job that was claimed before its expiry may start after
    /// it. A queue with a rate is not prefetched.
    pub prefetch: usize,
    /// How many times a claim is renewed per visibility timeout while its handler runs. At least 2. Default 3.
    pub heartbeats: u32,
    /// How long running handlers have to finish once the worker is told to stop. After that, they are dropped and
    /// their jobs are released. It is also the time to clean up after a [timeout](crate::Attempt::set_timeout). Default 20 s.
    pub grace: Duration,
}

impl Default for WorkOptions {
    fn default() -> Self {
        Self {
            worker: format!("worker-{}-{:08x}", process::id(), random(|rng| rng.u32(..))),
            concurrency: 10,
            prefetch: 0,
            heartbeats: 3,
            grace: Duration::from_secs(20),
        }
    }
}

impl WorkOptions {
    pub(super) fn check(&self) -> Result<()> {
        LocalName::new(&self.worker)?;
        if !(1..=MAX_CONCURRENCY).contains(&self.concurrency) {
            let reason = format!("it must be from 1 to {MAX_CONCURRENCY}, not {}", self.concurrency);
            return Err(Error::option("concurrency", reason));
        }
        if self.heartbeats < 2 {
            let reason = format!("it must be 2 or more, not {}", self.heartbeats);
            return Err(Error::option("heartbeats", reason));
        }
        Ok(())
    }
}

pub(super) fn check_prefetch(prefetch: usize) -> Result<()> {
    if prefetch > MAX_CONCURRENCY {
        let reason = format!("it must be from 0 to {MAX_CONCURRENCY}, not {prefetch}");
        return Err(Error::option("prefetch", reason));
    }
    Ok(())
}
