//! CX-04 and CX-14: one clock for everything.

use std::time::Duration;

use esker_coord_runtime::{
    Attempt, CancellationToken, Clock, Firing, LockAttempt, NewJob, SettingsChange, WorkOptions, last_error,
};

use crate::{
    World,
    world::{NOW, batch, claim, delayed, events, expiring, job, local, name, options, secs},
};

pub async fn cx_04_all_operations_use_one_clock(world: World) {
    world.set(NOW + 12_345).await;
    let now = world.now();
    let id = world.queue("q").enqueue("x").await.unwrap();
    world.stream("s").publish("x").await.unwrap();
    world
        .store()
        .try_lock("l", "me", 60)
        .await
        .unwrap()
        .expect("a free lock");
    world.store().schedule("d", "@every 1m", "q", "x").await.unwrap();

    let stored = job(&world.queue("q"), id).await;
    assert_eq!((stored.created_at, stored.run_at), (now, now));
    assert_eq!(events(&world.stream("s")).await[0].created_at, now);

    // The other handle reads the same clock.
    let seen = world.second().await.inspect().await.unwrap();
    assert_eq!(
        (seen.locks[0].expires_in_s, seen.schedules[0].next),
        (60, now + 60)
    );

    let claimed = claim(&world.queue("q"), "w").await;
    assert_eq!(claimed.job().claimed_at, Some(now));
    world.advance(7).await;
    assert!(claimed.fail(None).await.unwrap());
    assert_eq!(job(&world.queue("q"), id).await.died_at, Some(now + 7));
}

pub async fn cx_04_a_clock_that_is_set_back_breaks_nothing(world: World) {
    let queue = world.queue("q");
    world.stream("s").publish("1").await.unwrap();
    let held = queue.enqueue("held").await.unwrap();
    let holder = claim(&queue, "w").await;
    world
        .store()
        .try_lock("l", "me", 60)
        .await
        .unwrap()
        .expect("a free lock");
    let waits = queue.enqueue("waits").await.unwrap();

    world.set(NOW - 10_000).await;
    assert_eq!(world.stream("s").publish("2").await.unwrap(), 2);
    assert!(queue.claim_one("x").await.unwrap().is_none());
    assert!(world.store().try_lock("l", "other", 60).await.unwrap().is_none());

    let at_once = queue.enqueue("at once").await.unwrap();
    assert!(at_once > waits && waits > held);
    let claimed = claim(&queue, "x").await;
    assert_eq!(claimed.job().id, at_once);
    assert!(claimed.ack().await.unwrap());
    assert!(holder.ack().await.unwrap());

    world.set(NOW).await;
    assert_eq!(claim(&queue, "x").await.job().id, waits);
}

/// Counts readings of the clock, which moves on at each.
struct Readings {
    clock: Clock,
    last: i64,
}

impl Readings {
    /// Asserts how often one operation has read the clock. An operation that first checks whether it needs the write
    /// lock may read it once for that.
    fn at_most(&mut self, most: i64, operation: &str) {
        let now = self.clock.now();
        let readings = now - self.last - 1;
        assert!(readings <= most, "{operation} reads the clock {readings} times");
        self.last = now;
    }
}

pub async fn cx_04_an_operation_reads_the_clock_once(world: World) {
    let (store, jobs, stream) = (world.store(), world.queue("q"), world.stream("s"));
    let clock = world.clock();
    clock.advance_on_reads();
    let last = clock.now();
    let mut readings = Readings { clock, last };

    let id = jobs.enqueue(delayed("later", 0)).await.unwrap();
    readings.at_most(1, "enqueue");
    jobs.enqueue_batch(batch(7)).await.unwrap();
    readings.at_most(1, "enqueue_batch");
    let first = job(&jobs, id).await;
    readings.at_most(1, "get_job");
    assert_eq!(first.run_at, first.created_at);
    let claims = jobs.claim_batch("w", 6).await.unwrap();
    readings.at_most(2, "claim_batch");
    for held in &claims {
        let (job, claimed_at) = (held.job(), claims[0].job().claimed_at.unwrap());
        assert_eq!(job.claimed_at, Some(claimed_at));
        assert_eq!(job.claim_expires_at, Some(claimed_at + 300));
    }
    assert!(claims[0].heartbeat(60).await.unwrap());
    readings.at_most(1, "heartbeat");
    assert!(claims[0].retry(None, None).await.unwrap());
    readings.at_most(1, "retry");
    assert!(claims[1].release().await.unwrap());
    readings.at_most(1, "release");
    assert!(claims[2].fail(None).await.unwrap());
    readings.at_most(1, "fail");
    assert!(claims[3].ack().await.unwrap());
    readings.at_most(1, "ack");
    assert_eq!(jobs.ack_batch(&claims[4..]).await.unwrap(), 2);
    readings.at_most(1, "ack_batch");
    jobs.next_ready_at().await.unwrap();
    readings.at_most(1, "next_ready_at");
    jobs.sweep_expired().await.unwrap();
    readings.at_most(1, "sweep_expired");
    assert_eq!(jobs.redrive_all().await.unwrap(), 1);
    readings.at_most(1, "redrive_all");

    let events = (0..5).map(|n| n.to_string());
    stream.publish_batch(events).await.unwrap();
    readings.at_most(1, "publish_batch");
    let read = stream.read_since(0, 5).await.unwrap();
    readings.at_most(1, "read_since");
    assert!(read.iter().all(|event| event.created_at == read[0].created_at));
    stream.save_offset("c", 1).await.unwrap();
    readings.at_most(1, "save_offset");

    let lock = store.try_lock("l", "me", 60).await.unwrap().expect("a free lock");
    readings.at_most(2, "try_lock");
    assert!(lock.renew(1000).await.unwrap());
    readings.at_most(1, "renew");
    // The answer to an owner that does not get the lock uses the reading by which the lock was taken.
    let attempt = world
        .inner()
        .try_lock(name("l"), local("other"), 60)
        .await
        .unwrap();
    readings.at_most(1, "a lost try_lock");
    assert!(matches!(attempt, LockAttempt::HeldByOther(_)), "{attempt:?}");
    store.schedule("d", "@every 1s", "fired", "x").await.unwrap();
    readings.at_most(1, "schedule");
    world
        .inner()
        .fire_schedules(name("l"), lock.fence())
        .await
        .unwrap();
    readings.at_most(1, "fire_schedules");
    store.inspect().await.unwrap();
    readings.at_most(1, "inspect");
    assert!(lock.release().await.unwrap());
    readings.at_most(1, "release");

    let mut transaction = store.begin().await.unwrap();
    readings.at_most(1, "begin");
    transaction.enqueue("q", "x").await.unwrap();
    readings.at_most(1, "enqueue in a transaction");
    transaction.publish("s", "x").await.unwrap();
    readings.at_most(1, "publish in a transaction");
    transaction.commit().await.unwrap();
    readings.at_most(1, "commit");
}

pub async fn cx_04_a_clock_that_jumps_forward_expires_everything_and_breaks_nothing(world: World) {
    const YEARS: i64 = 10 * 365 * 86400;
    let (store, queue) = (world.store(), world.queue("q"));
    store.schedule("d", "@every 1h", "fired", "x").await.unwrap();
    let held = queue.enqueue("held").await.unwrap();
    let late = claim(&queue, "w").await;
    queue.enqueue(delayed("later", YEARS)).await.unwrap();
    let gone = queue.enqueue(expiring("gone", 60)).await.unwrap();
    let lock = store.try_lock("l", "me", 60).await.unwrap().expect("a free lock");
    let lead = store.try_lock("lead", "me", i64::MAX).await.unwrap();
    let fence = lead.expect("a free lock").fence();
    assert_eq!(world.stream("s").publish("before").await.unwrap(), 1);

    world.advance(YEARS).await;
    assert!(!late.ack().await.unwrap() && !lock.renew(60).await.unwrap());
    let claims = queue.claim_batch("x", 9).await.unwrap();
    let payloads: Vec<_> = claims.iter().map(|held| held.job().payload.as_bytes()).collect();
    assert_eq!(payloads, [&b"held"[..], b"later"]);
    assert_eq!(claims[0].job().id, held);
    assert_eq!(
        job(&queue, gone).await.last_error.as_deref(),
        Some(last_error::EXPIRED)
    );
    // Ten years of boundaries fire 64 jobs, and the next boundary is less than an interval away.
    let fired = world.inner().fire_schedules(name("lead"), fence).await.unwrap();
    let Firing::Fired { jobs, next, .. } = fired else {
        panic!("{fired:?}");
    };
    let next = next.expect("a schedule").at;
    assert!(jobs == 64 && next > NOW + YEARS && next <= NOW + YEARS + 3600);

    // The clock was wrong and is set right. Decisions stay, and everything continues.
    world.set(NOW + 1).await;
    assert!(claims[0].ack().await.unwrap() && claims[1].ack().await.unwrap());
    assert!(queue.claim_one("x").await.unwrap().is_none());
    assert_eq!(world.stream("s").publish("after").await.unwrap(), 2);
    let again = store.try_lock("l", "other", 60).await.unwrap();
    assert!(again.is_none_or(|again| again.fence() > lock.fence()));
}

pub async fn cq_02_a_job_with_an_expired_claim_stays_claimable_when_the_clock_is_set_back(world: World) {
    const YEARS: i64 = 10 * 365 * 86400;
    let queue = world.queue("q");
    let id = queue.enqueue("job").await.unwrap();
    let held = claim(&queue, "w").await;
    world.set(NOW - YEARS).await;
    assert!(held.heartbeat(60).await.unwrap());
    assert_eq!(queue.next_ready_at().await.unwrap(), Some(NOW - YEARS + 61));
    assert!(queue.claim_one("x").await.unwrap().is_none());
    world.advance(61).await;
    assert!(
        queue
            .next_ready_at()
            .await
            .unwrap()
            .is_some_and(|at| at <= world.now())
    );
    let again = claim(&queue, "x").await;
    assert_eq!((again.job().id, again.job().attempts), (id, 2));
    // A job that has been ready once stays ready.
    assert!(again.release().await.unwrap());
    assert_eq!(claim(&queue, "y").await.job().id, id);
}

pub async fn cx_14_a_lock_from_the_future_is_cut_to_its_ttl(world: World) {
    let store = world.store();
    for (name, ahead, left) in [("near", 2, 62), ("far", 3, 60), ("renewed", 3600, 90)] {
        world.set(NOW + ahead).await;
        let lock = store.try_lock(name, "a", 60).await.unwrap().unwrap();
        if name == "renewed" {
            assert!(lock.renew(90).await.unwrap());
        }
        for (passed, is_free) in [(0, false), (left - 1, false), (left, true)] {
            world.set(NOW + passed).await;
            let taken = store.try_lock(name, "b", 5).await.unwrap();
            assert_eq!(taken.is_some(), is_free, "{name} after {passed} s");
        }
    }
}

pub async fn cx_14_claims_and_rates_from_the_future_are_cut_to_their_lengths(world: World) {
    let claimed = world.queue_with("claimed", options(30, 3));
    let limited = world.queue("limited");
    limited
        .configure(SettingsChange::new().rate_per(1, secs(10)))
        .await
        .unwrap();
    let (near, far) = (
        claimed.enqueue("near").await.unwrap(),
        claimed.enqueue("far").await.unwrap(),
    );
    limited.enqueue_batch(batch(2)).await.unwrap();

    world.set(NOW + 2).await;
    claim(&claimed, "w").await.heartbeat(9000).await.unwrap();
    world.set(NOW + 3600).await;
    claim(&claimed, "w").await;
    claim(&limited, "w").await.ack().await.unwrap();

    world.set(NOW).await;
    for queue in ["claimed", "limited", "unknown"] {
        world.inner().shorten_future_claims(name(queue)).await.unwrap();
    }
    assert_eq!(job(&claimed, near).await.claim_expires_at, Some(NOW + 9002));
    assert_eq!(job(&claimed, far).await.claim_expires_at, Some(NOW + 30));
    claim(&limited, "w").await;
}

pub async fn cx_14_one_claim_with_the_clock_ahead_stalls_neither_a_rate_nor_the_turns(world: World) {
    let limited = world.queue("limited");
    let fair = world.queue("fair");
    limited
        .configure(SettingsChange::new().rate_per(1, secs(10)))
        .await
        .unwrap();
    limited.enqueue_batch(batch(3)).await.unwrap();

    fair.configure(SettingsChange::new().fair(true)).await.unwrap();
    let keyed = [
        NewJob::new("a").serial("a", 1),
        NewJob::new("b").serial("b", 1),
        NewJob::new("c").tenant("c", 1),
    ];
    fair.enqueue_batch(keyed).await.unwrap();

    world.set(NOW + 86_400).await;
    for queue in [&limited, &fair] {
        assert!(claim(queue, "w").await.ack().await.unwrap());
    }

    // A step back within the tolerance changes nothing.
    world.advance(-2).await;
    assert!(limited.claim_one("w").await.unwrap().is_none());

    world.set(NOW).await;
    for (queue, claimed) in [(&limited, 1), (&fair, 2)] {
        assert_eq!(queue.next_ready_at().await.unwrap(), Some(NOW));
        assert_eq!(queue.claim_batch("w", 9).await.unwrap().len(), claimed);
    }
    assert_eq!(limited.next_ready_at().await.unwrap(), Some(NOW + 10));
}

pub async fn cx_14_a_schedule_that_has_fired_in_the_future_is_due_again(world: World) {
    let store = world.store();
    for (name, ahead) in [("far", 86_401), ("near", 86_400)] {
        world.set(NOW + ahead).await;
        store.schedule(name, "@every 1m", "q", "x").await.unwrap();
    }
    world.set(NOW).await;
    world.inner().rewind_schedules().await.unwrap();
    let schedules = store.inspect().await.unwrap().schedules;
    let next: Vec<_> = schedules.iter().map(|schedule| schedule.next - NOW).collect();
    assert_eq!(next, [60, 86_460]);
}

pub async fn cx_14_a_worker_and_a_runner_notice_a_clock_that_was_set_back(world: World) {
    let store = world.store();
    let queue = world.queue_with("q", options(30, 3));
    let id = queue.enqueue("x").await.unwrap();
    world.set(NOW + 1_000_000).await;
    claim(&queue, "crashed").await;
    store.schedule("s", "@every 1m", "other", "x").await.unwrap();
    world.set(NOW).await;

    let stop = CancellationToken::new();
    let watch = async {
        while job(&queue, id).await.claim_expires_at != Some(NOW + 30)
            || store.inspect().await.unwrap().schedules[0].next != NOW + 60
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };

    let (worked, ran, watched) = tokio::join!(
        queue.work(WorkOptions::default(), async |_: &Attempt| Ok(()), stop.clone()),
        store.run_schedules(stop.clone()),
        async {
            let watched = tokio::time::timeout(Duration::from_secs(30), watch).await;
            stop.cancel();
            watched
        }
    );
    assert!(worked.is_ok() && ran.is_ok() && watched.is_ok());
}
