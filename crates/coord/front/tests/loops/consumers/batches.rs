//! Where the batches of a consumer begin and end (CS-13, CS-17, CS-30, CJ-30).

use std::{future::pending, time::Duration};

use esker_coord::ConsumerOptions;
use esker_coord_simulation::Fault;
use tokio::time::sleep;

use super::{MOMENT, Replica, handle, with_events, worker};
use crate::{worker::Log, world::run};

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
