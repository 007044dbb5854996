//! Typed tasks with options and batches, and the calls that take a `Duration`.

use std::time::Duration;

use esker_coord::{
    Attempt, CancellationToken, Clock, JobError, NewJob, QueueOptions, Repeat, SettingsChange, Start, Store,
    Task, WorkOptions, Worker,
};
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::{AppCode, Declarations, JobOptions};
use serde::{Deserialize, Serialize};

use crate::world::{START, run, run_ready_tasks};

#[derive(Serialize, Deserialize)]
struct Mail(String);

impl Task for Mail {
    const QUEUE: &'static str = "q";

    fn options() -> QueueOptions {
        QueueOptions {
            max_attempts: 7,
            ..QueueOptions::default()
        }
    }
}

fn mail(to: &str) -> Mail {
    Mail(to.to_owned())
}

fn open(clock: &Clock) -> Store {
    Store::new(MemoryEngine::open(Options { clock: clock.clone() }))
}

/// Just over four seconds.
const FIVE: Duration = Duration::from_millis(4001);

#[test]
fn cj_42_options_reach_single_jobs_batches_transactions_children_and_schedules() {
    run(async {
        let clock = Clock::manual(START);
        let store = open(&clock);
        let plain = store.tasks::<Mail>().unwrap();
        let urgent = plain
            .using(|job, mail| job.priority(1).unique(&mail.0, Repeat::Skip))
            .using(|job, _| job.priority(9));

        let first = urgent.enqueue(mail("a")).await.unwrap();
        let repeat = urgent.enqueue_or_find(mail("a")).await.unwrap();
        assert_eq!((repeat.id, repeat.is_repeat), (first, true));
        let batch = urgent.enqueue_batch([mail("b"), mail("a")]).await.unwrap();
        assert_eq!(batch[1], first);

        let mut transaction = store.begin().await.unwrap();
        urgent.enqueue_in(&mut transaction, mail("c")).await.unwrap();
        urgent
            .enqueue_batch_in(&mut transaction, &[mail("d")])
            .await
            .unwrap();
        transaction.commit().await.unwrap();
        let mut transaction = store.begin().await.unwrap();
        urgent
            .enqueue_batch_in(&mut transaction, [mail("lost")])
            .await
            .unwrap();
        drop(transaction);

        plain.enqueue(mail("a")).await.unwrap();
        urgent.schedule("digest", "@every 1s", mail("e")).await.unwrap();
        clock.advance(1);

        let parents = store.queue("parents", QueueOptions::default()).unwrap();
        parents.enqueue("parent").await.unwrap();
        let children = plain.using(|job, _| job.priority(9));
        let spawn = async |job: &Attempt| children.spawn(job, "mails", [mail("child")]).await;
        parents.work_ready(spawn).await.unwrap();

        let log = crate::worker::Log::default();
        let worker = Worker::with_state(&store, log.clone()).task(async |Mail(to), job| {
            job.state()
                .add(format!("{to} {} {}", job.priority, job.options.max_attempts));
            Ok(())
        });
        worker.run_ready().await.unwrap();
        assert_eq!(
            log.take(),
            ["a 9 7", "b 9 7", "c 9 7", "d 9 7", "child 9 7", "e 9 7", "a 0 7"]
        );
    });
}

#[test]
fn options_round_a_duration_up_to_seconds() {
    for (duration, seconds) in [
        (Duration::from_secs(4), 4),
        (FIVE, 5),
        (Duration::new(4, 1), 5),
        (Duration::MAX, i64::MAX),
    ] {
        let job = || NewJob::new("x");
        assert_eq!(job().delay(duration), job().start(Start::After(seconds)));
        let whole = Duration::from_secs(seconds.unsigned_abs());
        assert_eq!(job().expires_in(duration), job().expires_in(whole));
        assert_eq!(
            job().keep_idempotency_key(duration),
            job().keep_idempotency_key(whole)
        );

        let change = SettingsChange::new();
        assert_eq!(change.rate_per(3, duration), change.rate_per(3, whole));
        assert_eq!(change.keep_done(duration), change.keep_done(whole));
        assert_eq!(change.keep_dead(duration), change.keep_dead(whole));
        assert_eq!(change.keep_journal(duration), change.keep_journal(whole));

        let options = QueueOptions::default();
        assert_eq!(options.visibility_timeout(duration).visibility_timeout_s, seconds);
        assert_eq!(options.backoff_base(duration).backoff_base_s, seconds);
        assert_eq!(
            options.dead_letter_retention(duration).dead_letter_retention_s,
            Some(seconds)
        );
    }
}

#[test]
fn the_calls_of_a_claim_and_of_a_handler_round_a_duration_up_to_seconds() {
    run(async {
        let store = open(&Clock::manual(START));
        let queue = store.queue("q", QueueOptions::default()).unwrap();
        let job = async |id| queue.get_job(id).await.unwrap().unwrap();
        let ids = queue
            .enqueue_batch(["retry", "snooze", "heartbeat"])
            .await
            .unwrap();
        let claims = queue.claim_batch("w", 3).await.unwrap();
        claims[0].retry_in(None, FIVE).await.unwrap();
        claims[1].snooze_for(FIVE).await.unwrap();
        claims[2].heartbeat_for(FIVE).await.unwrap();
        assert_eq!(job(ids[2]).await.claim_expires_at, Some(START + 5));

        let calls = ["retry", "snooze", "sleep", "wait", "receive", "join"];
        let of_handler = queue.enqueue_batch(calls).await.unwrap();
        let children = store.queue("children", QueueOptions::default()).unwrap();
        let handler = async |job: &Attempt| match job.payload.as_bytes() {
            b"retry" => Err(JobError::retry_in("again", FIVE)),
            b"snooze" => Err(JobError::snooze_for(FIVE)),
            b"sleep" => job.sleep("step", FIVE).await,
            b"wait" => job.wait::<()>("step", FIVE).await.map(drop),
            b"receive" => job.receive::<()>("step", FIVE).await.map(drop),
            _ => {
                job.spawn("step", &children, ["child"]).await?;
                job.join_within("step", FIVE).await.map(drop)
            }
        };
        queue.work_ready(handler).await.unwrap();

        for id in ids[..2].iter().chain(&of_handler) {
            let job = job(*id).await;
            let attempts = i64::from(job.payload.as_bytes() == b"retry");
            assert_eq!((job.run_at, job.attempts), (START + 5, attempts), "{job:?}");
        }
    });
}

#[test]
fn cd_12_a_schedule_declares_its_tasks_options_only_if_no_worker_has() {
    run(async {
        let store = open(&Clock::manual(START));
        let mails = store.tasks::<Mail>().unwrap();
        let plain = store.queue(Mail::QUEUE, QueueOptions::default()).unwrap();
        let declared_attempts = async || {
            let id = plain.enqueue("x").await.unwrap();
            let job = plain.get_job(id).await.unwrap().unwrap();
            assert!(plain.cancel(id).await.unwrap());
            job.options.max_attempts
        };
        mails.schedule("ada", "@daily", mail("ada")).await.unwrap();
        assert_eq!(declared_attempts().await, 7);

        let newer = JobOptions {
            max_attempts: Some(2),
            ..JobOptions::default()
        };
        let mut code = AppCode::default();
        code.add_queue(plain.clone(), SettingsChange::new(), newer)
            .unwrap();
        Declarations::store(&store, None, code).await.unwrap();
        mails.schedule("bob", "@daily", mail("bob")).await.unwrap();
        assert_eq!(declared_attempts().await, 2);

        // The start of a worker replaces the declaration (CQ-27).
        let stop = CancellationToken::new();
        let working = Box::pin(mails.work(WorkOptions::default(), async |_, _| Ok(()), stop.clone()));
        let stopping = async {
            run_ready_tasks().await;
            stop.cancel();
        };
        tokio::join!(working, stopping).0.unwrap();
        assert_eq!(declared_attempts().await, 7);
    });
}

#[test]
fn cd_09_a_typed_task_cannot_take_the_schedule_of_another_queue() {
    run(async {
        let store = open(&Clock::manual(START));
        store
            .schedule("nightly", "@every 1d", "other", "x")
            .await
            .unwrap();
        let mails = store.tasks::<Mail>().unwrap();
        assert!(mails.schedule("nightly", "@hourly", mail("ada")).await.is_err());
        let kept = store.get_schedule("nightly").await.unwrap().unwrap();
        assert_eq!((kept.queue.as_str(), kept.spec.as_str()), ("other", "@every 1d"));
    });
}
