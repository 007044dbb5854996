//! CP-07 to CP-09: steps inside `select!` and `join!`, the cost of a replay, and repeated signals.

use std::{
    future::pending,
    pin::pin,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use esker_coord_runtime::{Attempt, JobError, JobState, Queue};
use tokio::{sync::Notify, task::yield_now};

use crate::{
    World,
    world::{batch, job, secs},
};

/// Runs the ready jobs, and returns how many fell asleep and how many are done.
pub(crate) async fn work(
    jobs: &Queue,
    handler: impl AsyncFn(&Attempt) -> Result<(), JobError>,
) -> (u64, u64) {
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!(
        (report.retried, report.failed, report.lost),
        (0, 0, 0),
        "{:?}",
        crate::world::dead(jobs).await
    );
    (report.released, report.acked)
}

pub async fn cp_07_any_branch_of_a_select_wakes_the_job_and_each_replay_takes_it(world: World) {
    const NAMES: [&str; 3] = ["approve", "reject", "give up"];
    let (jobs, taken) = (world.queue("q"), Mutex::new(Vec::new()));
    let ids = jobs.enqueue_batch(batch(12)).await.unwrap();
    let handler = async |job: &Attempt| {
        let branch = tokio::select! {
            got = job.wait::<()>(NAMES[0], secs(1000)) => got.map(|_| 0)?,
            got = job.wait::<()>(NAMES[1], secs(1000)) => got.map(|_| 1)?,
            over = job.sleep(NAMES[2], secs(100)) => over.map(|()| 2)?,
        };
        taken.lock().unwrap().push((job.payload_as::<usize>()?, branch));
        job.sleep("rest", secs(5000)).await
    };
    let signal =
        async |job: usize, branch: usize| assert!(jobs.signal(ids[job], NAMES[branch], &()).await.unwrap());
    assert_eq!(work(&jobs, handler).await, (12, 0));
    for job in (0..6).filter(|job| job % 3 < 2) {
        signal(job, job % 3).await;
    }
    assert_eq!(work(&jobs, handler).await, (4, 0));
    // Without a worker, the answer that comes first counts, also within one second.
    for job in (6..12).filter(|job| job % 3 < 2) {
        signal(job, job % 3).await;
        signal(job, 1 - job % 3).await;
    }
    world.advance(100).await;
    signal(11, 0).await;
    assert_eq!(work(&jobs, handler).await, (8, 0));
    for job in (0..6).filter(|job| job % 3 < 2) {
        signal(job, 1 - job % 3).await;
    }
    assert_eq!(work(&jobs, handler).await, (0, 0));
    world.advance(5000).await;
    assert_eq!(work(&jobs, handler).await, (0, 12));
    let taken = taken.into_inner().unwrap();
    assert!(
        taken.len() == 24 && taken.iter().all(|(job, branch)| job % 3 == *branch),
        "{taken:?}"
    );
}

pub async fn cp_07_a_job_sleeps_or_fails_only_when_its_other_steps_have_ended(world: World) {
    let mails = AtomicUsize::new(0);
    let (jobs, charges) = (world.queue("q"), AtomicUsize::new(0));
    let id = jobs.enqueue("x").await.unwrap();
    let slow = async || {
        charges.fetch_add(1, SeqCst);
        // By then, the other branch has had all answers from the store.
        for _ in 0..20 {
            yield_now().await;
            jobs.steps(id).await?;
        }
        Ok(())
    };
    let handler = async |job: &Attempt| {
        tokio::try_join!(job.step("charge", slow), job.wait::<bool>("approval", secs(100)))?;
        let once = async || {
            if mails.fetch_add(1, SeqCst) == 0 {
                Err(JobError::retry_in("down", secs(0)))
            } else {
                Ok(())
            }
        };
        tokio::try_join!(job.step("refund", slow), job.step("mail", once)).map(drop)
    };
    assert_eq!(work(&jobs, handler).await, (1, 0));
    assert!(
        jobs.steps(id)
            .await
            .unwrap()
            .iter()
            .any(|step| step.name == "charge")
    );
    assert!(jobs.signal(id, "approval", &true).await.unwrap());
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!((report.retried, report.acked, charges.into_inner()), (0, 1, 2));
}

pub async fn cp_07_a_signal_ends_a_running_step_that_then_never_starts_again(world: World) {
    let (jobs, starts) = (world.queue("q"), AtomicUsize::new(0));
    jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        let render = async || {
            starts.fetch_add(1, SeqCst);
            jobs.signal(job.id, "abort", &()).await?;
            pending::<Result<(), JobError>>().await
        };
        tokio::select! {
            _ = job.step("render", render) => unreachable!("it never ends"),
            aborted = job.wait::<()>("abort", secs(100)) => assert_eq!(aborted?, Some(())),
        }
        job.sleep("rest", secs(10)).await
    };
    assert_eq!(work(&jobs, handler).await, (1, 0));
    world.advance(10).await;
    assert_eq!((work(&jobs, handler).await, starts.load(SeqCst)), ((0, 1), 1));
}

pub async fn cp_07_reminders_run_beside_a_wait_that_is_pinned_or_made_anew(world: World) {
    let (jobs, reminders) = (world.queue("q"), AtomicUsize::new(0));
    let ids = jobs.enqueue_batch(["true", "false"]).await.unwrap();
    let handler = async |job: &Attempt| {
        let (is_pinned, mut pinned) = (
            job.payload_as::<bool>()?,
            pin!(job.wait::<()>("paid", secs(1000))),
        );
        for day in 0.. {
            let name = format!("day {day}");
            tokio::select! {
                paid = &mut pinned, if is_pinned => assert_eq!((paid?, day), (Some(()), 3)),
                paid = job.wait::<()>("paid", secs(1000)), if !is_pinned => assert_eq!((paid?, day), (Some(()), 3)),
                over = job.sleep(&name, secs(10)) => {
                    over?;
                    job.step(&format!("remind {day}"), async || Ok(reminders.fetch_add(1, SeqCst))).await?;
                    continue;
                }
            }
            break;
        }
        job.sleep("rest", secs(100)).await
    };
    assert_eq!(work(&jobs, handler).await, (2, 0));
    for _ in 0..3 {
        world.advance(10).await;
        assert_eq!(work(&jobs, handler).await, (2, 0));
    }
    for id in ids {
        assert!(jobs.signal(id, "paid", &()).await.unwrap());
    }
    assert_eq!(work(&jobs, handler).await, (2, 0));
    world.advance(100).await;
    assert_eq!((work(&jobs, handler).await, reminders.load(SeqCst)), ((0, 2), 6));
}

pub async fn cp_07_other_futures_get_time_but_keep_no_job_awake(world: World) {
    let (jobs, never) = (world.queue("q"), Notify::new());
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        let ask = async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            job.step("ask", async || Ok(())).await
        };
        let answer = job.wait::<bool>("inner", secs(100));
        tokio::select! {
            () = never.notified() => unreachable!("nobody notifies"),
            both = async { tokio::try_join!(ask, answer) } => both.map(drop),
        }
    };
    assert_eq!(work(&jobs, handler).await, (1, 0));
    let steps = jobs.steps(id).await.unwrap();
    assert_eq!(
        steps.iter().map(|step| &*step.name).collect::<Vec<_>>(),
        ["ask", "inner"]
    );
    assert!(jobs.signal(id, "inner", &true).await.unwrap());
    assert_eq!(work(&jobs, handler).await, (0, 1));
}

pub async fn cp_07_a_replay_waits_for_the_branch_that_is_slow_to_reach_its_step(world: World) {
    let (jobs, runs) = (world.queue("q"), AtomicUsize::new(0));
    let id = jobs.enqueue("x").await.unwrap();
    assert!(jobs.signal(id, "first", &()).await.unwrap());
    let handler = async |job: &Attempt| {
        let slow = async {
            if runs.fetch_add(1, SeqCst) > 0 {
                for _ in 0..10 {
                    jobs.steps(id).await?;
                    yield_now().await;
                }
            }
            job.wait::<()>("first", secs(100)).await
        };
        tokio::select! {
            first = slow => assert_eq!(first?, Some(())),
            _ = job.wait::<()>("second", secs(100)) => unreachable!("it has lost"),
        }
        job.sleep("rest", secs(10)).await
    };
    assert_eq!(work(&jobs, handler).await, (1, 0));
    assert!(jobs.signal(id, "second", &()).await.unwrap());
    world.advance(10).await;
    assert_eq!(work(&jobs, handler).await, (0, 1));
}

pub async fn cp_09_each_receive_gets_the_next_signal_or_times_out(world: World) {
    let (jobs, got) = (world.queue("q"), Mutex::new(Vec::new()));
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        let mut all = Vec::new();
        for _ in 0..5 {
            all.push(job.receive::<i64>("news", secs(100)).await?);
        }
        *got.lock().unwrap() = all;
        Ok(())
    };
    let send = async |value: i64| jobs.send(id, "news", &value).await.unwrap();
    assert!(send(1).await && send(2).await && !jobs.signal(id, "news", &9).await.unwrap());
    assert!(!world.queue("other").send(id, "news", &9).await.unwrap());
    assert_eq!(work(&jobs, handler).await, (1, 0));
    // The third call has timed out, although no worker has seen that yet.
    world.advance(100).await;
    assert!(send(3).await);
    assert_eq!(work(&jobs, handler).await, (1, 0));
    let mut transaction = world.store().begin().await.unwrap();
    assert!(jobs.send_in(&mut transaction, id, "news", &4).await.unwrap());
    transaction.commit().await.unwrap();
    assert_eq!(work(&jobs, handler).await, (0, 1));
    assert_eq!(*got.lock().unwrap(), [Some(1), Some(2), None, Some(3), Some(4)]);
    assert!(!send(5).await);
}

pub async fn cp_09_a_dead_job_keeps_what_is_sent_until_its_redrive(world: World) {
    let jobs = world.queue("q");
    let id = jobs.enqueue("x").await.unwrap();
    jobs.work_ready(async |_| Err(JobError::fail("a bug")))
        .await
        .unwrap();
    assert!(!jobs.signal(id, "paid", &1).await.unwrap() && jobs.send(id, "paid", &2).await.unwrap());
    assert_eq!(job(&jobs, id).await.state, JobState::Dead);
    assert!(jobs.redrive(id).await.unwrap());
    let handler = async |job: &Attempt| {
        job.wait("paid", secs(100))
            .await
            .map(|paid| assert_eq!(paid, Some(2)))
    };
    assert_eq!(work(&jobs, handler).await, (0, 1));
}

pub async fn cp_09_a_receive_that_was_dropped_leaves_the_next_its_value_but_not_its_timeout(world: World) {
    for (first, second, is_sent) in [(20, 600, true), (600, 20, false)] {
        let (jobs, got) = (world.queue("q"), Mutex::new(None));
        let id = jobs.enqueue("x").await.unwrap();
        let handler = async |job: &Attempt| {
            tokio::select! {
                _ = job.receive::<i64>("news", secs(first)) => unreachable!(),
                slept = job.sleep("short", secs(10)) => slept?,
            }
            job.sleep("long", secs(30)).await?;
            let value = job.receive::<i64>("news", secs(second)).await?;
            *got.lock().unwrap() = value;
            Ok(())
        };
        for seconds in [10, 30, 19] {
            assert_eq!(work(&jobs, handler).await, (1, 0));
            world.advance(seconds).await;
        }
        assert_eq!(work(&jobs, handler).await, (0, 0));
        world.advance(1).await;
        assert!(!is_sent || jobs.send(id, "news", &7).await.unwrap());
        assert_eq!(
            (work(&jobs, handler).await, *got.lock().unwrap()),
            ((0, 1), is_sent.then_some(7))
        );
    }
}

pub async fn cp_07_a_job_stays_awake_for_a_step_that_has_begun_and_is_not_polled(world: World) {
    let (jobs, starts, release) = (world.queue("q"), AtomicUsize::new(0), Notify::new());
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        let mut slow = pin!(job.step("slow", async || {
            starts.fetch_add(1, SeqCst);
            release.notified().await;
            Ok(())
        }));
        tokio::select! {
            _ = &mut slow => unreachable!(),
            quick = job.step("quick", async || Ok(())) => quick?,
        }
        job.wait::<()>("go", secs(100)).await?;
        release.notify_one();
        slow.await
    };
    let signal = async {
        while !jobs.steps(id).await.unwrap().iter().any(|step| step.name == "go") {
            yield_now().await;
        }
        assert!(jobs.signal(id, "go", &()).await.unwrap());
    };
    assert_eq!(tokio::join!(work(&jobs, handler), signal).0, (0, 1));
    assert_eq!(starts.load(SeqCst), 1);
}

pub async fn cp_01_no_step_begins_after_the_store_has_refused_a_save(world: World) {
    let jobs = world.queue("q");
    jobs.enqueue("x").await.unwrap();
    let begun = AtomicUsize::new(0);
    let handler = async |job: &Attempt| {
        let book = async || {
            begun.fetch_add(1, SeqCst);
            Ok(jobs.cancel(job.id).await?)
        };
        assert!(job.step("book", book).await.is_err());
        job.step("refund", async || Ok(begun.fetch_add(1, SeqCst)))
            .await
            .map(drop)
    };
    assert_eq!(jobs.work_ready(handler).await.unwrap().lost, 1);
    assert_eq!(begun.load(SeqCst), 1);
}
