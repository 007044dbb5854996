//! CJ-10, CJ-11, CJ-14, CJ-16 and CJ-17: typed jobs, jobs that end with a transaction, cancelled jobs, traces, and workers that run
//! what is ready.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use esker_coord_runtime::{
    Attempt, CancellationToken, JobError, JobState, NewJob, QueueOptions, Task, WorkOptions,
};
use serde::{Deserialize, Serialize};

use crate::{
    World,
    world::{NOW, batch, dead, delayed, job, options, queue, secs},
};

/// So long that no heartbeat comes.
const MONTHS: i64 = 10_000_000;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct SendMail {
    to: String,
}

impl Task for SendMail {
    const QUEUE: &'static str = "mails";

    fn options() -> QueueOptions {
        options(40, 7)
    }
}

fn to(name: &str) -> SendMail {
    SendMail { to: name.to_owned() }
}

pub async fn cj_10_a_type_names_the_queue_the_options_and_the_payload_of_its_jobs(world: World) {
    let mails = world.store().tasks::<SendMail>().unwrap();
    let mut ids = vec![mails.enqueue(to("ada")).await.unwrap()];
    let mut transaction = world.store().begin().await.unwrap();
    ids.push(mails.enqueue_in(&mut transaction, &to("grace")).await.unwrap());
    transaction.commit().await.unwrap();
    mails.schedule("s", "@every 10s", to("joan")).await.unwrap();
    world.advance(10).await;
    let lock = world.store().try_lock("l", "runner", 60).await.unwrap().unwrap();
    let name = crate::world::name(lock.name());
    world.inner().fire_schedules(name, lock.fence()).await.unwrap();

    let received = std::sync::Mutex::new(Vec::new());
    let send = async |mail: SendMail, job: &Attempt| {
        assert_eq!(
            (job.queue.as_str(), job.options),
            (SendMail::QUEUE, SendMail::options())
        );
        received.lock().unwrap().push(mail.to);
        Ok(())
    };
    assert_eq!(mails.work_ready(send).await.unwrap().acked, 3);
    assert_eq!(received.into_inner().unwrap(), ["ada", "grace", "joan"]);
}

pub async fn cj_10_a_payload_of_another_type_is_retried_with_the_reason(world: World) {
    let mails = world.store().tasks::<SendMail>().unwrap();
    let id = mails.queue().enqueue("{\"from\":\"ada\"}").await.unwrap();
    let report = mails.work_ready(async |_, _| Ok(())).await.unwrap();
    assert_eq!((report.retried, report.failed, report.acked), (1, 0, 0));
    let waiting = job(mails.queue(), id).await;
    assert_eq!((waiting.state, waiting.attempts), (JobState::Pending, 1));
    let reason = waiting.last_error.unwrap();
    assert!(reason.contains("missing field `to`"), "{reason}");
}

pub async fn cj_11_a_job_ends_with_the_transaction_of_its_handler(world: World) {
    let jobs = world.queue("q");
    jobs.enqueue_batch(["commits", "forgets", "fails"]).await.unwrap();
    let handler = async |job: &Attempt| {
        let mut transaction = world.store().begin().await?;
        transaction.publish("s", job.payload.clone()).await?;
        job.ack_in(&mut transaction).await?;
        match job.payload.as_bytes() {
            b"commits" => transaction.commit().await?,
            b"forgets" => transaction.rollback().await?,
            _ => return Err(JobError::retry("down")),
        }
        Ok(())
    };
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!((report.claimed, report.acked, report.retried), (3, 1, 2));
    let committed = world.stream("s").read_since(0, 10).await.unwrap();
    assert_eq!(committed.len(), 1);
    assert_eq!(committed[0].payload.as_bytes(), b"commits");
    let errors = [2, 3].map(async |id| job(&jobs, id).await.last_error.unwrap());
    let [forgot, failed] = errors;
    assert_eq!(forgot.await, "the handler's transaction was not committed");
    assert_eq!(failed.await, "down");
}

pub async fn cj_14_the_handler_of_a_cancelled_job_learns_of_it_at_once(world: World) {
    let jobs = world.queue_with("q", options(MONTHS, 3));
    jobs.enqueue_batch(batch(2)).await.unwrap();
    let elsewhere = queue(&world.second().await, "q");
    let (stop, cleaned) = (CancellationToken::new(), AtomicBool::new(false));
    let handler = async |job: &Attempt| {
        let cancellation = job.cancellation();
        assert!(elsewhere.cancel(job.id).await.unwrap());
        cancellation.cancelled().await;
        // There is time to clean up.
        assert_eq!(elsewhere.get_job(job.id).await.unwrap(), None);
        if cleaned.swap(true, SeqCst) {
            stop.cancel();
        }
        Ok(())
    };
    let report = jobs
        .work(WorkOptions::default(), handler, stop.clone())
        .await
        .unwrap();
    assert_eq!((report.claimed, report.lost), (2, 2));
}

pub async fn cj_14_a_handler_that_does_not_ask_is_dropped_at_once(world: World) {
    let jobs = world.queue_with("q", options(MONTHS, 3));
    jobs.enqueue(crate::world::expiring("x", 10)).await.unwrap();
    let elsewhere = queue(&world.second().await, "q");
    let stop = CancellationToken::new();
    let handler = async |_: &Attempt| {
        let _dropped = stop.clone().drop_guard();
        world.advance(10).await;
        // A sweep takes expired jobs from their workers.
        assert_eq!(elsewhere.sweep_expired().await.unwrap(), 1);
        std::future::pending().await
    };
    let report = jobs
        .work(WorkOptions::default(), handler, stop.clone())
        .await
        .unwrap();
    assert_eq!((report.claimed, report.lost), (1, 1));
}

pub async fn cj_18_jobs_that_are_claimed_ahead_wait_for_a_handler_and_return_at_the_stop(world: World) {
    let jobs = world.queue_with("q", options(MONTHS, 3));
    let ids = jobs.enqueue_batch(batch(6)).await.unwrap();
    let states = async || {
        let mut states = Vec::new();
        for id in &ids[1..] {
            let job = job(&jobs, *id).await;
            states.push((job.state, job.attempts));
        }
        states
    };

    let held = (JobState::Processing, 1);
    let free = (JobState::Pending, 0);
    let stop = CancellationToken::new();
    let handler = async |job: &Attempt| {
        let _stop = stop.clone().drop_guard();
        // The other jobs would start now.
        tokio::task::yield_now().await;
        assert_eq!(job.id, ids[0]);
        assert_eq!(states().await, [held, held, held, free, free]);
        Ok(())
    };

    let ahead = WorkOptions {
        concurrency: 1,
        prefetch: 3,
        ..WorkOptions::default()
    };
    let report = jobs.work(ahead, handler, stop.clone()).await.unwrap();
    assert_eq!((report.claimed, report.acked, report.released), (4, 1, 3));
    assert_eq!(states().await, [free; 5]);
}

pub async fn cj_18_jobs_that_are_claimed_ahead_start_in_order(world: World) {
    let jobs = world.queue_with("q", options(MONTHS, 3));
    let ids = jobs.enqueue_batch(batch(700)).await.unwrap();
    let (stop, started) = (CancellationToken::new(), std::sync::Mutex::new(Vec::new()));
    let handler = async |job: &Attempt| {
        tokio::task::yield_now().await;
        let mut started = started.lock().unwrap();
        started.push(job.id);
        if started.len() == ids.len() {
            stop.cancel();
        }
        Ok(())
    };
    let ahead = WorkOptions {
        concurrency: 1,
        prefetch: 300,
        ..WorkOptions::default()
    };
    jobs.work(ahead, handler, stop.clone()).await.unwrap();
    assert_eq!(started.into_inner().unwrap(), ids);
}

pub async fn cj_18_a_job_that_is_cancelled_while_it_waits_does_not_start(world: World) {
    let jobs = world.queue_with("q", options(MONTHS, 3));
    let ids = jobs.enqueue_batch(batch(3)).await.unwrap();
    let stop = CancellationToken::new();
    let started = AtomicBool::new(false);
    let handler = async |job: &Attempt| {
        started.fetch_or(job.id == ids[1], SeqCst);
        if job.id == ids[0] {
            tokio::task::yield_now().await;
            jobs.cancel(ids[1]).await?;
            jobs.cancel(ids[0]).await?;
            std::future::pending::<()>().await;
        }
        stop.cancel();
        Ok(())
    };
    let ahead = WorkOptions {
        concurrency: 1,
        prefetch: 2,
        ..WorkOptions::default()
    };
    let report = jobs.work(ahead, handler, stop.clone()).await.unwrap();
    assert_eq!((started.into_inner(), report.lost, report.acked), (false, 2, 1));
}

pub async fn cj_16_a_job_carries_its_trace_until_it_ends(world: World) {
    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let queue = world.queue_with("q", options(10, 1));
    let new = || NewJob::new("x").trace_context(TRACE);
    let mut transaction = world.store().begin().await.unwrap();
    queue.enqueue_in(&mut transaction, new()).await.unwrap();
    transaction.commit().await.unwrap();
    queue.enqueue_batch([NewJob::new("y"), new()]).await.unwrap();
    let claimed = queue.claim_batch("w", 3).await.unwrap();
    let traces: Vec<_> = claimed
        .iter()
        .map(|handle| handle.job().trace_context.as_deref())
        .collect();
    assert_eq!(traces, [Some(TRACE), None, Some(TRACE)]);
    assert!(claimed[0].fail(None).await.unwrap());
    assert_eq!(job(&queue, claimed[0].job().id).await.trace_context, None);
}

pub async fn cj_17_a_queue_is_run_until_nothing_is_ready(world: World) {
    let jobs = world.queue("q");
    jobs.enqueue(delayed("3", 100)).await.unwrap();
    assert_eq!(jobs.work_ready(async |_| Ok(())).await.unwrap().claimed, 0);
    world.advance(100).await;
    // Each job enqueues the next.
    let countdown = async |job: &Attempt| {
        let left: u32 = job.payload_as()?;
        if left > 0 {
            jobs.enqueue((left - 1).to_string()).await?;
        }
        Ok(())
    };
    let report = jobs.work_ready(countdown).await.unwrap();
    assert_eq!((report.claimed, report.acked), (4, 4));

    // The clock decides when a job is tried again, and the last attempt ends it.
    jobs.enqueue("x").await.unwrap();
    for (claimed, passes) in [(1, 0), (0, 5), (0, 5), (1, 0), (0, 10), (1, 3600), (0, 0)] {
        let report = jobs
            .work_ready(async |_| Err(JobError::retry_in("down", secs(10))))
            .await;
        assert_eq!(report.unwrap().claimed, claimed, "{}", world.now() - NOW);
        world.advance(passes).await;
    }
    assert_eq!(dead(&jobs).await.len(), 1);

    // A job that is given back does not run for ever.
    jobs.enqueue_batch(batch(2)).await.unwrap();
    let report = jobs.work_ready(async |_| Err(JobError::release())).await.unwrap();
    assert_eq!((report.claimed, report.released), (1, 1));
}
