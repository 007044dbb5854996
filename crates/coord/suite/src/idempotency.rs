//! CJ-32 to CJ-35: idempotency keys.

pub mod cost;

use std::{collections::BTreeSet, time::Duration};

use esker_coord_runtime::{
    Attempt, JobDetails, MIN_KEY_CHECK_INTERVAL_S, NewJob, ObjectKind, Queue, Repeat, Start,
};
use tokio::task::JoinSet;

use crate::{
    World,
    world::{claim, ids, job, name, queue, secs},
};

const TTL_S: i64 = 10;

fn keyed(key: &str) -> NewJob {
    NewJob::new(key)
        .idempotency_key(key)
        .keep_idempotency_key(secs(TTL_S))
}

async fn enqueue(queue: &Queue, key: &str) -> i64 {
    queue.enqueue(keyed(key)).await.unwrap()
}

async fn finish(queue: &Queue) {
    assert!(claim(queue, "w").await.ack().await.unwrap());
}

/// Moves the clock and sweeps once. Returns whether the sweep has filled its slice.
async fn sweep_after(world: &World, seconds: i64) -> bool {
    world.advance(seconds).await;
    world.inner().prune(name("q")).await.unwrap().at == world.now()
}

/// The ids that 50 concurrent requests get.
async fn request_at_once(queues: &[Queue]) -> BTreeSet<i64> {
    let mut requests = JoinSet::new();
    for queue in queues.iter().cycle().take(50) {
        let queue = queue.clone();
        requests.spawn(async move { enqueue(&queue, "key").await });
    }
    requests.join_all().await.into_iter().collect()
}

pub async fn cj_32_concurrent_requests_before_during_and_after_a_job_run_it_once(world: World) {
    let queues = [world.queue("q"), queue(&world.second().await, "q")];

    // In the second round, the requests compete for an expired key.
    for _round in 0..2 {
        let before = request_at_once(&queues).await;
        let running = claim(&queues[0], "w").await;
        assert_eq!(before, BTreeSet::from([running.job().id]));
        assert_eq!(request_at_once(&queues).await, before);

        let (at_the_end, acked) = tokio::join!(request_at_once(&queues), running.ack());
        assert!(acked.unwrap());
        assert_eq!(at_the_end, before);
        assert_eq!(request_at_once(&queues).await, before);
        assert!(queues[0].claim_one("w").await.unwrap().is_none());
        world.advance(TTL_S).await;
    }
}

pub async fn cj_32_an_idempotency_key_that_cannot_work_is_refused(world: World) {
    let queue = world.queue("q");
    for (wrong, reason) in [
        (keyed(" "), "blank"),
        (keyed(&"x".repeat(2049)), "2048"),
        (keyed("key").keep_idempotency_key(secs(0)), "positive"),
        (keyed("key").unique("other", Repeat::Skip), "both"),
    ] {
        let error = queue.enqueue(wrong).await.unwrap_err().to_string();
        assert!(error.replace(',', "").contains(reason), "{error}");
    }
    assert!(queue.schedule("s", "@every 1h", keyed("key")).await.is_err());
    assert!(queue.claim_one("w").await.unwrap().is_none());

    let parents = world.queue("parents");
    parents.enqueue("x").await.unwrap();
    let spawn = async |job: &Attempt| job.spawn("all", &queue, [NewJob::new("x"), keyed("key")]).await;
    assert_eq!(parents.work_ready(spawn).await.unwrap().failed, 1);

    let longest = "x".repeat(2048);
    assert_eq!(enqueue(&queue, &longest).await, enqueue(&queue, &longest).await);
}

pub async fn cj_33_a_key_is_remembered_for_its_time_after_the_job_is_done(world: World) {
    let queue = world.queue("q");
    let by_default = NewJob::new("x").idempotency_key("key");
    for (new_job, ttl_s) in [(keyed("key"), TTL_S), (by_default, 86_400)] {
        let first = queue.enqueue(new_job).await.unwrap();
        sweep_after(&world, 1_000_000).await;
        sweep_after(&world, 1_000_000).await;
        finish(&queue).await;

        sweep_after(&world, ttl_s - 1).await;
        assert_eq!(enqueue(&queue, "key").await, first);
        world.advance(1).await;
    }

    let forever = queue
        .enqueue(keyed("key").keep_idempotency_key(Duration::MAX))
        .await
        .unwrap();
    finish(&queue).await;
    sweep_after(&world, 1 << 40).await;
    assert_eq!(enqueue(&queue, "key").await, forever);
}

pub async fn cj_33_a_done_job_starts_the_time_of_only_its_own_key(world: World) {
    let queue = world.queue("q");
    let other = world.queue("other");
    enqueue(&queue, "key").await;
    let live = [enqueue(&queue, "second").await, enqueue(&other, "key").await];

    finish(&queue).await;
    world.advance(TTL_S).await;
    assert_eq!(
        [enqueue(&queue, "second").await, enqueue(&other, "key").await],
        live
    );
}

pub async fn cj_33_a_dead_job_keeps_its_key_for_a_redrive(world: World) {
    let queue = world.queue("q");
    let first = enqueue(&queue, "key").await;
    assert!(claim(&queue, "w").await.fail(None).await.unwrap());
    sweep_after(&world, MIN_KEY_CHECK_INTERVAL_S).await;
    sweep_after(&world, MIN_KEY_CHECK_INTERVAL_S).await;
    assert_eq!(enqueue(&queue, "key").await, first);

    assert!(queue.redrive(first).await.unwrap());
    finish(&queue).await;
    world.advance(TTL_S - 1).await;
    assert_eq!(enqueue(&queue, "key").await, first);
    world.advance(1).await;
    assert_ne!(enqueue(&queue, "key").await, first);
}

pub async fn cj_33_the_time_of_a_deleted_job_starts_at_a_sweep(world: World) {
    let queue = world.queue("q");
    let purged = enqueue(&queue, "purged").await;
    let cancelled = enqueue(&queue, "cancelled").await;
    assert!(claim(&queue, "w").await.fail(None).await.unwrap());
    assert_eq!(queue.purge_dead().await.unwrap(), 1);
    assert!(queue.cancel(cancelled).await.unwrap());

    sweep_after(&world, MIN_KEY_CHECK_INTERVAL_S).await;
    sweep_after(&world, TTL_S - 1).await;
    assert_eq!(enqueue(&queue, "purged").await, purged);
    assert_eq!(enqueue(&queue, "cancelled").await, cancelled);
    world.advance(1).await;
    assert_ne!(enqueue(&queue, "purged").await, purged);
    assert_ne!(enqueue(&queue, "cancelled").await, cancelled);
}

pub async fn cj_33_a_key_is_checked_once_in_its_time_but_at_most_once_an_hour(world: World) {
    let queue = world.queue("q");
    let other = world.queue("other");
    let unswept = enqueue(&other, "key").await;
    assert!(other.cancel(unswept).await.unwrap());

    for (ttl_s, interval_s) in [(TTL_S, 3600), (5000, 5000)] {
        // The job is gone at its first check, or else at its second.
        for checks_alive in [0, 1] {
            let id = queue
                .enqueue(keyed("key").keep_idempotency_key(secs(ttl_s)))
                .await
                .unwrap();
            for _ in 0..checks_alive {
                sweep_after(&world, interval_s).await;
            }
            assert!(queue.cancel(id).await.unwrap());

            // If the first of these sweeps checked the key, its time would end a second early.
            sweep_after(&world, interval_s - 1).await;
            sweep_after(&world, 1).await;
            for (seconds, expected) in [(ttl_s - 1, Some(id)), (1, None)] {
                world.advance(seconds).await;
                assert_eq!(queue.find_by_idempotency_key("key").await.unwrap(), expected);
            }
        }
    }
    assert_eq!(enqueue(&other, "key").await, unswept);
}

pub async fn cj_33_keys_are_swept_in_slices(world: World) {
    let queue = world.queue("q");
    let jobs = (0..2000).map(|key| keyed(&key.to_string()).expires_in(secs(1)));
    queue.enqueue_batch(jobs).await.unwrap();
    world.advance(1).await;
    queue.sweep_expired().await.unwrap();
    queue.purge_dead().await.unwrap();

    // The first round finds that the jobs are gone, and the second deletes their keys.
    for seconds in [MIN_KEY_CHECK_INTERVAL_S, TTL_S] {
        assert!(sweep_after(&world, seconds).await);
        assert!(sweep_after(&world, 0).await);
        assert!(!sweep_after(&world, 0).await);
    }
    assert!(!sweep_after(&world, 1_000_000).await);
}

pub async fn cj_34_a_batch_skips_stored_keys_and_its_own_repeats(world: World) {
    let queue = world.queue("q");
    let stored = enqueue(&queue, "stored").await;
    assert_ne!(enqueue(&world.queue("other"), "stored").await, stored);

    let batch = [
        keyed("z"),
        keyed("stored"),
        NewJob::new("unique").unique("z", Repeat::Skip),
        NewJob::new("repeat").idempotency_key("z").priority(9),
        keyed("a").tenant("tenant", 1).serial("serial", 1),
        keyed("stored"),
        NewJob::new("plain"),
    ];
    let found = queue.enqueue_batch(batch).await.unwrap();
    for (id, payload) in found
        .iter()
        .zip(["z", "stored", "unique", "z", "a", "stored", "plain"])
    {
        assert_eq!(job(&queue, *id).await.payload.as_bytes(), payload.as_bytes());
    }

    assert_eq!(enqueue(&queue, "a").await, found[4]);
    let claimed = queue.claim_batch("w", 100).await.unwrap();
    assert_eq!(ids(&claimed), [stored, found[0], found[2], found[4], found[6]]);
}

pub async fn cj_34_a_job_behind_a_repeat_in_its_batch_keeps_its_options(world: World) {
    let queue = world.queue("q");
    enqueue(&queue, "stored").await;

    for (key, start) in [
        ("delayed", Start::After(7)),
        ("dated", Start::At(world.now() + 7)),
    ] {
        let with_options = keyed(key)
            .start(start)
            .priority(2)
            .expires_in(secs(3))
            .max_attempts(4)
            .serial("serial", 5);
        let found = queue
            .enqueue_batch([keyed("stored"), with_options])
            .await
            .unwrap();

        let JobDetails { job, facts, .. } = world.job_details("q", found[1]).await;
        assert_eq!(
            (job.run_at, job.expires_at),
            (world.now() + 7, Some(world.now() + 10))
        );
        assert_eq!((job.priority, job.options.max_attempts), (2, 4));
        assert_eq!(
            (job.serial_key.as_deref(), facts.serial_limit),
            (Some("serial"), Some(5))
        );
        assert_eq!(facts.options.unwrap().idempotency(), Some((key, TTL_S)));
    }

    let unique = |repeat| NewJob::new("x").unique("unique", repeat);
    let replaced = queue.enqueue(unique(Repeat::Skip)).await.unwrap();
    let found = queue
        .enqueue_batch([keyed("stored"), unique(Repeat::Replace)])
        .await
        .unwrap();
    assert!(found[1] > replaced && queue.get_job(replaced).await.unwrap().is_none());
}

pub async fn cj_34_a_key_commits_and_rolls_back_with_its_transaction(world: World) {
    let queue = world.queue("q");
    for (key, commits) in [("committed", true), ("rolled back", false)] {
        let mut transaction = world.store().begin().await.unwrap();
        let first = transaction.enqueue("q", keyed(key).priority(1)).await.unwrap();
        assert_eq!(transaction.enqueue("q", keyed(key)).await.unwrap(), first);

        let end = async move {
            if commits {
                transaction.commit().await.unwrap();
            } else {
                transaction.rollback().await.unwrap();
            }
        };
        let (repeat, ()) = tokio::join!(enqueue(&queue, key), end);
        assert_eq!(job(&queue, repeat).await.priority, i64::from(commits));
    }
}

pub async fn cj_35_keys_are_among_the_rows_of_their_queue(world: World) {
    let Some(tables) = world.inner().tables() else {
        return;
    };
    let queue = world.queue("q");
    let done = enqueue(&queue, "done").await;
    let pending = enqueue(&queue, "pending").await;
    finish(&queue).await;

    let mut copy = Vec::new();
    for &table in ObjectKind::Queue.tables() {
        let rows = tables.read(table, "q".to_owned(), table.cursor(None));
        copy.push((table, rows.await.unwrap()));
    }
    tables.clear(ObjectKind::Queue, "q".to_owned()).await.unwrap();
    assert_ne!(enqueue(&queue, "done").await, done);
    tables.clear(ObjectKind::Queue, "q".to_owned()).await.unwrap();
    for (table, rows) in copy {
        tables.write(table, "q".to_owned(), rows).await.unwrap();
    }

    assert_eq!(enqueue(&queue, "done").await, done);
    world.advance(TTL_S).await;
    assert_ne!(enqueue(&queue, "done").await, done);
    assert_eq!(enqueue(&queue, "pending").await, pending);

    finish(&queue).await;
    for (seconds, expected) in [(TTL_S - 1, Some(pending)), (1, None)] {
        world.advance(seconds).await;
        assert_eq!(queue.find_by_idempotency_key("pending").await.unwrap(), expected);
    }
}
