//! Stops while the database does not answer (CJ-39). All times are simulated, and so exact.

use std::{future::pending, time::Duration};

use esker_coord::{CancellationToken, Error, JobError, JobState, Task, WorkOptions, WorkReport, Worker};
use esker_coord_simulation::Fault;
use esker_testing::log::Log;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    time::run_within,
    world::{RunningWorker, World, job_in, quick, run},
};

const GRACE: Duration = Duration::from_secs(10);

/// The wait for the last calls.
const LAST_CALLS: Duration = Duration::from_secs(5);

/// The most that a stop takes beyond the grace period.
const MARGIN: Duration = Duration::from_secs(15);

const LIMIT: Duration = Duration::from_mins(1);

const WARNING: &str = "the database has not answered after the grace period";

fn options() -> WorkOptions {
    WorkOptions {
        grace: GRACE,
        ..quick()
    }
}

#[test]
fn cj_39_a_worker_warns_and_counts_the_jobs_without_a_stored_outcome_as_lost() {
    run_within(LIMIT, async {
        let (log, _collecting) = Log::of_thread();
        let world = World::new();
        let queue = world.queue();
        let ids = queue
            .enqueue_batch(["early", "succeeds", "fails", "hangs"])
            .await
            .unwrap();
        let worker = RunningWorker::start(&queue, options(), async |job| {
            if job.payload.as_bytes() == b"early" {
                return Ok(());
            }
            job.stopping().cancelled().await;
            match job.payload.as_bytes() {
                b"succeeds" => Ok(()),
                b"fails" => Err(JobError::fail("no address")),
                _ => pending().await,
            }
        });
        world.script.called("ack", 1).await;

        world.script.fail_all(Fault::Unanswered);
        let stopped = Instant::now();
        let report = worker.stop().await;

        assert!((GRACE + LAST_CALLS..=GRACE + MARGIN).contains(&stopped.elapsed()));
        let expected = WorkReport {
            claimed: 4,
            acked: 1,
            lost: 3,
            ..WorkReport::default()
        };
        assert_eq!(report, expected);
        let text = log.text();
        let warnings = text
            .lines()
            .filter(|line| line.contains("WARN") && line.contains(WARNING));
        assert_eq!(warnings.count(), 1, "{text}");

        // Their claims expire, so another worker gets them.
        let (elsewhere, _) = world.another();
        let queue = elsewhere.queue("q", queue.options()).unwrap();
        world.clock.advance(301);
        let claims = queue.claim_batch("other", 4).await.unwrap();
        assert!(
            claims
                .iter()
                .map(|claim| claim.job().id)
                .eq(ids[1..].iter().copied())
        );
    });
}

#[test]
fn cj_39_a_worker_waits_five_seconds_after_the_grace_period_for_a_claim_or_an_outcome() {
    let moment = Duration::from_millis(10);
    for (call, delay, expected) in [
        ("exchange", LAST_CALLS.saturating_sub(moment), (1, 0, 1, 0)),
        ("exchange", LAST_CALLS + moment, (0, 0, 0, 0)),
        ("ack", LAST_CALLS.saturating_sub(moment), (1, 1, 0, 0)),
        ("ack", LAST_CALLS + moment, (1, 0, 0, 1)),
    ] {
        run_within(LIMIT, async {
            let (log, _collecting) = Log::of_thread();
            let world = World::new();
            let queue = world.queue();
            queue.enqueue("x").await.unwrap();
            let answer = CancellationToken::new();
            world.script.fail(call, [Fault::Halted(answer.clone())]);
            let worker = RunningWorker::start(&queue, options(), async |_| Ok(()));
            world.script.called(call, 1).await;

            worker.stop.cancel();
            sleep(GRACE + delay).await;
            answer.cancel();

            let report = worker.end().await.unwrap();
            let counts = (report.claimed, report.acked, report.released, report.lost);
            assert_eq!(counts, expected, "{call} after {delay:?}");
            assert_eq!(log.text().contains(WARNING), delay > LAST_CALLS);
        });
    }
}

#[test]
fn cj_39_a_worker_that_stops_waiting_still_returns_its_error() {
    run_within(LIMIT, async {
        let world = World::new();
        let queue = world.queue();
        queue.enqueue("x").await.unwrap();
        world.script.fail("ack", [Fault::Unanswered]);
        let worker = RunningWorker::start(&queue, options(), async |_| Ok(()));
        world.script.called("ack", 1).await;

        world.store.close().await;
        assert!(matches!(worker.end().await, Err(Error::Closed)));
    });
}

#[derive(Serialize, Deserialize)]
struct Mail;

impl Task for Mail {
    const QUEUE: &'static str = "q";
}

#[test]
fn cj_39_a_typed_worker_stops_within_the_margin_whichever_call_is_the_first_to_hang() {
    for call in [
        "schedule",
        "listen",
        "register_worker",
        "try_lock",
        "fire_schedules",
        "poll_queues",
        "exchange",
        "heartbeat",
        "end_claim",
    ] {
        run_within(LIMIT, async {
            let world = World::new();
            world.queue().enqueue(Mail.job().unwrap()).await.unwrap();
            world.script.fail(call, [Fault::Unanswered]);
            let worker = Worker::new(&world.store)
                .options(options())
                .schedule("digest", "@every 1h", Mail)
                .task(async |Mail, _| {
                    sleep(Duration::from_secs(1)).await;
                    Err::<(), _>(JobError::fail("no address"))
                })
                .on_error(async |_, _| pending().await);

            let mut stopped = None;
            let outage = async {
                world.script.called(call, 1).await;
                sleep(Duration::from_secs(2)).await;
                world.script.fail_all(Fault::Unanswered);
                stopped = Some(Instant::now());
            };
            worker.run_until(outage).await.unwrap();
            assert!(stopped.unwrap().elapsed() <= GRACE + MARGIN, "{call}");
        });
    }
}

#[test]
fn cj_39_a_worker_whose_database_answers_stops_at_once_and_without_the_warning() {
    run(async {
        let (log, _collecting) = Log::of_thread();
        let world = World::new();
        let queue = world.queue();
        let id = queue.enqueue("x").await.unwrap();
        let worker = RunningWorker::start(&queue, options(), async |job| {
            job.stopping().cancelled().await;
            Ok(())
        });
        job_in(&queue, id, JobState::Processing).await;

        let stopped = Instant::now();
        assert_eq!(worker.stop().await.acked, 1);
        assert_eq!(stopped.elapsed(), Duration::ZERO);
        assert!(!log.text().contains(WARNING));
    });
}

#[test]
fn cj_39_a_runner_of_schedules_waits_five_seconds_from_its_stop() {
    for (unanswered, stopped_at) in [
        ("listen", "listen"),
        ("try_lock", "try_lock"),
        ("release_lock", "fire_schedules"),
    ] {
        run(async {
            let world = World::new();
            world.script.fail(unanswered, [Fault::Unanswered]);
            let stop = CancellationToken::new();
            let stopping = async {
                world.script.called(stopped_at, 1).await;
                sleep(Duration::from_secs(7)).await;
                stop.cancel();
                Instant::now()
            };

            let (ended, stopped) = tokio::join!(world.store.run_schedules(stop.clone()), stopping);
            ended.unwrap();
            assert_eq!(stopped.elapsed(), LAST_CALLS, "{unanswered}");
        });
    }
}
