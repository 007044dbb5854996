//! CQ-16: tenants.

use esker_coord_runtime::{Attempt, Error, JobHandle, NewJob, Queue, SettingsChange};

use crate::{
    World,
    combining::work,
    world::{claim, ids, secs},
};

fn of(tenant: &str, limit: i64, count: usize) -> Vec<NewJob> {
    vec![NewJob::new(tenant).tenant(tenant, limit); count]
}

async fn claim_all(jobs: &Queue) -> Vec<JobHandle> {
    jobs.claim_batch("w", 1000).await.unwrap()
}

pub async fn cq_16_jobs_that_sleep_or_back_off_hold_no_place_of_their_tenant(world: World) {
    let jobs = world.queue("q");
    let all = jobs.enqueue_batch(of("a\"\\é", 5, 20)).await.unwrap();
    let held = claim_all(&jobs).await;
    assert_eq!(ids(&held), all[..5]);
    assert!(held[0].retry(None, Some(50)).await.unwrap() && held[1].snooze(50).await.unwrap());
    assert_eq!(ids(&claim_all(&jobs).await), all[5..7]);
    assert_eq!(world.store().inspect().await.unwrap().queues[0].ready, 13);
    world.advance(301).await;
    let handler = async |job: &Attempt| job.wait::<()>("paid", secs(1_000_000)).await.map(drop);
    assert_eq!(work(&jobs, handler).await, (20, 0));
    for id in all.iter().rev().take(7) {
        assert!(jobs.signal(*id, "paid", &()).await.unwrap());
    }
    assert_eq!(ids(&claim_all(&jobs).await), all[13..18]);
}

pub async fn cq_16_only_jobs_with_the_same_limit_count_together(world: World) {
    let jobs = world.queue("q");
    let all = [of("t", 5, 6), of("t", 2, 4), of("u", 2, 3)].concat();
    let all = jobs.enqueue_batch(all).await.unwrap();

    let held = claim_all(&jobs).await;
    assert_eq!(ids(&held), [&all[..5], &all[6..8], &all[10..12]].concat());
    assert!(held[5].ack().await.unwrap());
    assert_eq!(ids(&claim_all(&jobs).await), [all[8]]);

    let refused = jobs.enqueue(NewJob::new("x").tenant("t", 0)).await;
    assert!(matches!(
        refused,
        Err(Error::InvalidOption {
            option: "tenant_limit",
            ..
        })
    ));
    assert!(matches!(
        jobs.enqueue(NewJob::new("x").tenant(" ", 1)).await,
        Err(Error::InvalidName { .. })
    ));
}

pub async fn cq_16_a_job_needs_the_places_of_both_its_serial_key_and_its_tenant(world: World) {
    let jobs = world.queue("q");
    let new = |key: &str| NewJob::new("x").tenant("t", 2).serial(key, 1);
    let all = jobs
        .enqueue_batch(["a", "a", "b", "c", "c"].map(new))
        .await
        .unwrap();
    let held = claim_all(&jobs).await;
    assert_eq!(ids(&held), [all[0], all[2]]);
    // It keeps the place of its serial key only.
    assert!(held[0].snooze(50).await.unwrap());
    let third = claim(&jobs, "w").await;
    assert!(third.job().id == all[3] && claim_all(&jobs).await.is_empty());
    assert!(third.fail(None).await.unwrap() && jobs.redrive(all[3]).await.unwrap());
    assert_eq!(ids(&claim_all(&jobs).await), [all[3]]);
}

pub async fn cq_16_tenants_take_turns_in_a_fair_queue_also_from_a_schedule(world: World) {
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().fair(true)).await.unwrap();
    jobs.enqueue_batch(of("large", 2, 3000)).await.unwrap();
    jobs.schedule("s", "@every 1s", of("small", 1, 1).remove(0))
        .await
        .unwrap();
    let lock = world.store().try_lock("l", "me", 60).await.unwrap().unwrap();
    world.advance(3).await;
    world
        .inner()
        .fire_schedules(crate::world::name("l"), lock.fence())
        .await
        .unwrap();
    let mut order = String::new();
    for _ in 0..9 {
        let held = claim(&jobs, "w").await;
        order.push(held.job().payload.as_bytes()[0].into());
        assert!(held.ack().await.unwrap());
    }
    assert_eq!(order, "llsllslls");
}
