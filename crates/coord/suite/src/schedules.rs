//! CD-01 to CD-03: schedules fire once, and only under the lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use esker_coord_runtime::{
    Error, Firing, JobHandle, Lock, LockAttempt, MAX_FIRED, MAX_REPLAYED, Name, NewJob, QueueOptions, Start,
    channels,
};
use tokio::sync::Barrier;

use crate::{
    World,
    world::{NOW, local, name, secs},
};

impl World {
    /// Takes a lock to fire the schedules with.
    async fn leads(&self, name: &str, ttl: i64) -> Lock {
        let lock = self.store().try_lock(name, "runner", ttl).await.unwrap();
        lock.expect("a free lock")
    }

    async fn fire(&self, lock: &Lock) -> Firing {
        self.inner()
            .fire_schedules(name(lock.name()), lock.fence())
            .await
            .unwrap()
    }

    /// Fires the schedules and returns the number of jobs and the next boundary.
    async fn fires(&self, lock: &Lock) -> (u64, Option<i64>) {
        match self.fire(lock).await {
            Firing::Fired { jobs, next, .. } => (jobs, next.map(|next| next.at)),
            Firing::LockLost => panic!("the lock is held"),
        }
    }

    async fn schedule(&self, name: &str, spec: &str) {
        self.store()
            .schedule(name, spec, "q", name.to_owned())
            .await
            .unwrap();
    }

    /// The next boundaries with their schedules, ordered by name.
    async fn boundaries(&self) -> Vec<(String, i64)> {
        let seen = self.store().inspect().await.unwrap().schedules;
        seen.into_iter()
            .map(|schedule| (schedule.name, schedule.next))
            .collect()
    }
}

const LONG: i64 = 10_000_000;

pub async fn cd_01_a_malformed_specification_is_refused_before_storage(world: World) {
    for spec in [
        "",
        "@every 0s",
        "@every -1s",
        "@every 1x",
        "@every5s",
        "* * * *",
        "0 3 * * * Europe/Atlantis",
        "@reboot",
        "@every 1500ms",
    ] {
        let refused = world.store().schedule("s", spec, "q", "x").await;
        assert!(matches!(refused, Err(Error::InvalidSpec { .. })), "{spec:?}");
    }

    let none = NewJob::new("x").max_attempts(0);
    let refused = world.store().schedule("s", "@every 1s", "q", none).await;
    assert!(matches!(
        refused,
        Err(Error::InvalidOption {
            option: "max_attempts",
            ..
        })
    ));
    assert!(world.boundaries().await.is_empty());
}

pub async fn cd_01_schedules_are_added_changed_and_removed_by_name(world: World) {
    world.schedule("b", "@every 10s").await;
    world.schedule("a", "@every 36h").await;

    let seen = world.store().inspect().await.unwrap().schedules;
    let specs: Vec<_> = seen
        .iter()
        .map(|one| (one.name.as_str(), one.spec.as_str(), one.queue.as_str()))
        .collect();
    assert_eq!(specs, [("a", "@every 36h", "q"), ("b", "@every 10s", "q")]);

    world
        .store()
        .schedule("b", "@every 10s", "other", "new")
        .await
        .unwrap();
    let seen = world.store().inspect().await.unwrap().schedules;
    assert_eq!((seen.len(), seen[1].queue.as_str()), (2, "other"));

    assert!(world.store().unschedule("b").await.unwrap());
    assert!(!world.store().unschedule("b").await.unwrap());
    assert_eq!(world.boundaries().await.len(), 1);

    // The schedule fires as it was changed.
    world
        .store()
        .schedule("b", "@every 10s", "other", "new")
        .await
        .unwrap();
    let lock = world.leads("l", LONG).await;
    world.advance(10).await;
    assert_eq!(world.fires(&lock).await.0, 1);
    let claimed = world.queue("other").claim_batch("w", 9).await.unwrap();
    assert_eq!(
        (claimed.len(), claimed[0].job().payload.as_bytes()),
        (1, &b"new"[..])
    );
}

pub async fn cd_01_a_schedule_knows_its_next_time(world: World) {
    let store = world.store();
    let schedule = store.schedule("s", "@every 10s", "q", "x").await.unwrap();
    assert_eq!((schedule.name(), schedule.next_at()), ("s", NOW + 10));
    world.advance(4).await;
    // Without a change it keeps its time, and with a new interval it starts again.
    for (spec, next) in [("@every 10s", NOW + 10), ("@every 1m", NOW + 64)] {
        let schedule = store.schedule("s", spec, "q", "y").await.unwrap();
        assert_eq!(schedule.next_at(), next);
        assert_eq!(world.boundaries().await, [("s".to_owned(), next)]);
    }
    assert!(schedule.remove().await.unwrap() && !schedule.remove().await.unwrap());
    assert!(world.boundaries().await.is_empty());
}

pub async fn cj_13_a_cron_expression_fires_at_its_times(world: World) {
    // The first is at 7:00 in Kathmandu, which is 5:45 ahead of UTC.
    let morning = (NOW / 86_400 + 1) * 86_400 + 4500;
    let lock = world.leads("l", LONG).await;
    world.schedule("morning", "0 7 * * * Asia/Kathmandu").await;
    world.schedule("hourly", "@hourly").await;
    let seen = world.store().inspect().await.unwrap().schedules;
    let specs: Vec<_> = seen.iter().map(|one| one.spec.as_str()).collect();
    assert_eq!(specs, ["0 * * * *", "0 7 * * * Asia/Kathmandu"]);
    assert_eq!(seen[1].next, morning);

    world.advance(morning + 3 * 86_400 - NOW).await;
    // Another spelling changes nothing, although both are due.
    world.schedule("hourly", "0 * * * *").await;
    let most = u64::try_from(MAX_REPLAYED).unwrap();
    let hour = (world.now() / 3600 + 1) * 3600;
    assert_eq!(world.fires(&lock).await, (most + 4, Some(hour)));
    let claimed = world.queue("q").claim_batch("w", 99).await.unwrap();
    let boundaries = |schedule: &str| {
        let of = claimed.iter().map(JobHandle::job);
        let of = of.filter(|job| job.payload.as_bytes() == schedule.as_bytes());
        of.filter_map(|job| job.boundary).collect::<Vec<i64>>()
    };
    let days: Vec<i64> = (0..4).map(|day| morning + day * 86_400).collect();
    let hours: Vec<i64> = (1..=MAX_REPLAYED).rev().map(|n| hour - n * 3600).collect();
    assert_eq!((boundaries("morning"), boundaries("hourly")), (days, hours));
}

pub async fn cd_02_nothing_fires_without_a_runner(world: World) {
    world.schedule("s", "@every 10s").await;
    world.advance(100).await;
    assert!(world.queue("q").claim_one("w").await.unwrap().is_none());
    assert_eq!(world.boundaries().await, [("s".to_owned(), NOW + 10)]);
}

pub async fn cd_02_a_lost_lock_fires_nothing(world: World) {
    world.schedule("s", "@every 10s").await;
    let released = world.leads("l", 60).await;
    assert!(released.release().await.unwrap());
    let expired = world.leads("l", 60).await;

    world.advance(60).await;
    for lost in [&released, &expired] {
        assert_eq!(world.fire(lost).await, Firing::LockLost);
    }

    let holds = world.leads("l", 60).await;
    for lost in [&released, &expired] {
        assert_eq!(world.fire(lost).await, Firing::LockLost);
    }

    // The fence of another lock, and a lock that nobody holds, are refused.
    let unknown = world
        .inner()
        .fire_schedules(name("nobody"), holds.fence())
        .await
        .unwrap();
    let none = world.inner().fire_schedules(name("l"), 0).await.unwrap();
    assert_eq!((unknown, none), (Firing::LockLost, Firing::LockLost));
    assert!(world.queue("q").claim_one("w").await.unwrap().is_none());
    assert_eq!(world.boundaries().await, [("s".to_owned(), NOW + 10)]);

    assert_eq!(world.fires(&holds).await, (6, Some(NOW + 70)));
    world.advance(59).await;
    assert_eq!(world.fires(&holds).await.0, 5);
    world.advance(1).await;
    assert_eq!(world.fire(&holds).await, Firing::LockLost);
}

pub async fn cd_03_each_boundary_fires_once(world: World) {
    let lock = world.leads("l", LONG).await;
    assert_eq!(world.fires(&lock).await, (0, None));
    world.schedule("s", "@every 10s").await;
    assert_eq!(world.fires(&lock).await, (0, Some(NOW + 10)));
    world.advance(9).await;
    assert_eq!(world.fires(&lock).await, (0, Some(NOW + 10)));
    world.advance(1).await;
    assert_eq!(world.fires(&lock).await, (1, Some(NOW + 20)));
    assert_eq!(world.fires(&lock).await, (0, Some(NOW + 20)));
    world.advance(35).await;
    // Firing late does not move the grid.
    assert_eq!(world.fires(&lock).await, (3, Some(NOW + 50)));
    let claimed = world.queue("q").claim_batch("w", 99).await.unwrap();
    let boundaries: Vec<_> = claimed.iter().map(|handle| handle.job().boundary).collect();
    assert_eq!(boundaries, [10, 20, 30, 40].map(|after| Some(NOW + after)));
}

pub async fn cd_03_firing_in_several_transactions_skips_no_boundary(world: World) {
    const SCHEDULES: i64 = 40;
    let lock = world.leads("l", LONG).await;
    for number in 0..SCHEDULES {
        world.schedule(&format!("s{number}"), "@every 1s").await;
    }

    // Each schedule has missed more than 64 boundaries, and together they exceed one transaction.
    world.advance(1000).await;
    let mut fired = 0;
    loop {
        let Firing::Fired { jobs, next, .. } = world.fire(&lock).await else {
            panic!("the lock is held")
        };
        fired += jobs;
        // Time passes while schedules are still due.
        if !next.expect("there are schedules").wait.is_zero() {
            break;
        }
        assert!(jobs > 0);
        if fired < 2000 {
            world.advance(50).await;
        }
    }

    let mut boundaries: BTreeMap<Vec<u8>, Vec<i64>> = BTreeMap::new();
    loop {
        let claimed = world.queue("q").claim_batch("w", 1000).await.unwrap();
        if claimed.is_empty() {
            break;
        }
        for handle in &claimed {
            let job = handle.job();
            let of = boundaries.entry(job.payload.as_bytes().to_vec()).or_default();
            of.push(job.boundary.expect("a schedule's job"));
        }
    }

    assert_eq!(boundaries.len(), usize::try_from(SCHEDULES).unwrap());
    for of in boundaries.values() {
        let whole: Vec<i64> = (of[0]..=world.now()).collect();
        assert_eq!(*of, whole);
        assert!(of.len() >= 64, "{of:?}");
    }
}

pub async fn cd_03_the_schedules_that_have_waited_longest_fire_first(world: World) {
    const SCHEDULES: usize = 30;
    let lock = world.leads("l", LONG).await;
    // They are due in another order than that of their names and of their addition.
    let mut waiting: Vec<(usize, String)> = (0..SCHEDULES)
        .map(|n| (n * 11 % SCHEDULES + 1, format!("s{n:02}")))
        .collect();
    for (interval, name) in &waiting {
        world.schedule(name, &format!("@every {interval}s")).await;
    }
    waiting.sort_unstable();

    // Each has missed more than 64 boundaries, so the first transactions fire some schedules only.
    world.advance(10_000).await;
    let each = usize::try_from(MAX_REPLAYED).unwrap();
    while !waiting.is_empty() {
        let rest = waiting.split_off(waiting.len().min(MAX_FIRED / each));
        assert_eq!(world.fires(&lock).await.0, (waiting.len() * each) as u64);
        let due = world.boundaries().await.into_iter();
        let due: BTreeSet<String> = due
            .filter(|(_, next)| *next <= world.now())
            .map(|(name, _)| name)
            .collect();
        assert_eq!(due, rest.iter().map(|(_, name)| name.clone()).collect());
        waiting = rest;
    }
}

pub async fn cd_03_a_fired_job_carries_its_boundary_and_its_options(world: World) {
    let lock = world.leads("l", LONG).await;
    let new = NewJob::new("payload").start(Start::After(77)).priority(4);
    let new = new.max_attempts(9).expires_in(secs(100));
    world.store().schedule("s", "@every 10s", "q", new).await.unwrap();

    world.advance(13).await;
    assert_eq!(world.fires(&lock).await.0, 1);

    let fired = world
        .queue("q")
        .claim_one("w")
        .await
        .unwrap()
        .expect("a fired job");
    let job = fired.job();
    assert_eq!(
        (job.boundary, job.run_at, job.created_at),
        (Some(NOW + 10), NOW + 10, NOW + 13)
    );
    assert_eq!(
        (job.priority, job.expires_at, job.payload.as_bytes()),
        (4, Some(NOW + 110), &b"payload"[..])
    );
    let given = QueueOptions {
        max_attempts: 9,
        ..QueueOptions::default()
    };
    assert_eq!(job.options, given);

    // The boundary stays on a dead and a redriven job.
    assert!(fired.fail(None).await.unwrap());
    let queue = world.queue("q");
    assert_eq!(crate::world::dead(&queue).await[0].boundary, Some(NOW + 10));
    queue.redrive_all().await.unwrap();
    assert_eq!(
        crate::world::claim(&queue, "w").await.job().boundary,
        Some(NOW + 10)
    );
}

pub async fn cd_03_the_newest_64_are_replayed_oldest_first(world: World) {
    let lock = world.leads("l", LONG).await;
    world.schedule("s", "@every 10s").await;
    world.advance(10_003).await;
    let most = u64::try_from(MAX_REPLAYED).unwrap();
    assert_eq!(world.fires(&lock).await, (most, Some(NOW + 10_010)));
    let claimed = world.queue("q").claim_batch("w", 99).await.unwrap();
    let boundaries: Vec<_> = claimed.iter().map(|handle| handle.job().boundary).collect();
    let expected: Vec<_> = (937..=1000).map(|n| Some(NOW + n * 10)).collect();
    assert_eq!(boundaries, expected);
    assert!(crate::world::ids(&claimed).is_sorted());
    assert_eq!(world.fires(&lock).await, (0, Some(NOW + 10_010)));
}

pub async fn cd_03_an_unchanged_schedule_keeps_its_boundary(world: World) {
    world.schedule("s", "@every 60s").await;
    world.advance(50).await;
    // Different spellings of the same interval are the same specification.
    for spec in ["@every 60s", "@every 1m", "@every 060s"] {
        world.schedule("s", spec).await;
        assert_eq!(world.boundaries().await, [("s".to_owned(), NOW + 60)], "{spec}");
    }
    // A schedule that is due stays due.
    world.advance(100).await;
    world.schedule("s", "@every 1m").await;
    let lock = world.leads("l", LONG).await;
    assert_eq!(world.fires(&lock).await, (2, Some(NOW + 180)));
    world.schedule("s", "@every 2m").await;
    assert_eq!(world.boundaries().await, [("s".to_owned(), NOW + 150 + 120)]);
    assert!(world.store().unschedule("s").await.unwrap());
    world.schedule("s", "@every 2m").await;
    assert_eq!(world.boundaries().await, [("s".to_owned(), NOW + 150 + 120)]);
}

pub async fn cd_03_several_schedules_fire_together(world: World) {
    let lock = world.leads("l", LONG).await;
    for (name, spec) in [("a", "@every 10s"), ("b", "@every 15s"), ("c", "@every 1h")] {
        world.schedule(name, spec).await;
    }
    world.advance(30).await;
    assert_eq!(world.fires(&lock).await, (5, Some(NOW + 40)));
    let expected = [("a", 40), ("b", 45), ("c", 3600)].map(|(name, after)| (name.to_owned(), NOW + after));
    assert_eq!(world.boundaries().await, expected);
    let claimed = world.queue("q").claim_batch("w", 99).await.unwrap();
    let mut jobs: Vec<_> = claimed
        .iter()
        .map(|handle| {
            (
                handle.job().boundary.unwrap_or(0) - NOW,
                handle.job().payload.clone(),
            )
        })
        .collect();
    jobs.sort_by_key(|(after, payload)| (*after, payload.as_bytes().to_vec()));
    let expected = [(10, "a"), (15, "b"), (20, "a"), (30, "a"), (30, "b")];
    assert_eq!(jobs, expected.map(|(after, name)| (after, name.into())));
}

pub async fn cd_03_concurrent_runners_never_fire_twice(world: World) {
    let lock = world.leads("l", LONG).await;
    let second = world.second().await;
    for name in ["a", "b", "c"] {
        world.schedule(name, "@every 10s").await;
    }
    let world = Arc::new(world);

    for round in 1..=5 {
        world.advance(20).await;
        let barrier = Arc::new(Barrier::new(4));
        let mut runners = Vec::new();
        for n in 0..4 {
            let world = world.clone();
            let barrier = barrier.clone();
            let fence = lock.fence();
            let second = second.clone();
            runners.push(tokio::spawn(async move {
                let engine = if n % 2 == 0 {
                    world.inner()
                } else {
                    world.inner_of(&second)
                };
                barrier.wait().await;
                engine.fire_schedules(name("l"), fence).await.unwrap()
            }));
        }

        let mut fired = 0;
        for runner in runners {
            match runner.await.unwrap() {
                Firing::Fired { jobs, .. } => fired += jobs,
                Firing::LockLost => panic!("the lock is held"),
            }
        }
        assert_eq!(fired, 6, "round {round}");
    }

    assert_eq!(world.queue("q").claim_batch("w", 99).await.unwrap().len(), 30);
}

pub async fn cd_03_schedules_go_on_after_reopening(world: World) {
    world.schedule("s", "@every 10s").await;
    let lock = world.leads("l", 60).await;
    world.advance(15).await;
    assert_eq!(world.fires(&lock).await, (1, Some(NOW + 20)));
    world.advance(100).await;
    let world = world.reopen().await;
    let lock = world.leads("l", 60).await;
    assert_eq!(world.fires(&lock).await, (10, Some(NOW + 120)));
}

pub async fn cd_02_a_change_of_schedules_wakes_their_runner(world: World) {
    let second = world.second().await;
    let other = world.inner_of(&second);
    for engine in [world.inner(), other] {
        let mut wakes = engine.listen(channels::schedules()).await.unwrap();
        world.schedule("s", "@every 10s").await;
        assert!(wakes.recv().await.is_some());
        world.schedule("s", "@every 5s").await;
        assert!(wakes.recv().await.is_some());
    }
}

pub async fn cd_02_a_released_lead_wakes_waiting_runners(world: World) {
    let second = world.second().await;
    // The runners' own lock, which applications cannot name.
    let lock = Name::trusted("__alkstore_scheduler");
    for engine in [world.inner(), world.inner_of(&second)] {
        let leader = world.inner();
        let LockAttempt::Held { fence, .. } = leader.try_lock(lock.clone(), local("a"), 60).await.unwrap()
        else {
            panic!("a free lock");
        };

        let leads = async || {
            world
                .store()
                .inspect()
                .await
                .unwrap()
                .scheduler()
                .map(|lock| lock.owner.clone())
        };
        assert_eq!(leads().await.as_deref(), Some("a"));

        let mut wakes = engine.listen(channels::schedules()).await.unwrap();
        assert!(leader.release_lock(lock.clone(), fence).await.unwrap());
        assert!(wakes.recv().await.is_some());
        assert_eq!(leads().await, None);

        let LockAttempt::Held { fence: next, .. } =
            engine.try_lock(lock.clone(), local("b"), 60).await.unwrap()
        else {
            panic!("a lock that was given back");
        };
        assert!(next > fence);
        assert!(engine.release_lock(lock.clone(), next).await.unwrap());
    }
}

pub async fn cd_05_a_schedule_may_fire_only_its_latest_missed_boundary(world: World) {
    let digests = world.queue("digests");
    digests
        .schedule("latest", "@every 10s", NewJob::new("x").latest_only())
        .await
        .unwrap();
    world.schedule("all", "@every 10s").await;
    let lock = world.leads("leader", LONG).await;
    world.advance(55).await;
    assert_eq!(world.fires(&lock).await, (5 + 1, Some(NOW + 60)));
    world.advance(5).await;
    assert_eq!(world.fires(&lock).await, (2, Some(NOW + 70)));
    let fired = digests.claim_batch("w", 9).await.unwrap();
    let boundaries: Vec<_> = fired.iter().map(|held| held.job().boundary).collect();
    assert_eq!(boundaries, [Some(NOW + 50), Some(NOW + 60)]);
}
