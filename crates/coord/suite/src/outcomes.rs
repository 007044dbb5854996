//! What remains of a job that has ended: its outcome (CJ-63), and a dead one's serial key (CJ-64).

use esker_coord_runtime::{
    DEFAULT_KEEP_DONE_S, Error, JobError, JobOutcome, NewJob, Repeat, SettingsChange, Task, Worker,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    World,
    combining::work,
    world::{claim, ids, name, secs},
};

/// Returns a text of this length, nothing for 0, and fails for 1.
#[derive(Serialize, Deserialize)]
struct RenderTask(usize);

impl Task for RenderTask {
    const QUEUE: &'static str = "q";
}

async fn render(world: &World, length: usize) -> i64 {
    let id = world
        .queue("q")
        .enqueue(RenderTask(length).job().unwrap())
        .await
        .unwrap();
    let worker = Worker::new(world.store()).task(async |RenderTask(length), _| match length {
        1 => Err(JobError::fail("too short")),
        _ => Ok((length > 0).then(|| "x".repeat(length))),
    });
    let report = worker.run_ready().await.unwrap();
    assert_eq!(report.acked, u64::from(length != 1));
    id
}

async fn is_stored(world: &World, id: i64) -> bool {
    world.inner().job_details(name("q"), id).await.unwrap().is_some()
}

pub async fn cj_63_a_result_is_kept_for_a_day_and_a_job_without_one_not_at_all(world: World) {
    let jobs = world.queue("q");
    let plain = render(&world, 0).await;
    let with_result = render(&world, 2).await;
    assert!(!is_stored(&world, plain).await);
    assert_eq!(jobs.outcome(plain).await.unwrap(), JobOutcome::Done(None));

    world.advance(DEFAULT_KEEP_DONE_S - 1).await;
    world.inner().prune(name("q")).await.unwrap();
    assert_eq!(
        jobs.outcome(with_result).await.unwrap(),
        JobOutcome::Done(Some(json!("xx")))
    );

    world.advance(1).await;
    world.inner().prune(name("q")).await.unwrap();
    assert!(!is_stored(&world, with_result).await);
    assert!(matches!(
        jobs.outcome(with_result).await,
        Err(Error::NoResult { .. })
    ));
}

pub async fn cj_63_a_result_that_cannot_be_kept_fails_only_the_question(world: World) {
    let id = render(&world, 1 << 20).await;
    let error = world.queue("q").outcome(id).await.unwrap_err();
    assert!(error.to_string().contains("larger than 1 MiB"), "{error}");
}

pub async fn cj_63_a_job_that_is_gone_without_success_never_counts_as_done(world: World) {
    let jobs = world.queue("q");
    let done = render(&world, 0).await;
    let dead = render(&world, 1).await;
    assert_eq!(
        jobs.outcome(dead).await.unwrap(),
        JobOutcome::Dead("too short".into())
    );
    jobs.purge_in_slices().await.unwrap().finish().await.unwrap();

    assert_eq!(jobs.outcome(done).await.unwrap(), JobOutcome::Done(None));

    let mut transaction = world.store().begin().await.unwrap();
    let uncommitted = transaction.enqueue("q", "x").await.unwrap();
    assert!(matches!(
        jobs.outcome(uncommitted).await,
        Err(Error::NoResult { .. })
    ));
    transaction.rollback().await.unwrap();

    let cancelled = jobs.enqueue("x").await.unwrap();
    jobs.cancel(cancelled).await.unwrap();
    let unique = || NewJob::new("x").unique("u", Repeat::Replace);
    let replaced = jobs.enqueue(unique()).await.unwrap();
    jobs.enqueue(unique()).await.unwrap();
    for id in [cancelled, replaced] {
        assert_eq!(jobs.outcome(id).await.unwrap(), JobOutcome::Cancelled);
    }

    let of_other_queue = world.queue("other").enqueue("x").await.unwrap();
    for id in [dead, of_other_queue, of_other_queue + 1_000_000, 0] {
        assert!(
            matches!(jobs.outcome(id).await, Err(Error::NoResult { .. })),
            "{id}"
        );
    }
}

pub async fn cj_64_a_failed_job_holds_its_serial_key_until_it_is_redriven_or_deleted(world: World) {
    let jobs = world.queue("q");
    let of_order = |payload| NewJob::new(payload).serial("order", 1);
    let all = jobs
        .enqueue_batch(["paid", "shipped"].map(of_order))
        .await
        .unwrap();
    let blocked = async || {
        let found = world.inner().blocked_keys().await.unwrap();
        found
            .into_iter()
            .map(|keys| (keys.queue, keys.count, keys.job, keys.key))
            .collect::<Vec<_>>()
    };

    for _ in 0..2 {
        let paid = jobs.claim_batch("w", 9).await.unwrap();
        assert_eq!(ids(&paid), all[..1]);
        paid[0].fail(None).await.unwrap();
        world.advance(10).await;
        assert!(jobs.claim_one("w").await.unwrap().is_none());
        assert_eq!(blocked().await, [("q".into(), 1, all[0], "order".into())]);
        assert_eq!(
            world.job_details("q", all[1]).await.facts.serial_holders.unwrap(),
            all[..1]
        );

        assert!(jobs.redrive(all[0]).await.unwrap());
        assert_eq!(blocked().await, []);
    }

    claim(&jobs, "w").await.fail(None).await.unwrap();
    assert!(world.inner().delete_dead(name("q"), all[0]).await.unwrap());
    assert_eq!(claim(&jobs, "w").await.job().id, all[1]);
}

pub async fn cj_64_no_other_dead_job_holds_anything(world: World) {
    let job = || NewJob::new("x");
    for (queue, first) in [("wide", job().serial("k", 2)), ("tenant", job().tenant("t", 1))] {
        let jobs = world.queue(queue);
        jobs.enqueue_batch(vec![first; 4]).await.unwrap();
        for _ in 0..4 {
            claim(&jobs, "w").await.fail(None).await.unwrap();
        }
    }

    let jobs = world.queue("expiring");
    jobs.enqueue(job().serial("k", 1).expires_in(secs(5)))
        .await
        .unwrap();
    let next = jobs.enqueue(job().serial("k", 1)).await.unwrap();
    world.advance(5).await;
    assert_eq!(jobs.sweep_expired().await.unwrap(), 1);
    assert_eq!(claim(&jobs, "w").await.job().id, next);
    assert_eq!(world.inner().blocked_keys().await.unwrap(), []);
}

pub async fn cj_63_a_result_of_exactly_1_mib_is_kept(world: World) {
    // The quotes count too.
    let longest = (1 << 20) - 2;
    let jobs = world.queue("q");
    let kept = jobs.outcome(render(&world, longest).await).await.unwrap();
    assert!(matches!(kept, JobOutcome::Done(Some(text)) if text.as_str().map(str::len) == Some(longest)));
    let too_long = jobs.outcome(render(&world, longest + 1).await).await;
    assert!(matches!(too_long, Err(Error::NoResult { .. })));
}

pub async fn cj_63_a_result_that_is_not_json_fails_only_the_question_also_with_a_journal(world: World) {
    let jobs = world.queue("q");
    for has_journal in [false, true] {
        jobs.keep_journal(has_journal).await.unwrap();
        let id = jobs.enqueue(RenderTask(0).job().unwrap()).await.unwrap();
        let worker = Worker::new(world.store()).task(async |_: RenderTask, _| Ok(f64::NAN));
        assert_eq!(worker.run_ready().await.unwrap().acked, 1);
        let error = jobs.outcome(id).await.unwrap_err();
        assert!(error.to_string().contains("is not JSON"), "{error}");
    }
}

pub async fn cj_63_a_finished_workflow_is_kept_for_a_day_or_for_the_queues_own_time(world: World) {
    let jobs = world.queue("q");
    for (keep_done, seconds) in [(None, 86_400), (Some(60), 60), (Some(100_000), 100_000)] {
        let change = SettingsChange::new().keep_done(keep_done.map(secs));
        jobs.configure(change).await.unwrap();
        let id = jobs.enqueue("x").await.unwrap();
        let report = work(&jobs, async |job| job.step("only", async || Ok(())).await).await;
        assert_eq!(report, (0, 1));

        world.advance(seconds - 1).await;
        world.inner().prune(name("q")).await.unwrap();
        assert!(is_stored(&world, id).await, "{seconds}");
        assert_eq!(jobs.outcome(id).await.unwrap(), JobOutcome::Done(None));

        world.advance(1).await;
        world.inner().prune(name("q")).await.unwrap();
        assert!(!is_stored(&world, id).await, "{seconds}");
    }
}

pub async fn cj_64_each_queue_counts_its_blocked_keys_until_a_purge_or_a_retention_frees_them(world: World) {
    let purged = world.queue("purged");
    let pruned = world.queue("pruned");
    let later = world.queue("later");
    pruned
        .configure(SettingsChange::new().keep_dead(secs(10)))
        .await
        .unwrap();

    let mut dead = Vec::new();
    let mut waiting = Vec::new();
    for (jobs, key) in [(&purged, "z"), (&purged, "a"), (&pruned, "m")] {
        // The job dies before its expiry, so it holds its key after that too.
        let job = NewJob::new("x").serial(key, 1);
        dead.push(jobs.enqueue(job.clone().expires_in(secs(1))).await.unwrap());
        assert!(claim(jobs, "w").await.fail(None).await.unwrap());
        waiting.push(later.enqueue(job).await.unwrap());
    }
    world.advance(11).await;
    let blocked = async || {
        let found = world.inner().blocked_keys().await.unwrap();
        let rows = found
            .into_iter()
            .map(|keys| (keys.queue, keys.count, keys.job, keys.key));
        rows.collect::<Vec<_>>()
    };
    assert_eq!(
        blocked().await,
        [
            ("pruned".into(), 1, dead[2], "m".into()),
            ("purged".into(), 2, dead[0], "z".into())
        ]
    );
    assert!(later.claim_one("w").await.unwrap().is_none());

    assert_eq!(purged.purge_dead().await.unwrap(), 2);
    assert_eq!(ids(&later.claim_batch("w", 9).await.unwrap()), waiting[..2]);
    world.inner().prune(name("pruned")).await.unwrap();
    assert_eq!(ids(&later.claim_batch("w", 9).await.unwrap()), waiting[2..]);
    assert_eq!(blocked().await, []);
}

pub async fn cj_64_a_dead_job_blocks_neither_another_limit_nor_the_keys_of_a_hook(world: World) {
    let jobs = world.queue("q");
    let hook = world.queue("hook.a");
    let with_limit = |limit| NewJob::new("x").serial("key", limit);
    jobs.enqueue(with_limit(1)).await.unwrap();
    assert!(claim(&jobs, "w").await.fail(None).await.unwrap());

    let wide = jobs.enqueue_batch(vec![with_limit(2); 2]).await.unwrap();
    assert_eq!(ids(&jobs.claim_batch("w", 9).await.unwrap()), wide);
    let apart = hook.enqueue(with_limit(1)).await.unwrap();
    assert_eq!(claim(&hook, "w").await.job().id, apart);
}
