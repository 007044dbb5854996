//! Subscriptions that share the reads of their stream.

use std::{pin::pin, time::Duration};

use esker_coord::{CancellationToken, EventReceiver, Payload, Stream};
use esker_coord_runtime::has_subscriptions;
use esker_coord_simulation::Fault;
use futures_util::{FutureExt as _, future::join_all, poll};
use tokio::time::{Instant, sleep};

use crate::world::{World, run, run_ready_tasks};

async fn subscribe(stream: &Stream, readers: usize) -> Vec<EventReceiver> {
    let receivers = join_all((0..readers).map(|_| stream.subscribe_after(0))).await;
    receivers.into_iter().map(Result::unwrap).collect()
}

async fn next(receiver: &mut EventReceiver) -> i64 {
    receiver.recv().await.unwrap().unwrap().offset
}

#[test]
fn cs_20_an_event_costs_two_reads_however_many_readers_wait() {
    run(async {
        let world = World::new();
        let readers: Vec<_> = (0..100)
            .map(|reader| {
                let stream = world.store.stream("s").unwrap();
                tokio::spawn(async move {
                    let mut receiver = stream.subscribe(&format!("c{reader}")).await.unwrap();
                    for offset in 1..=4 {
                        assert_eq!(next(&mut receiver).await, offset);
                    }
                })
            })
            .collect();
        let calls = || ["listen", "read", "get_offset"].map(|call| world.script.calls(call));

        let stream = world.store.stream("s").unwrap();
        for events in 0..4 {
            run_ready_tasks().await;
            assert_eq!(calls(), [1, 1 + 2 * events, 100]);
            stream.publish("event").await.unwrap();
        }
        for reader in readers {
            reader.await.unwrap();
        }
    });
}

#[test]
fn cs_20_other_stores_and_other_streams_share_nothing() {
    run(async {
        let (one, other) = (World::new(), World::new());
        let mut receivers = Vec::new();
        for (world, name, payload) in [(&one, "s", "a"), (&one, "t", "b"), (&other, "s", "c")] {
            let stream = world.store.stream(name).unwrap();
            stream.publish(payload).await.unwrap();
            receivers.extend(subscribe(&stream, 2).await.into_iter().zip([payload; 2]));
        }
        for (receiver, payload) in &mut receivers {
            assert_eq!(receiver.recv().await.unwrap().unwrap().payload, (*payload).into());
        }
    });
}

#[test]
fn cs_21_a_reader_that_is_frozen_or_cancelled_in_a_read_delays_no_other() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        stream.publish("event").await.unwrap();
        let [mut frozen, mut cancelled, mut other] = subscribe(&stream, 3).await.try_into().unwrap();

        let answer = CancellationToken::new();
        world.script.fail("read", [Fault::Halted(answer.clone())]);
        let mut frozen = pin!(next(&mut frozen));
        let mut waiting = pin!(next(&mut other));
        assert!(poll!(&mut frozen).is_pending() && poll!(&mut waiting).is_pending());
        assert_eq!(next(&mut cancelled).now_or_never(), None);

        answer.cancel();
        assert_eq!([waiting.await, next(&mut cancelled).await, frozen.await], [1; 3]);
        assert_eq!(world.script.calls("read"), 1);
    });
}

#[test]
fn cs_21_a_read_ends_with_its_last_reader() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        stream.publish("event").await.unwrap();
        let mut receivers = subscribe(&stream, 2).await;

        world.script.fail("read", [Fault::Unanswered]);
        assert_eq!(next(&mut receivers[0]).now_or_never(), None);
        assert_eq!(next(&mut receivers[1]).await, 1);
    });
}

#[test]
fn cs_21_each_reader_gets_the_error_of_a_shared_read_and_continues() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        stream.publish("event").await.unwrap();
        let mut receivers = subscribe(&stream, 3).await;

        // The read fails only after all readers have joined it.
        world
            .script
            .fail("read", [Fault::Late(std::time::Duration::ZERO)]);
        for failed in join_all(receivers.iter_mut().map(EventReceiver::recv)).await {
            let report = failed.unwrap().unwrap_err().report();
            assert_eq!(
                report,
                "the database failed, and the work may have been done: injected fault"
            );
        }
        assert_eq!(join_all(receivers.iter_mut().map(next)).await, [1; 3]);
        assert_eq!(world.script.calls("read"), 2);
    });
}

#[test]
fn cs_21_each_reader_ends_if_a_shared_read_finds_the_store_closed() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        let [mut one, mut other] = subscribe(&stream, 2).await.try_into().unwrap();
        world.store.close().await;
        assert!(stream.subscribe_after(0).await.is_err());

        let answer = CancellationToken::new();
        world.script.fail("read", [Fault::Halted(answer.clone())]);
        let (one, other, ()) = tokio::join!(biased; one.recv(), other.recv(), async { answer.cancel() });
        assert!(one.is_none() && other.is_none());
    });
}

#[test]
fn cs_21_a_read_that_began_before_a_wake_hides_no_event() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        let [mut early, mut woken] = subscribe(&stream, 2).await.try_into().unwrap();
        assert_eq!(next(&mut early).now_or_never(), None);

        // After a wake without an event, a read finds nothing, and its answer is slow.
        let answer = CancellationToken::new();
        world.script.fail("read", [Fault::Halted(answer.clone())]);
        stream.wake();
        let mut early = pin!(next(&mut early));
        assert!(poll!(&mut early).is_pending());

        stream.publish("event").await.unwrap();
        answer.cancel();
        assert_eq!([next(&mut woken).await, early.await], [1, 1]);
    });
}

#[test]
fn cs_21_trimmed_events_reach_no_later_subscription_and_no_consumer_that_was_moved_back() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        stream.publish_batch(["a", "b", "c"]).await.unwrap();
        let _slow = subscribe(&stream, 1).await;
        let mut consumer = stream.subscribe("c").await.unwrap();
        for offset in 1..=3 {
            assert_eq!(next(&mut consumer).await, offset);
        }
        consumer.save_offset().await.unwrap();

        stream.trim_to(2).await.unwrap();
        stream.seek("c", 1).await.unwrap();
        assert_eq!((next(&mut consumer).await, consumer.missed()), (3, 1));
        assert_eq!(next(&mut subscribe(&stream, 1).await[0]).await, 3);
    });
}

#[test]
fn cs_21_a_read_that_began_before_a_trim_serves_no_later_subscription() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        stream.publish_batch(["a", "b"]).await.unwrap();
        let answer = CancellationToken::new();
        world.script.fail("read", [Fault::Halted(answer.clone())]);
        let mut early = stream.subscribe_after(0).await.unwrap();
        let mut early = pin!(next(&mut early));
        assert!(poll!(&mut early).is_pending());

        stream.trim_to(1).await.unwrap();
        let mut late = stream.subscribe_after(0).await.unwrap();
        answer.cancel();
        assert_eq!([next(&mut late).await, early.await], [2, 1]);
    });
}

#[test]
fn cs_21_a_reader_at_the_end_hides_no_event_from_one_that_is_behind() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        stream.publish("event").await.unwrap();
        let mut behind = stream.subscribe_after(0).await.unwrap();
        let mut at_end = stream.subscribe_after(1).await.unwrap();

        assert_eq!(next(&mut at_end).now_or_never(), None);
        assert_eq!(next(&mut behind).now_or_never(), Some(1));
    });
}

#[test]
fn cs_22_a_slow_reader_finds_at_most_1024_events_or_4_mib_kept_for_it() {
    run(async {
        for (events, bytes, extra_reads) in [
            (1024, 1, 0),
            (1025, 1, 2),
            (4, 1 << 20, 0),
            (5, 1 << 20, 2),
            // These are 257 events on two pages, with just under and just over 4 MiB.
            (257, 16_320, 0),
            (257, 16_321, 2),
            // One page is kept whatever its size.
            (2, 3 << 20, 0),
        ] {
            let world = World::new();
            let stream = world.store.stream("s").unwrap();
            let payloads = vec![Payload::new(vec![0; bytes]); events];
            let offsets = stream.publish_batch(payloads).await.unwrap();

            let mut reads = Vec::new();
            for receiver in &mut subscribe(&stream, 2).await {
                for offset in &offsets {
                    assert_eq!(next(receiver).await, *offset);
                }
                reads.push(world.script.calls("read"));
            }
            assert_eq!(reads[1] - reads[0], extra_reads, "{events} events");
        }
    });
}

#[test]
fn cs_22_nothing_is_kept_that_all_readers_have_passed_or_for_a_stream_without_readers() {
    run(async {
        let world = World::new();
        let stream = world.store.stream("s").unwrap();
        stream.publish(vec![1]).await.unwrap();
        let mut receivers = subscribe(&stream, 3).await;
        let payload = receivers[0].recv().await.unwrap().unwrap().payload.into_bytes();
        stream.trim_to(1).await.unwrap();

        assert_eq!(next(&mut receivers[1]).await, 1);
        assert!(!payload.is_unique());
        receivers.pop();
        assert!(payload.is_unique() && has_subscriptions(&stream));

        assert_eq!(next(&mut receivers[0]).now_or_never(), None);
        drop(receivers);
        assert!(!has_subscriptions(&stream));
    });
}

#[test]
fn cs_32_idle_streams_poll_together_and_read_nothing() {
    const INTERVAL: Duration = Duration::from_secs(5);

    run(async {
        let world = World::new();
        world.script.share_wakes(INTERVAL);
        for number in 0..50 {
            let stream = world.store.stream(&format!("s{number}")).unwrap();
            let mut receiver = stream.subscribe_after(0).await.unwrap();
            tokio::spawn(async move { next(&mut receiver).await });
            sleep(INTERVAL / 50).await;
        }
        sleep(INTERVAL / 10).await;

        let polls = || world.script.calls("newest_offset");
        let began = Instant::now();
        let polls_before = polls();
        let mut moments = 0;
        while polls() < polls_before + 50 {
            world.script.called("newest_offset", polls() + 1).await;
            sleep(Duration::from_millis(2)).await;
            moments += 1;
        }
        assert!(began.elapsed() <= INTERVAL, "{:?}", began.elapsed());
        assert_eq!((moments, polls() - polls_before), (5, 50));
        assert_eq!(world.script.calls("read"), 50);

        // After a poll that fails, the stream is read.
        world.script.fail("newest_offset", [Fault::Aborted]);
        sleep(INTERVAL).await;
        assert_eq!(world.script.calls("read"), 51);
    });
}
