//! Waiting for work: for a wake, a time or the safety interval (CQ-07, CW-05).
//!
//! The *store's clock* is the one by which the engine dates jobs and locks. It may differ from this process's.

use std::{future::pending, sync::Arc, time::Duration};

use esker_db_api::sleep;
use futures_util::{FutureExt, future::select, select_biased};

use crate::{BoxFuture, Engine, NextTime, WakeReceiver};

/// A wait for a time of the store's clock ends at most this long after `NextTime::wait`, the engine's estimate of its
/// length, even if that clock has not reached the time.
const OVERDUE: Duration = Duration::from_secs(2);

/// How long a worker, scheduler or store that shuts down still waits for its last database requests (CJ-39).
pub(crate) const LAST_CALLS_TIMEOUT: Duration = Duration::from_secs(5);

/// Resolves when the store's clock reaches `time`. With `None`, it never resolves.
pub(crate) fn until(engine: &dyn Engine, time: Option<NextTime>) -> BoxFuture<'static, ()> {
    let Some(time) = time else {
        return Box::pin(pending());
    };

    // The clock may be set back meanwhile (CX-14).
    let overdue = Box::pin(sleep(time.wait.saturating_add(OVERDUE)));
    Box::pin(select(engine.sleep_until(time), overdue).map(drop))
}

/// Resolves after the safety interval, if wakes can be lost.
pub(crate) fn safety_interval(engine: &dyn Engine) -> BoxFuture<'static, ()> {
    match engine.safety_interval() {
        Some(interval) => Box::pin(sleep(interval)),
        None => Box::pin(pending()),
    }
}

/// The reason for which a wait ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Woken {
    /// There may be work.
    ReadAgain,
    /// The source of wakes has ended.
    Closed,
}

/// A waiting loop and its receiver of wakes.
pub(crate) struct WorkWaiter {
    engine: Arc<dyn Engine>,
    wakes: WakeReceiver,
    /// `true` if the safety interval ended the last wait. Work that is found now had no wake.
    lacks_wake: bool,
}

impl WorkWaiter {
    pub(crate) fn new(engine: Arc<dyn Engine>, wakes: WakeReceiver) -> Self {
        Self {
            engine,
            wakes,
            lacks_wake: false,
        }
    }

    /// Waits for a wake or until `time`. If wakes can be lost, it waits no longer than the safety interval.
    pub(crate) async fn wait(&mut self, time: Option<NextTime>) -> Woken {
        let due = until(&*self.engine, time);
        let safety = safety_interval(&*self.engine);

        self.lacks_wake = false;
        select_biased! {
            wake = self.wakes.recv().fuse() => match wake {
                Some(_) => Woken::ReadAgain,
                None => Woken::Closed,
            },
            () = due.fuse() => Woken::ReadAgain,
            () = safety.fuse() => {
                self.lacks_wake = true;
                Woken::ReadAgain
            }
        }
    }

    /// Records that there was work after the last wait. If only the safety interval had ended that wait, this counts a
    /// lost wake in the engine's statistics.
    pub(crate) fn note_work_found(&mut self) {
        if std::mem::take(&mut self.lacks_wake) {
            self.engine.note_lost_wake();
        }
    }
}
