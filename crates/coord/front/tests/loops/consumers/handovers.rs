//! A consumer that changes its worker, or that no worker may continue.

use std::{future::pending, time::Duration};

use esker_coord::{CancellationToken, ConsumerOptions, Error, JobError, Worker};
use esker_coord_simulation::Fault;
use tokio::{task::spawn, time::sleep};

use super::{MOMENT, Replica, handle, with_events};
use crate::{
    time::run_within,
    worker::Log,
    world::{World, run},
};

#[test]
fn cs_15_the_lock_changes_hands_after_each_third_failure() {
    run_within(Duration::from_mins(1), async {
        let lines = |attempts: &[i64]| -> Vec<String> {
            let of_attempt = |attempt| ["[1]".to_owned(), format!("1-1 attempt {attempt}: on purpose")];
            attempts.iter().flat_map(of_attempt).collect()
        };
        // The attempts are five seconds apart.
        let (world, _) = with_events(&["later"]).await;
        let first = Replica::start(&world.store).await;
        let second = Replica::start(&world.another().0).await;
        assert_eq!(first.after(29).await, lines(&[1, 2, 3]));
        assert_eq!(second.after(0).await, lines(&[4, 5, 6]));
        assert_eq!(first.after(4).await, lines(&[7]));
    });
}

#[test]
fn cs_27_a_running_consumer_stops_at_the_events_that_were_deleted_with_its_stream() {
    run(async {
        let (world, stream) = with_events(&["a"]).await;
        let replica = Replica::start(&world.store).await;
        stream.pause_consumer("c").await.unwrap();
        stream.publish_batch(["a", "a"]).await.unwrap();
        stream.delete().await.unwrap();
        assert_eq!(replica.after(0).await, ["[1]"]);

        stream.publish("a").await.unwrap();
        let error = "events were deleted before the consumer had handled them: 2 up to offset 3";
        assert_eq!(replica.after(0).await, [format!("3-3 attempt 1: {error}")]);
        assert_eq!(replica.after(1).await, [format!("3-3 attempt 2: {error}")]);
        assert!(stream.skip("c", 3).await.unwrap());
        assert_eq!(replica.after(1).await, ["[4]"]);
    });
}

#[test]
fn cs_28_a_version_that_cannot_take_over_says_so_once_and_takes_no_lock() {
    run(async {
        let (process_log, _collecting) = esker_testing::log::Log::of_thread();
        let (world, stream) = with_events(&["a", "a"]).await;
        stream.save_offset("c", 1).await.unwrap();
        stream.trim_to(1).await.unwrap();
        let new = Replica::start_with(&world.store, ConsumerOptions::default().version(2)).await;
        stream.publish("a").await.unwrap();
        assert!(new.after(3).await.is_empty());
        assert_eq!(world.script.calls("request_lock"), 0);

        let old = Replica::start(&world.store).await;
        assert_eq!(old.after(0).await, ["[2, 3]"]);
        for line in ["cannot take over", "is shut out"] {
            assert_eq!(process_log.text().matches(line).count(), 1, "{line}");
        }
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
