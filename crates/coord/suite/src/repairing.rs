//! CP-10 to CP-12 and CI-05: long jobs that go wrong, and what an operator does about them.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
};

use esker_coord_runtime::{
    Attempt, CancellationToken, ChangedTo, Claim, Error, JobError, JobState, JoinOptions, Joined, NewJob,
    Repeat, Task, WorkOptions, channels,
};
use serde::{Deserialize, Serialize};

use crate::{
    World,
    combining::work,
    world::{NOW, claim, dead, delayed, job, local, name, options, secs},
};

pub async fn cp_01_floats_come_back_as_they_were(world: World) {
    let jobs = world.queue("q");
    jobs.enqueue("x").await.unwrap();
    let floats: Vec<f64> = (1..=1000).map(|n| f64::from(n).sqrt() / 7e3).collect();
    let handler = async |job: &Attempt| {
        assert_eq!(job.step("floats", async || Ok(floats.clone())).await?, floats);
        job.sleep("rest", secs(1)).await
    };
    assert_eq!(work(&jobs, handler).await, (1, 0));
    world.advance(1).await;
    assert_eq!(work(&jobs, handler).await, (0, 1));
}

pub async fn cp_05_any_clash_of_names_fails_the_job_but_a_retried_transaction_is_none(world: World) {
    let (jobs, parts) = (world.queue("q"), world.queue("parts"));
    let spawn_in = async |job: &Attempt, child: &str, commits: bool| {
        let mut transaction = world.store().begin().await?;
        job.spawn_in(&mut transaction, "n", &parts, [child]).await?;
        if commits {
            transaction.commit().await?;
        } else {
            transaction.rollback().await?;
        }
        Ok::<_, JobError>(())
    };
    let handler = async |job: &Attempt| {
        for call in std::str::from_utf8(job.payload.as_bytes())?.split(' ') {
            match call {
                "step" => job.step("n", async || Ok(())).await?,
                "wait" => drop(job.wait::<()>("n", secs(0)).await?),
                "spawn" => job.spawn("n", &parts, ["a"]).await?,
                "join" => drop(job.join("n").await?),
                "signal" => drop(jobs.signal(job.id, "n", &()).await?),
                "rollback" => spawn_in(job, "a", false).await?,
                "restart" if job.attempts == 1 => return Err(JobError::retry_in("again", secs(0))),
                "restart" => {}
                child => spawn_in(job, child, true).await?,
            }
        }
        Ok(())
    };
    for clash in [
        "a b",
        "a a",
        "a spawn",
        "spawn a",
        "step a",
        "a step",
        "a wait",
        "signal spawn",
        "signal a",
        "step join",
    ] {
        let id = jobs.enqueue(clash).await.unwrap();
        assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1, "{clash}");
        // A redrive must not drop the second children either. Equal ones look like a retried transaction.
        assert!(jobs.redrive(id).await.unwrap());
        assert_eq!(
            jobs.work_ready(handler).await.unwrap().failed,
            u64::from(clash != "a a"),
            "{clash}"
        );
    }
    jobs.enqueue("rollback a restart").await.unwrap();
    assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 1);
}

pub async fn cj_20_a_job_that_is_stopped_between_steps_has_begun(world: World) {
    let (jobs, stop) = (world.queue("q"), CancellationToken::new());
    let new = |repeat| NewJob::new("x").unique("k", repeat);
    let id = jobs.enqueue(new(Repeat::Skip)).await.unwrap();
    let handler = async |job: &Attempt| {
        job.step("first", async || Ok(())).await?;
        stop.cancel();
        job.step("second", async || Ok(())).await
    };
    assert_eq!(
        jobs.work(WorkOptions::default(), handler, stop.clone())
            .await
            .unwrap()
            .released,
        1
    );
    let next = jobs.enqueue(new(Repeat::Replace)).await.unwrap();
    assert!(next != id && jobs.get_job(id).await.unwrap().is_some());
    // A signal alone is no beginning.
    assert!(jobs.cancel(id).await.unwrap() && jobs.signal(next, "early", &()).await.unwrap());
    assert!(claim(&jobs, "w").await.release().await.unwrap());
    assert_eq!(jobs.enqueue(new(Repeat::Skip)).await.unwrap(), next);
}

/// A negative one cannot be read back.
#[derive(Serialize, Deserialize)]
#[serde(try_from = "f64")]
struct NonNegativeRatio(f64);

impl TryFrom<f64> for NonNegativeRatio {
    type Error = &'static str;

    fn try_from(ratio: f64) -> Result<Self, Self::Error> {
        (ratio >= 0.0).then_some(Self(ratio)).ok_or("it is negative")
    }
}

pub async fn cp_10_a_signal_corrects_the_value_that_a_job_has_died_of(world: World) {
    let jobs = world.queue("q");
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        assert_eq!(job.wait::<bool>("approval", secs(100)).await?, Some(true));
        assert_eq!(
            job.step("ratio", async || Ok(NonNegativeRatio(-1.0)))
                .await?
                .0
                .to_string(),
            "0.5"
        );
        job.sleep("rest", secs(10)).await
    };
    assert!(jobs.signal(id, "approval", "yes").await.unwrap());
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1);
    assert!(
        job(&jobs, id)
            .await
            .last_error
            .unwrap()
            .contains("\"approval\" cannot be read")
    );
    assert!(!jobs.signal(id, "other", &true).await.unwrap());
    assert!(
        jobs.signal(id, "approval", &true).await.unwrap()
            && !jobs.signal(id, "approval", &false).await.unwrap()
    );
    assert!(jobs.redrive(id).await.unwrap());
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1);
    // The correction may also follow the redrive.
    assert!(jobs.redrive(id).await.unwrap() && jobs.signal(id, "ratio", &0.5).await.unwrap());
    assert_eq!(work(&jobs, handler).await, (1, 0));
}

#[derive(Serialize, Deserialize)]
struct Order;

impl Task for Order {
    const QUEUE: &'static str = "orders";

    fn retry_undecodable() -> bool {
        true
    }
}

pub async fn cj_10_a_type_may_leave_a_step_that_it_cannot_decode_to_a_newer_worker(world: World) {
    let orders = world.store().tasks::<Order>().unwrap();
    let id = orders.enqueue(Order).await.unwrap();
    let new = async |_, job: &Attempt| {
        job.step("quote", async || Ok("a text".to_owned())).await?;
        job.sleep("rest", secs(1)).await?;
        job.sleep("more", secs(100_000)).await
    };
    let old = async |_, job: &Attempt| job.step("quote", async || Ok(7)).await.map(drop);
    orders.work_ready(new).await.unwrap();
    for (retried, failed) in [(1, 0), (1, 0), (0, 1)] {
        assert!(!orders.queue().steps(id).await.unwrap()[0].is_unreadable);
        world.advance(100).await;
        let report = orders.work_ready(old).await.unwrap();
        assert_eq!((report.retried, report.failed), (retried, failed));
    }
    // Once a handler has read the value, it is final again.
    assert!(
        orders.queue().steps(id).await.unwrap()[0].is_unreadable && orders.queue().redrive(id).await.unwrap()
    );
    assert_eq!(orders.work_ready(new).await.unwrap().released, 1);
    assert!(!orders.queue().signal(id, "quote", "another").await.unwrap());
}

pub async fn cp_10_a_parent_sees_its_repaired_child_unless_it_has_acted_on_the_failure(world: World) {
    let (jobs, parts) = (world.queue("q"), world.queue("parts"));
    let ids = jobs.enqueue_batch(["false", "true"]).await.unwrap();
    let handler = async |job: &Attempt| {
        job.spawn("parts", &parts, ["a"]).await?;
        if job
            .join_with("parts", JoinOptions::new().allow_dead(true))
            .await?
            == Some(Joined::new(1, 0, 0))
        {
            return Ok(());
        }
        if job.payload_as()? {
            job.step("refund", async || Ok(())).await?;
        }
        Err(JobError::fail("a part is dead"))
    };
    assert_eq!(work(&jobs, handler).await, (2, 0));
    parts
        .work_ready(async |_| Err(JobError::fail("a bug")))
        .await
        .unwrap();
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 2);
    assert_eq!(
        (
            parts.redrive_all().await.unwrap(),
            jobs.redrive_all().await.unwrap()
        ),
        (2, 2)
    );
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!((report.released, report.failed), (1, 1));
    assert!(jobs.redrive_from(ids[1], "parts").await.unwrap());
    assert_eq!(work(&parts, async |_| Ok(())).await, (0, 2));
    assert_eq!(work(&jobs, handler).await, (0, 2));
}

pub async fn cp_10_a_redrive_from_a_step_repeats_it_and_the_later_ones_and_keeps_later_signals(world: World) {
    let (jobs, parts, ran) = (world.queue("q"), world.queue("parts"), Mutex::new(String::new()));
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        // The names are not in the order of the steps, which all begin in one second.
        for name in ["z", "m", "a"] {
            job.step(name, async || {
                Ok(ran.lock().map(|mut ran| ran.push_str(name)).is_ok())
            })
            .await?;
        }
        job.spawn("parts", &parts, ["p"]).await?;
        job.wait::<bool>("approval", secs(100)).await?;
        Err(JobError::fail("a bug"))
    };
    assert!(jobs.signal(id, "approval", &true).await.unwrap());
    assert!(!jobs.redrive_from(id, "approval").await.unwrap());
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1);
    assert!(matches!(
        jobs.redrive_from(id, "typo").await,
        Err(Error::InvalidOption { .. })
    ));
    assert!(jobs.redrive_from(id, "m").await.unwrap());
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1);
    assert_eq!(jobs.children(id, "parts").await.unwrap().len(), 1);
    assert!(jobs.redrive_from(id, "approval").await.unwrap());
    assert_eq!(work(&jobs, handler).await, (1, 0));
    assert_eq!(*ran.lock().unwrap(), "zmama");
    assert_eq!(parts.claim_batch("w", 9).await.unwrap().len(), 2);
}

pub async fn cp_11_attempts_count_for_each_step(world: World) {
    let (jobs, tries) = (world.queue_with("q", options(300, 3)), AtomicUsize::new(0));
    let handler = async |job: &Attempt| {
        let failures: usize = job.payload_as()?;
        for name in ["a", "b", "c"] {
            let flaky = async || match tries.fetch_add(1, SeqCst) % (failures + 1) {
                last if last == failures => Ok(()),
                _ => Err(JobError::retry_in("down", secs(0))),
            };
            job.step(name, flaky).await?;
        }
        Ok(())
    };
    for (job, expected) in [("2", (0, 1, 0)), ("3", (0, 0, 1))] {
        tries.store(0, SeqCst);
        jobs.enqueue(job).await.unwrap();
        let report = jobs.work_ready(handler).await.unwrap();
        assert_eq!((report.retried, report.acked, report.failed), expected);
    }
    assert_eq!(dead(&jobs).await.len(), 1);

    // A saved step counts although its worker then dies.
    let crash = CancellationToken::new();
    jobs.enqueue("x").await.unwrap();
    for _ in 0..2 {
        claim(&jobs, "dies").await;
        world.advance(301).await;
    }
    let dies = async |job: &Attempt| {
        job.step("a", async || Ok(())).await?;
        crash.cancel();
        std::future::pending().await
    };
    crash.run_until_cancelled(jobs.work_ready(dies)).await;
    world.advance(301).await;
    assert_eq!(claim(&jobs, "w").await.job().attempts, 2);
}

pub async fn cp_12_a_join_can_time_out_and_children_have_ids_and_results(world: World) {
    let (jobs, parts, is_late) = (world.queue("q"), world.queue("parts"), AtomicBool::new(false));
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        job.spawn("parts", &parts, ["2", "3", "4"]).await?;
        assert_eq!(job.join_within("parts", secs(100)).await?, None);
        is_late.store(true, SeqCst);
        assert_eq!(
            job.join_with("parts", JoinOptions::new().timeout(secs(100)).allow_dead(true))
                .await?,
            Some(Joined::new(2, 1, 0))
        );
        let results: Vec<_> = job
            .children("parts")
            .await?
            .iter()
            .map(|child| child.result_as::<i64>().unwrap())
            .collect();
        assert_eq!(results, [Some(4), None, Some(16)]);
        Ok(())
    };
    assert_eq!(work(&jobs, handler).await, (1, 0));
    let held = parts.claim_batch("w", 3).await.unwrap();
    for part in &held {
        assert!(
            part.report(&0).await.unwrap()
                && part
                    .report(&part.payload_as::<i64>().unwrap().pow(2))
                    .await
                    .unwrap()
        );
    }
    assert!(held[0].ack().await.unwrap() && held[1].fail(None).await.unwrap());
    let children = jobs.children(id, "parts").await.unwrap();
    let seen: Vec<_> = children
        .iter()
        .map(|child| (child.id, child.queue.as_deref(), child.ended))
        .collect();
    let ids = crate::world::ids(&held);
    assert_eq!(
        seen,
        [
            (ids[0], None, Some(ChangedTo::Done)),
            (ids[1], Some("parts"), Some(ChangedTo::Dead)),
            (ids[2], Some("parts"), None)
        ]
    );
    assert!(parts.children(id, "parts").await.unwrap().is_empty());
    world.advance(99).await;
    assert_eq!(work(&jobs, handler).await, (0, 0));
    world.advance(1).await;
    assert_eq!((work(&jobs, handler).await, is_late.load(SeqCst)), ((1, 0), true));
    assert!(held[2].ack().await.unwrap());
    assert_eq!(work(&jobs, handler).await, (0, 1));
}

pub async fn cp_12_a_job_is_cancelled_with_all_of_its_descendants(world: World) {
    let (jobs, parts, leaves) = (world.queue("q"), world.queue("parts"), world.queue("leaves"));
    let roots = jobs.enqueue_batch(["x", "y"]).await.unwrap();
    for (queue, of_children) in [(&jobs, &parts), (&parts, &leaves)] {
        let handler = async |job: &Attempt| {
            job.spawn(
                "children",
                of_children,
                [job.payload.clone(), job.payload.clone()],
            )
            .await?;
            if job.id == roots[1] + 1 {
                Err(JobError::fail("a bug"))
            } else {
                job.join("children").await.map(drop)
            }
        };
        queue.work_ready(handler).await.unwrap();
    }
    let running = claim(&leaves, "w").await;
    let mut taken = world
        .inner()
        .listen(channels::taken(&name("leaves")))
        .await
        .unwrap();
    assert_eq!(parts.cancel_with_children(roots[0]).await.unwrap(), 0);
    // The root, its live child, and the four grandchildren.
    assert_eq!(jobs.cancel_with_children(roots[0]).await.unwrap(), 6);
    assert!(taken.recv().await.is_some() && !running.ack().await.unwrap());
    let left = leaves.claim_batch("w", 9).await.unwrap();
    assert!(left.len() == 4 && left.iter().all(|leaf| leaf.job().payload == "y".into()));
    assert_eq!(
        (dead(&parts).await.len(), job(&jobs, roots[1]).await.state),
        (1, JobState::Pending)
    );
}

pub async fn ci_05_running_a_job_now_ends_a_delay_or_a_sleep_but_no_wait(world: World) {
    let jobs = world.queue("q");
    let id = jobs.enqueue(delayed("x", 100).serial("s", 1)).await.unwrap();
    jobs.enqueue(delayed("y", 50).serial("s", 1)).await.unwrap();
    let handler = async |job: &Attempt| {
        job.sleep("rest", secs(1000)).await?;
        job.wait::<bool>("approval", secs(500)).await.map(drop)
    };
    assert!(!world.queue("other").run_now(id).await.unwrap());
    for until in [1000, 500, 500] {
        assert!(jobs.run_now(id).await.unwrap() && !jobs.run_now(id).await.unwrap());
        assert_eq!(
            (work(&jobs, handler).await, job(&jobs, id).await.run_at),
            ((1, 0), NOW + until)
        );
    }
}

pub async fn cp_10_a_value_that_is_sent_replaces_none_that_cannot_be_read(world: World) {
    let jobs = world.queue("q");
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        for expected in 1..=3 {
            assert_eq!(job.receive::<i64>("news", secs(100)).await?, Some(expected));
        }
        Ok(())
    };
    assert!(jobs.send(id, "news", &1).await.unwrap() && jobs.send(id, "news", "two").await.unwrap());
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1);
    assert!(jobs.send(id, "news", &3).await.unwrap() && jobs.signal(id, "news#2", &2).await.unwrap());
    assert!(jobs.redrive(id).await.unwrap());
    assert_eq!(work(&jobs, handler).await, (0, 1));
}

pub async fn cp_10_a_join_that_is_repeated_has_a_new_timeout(world: World) {
    let (jobs, parts) = (world.queue("q"), world.queue("parts"));
    let handler = async |job: &Attempt| {
        job.spawn("parts", &parts, ["a"]).await?;
        let joined = job.join_within("parts", secs(100)).await?;
        joined
            .filter(|joined| joined.dead == 0)
            .map(drop)
            .ok_or_else(|| JobError::fail("no part"))
    };
    for (dies, is_from_step) in [(true, false), (true, true), (false, true)] {
        let id = jobs.enqueue("x").await.unwrap();
        assert_eq!(work(&jobs, handler).await, (1, 0));
        if dies {
            parts
                .work_ready(async |_| Err(JobError::fail("down")))
                .await
                .unwrap();
        } else {
            world.advance(100).await;
        }
        assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1);
        world.advance(200).await;
        parts.redrive_all().await.unwrap();
        let redriven = if is_from_step {
            jobs.redrive_from(id, "parts").await
        } else {
            jobs.redrive(id).await
        };
        assert!(redriven.unwrap());
        assert_eq!(work(&jobs, handler).await, (1, 0));
        world.advance(99).await;
        parts.work_ready(async |_| Ok(())).await.unwrap();
        assert_eq!(work(&jobs, handler).await, (0, 1));
    }
}

pub async fn cp_14_a_signal_never_stands_in_for_a_step(world: World) {
    let jobs = world.queue("q");
    for moment in ["before the run", "before the step", "during the work"] {
        let id = jobs.enqueue("x").await.unwrap();
        let is_sent = AtomicBool::new(false);
        let signal_at = async |now: &str| {
            if now == moment && !is_sent.swap(true, SeqCst) {
                assert!(jobs.signal(id, "ship", &0).await.unwrap());
            }
        };
        let handler = async |job: &Attempt| {
            job.step("pack", async || Ok(())).await?;
            signal_at("before the step").await;
            let ship = async || {
                signal_at("during the work").await;
                Ok(7)
            };
            assert_eq!(job.step("ship", ship).await?, 7);
            Ok(())
        };
        signal_at("before the run").await;
        assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1, "{moment}");
        let error = job(&jobs, id).await.last_error.unwrap();
        assert!(error.starts_with("a signal has taken the name"), "{error}");
        assert!(jobs.redrive_from(id, "ship").await.unwrap());
        assert_eq!(work(&jobs, handler).await, (0, 1));
    }
    let id = jobs.enqueue("x").await.unwrap();
    assert!(jobs.signal(id, "approval", &true).await.unwrap());
    let handler = async |job: &Attempt| {
        assert_eq!(job.saved::<bool>("approval").await?, Some(true));
        Ok(())
    };
    assert_eq!(work(&jobs, handler).await, (0, 1));
}

pub async fn cj_23_a_cancellation_is_remembered_while_its_claim_would_last(world: World) {
    let jobs = world.queue_with("q", options(10, 3));
    let end_a_job = async |cancels: bool| {
        let id = jobs.enqueue("x").await.unwrap();
        let held = claim(&jobs, "w").await;
        let ended = if cancels {
            jobs.cancel(id).await
        } else {
            held.ack().await
        };
        assert!(ended.unwrap());
        Claim {
            id,
            worker: local("w"),
            token: held.token(),
        }
    };
    let acknowledged = end_a_job(false).await;
    assert!(!world.inner().was_cancelled(acknowledged).await.unwrap());
    let cancelled = end_a_job(true).await;
    for (seconds, is_remembered) in [(10, true), (1, false)] {
        world.advance(seconds).await;
        end_a_job(true).await;
        let found = world.inner().was_cancelled(cancelled.clone()).await.unwrap();
        assert_eq!(found, is_remembered);
    }
}
