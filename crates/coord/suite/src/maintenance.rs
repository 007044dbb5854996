//! CQ-17 and CI-06: what workers delete, and what operators see of a job.

use esker_coord_runtime::{
    Activity, Attempt, CancellationToken, Clock, JobError, JobList, JobOutcome, MAX_PRUNED, NewJob, Phase,
    Queue, QueueOptions, Repeat, SettingsChange, WorkOptions, queue_reasons,
};

use crate::{
    World,
    combining::work,
    world::{batch, claim, dead, delayed, name, secs},
};

async fn listed(world: &World, list: JobList) -> Vec<i64> {
    let mut ids = world.inner().scan_jobs(name("q"), list).await.unwrap().ids;
    ids.sort_unstable();
    ids
}

pub async fn cq_17_done_jobs_are_kept_with_their_steps_for_the_retention(world: World) {
    let jobs = world.queue("q");
    let handler = async |job: &Attempt| {
        job.step("charge", async || Ok(7)).await?;
        if job.payload_as()? {
            let mut transaction = world.store().begin().await?;
            job.ack_in(&mut transaction).await?;
            transaction.commit().await?;
        }
        Ok(())
    };

    jobs.enqueue("plain").await.unwrap();
    work(&jobs, async |_| Ok(())).await;

    let mut kept = vec![jobs.enqueue("running").await.unwrap()];
    let running = claim(&jobs, "w").await;
    jobs.configure(SettingsChange::new().keep_done(secs(100)))
        .await
        .unwrap();
    assert!(running.ack().await.unwrap());
    kept.extend(jobs.enqueue_batch(["false", "true"]).await.unwrap());
    assert!(
        jobs.cancel(jobs.enqueue("cancelled").await.unwrap())
            .await
            .unwrap()
    );
    work(&jobs, handler).await;

    let found = world.job_details("q", kept[2]).await;
    assert_eq!(
        (found.list(), found.facts.done_at, found.job.payload),
        (JobList::Done, Some(world.now()), "true".into())
    );
    assert!(
        jobs.get_job(kept[2]).await.unwrap().is_none() && !jobs.send(kept[2], "late", &()).await.unwrap()
    );

    for (passes, left, steps) in [(99, &kept[..], 1), (1, &[], 0)] {
        world.advance(passes).await;
        assert_eq!(world.inner().prune(name("q")).await.unwrap().at, world.now() + 60);
        assert_eq!(
            (
                &listed(&world, JobList::Done).await[..],
                jobs.steps(kept[2]).await.unwrap().len()
            ),
            (left, steps)
        );
    }

    // Without the setting, jobs with steps stay for a day.
    jobs.configure(SettingsChange::new().keep_done(None))
        .await
        .unwrap();
    jobs.enqueue_batch(["false", "true"]).await.unwrap();
    work(&jobs, handler).await;
    for (passes, left) in [(86_399, 2), (1, 0)] {
        world.advance(passes).await;
        world.inner().prune(name("q")).await.unwrap();
        assert_eq!(listed(&world, JobList::Done).await.len(), left);
    }
}

pub async fn cq_17_dead_jobs_go_only_with_the_setting_and_by_their_own_retention(world: World) {
    let own = |seconds| {
        world.queue_with(
            "q",
            QueueOptions {
                dead_letter_retention_s: seconds,
                ..QueueOptions::default()
            },
        )
    };
    let jobs = world.queue("q");
    let other = world.queue("other");
    for queue in [&own(Some(10)), &own(None), &own(Some(1000)), &other] {
        queue.enqueue("x").await.unwrap();
        assert!(claim(queue, "w").await.fail(None).await.unwrap());
    }

    world.advance(99).await;
    for (kept_s, passes, left) in [
        (None, 0, 3),
        (Some(100), 0, 2),
        (Some(100), 1, 1),
        (Some(100), 899, 1),
        (Some(100), 1, 0),
    ] {
        jobs.configure(SettingsChange::new().keep_dead(kept_s.map(secs)))
            .await
            .unwrap();
        world.advance(passes).await;
        world.inner().prune(name("q")).await.unwrap();
        assert_eq!((dead(&jobs).await.len(), dead(&other).await.len()), (left, 1));
    }

    assert!(
        jobs.configure(SettingsChange::new().keep_dead(secs(0)))
            .await
            .is_err()
    );
}

pub async fn cq_17_each_retention_counts_from_the_end_of_a_job(world: World) {
    let jobs = world.queue("q");
    let options = QueueOptions {
        dead_letter_retention_s: Some(200),
        ..QueueOptions::default()
    };
    jobs.configure(SettingsChange::new().keep_done(secs(100)).keep_dead(secs(100)))
        .await
        .unwrap();
    jobs.enqueue_batch(["done", "dead"]).await.unwrap();
    world
        .queue_with("q", options)
        .enqueue("dead, and kept longer")
        .await
        .unwrap();

    // The jobs are created, claimed and ended at three different times.
    world.advance(1000).await;
    let succeeding = claim(&jobs, "w").await;
    let failing = [claim(&jobs, "w").await, claim(&jobs, "w").await];
    world.advance(10).await;
    assert!(succeeding.ack().await.unwrap());
    for job in failing {
        assert!(job.fail(None).await.unwrap());
    }

    let ended_at = world.now();
    for (age, done_jobs, dead_jobs) in [(99, 1, 2), (100, 0, 1), (199, 0, 1), (200, 0, 0)] {
        world.set(ended_at + age).await;
        world.inner().prune(name("q")).await.unwrap();
        assert_eq!(
            listed(&world, JobList::Done).await.len(),
            done_jobs,
            "after {age} s"
        );
        assert_eq!(dead(&jobs).await.len(), dead_jobs, "after {age} s");
    }
}

pub async fn cq_17_a_running_worker_trims_the_journal_and_an_outcome_outlasts_that(world: World) {
    let jobs = world.queue("q");
    let stop = CancellationToken::new();
    jobs.keep_journal(true).await.unwrap();
    // The journal of a database has that database's time.
    world.set(Clock::system().now()).await;
    let later = batch(MAX_PRUNED + 1)
        .into_iter()
        .map(|payload| delayed(payload, 1_000_000));
    let ids = jobs.enqueue_batch(later).await.unwrap();
    let last = ids[MAX_PRUNED];

    jobs.configure(SettingsChange::new().keep_journal(secs(5000)))
        .await
        .unwrap();
    world.inner().prune(name("q")).await.unwrap();
    assert_eq!(jobs.history(ids[0]).await.unwrap().len(), 1);

    let watch = async {
        world.advance(10_000).await;
        while !jobs.history(last).await.unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        jobs.configure(SettingsChange::new().keep_journal(None))
            .await
            .unwrap();
        let (outcome, _) = tokio::join!(jobs.outcome(last), async {
            jobs.history(last).await.unwrap();
            jobs.run_now(last).await.unwrap()
        });
        stop.cancel();
        outcome.unwrap()
    };

    let (report, outcome) = tokio::join!(
        jobs.work(WorkOptions::default(), async |_| Ok(()), stop.clone()),
        watch
    );
    assert_eq!((report.unwrap().acked, outcome), (1, JobOutcome::Done(None)));
}

pub async fn ci_04_workers_note_their_activity_for_a_day(world: World) {
    let jobs = world.queue("q");
    let stop = CancellationToken::new();
    let ids = jobs.enqueue_batch(batch(3)).await.unwrap();
    world.advance(7).await;

    let handler = async |job: &Attempt| {
        if job.id < ids[2] {
            return Ok(());
        }
        stop.cancel();
        Err(JobError::fail("a bug"))
    };
    jobs.work(
        WorkOptions {
            concurrency: 1,
            ..WorkOptions::default()
        },
        handler,
        stop.clone(),
    )
    .await
    .unwrap();

    world
        .inner()
        .add_activity(name("q"), Activity::new(1, 0, 3))
        .await
        .unwrap();
    world.advance(86_340).await;
    assert_eq!(
        world.inner().activity(name("q")).await.unwrap(),
        [(1439, Activity::new(3, 1, 7))]
    );

    world.advance(60).await;
    assert!(world.inner().activity(name("q")).await.unwrap().is_empty());
    world
        .inner()
        .add_activity(name("q"), Activity::new(1, 0, 3))
        .await
        .unwrap();
    assert_eq!(
        world.inner().activity(name("q")).await.unwrap(),
        [(0, Activity::new(1, 0, 3))]
    );
}

pub async fn ci_17_one_call_reads_the_recent_activity_of_several_queues(world: World) {
    let activity = |done| Activity::new(done, 1, 2);
    for (queue, done, seconds) in [
        ("a", 1, 60),
        ("a", 2, 59 * 60),
        ("a", 3, 0),
        ("b", 4, 0),
        ("c", 5, 0),
    ] {
        world.queue(queue).enqueue("x").await.unwrap();
        world
            .inner()
            .add_activity(name(queue), activity(done))
            .await
            .unwrap();
        world.advance(seconds).await;
    }

    let queues = vec![name("a"), name("b"), name("idle")];
    let found = world.inner().recent_activity(queues, 60).await.unwrap();
    assert_eq!(found.len(), 2);
    assert_eq!(found["a"], [(59, activity(2)), (0, activity(3))]);
    assert_eq!(found["b"], [(0, activity(4))]);
}

/// The kinds of the reasons why a job waits, each followed by the jobs that it names.
async fn why(world: &World, jobs: &Queue, id: i64) -> String {
    let details = world.job_details(jobs.name(), id).await;
    let reasons = details.reasons(
        &jobs.steps(id).await.unwrap(),
        &queue_reasons(jobs).await.unwrap(),
    );
    let words = reasons.iter().flat_map(|reason| {
        std::iter::once(reason.kind.to_owned()).chain(reason.jobs.iter().map(i64::to_string))
    });
    words.collect::<Vec<_>>().join(" ")
}

pub async fn ci_06_each_job_that_waits_has_its_reasons(world: World) {
    let (jobs, parts) = (world.queue("q"), world.queue("parts"));
    let sleeper = jobs.enqueue(NewJob::new("x").serial("s", 1)).await.unwrap();
    let handler = async |job: &Attempt| {
        job.spawn("a", &parts, ["p"]).await?;
        tokio::try_join!(
            job.join("a"),
            job.wait::<()>("b", secs(100)),
            job.sleep("c", secs(100))
        )
        .map(drop)
    };
    work(&jobs, handler).await;

    let new = [NewJob::new("x"), NewJob::new("x").tenant("t", 1)];
    let [retried, running] = jobs.enqueue_batch(new).await.unwrap()[..] else {
        unreachable!()
    };
    assert!(
        jobs.claim_batch("w", 2).await.unwrap()[0]
            .retry(None, Some(9))
            .await
            .unwrap()
    );

    let new = [
        NewJob::new("x").serial("s", 1),
        NewJob::new("x").tenant("t", 1),
        delayed("x", 9),
        NewJob::new("x"),
    ];
    let [keyed, of_tenant, later, ready] = jobs.enqueue_batch(new).await.unwrap()[..] else {
        unreachable!()
    };

    for (id, expected) in [
        (sleeper, "children signal sleep".to_owned()),
        (retried, "retry".to_owned()),
        (running, String::new()),
        (keyed, format!("serial_key {sleeper}")),
        (of_tenant, format!("tenant {running}")),
        (later, "start".to_owned()),
        (ready, "worker".to_owned()),
    ] {
        assert_eq!(why(&world, &jobs, id).await, expected);
    }

    assert_eq!(
        listed(&world, JobList::In(Phase::Ready)).await,
        [keyed, of_tenant, ready]
    );
    assert_eq!(
        listed(&world, JobList::In(Phase::Scheduled)).await,
        [sleeper, retried, later]
    );
    assert_eq!(listed(&world, JobList::In(Phase::Running)).await, [running]);

    let change = SettingsChange::new();
    for (change, expected) in [
        (change.concurrency(2), "worker"),
        (change.concurrency(1).rate_per(1, secs(1)), "concurrency rate"),
        (change.paused(true), "paused"),
    ] {
        jobs.configure(change).await.unwrap();
        assert_eq!(why(&world, &jobs, ready).await, expected);
    }

    let child = jobs.children(sleeper, "a").await.unwrap()[0].id;
    let parent = world.job_details("parts", child).await.facts.parent.unwrap();
    assert_eq!((&*parent.queue, parent.id, &*parent.step), ("q", sleeper, "a"));

    world.advance(301).await;
    assert_eq!(why(&world, &jobs, running).await, "claim paused");
}

pub async fn ci_04_a_search_finds_live_dead_and_done_jobs(world: World) {
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().keep_done(secs(100)))
        .await
        .unwrap();
    let large = format!("{} needle é", "x".repeat(2000));
    let ids = jobs
        .enqueue_batch([
            NewJob::new(&large).tenant("acme", 9),
            NewJob::new(b"\xff").unique("k", Repeat::Skip),
            NewJob::new(&large).serial("s", 1),
        ])
        .await
        .unwrap();

    let held = jobs.claim_batch("w", 2).await.unwrap();
    assert!(held[0].ack().await.unwrap() && held[1].fail(Some("no stock")).await.unwrap());
    assert_eq!(listed(&world, JobList::In(Phase::Dead)).await, [ids[1]]);

    let id = ids[1].to_string();
    for (text, expected) in [
        ("needle é", &[2, 0][..]),
        ("acme", &[]),
        ("stock", &[1]),
        (&id, &[1]),
        ("%", &[]),
        ("\0", &[]),
    ] {
        let found = world.inner().search_jobs(text.to_owned(), false).await.unwrap();
        let expected: Vec<_> = expected
            .iter()
            .map(|index| ("q".to_owned(), ids[*index]))
            .collect();
        assert_eq!((found.jobs, found.is_cut), (expected, false), "{text}");
    }
}

pub async fn ci_34_a_search_finds_idempotency_keys_and_the_errors_of_steps(world: World) {
    let jobs = world.queue("q");
    let retried = jobs.enqueue("x").await.unwrap();
    work(&jobs, async |job| {
        job.step("charge", async || Ok("receipt".to_owned())).await?;
        job.step("ship", async || Err::<(), _>(JobError::retry("no \"truck\" é")))
            .await?;
        Ok(())
    })
    .await;
    let keyed = jobs
        .enqueue(NewJob::new("x").idempotency_key("order-1002"))
        .await
        .unwrap();

    for (text, expected) in [
        ("order-1002", Some(keyed)),
        ("\"truck\" é", Some(retried)),
        ("receipt", None),
    ] {
        let found = world.inner().search_jobs(text.to_owned(), false).await.unwrap();
        let expected = Vec::from_iter(expected.map(|id| ("q".to_owned(), id)));
        assert_eq!(found.jobs, expected, "{text}");
    }
}

pub async fn ci_01_a_job_that_has_its_answer_counts_as_ready_without_a_worker(world: World) {
    let jobs = world.queue("q");
    let id = jobs.enqueue("x").await.unwrap();
    work(&jobs, async |job| {
        job.wait::<()>("go", secs(1000)).await.map(drop)
    })
    .await;
    assert!(jobs.signal(id, "go", &()).await.unwrap());
    for age in [0, 60] {
        world.advance(age).await;
        let queue = world.store().inspect().await.unwrap().queues.remove(0);
        assert_eq!(
            (queue.ready, queue.scheduled, queue.oldest_ready_s),
            (1, 0, Some(age))
        );
    }
}
