//! Saved results that a replay does not reach: which are excused, and which show a change.

use esker_coord_runtime::{StepReset, engine_of};
use std::{sync::Arc, time::Duration};

use esker_coord::{JobContext, JobError, Worker};
use esker_coord_runtime::sleep;

use super::{HOUR, interpret, names_both};
use crate::{
    time::run_within,
    workflows::{Context, DAY, Order, Shop, try_once},
    world::run,
};

const MOMENT: Duration = Duration::from_millis(20);

/// `card` wins a race, in which `wallet` is saved too. A replay takes `delay` to reach `wallet`.
async fn race_then(code: &str, delay: Duration, job: &Context) -> Result<(), JobError> {
    let wallet = async {
        if job.claimed_at > Some(0) {
            job.state().calls.add("replay");
            sleep(delay).await;
        }
        try_once(job, "wallet").await
    };
    tokio::select! {
        biased;
        _ = try_once(job, "card") => interpret(code, job).await,
        _ = wallet => unreachable!(),
    }
}

/// Runs code with a moment of other work beside its first answer.
async fn beside_other_work(code: &str, job: &Context) -> Result<(), JobError> {
    tokio::join!(sleep(MOMENT), interpret(code, job)).1
}

impl Shop {
    fn racing(self: &Arc<Self>, code: &'static str, delay: Duration) -> Worker<Arc<Self>> {
        self.worker()
            .strict_workflow(move |Order, job| async move { race_then(code, delay, &job).await })
    }

    /// A shop whose order sleeps after that race without a note about the loser, as release 0.1.3 leaves it.
    async fn after_race_without_note() -> Arc<Self> {
        let shop = Self::with_broken(&[]).await;
        let plain_task = shop.worker().task(async |Order, job: JobContext<Arc<Self>>| {
            let step = |name| job.step(name, || job.state().call(name));
            tokio::select! {
                biased;
                _ = step("card") => {}
                _ = step("wallet") => unreachable!(),
            }
            step("book").await?;
            job.sleep("rest", Duration::from_hours(1)).await
        });

        shop.run_after(0, &plain_task).await;
        // Only a redrive can delete the note.
        shop.clock.advance(3600);
        shop.queue
            .claim_one("w")
            .await
            .unwrap()
            .unwrap()
            .fail(None)
            .await
            .unwrap();
        let reset = StepReset {
            forget: vec!["wallet (lost)".into()],
            reopen: Vec::new(),
        };
        let (engine, queue) = engine_of(&shop.queue);
        assert!(engine.redrive(queue.clone(), shop.order, reset).await.unwrap());
        assert_eq!(shop.step_names().await, ["book", "card", "rest", "wallet"]);
        shop.calls.take();
        shop
    }

    async fn step_names(&self) -> Vec<String> {
        let steps = self.queue.steps(self.order).await.unwrap();
        let mut names: Vec<_> = steps.into_iter().map(|step| step.name).collect();
        names.sort();
        names
    }
}

#[test]
fn cp_17_a_replay_need_not_reach_a_loser_that_has_a_note() {
    run(async {
        let shop = Shop::with_broken(&[]).await;
        let worker = shop.racing("book sleep:rest ship", HOUR);
        shop.run_after(0, &worker).await;
        assert_eq!(
            shop.step_names().await,
            ["book", "card", "rest", "wallet", "wallet (lost)"]
        );

        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["card", "wallet", "book", "replay", "ship"]);
    });
}

#[test]
fn cp_17_every_loser_of_a_race_gets_its_note() {
    run(async {
        let shop = Shop::with_broken(&[]).await;
        let worker = shop.worker().strict_workflow(async |Order, job| {
            tokio::select! {
                biased;
                _ = try_once(&job, "card") => {}
                _ = try_once(&job, "cash") => unreachable!(),
                _ = try_once(&job, "wallet") => unreachable!(),
            }
            interpret("sleep:rest", &job).await
        });

        shop.run_after(0, &worker).await;
        assert_eq!(
            shop.step_names().await,
            ["card", "cash", "cash (lost)", "rest", "wallet", "wallet (lost)"]
        );
    });
}

#[test]
fn cp_17_a_second_replay_waits_up_to_a_minute_for_a_loser_without_a_note() {
    for (seconds, is_changed) in [(59, false), (61, true)] {
        run_within(HOUR, async {
            let shop = Shop::after_race_without_note().await;
            let worker = shop.racing("book sleep:rest ship", Duration::from_secs(seconds));
            assert_eq!(shop.finish(&worker).await.is_some(), is_changed);
        });
    }
}

#[test]
fn cp_17_a_result_that_the_handler_asks_for_again_is_no_loser() {
    run(async {
        let shop = Shop::with_broken(&[]).await;
        shop.run_after(0, &shop.racing("wallet sleep:rest", HOUR)).await;
        assert_eq!(shop.step_names().await, ["card", "rest", "wallet"]);
    });
}

#[test]
fn cp_17_a_second_replay_reaches_a_loser_without_a_note() {
    run(async {
        let shop = Shop::after_race_without_note().await;
        let worker = shop.racing("book sleep:rest ship sleep:later mail", MOMENT);
        shop.clock.advance(DAY);
        worker.run_ready().await.unwrap();

        assert_eq!(shop.calls.take(), ["replay", "replay", "ship"]);
        let job = shop.queue.get_job(shop.order).await.unwrap().unwrap();
        assert_eq!((job.died_at, job.attempts), (None, 0));

        // The loser has its note now.
        let without_loser = shop.racing("book sleep:rest ship sleep:later mail", HOUR);
        assert_eq!(shop.finish(&without_loser).await, None);
        assert_eq!(shop.calls.take(), ["replay", "mail"]);
    });
}

#[test]
fn cp_19_a_loser_without_a_note_does_not_count_as_a_later_step() {
    run(async {
        let shop = Shop::after_race_without_note().await;
        let worker = shop.racing("book sleep:rest new/old", MOMENT);
        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["replay", "replay", "new"]);
    });
}

#[test]
fn cp_10_a_redrive_from_a_loser_forgets_its_note() {
    for (from, kept) in [
        ("wallet", &["card"][..]),
        ("book", &["card", "wallet", "wallet (lost)"]),
    ] {
        run(async {
            let shop = Shop::with_broken(&["ship"]).await;
            shop.finish(&shop.racing("book ship", HOUR)).await.unwrap();
            shop.queue.redrive_from(shop.order, from).await.unwrap();

            let mut names = shop.step_names().await;
            names.retain(|name| !name.starts_with("ship"));
            assert_eq!(names, kept);
        });
    }
}

const OLD: &str = "reserve charge book sleep:rest ship";
const MOVED_AND_RENAMED: &str = "reserve book sleep:rest pay ship";

#[test]
fn cp_18_other_work_does_not_excuse_a_step_that_was_moved_and_renamed() {
    run(async {
        let shop = Shop::after(OLD).await;
        let worker = shop
            .worker()
            .strict_workflow(async |Order, job| beside_other_work(MOVED_AND_RENAMED, &job).await);

        assert!(names_both(&shop.finish(&worker).await.unwrap(), "pay", "charge"));
        assert_eq!(shop.calls.take(), [""; 0]);
    });
}

#[test]
fn cp_17_a_lenient_workflow_presumes_a_loser_only_beside_other_work() {
    const CODE: &str = "reserve book sleep:rest pay sleep:later";
    for has_other_work in [false, true] {
        run(async {
            let shop = Shop::after(OLD).await;
            let worker = shop.worker().workflow(move |Order, job| async move {
                job.set_strict_replay(false);
                if has_other_work {
                    beside_other_work(CODE, &job).await
                } else {
                    interpret(CODE, &job).await
                }
            });

            shop.run_after(DAY, &worker).await;
            assert_eq!(shop.calls.take(), ["pay"]);
            assert_eq!(shop.warnings().await.is_empty(), has_other_work);
        });
    }
}

#[test]
fn cp_20_other_work_does_not_excuse_the_steps_of_a_patch_that_the_code_lacks() {
    run(async {
        let shop = Shop::after("reserve pay/ book sleep:rest /charge").await;
        let old = shop
            .worker()
            .workflow(async |Order, job| beside_other_work("reserve book sleep:rest charge", &job).await);
        shop.clock.advance(DAY);
        old.run_ready().await.unwrap();

        assert_eq!(shop.calls.take(), [""; 0]);
        assert!(shop.warnings().await[0].contains(r#"lacks the patch "v2""#));
    });
}
