//! Workers and their handlers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use esker_coord::{
    CancellationToken, Error, JobError, JobState, NewJob, Payload, QueueOptions, Start, WorkOptions,
    WorkReport,
};
use tokio::{sync::Semaphore, time::sleep};

use crate::{
    time::run_within,
    worker::Log,
    world::{RunningWorker, START, World, job_gone, job_in, quick, run, run_ready_tasks},
};

#[test]
fn cq_07_a_worker_reads_only_after_a_wake_or_at_a_due_time() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let worker = RunningWorker::start(&queue, quick(), async |_| Ok(()));
        world.script.called("poll_queues", 1).await;
        run_ready_tasks().await;
        assert_eq!(world.script.calls("exchange"), 1);

        let ready = queue.enqueue("ready").await.unwrap();
        job_gone(&queue, ready).await;
        let later = NewJob::new("delayed").start(Start::After(10));
        let delayed = queue.enqueue(later).await.unwrap();
        run_ready_tasks().await;
        let looked = world.script.calls("exchange");
        world.clock.advance(9);
        run_ready_tasks().await;
        assert_eq!(world.script.calls("exchange"), looked);
        world.clock.advance(1);
        job_gone(&queue, delayed).await;

        // Jobs of other queues do not wake the worker.
        run_ready_tasks().await;
        let looked = world.script.calls("exchange");
        let other = world.store.queue("other", QueueOptions::default()).unwrap();
        other.enqueue("x").await.unwrap();
        run_ready_tasks().await;
        assert_eq!(world.script.calls("exchange"), looked);

        let report = worker.stop().await;
        assert_eq!((report.claimed, report.acked), (2, 2));
    });
}

#[test]
fn cq_07_no_more_handlers_run_than_the_options_say_and_a_free_one_gets_the_next_job() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let mut ids = Vec::new();
        for _ in 0..7 {
            ids.push(queue.enqueue("x").await.unwrap());
        }

        let running = Arc::new(AtomicUsize::new(0));
        let most = Arc::new(AtomicUsize::new(0));
        let gate = Arc::new(Semaphore::new(0));
        let options = WorkOptions {
            concurrency: 3,
            ..quick()
        };
        let (in_handler, counted, opened) = (running.clone(), most.clone(), gate.clone());
        let worker = RunningWorker::start(&queue, options, async move |_| {
            counted.fetch_max(in_handler.fetch_add(1, SeqCst) + 1, SeqCst);
            opened.acquire().await.unwrap().forget();
            in_handler.fetch_sub(1, SeqCst);
            Ok(())
        });

        job_in(&queue, ids[2], JobState::Processing).await;
        run_ready_tasks().await;
        assert_eq!(running.load(SeqCst), 3);
        assert_eq!(
            queue.get_job(ids[3]).await.unwrap().unwrap().state,
            JobState::Pending
        );

        gate.add_permits(1);
        job_in(&queue, ids[3], JobState::Processing).await;
        gate.add_permits(6);
        for id in ids {
            job_gone(&queue, id).await;
        }
        assert_eq!(most.load(SeqCst), 3);
        assert_eq!(worker.stop().await.acked, 7);
    });
}

#[test]
fn cq_03_the_handlers_result_decides_about_the_job() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let names = ["done", "down", "later", "never", "panic", "undecodable", "spent"];
        let mut ids = Vec::new();
        for name in names {
            let attempts = if name == "spent" { 1 } else { 3 };
            ids.push(
                queue
                    .enqueue(NewJob::new(name).max_attempts(attempts))
                    .await
                    .unwrap(),
            );
        }

        let worker = RunningWorker::start(&queue, quick(), async |job| match job.payload.as_bytes() {
            b"done" => Ok(()),
            b"later" => Err(JobError::retry_in("not now", Duration::from_secs(77))),
            b"never" => Err(JobError::fail("no such customer")),
            b"panic" => panic!("at {}", job.attempts),
            b"undecodable" => {
                job.payload_as::<u32>()?;
                Ok(())
            }
            _ => Err(std::io::Error::other("host is down").into()),
        });

        job_gone(&queue, ids[0]).await;
        for (index, state, error, delay) in [
            (1, JobState::Pending, "host is down", 3..=5),
            (2, JobState::Pending, "not now", 77..=77),
            (3, JobState::Dead, "no such customer", 0..=0),
            (4, JobState::Pending, "panicked: at 1", 3..=5),
            (6, JobState::Dead, "host is down", 0..=0),
        ] {
            let job = job_in(&queue, ids[index], state).await;
            assert_eq!(job.last_error.as_deref(), Some(error), "{}", names[index]);
            assert!(
                delay.contains(&(job.run_at - START)),
                "{}: {}",
                names[index],
                job.run_at
            );
            assert_eq!(job.attempts, 1);
        }

        let undecodable = job_in(&queue, ids[5], JobState::Dead).await;
        let error = undecodable.last_error.unwrap();
        assert!(
            error.starts_with("the payload cannot be encoded or decoded: "),
            "{error}"
        );

        let expected = WorkReport {
            claimed: 7,
            acked: 1,
            retried: 3,
            failed: 3,
            panicked: 1,
            ..WorkReport::default()
        };
        assert_eq!(worker.stop().await, expected);
    });
}

#[test]
fn cq_10_a_payload_that_cannot_be_decoded_is_claimed_once() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let id = queue.enqueue("{").await.unwrap();
        let worker = RunningWorker::start(&queue, quick(), async |job| {
            job.payload_as::<Vec<u8>>()?;
            Ok(())
        });
        assert_eq!(job_in(&queue, id, JobState::Dead).await.attempts, 1);
        assert_eq!(worker.stop().await.failed, 1);
    });
}

#[test]
fn cq_02_two_workers_share_a_queue_and_no_job_is_done_twice() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let jobs = (0..200_u32).map(|n| Payload::json(&n).unwrap());
        queue.enqueue_batch(jobs).await.unwrap();

        let done = Arc::new(Semaphore::new(0));
        let workers = [(); 2].map(|()| {
            let done = done.clone();
            RunningWorker::start(&queue, quick(), async move |_| {
                tokio::task::yield_now().await;
                done.add_permits(1);
                Ok(())
            })
        });

        done.acquire_many(200).await.unwrap().forget();
        let mut acked = 0;
        for worker in workers {
            let report = worker.stop().await;
            assert_eq!((report.acked, report.lost), (report.claimed, 0));
            acked += report.acked;
        }
        assert_eq!((acked, done.available_permits()), (200, 0));
    });
}

#[test]
fn cx_05_options_that_cannot_work_are_refused_before_anything_is_asked() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let refused = async |options: WorkOptions| {
            let worked = queue
                .work(options, async |_| Ok(()), CancellationToken::new())
                .await;
            worked.unwrap_err()
        };

        for (concurrency, prefetch, heartbeats, named) in [
            (0, 0, 3, "concurrency"),
            (65_537, 0, 3, "concurrency"),
            (1, 65_537, 3, "prefetch"),
            (1, 0, 0, "heartbeats"),
            (1, 0, 1, "heartbeats"),
        ] {
            let options = WorkOptions {
                concurrency,
                prefetch,
                heartbeats,
                ..WorkOptions::default()
            };
            match refused(options).await {
                Error::InvalidOption { option, .. } => assert_eq!(option, named),
                other => panic!("{other}"),
            }
        }

        let nobody = WorkOptions {
            worker: " ".into(),
            ..WorkOptions::default()
        };
        assert!(matches!(refused(nobody).await, Error::InvalidName { .. }));
        assert_eq!(world.script.calls("listen") + world.script.calls("exchange"), 0);
    });
}

#[test]
fn co_01_a_delivery_that_panics_is_tried_again() {
    run(async {
        let world = World::new();
        let outbox = world.store.outbox("hooks").unwrap();
        let id = outbox.enqueue("x").await.unwrap();
        assert!(outbox.run_once("w", async |_| panic!("no")).await.unwrap());
        let job = job_in(outbox.queue(), id, JobState::Pending).await;
        assert_eq!(job.last_error.as_deref(), Some("panicked: no"));
        assert!((3..=5).contains(&(job.run_at - START)));
        assert!(!outbox.run_once("w", async |_| Ok(())).await.unwrap());
        world.clock.advance(5);
        assert!(outbox.run_once("w", async |_| Ok(())).await.unwrap());
        assert!(outbox.queue().get_job(id).await.unwrap().is_none());
    });
}

#[test]
fn co_02_an_outbox_makes_several_deliveries_at_once_until_it_is_stopped() {
    run(async {
        let world = World::new();
        let outbox = world.store.outbox("hooks").unwrap();
        let mut ids = Vec::new();
        for _ in 0..4 {
            ids.push(outbox.enqueue("x").await.unwrap());
        }

        let together = Arc::new(tokio::sync::Barrier::new(4));
        let stop = CancellationToken::new();
        let (running, stopped) = (outbox.clone(), stop.clone());
        let delivering = tokio::spawn(async move {
            let delivery = async move |_: &esker_coord::Attempt| {
                together.wait().await;
                Ok(())
            };
            running.run(WorkOptions::default(), delivery, stopped).await
        });

        for id in ids {
            job_gone(outbox.queue(), id).await;
        }
        stop.cancel();
        assert_eq!(delivering.await.unwrap().unwrap().acked, 4);
    });
}

#[test]
fn cj_21_a_suspect_holds_up_only_one_busy_worker() {
    run(async {
        let world = World::new();
        let queue = world.queue();
        let suspect = queue
            .enqueue(NewJob::new("suspect").max_attempts(2))
            .await
            .unwrap();
        queue.claim_one("dies").await.unwrap();
        queue.enqueue(NewJob::new("long").priority(1)).await.unwrap();
        world.clock.advance(301);

        let starts = Log::default();
        let long_may_end = CancellationToken::new();
        let (log, may_end, jobs) = (starts.clone(), long_may_end.clone(), queue.clone());
        let worker = RunningWorker::start(&queue, quick(), async move |job| {
            let name = std::str::from_utf8(job.payload.as_bytes())?;
            let stored = jobs.get_job(job.id).await?.unwrap();
            log.add(format!("{name} {}", stored.attempts));
            if name == "long" {
                may_end.cancelled().await;
            }
            Ok(())
        });
        let claim_of_suspect = async || {
            let job = queue.get_job(suspect).await.unwrap().unwrap();
            (job.claimed_at, job.attempts)
        };

        sleep(Duration::from_millis(4900)).await;
        queue.enqueue(NewJob::new("urgent").priority(1)).await.unwrap();
        assert_eq!(claim_of_suspect().await, (Some(START), 1));

        // The suspect is claimed early, but a crash of the long handler must not cost it its last attempt.
        sleep(Duration::from_millis(200)).await;
        assert_eq!(claim_of_suspect().await, (Some(START + 301), 1));
        assert_eq!(starts.take(), ["long 1", "urgent 1"]);

        long_may_end.cancel();
        job_gone(&queue, suspect).await;
        assert_eq!(starts.take(), ["suspect 2"]);
        assert_eq!(worker.stop().await.acked, 3);
    });
}

#[test]
fn cj_33_a_running_worker_sweeps_the_keys_of_queues_without_a_retention() {
    run_within(Duration::from_mins(11), async {
        let world = World::new();
        let names = ["a", "b"];
        let queues = names.map(|name| world.store.queue(name, QueueOptions::default()).unwrap());
        for queue in &queues {
            let job = NewJob::new("x")
                .idempotency_key("key")
                .keep_idempotency_key(Duration::from_secs(10));
            assert!(queue.cancel(queue.enqueue(job).await.unwrap()).await.unwrap());
        }

        let stop = CancellationToken::new();
        let scenario = async {
            sleep(Duration::from_secs(1)).await;

            // The first sweep notices that the jobs are gone, which starts the time of their keys.
            for (seconds, is_remembered) in [(3600, true), (10, false)] {
                world.clock.advance(seconds);
                sleep(Duration::from_mins(5)).await;
                for queue in &queues {
                    let found = queue.find_by_idempotency_key("key").await.unwrap();
                    assert_eq!(found.is_some(), is_remembered);
                }
            }
            stop.cancel();
        };
        let working = world.store.work(&names, quick(), async |_| Ok(()), stop.clone());
        tokio::join!(working, scenario).0.unwrap();

        assert_eq!(world.script.calls("prune_queues"), 3);
    });
}
