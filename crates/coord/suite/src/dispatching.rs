//! CQ-18 to CQ-20 and CJ-21: one worker for many queues.

pub(crate) mod fleet;

use std::{future::pending, sync::Mutex};

use esker_coord_runtime::{
    Admission, Attempt, CancellationToken, Claim, ClaimRequest, Error, Exchange, QueuePoll, SettingsChange,
    WorkOptions,
};
use esker_testing::poll_while;
use tokio::task::yield_now;

use crate::{
    World,
    world::{NOW, batch, claim, dead, delayed, expiring, important, job, local, name, options},
};

fn slots(concurrency: usize) -> WorkOptions {
    WorkOptions {
        concurrency,
        ..WorkOptions::default()
    }
}

/// Returns the queues of the first `jobs` jobs that a worker starts. `during` gets the number of each job while it runs.
async fn starts(
    world: &World,
    queues: &[&str],
    options: WorkOptions,
    jobs: usize,
    during: impl AsyncFn(usize),
) -> String {
    let stop = CancellationToken::new();
    let started = Mutex::new(Vec::new());
    let handler = async |job: &Attempt| {
        started.lock().unwrap().push(job.queue.to_string());
        let number = started.lock().unwrap().len();
        if number == jobs {
            stop.cancel();
        }
        during(number).await;
        Ok(())
    };

    let report = world
        .store()
        .work(queues, options, handler, stop.clone())
        .await
        .unwrap();
    assert_eq!(report.panicked, 0);
    started.into_inner().unwrap().concat()
}

pub async fn cq_18_a_job_that_expires_while_the_slots_are_busy_does_not_start(world: World) {
    world.queue("a").enqueue_batch(batch(2)).await.unwrap();
    let late = world.queue("b");
    late.enqueue(expiring("x", 10)).await.unwrap();
    let slow = async |_| world.set(NOW + 10).await;
    assert_eq!(starts(&world, &["a", "b"], slots(1), 2, slow).await, "aa");
    assert_eq!(dead(&late).await[0].attempts, 0);
}

pub async fn cq_18_a_worker_needs_valid_queues(world: World) {
    let work = async |queues: &[&str]| {
        world
            .store()
            .work(queues, slots(1), async |_| Ok(()), CancellationToken::new())
            .await
    };
    assert!(matches!(
        work(&[]).await,
        Err(Error::InvalidOption { option: "queues", .. })
    ));
    assert!(matches!(work(&["a", " "]).await, Err(Error::InvalidName { .. })));
}

pub async fn cq_19_the_most_urgent_job_of_all_queues_starts_first(world: World) {
    for (queue, priorities) in [("a", [7, 3, -10]), ("b", [100, 5, 4]), ("c", [6, 2, 1])] {
        world
            .queue(queue)
            .enqueue_batch(priorities.map(|priority| important("x", priority)))
            .await
            .unwrap();
    }
    world
        .queue("a")
        .enqueue(delayed("x", 100).priority(200))
        .await
        .unwrap();
    assert_eq!(
        starts(&world, &["a", "b", "c"], slots(4), 9, async |_| {}).await,
        "bacbbacca"
    );
}

pub async fn cq_19_an_urgent_job_that_arrives_or_becomes_due_overtakes_a_backlog(world: World) {
    let queues = ["a", "b", "c", "d"];
    for queue in queues {
        world.queue(queue).enqueue_batch(batch(3)).await.unwrap();
    }
    world
        .queue("a")
        .enqueue(delayed("x", 5).priority(1))
        .await
        .unwrap();
    let during = async |number| match number {
        1 => {
            world.queue("d").enqueue(important("x", 1)).await.unwrap();
            world.queue("d").wake();
        }
        3 => world.advance(5).await,
        _ => {}
    };
    assert_eq!(starts(&world, &queues, slots(1), 4, during).await, "adba");
}

pub async fn cq_19_queues_of_equal_priority_take_turns(world: World) {
    for (queue, jobs) in [("a", 5), ("b", 1), ("c", 3)] {
        world.queue(queue).enqueue_batch(batch(jobs)).await.unwrap();
    }
    assert_eq!(
        starts(&world, &["a", "b", "a", "c"], slots(1), 9, async |_| {}).await,
        "abcacacaa"
    );
}

pub async fn cq_19_every_twentieth_claim_serves_the_queue_that_has_waited_longest(world: World) {
    world
        .queue("u")
        .enqueue_batch(vec![important("x", 1); 50])
        .await
        .unwrap();
    world.queue("a").enqueue_batch(batch(2)).await.unwrap();
    world.queue("b").enqueue(important("x", -5)).await.unwrap();
    let urgent = "u".repeat(19);
    assert_eq!(
        starts(&world, &["a", "b", "u"], slots(1), 41, async |_| {}).await,
        format!("{urgent}a{urgent}bu")
    );
}

pub async fn cq_20_one_poll_gives_the_priority_or_the_next_time_of_each_queue(world: World) {
    world
        .queue("ready")
        .enqueue_batch([important("x", 3), important("x", 2), delayed("x", 1).priority(9)])
        .await
        .unwrap();
    world.queue("later").enqueue(delayed("x", 7)).await.unwrap();
    world.queue("paused").enqueue("x").await.unwrap();
    world
        .queue("paused")
        .configure(SettingsChange::new().paused(true))
        .await
        .unwrap();

    let queues = ["ready", "later", "paused", "unknown"].map(name);
    let polls = world.inner().poll_queues(queues.to_vec()).await.unwrap();
    assert_eq!(
        polls[0],
        QueuePoll::Ready {
            priority: 3,
            now: NOW
        }
    );
    assert!(matches!(polls[1], QueuePoll::Idle(Some(time)) if time.at == NOW + 7));
    assert_eq!(polls[2..], [QueuePoll::Idle(None); 2]);
}

pub async fn cq_20_a_claim_gets_the_place_of_the_job_that_its_commit_acknowledges(world: World) {
    let jobs = world.queue("q");
    jobs.configure(SettingsChange::new().concurrency(1))
        .await
        .unwrap();
    let ids = jobs.enqueue_batch(batch(3)).await.unwrap();
    let token = claim(&jobs, "w").await.token();

    let mut exchange = Exchange::claim(name("q"), local("w"), 1, 5, Admission::All);
    exchange
        .claims
        .push(ClaimRequest::new(name("empty"), 5, Admission::All));
    exchange.acks = [ids[2], ids[0]]
        .map(|id| {
            (
                name("q"),
                Claim {
                    id,
                    worker: local("w"),
                    token,
                },
            )
        })
        .to_vec();

    let reply = world.inner().exchange(exchange).await.unwrap();
    assert_eq!(reply.acked, [false, true]);
    assert_eq!((reply.claims[0].jobs.len(), reply.claims[1].jobs.len()), (1, 0));
    assert_eq!(reply.claims[0].jobs[0].job.id, ids[1]);
}

pub async fn cj_21_a_claim_ends_before_a_last_attempt_that_may_not_start(world: World) {
    let jobs = world.queue_with("q", options(10, 2));
    let suspect = jobs.enqueue("suspect").await.unwrap();
    claim(&jobs, "dies").await;
    jobs.enqueue_batch([important("plain", 2), important("last", 1).max_attempts(1)])
        .await
        .unwrap();
    world.advance(11).await;
    for (admission, is_suspect) in [(Admission::NoLastAttempts, false), (Admission::NoSuspects, true)] {
        let exchange = Exchange::claim(name("q"), local("w"), 1, 9, admission);
        let reply = world.inner().exchange(exchange).await.unwrap().claims.remove(0);
        let risky = reply.risky.unwrap();
        assert_eq!(
            (
                reply.jobs.len(),
                risky.is_suspect,
                risky.is_claimed,
                risky.visibility_timeout_s
            ),
            (1, is_suspect, false, 10)
        );
    }
    assert_eq!(job(&jobs, suspect).await.attempts, 1);
}

pub async fn cj_21_only_the_culprit_dies_with_a_worker_of_two_queues(world: World) {
    // The second time, the culprit has attempts left when the good job has only its last.
    for (names, attempts) in [(["bad", "good"], 2), (["worse", "fine"], 3)] {
        let bad = world.queue_with(names[0], options(1000, attempts));
        let good = world.queue_with(names[1], options(1000, 2));
        bad.enqueue("x").await.unwrap();
        let id = good.enqueue("x").await.unwrap();
        claim(&bad, "dies").await;
        claim(&good, "dies").await;

        for _ in 1..=attempts {
            world.advance(1001).await;
            let crash = CancellationToken::new();
            let handler = async |job: &Attempt| {
                if job.queue.as_str() == bad.name() {
                    crash.cancel();
                    pending::<()>().await;
                }
                Ok(())
            };
            let has_ended = async {
                poll_while!(
                    dead(&bad).await.is_empty() || good.get_job(id).await.unwrap().is_some(),
                    yield_now().await
                );
            };
            tokio::select! {
                biased;
                () = crash.cancelled() => {}
                _ = world.store().work(&names, slots(4), handler, CancellationToken::new()) => unreachable!(),
                () = has_ended => {}
            }
        }

        assert_eq!(
            (dead(&bad).await.len(), good.get_job(id).await.unwrap()),
            (1, None)
        );
    }
}

pub async fn cj_21_beside_a_suspect_another_worker_holds_back_only_last_attempts(world: World) {
    let suspects = world.queue_with("s", options(1000, 2));
    suspects.enqueue("x").await.unwrap();
    claim(&suspects, "dies").await;
    world.advance(1001).await;
    let last = world
        .queue("a")
        .enqueue(important("x", 1).max_attempts(1))
        .await
        .unwrap();
    world.queue("b").enqueue_batch(batch(2)).await.unwrap();
    let during = async |_| assert_eq!(starts(&world, &["a", "b"], slots(1), 2, async |_| {}).await, "bb");
    Box::pin(starts(&world, &["s"], slots(1), 1, during)).await;
    assert_eq!(job(&world.queue("a"), last).await.attempts, 0);
}

pub async fn cq_19_an_urgent_job_gets_the_slot_of_the_job_that_it_has_waited_for(world: World) {
    let urgent = world.queue("u");
    let serial = vec![important("x", 1).serial("key", 1); 3];
    urgent.enqueue_batch(serial.clone()).await.unwrap();
    world.queue("b").enqueue_batch(batch(5)).await.unwrap();

    let is_over = CancellationToken::new();
    // The second job keeps the other slot.
    let during = async |number| match number {
        2 => is_over.cancelled().await,
        4 => is_over.cancel(),
        1 => poll_while!(
            world
                .store()
                .inspect()
                .await
                .unwrap()
                .queues
                .iter()
                .any(|queue| queue.running == 0),
            yield_now().await
        ),
        _ => {}
    };
    assert_eq!(starts(&world, &["b", "u"], slots(2), 4, during).await, "ubuu");

    let other = urgent.enqueue("x").await.unwrap();
    urgent.enqueue_batch(serial).await.unwrap();
    starts(&world, &["u"], slots(1), 3, async |_| {}).await;
    assert_eq!(job(&urgent, other).await.attempts, 0);
}
