//! No job and no worker ends unseen: what the log and the error hooks get.

use std::{future::pending, time::Duration};

use esker_coord::{
    Attempt, CancellationToken, Clock, FailureCause, JobError, NewJob, Queue, QueueOptions, Store, Task,
    WorkOptions, Worker,
};
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_simulation::{Fault, Script};
use esker_testing::log::Log;
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::sleep};

use crate::world::{RunningWorker, job_gone, run};

#[derive(Serialize, Deserialize)]
struct Mail(String);

impl Task for Mail {
    const QUEUE: &'static str = "mails";
}

/// What an error hook gets: the job's payload, the cause, the error and the attempt.
type Death = (String, FailureCause, String, i64);

struct World {
    store: Store,
    script: Script,
    clock: Clock,
    queue: Queue,
}

impl World {
    fn new() -> Self {
        let clock = Clock::manual(1000);
        let plain = Store::new(MemoryEngine::open(Options { clock: clock.clone() }));
        let script = Script::default();
        Self {
            queue: plain.queue(Mail::QUEUE, QueueOptions::default()).unwrap(),
            store: script.wrap(plain),
            script,
            clock,
        }
    }

    /// Returns a worker whose jobs succeed, and what its hook gets.
    fn worker(&self) -> (Worker, mpsc::UnboundedReceiver<Death>) {
        let (sender, deaths) = mpsc::unbounded_channel();
        let worker = Worker::new(&self.store).task(async |_: Mail, _| Ok(()));
        let worker = worker.on_error(move |failure, job| {
            assert!(failure.is_dead);
            let payload = String::from_utf8_lossy(job.payload.as_bytes()).into_owned();
            sender
                .send((payload, failure.cause, failure.error, failure.attempt))
                .unwrap();
            async {}
        });
        (worker, deaths)
    }

    async fn add_expired_job(&self, payload: &str) {
        let job = NewJob::new(payload.to_owned()).expires_in(Duration::from_secs(1));
        self.queue.enqueue(job).await.unwrap();
        self.clock.advance(1);
    }
}

fn expired(payload: &str) -> Death {
    (payload.to_owned(), FailureCause::Expired, "expired".to_owned(), 0)
}

#[test]
fn cj_45_a_plain_worker_logs_each_failure_under_its_name() {
    let (log, _collecting) = Log::of_thread();
    run(async {
        let world = World::new();
        world
            .queue
            .enqueue(NewJob::new("x").max_attempts(2))
            .await
            .unwrap();
        for _ in 0..2 {
            world
                .queue
                .work_ready(async |_| Err(JobError::retry("down")))
                .await
                .unwrap();
            world.clock.advance(60);
        }
        world.add_expired_job("x").await;
        world.queue.work_ready(async |_| Ok(())).await.unwrap();
    });

    let text = log.text();
    let messages: Vec<_> = text
        .lines()
        .map(|line| line.split_once("outcomes: ").unwrap().1)
        .collect();
    let expected = [
        r#"a job has failed, and will be retried queue=mails job=1 attempt=1 error="down""#,
        r#"a job is dead queue=mails job=1 attempt=2 error="down""#,
        r#"a job is dead queue=mails job=2 attempt=0 error="expired""#,
    ];
    assert_eq!(messages, expected);
}

#[test]
fn cj_45_a_job_whose_step_has_reset_its_attempts_is_not_reported_dead_after_a_failed_read() {
    run(async {
        let world = World::new();
        let queue = world.store.queue(Mail::QUEUE, QueueOptions::default()).unwrap();
        queue
            .enqueue(NewJob::new("x").max_attempts(2).attempts_per_step())
            .await
            .unwrap();
        queue
            .work_ready(async |_| Err(JobError::retry("down")))
            .await
            .unwrap();
        world.clock.advance(60);

        world.script.fail("get_job", [Fault::Aborted]);
        let handler = async |job: &Attempt| {
            job.step("first", async || Ok(())).await?;
            Err(JobError::retry("down"))
        };
        let report = queue.work_ready(handler).await.unwrap();
        assert_eq!((report.retried, report.failed), (1, 0));
    });
}

#[test]
fn cj_46_a_test_reports_an_expired_job_and_the_last_attempt_of_a_lost_worker() {
    run(async {
        let world = World::new();
        world
            .queue
            .enqueue(
                NewJob::new("lost")
                    .max_attempts(1)
                    .expires_in(Duration::from_secs(302)),
            )
            .await
            .unwrap();
        world.queue.claim_one("gone").await.unwrap().unwrap();
        world.add_expired_job("late").await;
        world.clock.advance(300);

        let (worker, mut deaths) = world.worker();
        assert_eq!(worker.run_ready().await.unwrap().claimed, 0);
        drop(worker);

        let lost = (
            "lost".to_owned(),
            FailureCause::Crash,
            "max attempts exceeded".to_owned(),
            1,
        );
        assert_eq!(deaths.recv().await, Some(lost));
        assert_eq!(deaths.recv().await, Some(expired("late")));
        assert_eq!(deaths.recv().await, None);
    });
}

#[test]
fn cj_46_the_read_of_a_dead_job_is_repeated_and_delays_no_other_job() {
    run(async {
        let world = World::new();
        world.add_expired_job("late").await;
        let answer = CancellationToken::new();
        world
            .script
            .fail("get_job", [Fault::Aborted, Fault::Halted(answer.clone())]);

        let (worker, mut deaths) = world.worker();
        let scenario = async {
            world.script.called("get_job", 2).await;
            let id = world.queue.enqueue(r#""other""#).await.unwrap();
            job_gone(&world.queue, id).await;

            answer.cancel();
            assert_eq!(deaths.recv().await, Some(expired("late")));
        };
        let report = worker.run_until(scenario).await.unwrap();
        assert_eq!((report.claimed, report.failed), (1, 0));
        assert_eq!(deaths.recv().await, None);
    });
}

#[test]
fn cj_46_a_stop_reports_a_dead_job_that_it_cannot_read_without_its_payload() {
    for fault in [Fault::Aborted, Fault::Unanswered] {
        run(async {
            let world = World::new();
            world.add_expired_job("late").await;
            world.add_expired_job("later").await;
            world.script.fail("get_job", vec![fault; 1000]);

            let (worker, mut deaths) = world.worker();
            let worker = worker.options(WorkOptions {
                grace: Duration::ZERO,
                ..WorkOptions::default()
            });
            worker.run_until(world.script.called("get_job", 1)).await.unwrap();

            for expected in [Some(expired("")), Some(expired("")), None] {
                assert_eq!(deaths.recv().await, expected);
            }
        });
    }
}

#[test]
fn cj_46_a_dead_job_that_is_deleted_before_its_read_is_reported_without_its_payload() {
    run(async {
        let world = World::new();
        world.add_expired_job("late").await;
        world.script.fail("get_job", [Fault::Aborted]);

        let (worker, mut deaths) = world.worker();
        let scenario = async {
            world.script.called("get_job", 1).await;
            assert_eq!(world.queue.purge_dead().await.unwrap(), 1);
            assert_eq!(deaths.recv().await, Some(expired("")));
        };
        worker.run_until(scenario).await.unwrap();
    });
}

#[tokio::test]
async fn cj_48_a_worker_that_waits_for_signals_also_logs_its_error() {
    let (log, _collecting) = Log::of_thread();
    Worker::new(&World::new().store).run().await.unwrap_err();

    let text = log.text();
    assert!(
        text.contains("ERROR") && text.contains("at least one task"),
        "{text}"
    );
}

#[test]
fn cj_48_a_worker_logs_the_error_that_ends_it() {
    let (log, _collecting) = Log::of_thread();
    run(async {
        let (worker, _) = World::new().worker();
        let worker = worker.schedule("tea", "at tea time", Mail("tea".into()));
        tokio::spawn(worker.run_until(pending()))
            .await
            .unwrap()
            .unwrap_err();
    });

    let text = log.text();
    assert_eq!(text.lines().count(), 1, "{text}");
    assert!(text.contains("ERROR") && text.contains("at tea time"), "{text}");
}

#[test]
fn cj_48_a_worker_that_starts_during_an_outage_waits_for_its_end() {
    let (log, _collecting) = Log::of_thread();
    run(async {
        let world = World::new();
        world.script.fail("schedule", [Fault::Aborted, Fault::Unknown]);
        let id = world.queue.enqueue(r#""hello""#).await.unwrap();

        let (worker, _) = world.worker();
        let worker = worker.schedule("digest", "@daily", Mail("digest".into()));
        let report = worker.run_until(job_gone(&world.queue, id)).await.unwrap();
        assert_eq!(report.acked, 1);
        assert_eq!(world.store.inspect().await.unwrap().schedules.len(), 1);
    });

    assert_eq!(
        log.text()
            .matches("could not store the worker's options and schedules")
            .count(),
        2
    );
}

#[test]
fn cj_48_a_worker_retries_its_start_with_growing_pauses_until_its_stop() {
    run(async {
        let world = World::new();
        world.script.fail("schedule", vec![Fault::Aborted; 100]);
        let (worker, _) = world.worker();
        let worker = worker.schedule("digest", "@daily", Mail("digest".into()));

        let report = worker.run_until(sleep(Duration::from_secs(10))).await.unwrap();
        assert_eq!(report.claimed, 0);
        let tries = world.script.calls("schedule");
        assert!((9..=12).contains(&tries), "{tries} tries");
    });
}

#[test]
fn cj_48_a_worker_warns_if_it_is_dropped_and_not_if_it_is_stopped() {
    let (log, _collecting) = Log::of_thread();
    let warnings = || log.text().matches("the worker was dropped").count();
    run(async {
        let world = World::new();
        let (stopped, _) = world.worker();
        stopped.run_until(async {}).await.unwrap();
        assert_eq!(warnings(), 0);

        let (dropped, _) = world.worker();
        let task = tokio::spawn(dropped.run_until(pending()));
        let id = world.queue.enqueue(r#""hello""#).await.unwrap();
        job_gone(&world.queue, id).await;
        task.abort();
        task.await.unwrap_err();
        assert_eq!(warnings(), 1);
    });
}

#[test]
fn cj_36_a_worker_logs_its_grace_period_and_a_plain_one_only_if_a_job_is_running() {
    let (log, _collecting) = Log::of_thread();
    let notices = || {
        let text = log.text();
        let is_notice = |line: &&str| line.contains("INFO") && line.contains("grace=20s");
        text.lines().filter(is_notice).count()
    };
    let moment = || sleep(Duration::from_secs(1));

    run(async {
        let world = World::new();
        let (idle, _) = world.worker();
        idle.run_until(moment()).await.unwrap();
        assert_eq!(notices(), 1);

        for (jobs, total) in [(0, 1), (2, 2)] {
            world.queue.enqueue_batch(vec!["x"; jobs]).await.unwrap();
            let plain = RunningWorker::start(&world.queue, WorkOptions::default(), async |_| {
                sleep(Duration::from_secs(2)).await;
                Ok(())
            });
            moment().await;
            plain.stop().await;
            assert_eq!(notices(), total);
        }
    });
}
