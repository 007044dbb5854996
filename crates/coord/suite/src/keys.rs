//! CJ-12: unique and serial keys of jobs.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicUsize, Ordering},
};

use esker_coord_runtime::{
    Attempt, CancellationToken, Error, Firing, JobState, NewJob, Queue, Repeat, Start, WorkOptions,
};

use crate::{
    World,
    world::{NOW, claim, delayed, expiring, job, name, options, queue, secs},
};

fn unique(payload: &str, repeat: Repeat) -> NewJob {
    NewJob::new(payload).unique("key", repeat)
}

fn serial(payload: &str, limit: i64) -> NewJob {
    NewJob::new(payload).serial("key", limit)
}

async fn stored(queue: &Queue, id: i64) -> String {
    let payload = job(queue, id).await.payload;
    String::from_utf8(payload.as_bytes().to_vec()).unwrap()
}

/// The payloads of the jobs that can be claimed now.
async fn claimable(queue: &Queue) -> Vec<String> {
    let claimed = queue.claim_batch("w", 100).await.unwrap();
    let mut payloads = Vec::new();
    for handle in &claimed {
        payloads.push(stored(queue, handle.job().id).await);
    }
    payloads
}

pub async fn cj_12_a_job_is_skipped_while_another_with_its_key_waits(world: World) {
    let queue = world.queue("q");
    let first = queue.enqueue(unique("first", Repeat::Skip)).await.unwrap();
    let second = queue
        .enqueue_batch([
            unique("second", Repeat::Skip),
            NewJob::new("other").unique("another", Repeat::Skip),
            NewJob::new("third").unique("another", Repeat::Skip),
            NewJob::new("free"),
        ])
        .await
        .unwrap();
    assert_eq!(second[0], first);
    assert_eq!(second[1], second[2], "the batch meets its own jobs");
    // Another queue has keys of its own.
    let elsewhere = world.queue("Q").enqueue(unique("x", Repeat::Skip)).await.unwrap();
    assert!(!second.contains(&elsewhere));

    assert_eq!(claim(&queue, "w").await.job().id, first);
    let next = queue.enqueue(unique("next", Repeat::Skip)).await.unwrap();
    assert!(next != first, "the key is free again");
    assert_eq!(claimable(&queue).await, ["other", "free", "next"]);
}

pub async fn cj_12_a_job_is_skipped_until_the_other_is_done(world: World) {
    let queue = world.queue_with("q", options(10, 1));
    let enqueue = async |repeat| queue.enqueue(unique("x", repeat)).await.unwrap();
    let first = enqueue(Repeat::SkipUntilDone).await;
    let running = claim(&queue, "w").await;
    for repeat in [
        Repeat::Skip,
        Repeat::SkipUntilDone,
        Repeat::Replace,
        Repeat::Postpone,
    ] {
        assert_eq!(enqueue(repeat).await, first, "{repeat:?}");
    }
    assert_eq!(job(&queue, first).await.state, JobState::Processing);
    assert!(running.ack().await.unwrap());
    let second = enqueue(Repeat::SkipUntilDone).await;
    assert_ne!(second, first);
    assert!(claim(&queue, "w").await.fail(None).await.unwrap());
    assert!(enqueue(Repeat::Skip).await != second, "a dead job has no key");
    // It stays dead while the new job has the key.
    assert!(!queue.redrive(second).await.unwrap());
    assert_eq!(claimable(&queue).await.len(), 1);
}

pub async fn cj_12_a_job_replaces_or_postpones_the_other(world: World) {
    let queue = world.queue("q");
    let first = queue.enqueue(unique("first", Repeat::Skip)).await.unwrap();
    let second = queue.enqueue(unique("second", Repeat::Replace)).await.unwrap();
    assert!(second != first && queue.get_job(first).await.unwrap().is_none());
    let later = unique("third", Repeat::Postpone)
        .start(Start::After(5))
        .expires_in(secs(10));
    assert_eq!(queue.enqueue(later).await.unwrap(), second);
    let postponed = job(&queue, second).await;
    assert_eq!(
        (postponed.run_at, postponed.expires_at),
        (NOW + 5, Some(NOW + 15))
    );
    assert_eq!(stored(&queue, second).await, "second");
    assert_eq!(queue.next_ready_at().await.unwrap(), Some(NOW + 5));
    assert!(queue.claim_one("w").await.unwrap().is_none());
}

pub async fn cj_12_a_batch_replaces_its_own_jobs_in_order(world: World) {
    let queue = world.queue("q");
    let older = queue.enqueue(unique("older", Repeat::Skip)).await.unwrap();
    let batch = [
        unique("skipped", Repeat::Skip),
        unique("first", Repeat::Replace),
        NewJob::new("other key").unique("other", Repeat::Replace),
        unique("second", Repeat::Replace),
        NewJob::new("no key"),
        unique("skipped", Repeat::Skip),
        unique("third", Repeat::Replace),
        unique("last", Repeat::Replace),
    ];
    let ids = queue.enqueue_batch(batch).await.unwrap();

    assert_eq!((ids[0], ids[5]), (older, ids[3]));
    for replaced in [older, ids[1], ids[3], ids[6]] {
        assert!(queue.get_job(replaced).await.unwrap().is_none());
    }
    assert_eq!(queue.enqueue(unique("x", Repeat::Skip)).await.unwrap(), ids[7]);
    assert_eq!(claimable(&queue).await, ["other key", "no key", "last"]);
}

/// The job that stands must find everything that the transaction has written.
pub async fn cj_12_the_job_that_stands_runs_after_the_transaction_that_met_it(world: World) {
    let queue = world.queue("q");
    for commit in [false, true] {
        let standing = queue.enqueue(unique("x", Repeat::Skip)).await.unwrap();
        let mut transaction = world.store().begin().await.unwrap();
        let met = transaction.enqueue("q", unique("y", Repeat::Skip)).await.unwrap();
        assert_eq!(met, standing);
        if !world.writers_wait() {
            assert!(queue.claim_one("w").await.unwrap().is_none());
        }
        if commit {
            transaction.commit().await.unwrap();
        } else {
            transaction.rollback().await.unwrap();
        }
        let claimed = claim(&queue, "w").await;
        assert!(claimed.job().id == standing && claimed.ack().await.unwrap());
    }
}

pub async fn cj_12_a_transaction_meets_its_own_jobs(world: World) {
    let queue = world.queue("q");
    queue.enqueue(unique("x", Repeat::Skip)).await.unwrap();
    let mut transaction = world.store().begin().await.unwrap();
    let own = transaction
        .enqueue("q", unique("y", Repeat::Replace))
        .await
        .unwrap();
    let again = transaction.enqueue("q", unique("z", Repeat::Skip)).await.unwrap();
    assert_eq!(again, own);
    transaction.commit().await.unwrap();
    assert_eq!(claimable(&queue).await, ["y"]);
}

pub async fn cj_12_concurrent_enqueues_of_one_key_store_one_job(world: World) {
    let other = world.second().await;
    let callers = (0..16).map(|number| {
        let queue = if number % 2 == 0 {
            world.queue("q")
        } else {
            queue(&other, "q")
        };
        tokio::spawn(async move { queue.enqueue(unique("x", Repeat::Skip)).await.unwrap() })
    });
    let mut ids = Vec::new();
    for caller in callers.collect::<Vec<_>>() {
        ids.push(caller.await.unwrap());
    }
    ids.dedup();
    assert_eq!(ids.len(), 1);
    assert_eq!(claimable(&world.queue("q")).await.len(), 1);
}

pub async fn cj_12_jobs_with_a_serial_key_run_in_order(world: World) {
    let queue = world.queue("q");
    let jobs = [("a", 1), ("b", 2), ("c", 1), ("d", 2), ("e", 1), ("f", 2)];
    let jobs = jobs.map(|(payload, limit)| serial(payload, limit));
    queue.enqueue_batch(jobs).await.unwrap();
    // Another limit is another key.
    let running = queue.claim_batch("w", 100).await.unwrap();
    assert_eq!(running.len(), 3);
    assert!(claimable(&queue).await.is_empty());
    assert_eq!(queue.next_ready_at().await.unwrap(), Some(NOW + 301));
    for (ended, next) in [(0, "c"), (2, "f")] {
        assert!(running[ended].ack().await.unwrap());
        assert_eq!(claimable(&queue).await, [next]);
    }
    let inspection = world.store().inspect().await.unwrap();
    assert_eq!((inspection.queues[0].ready, inspection.queues[0].running), (1, 3));
}

pub async fn cj_12_a_failed_job_keeps_its_place_and_a_delayed_one_has_none(world: World) {
    let queue = world.queue("q");
    queue
        .enqueue(delayed("late", 100).serial("key", 1))
        .await
        .unwrap();
    queue.enqueue(serial("first", 1)).await.unwrap();
    queue.enqueue(serial("second", 1).priority(9)).await.unwrap();

    let first = claim(&queue, "w").await;
    assert_eq!(stored(&queue, first.job().id).await, "first");
    assert!(first.retry(None, Some(30)).await.unwrap());
    assert!(
        claimable(&queue).await.is_empty(),
        "it is tried again before others"
    );
    assert_eq!(queue.next_ready_at().await.unwrap(), Some(NOW + 30));

    world.advance(30).await;
    let again = claim(&queue, "w").await;

    // A job that is given back has not begun. One with an earlier start comes first.
    let earlier = serial("earlier", 1).start(Start::At(NOW - 5));
    queue.enqueue(earlier).await.unwrap();
    assert!(again.ack().await.unwrap());
    let earlier = claim(&queue, "w").await;
    queue
        .enqueue(serial("earliest", 1).start(Start::At(NOW - 9)))
        .await
        .unwrap();
    assert!(earlier.release().await.unwrap());

    for payload in ["earliest", "earlier", "second"] {
        let next = claim(&queue, "w").await;
        assert_eq!(stored(&queue, next.job().id).await, payload);
        assert!(next.ack().await.unwrap());
    }
    assert_eq!(queue.next_ready_at().await.unwrap(), Some(NOW + 100));
}

pub async fn cj_12_any_end_of_a_job_lets_the_next_one_go(world: World) {
    let queue = world.queue_with("q", options(10, 1));
    let enqueue = async |payload| queue.enqueue(serial(payload, 1)).await.unwrap();
    for payload in ["a", "b", "c", "d", "e", "f"] {
        enqueue(payload).await;
    }

    let next = async |payload| {
        let next = claim(&queue, "w").await;
        assert_eq!(stored(&queue, next.job().id).await, payload);
        next
    };

    // A dead job keeps its key until it is deleted (CJ-64).
    let purge = async || assert_eq!(queue.purge_in_slices().await.unwrap().finish().await.unwrap(), 1);
    assert!(next("a").await.fail(None).await.unwrap());
    purge().await;
    assert!(
        next("b").await.retry(None, None).await.unwrap(),
        "no attempt is left"
    );
    purge().await;
    let cancelled = next("c").await.job().id;
    assert!(queue.cancel(cancelled).await.unwrap());

    let lost = next("d").await;
    assert_eq!(queue.next_ready_at().await.unwrap(), Some(NOW + 11));
    world.advance(11).await;
    assert!(queue.claim_one("w").await.unwrap().is_none());
    purge().await;
    let after = next("e").await;
    assert!(!lost.ack().await.unwrap());

    let mut transaction = world.store().begin().await.unwrap();
    assert!(after.ack_in(&mut transaction).await.unwrap());
    transaction.commit().await.unwrap();
    assert!(next("f").await.ack().await.unwrap());

    // An expired job lets the next one go, too, and a redriven one comes back in order.
    queue
        .enqueue(expiring("expired", 0).serial("key", 1))
        .await
        .unwrap();
    enqueue("g").await;
    assert_eq!(queue.next_ready_at().await.unwrap(), Some(world.now()));
    let running = next("g").await;

    assert_eq!(queue.redrive_all().await.unwrap(), 1);
    assert!(queue.claim_one("w").await.unwrap().is_none());
    assert!(running.ack().await.unwrap());
    assert_eq!(claimable(&queue).await.len(), 1);
}

pub async fn cj_12_no_worker_exceeds_the_limit_of_a_key(world: World) {
    const JOBS: usize = 60;
    let other = world.second().await;
    for number in 0..JOBS {
        let (key, limit) = [("one", 1), ("two", 2)][number % 2];
        let job = NewJob::new(number.to_string()).serial(key, limit);
        world.queue("q").enqueue(job).await.unwrap();
    }

    let running: Arc<[AtomicUsize; 2]> = Arc::default();
    let seen: Arc<Mutex<Vec<usize>>> = Arc::default();
    let stop = CancellationToken::new();
    let workers = [world.queue("q"), queue(&other, "q")].map(|queue| {
        let running = running.clone();
        let seen = seen.clone();
        let stop = stop.clone();
        let options = WorkOptions {
            concurrency: 8,
            ..WorkOptions::default()
        };
        let done = stop.clone();

        let handler = async move |job: &Attempt| {
            let number: usize = job.payload_as()?;
            let at_once = running[number % 2].fetch_add(1, Ordering::SeqCst) + 1;
            assert!(at_once <= 1 + number % 2, "{at_once} with the key of {number}");
            tokio::task::yield_now().await;
            running[number % 2].fetch_sub(1, Ordering::SeqCst);
            let mut seen = seen.lock().unwrap();
            seen.push(number);
            if seen.len() == JOBS {
                done.cancel();
            }
            Ok(())
        };
        tokio::spawn(async move { queue.work(options, handler, stop).await })
    });

    for worker in workers {
        worker.await.unwrap().unwrap();
    }
    let seen = seen.lock().unwrap();
    let of_one: Vec<usize> = seen.iter().copied().filter(|number| number % 2 == 0).collect();
    assert!(of_one.is_sorted(), "{of_one:?}");
    assert_eq!(seen.len(), JOBS);
}

pub async fn cj_12_jobs_of_a_schedule_have_its_keys(world: World) {
    let queue = world.queue("q");
    let job = unique("report", Repeat::SkipUntilDone).serial("reports", 1);
    queue.schedule("hourly", "@every 1h", job).await.unwrap();
    world.advance(3 * 3600).await;
    let lock = world.store().try_lock("l", "runner", 60).await.unwrap().unwrap();
    let fired = world.inner().fire_schedules(name("l"), lock.fence()).await;
    assert!(matches!(fired, Ok(Firing::Fired { jobs: 3, .. })), "{fired:?}");
    assert_eq!(claimable(&queue).await, ["report"], "the others were skipped");
}

pub async fn cj_12_keys_that_cannot_work_are_refused(world: World) {
    let queue = world.queue("q");
    for key in ["", " ", "a\nb", &"x".repeat(2049)] {
        for job in [
            NewJob::new("x").unique(key, Repeat::Skip),
            NewJob::new("x").serial(key, 1),
        ] {
            let refused = queue.enqueue(job).await;
            assert!(matches!(refused, Err(Error::InvalidName { .. })), "{refused:?}");
        }
    }
    let refused = queue.enqueue(serial("x", 0)).await;
    let option = "serial_limit";
    assert!(matches!(refused, Err(Error::InvalidOption { option: found, .. }) if found == option));
    assert_eq!(world.store().inspect().await.unwrap().queues.len(), 0);
}

pub async fn cj_12_a_hot_key_keeps_its_priority_among_many_new_keys(world: World) {
    let jobs = world.queue("q");
    let others = (0..1000).map(|key| NewJob::new("x").serial(key.to_string(), 1));
    jobs.enqueue_batch(others).await.unwrap();
    let hot = vec![NewJob::new("y").serial("hot", 1).priority(1); 3];
    for id in jobs.enqueue_batch(hot).await.unwrap() {
        let claimed = jobs.claim_one("w").await.unwrap().unwrap();
        assert_eq!(claimed.job().id, id);
        assert!(claimed.ack().await.unwrap());
    }
}
