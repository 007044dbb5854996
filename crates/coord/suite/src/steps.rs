//! CP-01 to CP-06: saved results, sleeps, signals and children.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use esker_coord_runtime::{
    Attempt, CancellationToken, JobError, JobState, JoinOptions, Joined, Name, NewJob, Queue, Repeat,
    WorkOptions, engine,
};

use crate::{
    World,
    world::{NOW, batch, claim, dead, events, expiring, job, options, queue, secs},
};

async fn names(jobs: &Queue, id: i64) -> Vec<String> {
    jobs.steps(id)
        .await
        .unwrap()
        .into_iter()
        .map(|step| step.name)
        .collect()
}

pub async fn cp_01_a_saved_step_does_not_run_again_and_a_failed_one_does(world: World) {
    let (jobs, runs) = (world.queue("q"), [AtomicUsize::new(0), AtomicUsize::new(0)]);
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        let charge = job
            .step("charge", async || {
                Ok(format!("\0é {}", runs[0].fetch_add(1, SeqCst)))
            })
            .await?;
        assert_eq!(charge, "\0é 0");
        let ship = async || {
            if runs[1].fetch_add(1, SeqCst) < 2 {
                Err(JobError::retry_in("down", secs(0)))
            } else {
                Ok(())
            }
        };
        job.step("ship", ship).await?;
        assert_eq!(
            names(&jobs, id).await,
            ["charge", "ship", "ship (attempt 2)", "ship (attempt 3)"]
        );
        Ok(())
    };
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!(
        (report.retried, report.acked, runs.map(AtomicUsize::into_inner)),
        (0, 1, [1, 3])
    );
}

pub async fn cp_01_a_job_that_is_cancelled_before_its_replay_runs_no_step(world: World) {
    let (jobs, charges) = (world.queue("q"), AtomicUsize::new(0));
    let ids = jobs.enqueue_batch(["cancelled", "new"]).await.unwrap();
    let handler = async |job: &Attempt| {
        if job.payload.as_bytes() == b"new" {
            return Err(JobError::fail("it has no step"));
        }
        if charges.load(SeqCst) > 0 {
            jobs.cancel(job.id).await?;
        }
        job.step("charge", async || Ok(charges.fetch_add(1, SeqCst)))
            .await?;
        Err(JobError::retry_in("once more", secs(0)))
    };
    assert_eq!(jobs.work_ready(handler).await.unwrap().lost, 1);
    assert_eq!(charges.load(SeqCst), 1);

    // Reads that share a statement tell the two apart too.
    let read = |id| engine(world.store()).steps(Name::new("q").unwrap(), id, String::new());
    let pages = tokio::try_join!(read(ids[0]), read(ids[1]), read(ids[0]), read(ids[1]));
    assert_eq!(pages.unwrap(), (None, Some(vec![]), None, Some(vec![])));
}

pub async fn cp_01_a_repeated_name_and_a_huge_value_fail_the_job(world: World) {
    let jobs = world.queue("q");
    jobs.enqueue_batch(["1", "1048576"]).await.unwrap();
    let handler = async |job: &Attempt| loop {
        job.step("same", async || Ok("x".repeat(job.payload_as()?)))
            .await?;
    };
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 2);
    let errors: Vec<_> = dead(&jobs)
        .await
        .into_iter()
        .filter_map(|job| job.last_error)
        .collect();
    assert!(
        errors[0].contains("two steps") && errors[1].contains("1048576"),
        "{errors:?}"
    );
}

pub async fn cp_02_a_transaction_that_saves_a_step_commits_at_most_once(world: World) {
    let jobs = world.queue_with("q", options(1000, 9));
    jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        assert_eq!(job.saved::<i64>("book").await?, (job.attempts > 3).then_some(3));
        if job.attempts == 2 {
            world.advance(1001).await;
        }
        let mut transaction = world.store().begin().await?;
        transaction.publish("booked", "once").await?;
        let saved = job.save_in(&mut transaction, "book", &job.attempts).await;
        // The first attempt rolls back, the second has lost its claim, and the fourth comes too late.
        assert_eq!(saved.is_ok(), job.attempts % 2 == 1);
        if job.attempts == 3 {
            transaction.commit().await?;
        } else {
            transaction.rollback().await?;
        }
        if job.attempts < 4 {
            Err(JobError::retry_in("again", secs(0)))
        } else {
            Ok(())
        }
    };
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!(
        (
            report.acked,
            report.panicked,
            events(&world.stream("booked")).await.len()
        ),
        (1, 0, 1)
    );
}

pub async fn cp_03_a_sleeping_job_holds_no_worker_and_uses_no_attempt(world: World) {
    let jobs = world.queue_with("q", options(300, 1));
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        job.sleep("first", secs(100)).await?;
        job.sleep("second", secs(50)).await
    };
    for (passes, claimed, until) in [(0, 1, 100), (99, 0, 100), (11, 1, 160)] {
        world.advance(passes).await;
        assert_eq!(jobs.work_ready(handler).await.unwrap().released, claimed);
        let found = job(&jobs, id).await;
        assert_eq!(
            (found.state, found.attempts, found.run_at),
            (JobState::Pending, 0, NOW + until)
        );
    }
    world.advance(50).await;
    assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 1);
}

pub async fn cp_04_the_first_value_of_a_wait_counts_and_a_timeout_is_one(world: World) {
    let jobs = world.queue("q");
    let ids = jobs.enqueue_batch(["1", "2", "null"]).await.unwrap();
    let handler = async |job: &Attempt| {
        assert_eq!(job.wait::<i64>("approval", secs(100)).await?, job.payload_as()?);
        job.sleep("rest", secs(1000)).await
    };
    let signal = async |job: usize, value: i64| jobs.signal(ids[job], "approval", &value).await.unwrap();
    assert!(signal(0, 1).await && !signal(0, 9).await);
    assert!(!world.queue("other").signal(ids[1], "approval", &9).await.unwrap());
    assert_eq!(jobs.work_ready(handler).await.unwrap().released, 3);
    for (value, commits) in [(9, false), (2, true)] {
        let mut transaction = world.store().begin().await.unwrap();
        assert!(
            jobs.signal_in(&mut transaction, ids[1], "approval", &value)
                .await
                .unwrap()
        );
        if commits {
            transaction.commit().await.unwrap();
        } else {
            transaction.rollback().await.unwrap();
        }
        assert_eq!(
            jobs.work_ready(handler).await.unwrap().released,
            u64::from(commits)
        );
    }
    world.advance(100).await;
    assert!(!signal(2, 9).await);
    assert_eq!(jobs.work_ready(handler).await.unwrap().released, 1);
    world.advance(1000).await;
    assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 3);
    assert!(!jobs.signal(ids[0], "other", &9).await.unwrap());
}

pub async fn cp_04_no_wake_is_lost_while_jobs_fall_asleep_and_their_children_end(world: World) {
    const JOBS: usize = 25;
    let (jobs, second, stop) = (world.queue("q"), world.second().await, CancellationToken::new());
    let (children, done) = (queue(&second, "children"), AtomicUsize::new(0));
    jobs.enqueue_batch(batch(JOBS)).await.unwrap();
    let parent = async |job: &Attempt| {
        job.spawn(
            "parts",
            &world.queue("children"),
            [job.id.to_string(), job.id.to_string()],
        )
        .await?;
        assert_eq!(job.wait("first", secs(1_000_000)).await?, Some(true));
        assert_eq!(job.join("parts").await?, Joined::new(2, 0, 0));
        if done.fetch_add(1, SeqCst) + 1 == JOBS {
            stop.cancel();
        }
        Ok(())
    };
    let child = async |job: &Attempt| {
        Ok(queue(&second, "q")
            .signal(job.payload_as()?, "first", &true)
            .await
            .map(drop)?)
    };
    let (parents, _) = tokio::join!(
        jobs.work(WorkOptions::default(), parent, stop.clone()),
        children.work(WorkOptions::default(), child, stop.clone())
    );
    assert_eq!(usize::try_from(parents.unwrap().acked), Ok(JOBS));
}

pub async fn cp_05_a_join_returns_when_each_child_is_done_dead_or_cancelled(world: World) {
    let (jobs, parts) = (world.queue("q"), world.queue("parts"));
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        job.spawn(
            "parts",
            &parts,
            [
                NewJob::new("a"),
                "b".into(),
                "c".into(),
                "d".into(),
                expiring("e", 5),
            ],
        )
        .await?;
        job.spawn("none", &parts, [""; 0]).await?;
        assert_eq!(
            [
                job.join("none").await?,
                job.join_with("parts", JoinOptions::new().allow_dead(true))
                    .await?
                    .unwrap()
            ],
            [Joined::new(0, 0, 0), Joined::new(2, 2, 1)]
        );
        Ok(())
    };
    assert_eq!(jobs.work_ready(handler).await.unwrap().released, 1);
    let held = parts.claim_batch("w", 4).await.unwrap();
    assert!(held[0].ack().await.unwrap() && parts.cancel(held[1].job().id).await.unwrap());
    assert!(held[2].fail(None).await.unwrap() && held[3].fail(None).await.unwrap());
    // A child that is redriven in time is waited for again.
    assert!(parts.redrive(held[3].job().id).await.unwrap());
    world.advance(5).await;
    let last = claim(&parts, "w").await;
    assert_eq!(
        jobs.steps(id).await.unwrap()[1].children,
        Some((Joined::new(1, 2, 1), 1))
    );
    assert_eq!(jobs.work_ready(handler).await.unwrap().claimed, 0);
    assert!(last.ack().await.unwrap());
    assert_eq!(jobs.work_ready(handler).await.unwrap().acked, 1);
    assert!(parts.claim_one("w").await.unwrap().is_none());
}

pub async fn cp_05_children_that_could_never_be_joined_are_refused(world: World) {
    let jobs = world.queue("q");
    jobs.enqueue_batch([NewJob::new("true").serial("s", 1), "false".into()])
        .await
        .unwrap();
    let handler = async |job: &Attempt| {
        let child = if job.payload_as()? {
            NewJob::new("").serial("s", 1)
        } else {
            NewJob::new("").unique("k", Repeat::Skip)
        };
        job.spawn("parts", &jobs, [NewJob::new("harmless"), child]).await
    };
    let report = jobs.work_ready(handler).await.unwrap();
    assert_eq!((report.claimed, report.failed), (2, 2));
}

pub async fn cp_05_a_child_may_share_its_parents_queue_or_have_another_serial_key(world: World) {
    let jobs = world.queue("q");
    let keyed = |payload: &str, key: Option<&str>| match key {
        Some(key) => NewJob::new(payload).serial(key, 1),
        None => NewJob::new(payload),
    };
    for case @ (parent_key, child_queue, child_key) in [
        (Some("s"), "parts", Some("t")),
        (Some("s"), "q", Some("t")),
        (Some("s"), "q", None),
        (None, "q", None),
    ] {
        let children = world.queue(child_queue);
        let handler = async |job: &Attempt| {
            if job.payload.as_bytes() == b"parent" {
                job.spawn("parts", &children, [keyed("child", child_key)]).await?;
                assert_eq!(job.join("parts").await?, Joined::new(1, 0, 0));
            }
            Ok(())
        };
        jobs.enqueue(keyed("parent", parent_key)).await.unwrap();
        let mut acked = 0;
        for queue in [&jobs, &children, &jobs] {
            acked += queue.work_ready(handler).await.unwrap().acked;
        }
        assert_eq!(acked, 2, "{case:?}");
    }
}

pub async fn cp_06_a_dead_job_keeps_its_steps_and_a_cancelled_one_loses_them(world: World) {
    let (jobs, parts, runs) = (world.queue("q"), world.queue("parts"), AtomicUsize::new(0));
    let id = jobs.enqueue("x").await.unwrap();
    let handler = async |job: &Attempt| {
        job.spawn("parts", &parts, ["a"]).await?;
        if runs.fetch_add(1, SeqCst) == 0 {
            return Err(JobError::fail("a bug"));
        }
        job.join("parts").await.map(drop)
    };
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 1);
    assert!(names(&jobs, id).await == ["parts"] && jobs.redrive(id).await.unwrap());
    assert_eq!(jobs.work_ready(handler).await.unwrap().released, 1);
    assert!(jobs.cancel_without_children(id).await.unwrap() && names(&jobs, id).await.is_empty());
    assert_eq!(parts.work_ready(async |_| Ok(())).await.unwrap().acked, 1);
}
