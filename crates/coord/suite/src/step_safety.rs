//! What keeps a job with steps from paying twice or losing an update, with default settings (CP-05, CP-18, CP-23, CP-24).

use std::sync::Mutex;

use esker_coord_runtime::{Attempt, Error, JobError, JoinOptions, Queue};

use crate::{
    World,
    world::{claim, job, secs},
};

/// The names of the steps whose work has run.
#[derive(Default)]
struct StepLog(Mutex<Vec<&'static str>>);

impl StepLog {
    /// Runs a step, which fails permanently if `succeeds` is false.
    async fn step(&self, job: &Attempt, name: &'static str, succeeds: bool) -> Result<(), JobError> {
        let work = async || {
            self.0.lock().unwrap().push(name);
            succeeds.then_some(()).ok_or_else(|| JobError::fail("refused"))
        };
        job.step(name, work).await
    }

    fn entries(&self) -> Vec<&'static str> {
        self.0.lock().unwrap().clone()
    }
}

async fn error_of(jobs: &Queue, id: i64) -> String {
    let dead = job(jobs, id).await;
    assert!(dead.died_at.is_some(), "{dead:?}");
    dead.last_error.unwrap()
}

pub async fn cp_18_a_renamed_step_does_not_pay_again_unless_strict_replay_is_off(world: World) {
    let jobs = world.queue("q");
    let log = StepLog::default();
    let id = jobs.enqueue("x").await.unwrap();
    let run = async |name, is_lenient: bool| {
        let handler = async |job: &Attempt| {
            if is_lenient {
                job.set_strict_replay(false);
            }
            log.step(job, name, true).await?;
            job.sleep("rest", secs(5)).await
        };
        jobs.work_ready(handler).await.unwrap();
        world.advance(5).await;
    };

    run("charge", false).await;
    run("pay", false).await;
    assert!(error_of(&jobs, id).await.contains("the workflow has changed"));
    assert_eq!(log.entries(), ["charge"]);

    jobs.redrive(id).await.unwrap();
    run("pay", true).await;
    assert_eq!(log.entries(), ["charge", "pay"]);
}

pub async fn work_13_a_plain_handler_that_catches_a_steps_error_takes_the_same_branch_again(world: World) {
    let jobs = world.queue("q");
    let log = StepLog::default();
    jobs.enqueue("x").await.unwrap();
    for card_works in [false, true] {
        let handler = async |job: &Attempt| {
            if log.step(job, "card", card_works).await.is_err() {
                log.step(job, "wallet", true).await?;
            }
            job.sleep("rest", secs(5)).await
        };
        assert_eq!(
            jobs.work_ready(handler).await.unwrap().acked,
            u64::from(card_works)
        );
        world.advance(5).await;
    }
    assert_eq!(log.entries(), ["card", "wallet"]);
}

pub async fn cp_05_a_join_fails_if_a_child_is_dead_unless_that_is_allowed(world: World) {
    let jobs = world.queue("q");
    let copies = world.queue("copies");
    let log = StepLog::default();
    let careful = jobs.enqueue("careful").await.unwrap();
    jobs.enqueue("counting").await.unwrap();
    let handler = async |job: &Attempt| {
        job.spawn("copy", &copies, ["x"]).await?;
        if job.id == careful {
            job.join("copy").await?;
            return log.step(job, "delete", true).await;
        }
        let joined = job.join_with("copy", JoinOptions::new().allow_dead(true)).await?;
        assert_eq!(joined.unwrap().dead, 1);
        Ok(())
    };

    jobs.work_ready(handler).await.unwrap();
    for _ in 0..2 {
        claim(&copies, "w").await.fail(None).await.unwrap();
    }
    assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 1);
    assert!(
        error_of(&jobs, careful)
            .await
            .contains("1 of 1 children are dead")
    );
    assert!(log.entries().is_empty());

    // The error names this repair.
    copies.redrive_all().await.unwrap();
    copies.work_ready(async |_| Ok(())).await.unwrap();
    jobs.redrive(careful).await.unwrap();
    jobs.work_ready(handler).await.unwrap();
    assert_eq!(log.entries(), ["delete"]);
}

pub async fn cp_12_cancelling_a_parent_cancels_its_children_unless_they_are_kept(world: World) {
    let jobs = world.queue("q");
    let children = world.queue("children");
    let parents = jobs.enqueue_batch(["a", "b"]).await.unwrap();
    let handler = async |job: &Attempt| {
        job.spawn("parts", &children, [job.payload.clone()]).await?;
        job.join("parts").await.map(drop)
    };
    jobs.work_ready(handler).await.unwrap();

    assert!(jobs.cancel(parents[0]).await.unwrap());
    assert!(jobs.cancel_without_children(parents[1]).await.unwrap());
    let left = children.claim_batch("w", 9).await.unwrap();
    assert_eq!(
        left.iter()
            .map(|child| child.job().payload.as_bytes())
            .collect::<Vec<_>>(),
        [b"b"]
    );
}

pub async fn cp_23_a_refunded_order_stays_dead_unless_it_is_forced_or_starts_over(world: World) {
    for (queue, from) in [("forced", None), ("started over", Some("charge"))] {
        let jobs = world.queue(queue);
        let log = StepLog::default();
        let id = jobs.enqueue("x").await.unwrap();
        let run = async |is_in_stock| {
            let handler = async |job: &Attempt| {
                log.step(job, "charge", true).await?;
                let shipped = log.step(job, "ship", is_in_stock).await;
                if shipped.is_err() {
                    log.step(job, "refund", true).await?;
                }
                shipped
            };
            jobs.work_ready(handler).await.unwrap().acked
        };
        run(false).await;

        assert!(matches!(
            jobs.redrive(id).await,
            Err(Error::RedriveRefused { .. })
        ));
        assert!(matches!(
            jobs.redrive_from(id, "ship").await,
            Err(Error::RedriveRefused { .. })
        ));
        assert_eq!(jobs.redrive_all().await.unwrap(), 0);
        assert_eq!(jobs.redrive_in_slices().await.unwrap().finish().await.unwrap(), 0);

        let (is_redriven, again) = match from {
            Some(step) => (jobs.redrive_from(id, step).await, &["charge", "ship"][..]),
            None => (jobs.force_redrive(id, None).await, &["ship"][..]),
        };
        assert!(is_redriven.unwrap());
        assert_eq!(run(true).await, 1);
        assert_eq!(log.entries()[3..], *again);
    }
}

pub async fn cp_24_a_job_does_not_lose_its_lock_between_two_steps_unnoticed(world: World) {
    let jobs = world.queue("q");
    let log = StepLog::default();
    let ids = jobs.enqueue_batch(["sleeps", "fails"]).await.unwrap();
    let handler = async |job: &Attempt| {
        let lock = world.store().hold_lock(&job.id.to_string(), secs(60)).await?;
        log.step(job, "read", true).await?;
        if job.id == ids[0] {
            job.sleep("rest", secs(5)).await?;
        } else if job.attempts == 1 {
            lock.release().await.unwrap();
            return Err(JobError::retry("between the steps"));
        }
        log.step(job, "write", true).await
    };

    for _ in 0..2 {
        jobs.work_ready(handler).await.unwrap();
        world.advance(10).await;
    }
    assert!(
        error_of(&jobs, ids[0])
            .await
            .contains("give the job a serial key")
    );
    assert!(
        error_of(&jobs, ids[1])
            .await
            .contains("redrive the job from \"read\"")
    );
    assert_eq!(log.entries(), ["read", "read"]);
}

pub async fn cp_15_a_death_by_changed_code_does_not_revive_a_step_whose_error_was_handled(world: World) {
    let jobs = world.queue("q");
    let log = StepLog::default();
    let id = jobs.enqueue("x").await.unwrap();
    let run = async |other| {
        let handler = async |job: &Attempt| {
            let (card, _) = tokio::join!(biased; log.step(job, "card", false), log.step(job, other, true));
            if card.is_err() {
                log.step(job, "wallet", true).await?;
            }
            job.sleep("rest", secs(5)).await
        };
        let report = jobs.work_ready(handler).await.unwrap();
        world.advance(5).await;
        report.acked
    };

    run("book").await;
    run("renamed").await;
    assert!(jobs.redrive(id).await.unwrap());
    assert_eq!(run("book").await, 1);
    assert_eq!(log.entries().len(), 3, "{:?}", log.entries());
}

pub async fn cp_23_a_bulk_redrive_skips_only_compensated_jobs_and_force_counts_for_the_compensation(
    world: World,
) {
    let jobs = world.queue("q");
    let log = StepLog::default();
    let ids = jobs.enqueue_batch(["refunded", "plain"]).await.unwrap();
    let handler = async |job: &Attempt| {
        log.step(job, "charge", true).await?;
        let shipped = log.step(job, "ship", false).await;
        if job.id == ids[0] {
            log.step(job, "refund", true).await?;
        }
        shipped
    };
    jobs.work_ready(handler).await.unwrap();

    let refusal = jobs.redrive(ids[0]).await.unwrap_err().to_string();
    assert!(refusal.contains(r#""refund" finished after "ship""#), "{refusal}");
    assert_eq!(jobs.redrive_all().await.unwrap(), 1);
    assert!(claim(&jobs, "w").await.ack().await.unwrap());

    // The job's next death has another cause, and needs no force.
    assert!(jobs.force_redrive(ids[0], None).await.unwrap());
    assert!(claim(&jobs, "w").await.fail(None).await.unwrap());
    assert_eq!(jobs.redrive_all().await.unwrap(), 1);
}
