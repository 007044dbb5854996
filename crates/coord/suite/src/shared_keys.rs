//! CJ-65, CJ-66 and CQ-28: serial keys and tenants that span queues.

use std::sync::Mutex;

use esker_coord_runtime::{
    Attempt, Error, JobError, JobHandle, NewJob, Queue, QueuePoll, SettingsChange, channels, job_reasons,
    stored_outcome,
};

use crate::{
    World,
    combining::work,
    world::{claim, ids, job, name, secs},
};

fn in_order() -> NewJob {
    NewJob::new("x").serial("user 7", 1)
}

fn of_tenant(limit: i64) -> NewJob {
    NewJob::new("x").tenant("acme", limit)
}

async fn claim_all(jobs: &Queue) -> Vec<JobHandle> {
    jobs.claim_batch("w", 1000).await.unwrap()
}

pub async fn cj_65_a_serial_key_orders_the_jobs_of_all_queues(world: World) {
    let (create, delete) = (world.queue("create"), world.queue("delete"));
    let first = create.enqueue(in_order()).await.unwrap();
    let second = delete.enqueue(in_order()).await.unwrap();
    let third = create.enqueue(in_order()).await.unwrap();
    assert!(claim_all(&delete).await.is_empty());

    // It keeps the key through a back-off.
    assert!(claim(&create, "w").await.retry(None, Some(5)).await.unwrap());
    assert!(claim_all(&delete).await.is_empty());
    assert_eq!(
        world.job_details("delete", second).await.facts.serial_holders,
        Some(vec![first])
    );
    world.advance(5).await;
    assert!(claim(&create, "w").await.ack().await.unwrap());

    assert!(claim_all(&create).await.is_empty());
    assert!(delete.cancel(second).await.unwrap());
    assert_eq!(ids(&claim_all(&create).await), [third]);
}

pub async fn cj_12_a_job_that_loses_its_turn_in_a_fair_queue_keeps_its_serial_key(world: World) {
    let (jobs, other) = (world.queue("q"), world.queue("other"));
    jobs.configure(SettingsChange::new().fair(true)).await.unwrap();
    let both = in_order().tenant("acme", 1);
    let ids = jobs.enqueue_batch([both.clone(), both]).await.unwrap();

    // Each turn moves the start of the first job behind that of the second.
    world.advance(10).await;
    assert!(claim(&jobs, "w").await.release().await.unwrap());
    world.advance(10).await;
    let held = claim(&jobs, "w").await;
    assert!(held.job().id == ids[0] && held.release().await.unwrap());

    other.enqueue(of_tenant(1)).await.unwrap();
    assert!(
        world
            .inner()
            .take_places(name("other"), ids.clone())
            .await
            .unwrap()
    );
    assert!(claim_all(&jobs).await.is_empty());
    assert!(claim(&other, "w").await.ack().await.unwrap());
    assert_eq!(claim(&jobs, "w").await.job().id, ids[0]);
}

pub async fn cj_65_a_tenant_has_one_limit_for_all_queues(world: World) {
    let queues = ["csv", "pdf", "xml"].map(|queue| world.queue(queue));
    let mut all = Vec::new();
    for queue in queues.iter().chain(&queues) {
        all.push(queue.enqueue(of_tenant(2)).await.unwrap());
    }

    let mut running = Vec::new();
    for started in 2..=6 {
        for queue in queues.iter().rev() {
            running.extend(claim_all(queue).await);
        }
        running.sort_by_key(|held| held.job().id);
        assert_eq!(ids(&running), all[started - 2..started]);
        assert!(running.remove(0).ack().await.unwrap());
    }
}

pub async fn cj_65_each_outbox_and_hook_has_keys_of_its_own(world: World) {
    let outbox = |name| world.store().outbox(name).unwrap().queue().clone();
    let queues = [
        world.queue("q"),
        outbox("a"),
        outbox("b"),
        world.queue("hook.a"),
        world.queue("hook.b"),
    ];
    for queue in &queues {
        let both = in_order().tenant("acme", 1);
        queue
            .enqueue_batch([both.clone(), both, of_tenant(1)])
            .await
            .unwrap();
    }
    for queue in queues.iter().rev() {
        assert_eq!(claim_all(queue).await.len(), 1, "{}", queue.name());
    }
}

pub async fn cj_65_a_freed_place_wakes_the_queue_of_the_next_job(world: World) {
    let (first, next) = (world.queue("first"), world.queue("next"));
    let other = world.second().await;
    for new in [in_order(), of_tenant(1)] {
        first.enqueue(new.clone()).await.unwrap();
        let id = next.enqueue(new).await.unwrap();
        let held = claim(&first, "w").await;

        let mut wakes = world
            .inner_of(&other)
            .listen(channels::queue(&name("next")))
            .await
            .unwrap();
        assert!(held.ack().await.unwrap());
        wakes.recv().await.unwrap();
        let held = claim(&next, "w").await;
        assert!(held.job().id == id && held.ack().await.unwrap());
    }
}

pub async fn cj_64_a_dead_job_blocks_its_key_in_other_queues_until_it_is_deleted(world: World) {
    let (create, delete) = (world.queue("create"), world.queue("delete"));
    let dead = create.enqueue(in_order()).await.unwrap();
    let next = delete.enqueue(in_order()).await.unwrap();
    assert!(!create.delete_dead(dead).await.unwrap());
    assert!(claim(&create, "w").await.fail(None).await.unwrap());
    assert!(claim_all(&delete).await.is_empty());

    let details = world.job_details("delete", next).await;
    let reasons = job_reasons(&delete, &details, &[], &[]).await.unwrap();
    let expected = format!(
        "The serial key \"user 7\" is blocked until you redrive or delete `create`'s dead job {dead}."
    );
    assert_eq!(reasons[0].sentence(), expected);

    assert!(!delete.delete_dead(dead).await.unwrap());
    assert!(create.delete_dead(dead).await.unwrap());
    assert_eq!(ids(&claim_all(&delete).await), [next]);
}

pub async fn cq_28_a_queue_takes_only_the_places_that_others_have_not_claimed(world: World) {
    let (exports, mails) = (world.queue("exports"), world.queue("mails"));
    let holders = exports.enqueue_batch(vec![of_tenant(2); 3]).await.unwrap();
    let later = mails.enqueue(of_tenant(2).delay(secs(9))).await.unwrap();
    let engine = world.inner();
    let poll = async || engine.poll_queues(vec![name("mails")]).await.unwrap()[0];
    assert!(matches!(poll().await, QueuePoll::Idle(Some(time)) if time.at == world.now() + 9));
    assert!(engine.unused_places(name("mails")).await.unwrap().is_empty());
    assert!(!engine.take_places(name("mails"), holders.clone()).await.unwrap());

    world.advance(9).await;
    let running = claim(&exports, "w").await;
    assert_eq!(poll().await, QueuePoll::BehindTenant(None));
    mails.pause().await.unwrap();
    assert_eq!(poll().await, QueuePoll::Idle(None));
    mails.resume().await.unwrap();
    assert_eq!(engine.unused_places(name("mails")).await.unwrap(), [holders[1]]);
    assert!(engine.unused_places(name("exports")).await.unwrap().is_empty());

    assert!(
        !engine
            .take_places(name("mails"), vec![running.job().id])
            .await
            .unwrap()
    );
    assert!(engine.take_places(name("mails"), holders.clone()).await.unwrap());
    // The place stays with its taker when the tenant changes.
    exports.enqueue(of_tenant(2)).await.unwrap();
    assert!(claim_all(&exports).await.is_empty());
    let taker = claim(&mails, "w").await;
    assert!(taker.job().id == later && taker.ack().await.unwrap());
    assert_eq!(ids(&claim_all(&exports).await), [holders[1]]);
}

pub async fn cp_05_a_job_cannot_spawn_under_the_serial_key_of_an_ancestor(world: World) {
    let (parents, children, grandchildren) = (world.queue("a"), world.queue("b"), world.queue("c"));
    let outbox = world.store().outbox("out").unwrap();
    parents.enqueue(in_order()).await.unwrap();
    let parent = async |job: &Attempt| {
        job.spawn("apart", outbox.queue(), [in_order()]).await?;
        job.spawn("parts", &children, [NewJob::new("x").serial("other", 1)])
            .await?;
        job.join("parts").await.map(drop)
    };
    assert_eq!(work(&parents, parent).await, (1, 0));

    let child = async |job: &Attempt| {
        job.spawn("parts", &grandchildren, [NewJob::new("x"), in_order()])
            .await
    };
    assert_eq!(children.work_ready(child).await.unwrap().failed, 1);
    let error = crate::world::dead(&children).await.remove(0).last_error.unwrap();
    assert!(
        error.contains("the serial key \"user 7\" of its parent or another ancestor"),
        "{error}"
    );
    assert!(claim_all(&grandchildren).await.is_empty());
}

pub async fn cj_66_waiting_for_a_job_behind_ones_own_place_fails(world: World) {
    let (waiters, awaited) = (world.queue("waiters"), world.queue("awaited"));
    for (new, has_journal, place) in [
        (in_order(), false, "the serial key \"user 7\""),
        (in_order(), true, "the serial key \"user 7\""),
        (of_tenant(1), false, "the only place of the tenant \"acme\""),
    ] {
        awaited.keep_journal(has_journal).await.unwrap();
        waiters.enqueue(new.clone()).await.unwrap();
        let id = awaited.enqueue(new).await.unwrap();
        let seen = Mutex::new(None);
        let handler = async |_: &Attempt| {
            let outcome = awaited.outcome(id).await;
            *seen.lock().unwrap() = outcome.err();
            Ok::<_, JobError>(())
        };
        assert_eq!(work(&waiters, handler).await, (0, 1));

        let error = seen.into_inner().unwrap().unwrap();
        assert!(
            matches!(error, Error::NoResult { .. }) && error.to_string().contains(place),
            "{error}"
        );
        assert_eq!(job(&awaited, id).await.attempts, 0);
        assert!(claim(&awaited, "w").await.ack().await.unwrap());
    }
}

pub async fn cj_66_waiting_for_a_job_behind_an_ancestor_fails(world: World) {
    let (parents, children, awaited) = (world.queue("a"), world.queue("b"), world.queue("c"));
    parents.enqueue(in_order()).await.unwrap();
    let id = awaited.enqueue(in_order()).await.unwrap();
    let parent = async |job: &Attempt| {
        job.spawn("parts", &children, ["x"]).await?;
        job.join("parts").await.map(drop)
    };
    assert_eq!(work(&parents, parent).await, (1, 0));

    let child = async |_: &Attempt| {
        assert!(matches!(awaited.outcome(id).await, Err(Error::NoResult { .. })));
        Ok(())
    };
    assert_eq!(work(&children, child).await, (0, 1));
}

pub async fn cq_28_each_tenant_and_limit_has_its_own_unused_places(world: World) {
    let exports = world.queue("exports");
    let mails = world.queue("mails");
    let of = |tenant, limit| NewJob::new("x").tenant(tenant, limit);
    // A hook's tenants are others, and nobody in `mails` waits for the last holder.
    let of_hook = world.queue("hook.a").enqueue(of("c", 1)).await.unwrap();
    let holders = [
        of("a", 1),
        of("b", 1),
        of("b", 2),
        of("b", 2),
        of("c", 1),
        of("d", 1),
    ];
    let holders = exports.enqueue_batch(holders).await.unwrap();
    let waiting = [
        of("a", 1).delay(secs(9)),
        of("b", 1),
        of("b", 2),
        of("c", 1),
        of("c", 1),
    ];
    let waiting = mails.enqueue_batch(waiting).await.unwrap();

    let engine = world.inner();
    let mut unused = engine.unused_places(name("mails")).await.unwrap();
    unused.sort_unstable();
    assert_eq!(unused, holders[1..5]);

    let useless = vec![of_hook, holders[0], holders[5]];
    assert!(!engine.take_places(name("mails"), useless).await.unwrap());
    let two = vec![holders[3], holders[4]];
    assert!(engine.take_places(name("mails"), two).await.unwrap());

    let mut takers = ids(&claim_all(&mails).await);
    takers.sort_unstable();
    assert_eq!(takers, waiting[2..4]);
    assert_eq!(
        ids(&claim_all(&exports).await),
        [0, 1, 2, 5].map(|index: usize| holders[index])
    );
}

pub async fn cj_66_only_the_sole_holder_of_a_place_cannot_wait_for_the_job_behind_it(world: World) {
    let waiters = world.queue("waiters");
    let awaited = world.queue("awaited");
    let queue = name("waiters");
    let stranger = waiters.enqueue("x").await.unwrap();
    for (new, places) in [
        (in_order(), 1),
        (of_tenant(1), 1),
        (NewJob::new("x").serial("wide", 2), 2),
        (of_tenant(2), 2),
    ] {
        let holders = waiters.enqueue_batch(vec![new.clone(); places]).await.unwrap();
        claim_all(&waiters).await;
        let id = awaited.enqueue(new).await.unwrap();

        let of_stranger = stored_outcome(&awaited, id, Some((&queue, stranger))).await;
        assert!(matches!(of_stranger, Ok(None)));
        let of_holder = stored_outcome(&awaited, id, Some((&queue, holders[0]))).await;
        assert_eq!(matches!(of_holder, Err(Error::NoResult { .. })), places == 1);
    }
}
