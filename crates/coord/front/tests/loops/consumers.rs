//! The consumers and outboxes of a typed worker (CS-13 to CS-15, CS-17, CO-03).

mod handovers;

use std::{future::pending, time::Duration};

use esker_coord::{
    BatchContext, CancellationToken, ConsumerOptions, Error, JobError, NewJob, Result, Store, Stream,
    WorkOptions, WorkReport, Worker,
};
use esker_coord_simulation::Fault;
use tokio::{
    task::{JoinHandle, spawn},
    time::{Instant, sleep},
};

use crate::{
    time::run_within,
    worker::Log,
    world::{World, run},
};

const MOMENT: Duration = Duration::from_millis(10);

/// Logs the batch's offsets, and acts on the payloads of its events.
async fn handle(batch: BatchContext<Log>) -> Result<(), JobError> {
    let offsets: Vec<_> = batch.events().iter().map(|event| event.offset).collect();
    batch.state().add(format!("{offsets:?}"));

    let has = |payload: &str| {
        batch
            .events()
            .iter()
            .any(|event| event.payload.as_bytes() == payload.as_bytes())
    };
    if has("slow") {
        sleep(Duration::from_secs(2)).await;
    }
    if has("hangs") {
        pending::<()>().await;
    }
    assert!(!has("panics"), "on purpose");
    if has("fails") {
        return Err(JobError::fail("on purpose"));
    }
    if has("later") {
        return Err(JobError::retry_in("on purpose", Duration::from_secs(5)));
    }
    if has("snoozes") {
        return Err(JobError::snooze_for(Duration::from_secs(3)));
    }

    if !has("forgets") {
        batch.save().await?;
    }
    if has("fails late") {
        return Err(JobError::retry("after the save"));
    }
    Ok(())
}

fn worker(store: &Store, log: &Log, options: ConsumerOptions) -> Worker<Log> {
    let failures = log.clone();
    Worker::with_state(store, log.clone())
        .consumer_with("s", "c", options, handle)
        .on_consumer_error(move |failure| {
            let (first, last, attempt) = (failure.first_offset, failure.last_offset, failure.attempt);
            let error = failure.error.split([',', ';']).next().unwrap();
            failures.add(format!("{first}-{last} attempt {attempt}: {error}"));
            async {}
        })
}

/// A worker in the background.
struct Replica {
    log: Log,
    stop: CancellationToken,
    work: JoinHandle<Result<WorkReport>>,
}

impl Replica {
    async fn start(store: &Store) -> Self {
        Self::start_with(store, ConsumerOptions::default()).await
    }

    async fn start_with(store: &Store, options: ConsumerOptions) -> Self {
        let (log, stop) = (Log::default(), CancellationToken::new());
        let grace = WorkOptions {
            grace: Duration::from_secs(3),
            ..WorkOptions::default()
        };
        let work = spawn(
            worker(store, &log, options)
                .options(grace)
                .run_until(stop.clone().cancelled_owned()),
        );
        sleep(MOMENT).await;
        Self { log, stop, work }
    }

    /// Lets so many seconds and a moment pass, and returns the new lines of the log.
    async fn after(&self, seconds: u64) -> Vec<String> {
        sleep(Duration::from_secs(seconds) + MOMENT).await;
        self.log.take()
    }

    /// Returns the whole seconds that the stop has taken.
    async fn stop(self) -> u64 {
        let began = Instant::now();
        self.stop.cancel();
        self.work.await.unwrap().unwrap();
        (began.elapsed() + Duration::from_millis(500)).as_secs()
    }
}

async fn with_events(payloads: &[&'static str]) -> (World, Stream) {
    let world = World::new();
    let stream = world.store.stream("s").unwrap();
    stream.publish_batch(payloads.iter().copied()).await.unwrap();
    (world, stream)
}

#[test]
fn cs_13_batches_begin_at_the_stored_offset_and_follow_the_stream() {
    run(async {
        let (world, stream) = with_events(&["a"; 6]).await;
        stream.save_offset("c", 1).await.unwrap();

        let replica = Replica::start_with(&world.store, ConsumerOptions::default().batch_size(2)).await;
        assert_eq!(replica.after(0).await, ["[2, 3]", "[4, 5]", "[6]"]);
        stream.publish("a").await.unwrap();
        assert_eq!(replica.after(0).await, ["[7]"]);

        // An idle consumer only renews its lock.
        let reads = world.script.calls("read") + world.script.calls("consumer");
        assert!(replica.after(3).await.is_empty());
        assert_eq!(world.script.calls("read") + world.script.calls("consumer"), reads);
        assert_eq!(replica.stop().await, 0);
    });
}

#[test]
fn cs_13_a_batch_has_100_events_by_default() {
    run(async {
        let (world, stream) = with_events(&["a"; 104]).await;
        stream.save_offset("c", 1).await.unwrap();
        stream.trim_to(3).await.unwrap();

        let hundred: Vec<_> = (4..=103).collect();
        assert!(stream.skip("c", 3).await.unwrap());
        let log = Replica::start(&world.store).await.after(0).await;
        assert_eq!(log, [format!("{hundred:?}"), "[104]".to_owned()]);
    });
}

#[test]
fn cs_13_a_batch_ends_with_the_event_that_brings_it_to_4_mib() {
    run(async {
        let (world, stream) = with_events(&[]).await;
        stream.publish_batch(vec![vec![0; 2 << 20]; 3]).await.unwrap();
        assert_eq!(
            Replica::start(&world.store).await.after(0).await,
            ["[1, 2]", "[3]"]
        );
    });
}

#[test]
fn cs_13_a_new_consumer_begins_at_the_oldest_event_and_stops_at_the_others_after_a_seek() {
    run(async {
        let (world, stream) = with_events(&["a", "a", "slow"]).await;
        stream.trim_to(2).await.unwrap();
        stream.save_offset("another", 1).await.unwrap();
        let replica = Replica::start(&world.store).await;
        assert_eq!(stream.get_offset("c").await.unwrap(), 2);
        assert_eq!(replica.after(2).await, ["[3]"]);

        stream.seek("c", 0).await.unwrap();
        let stopped =
            "2-2 attempt 1: events were deleted before the consumer had handled them: 2 up to offset 2";
        assert_eq!(replica.after(0).await, [stopped]);
        assert!(stream.skip("c", 2).await.unwrap());
        assert_eq!(replica.after(2).await, ["[3]"]);

        // The deletion of the stream must not look like a rewind.
        stream.delete().await.unwrap();
        assert!(replica.after(0).await.is_empty());
        assert_eq!(stream.get_offset("c").await.unwrap(), 3);
    });
}

#[test]
fn cs_15_a_batch_times_out_after_five_minutes_by_default() {
    run_within(Duration::from_mins(6), async {
        let (world, _) = with_events(&["hangs"]).await;
        let replica = Replica::start(&world.store).await;
        assert_eq!(replica.after(299).await, ["[1]"]);
        assert_eq!(replica.after(1).await, ["1-1 attempt 1: timed out"]);
    });
}

#[test]
fn cs_13_a_consumer_follows_a_seek_while_it_is_idle_busy_or_backing_off() {
    run(async {
        let (world, stream) = with_events(&["a", "a"]).await;
        let replica = Replica::start(&world.store).await;
        stream.seek("c", 0).await.unwrap();
        assert_eq!(replica.after(0).await, ["[1, 2]", "[1, 2]"]);

        // A refused save does not count as a failure.
        stream.publish("slow").await.unwrap();
        assert_eq!(replica.after(1).await, ["[3]"]);
        stream.seek("c", 0).await.unwrap();
        assert_eq!(replica.after(3).await, ["[1, 2, 3]"]);

        stream.publish_batch(["later", "a", "a"]).await.unwrap();
        assert_eq!(replica.after(1).await, ["[4, 5, 6]", "4-6 attempt 1: on purpose"]);
        stream.seek("c", 5).await.unwrap();
        assert_eq!(replica.after(0).await, ["[6]"]);
    });
}

#[test]
fn cs_13_a_seek_past_the_running_batch_is_followed_and_is_no_failure() {
    run(async {
        let (world, stream) = with_events(&["slow"]).await;
        let replica = Replica::start(&world.store).await;
        stream.publish_batch(["a", "a"]).await.unwrap();
        stream.seek("c", 2).await.unwrap();
        assert_eq!(replica.after(2).await, ["[1]", "[3]"]);
    });
}

#[test]
fn cs_13_a_wrong_setup_fails_before_any_batch() {
    run(async {
        let (world, _) = with_events(&["a"]).await;
        let log = Log::default();
        let usual = ConsumerOptions::default();
        let with = |options| worker(&world.store, &log, options);

        for (worker, reason) in [
            (with(usual.batch_size(0)), "batch_size"),
            (with(usual.batch_size(10_001)), "batch_size"),
            (with(usual.ttl(Duration::from_secs(1))), "ttl"),
            (with(usual.timeout(Duration::ZERO)), "timeout"),
            (with(usual).consumer("s", "c", handle), "two handlers"),
            (
                with(usual).consumer("s", "line\nbreak", handle),
                "control characters",
            ),
            (with(usual).consumer("s", "__alkstore_c", handle), "reserved"),
            (with(usual).consumer(" ", "c", handle), "blank"),
            (with(usual).outbox("", async |_| Ok(())), "outbox"),
        ] {
            let error = worker.run_until(pending()).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
        assert!(log.take().is_empty());

        let largest = usual.batch_size(10_000).ttl(Duration::from_secs(2));
        with(largest).run_ready().await.unwrap();
        assert_eq!(log.take(), ["[1]"]);
    });
}

#[test]
fn cs_14_a_second_replica_takes_over_at_once_after_the_last_batch_of_the_first() {
    run(async {
        let (world, stream) = with_events(&["slow"]).await;
        let first = Replica::start(&world.store).await;
        let second = Replica::start(&world.another().0).await;
        stream.publish("a").await.unwrap();
        assert!(matches!(
            stream.delete_consumer("c").await,
            Err(Error::ConsumerRunning { .. })
        ));

        let first_log = first.log.clone();
        assert_eq!(first.stop().await, 2);
        assert_eq!(first_log.take(), ["[1]"]);
        assert_eq!(second.after(0).await, ["[2]"]);
    });
}

#[test]
fn cs_14_the_grace_period_ends_a_batch_that_hangs() {
    run(async {
        let (world, _) = with_events(&["hangs"]).await;
        let first = Replica::start(&world.store).await;
        let second = Replica::start(&world.another().0).await;

        assert_eq!(first.stop().await, 3);
        assert_eq!(second.after(0).await, ["[1]"]);
    });
}

#[test]
fn cs_14_a_replica_that_is_cut_off_gives_up_its_batch_and_another_follows_after_the_ttl() {
    run_within(Duration::from_mins(2), async {
        let (world, stream) = with_events(&[]).await;
        let (cut_off, script) = world.another();
        let (began, dropped) = (CancellationToken::new(), CancellationToken::new());
        let tokens = (began.clone(), dropped.clone());
        let first = Worker::with_state(&cut_off, tokens).consumer("s", "c", async |batch| {
            let _dropped = batch.state().1.drop_guard_ref();
            batch.state().0.cancel();
            pending().await
        });
        let first = spawn(first.run_until(pending()));

        stream.publish("a").await.unwrap();
        began.cancelled().await;
        let second = Replica::start(&world.store).await;
        script.fail_all(Fault::Aborted);

        world.clock.advance(14);
        assert!(second.after(14).await.is_empty());
        assert!(dropped.is_cancelled() && !first.is_finished());
        world.clock.advance(1);
        assert_eq!(second.after(0).await, ["[1]"]);
    });
}

#[test]
fn cs_14_the_option_ttl_sets_the_time_to_a_takeover() {
    run(async {
        let (world, _) = with_events(&["hangs"]).await;
        let (cut_off, script) = world.another();
        let options = ConsumerOptions::default().ttl(Duration::from_secs(5));
        let _first = Replica::start_with(&cut_off, options).await;
        let second = Replica::start(&world.store).await;
        script.fail_all(Fault::Aborted);

        world.clock.advance(4);
        assert!(second.after(1).await.is_empty());
        world.clock.advance(1);
        assert_eq!(second.after(0).await, ["[1]"]);
    });
}

#[test]
fn cs_14_consumers_whose_names_read_alike_have_locks_of_their_own() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let mut worker = Worker::with_state(&world.store, log.clone());
        for (stream, name) in [("b@c", "a"), ("c", "a"), ("c", "a@b"), ("c", "a%40b")] {
            worker = worker.consumer(stream, name, handle);
        }
        for stream in ["b@c", "c"] {
            world.store.stream(stream).unwrap().publish("a").await.unwrap();
        }

        worker.run_until(sleep(MOMENT)).await.unwrap();
        assert_eq!(log.take(), ["[1]"; 4]);
    });
}

#[test]
fn cs_15_a_failure_is_narrowed_to_its_event_which_only_an_operator_skips() {
    for (payload, error, seconds) in [
        ("fails", "on purpose", 0),
        ("panics", "panicked: on purpose", 0),
        ("forgets", "the handler has returned", 0),
        ("hangs", "timed out", 1),
    ] {
        run(async {
            let (world, stream) = with_events(&["a", payload, "a", "a"]).await;
            let options = ConsumerOptions::default()
                .batch_size(3)
                .timeout(Duration::from_secs(1));
            let replica = Replica::start_with(&world.store, options).await;

            assert_eq!(
                replica.after(seconds).await,
                ["[1, 2, 3]", &format!("1-3 attempt 1: {error}")]
            );
            assert_eq!(
                replica.after(1 + seconds).await,
                ["[1]", "[2]", &format!("2-2 attempt 1: {error}")]
            );
            assert_eq!(
                replica.after(1 + seconds).await,
                ["[2]", &format!("2-2 attempt 2: {error}")]
            );

            // Past the failed batch, the batches have their full size again.
            stream.publish("a").await.unwrap();
            assert!(stream.skip("c", 2).await.unwrap());
            sleep(Duration::from_millis(200)).await;
            assert_eq!(replica.after(0).await, ["[3]", "[4, 5]"]);
        });
    }
}

#[test]
fn cs_15_the_back_off_doubles_up_to_about_a_minute_however_often_the_stream_wakes() {
    run_within(Duration::from_mins(10), async {
        let (world, stream) = with_events(&["fails"]).await;
        let replica = Replica::start(&world.store).await;
        replica.log.take();

        for longest in [1, 2, 4, 8, 16, 32, 64, 64, 64] {
            let mut seconds = 0;
            loop {
                stream.publish("a").await.unwrap();
                sleep(Duration::from_secs(1)).await;
                seconds += 1;
                if !replica.log.take().is_empty() {
                    break;
                }
            }
            assert!(
                (longest / 2..=longest).contains(&seconds),
                "{seconds} of {longest}"
            );
        }
        assert_eq!(stream.get_offset("c").await.unwrap(), 0);
    });
}

#[test]
fn cs_15_an_error_can_name_its_delay_and_a_snooze_is_no_failure() {
    run(async {
        let (world, stream) = with_events(&["later"]).await;
        let replica = Replica::start(&world.store).await;
        assert_eq!(replica.after(4).await, ["[1]", "1-1 attempt 1: on purpose"]);
        assert_eq!(replica.after(1).await, ["[1]", "1-1 attempt 2: on purpose"]);

        stream.publish_batch(["a", "snoozes"]).await.unwrap();
        stream.skip("c", 1).await.unwrap();
        assert_eq!(replica.after(2).await, ["[2, 3]"]);
        assert_eq!(replica.after(1).await, ["[2, 3]"]);
    });
}

#[test]
fn cs_15_a_replica_that_takes_over_continues_the_narrowing() {
    run(async {
        let (world, _) = with_events(&["a", "a", "fails"]).await;
        let first = Replica::start(&world.store).await;
        let second = Replica::start(&world.another().0).await;
        assert_eq!(first.after(0).await, ["[1, 2, 3]", "1-3 attempt 1: on purpose"]);

        assert_eq!(first.stop().await, 0, "a stop ends the back-off");
        assert_eq!(
            second.after(0).await,
            ["[1]", "[2]", "[3]", "3-3 attempt 1: on purpose"]
        );
    });
}

#[test]
fn cs_15_a_seek_backwards_ends_the_narrowing_and_the_count() {
    run(async {
        let (world, stream) = with_events(&["a", "fails", "a"]).await;
        stream.save_offset("c", 1).await.unwrap();
        let replica = Replica::start(&world.store).await;
        assert_eq!(replica.after(0).await, ["[2, 3]", "2-3 attempt 1: on purpose"]);

        stream.seek("c", 0).await.unwrap();
        assert_eq!(replica.after(0).await, ["[1, 2, 3]", "1-3 attempt 1: on purpose"]);
    });
}

#[test]
fn cs_15_each_failure_reaches_the_log_and_every_hook_once() {
    run(async {
        let (process_log, _collecting) = esker_testing::log::Log::of_thread();
        let (world, _) = with_events(&["fails"]).await;
        let log = Log::default();
        let second_hook = log.clone();
        let worker =
            worker(&world.store, &log, ConsumerOptions::default()).on_consumer_error(move |failure| {
                second_hook.add(format!("{} of {}", failure.consumer, failure.stream));
                async {}
            });

        worker.run_until(sleep(MOMENT)).await.unwrap();
        assert_eq!(log.take(), ["[1]", "1-1 attempt 1: on purpose", "c of s"]);
        assert_eq!(process_log.text().matches("a consumer has failed").count(), 1);
    });
}

#[test]
fn cs_15_an_error_after_the_save_is_reported_and_repeats_nothing() {
    run(async {
        let (world, stream) = with_events(&["a", "fails late"]).await;
        let replica = Replica::start(&world.store).await;
        assert_eq!(
            replica.after(0).await,
            ["[1, 2]", "1-2 attempt 1: after the save"]
        );

        stream.publish_batch(["a", "a"]).await.unwrap();
        assert_eq!(replica.after(0).await, ["[3, 4]"]);
    });
}

#[test]
fn cs_15_a_failure_is_reported_even_if_the_database_fails_too() {
    run(async {
        let (world, stream) = with_events(&[]).await;
        let replica = Replica::start(&world.store).await;
        world.script.pass("consumer", 1);
        world.script.fail("consumer", [Fault::Aborted]);
        world.script.fail("set_consumer_failure", [Fault::Aborted]);

        stream.publish_batch(["a", "fails"]).await.unwrap();
        assert_eq!(replica.after(0).await, ["[1, 2]", "1-2 attempt 1: on purpose"]);
        assert_eq!(
            replica.after(1).await,
            ["[1]", "[2]", "2-2 attempt 1: on purpose"]
        );
    });
}

#[test]
fn cs_15_a_batch_that_loses_its_lock_is_narrowed_too() {
    run_within(Duration::from_mins(1), async {
        let (world, _) = with_events(&["a", "hangs"]).await;
        world.script.fail("renew_lock", [Fault::Unanswered]);
        let replica = Replica::start(&world.store).await;

        let lines = replica.after(15).await;
        assert_eq!(
            lines,
            ["[1, 2]", "1-2 attempt 1: the batch was interrupted", "[1]", "[2]"]
        );
    });
}

#[test]
fn cs_15_a_batch_that_loses_its_lock_is_no_failure_if_the_consumer_has_moved() {
    run(async {
        let (world, stream) = with_events(&["hangs"]).await;
        world.script.fail("renew_lock", [Fault::Unanswered]);
        let replica = Replica::start(&world.store).await;

        stream.publish("a").await.unwrap();
        stream.seek("c", 1).await.unwrap();
        assert_eq!(replica.after(15).await, ["[1]", "[2]"]);
    });
}

#[test]
fn cs_15_the_loss_of_the_lock_between_two_batches_is_no_failure() {
    run(async {
        let (world, _) = with_events(&["snoozes"]).await;
        world.script.fail("renew_lock", [Fault::Unanswered]);
        let lines = Replica::start(&world.store).await.after(15).await;
        assert!(lines.iter().all(|line| line == "[1]"), "{lines:?}");
        assert_eq!(world.script.calls("request_lock"), 2);
    });
}

#[test]
fn cs_17_a_consumer_counts_from_its_start_also_on_a_standby_and_after_a_deletion() {
    run(async {
        let (world, stream) = with_events(&["hangs"]).await;
        stream.save_offset("other", 1).await.unwrap();

        let (standby, script) = world.another();
        script.fail("request_lock", [Fault::Unanswered]);
        let replica = Replica::start(&standby).await;
        assert_eq!(stream.trim_consumed().await.unwrap(), 0);
        replica.stop().await;

        stream.seek("c", 1).await.unwrap();
        let _replica = Replica::start(&world.store).await;
        stream.delete().await.unwrap();
        sleep(MOMENT).await;
        let offset = stream.publish("hangs").await.unwrap();
        stream.save_offset("other", offset).await.unwrap();
        assert_eq!(stream.trim_consumed().await.unwrap(), 0);
    });
}

#[test]
fn cj_30_run_ready_gives_a_consumer_the_events_of_jobs_and_stops_at_a_failing_one() {
    run(async {
        let (world, _) = with_events(&[]).await;
        let log = Log::default();
        world.store.outbox("o").unwrap().enqueue("").await.unwrap();

        let worker = worker(&world.store, &log, ConsumerOptions::default()).outbox("o", async |job| {
            job.store()
                .stream("s")?
                .publish_batch(["a", "fails", "a"])
                .await?;
            Ok(())
        });
        worker.run_ready().await.unwrap();
        let lines = log.take();
        let batches: Vec<_> = lines.iter().filter(|line| line.starts_with('[')).collect();
        assert_eq!(
            (batches, lines.len()),
            (["[1, 2, 3]", "[1]", "[2]"].map(String::from).iter().collect(), 5)
        );
    });
}

#[test]
fn co_03_a_worker_delivers_an_outbox_in_the_order_of_a_serial_key() {
    run(async {
        let world = World::new();
        let log = Log::default();
        let outbox = world.store.outbox("hooks").unwrap();
        for (payload, key) in [("a1", "a"), ("a2", "a"), ("b1", "b")] {
            outbox.enqueue(NewJob::new(payload).serial(key, 1)).await.unwrap();
        }

        let worker = Worker::with_state(&world.store, log.clone())
            .middleware(async |job, next| {
                job.state().add(String::from_utf8_lossy(job.payload.as_bytes()));
                next.run().await
            })
            .on_error(async |failure, job| job.state().add(failure.error))
            .outbox("hooks", async |job| {
                match (job.payload.as_bytes(), job.attempts) {
                    (b"a1", 1) => Err(JobError::retry("unreachable")),
                    _ => Ok(()),
                }
            });
        worker.run_ready().await.unwrap();
        assert_eq!(log.take(), ["a1", "unreachable", "b1"]);

        world.clock.advance(5);
        let report = worker.run_until(sleep(MOMENT)).await.unwrap();
        assert_eq!((log.take(), report.acked), (vec!["a1".into(), "a2".into()], 2));
    });
}

#[test]
fn cs_15_a_consumer_that_fails_on_one_worker_moves_to_another() {
    run(async {
        let (world, _) = with_events(&["a"]).await;
        let broken = Worker::new(&world.store).consumer("s", "c", async |_| Err(JobError::retry("no disk")));
        let _broken = spawn(broken.run_until(pending::<()>()));
        sleep(MOMENT).await;

        let healthy = Replica::start(&world.another().0).await;
        assert!(healthy.after(2).await.is_empty());
        assert_eq!(healthy.after(10).await, ["[1]"]);
    });
}

#[test]
fn cs_28_a_deploy_and_a_rollback_hand_the_consumer_over_at_once() {
    run(async {
        let (world, stream) = with_events(&["a", "slow"]).await;
        let old = Replica::start(&world.store).await;
        assert_eq!(old.after(1).await, ["[1, 2]"]);

        // The old batch began at offset 0, where the new version begins too.
        let new = Replica::start_with(&world.store, ConsumerOptions::default().version(2)).await;
        assert_eq!(new.after(1).await, ["[1, 2]"]);
        stream.publish("a").await.unwrap();
        assert_eq!(new.after(3).await, ["[3]"]);
        assert!(old.after(0).await.is_empty());

        // A running worker does not take the consumer back.
        stream
            .set_consumer_version("c", 1, esker_coord::VersionStart::Rewound)
            .await
            .unwrap();
        assert_eq!(old.after(1).await, ["[1, 2, 3]"]);
        assert!(new.after(5).await.is_empty());
        assert_eq!((old.stop().await, new.stop().await), (0, 0));
    });
}

#[test]
fn cs_28_a_new_version_does_not_wait_for_the_back_off_of_the_old() {
    run(async {
        let (world, _) = with_events(&["later"]).await;
        let _old = Replica::start(&world.store).await;
        let new = Replica::start_with(&world.store, ConsumerOptions::default().version(2)).await;
        assert_eq!(new.after(1).await, ["[1]", "1-1 attempt 1: on purpose"]);
    });
}

#[test]
fn cs_28_a_deleted_stream_keeps_its_running_consumers_version() {
    run(async {
        let (world, stream) = with_events(&["a"]).await;
        let replica = Replica::start_with(&world.store, ConsumerOptions::default().version(2)).await;
        stream.delete().await.unwrap();
        stream.publish("a").await.unwrap();
        assert_eq!(replica.after(0).await, ["[1]", "[2]"]);
    });
}

#[test]
fn cs_30_a_pause_lets_the_running_batch_finish_and_a_resume_wakes_the_consumer() {
    run(async {
        let (world, stream) = with_events(&["slow"]).await;
        let replica = Replica::start(&world.store).await;
        stream.pause_consumer("c").await.unwrap();
        stream.publish("a").await.unwrap();
        assert_eq!(replica.after(5).await, ["[1]"]);

        stream.resume_consumer("c").await.unwrap();
        assert_eq!(replica.after(0).await, ["[2]"]);
    });
}
