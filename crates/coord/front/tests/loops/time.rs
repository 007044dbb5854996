//! Simulated time for one test. It stands still while a task can run, and then jumps to the next timer.
//!
//! Esker's timers and tokio's both follow it. A store's manual clock does not.

use std::{
    future::poll_fn,
    pin::pin,
    sync::LazyLock,
    time::{Duration, Instant},
};

use esker_coord_runtime::SimulatedProcess;
use esker_db_api::{BoxFuture, SimulatedTime, seed_random, simulate};
use futures_util::FutureExt as _;
use tokio::{runtime::Builder, task::LocalSet, time};

/// The real time after which a test fails if it never waits, and so lets no simulated time pass.
const LONGEST_BUSY_TIME: Duration = Duration::from_mins(1);

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Gives Esker the time of tokio's paused clock.
struct PausedTime;

impl SimulatedTime for PausedTime {
    fn now(&self) -> Instant {
        time::Instant::now().into_std()
    }

    fn since_epoch(&self) -> Duration {
        self.now().saturating_duration_since(*EPOCH)
    }

    fn sleep(&self, wait: Duration) -> BoxFuture<'static, ()> {
        time::sleep(wait).boxed()
    }
}

/// Runs a test on one thread, where ready tasks run in order. It fails after 20 simulated seconds, before a slow
/// timer can make up for a missing wake.
pub(crate) fn run(test: impl Future<Output = ()>) {
    run_within(Duration::from_secs(20), test);
}

/// Like [`run`], for a test that needs more simulated time.
pub(crate) fn run_within(limit: Duration, test: impl Future<Output = ()>) {
    let began = Instant::now();
    let mut test = pin!(test);
    let watched = poll_fn(|cx| {
        assert!(began.elapsed() < LONGEST_BUSY_TIME, "the test spins");
        test.as_mut().poll(cx)
    });
    let bounded = async { time::timeout(limit, watched).await.expect("the test hangs") };

    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    seed_random(0);
    simulate(Some(&PausedTime));
    let _restore = RestoreRealTime;
    // Otherwise a suspect would wait for the last attempts of other tests (CJ-21).
    SimulatedProcess::default().run(|| LocalSet::new().block_on(&runtime, bounded));
}

struct RestoreRealTime;

impl Drop for RestoreRealTime {
    fn drop(&mut self) {
        simulate(None);
    }
}

/// Lets time pass while no other task runs, as in a process that is suspended.
pub(crate) fn block_thread(duration: Duration) {
    // The first poll moves the clock. The rest of the call only yields.
    time::advance(duration).now_or_never();
}
