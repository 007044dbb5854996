//! CQ-15 and CJ-19 to CJ-21: handlers that snooze, time out, stop, or kill their process.

use std::{
    future::pending,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use esker_coord_runtime::{
    Attempt, CancellationToken, JobError, JobOutcome, JobState, NewJob, Repeat, SettingsChange, Task,
    WorkOptions,
};
use serde::{Deserialize, Serialize};

use crate::{
    Shortcuts as _, World,
    world::{NOW, batch, claim, delayed, ids, job, local, name, options, secs},
};

pub async fn cq_15_a_snooze_uses_no_attempt_and_keeps_the_error_and_the_place(world: World) {
    let jobs = world.queue_with("q", options(300, 2));
    let new = || NewJob::new("x").serial("s", 1);
    let id = jobs
        .enqueue(new().unique("k", Repeat::SkipUntilDone))
        .await
        .unwrap();
    jobs.enqueue(new()).await.unwrap();

    let report = jobs
        .work_ready(async |_| Err(JobError::snooze_for(secs(0))))
        .await
        .unwrap();
    assert_eq!((report.claimed, report.released), (1, 1));

    // It has begun, so nothing replaces it.
    assert_eq!(
        jobs.enqueue(new().unique("k", Repeat::Replace)).await.unwrap(),
        id
    );

    world.advance(1).await;
    assert!(
        claim(&jobs, "w")
            .await
            .retry(Some("busy"), Some(0))
            .await
            .unwrap()
    );

    for _ in 0..3 {
        let held = claim(&jobs, "w").await;
        assert!(held.snooze(30).await.unwrap() && !held.snooze(30).await.unwrap());
        assert!(jobs.claim_one("w").await.unwrap().is_none());
        world.advance(30).await;
    }

    let found = job(&jobs, id).await;
    assert_eq!(
        (found.attempts, found.run_at, found.last_error.as_deref()),
        (1, NOW + 91, Some("busy"))
    );
}

#[derive(Serialize, Deserialize)]
enum Slow {
    Hangs,
    CleansUp,
}

impl Task for Slow {
    const QUEUE: &'static str = "slow";

    fn timeout() -> Option<Duration> {
        Some(Duration::from_millis(1))
    }

    fn retry_undecodable() -> bool {
        true
    }
}

pub async fn cj_19_a_handler_is_ended_at_its_timeout_and_its_job_is_retried(world: World) {
    let slow = world.store().tasks::<Slow>().unwrap();
    let has_cleaned = AtomicBool::new(false);
    let ids = [
        slow.enqueue(Slow::Hangs).await.unwrap(),
        slow.enqueue(Slow::CleansUp).await.unwrap(),
    ];

    let handler = async |task: Slow, job: &Attempt| {
        if matches!(task, Slow::Hangs) {
            return pending().await;
        }
        job.cancellation().cancelled().await;
        tokio::task::yield_now().await;
        has_cleaned.store(true, SeqCst);
        Ok(())
    };

    assert_eq!(slow.work_ready(handler).await.unwrap().retried, 2);
    assert!(has_cleaned.into_inner());
    for id in ids {
        let found = job(slow.queue(), id).await;
        assert_eq!(
            (found.state, found.attempts, found.last_error.as_deref()),
            (JobState::Pending, 1, Some("timed out"))
        );
    }
}

pub async fn cj_10_a_type_may_leave_a_payload_that_it_cannot_decode_to_a_newer_worker(world: World) {
    let slow = world.store().tasks::<Slow>().unwrap();
    let id = slow.queue().enqueue("\"Newer\"").await.unwrap();
    assert_eq!(slow.work_ready(async |_, _| Ok(())).await.unwrap().retried, 1);
    assert!(job(slow.queue(), id).await.last_error.unwrap().contains("Newer"));
}

pub async fn cj_20_a_handler_learns_of_the_stop_and_begins_no_further_step(world: World) {
    let jobs = world.queue("q");
    let stop = CancellationToken::new();
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        let first = async || {
            assert!(!job.stopping().is_cancelled());
            stop.cancel();
            job.stopping().cancelled().await;
            Ok(job.cancellation().is_cancelled())
        };
        job.step("first", first).await?;
        job.step("second", async || Ok(())).await
    };

    assert_eq!(
        jobs.work(WorkOptions::default(), handler, stop.clone())
            .await
            .unwrap()
            .released,
        1
    );
    let steps = jobs.steps(id).await.unwrap();
    assert_eq!(
        (steps.len(), steps[0].value.clone(), job(&jobs, id).await.attempts),
        (1, Some("false".into()), 0)
    );
}

pub async fn cj_21_a_job_that_kills_its_process_takes_no_neighbour_with_it(world: World) {
    let jobs = world.queue("q");
    let all = jobs.enqueue_batch(batch(6)).await.unwrap();
    let killer = all[2];
    let running = Mutex::new(Vec::new());

    // Two processes have died with all six.
    for _ in 0..2 {
        assert_eq!(ids(&jobs.claim_batch("w", 9).await.unwrap()), all);
        world.advance(301).await;
    }

    for left in [4, 1] {
        let crash = CancellationToken::new();
        let stop = CancellationToken::new();
        let handler = async |job: &Attempt| {
            running.lock().unwrap().push(job.id);
            if job.id == killer {
                crash.cancel();
                pending::<()>().await;
            }
            if job.id == all[5] {
                stop.cancel();
            }
            assert_eq!(
                jobs.jobs(esker_coord_runtime::JobPage::default())
                    .await?
                    .iter()
                    .filter(|job| job.attempts == 3 && job.id != killer)
                    .count(),
                1
            );
            Ok(())
        };

        crash
            .run_until_cancelled(jobs.work(WorkOptions::default(), handler, stop.clone()))
            .await;
        assert_eq!(
            jobs.jobs(esker_coord_runtime::JobPage::default())
                .await
                .unwrap()
                .len(),
            left
        );
    }

    assert_eq!(running.into_inner().unwrap(), all);
}

pub async fn cj_21_a_claim_ends_with_the_job_that_must_run_alone_unless_that_is_turned_off(world: World) {
    let jobs = world.queue_with("q", options(10, 2));
    jobs.enqueue_batch(batch(3)).await.unwrap();
    jobs.claim_batch("w", 3).await.unwrap();
    jobs.enqueue(NewJob::new("urgent").priority(1)).await.unwrap();
    world.advance(11).await;
    for expected in [(2, true), (2, false)] {
        let (claimed, is_alone) = world
            .inner()
            .claim_marked(name("q"), local("w"), 1, 9)
            .await
            .unwrap();
        assert_eq!((claimed.len(), is_alone), expected);
        jobs.configure(SettingsChange::new().isolate(false))
            .await
            .unwrap();
    }
}

pub async fn cq_07_an_idle_worker_marks_a_job_as_dead_at_its_deadline(world: World) {
    let jobs = world.queue_with("q", options(10, 1));
    let stop = CancellationToken::new();
    jobs.keep_journal(true).await.unwrap();
    let last = jobs.enqueue("its worker dies").await.unwrap();
    claim(&jobs, "dies").await;
    let expiring = world.enqueue_expiring(&jobs, delayed("never", 100), -50).await;

    let watch = async {
        for (id, at, error) in [(last, 11, "max attempts exceeded"), (expiring, 50, "expired")] {
            assert_eq!(
                world.inner().next_work(name("q")).await.unwrap().unwrap().at,
                NOW + at
            );
            world.set(NOW + at).await;
            assert_eq!(
                jobs.outcome(id).await.unwrap(),
                JobOutcome::Dead(error.to_owned())
            );
        }
        stop.cancel();
    };

    let (report, ()) = tokio::join!(
        jobs.work(WorkOptions::default(), async |_| Ok(()), stop.clone()),
        watch
    );
    assert_eq!(report.unwrap().claimed, 0);
}

pub async fn cj_15_the_journal_has_any_error_and_worker_byte_for_byte(world: World) {
    const ODD: &str = "a\0b\u{1}0\u{1}1\u{2} \\u00010 \\\0";
    let jobs = world.queue("q");
    jobs.keep_journal(true).await.unwrap();
    let id = jobs.enqueue("x").await.unwrap();
    assert!(claim(&jobs, ODD).await.retry(Some(ODD), Some(0)).await.unwrap());
    assert!(claim(&jobs, ODD).await.fail(Some(ODD)).await.unwrap());
    assert_eq!(jobs.outcome(id).await.unwrap(), JobOutcome::Dead(ODD.to_owned()));
    let change = &jobs.history(id).await.unwrap()[3];
    assert_eq!(
        (change.worker.as_deref(), change.error.as_deref()),
        (Some(ODD), Some(ODD))
    );
}

pub async fn cj_21_a_job_that_kills_its_process_takes_no_last_attempt_of_another_queue(world: World) {
    let killers = world.queue_with("killers", options(1000, 2));
    let others = world.queue_with("others", options(1000, 2));
    for jobs in [&killers, &others] {
        jobs.enqueue("x").await.unwrap();
        claim(jobs, "dies").await;
    }
    world.advance(1001).await;
    let stop = CancellationToken::new();
    let running = AtomicBool::new(false);
    let done = AtomicBool::new(false);
    let handler = async |_: &Attempt| {
        assert!(!running.swap(true, SeqCst));
        for _ in 0..20 {
            killers.settings().await?;
            tokio::task::yield_now().await;
        }
        // The other job is not even claimed, so it would keep its last attempt if this one killed the process.
        let mut live = killers.jobs(esker_coord_runtime::JobPage::default()).await?;
        live.extend(others.jobs(esker_coord_runtime::JobPage::default()).await?);
        assert_eq!(live.iter().filter(|job| job.attempts == 2).count(), 1);
        running.store(false, SeqCst);
        if done.swap(true, SeqCst) {
            stop.cancel();
        }
        Ok(())
    };

    let handler = async |job: &Attempt| {
        let stop_at_panic = stop.clone().drop_guard();
        let result: Result<(), JobError> = handler(job).await;
        stop_at_panic.disarm();
        result
    };

    let (one, other) = tokio::join!(
        killers.work(WorkOptions::default(), handler, stop.clone()),
        others.work(WorkOptions::default(), handler, stop.clone())
    );
    assert_eq!((one.unwrap().acked, other.unwrap().acked), (1, 1));
}

pub async fn cj_18_a_rate_binds_the_starts_of_a_worker_that_prefetches(world: World) {
    let jobs = world.queue("q");
    let stop = CancellationToken::new();
    let open = CancellationToken::new();
    jobs.enqueue_batch(batch(30)).await.unwrap();

    let starts = Mutex::new(Vec::new());
    let handler = async |_: &Attempt| {
        starts.lock().unwrap().push(world.now());
        open.cancelled().await;
        Ok(())
    };

    let until = async |running: u64, ready: u64| {
        while world
            .store()
            .inspect()
            .await
            .unwrap()
            .queues
            .iter()
            .all(|queue| (queue.running, queue.ready) != (running, ready))
        {
            tokio::task::yield_now().await;
        }
    };

    let operate = async {
        until(22, 8).await;
        // The prefetched jobs go back, and none gather while the handlers are busy.
        jobs.configure(SettingsChange::new().rate_per(5, secs(1)))
            .await
            .unwrap();
        until(2, 28).await;
        for _ in 0..3 {
            world.advance(1).await;
            until(2, 28).await;
        }
        open.cancel();
        until(0, 23).await;
        stop.cancel();
    };

    let options = WorkOptions {
        concurrency: 2,
        prefetch: 20,
        ..WorkOptions::default()
    };
    let (report, ()) = tokio::join!(jobs.work(options, handler, stop.clone()), operate);
    assert_eq!(
        (report.unwrap().released, &starts.into_inner().unwrap()[2..]),
        (20, &[NOW + 3; 5][..])
    );
}
