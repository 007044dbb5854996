//! How long a replay waits for work outside of steps, which may still reach a saved step.

use std::{sync::Arc, time::Duration};

use esker_coord::JobError;
use esker_coord_runtime::Remote;
use tokio::time::{Instant, sleep};

use super::{HOUR, interpret};
use crate::{
    time::run_within,
    workflows::{Context, DAY, Order, Shop},
};

/// The work that a handler has beside its steps.
#[derive(Debug, Clone, Copy)]
enum OtherWork {
    None,
    /// Esker cannot rule it out, as in Node.
    Possible,
    Endless,
    /// It is endless, and the run has 40 seconds left when it reaches its first step.
    UntilTimeout,
}

async fn beside(work: OtherWork, code: &str, job: &Context) -> Result<(), JobError> {
    match work {
        OtherWork::None | OtherWork::Possible => {
            Remote::expect_hidden_work(job, matches!(work, OtherWork::Possible));
            return interpret(code, job).await;
        }
        OtherWork::UntilTimeout => job.set_timeout(Duration::from_secs(40)),
        OtherWork::Endless => {}
    }

    tokio::select! {
        result = interpret(code, job) => result,
        () = sleep(HOUR) => unreachable!(),
    }
}

/// Returns the whole seconds that the next run of the order takes with this code.
async fn seconds_of_run(shop: &Arc<Shop>, is_strict: bool, work: OtherWork, code: &'static str) -> u64 {
    let worker = shop.worker().workflow(move |Order, job| async move {
        job.set_strict_replay(is_strict);
        beside(work, code, &job).await
    });

    let began = Instant::now();
    shop.run_after(DAY, &worker).await;
    began.elapsed().as_secs()
}

#[test]
fn cp_17_a_new_step_waits_for_other_work_up_to_its_limit() {
    for (work, seconds) in [
        (OtherWork::None, 0),
        (OtherWork::Possible, 10),
        (OtherWork::Endless, 60),
        (OtherWork::UntilTimeout, 20),
    ] {
        run_within(HOUR, async {
            let shop = Shop::after("charge sleep:rest").await;
            assert_eq!(
                seconds_of_run(&shop, true, work, "pay").await,
                seconds,
                "{work:?}"
            );
        });
    }
}

#[test]
fn cp_17_a_job_that_has_a_warning_waits_for_a_second_unless_it_is_strict() {
    // A lenient run goes on to start the step, which waits for a further second (CP-07).
    for (is_strict, work, seconds) in [
        (false, OtherWork::Possible, 2),
        (false, OtherWork::Endless, 2),
        (true, OtherWork::Endless, 60),
    ] {
        run_within(HOUR, async {
            let shop = Shop::after("charge sleep:rest").await;
            shop.run_after(DAY, &shop.lenient("pay sleep:later")).await;
            assert_eq!(
                seconds_of_run(&shop, is_strict, work, "mail").await,
                seconds,
                "{work:?}"
            );
        });
    }
}

#[test]
fn cp_20_a_warning_does_not_shorten_the_wait_before_a_handover() {
    run_within(HOUR, async {
        let shop = Shop::after("charge sleep:rest").await;
        shop.run_after(
            DAY,
            &shop.lenient("pay saved:charge sleep:rest patch:v2 sleep:later"),
        )
        .await;
        assert_eq!(seconds_of_run(&shop, false, OtherWork::Endless, "mail").await, 60);
        assert_eq!(shop.calls.take(), ["pay"]);
    });
}

#[test]
fn cp_19_a_patch_waits_for_other_work_up_to_its_limit() {
    for (work, seconds) in [
        (OtherWork::None, 0),
        (OtherWork::Possible, 1),
        (OtherWork::Endless, 10),
    ] {
        run_within(HOUR, async {
            let shop = Shop::after("charge sleep:rest").await;
            assert_eq!(
                seconds_of_run(&shop, true, work, "patch:v2").await,
                seconds,
                "{work:?}"
            );
        });
    }
}
