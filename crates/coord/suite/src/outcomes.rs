//! What remains of a job that has ended: its outcome (CJ-63), and a dead one's serial key (CJ-64).

use esker_coord_runtime::{DEFAULT_KEEP_DONE_S, Error, JobError, JobOutcome, NewJob, Repeat, Task, Worker};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    World,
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
