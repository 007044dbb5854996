//! CX-16 and CX-17: bulk operations in slices. CI-19: the counts of many queues.

use std::time::Duration;

use esker_coord_runtime::{
    Attempt, BulkOperation, JobError, JobList, JobState, NewJob, Queue, QueueOptions, Repeat, channels,
};

use crate::{
    World,
    world::{batch, claim, dead, delayed, events, expiring, job, name, options, secs},
};

const MIB: usize = 1 << 20;

const WAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Finishes an operation, and returns how much each slice has changed.
async fn slice_sizes(mut operation: BulkOperation) -> Vec<u64> {
    let mut sizes = Vec::new();
    while operation.next_slice().await.unwrap() {
        sizes.push(operation.changed() - sizes.iter().sum::<u64>());
    }
    sizes
}

async fn enqueue_dead(world: &World, queue: &Queue, jobs: Vec<NewJob>) -> Vec<i64> {
    let jobs = jobs.into_iter().map(|job| job.expires_in(secs(1)));
    let ids = queue.enqueue_batch(jobs).await.unwrap();
    world.advance(1).await;
    assert_eq!(queue.sweep_expired().await.unwrap(), ids.len() as u64);
    ids
}

async fn dead_ids(queue: &Queue) -> Vec<i64> {
    dead(queue).await.iter().map(|job| job.id).collect()
}

pub async fn cx_16_redrive_and_purge_take_only_jobs_that_were_dead_and_still_are(world: World) {
    let other = world.queue("other");
    let foreign = enqueue_dead(&world, &other, vec!["x".into()]).await;

    for action in ["redrive", "purge"] {
        let jobs = world.queue(action);
        let ids = jobs.enqueue_batch(batch(5)).await.unwrap();
        let mut claims = jobs.claim_batch("w", 5).await.unwrap();
        let late = [claims.remove(4), claims.remove(1)];
        for held in claims {
            assert!(held.fail(None).await.unwrap());
        }

        let mut operation = match action {
            "redrive" => jobs.redrive_in_slices().await.unwrap(),
            _ => jobs.purge_in_slices().await.unwrap(),
        };
        assert_eq!(operation.remaining(), Some(3));
        for held in late {
            assert!(held.fail(None).await.unwrap());
        }
        assert!(jobs.redrive(ids[2]).await.unwrap());

        assert_eq!(operation.finish().await.unwrap(), 2);
        assert_eq!((operation.remaining(), operation.blocked()), (Some(0), 0));
        assert_eq!(dead_ids(&jobs).await, [ids[1], ids[4]]);
        assert_eq!(job(&jobs, ids[2]).await.state, JobState::Pending);
        assert_eq!(jobs.get_job(ids[3]).await.unwrap().is_some(), action == "redrive");
    }
    assert_eq!(dead_ids(&other).await, foreign);
}

pub async fn cx_16_a_redrive_keeps_the_order_and_takes_no_job_twice(world: World) {
    let jobs = world.queue("q");
    let keyed = NewJob::new("x").serial("k", 1);
    let mut all = vec![NewJob::new("plain").priority(-1); 252];
    for place in [0, 249, 250, 251] {
        all[place] = keyed.clone();
    }
    let ids = enqueue_dead(&world, &jobs, all).await;

    let selected_at = world.now();
    let mut redrive = jobs.redrive_in_slices().await.unwrap();
    assert!(redrive.next_slice().await.unwrap());
    assert_eq!(redrive.remaining(), Some(2));
    assert!(claim(&jobs, "w").await.fail(None).await.unwrap());
    let newer = jobs.enqueue(keyed).await.unwrap();
    world.advance(5).await;

    assert_eq!(redrive.finish().await.unwrap(), 252);
    assert_eq!(dead_ids(&jobs).await, [ids[0]]);
    assert_eq!(job(&jobs, ids[251]).await.run_at, selected_at);
    assert!(
        world
            .inner()
            .delete_dead(crate::world::name("q"), ids[0])
            .await
            .unwrap()
    );
    for expected in [ids[249], ids[250], ids[251], newer] {
        let held = claim(&jobs, "w").await;
        assert_eq!(held.job().id, expected);
        assert!(held.ack().await.unwrap());
    }
}

pub async fn cx_16_a_redrive_counts_the_jobs_whose_unique_keys_are_taken(world: World) {
    let jobs = world.queue("q");
    let keyed = |key: &str| NewJob::new("x").unique(key, Repeat::Skip);
    let ids = enqueue_dead(&world, &jobs, vec![keyed("a"), keyed("b"), keyed("c")]).await;
    jobs.enqueue(keyed("b")).await.unwrap();

    let mut redrive = jobs.redrive_in_slices().await.unwrap();
    assert_eq!((redrive.finish().await.unwrap(), redrive.blocked()), (2, 1));
    assert_eq!(dead_ids(&jobs).await, [ids[1]]);
    assert_eq!(jobs.enqueue(keyed("c")).await.unwrap(), ids[2]);
}

pub async fn cx_16_the_blocked_jobs_of_all_slices_add_up(world: World) {
    let jobs = world.queue("q");
    let keyed = |position: usize| NewJob::new("x").unique(position.to_string(), Repeat::Skip);
    let blocked = [0, 2, 251];
    let mut all = vec![NewJob::new("x"); 252];
    for position in blocked {
        all[position] = keyed(position);
    }
    let ids = enqueue_dead(&world, &jobs, all).await;
    // This leaves a gap among the ids of the first slice.
    assert!(jobs.redrive(ids[1]).await.unwrap());

    let mut redrive = jobs.redrive_in_slices().await.unwrap();
    jobs.enqueue_batch(blocked.map(keyed)).await.unwrap();
    assert_eq!((redrive.finish().await.unwrap(), redrive.blocked()), (248, 3));
}

pub async fn cx_16_slices_wake_workers_and_take_each_job_once(world: World) {
    // The job qualifies for a sweep twice: it has expired, and so has the claim of its last attempt.
    let jobs = world.queue_with("q", options(1, 1));
    jobs.enqueue(expiring("x", 1)).await.unwrap();
    claim(&jobs, "w").await;
    world.advance(2).await;

    let mut taken = world.inner().listen(channels::taken(&name("q"))).await.unwrap();
    let mut sweep = jobs.sweep_in_slices().await.unwrap();
    assert_eq!(sweep.remaining(), Some(1));
    assert_eq!(sweep.finish().await.unwrap(), 1);
    assert!(taken.recv_timeout(WAKE_TIMEOUT).await.unwrap().is_some());

    let mut ready = world.inner().listen(channels::queue(&name("q"))).await.unwrap();
    jobs.redrive_in_slices().await.unwrap().finish().await.unwrap();
    assert!(ready.recv_timeout(WAKE_TIMEOUT).await.unwrap().is_some());
}

pub async fn cx_16_a_sweep_takes_only_jobs_that_were_due_and_still_are(world: World) {
    let kept_for = |seconds| QueueOptions {
        dead_letter_retention_s: Some(seconds),
        ..QueueOptions::default()
    };
    let mut retained = Vec::new();
    for seconds in [10, 10, 11] {
        let queue = world.queue_with("q", kept_for(seconds));
        retained.push(queue.enqueue("x").await.unwrap());
        assert!(claim(&queue, "w").await.fail(None).await.unwrap());
    }
    let mut claimed = Vec::new();
    for (visibility, attempts) in [(9, 1), (10, 1), (9, 2)] {
        let queue = world.queue_with("q", options(visibility, attempts));
        claimed.push(queue.enqueue("x").await.unwrap());
        claim(&queue, "w").await;
    }
    let jobs = world.queue_with("q", kept_for(1));
    let expiries = [10, 11, 10].map(|seconds| expiring("x", seconds));
    let expiries = jobs.enqueue_batch(expiries).await.unwrap();
    assert_eq!(claim(&jobs, "w").await.job().id, expiries[0]);
    world.queue("other").enqueue(expiring("x", 1)).await.unwrap();

    world.advance(10).await;
    let mut sweep = jobs.sweep_in_slices().await.unwrap();
    assert_eq!(sweep.remaining(), Some(5));
    assert!(jobs.redrive(retained[1]).await.unwrap());
    world.advance(1).await;

    assert_eq!(sweep.finish().await.unwrap(), 3);
    assert_eq!(
        dead_ids(&jobs).await,
        [retained[2], claimed[0], expiries[0], expiries[2]]
    );
    for id in [retained[1], claimed[1], claimed[2], expiries[1]] {
        assert_ne!(job(&jobs, id).await.state, JobState::Dead);
    }
    assert_eq!(
        job(&jobs, claimed[0]).await.last_error.unwrap(),
        "max attempts exceeded"
    );
    assert_eq!(job(&jobs, expiries[0]).await.last_error.unwrap(), "expired");

    // The others have become due in this very second.
    assert_eq!(slice_sizes(jobs.sweep_in_slices().await.unwrap()).await, [2]);
    assert!(jobs.get_job(retained[2]).await.unwrap().is_none());
}

pub async fn cx_16_a_sweep_leaves_a_job_whose_claim_is_valid_again_at_its_slice(world: World) {
    let jobs = world.queue_with("q", options(10, 1));
    let id = jobs.enqueue("x").await.unwrap();
    claim(&jobs, "dies").await;
    world.advance(11).await;
    let mut sweep = jobs.sweep_in_slices().await.unwrap();

    // The job dies, is redriven, and reaches the last second of its new claim.
    assert_eq!(jobs.sweep_expired().await.unwrap(), 1);
    assert!(jobs.redrive(id).await.unwrap());
    let held = claim(&jobs, "w").await;
    world.advance(10).await;

    assert_eq!((sweep.remaining(), sweep.finish().await.unwrap()), (Some(1), 0));
    assert!(held.ack().await.unwrap());
}

pub async fn cx_16_a_trim_keeps_later_events(world: World) {
    let stream = world.stream("s");
    let other = world.stream("t");
    let before_any = stream.trim_in_slices(9).await.unwrap();
    stream.publish_batch(["x"; 4]).await.unwrap();
    other.publish("x").await.unwrap();

    assert!(slice_sizes(before_any).await.is_empty());
    assert!(
        slice_sizes(stream.trim_in_slices(i64::MIN).await.unwrap())
            .await
            .is_empty()
    );
    assert_eq!(slice_sizes(stream.trim_in_slices(2).await.unwrap()).await, [2]);
    assert_eq!(events(&stream).await[0].offset, 3);

    let trim = stream.trim_in_slices(i64::MAX).await.unwrap();
    let later = stream.publish("x").await.unwrap();
    assert_eq!(slice_sizes(trim).await, [2]);
    assert_eq!(events(&stream).await[0].offset, later);
    assert_eq!(events(&other).await.len(), 1);
}

pub async fn cx_17_a_slice_of_jobs_is_bounded_in_number_and_bytes(world: World) {
    for (count, bytes, expected) in [(251, 1, [250, 1]), (3, 3 * MIB / 2, [2, 1])] {
        let jobs = world.queue(&count.to_string());
        let new = vec![expiring(vec![0_u8; bytes], 1); count];
        jobs.enqueue_batch(new.clone()).await.unwrap();
        world.advance(1).await;

        assert_eq!(slice_sizes(jobs.sweep_in_slices().await.unwrap()).await, expected);
        assert_eq!(slice_sizes(jobs.purge_in_slices().await.unwrap()).await, expected);
        enqueue_dead(&world, &jobs, new).await;
        assert_eq!(
            slice_sizes(jobs.redrive_in_slices().await.unwrap()).await,
            expected
        );
    }
}

pub async fn cx_17_steps_and_children_count_towards_a_slice(world: World) {
    let jobs = world.queue("large steps");
    let ids = jobs.enqueue_batch(batch(5)).await.unwrap();
    let value = "x".repeat(MIB - 100);
    for held in jobs.claim_batch("w", 5).await.unwrap() {
        assert!(jobs.signal(held.job().id, "large", &value).await.unwrap());
        assert!(held.fail(None).await.unwrap());
    }
    assert_eq!(slice_sizes(jobs.purge_in_slices().await.unwrap()).await, [4, 1]);
    assert!(jobs.steps(ids[0]).await.unwrap().is_empty());

    // Each job has one step. With the children, the first two have 5,000 rows.
    let jobs = world.queue("parents");
    let children = world.queue("children");
    let ids = jobs.enqueue_batch(batch(3)).await.unwrap();
    let handler = async |job: &Attempt| {
        if job.id == ids[1] {
            job.spawn("all", &children, batch(4998)).await?;
        } else {
            job.step("one", async || Ok(())).await?;
        }
        Err(JobError::fail("a bug"))
    };
    assert_eq!(jobs.work_ready(handler).await.unwrap().failed, 3);
    assert_eq!(slice_sizes(jobs.purge_in_slices().await.unwrap()).await, [2, 1]);
}

pub async fn cx_17_errors_and_the_results_of_children_count_towards_a_slice(world: World) {
    let large = "x".repeat(MIB - 100);

    let jobs = world.queue("large errors");
    jobs.enqueue_batch(vec![expiring("x", 1); 5]).await.unwrap();
    for held in jobs.claim_batch("w", 5).await.unwrap() {
        assert!(held.retry(Some(&large), Some(60)).await.unwrap());
    }
    world.advance(1).await;
    assert_eq!(slice_sizes(jobs.sweep_in_slices().await.unwrap()).await, [4, 1]);

    let jobs = world.queue("large last errors");
    jobs.enqueue_batch(batch(5)).await.unwrap();
    for held in jobs.claim_batch("w", 5).await.unwrap() {
        assert!(held.fail(Some(&large)).await.unwrap());
    }
    assert_eq!(slice_sizes(jobs.purge_in_slices().await.unwrap()).await, [4, 1]);

    let parents = world.queue("parents");
    let children = world.queue("children");
    parents.enqueue_batch(batch(5)).await.unwrap();
    let spawn_and_die = async |job: &Attempt| {
        job.spawn("one", &children, ["x"]).await?;
        Err(JobError::fail("a bug"))
    };
    parents.work_ready(spawn_and_die).await.unwrap();
    for child in children.claim_batch("w", 5).await.unwrap() {
        assert!(child.report(&large).await.unwrap() && child.ack().await.unwrap());
    }
    assert_eq!(
        slice_sizes(parents.purge_in_slices().await.unwrap()).await,
        [4, 1]
    );
}

pub async fn cx_17_a_slice_of_events_is_bounded_in_number_and_bytes(world: World) {
    let stream = world.stream("s");
    stream.publish_batch(vec!["x"; 5001]).await.unwrap();
    assert_eq!(
        slice_sizes(stream.trim_in_slices(i64::MAX).await.unwrap()).await,
        [5000, 1]
    );

    for bytes in [4 * MIB - 1, 1, 1, 4 * MIB + 1] {
        stream.publish(vec![0_u8; bytes]).await.unwrap();
    }
    assert_eq!(
        slice_sizes(stream.trim_in_slices(i64::MAX).await.unwrap()).await,
        [2, 1, 1]
    );
}

pub async fn ci_19_the_counts_of_all_queues_equal_their_scans(world: World) {
    let jobs = world.queue("b");
    enqueue_dead(&world, &jobs, vec!["x".into(); 3]).await;
    let keyed = [0, 0, 7, 8].map(|delay| delayed("x", delay).serial("k", 1));
    jobs.enqueue_batch(keyed).await.unwrap();
    claim(&jobs, "w").await;
    world.queue("a").enqueue_batch(batch(4)).await.unwrap();
    world.advance(7).await;

    let queues = ["b", "unknown", "a"].map(name);
    let mut expected = Vec::new();
    for queue in &queues {
        for list in JobList::ALL {
            expected.push(
                world
                    .inner()
                    .scan_jobs(queue.clone(), list)
                    .await
                    .unwrap()
                    .count(),
            );
        }
    }
    let counts = world.inner().count_jobs(queues.to_vec()).await.unwrap();
    assert_eq!(counts, expected);
    let numbers: Vec<u64> = counts.iter().map(|count| count.jobs).collect();
    assert_eq!(numbers, [2, 1, 1, 3, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0]);
}
