//! The engine's side of claims ahead of free slots.

use std::time::Duration;

use esker_coord_api::{
    Admission, Clock, Exchange, LocalName, Name, NewJob, QueueEngine as _, Repeat, SettingsChange,
};
use esker_coord_sqlite::Settings;

use crate::support::{Fixture, batch, engine};

/// Claims one job for a slot and up to three ahead. Returns the id and the attempt of each.
async fn claim(fx: &Fixture) -> Vec<(i64, i64)> {
    let queue = Name::new("jobs").unwrap();
    let worker = LocalName::new("worker").unwrap();
    let mut exchange = Exchange::claim(queue, worker, 1, 1, Admission::All);
    exchange.claims[0].ahead = 3;

    let reply = engine(&fx.store).exchange(exchange).await.unwrap().into_claim();
    let jobs = reply.jobs.iter().map(|claimed| &claimed.job);
    jobs.map(|job| (job.id, job.attempts)).collect()
}

#[tokio::test]
async fn cq_40_an_expired_claim_ahead_costs_no_attempt_but_only_once() {
    let clock = Clock::manual(1_000_000);
    let fx = Fixture::with(Settings {
        clock: clock.clone(),
        ..Settings::default()
    });
    for payload in batch(5) {
        fx.queue().enqueue(payload).await.unwrap();
    }
    assert_eq!(claim(&fx).await, [(1, 1), (2, 1), (3, 1), (4, 1)]);

    for expected in [[2, 1, 1, 1, 1], [3, 2, 2, 2, 2]] {
        clock.advance(1000);
        for (id, attempt) in (1..).zip(expected) {
            assert_eq!(claim(&fx).await, [(id, attempt)]);
        }
    }
}

#[tokio::test]
async fn cq_40_a_claim_ahead_ends_before_a_job_that_is_not_plain() {
    let job = || NewJob::new("x");
    for special in [
        job().max_attempts(1),
        job().unique("a", Repeat::Skip),
        job().serial("a", 9),
        job().tenant("a", 9),
        job().expires_in(Duration::from_hours(1)),
    ] {
        let fx = Fixture::with(Settings {
            clock: Clock::manual(1_000_000),
            ..Settings::default()
        });
        for job in [job(), job(), special, job()] {
            fx.queue().enqueue(job).await.unwrap();
        }
        assert_eq!(claim(&fx).await, [(1, 1), (2, 1)]);
        assert_eq!(claim(&fx).await, [(3, 1)]);
    }
}

#[tokio::test]
async fn cq_40_a_queue_with_a_limit_or_with_turns_is_not_claimed_ahead() {
    for change in [
        SettingsChange::new().concurrency(9),
        SettingsChange::new().rate_per(99, Duration::from_secs(1)),
        SettingsChange::new().fair(true),
    ] {
        let fx = Fixture::new();
        fx.queue().configure(change).await.unwrap();
        for payload in batch(3) {
            fx.queue().enqueue(payload).await.unwrap();
        }
        assert_eq!(claim(&fx).await, [(1, 1)]);
    }
}

#[tokio::test]
async fn cq_40_a_retry_is_not_claimed_ahead() {
    let clock = Clock::manual(1_000_000);
    let fx = Fixture::with(Settings {
        clock: clock.clone(),
        ..Settings::default()
    });
    fx.queue().enqueue_batch(batch(2)).await.unwrap();
    for held in fx.queue().claim_batch("w", 2).await.unwrap() {
        assert!(held.retry(None, Some(1)).await.unwrap());
    }
    clock.advance(1);
    assert_eq!(claim(&fx).await, [(1, 2)]);
}
