//! What the dashboard and `doctor` read about jobs that make no progress.

use esker_coord_runtime::{
    Attempt, JobError, NewJob, abandoned_job, decline, live_workers, recent_error, worker_waits,
};

use crate::{
    World,
    world::{claim, delayed, name, options, secs},
};

/// The job of `q` that has waited longest for another worker, and its seconds.
async fn longest_wait(world: &World) -> Option<(i64, i64)> {
    let waits = worker_waits(world.store(), vec![name("q")]).await.unwrap();
    waits.get("q").map(|wait| (wait.job, wait.waited_s))
}

async fn refuse_ready_jobs(world: &World) {
    let refuse = async |job: &Attempt| Err(decline(job, "no such task", 3600).unwrap());
    world.queue("q").work_ready(refuse).await.unwrap();
}

pub async fn ci_21_a_queue_reports_the_job_that_was_refused_first(world: World) {
    let jobs = [10, 0, 20].map(|seconds| delayed("x", seconds));
    let ids = world.queue("q").enqueue_batch(jobs).await.unwrap();
    for _ in 0..3 {
        refuse_ready_jobs(&world).await;
        world.advance(10).await;
    }
    refuse_ready_jobs(&world).await;
    assert_eq!(longest_wait(&world).await, Some((ids[1], 30)));
}

pub async fn ci_21_a_job_that_is_due_over_two_minutes_after_its_refusal_waits_for_no_worker(world: World) {
    let jobs = world.queue("q");
    for (due_after, is_waiting) in [(120, true), (121, false)] {
        let id = jobs.enqueue("x").await.unwrap();
        refuse_ready_jobs(&world).await;
        world.advance(2).await;
        let snooze = async |_: &Attempt| Err(JobError::snooze_for(secs(due_after - 2)));
        jobs.work_ready(snooze).await.unwrap();
        // Only jobs that are due within a minute are looked at.
        world.advance(60).await;
        assert_eq!(longest_wait(&world).await, is_waiting.then_some((id, 62)));
        assert!(jobs.cancel(id).await.unwrap());
    }
}

pub async fn ci_33_the_recent_error_is_from_the_five_newest_scheduled_jobs_or_else_a_dead_one(world: World) {
    let jobs = world.queue("q");
    let recent = async || recent_error(&jobs).await.unwrap();
    assert_eq!(recent().await, None);

    let ids = jobs.enqueue_batch(["x"; 3]).await.unwrap();
    for error in ["old", "new\nat line 1"] {
        assert!(claim(&jobs, "w").await.fail(Some(error)).await.unwrap());
    }
    let of_dead_job = Some((ids[1], "new".to_owned()));
    assert_eq!(recent().await, of_dead_job);

    assert!(
        claim(&jobs, "w")
            .await
            .retry(Some("busy"), Some(5))
            .await
            .unwrap()
    );
    jobs.enqueue_batch(vec![delayed("x", 60); 4]).await.unwrap();
    assert_eq!(recent().await, Some((ids[2], "busy".to_owned())));
    jobs.enqueue(delayed("x", 60)).await.unwrap();
    assert_eq!(recent().await, of_dead_job);
}

pub async fn ci_33_an_expired_claim_is_abandoned_unless_a_second_worker_serves_its_queue(world: World) {
    let jobs = world.queue_with("q", options(10, 3));
    let id = jobs.enqueue("x").await.unwrap();
    claim(&jobs, "w").await;
    let abandoned = async || {
        let workers = live_workers(world.store()).await.unwrap();
        abandoned_job(&jobs, &workers).await.unwrap()
    };
    world.advance(10).await;
    assert_eq!(abandoned().await, None);
    world.advance(1).await;
    assert_eq!(abandoned().await, Some(id));

    // All of these workers have the holder's name.
    for (number, queue, expected) in [(1, "other", Some(id)), (2, "q", Some(id)), (3, "q", None)] {
        let worker = format!(r#"{{"name":"w","queues":["{queue}"],"slots":1}}"#);
        world.inner().register_worker(number, worker).await.unwrap();
        assert_eq!(abandoned().await, expected, "{number}");
    }
}

pub async fn ci_34_a_search_finds_dead_and_done_jobs_by_their_keys_and_the_errors_of_steps(world: World) {
    let jobs = world.queue("q");
    let keyed = |key| NewJob::new("x").idempotency_key(key);
    let ids = jobs
        .enqueue_batch(["order-a", "order-b"].map(keyed))
        .await
        .unwrap();
    let handler = async |job: &Attempt| {
        let shipped = job
            .step("ship", async || Err::<(), _>(JobError::fail("no truck")))
            .await;
        assert!(shipped.is_err());
        if job.id == ids[0] {
            return Err(JobError::fail("given up"));
        }
        Ok(())
    };
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!((report.failed, report.acked), (1, 1));

    for (text, expected) in [
        ("no truck", &ids[..]),
        ("order-a", &ids[..1]),
        ("order-b", &ids[1..]),
    ] {
        let found = world.inner().search_jobs(text.to_owned(), false).await.unwrap();
        let mut found: Vec<_> = found.jobs.into_iter().map(|(_, id)| id).collect();
        found.sort_unstable();
        assert_eq!(found, expected, "{text}");
    }
}
