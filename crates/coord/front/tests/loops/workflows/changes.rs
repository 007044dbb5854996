//! Workflows whose code changes while their jobs sleep.

mod losers;
mod patches;
mod waits;

use std::{sync::Arc, time::Duration};

use esker_coord::{JobError, Worker};
use esker_coord_runtime::{replay_warning, worker_waits};
use esker_testing::log::Log;
use tokio::time::sleep;

use super::{Context, DAY, Order, Shop, try_once};
use crate::world::{World, run};

const HOUR: Duration = Duration::from_hours(1);

/// Runs one version of a workflow. Its words are steps, `sleep:NAME`, `wait:NAME`, `spawn:NAME`,
/// `saved:NAME`, `save_in:NAME`, `spawn_in:NAME`, `patch:NAME`, `NEW/OLD` for the two branches of the patch `v2`, or
/// `retire:v2` for its end.
async fn interpret(code: &str, job: &Context) -> Result<(), JobError> {
    for word in code.split(' ') {
        let word = match word.split_once('/') {
            Some((new, _)) if job.patched("v2").await? => new,
            Some((_, old)) => old,
            None => word,
        };
        match word.split_once(':') {
            Some(("sleep", name)) => job.sleep(name, HOUR).await?,
            Some(("wait", name)) => job.wait::<bool>(name, HOUR).await.map(drop)?,
            Some(("spawn", name)) => job.spawn(name, &job.state().queue, [""; 0]).await?,
            Some(("retire", name)) => job.retire_patch(name).await?,
            Some(("patch", name)) => job.patched(name).await.map(drop)?,
            Some(("save_in", name)) => {
                let mut transaction = job.store().begin().await?;
                job.save_in(&mut transaction, name, &()).await?;
                transaction.commit().await?;
            }
            Some(("spawn_in", name)) => {
                let mut transaction = job.store().begin().await?;
                job.spawn_in(&mut transaction, name, &job.state().queue, [""; 0])
                    .await?;
                transaction.commit().await?;
            }
            Some((_, name)) => job.saved::<()>(name).await.map(drop)?,
            None if word.is_empty() => {}
            None => try_once(job, word).await?,
        }
    }
    Ok(())
}

impl Shop {
    /// A shop whose order has run this code up to its first sleep.
    async fn after(code: &'static str) -> Arc<Self> {
        let shop = Self::with_broken(&[]).await;
        shop.strict(code).run_ready().await.unwrap();
        shop.calls.take();
        shop
    }

    fn strict(self: &Arc<Self>, code: &'static str) -> Worker<Arc<Self>> {
        self.worker()
            .workflow(move |Order, job| async move { interpret(code, &job).await })
    }

    fn lenient(self: &Arc<Self>, code: &'static str) -> Worker<Arc<Self>> {
        self.worker().workflow(move |Order, job| async move {
            job.set_strict_replay(false);
            interpret(code, &job).await
        })
    }

    async fn run_after(&self, seconds: i64, worker: &Worker<Arc<Self>>) {
        self.clock.advance(seconds);
        assert_eq!(worker.run_ready().await.unwrap().claimed, 1);
    }

    async fn warnings(&self) -> Vec<String> {
        let steps = self.queue.steps(self.order).await.unwrap();
        steps.iter().filter_map(replay_warning).collect()
    }
}

fn names_both(text: &str, new: &str, saved: &str) -> bool {
    text.contains(&format!("new step {new:?}")) && text.contains(&format!("saved step {saved:?}"))
}

#[test]
fn cp_17_a_changed_workflow_continues_with_one_warning() {
    run(async {
        let (log, _collecting) = Log::of_thread();
        let shop = Shop::after("charge sleep:rest").await;
        let worker = shop.lenient("pay sleep:rest ship sleep:a mail sleep:b");
        shop.run_after(DAY, &worker).await;
        shop.run_after(DAY, &worker).await;

        assert_eq!(shop.calls.take(), ["pay", "ship", "mail"]);
        let warnings = shop.warnings().await;
        assert!(
            warnings.len() == 1 && names_both(&warnings[0], "pay", "charge"),
            "{warnings:?}"
        );

        // Each run logs its own warning.
        let log = log.text();
        let logged: Vec<_> = log.lines().filter(|line| line.contains("has changed")).collect();
        assert_eq!(logged.len(), 2, "{log}");
        assert!(names_both(logged[0], "pay", "charge") && names_both(logged[1], "mail", "charge"));
    });
}

#[test]
fn cp_17_safe_changes_and_unread_signals_are_not_reported() {
    for code in [
        "charge mail sleep:rest pack ship",
        "mail charge sleep:rest pack ship",
        "charge saved:mail sleep:rest pack ship",
    ] {
        run(async {
            let shop = Shop::after("charge mail sleep:rest ship").await;
            shop.queue.signal(shop.order, "unread", &true).await.unwrap();
            assert_eq!(shop.finish(&shop.strict(code)).await, None, "{code}");
            assert_eq!(shop.calls.take(), ["pack", "ship"]);
        });
    }
}

#[test]
fn cp_17_a_value_that_only_save_in_has_written_need_not_be_reached() {
    run(async {
        let shop = Shop::after("charge save_in:booked sleep:rest").await;
        assert_eq!(shop.finish(&shop.strict("charge sleep:rest ship")).await, None);
    });
}

#[test]
fn cp_17_an_open_wait_need_not_be_reached_if_it_began_before_another_answer() {
    for (code, is_changed) in [("charge sleep:rest ship", false), ("ship", true)] {
        run(async {
            let shop = Shop::with_broken(&[]).await;
            let racing = shop.worker().strict_workflow(async |Order, job| {
                tokio::select! {
                    biased;
                    _ = interpret("wait:cancel", &job) => unreachable!(),
                    charged = interpret("charge", &job) => charged?,
                }
                interpret("sleep:rest", &job).await
            });
            shop.run_after(0, &racing).await;
            assert_eq!(shop.finish(&shop.strict(code)).await.is_some(), is_changed);
        });
    }
}

#[test]
fn cp_17_only_the_steps_between_a_fatal_error_and_its_redrive_need_not_be_reached() {
    for (code, is_changed) in [("book ship mail", false), ("ship mail", true)] {
        run(async {
            let shop = Shop::with_broken(&["ship"]).await;
            let compensating = shop.worker().strict_workflow(async |Order, job| {
                try_once(&job, "book").await?;
                let shipped = try_once(&job, "ship").await;
                interpret("refund apologise", &job).await?;
                Ok(shipped?)
            });
            shop.finish(&compensating).await.unwrap();

            shop.repair_and_redrive().await;
            assert_eq!(shop.finish(&shop.strict(code)).await.is_some(), is_changed);
        });
    }
}

#[test]
fn cp_17_the_check_costs_no_statement() {
    run(async {
        let world = World::new();
        world
            .store
            .tasks::<Order>()
            .unwrap()
            .enqueue(Order)
            .await
            .unwrap();
        let worker = Worker::new(&world.store).strict_workflow(async |Order, job| {
            job.step("charge", async || Ok(())).await?;
            job.sleep("rest", HOUR).await?;
            Ok(job.step("ship", async || Ok(())).await?)
        });
        worker.run_ready().await.unwrap();
        world.clock.advance(DAY);
        assert_eq!(worker.run_ready().await.unwrap().acked, 1);

        // Each step is saved, and the sleep is begun, entered and ended.
        assert_eq!((world.script.calls("steps"), world.script.calls("step")), (2, 5));
    });
}

#[test]
fn cp_17_a_new_step_waits_for_a_branch_that_is_slow_to_reach_its_saved_step() {
    run(async {
        let shop = Shop::after("charge sleep:rest").await;
        let worker = shop.worker().strict_workflow(async |Order, job| {
            let slow = async {
                // This is longer than a job stays awake for other work.
                sleep(Duration::from_millis(1200)).await;
                interpret("charge sleep:rest", &job).await
            };
            tokio::try_join!(slow, interpret("mail", &job)).map(drop)
        });
        assert_eq!(shop.finish(&worker).await, None);
        assert_eq!(shop.calls.take(), ["mail"]);
    });
}

#[test]
fn cp_17_a_step_that_was_saved_in_a_dropped_branch_is_not_missed() {
    // `label` is saved after `card`, whose answer then drops it. A replay is slower to reach `label`.
    for (broken, after_race) in [(&["card"][..], ""), (&[][..], "sleep:rest")] {
        run(async {
            let shop = Shop::with_broken(broken).await;
            let worker = shop.worker().strict_workflow(move |Order, job| async move {
                let is_replay = job.claimed_at > Some(0);
                let label = async {
                    if is_replay {
                        sleep(Duration::from_millis(20)).await;
                    }
                    try_once(&job, "label").await
                };
                tokio::select! {
                    biased;
                    _ = try_once(&job, "card") => {}
                    _ = label => unreachable!(),
                }

                interpret(after_race, &job).await?;
                if !is_replay {
                    return Err(JobError::snooze_for(Duration::from_secs(1)));
                }
                interpret("ship", &job).await
            });
            assert_eq!(shop.finish(&worker).await, None);
            assert_eq!(shop.calls.take(), ["card", "label", "ship"]);
        });
    }
}

#[test]
fn cp_17_a_workflow_refuses_a_call_that_its_replay_would_skip() {
    for inner in [
        "sleep:inner",
        "wait:inner",
        "spawn:inner",
        "spawn_in:inner",
        "/",
        "retire:v2",
    ] {
        run(async {
            let shop = Shop::with_broken(&[]).await;
            let worker = shop.worker().workflow(move |Order, job| async move {
                Ok(job.step("outer", || interpret(inner, &job)).await?)
            });
            assert!(shop.finish(&worker).await.unwrap().contains("cannot be nested"));
        });
    }
}

#[test]
fn cp_18_a_strict_workflow_dies_before_the_new_step_and_continues_with_the_old_code() {
    const OLD: &str = "charge spawn:parcels sleep:rest ship";
    for (code, new, saved) in [
        ("pay spawn:parcels sleep:rest ship", "pay", "charge"),
        (
            "wait:confirm charge spawn:parcels sleep:rest",
            "confirm",
            "charge",
        ),
        ("wait:early charge spawn:parcels sleep:rest", "early", "charge"),
        ("charge spawn:boxes sleep:rest ship", "boxes", "parcels"),
        ("charge spawn:parcels sleep:pause ship", "pause", "rest"),
        ("charge spawn:parcels ship sleep:rest", "ship", "rest"),
        ("spawn:parcels sleep:rest ship", "ship", "charge"),
    ] {
        run(async {
            let shop = Shop::after(OLD).await;
            shop.queue.signal(shop.order, "early", &true).await.unwrap();
            let catching = shop.worker().strict_workflow(move |Order, job| async move {
                let _caught = interpret(code, &job).await;
                Ok(())
            });
            let error = shop.finish(&catching).await.expect(code);
            assert!(names_both(&error, new, saved), "{code}: {error}");
            assert_eq!(shop.calls.take(), [""; 0]);

            shop.redrive().await;
            assert_eq!(shop.finish(&shop.strict(OLD)).await, None);
            assert_eq!(shop.calls.take(), ["ship"]);
        });
    }
}

#[test]
fn cp_18_endless_other_work_does_not_hide_a_change() {
    run(async {
        let shop = Shop::after("charge sleep:rest").await;
        let worker = shop.worker().strict_workflow(async |Order, job| {
            job.set_timeout(Duration::from_secs(2));
            tokio::select! {
                result = interpret("pay", &job) => result,
                () = sleep(HOUR) => unreachable!(),
            }
        });
        assert!(names_both(&shop.finish(&worker).await.unwrap(), "pay", "charge"));
    });
}

#[test]
fn cp_19_a_patch_applies_unless_the_job_had_passed_it() {
    for (old, new, calls) in [
        ("charge sleep:a", "pay/charge sleep:a new/old", &["old"][..]),
        (
            "sleep:a charge",
            "sleep:a pay/charge sleep:b new/old",
            &["pay", "new"],
        ),
        ("charge sleep:a", "charge check/ sleep:a ship", &["ship"]),
        ("mail sleep:a", "/mail sleep:a ship", &["ship"]),
        // The patch is removed again.
        ("pay/charge sleep:a", "pay sleep:a ship", &["ship"]),
        (
            "patch:v2 patch:v3 pay sleep:a",
            "saved:pay saved:a ship",
            &["ship"],
        ),
    ] {
        run(async {
            let shop = Shop::after(old).await;
            shop.queue.signal(shop.order, "unread", &true).await.unwrap();
            assert_eq!(shop.finish(&shop.strict(new)).await, None, "{new}");
            assert_eq!(shop.calls.take(), calls, "{new}");
        });
    }
}

#[test]
fn cp_19_a_patch_depends_only_on_its_own_branch() {
    for (old, new, calls) in [
        ("charge sleep:a", "pay/charge sleep:a ship", ["ship"]),
        ("sleep:a", "check/ sleep:a ship", ["ship"]),
        ("charge", "charge check/", ["check"]),
    ] {
        run(async {
            let shop = Shop::with_broken(&[]).await;
            let version = |code: &'static str| {
                shop.worker().strict_workflow(move |Order, job| async move {
                    tokio::try_join!(interpret(code, &job), interpret("pack label sleep:b", &job)).map(drop)
                })
            };
            shop.run_after(0, &version(old)).await;
            shop.calls.take();

            assert_eq!(shop.finish(&version(new)).await, None, "{new}");
            assert_eq!(shop.calls.take(), calls, "{new}");
        });
    }
}

#[test]
fn cp_19_a_redrive_from_an_earlier_step_decides_a_patch_again() {
    for (from, calls) in [
        ("charge", &["charge", "ship"][..]),
        ("book", &["book", "pay", "ship"]),
    ] {
        run(async {
            let shop = Shop::after("book charge sleep:a").await;
            let worker = shop.strict("book pay/charge sleep:a ship");
            shop.broken.lock().unwrap().insert("ship");
            shop.finish(&worker).await.unwrap();

            shop.broken.lock().unwrap().clear();
            shop.calls.take();
            shop.queue.redrive_from(shop.order, from).await.unwrap();
            assert_eq!(shop.finish(&worker).await, None);
            assert_eq!(shop.calls.take(), calls);
        });
    }
}

#[test]
fn cp_20_old_code_leaves_a_patched_job_to_a_newer_worker() {
    for (old, new) in [
        ("charge sleep:a ship", "pay/charge sleep:a ship"),
        ("mail sleep:a ship", "/mail sleep:a ship"),
        ("charge", "charge sleep:a/ ship/"),
    ] {
        run(async {
            let shop = Shop::after(new).await;
            shop.run_after(DAY, &shop.lenient(old)).await;
            shop.clock.advance(4);
            assert_eq!(shop.strict(old).run_ready().await.unwrap().claimed, 0);
            shop.run_after(1, &shop.strict(old)).await;

            let job = shop.queue.get_job(shop.order).await.unwrap().unwrap();
            assert_eq!((job.died_at, job.attempts), (None, 0), "{new}");
            assert!(shop.warnings().await[0].contains(r#"lacks the patch "v2""#));
            let waits = worker_waits(&shop.store, vec![job.queue]).await.unwrap();
            assert_eq!(waits["orders"].waited_s, 5, "CI-21");

            assert_eq!(shop.finish(&shop.strict(new)).await, None);
            assert_eq!(shop.calls.take(), ["ship"]);
        });
    }
}

#[test]
fn cp_20_code_that_has_one_patch_leaves_a_job_with_a_second_one() {
    run(async {
        let shop = Shop::after("patch:v2 patch:v3 pay sleep:a").await;
        shop.run_after(DAY, &shop.lenient("patch:v2 charge")).await;

        assert_eq!(shop.calls.take(), [""; 0]);
        assert!(shop.warnings().await[0].contains(r#"lacks the patch "v3""#));
    });
}

#[test]
fn cp_20_a_patch_that_does_not_apply_keeps_no_job_from_old_code() {
    run(async {
        let shop = Shop::after("charge sleep:a").await;
        shop.run_after(DAY, &shop.strict("pay/charge sleep:a sleep:b"))
            .await;

        shop.run_after(DAY, &shop.lenient("mail sleep:c")).await;
        assert_eq!(shop.calls.take(), ["mail"]);
    });
}

#[test]
fn cp_20_a_job_whose_patch_was_rolled_back_is_dead_after_an_hour() {
    for (seconds, is_dead) in [(3599, false), (3600, true)] {
        run(async {
            // The new code has saved nothing but its patch.
            let shop = Shop::with_broken(&[]).await;
            let new = shop.worker().workflow(async |Order, job| {
                job.patched("v2").await?;
                Err::<(), _>(JobError::snooze_for(Duration::from_secs(1)))
            });
            shop.run_after(0, &new).await;
            shop.run_after(DAY, &shop.lenient("charge")).await;
            shop.run_after(1800, &shop.lenient("charge")).await;
            shop.run_after(seconds - 1800, &shop.lenient("charge")).await;

            let job = shop.queue.get_job(shop.order).await.unwrap().unwrap();
            assert_eq!(job.died_at.is_some(), is_dead);
            assert_eq!(shop.calls.take(), [""; 0]);
        });
    }
}
