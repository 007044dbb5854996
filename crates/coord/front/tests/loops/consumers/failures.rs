//! A batch that fails is narrowed, retried and reported (CS-15).

use std::time::Duration;

use esker_coord::ConsumerOptions;
use esker_coord_simulation::Fault;
use tokio::time::sleep;

use super::{MOMENT, Replica, with_events, worker};
use crate::{time::run_within, worker::Log, world::run};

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
