//! The typed worker: its handlers, middleware, error hooks and schedules.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use esker_coord::{
    CancellationToken, Error, FailureCause, JobContext, JobError, JobState, QueueOptions, SettingsChange,
    Task, WorkOptions, Worker,
};
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::sleep};

use crate::{
    time::run_within,
    world::{World, job_gone, job_in, job_when, quick, run},
};

#[derive(Serialize, Deserialize)]
struct Mail(String);

impl Task for Mail {
    const QUEUE: &'static str = "q";
}

#[derive(Serialize, Deserialize)]
struct Resize(u32);

impl Task for Resize {
    const QUEUE: &'static str = "pictures";

    fn options() -> QueueOptions {
        QueueOptions {
            max_attempts: 7,
            ..QueueOptions::default()
        }
    }
}

/// A task that JSON cannot encode, because the keys of its map are not strings.
#[derive(Serialize, Deserialize)]
struct Unencodable(BTreeMap<(u8, u8), u8>);

impl Task for Unencodable {
    const QUEUE: &'static str = "unencodable";
}

/// The lines that handlers write, in order.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    pub(crate) fn add(&self, line: impl Into<String>) {
        self.0.lock().unwrap().push(line.into());
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

async fn enqueue_mail(world: &World, text: &str) -> i64 {
    let mails = world.store.tasks::<Mail>().unwrap();
    mails.enqueue(Mail(text.into())).await.unwrap()
}

fn logging_worker(world: &World, log: &Log) -> Worker<Log> {
    Worker::with_state(&world.store, log.clone()).task(async |Mail(text), job| {
        job.state().add(text);
        Ok(())
    })
}

#[test]
fn cj_27_each_task_reaches_its_handler_and_a_bad_payload_only_kills_its_job() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let broken = world
            .queue()
            .enqueue(esker_coord::NewJob::new("{").max_attempts(1))
            .await
            .unwrap();
        let pictures = world.store.tasks::<Resize>().unwrap();
        let picture = pictures.enqueue(Resize(64)).await.unwrap();

        let worker = logging_worker(&world, &log).task(async |Resize(width), job| {
            job.store()
                .tasks::<Mail>()?
                .enqueue(Mail(format!("resized to {width}")))
                .await?;
            Ok(())
        });
        let stop = CancellationToken::new();
        let working = tokio::spawn(worker.run_until(stop.clone().cancelled_owned()));
        job_gone(pictures.queue(), picture).await;
        job_gone(&world.queue(), picture + 1).await;
        job_in(&world.queue(), broken, JobState::Dead).await;
        stop.cancel();

        let report = working.await.unwrap().unwrap();
        assert_eq!((report.acked, report.failed), (2, 1));
        assert_eq!(log.take(), ["resized to 64"]);
    });
}

#[test]
fn cj_27_a_wrong_setup_is_refused_before_any_job_is_claimed() {
    run(async {
        let world = World::new();
        let log = Log::default();
        enqueue_mail(&world, "waits").await;
        let worker = || logging_worker(&world, &log);
        let hourly = |worker: Worker<Log>| worker.schedule("s", "0 * * * *", Resize(1));
        let with_outbox = |worker: Worker<Log>, name| worker.outbox(name, async |_| Ok(()));
        let unencodable = Unencodable(BTreeMap::from([((1, 2), 3)]));
        let no_slots = WorkOptions {
            concurrency: 0,
            ..WorkOptions::default()
        };

        for (worker, reason) in [
            (Worker::with_state(&world.store, log.clone()), "at least one task"),
            (worker().task(async |_: Mail, _| Ok(())), "two handlers"),
            (hourly(hourly(worker())), "two schedules"),
            (worker().schedule("s", "at tea time", Resize(1)), "at tea time"),
            (worker().schedule("s", "@daily", unencodable), "invalid job"),
            (with_outbox(worker(), " "), "cannot serve an outbox"),
            (with_outbox(with_outbox(worker(), "o"), "o"), "two handlers"),
            (hourly(worker()).options(no_slots), "concurrency"),
        ] {
            assert!(worker.run_ready().await.is_err(), "{reason}");
            let error = worker.run_until(pending()).await.unwrap_err();
            assert!(error.report().contains(reason), "{}", error.report());
        }
        assert!(log.take().is_empty());
        assert_eq!(world.store.inspect().await.unwrap().schedules, []);

        let closing = async {
            job_gone(&world.queue(), 1).await;
            world.store.close().await;
            pending::<()>().await;
        };
        assert!(matches!(
            hourly(worker()).run_until(closing).await,
            Err(Error::Closed)
        ));
    });
}

#[test]
fn cj_27_a_stop_lets_handlers_finish_and_drops_the_others_before_their_release() {
    run(async {
        let world = World::new();
        enqueue_mail(&world, "finishes").await;
        let stuck = enqueue_mail(&world, "hangs").await;

        let (started, mut starts) = mpsc::unbounded_channel();
        let options = WorkOptions {
            grace: Duration::from_millis(200),
            ..WorkOptions::default()
        };
        let worker = Worker::with_state(&world.store, started).options(options);
        let worker = worker.task(async |Mail(text), job| {
            job.state().send(())?;
            job.stopping().cancelled().await;
            if text == "hangs" {
                pending::<()>().await;
            }
            Ok(())
        });
        let both_have_started = async {
            starts.recv().await;
            starts.recv().await;
        };
        let report = worker.run_until(both_have_started).await.unwrap();

        assert_eq!((report.acked, report.released), (1, 1));
        assert!(starts.is_closed(), "no task still has the worker's state");
        assert_eq!(job_in(&world.queue(), stuck, JobState::Pending).await.attempts, 0);
    });
}

#[test]
fn cj_27_a_result_that_is_not_json_does_not_fail_its_job() {
    run(async {
        let world = World::new();
        let pictures = world.store.tasks::<Resize>().unwrap();
        // JSON has no such keys.
        let worker = Worker::new(&world.store).task(async |_: Resize, _| Ok(BTreeMap::from([((1, 2), 3)])));

        for has_journal in [false, true] {
            pictures.queue().keep_journal(has_journal).await.unwrap();
            let id = pictures.enqueue(Resize(1)).await.unwrap();
            assert_eq!(worker.run_ready().await.unwrap().acked, 1);
            let error = pictures.queue().outcome(id).await.unwrap_err();
            assert!(error.to_string().contains("is not JSON"), "{error}");
        }
    });
}

#[test]
fn cj_27_a_run_that_times_out_or_fails_in_its_middleware_leaves_no_result() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        queue
            .configure(SettingsChange::new().keep_done(Duration::from_hours(1)))
            .await
            .unwrap();
        let id = enqueue_mail(&world, "x").await;

        let worker = Worker::new(&world.store)
            .task(async |_: Mail, job| {
                if job.attempts == 1 {
                    job.set_timeout(Duration::ZERO);
                    job.cancellation().cancelled().await;
                }
                Ok(job.attempts)
            })
            .middleware(async |job, next| {
                next.run().await?;
                if job.attempts == 2 {
                    Err("not yet".into())
                } else {
                    Ok(())
                }
            });
        for _ in 0..3 {
            assert_eq!(worker.run_ready().await.unwrap().claimed, 1);
            world.clock.advance(60);
        }

        assert_eq!(queue.steps(id).await.unwrap()[0].value, Some("3".into()));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cj_28_a_blocked_handler_keeps_its_claim_and_stalls_no_other() {
    let world = World::new();
    let queue = world.queue();
    let blocked = enqueue_mail(&world, "blocks").await;
    let gate = Arc::new(tokio::sync::Mutex::new(()));
    let closed = gate.lock().await;

    let worker = Worker::with_state(&world.store, Arc::clone(&gate)).options(quick());
    let worker = worker.task(async |Mail(text), job| {
        if text == "blocks" {
            tokio::task::block_in_place(|| drop(job.state().blocking_lock()));
        }
        Ok(())
    });
    let scenario = async {
        let deadline = job_in(&queue, blocked, JobState::Processing)
            .await
            .claim_expires_at;
        job_gone(&queue, enqueue_mail(&world, "passes").await).await;

        world.clock.advance(10);
        job_when(&queue, blocked, |job| job.unwrap().claim_expires_at > deadline).await;
        drop(closed);
    };
    assert_eq!(worker.run_until(scenario).await.unwrap().acked, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cj_28_a_blocked_handler_that_times_out_keeps_its_slot_and_loses_its_job_after_the_grace_period() {
    let world = World::new();
    let queue = world.queue();
    let blocked = enqueue_mail(&world, "blocks").await;
    let next = enqueue_mail(&world, "waits").await;
    let gate = Arc::new(tokio::sync::Mutex::new(()));
    let closed = gate.lock().await;

    // The worker gives each aborted task a second, so a shorter grace period would not show.
    let grace = Duration::from_millis(1200);
    let options = WorkOptions {
        concurrency: 1,
        grace,
        ..WorkOptions::default()
    };
    let worker = Worker::with_state(&world.store, Arc::clone(&gate)).options(options);
    let worker = worker.task(async |Mail(text), job| {
        if text == "blocks" {
            job.set_timeout(Duration::ZERO);
            tokio::task::block_in_place(|| drop(job.state().blocking_lock()));
        }
        Ok(())
    });

    let began = Instant::now();
    let scenario = async {
        let given_back = job_when(&queue, blocked, |job| job.unwrap().last_error.is_some()).await;
        assert_eq!(given_back.unwrap().last_error.unwrap(), "timed out");
        assert!(began.elapsed() >= grace);

        // A wrong claim needs some time to show.
        sleep(Duration::from_millis(50)).await;
        assert_eq!(queue.get_job(next).await.unwrap().unwrap().attempts, 0);

        drop(closed);
        job_gone(&queue, next).await;
    };
    let report = worker.run_until(scenario).await.unwrap();
    assert_eq!((report.retried, report.acked), (1, 1));
}

#[cfg(feature = "sqlite")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cj_28_open_transactions_and_blocking_writers_share_one_sqlite_file() {
    use esker_coord::sqlite::rusqlite::Connection;

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("app.db").display().to_string();
    let store = esker_coord::open(&path).await.unwrap();
    let connection = Connection::open(&path).unwrap();
    connection.execute_batch("CREATE TABLE sizes (width)").unwrap();
    let pictures = store.tasks::<Resize>().unwrap();
    let ids = pictures
        .queue()
        .enqueue_batch((0..100).map(|width| Resize(width).job().unwrap()))
        .await
        .unwrap();

    let worker = Worker::with_state(&store, path).task(async |Resize(width), job| {
        tokio::task::block_in_place(|| {
            let connection = Connection::open(job.state())?;
            connection.busy_timeout(Duration::from_mins(1))?;
            connection.execute("INSERT INTO sizes VALUES (?1)", [width])
        })?;

        let mut transaction = job.store().begin().await?;
        job.ack_in(&mut transaction).await?;
        Ok(transaction.commit().await?)
    });
    let all_are_done = async {
        for id in ids {
            job_gone(pictures.queue(), id).await;
        }
    };
    let report = worker.run_until(all_are_done).await.unwrap();

    let rows: i64 = connection
        .query_one("SELECT count(*) FROM sizes", [], |row| row.get(0))
        .unwrap();
    assert_eq!((report.claimed, report.acked, rows), (100, 100, 100));
    store.close().await;
}

#[test]
fn cj_29_the_first_middleware_is_the_outermost_and_can_refuse_a_job() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let worker = logging_worker(&world, &log)
            .middleware(async |job, next| {
                job.state().add("before");
                let result = next.run().await;
                job.state().add(
                    result
                        .as_ref()
                        .map_or_else(JobError::to_string, |()| "after".into()),
                );
                result
            })
            .middleware(async |job, next| match job.payload.as_bytes().len() {
                ..10 => next.run().await,
                _ => Err(JobError::fail("too long")),
            });
        enqueue_mail(&world, "short").await;
        enqueue_mail(&world, "a rather long mail").await;

        assert_eq!(worker.run_ready().await.unwrap().failed, 1);
        assert_eq!(log.take(), ["before", "short", "after", "before", "too long"]);
    });
}

async fn misbehave<S>(Mail(how): Mail, job: JobContext<S>) -> Result<(), JobError> {
    match how.as_str() {
        "retry" => Err("down".into()),
        "fail" => Err(JobError::fail("no address")),
        "snooze" => Err(JobError::snooze_for(Duration::from_mins(1))),
        "panic" => panic!("a bug"),
        "hang" => {
            job.set_timeout(Duration::ZERO);
            pending().await
        }
        _ => Ok(()),
    }
}

#[test]
fn cj_29_hooks_get_each_stored_failure_and_nothing_else_even_if_one_panics() {
    run(async {
        let world = World::new();
        let (sender, mut failures) = mpsc::unbounded_channel();
        let worker = Worker::with_state(&world.store, sender)
            .task(misbehave)
            .on_error(async |_, _| panic!("a bug in a hook"))
            .on_error(async |failure, job| job.state().send((job.id, failure)).unwrap());
        enqueue_mail(&world, "succeed").await;
        enqueue_mail(&world, "snooze").await;

        let scenario = async {
            for (how, cause, error, is_dead) in [
                ("retry", FailureCause::Error, "down", false),
                ("fail", FailureCause::Error, "no address", true),
                ("panic", FailureCause::Panic, "panicked: a bug", false),
                ("hang", FailureCause::Timeout, "timed out", false),
            ] {
                let id = enqueue_mail(&world, how).await;
                let (failed_job, failure) = failures.recv().await.unwrap();
                assert_eq!(
                    (failed_job, failure.cause, &*failure.error, failure.is_dead),
                    (id, cause, error, is_dead)
                );

                let stored = world.queue().get_job(id).await.unwrap().unwrap();
                assert_eq!(stored.last_error, Some(failure.error));
            }
        };
        assert_eq!(worker.run_until(scenario).await.unwrap().claimed, 6);
        assert_eq!(failures.recv().await, None);
    });
}

#[test]
fn cj_30_a_test_runs_due_schedules_and_a_running_worker_fires_them_too() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let worker = logging_worker(&world, &log).schedule("digest", "0 * * * *", Mail("digest".into()));
        assert_eq!(worker.run_ready().await.unwrap().claimed, 0);

        world.clock.advance(3599 - world.clock.now());
        assert_eq!(worker.run_ready().await.unwrap().claimed, 0);
        world.clock.advance(1);
        assert_eq!(worker.run_ready().await.unwrap().acked, 1);
        assert_eq!(log.take(), ["digest"]);

        world.clock.advance(3600);
        let has_fired = async {
            while log.take().is_empty() {
                tokio::task::yield_now().await;
            }
        };
        assert_eq!(worker.run_until(has_fired).await.unwrap().acked, 1);
    });
}

#[test]
fn cj_30_a_released_job_ends_only_the_run_of_its_own_queue() {
    run(async {
        let world = World::new();
        let worker = logging_worker(&world, &Log::default())
            .task(async |_: Resize, _| Err::<(), _>(JobError::release()));
        world
            .store
            .tasks::<Resize>()
            .unwrap()
            .enqueue(Resize(1))
            .await
            .unwrap();
        enqueue_mail(&world, "one").await;
        enqueue_mail(&world, "two").await;

        let report = worker.run_ready().await.unwrap();
        assert_eq!((report.released, report.acked), (1, 2));
    });
}

#[test]
fn cj_30_run_ready_goes_on_after_a_snooze_and_runs_the_jobs_that_handlers_add() {
    run(async {
        let world = World::new();
        let worker =
            Worker::new(&world.store)
                .task(async |_: Resize, _| Ok(()))
                .task(async |Mail(text), job| {
                    if text == "snoozes" {
                        return Err(JobError::snooze_for(Duration::from_mins(1)));
                    }
                    job.store().tasks::<Resize>()?.enqueue(Resize(1)).await?;
                    Ok(())
                });
        enqueue_mail(&world, "snoozes").await;
        enqueue_mail(&world, "adds a picture").await;

        let report = worker.run_ready().await.unwrap();
        assert_eq!((report.released, report.acked), (1, 2));
    });
}

#[test]
fn cj_30_every_worker_runs_its_schedules_and_those_of_the_store() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let mails = world.store.tasks::<Mail>().unwrap();
        mails
            .schedule("other", "@every 1m", Mail("other".into()))
            .await
            .unwrap();
        world.clock.advance(60);
        let moment = || sleep(Duration::from_secs(1));

        logging_worker(&world, &log).run_until(moment()).await.unwrap();
        assert_eq!(log.take(), ["other"]);

        let scheduling = logging_worker(&world, &log)
            .schedule("small", "@every 10s", Resize(1))
            .schedule("large", "@every 10s", Resize(2));
        let scenario = async {
            moment().await;
            world.clock.advance(10);
            moment().await;
        };
        scheduling.run_until(scenario).await.unwrap();

        let pictures = world.store.tasks::<Resize>().unwrap();
        let fired = pictures.queue().claim_batch("w", 9).await.unwrap();
        let attempts: Vec<_> = fired.iter().map(|held| held.job().options.max_attempts).collect();
        assert_eq!(attempts, [7, 7]);
    });
}

#[test]
fn co_04_a_delivery_that_hangs_times_out_after_a_minute_or_its_own_time() {
    run_within(Duration::from_mins(5), async {
        let world = World::new();
        let outbox = world.store.outbox("hooks").unwrap();
        for (work_s, own_timeout_s, error) in [
            (59, None, None),
            (61, None, Some("timed out")),
            (61, Some(62), None),
        ] {
            let id = outbox.enqueue("x").await.unwrap();
            let deliver = async |job: &esker_coord::Attempt| {
                if let Some(seconds) = own_timeout_s {
                    job.set_timeout(Duration::from_secs(seconds));
                }
                sleep(Duration::from_secs(work_s)).await;
                Ok(())
            };
            assert!(outbox.run_once("w", deliver).await.unwrap());
            let job = outbox.queue().get_job(id).await.unwrap();
            assert_eq!(job.and_then(|job| job.last_error).as_deref(), error, "{work_s}");
        }
    });
}

#[test]
fn co_04_a_longer_visibility_timeout_lengthens_a_delivery_and_a_shorter_one_does_not_cut_it() {
    for (visibility_timeout_s, work_s, error) in [(90, 89, None), (90, 91, Some("timed out")), (10, 59, None)]
    {
        run_within(Duration::from_mins(2), async {
            let world = World::new();
            let outbox = world.store.outbox("hooks").unwrap();
            let options = esker_coord_runtime::JobOptions {
                visibility_timeout_s: Some(visibility_timeout_s),
                ..esker_coord_runtime::JobOptions::default()
            };
            let id = outbox.enqueue(options.job("x").unwrap()).await.unwrap();
            let deliver = async |_: &esker_coord::Attempt| {
                sleep(Duration::from_secs(work_s)).await;
                Ok(())
            };
            assert!(outbox.run_once("w", deliver).await.unwrap());
            let job = outbox.queue().get_job(id).await.unwrap();
            assert_eq!(job.and_then(|job| job.last_error).as_deref(), error, "{work_s}");
        });
    }
}
