//! CQ-11 to CQ-14, CD-04 and CI-03: the settings of queues, paused schedules, and lists of jobs.

use esker_coord_runtime::{
    Error, Firing, JobPage, JobState, NewJob, Phase, Queue, QueueSettings, Rate, SettingsChange, channels,
};
use tokio::task::JoinSet;

use crate::{
    Shortcuts as _, World,
    world::{NOW, batch, claim, delayed, expiring, ids, job, name, options, queue, secs},
};

async fn claimed(queue: &Queue) -> usize {
    queue.claim_batch("w", 1000).await.unwrap().len()
}

async fn next(world: &World) -> Option<i64> {
    Some(
        world
            .inner()
            .next_ready(name("q"))
            .await
            .unwrap()?
            .at
            .max(world.now())
            - NOW,
    )
}

pub async fn cq_11_a_change_keeps_the_settings_that_it_does_not_name(world: World) {
    let jobs = world.queue("q");
    let change = SettingsChange::new();
    assert_eq!(jobs.settings().await.unwrap(), QueueSettings::default());
    jobs.pause().await.unwrap();
    jobs.configure(change.concurrency(20).rate_per(100, secs(60)).fair(true))
        .await
        .unwrap();

    for bad in [
        change.concurrency(0),
        change.rate_per(0, secs(1)),
        change.rate_per(1, secs(0)),
        change.rate_per(i64::MAX, secs(1)),
    ] {
        assert!(matches!(
            jobs.configure(bad.paused(false)).await,
            Err(Error::InvalidOption { .. })
        ));
    }

    let world = world.reopen().await;
    let found = world
        .queue("q")
        .configure(change.concurrency(None))
        .await
        .unwrap();
    assert_eq!(
        (found.paused, found.concurrency, found.rate, found.fair),
        (true, None, Some(Rate::new(100, 60)), true)
    );
    assert_eq!(
        world.store().controls().await.unwrap().queues,
        [("q".to_owned(), found)].into()
    );
}

pub async fn cq_11_a_paused_queue_gives_out_nothing_while_all_else_goes_on(world: World) {
    let jobs = world.queue("q");
    let elsewhere = queue(&world.second().await, "q");
    jobs.enqueue("runs").await.unwrap();
    let running = claim(&jobs, "w").await;

    elsewhere.pause().await.unwrap();
    let waiting = jobs
        .enqueue_batch([NewJob::new("waits"), expiring("expires", 5)])
        .await
        .unwrap();
    assert!(jobs.claim_one("w").await.unwrap().is_none() && running.ack().await.unwrap());
    assert_eq!(next(&world).await, None);
    assert_eq!(
        world.inner().next_work(name("q")).await.unwrap().unwrap().at,
        NOW + 5
    );

    world.advance(5).await;
    assert_eq!(
        (claimed(&jobs).await, job(&jobs, waiting[1]).await.state),
        (0, JobState::Dead)
    );

    let mut wakes = world.inner().listen(channels::queue(&name("q"))).await.unwrap();
    elsewhere.resume().await.unwrap();
    wakes.recv().await.unwrap();
    assert_eq!(claim(&jobs, "w").await.job().id, waiting[0]);
}

pub async fn cq_12_no_more_claims_are_valid_than_the_limit(world: World) {
    let jobs = world.queue_with("q", options(10, 3));
    jobs.enqueue_batch(batch(20)).await.unwrap();
    let first = claim(&jobs, "w").await;
    jobs.configure(SettingsChange::new().concurrency(3))
        .await
        .unwrap();
    let others = jobs.claim_batch("w", 9).await.unwrap();
    assert_eq!(
        (others.len(), claimed(&jobs).await, next(&world).await),
        (2, 0, Some(11))
    );
    // Back-off takes no place, and neither does an expired claim.
    assert!(first.retry(None, Some(100)).await.unwrap());
    assert_eq!(claimed(&jobs).await, 1);
    assert!(others[0].heartbeat(50).await.unwrap());
    world.advance(11).await;
    assert_eq!(claimed(&jobs).await, 2);
}

pub async fn cq_12_the_end_of_a_claim_wakes_the_workers_that_wait_for_its_place(world: World) {
    let (jobs, second) = (world.queue("q"), world.second().await);
    jobs.configure(SettingsChange::new().concurrency(1))
        .await
        .unwrap();
    jobs.enqueue_batch(batch(4)).await.unwrap();
    let world = world.reopen().await;
    let jobs = queue(&second, "q");
    for end in 0..3 {
        let held = claim(&jobs, "w").await;
        let mut wakes = world.inner().listen(channels::queue(&name("q"))).await.unwrap();
        let ended = match end {
            0 => held.ack().await,
            1 => held.fail(None).await,
            _ => jobs.cancel(held.job().id).await,
        };
        assert!(ended.unwrap() && wakes.recv().await.is_some());
    }
}

pub async fn cq_12_claims_on_many_handles_share_the_limit_and_the_rate(world: World) {
    let mut claims = JoinSet::new();
    for (name, change) in [
        ("q", SettingsChange::new().concurrency(5)),
        ("r", SettingsChange::new().rate_per(7, secs(1))),
    ] {
        world.queue(name).configure(change).await.unwrap();
        world.queue(name).enqueue_batch(batch(50)).await.unwrap();
    }

    let stores = [
        world.second().await,
        world.second().await,
        world.second().await,
        world.second().await,
    ];
    for (jobs, n) in stores
        .iter()
        .flat_map(|store| [queue(store, "q"), queue(store, "r")])
        .flat_map(|jobs| [(jobs.clone(), 1), (jobs, 3)])
    {
        claims.spawn(async move { (jobs.name() == "q", jobs.claim_batch("w", n).await.unwrap().len()) });
    }

    let mut counts = [0, 0];
    for (is_limited, count) in claims.join_all().await {
        counts[usize::from(is_limited)] += count;
    }
    assert_eq!(counts, [7, 5]);
}

pub async fn cq_13_claims_are_spread_over_the_period_and_a_rest_saves_none(world: World) {
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().rate_per(3, secs(6)))
        .await
        .unwrap();
    jobs.enqueue_batch(batch(40)).await.unwrap();
    let mut each = Vec::new();
    for _ in 0..7 {
        each.push(claimed(&jobs).await);
        world.advance(1).await;
    }
    assert_eq!((each, next(&world).await), (vec![1, 0, 1, 0, 1, 0, 1], Some(8)));
    // A deploy that sets the same rate frees nothing.
    jobs.configure(SettingsChange::new().rate_per(3, secs(6)))
        .await
        .unwrap();
    assert_eq!(claimed(&jobs).await, 0);
    world.advance(100).await;
    assert_eq!(claimed(&jobs).await, 1);
    jobs.configure(SettingsChange::new().rate_per(10, secs(2)))
        .await
        .unwrap();
    assert_eq!([claimed(&jobs).await, claimed(&jobs).await], [5, 0]);
}

pub async fn cq_14_a_new_tenant_starts_within_one_round_behind_any_backlog(world: World) {
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().fair(true)).await.unwrap();
    let of = |tenant: &'static str| NewJob::new(tenant).serial(tenant, 1);
    jobs.enqueue_batch((0..300).map(|n| of(if n < 200 { "a" } else { "b" })))
        .await
        .unwrap();
    world.advance(60).await;
    let mut order = String::new();
    for n in 0..9 {
        if n == 3 {
            jobs.enqueue(of("c")).await.unwrap();
        }
        let held = claim(&jobs, "w").await;
        order += str::from_utf8(held.job().payload.as_bytes()).unwrap();
        assert!(held.ack().await.unwrap());
    }
    assert_eq!(order, "ababacbab");
}

pub async fn cd_04_a_paused_schedule_fires_nothing_and_resumes_without_catching_up(world: World) {
    let store = world.store();
    let lock = store.try_lock("l", "runner", 1000).await.unwrap().unwrap();
    let fire = async || match world
        .inner()
        .fire_schedules(name("l"), lock.fence())
        .await
        .unwrap()
    {
        Firing::Fired { jobs, next, .. } => (jobs, next.map(|next| next.at - NOW)),
        Firing::LockLost => unreachable!("the lock lasts"),
    };

    assert!(!store.pause_schedule("s").await.unwrap());
    store.schedule("s", "@every 10s", "q", "x").await.unwrap();
    assert!(store.pause_schedule("s").await.unwrap());

    world.advance(35).await;
    store.schedule("s", "@every 10s", "q", "y").await.unwrap();
    assert_eq!(
        store.controls().await.unwrap().paused_schedules,
        ["s".to_owned()].into()
    );
    assert_eq!(fire().await, (0, None));

    assert!(store.resume_schedule("s").await.unwrap());
    assert_eq!(fire().await, (0, Some(40)));
    world.advance(5).await;
    assert!(store.resume_schedule("s").await.unwrap());
    assert_eq!(fire().await, (1, Some(50)));
}

pub async fn ci_03_jobs_are_listed_by_phase_in_pages(world: World) {
    let jobs = world.queue("q");
    world.queue("other").enqueue("x").await.unwrap();
    let mut all = jobs.enqueue_batch(batch(4)).await.unwrap();
    all.push(jobs.enqueue(delayed("later", 5)).await.unwrap());
    let held = jobs.claim_batch("w", 2).await.unwrap();
    assert!(ids(&held) == all[..2] && held[0].fail(None).await.unwrap());
    let page = JobPage::default();
    for (page, expected) in [
        (page, &all[1..]),
        (page.phase(Phase::Dead), &all[..1]),
        (page.phase(Phase::Running), &all[1..2]),
        (page.phase(Phase::Ready), &all[2..4]),
        (page.phase(Phase::Scheduled), &all[4..]),
        (page.after(all[1]).limit(1), &all[2..3]),
        (page.limit(0), &[]),
    ] {
        let found: Vec<i64> = jobs.jobs(page).await.unwrap().iter().map(|job| job.id).collect();
        assert_eq!(found, expected, "{page:?}");
    }
}
