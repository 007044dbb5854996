//! CS-12, CS-15 to CS-19 and CS-26: saving a batch, and managing consumers and streams. CI-22 and CI-23: their lists.

use std::sync::Arc;

use esker_coord_runtime::{
    ConsumerFailure, ConsumerQuery, ConsumerStatus, Error, JobCounting, JobError, Result, Store,
    StoredFailure, Trim, Worker, prepare_trim,
};
use tokio::{sync::Barrier, task::JoinSet};

use crate::{
    World,
    world::{batch, events, local, name, stream},
};

async fn publish(world: &World, stream: &str, count: usize) {
    world.stream(stream).publish_batch(batch(count)).await.unwrap();
}

async fn offsets(world: &World) -> Vec<i64> {
    events(&world.stream("s"))
        .await
        .iter()
        .map(|event| event.offset)
        .collect()
}

/// Moves the consumer `c` of `s` in a transaction that also publishes to `effects`.
async fn advance(store: &Store, from: i64, to: i64) -> Result<()> {
    let mut transaction = store.begin().await?;
    transaction.publish_at_commit("effects", "x").await?;
    if let Err(error) = transaction.advance_offset("s", "c", from, to).await {
        transaction.rollback().await?;
        return Err(error);
    }
    transaction.commit().await
}

async fn statuses(world: &World, query: ConsumerQuery, limit: u32) -> Vec<ConsumerStatus> {
    world.inner().consumer_statuses(query, limit).await.unwrap()
}

async fn listed(world: &World) -> Vec<String> {
    let streams = world.store().inspect().await.unwrap().streams;
    streams.into_iter().map(|stream| stream.name).collect()
}

/// Runs the consumer `c` of a stream until it stops at the event `poison`.
async fn fail_at(world: &World, stream: &str, poison: i64) {
    let worker = Worker::new(world.store()).consumer(stream, "c", move |batch| async move {
        if batch.events().iter().any(|event| event.offset == poison) {
            return Err(JobError::retry("no \0 such é user"));
        }
        Ok(batch.save().await?)
    });
    worker.run_ready().await.unwrap();
}

pub async fn cs_12_an_offset_advances_only_from_the_stored_one(world: World) {
    publish(&world, "s", 9).await;
    let store = world.store();

    for wrong in [-1, 1] {
        let refused = advance(store, wrong, 3).await;
        assert!(matches!(refused, Err(Error::OffsetMoved { expected, found: 0, .. }) if expected == wrong));
    }
    advance(store, 0, 3).await.unwrap();
    for (from, to) in [(0, 3), (0, 5), (2, 5), (4, 5)] {
        let refused = advance(store, from, to).await;
        assert!(
            matches!(refused, Err(Error::OffsetMoved { found: 3, .. })),
            "{from}"
        );
    }
    for not_forward in [2, 3] {
        let refused = advance(store, 3, not_forward).await;
        assert!(matches!(refused, Err(Error::InvalidOption { .. })));
    }
    assert!(matches!(
        advance(store, 3, 10).await,
        Err(Error::OffsetBeyondNewest { .. })
    ));
    advance(store, 3, 9).await.unwrap();

    assert_eq!(world.stream("s").get_offset("c").await.unwrap(), 9);
    assert_eq!(events(&world.stream("effects")).await.len(), 2);
}

pub async fn cs_12_a_late_batch_does_not_undo_a_seek(world: World) {
    publish(&world, "s", 9).await;
    advance(world.store(), 0, 5).await.unwrap();

    world.stream("s").seek("c", 0).await.unwrap();
    assert!(matches!(
        advance(world.store(), 5, 9).await,
        Err(Error::OffsetMoved { found: 0, .. })
    ));
    assert_eq!(world.stream("s").get_offset("c").await.unwrap(), 0);
}

pub async fn cs_12_one_of_many_transactions_with_one_batch_commits(world: World) {
    publish(&world, "s", 9).await;
    let stores = [world.store().clone(), world.second().await];

    // The first round has no stored offset to lock.
    for (from, to) in [(0, 4), (4, 9)] {
        let start = Arc::new(Barrier::new(6));
        let replicas = stores.iter().cycle().take(6).cloned().map(|store| {
            let start = Arc::clone(&start);
            async move {
                start.wait().await;
                advance(&store, from, to).await
            }
        });
        let results = replicas.collect::<JoinSet<_>>().join_all().await;
        let refused = results
            .iter()
            .filter(|result| matches!(result, Err(Error::OffsetMoved { .. })));
        assert_eq!(refused.count(), 5, "{results:?}");
    }
    assert_eq!(events(&world.stream("effects")).await.len(), 2);
}

pub async fn cs_15_a_failure_is_stored_for_as_long_as_its_consumer_stays(world: World) {
    publish(&world, "s", 5).await;
    let failure = async || -> Option<ConsumerFailure> {
        let mut failing = statuses(&world, ConsumerQuery::Failing, 9).await;
        failing.pop().map(|status| status.failure.unwrap())
    };

    // A second replica continues the count.
    for attempt in [1, 2] {
        fail_at(&world, "s", 3).await;
        let found = failure().await.unwrap();
        assert_eq!(
            (found.first_offset, found.last_offset, found.attempt),
            (3, 3, attempt)
        );
        assert_eq!(found.error, "no \0 such é user");
    }

    world.stream("s").seek("c", 1).await.unwrap();
    assert_eq!(failure().await, None);

    // Once a worker has got past it, a seek does not bring it back.
    fail_at(&world, "s", 0).await;
    world.stream("s").seek("c", 2).await.unwrap();
    assert_eq!(failure().await, None);
}

pub async fn cs_15_each_consumer_has_its_own_last_failure(world: World) {
    let consumers = [("s", "a"), ("s", "b"), ("t", "a")];
    let failure_at = |saved_offset: i64| {
        let json = saved_offset.to_string();
        Some(StoredFailure { saved_offset, json })
    };
    let store_failure = async |(stream, consumer), failure| {
        let engine = world.inner();
        let storing = engine.set_consumer_failure(name(stream), local(consumer), failure);
        storing.await.unwrap();
    };
    for (stream, consumer) in consumers {
        world.stream(stream).save_offset(consumer, 0).await.unwrap();
        store_failure((stream, consumer), failure_at(1)).await;
    }

    store_failure(("t", "a"), failure_at(2)).await;
    store_failure(("s", "a"), None).await;
    for ((stream, consumer), failure) in consumers.into_iter().zip([None, failure_at(1), failure_at(2)]) {
        let stored = world.inner().consumer(name(stream), local(consumer)).await;
        assert_eq!(stored.unwrap().unwrap().failure, failure);
    }
}

pub async fn cs_16_only_the_next_event_can_be_skipped(world: World) {
    publish(&world, "s", 6).await;
    let events = world.stream("s");
    assert!(!events.skip("typo", 1).await.unwrap());

    events.save_offset("c", 2).await.unwrap();
    let second = world.second().await;
    let mut wakes = stream(&second, "s").listen().await.unwrap();
    for (offset, is_next) in [(2, false), (4, false), (3, true), (3, false)] {
        assert_eq!(events.skip("c", offset).await.unwrap(), is_next, "{offset}");
    }
    assert_eq!(events.get_offset("c").await.unwrap(), 3);
    wakes.recv().await.unwrap();

    events.trim_to(5).await.unwrap();
    assert!(!events.skip("c", 4).await.unwrap());
    assert_eq!(events.get_offset("c").await.unwrap(), 3);
    for (offset, is_next) in [(6, false), (5, true), (6, true), (7, false)] {
        assert_eq!(events.skip("c", offset).await.unwrap(), is_next, "{offset}");
    }
}

pub async fn cs_26_a_rewind_needs_a_known_consumer_and_the_first_event(world: World) {
    publish(&world, "s", 3).await;
    let events = world.stream("s");
    let is_refused =
        async |consumer| matches!(events.rewind(consumer).await, Err(Error::RewindRefused { .. }));

    events.save_offset("c", 2).await.unwrap();
    assert!(is_refused("typo").await);
    assert_eq!(events.rewind("c").await.unwrap(), 2);
    assert_eq!(events.seek("c", 3).await.unwrap(), 0);

    for horizon in [1, 3] {
        events.trim_to(horizon).await.unwrap();
        assert!(is_refused("c").await);
    }
    let left = statuses(&world, ConsumerQuery::Slowest, 9).await;
    assert_eq!((left.len(), left[0].offset), (1, 3));

    let never_published = world.stream("empty");
    never_published.save_offset("c", 0).await.unwrap();
    assert_eq!(never_published.rewind("c").await.unwrap(), 0);
}

pub async fn cs_17_a_trim_keeps_what_any_consumer_has_not_saved(world: World) {
    publish(&world, "s", 6).await;
    publish(&world, "other", 6).await;
    world.stream("other").save_offset("a", 1).await.unwrap();
    let events = world.stream("s");
    assert_eq!(events.trim_consumed().await.unwrap(), 0);
    assert_eq!(world.stream("unknown").trim_consumed().await.unwrap(), 0);

    events.save_offset("a", 5).await.unwrap();
    events.save_offset("b", 0).await.unwrap();
    assert_eq!(events.trim_consumed().await.unwrap(), 0);

    events.save_offset("b", 2).await.unwrap();
    assert_eq!(events.trim_consumed().await.unwrap(), 2);
    assert_eq!(offsets(&world).await, [3, 4, 5, 6]);

    assert!(events.delete_consumer("b").await.unwrap());
    assert_eq!(events.trim_consumed().await.unwrap(), 3);
    assert_eq!(offsets(&world).await, [6]);
}

pub async fn cs_17_each_slice_respects_a_consumer_that_has_moved_back(world: World) {
    // Each event is a slice of its own.
    let events = world.stream("s");
    events
        .publish_batch(vec![vec![0_u8; 2_100_000]; 4])
        .await
        .unwrap();
    events.save_offset("c", 4).await.unwrap();

    let mut trim = prepare_trim(&events, Trim::Consumed).await.unwrap();
    assert!(trim.next_slice().await.unwrap());
    events.seek("c", 1).await.unwrap();
    assert!(trim.next_slice().await.unwrap());

    // A later slice must leave no hole.
    events.seek("c", 4).await.unwrap();
    assert_eq!(trim.finish().await.unwrap(), 1);
    assert_eq!(offsets(&world).await[..2], [2, 3]);
}

pub async fn cs_18_a_consumer_is_deleted_unless_a_worker_runs_it(world: World) {
    publish(&world, "s", 3).await;
    let events = world.stream("s");
    let long = "n".repeat(600);
    for consumer in ["other", &long] {
        events.save_offset(consumer, 1).await.unwrap();
    }
    fail_at(&world, "s", 3).await;

    let lock = statuses(&world, ConsumerQuery::Failing, 1).await[0].lock_name();
    let owner = local("worker");
    world.inner().try_lock(lock, owner, 10).await.unwrap();
    world.advance(9).await;
    assert!(matches!(
        events.delete_consumer("c").await,
        Err(Error::ConsumerRunning { .. })
    ));
    assert_eq!(statuses(&world, ConsumerQuery::Failing, 1).await[0].offset, 2);
    assert!(events.delete_consumer(&long).await.unwrap());

    world.advance(1).await;
    assert!(events.delete_consumer("c").await.unwrap());
    assert!(!events.delete_consumer("c").await.unwrap());
    let left = statuses(&world, ConsumerQuery::Slowest, 9).await;
    assert_eq!(
        left.iter().map(|status| &status.name).collect::<Vec<_>>(),
        ["other"]
    );

    // Its failure is gone too.
    events.save_offset("c", 2).await.unwrap();
    assert_eq!(statuses(&world, ConsumerQuery::Failing, 1).await, []);
}

pub async fn cs_18_a_released_lock_allows_a_deletion_which_spares_other_streams(world: World) {
    for stream in ["s", "t"] {
        publish(&world, stream, 3).await;
        fail_at(&world, stream, 3).await;
    }
    let engine = world.inner();
    let failing = statuses(&world, ConsumerQuery::Failing, 9).await;
    for status in &failing {
        let lock = status.lock_name();
        engine.try_lock(lock, local("worker"), 10).await.unwrap();
    }

    assert!(engine.release_lock(failing[0].lock_name(), 1).await.unwrap());
    assert!(world.stream("s").delete_consumer("c").await.unwrap());
    assert_eq!(statuses(&world, ConsumerQuery::Slowest, 9).await, failing[1..]);
}

pub async fn cs_19_a_deleted_stream_is_gone_and_its_offsets_are_not_used_again(world: World) {
    for stream in ["s", "t"] {
        publish(&world, stream, 3).await;
        fail_at(&world, stream, 3).await;
    }
    let events = world.stream("s");
    let second = world.second().await;
    let mut wakes = stream(&second, "s").listen().await.unwrap();

    assert_eq!(events.delete().await.unwrap(), 3);
    wakes.recv().await.unwrap();
    assert_eq!(listed(&world).await, ["t"]);
    assert_eq!(
        (offsets(&world).await, events.get_offset("c").await.unwrap()),
        (vec![], 0)
    );
    assert_eq!(statuses(&world, ConsumerQuery::Slowest, 9).await.len(), 1);
    assert_eq!(events.delete().await.unwrap(), 0);

    events.save_offset("c", 2).await.unwrap();
    assert_eq!(listed(&world).await, ["s", "t"]);
    assert_eq!(statuses(&world, ConsumerQuery::Failing, 9).await.len(), 1);
    events.delete_consumer("c").await.unwrap();
    assert_eq!(listed(&world).await, ["t"]);

    let world = world.reopen().await;
    assert_eq!(world.stream("s").newest_offset().await.unwrap(), 3);
    assert_eq!(world.stream("s").publish("again").await.unwrap(), 4);
    assert_eq!(listed(&world).await, ["s", "t"]);

    // Deleting a stream that does not exist leaves no trace.
    assert_eq!(world.stream("u").delete().await.unwrap(), 0);
    assert_eq!(world.stream("u").publish("first").await.unwrap(), 1);
    world.stream("u").trim_to(1).await.unwrap();
    assert_eq!(listed(&world).await, ["s", "t", "u"]);

    world.stream("s").trim_to(4).await.unwrap();
    assert_eq!(listed(&world).await, ["t", "u"]);
}

pub async fn cs_19_events_that_arrive_during_a_deletion_go_with_the_consumers(world: World) {
    publish(&world, "s", 2).await;
    let events = world.stream("s");
    events.save_offset("c", 1).await.unwrap();

    let mut deletion = prepare_trim(&events, Trim::WholeStream).await.unwrap();
    assert!(deletion.next_slice().await.unwrap());
    assert_eq!(events.get_offset("c").await.unwrap(), 1);
    let late = events.publish("late").await.unwrap();
    events.save_offset("c", late).await.unwrap();

    assert_eq!(deletion.finish().await.unwrap(), 3);
    assert_eq!(events.read_from_consumer("c", 9).await.unwrap(), []);
    assert_eq!(events.get_offset("c").await.unwrap(), 0);
}

pub async fn ci_22_the_pages_of_streams_add_up_to_the_inspection(world: World) {
    for stream in ["a", "a b", "ab", "B", "deleted", "é"] {
        publish(&world, stream, 2).await;
        for consumer in ["y", "x"] {
            world.stream(stream).save_offset(consumer, 1).await.unwrap();
        }
    }
    world.stream("deleted").delete().await.unwrap();
    world.stream("empty").save_offset("x", 0).await.unwrap();
    let store = world.store();
    let all = store.inspect().await.unwrap().streams;
    assert_eq!(all.len(), 5);

    for limit in [1, 2, 5, i64::MAX] {
        let mut paged = store.inspect_streams("", limit).await.unwrap();
        assert_eq!(paged.len(), all.len().min(limit.try_into().unwrap_or(usize::MAX)));
        while let page = store
            .inspect_streams(&paged.last().unwrap().name, limit)
            .await
            .unwrap()
            && !page.is_empty()
        {
            paged.extend(page);
        }
        assert_eq!(paged, all);
    }
    assert_eq!(store.inspect_streams("", 0).await.unwrap(), []);
    assert_eq!(store.inspect_streams("ab\0", 9).await.unwrap(), all[4..]);
    assert_eq!(
        world
            .inner()
            .outline(JobCounting::Required)
            .await
            .unwrap()
            .streams,
        []
    );
}

pub async fn ci_23_lag_counts_the_stored_events_and_the_age_of_the_next(world: World) {
    publish(&world, "s", 3).await;
    world.advance(10).await;
    publish(&world, "s", 2).await;
    world.advance(7).await;
    for (consumer, offset) in [("a", 0), ("b", 2), ("c", 3), ("d", 5)] {
        world.stream("s").save_offset(consumer, offset).await.unwrap();
    }
    let lags = async |after: &str, limit| -> Vec<_> {
        let query = ConsumerQuery::OfStream {
            stream: name("s"),
            after: after.to_owned(),
        };
        let found = statuses(&world, query, limit).await;
        found
            .iter()
            .map(|status| (status.unread, status.missed, status.lag_s))
            .collect()
    };

    world.stream("s").trim_to(1).await.unwrap();
    assert_eq!(lags("", 9).await, [(4, 1, 17), (3, 0, 17), (2, 0, 7), (0, 0, 0)]);
    assert_eq!(lags("a", 2).await, [(3, 0, 17), (2, 0, 7)]);

    world.stream("s").trim_to(5).await.unwrap();
    assert_eq!(lags("b", 9).await, [(0, 2, 0), (0, 0, 0)]);
}

pub async fn ci_23_failing_consumers_come_first_and_then_the_oldest_events(world: World) {
    world.stream("a: no events").save_offset("c", 0).await.unwrap();
    for stream in ["d: old", "c: new", "e: failing"] {
        publish(&world, stream, 1).await;
        world.stream(stream).save_offset("c", 0).await.unwrap();
        world.advance(5).await;
    }
    fail_at(&world, "e: failing", 1).await;

    let order = ["e: failing", "d: old", "c: new", "a: no events"];
    for limit in [2, 4] {
        let found = statuses(&world, ConsumerQuery::Slowest, limit).await;
        let streams: Vec<_> = found.iter().map(|status| status.stream.as_str()).collect();
        assert_eq!(streams, order[..limit as usize]);
    }
}

pub async fn cs_07_a_subscription_cannot_begin_beyond_the_newest_event(world: World) {
    publish(&world, "s", 1).await;
    let refused = world.stream("s").subscribe_after(2).await.map(drop);
    assert!(matches!(
        refused,
        Err(Error::OffsetBeyondNewest { newest: 1, .. })
    ));
    assert_eq!(statuses(&world, ConsumerQuery::Slowest, 9).await, []);
    world.stream("s").subscribe_after(1).await.unwrap();
}

pub async fn cs_27_a_workers_consumer_stops_at_deleted_events_until_they_are_skipped(world: World) {
    let orders = world.stream("s");
    publish(&world, "s", 4).await;
    // A new consumer begins at the oldest event that remains.
    orders.trim_to(2).await.unwrap();
    fail_at(&world, "s", 0).await;
    assert_eq!(orders.get_offset("c").await.unwrap(), 4);

    publish(&world, "s", 6).await;
    orders.trim_to(7).await.unwrap();
    fail_at(&world, "s", 0).await;
    assert_eq!(orders.get_offset("c").await.unwrap(), 4);
    let failure = statuses(&world, ConsumerQuery::Slowest, 1)
        .await
        .remove(0)
        .failure
        .unwrap();
    assert!(failure.error.contains("3 up to offset 7"), "{failure:?}");

    for (offset, is_skipped) in [(6, false), (8, false), (7, true)] {
        assert_eq!(orders.skip("c", offset).await.unwrap(), is_skipped, "{offset}");
    }
    fail_at(&world, "s", 9).await;
    assert_eq!(orders.get_offset("c").await.unwrap(), 8);
}

pub async fn cs_15_a_failure_ends_when_its_event_is_trimmed(world: World) {
    publish(&world, "s", 3).await;
    fail_at(&world, "s", 3).await;
    assert_eq!(statuses(&world, ConsumerQuery::Failing, 9).await.len(), 1);

    // No event follows the gap yet, so that is no failure either (CS-27).
    world.stream("s").trim_to(3).await.unwrap();
    fail_at(&world, "s", 3).await;
    assert_eq!(statuses(&world, ConsumerQuery::Failing, 9).await, []);
    assert_eq!(world.stream("s").get_offset("c").await.unwrap(), 2);
}

pub async fn cs_15_a_stored_error_has_at_most_8000_characters(world: World) {
    publish(&world, "s", 1).await;
    let failing =
        Worker::new(world.store()).consumer("s", "c", async |_| Err(JobError::retry("é".repeat(8001))));
    failing.run_ready().await.unwrap();
    let status = statuses(&world, ConsumerQuery::Failing, 1).await.remove(0);
    assert_eq!(status.failure.unwrap().error, "é".repeat(8000));
}

pub async fn cs_27_a_gap_of_one_event_stops_a_consumer_at_each_attempt(world: World) {
    let orders = world.stream("s");
    publish(&world, "s", 3).await;
    orders.save_offset("c", 1).await.unwrap();
    orders.trim_to(2).await.unwrap();
    // The gap of another consumer, or in an earlier stream, has another size.
    orders.save_offset("a", 0).await.unwrap();
    publish(&world, "r", 1).await;
    world.stream("r").save_offset("c", 1).await.unwrap();

    for attempt in [1, 2] {
        fail_at(&world, "s", 0).await;
        let status = statuses(&world, ConsumerQuery::Failing, 1).await.remove(0);
        let failure = status.failure.unwrap();
        assert_eq!(
            (
                status.offset,
                failure.first_offset,
                failure.last_offset,
                failure.attempt
            ),
            (1, 2, 2, attempt)
        );
        assert!(failure.error.contains("1 up to offset 2"), "{failure:?}");
    }
    assert!(!orders.skip("c", 3).await.unwrap());
    assert!(orders.skip("c", 2).await.unwrap());
    fail_at(&world, "s", 0).await;
    assert_eq!(orders.get_offset("c").await.unwrap(), 3);
}
