//! CS-28 to CS-31: the version of a consumer, its pause and its start.

use std::sync::{Arc, Mutex};

use esker_coord_runtime::{
    ConsumerChange, ConsumerOptions, ConsumerQuery, Error, JobError, Stream, VersionStart, Worker,
};

use crate::{
    World,
    world::{batch, local, name, stream},
};

const NONE: [i64; 0] = [];

fn version(version: i64) -> ConsumerOptions {
    ConsumerOptions::default().version(version)
}

async fn with_events(world: &World, count: usize) -> Stream {
    let stream = world.stream("s");
    stream.publish_batch(batch(count)).await.unwrap();
    stream
}

/// Starts a worker, and returns the offsets that it handles.
async fn handled(world: &World, options: ConsumerOptions) -> Vec<i64> {
    let offsets = Arc::new(Mutex::new(Vec::new()));
    let worker = Worker::with_state(world.store(), Arc::clone(&offsets)).consumer_with(
        "s",
        "c",
        options,
        async |batch| {
            batch
                .state()
                .lock()
                .unwrap()
                .extend(batch.events().iter().map(|event| event.offset));
            Ok(batch.save().await?)
        },
    );
    worker.run_ready().await.unwrap();
    offsets.lock().unwrap().clone()
}

/// The consumer's offset, its version, whether it is paused, and whether it has a failure.
async fn state(world: &World) -> (i64, i64, bool, bool) {
    let statuses = world
        .inner()
        .consumer_statuses(ConsumerQuery::Slowest, 1)
        .await
        .unwrap();
    let status = &statuses[0];
    (
        status.offset,
        status.version,
        status.is_paused,
        status.failure.is_some(),
    )
}

pub async fn cs_28_a_higher_version_starts_over_and_shuts_out_the_lower(world: World) {
    with_events(&world, 2).await;
    assert_eq!(handled(&world, ConsumerOptions::default()).await, [1, 2]);
    assert_eq!(handled(&world, version(1)).await, NONE);
    assert_eq!(handled(&world, version(3)).await, [1, 2]);

    with_events(&world, 1).await;
    assert_eq!(handled(&world, version(2)).await, NONE);
    assert_eq!(handled(&world, version(3)).await, [3]);
    assert_eq!(state(&world).await, (3, 3, false, false));
}

pub async fn cs_28_a_batch_of_the_former_version_cannot_be_saved_at_the_same_offset(world: World) {
    with_events(&world, 2).await;
    let refusals = Arc::new(Mutex::new(Vec::new()));
    let worker = Worker::with_state(world.store(), Arc::clone(&refusals)).consumer("s", "c", async |batch| {
        batch
            .store()
            .stream("s")?
            .set_consumer_version("c", 2, VersionStart::Rewound)
            .await?;
        let mut transaction = batch.store().begin().await?;
        let in_transaction = batch.save_in(&mut transaction).await;
        transaction.rollback().await?;
        let saves = [in_transaction, batch.save().await];
        batch.state().lock().unwrap().extend(saves);
        Err(JobError::retry("the save has failed"))
    });
    worker.run_ready().await.unwrap();

    let is_refused = |save| {
        matches!(
            save,
            Err(Error::VersionChanged {
                expected: 1,
                found: 2,
                ..
            })
        )
    };
    let refusals = std::mem::take(&mut *refusals.lock().unwrap());
    assert_eq!(
        refusals.into_iter().map(is_refused).collect::<Vec<_>>(),
        [true; 2]
    );
    assert_eq!(state(&world).await, (0, 2, false, false));
}

pub async fn cs_28_a_version_takes_over_only_where_a_rewind_could(world: World) {
    let stream = with_events(&world, 3).await;
    stream.trim_to(1).await.unwrap();
    // A new consumer has nothing to rebuild.
    assert_eq!(handled(&world, version(2)).await, [2, 3]);

    with_events(&world, 1).await;
    assert_eq!(handled(&world, version(3)).await, NONE);
    assert_eq!(handled(&world, version(2)).await, [4]);
}

pub async fn cs_29_an_operator_sets_the_version_with_or_without_a_rewind(world: World) {
    let stream = with_events(&world, 2).await;
    let set = async |version, start| stream.set_consumer_version("c", version, start).await;
    assert_eq!(set(1, VersionStart::Rewound).await.unwrap(), None);
    handled(&world, version(3)).await;

    assert_eq!(set(3, VersionStart::Rewound).await.unwrap(), Some(3));
    assert_eq!(state(&world).await, (2, 3, false, false));
    assert_eq!(set(2, VersionStart::Rewound).await.unwrap(), Some(3));
    assert_eq!(handled(&world, version(2)).await, [1, 2]);

    stream.trim_to(1).await.unwrap();
    assert!(matches!(
        set(1, VersionStart::Rewound).await,
        Err(Error::RewindRefused { .. })
    ));
    assert!(matches!(
        set(0, VersionStart::Saved).await,
        Err(Error::InvalidOption { .. })
    ));
    assert_eq!(set(1, VersionStart::Saved).await.unwrap(), Some(2));
    assert_eq!(state(&world).await, (2, 1, false, false));
}

pub async fn cs_29_a_new_version_forgets_the_failure_of_the_former(world: World) {
    let stream = with_events(&world, 1).await;
    let failing = Worker::new(world.store()).consumer("s", "c", async |_| Err(JobError::retry("a bug")));
    failing.run_ready().await.unwrap();
    assert_eq!(state(&world).await, (0, 1, false, true));
    stream
        .set_consumer_version("c", 2, VersionStart::Saved)
        .await
        .unwrap();
    assert_eq!(state(&world).await, (0, 2, false, false));
}

pub async fn cs_30_a_pause_lasts_through_starts_and_versions_but_not_a_deletion(world: World) {
    let stream = with_events(&world, 1).await;
    assert!(!stream.pause_consumer("c").await.unwrap());
    handled(&world, version(1)).await;

    with_events(&world, 1).await;
    assert!(stream.pause_consumer("c").await.unwrap());
    for number in [1, 2] {
        assert_eq!(handled(&world, version(number)).await, NONE);
    }
    assert_eq!(state(&world).await, (0, 2, true, false));
    assert!(stream.resume_consumer("c").await.unwrap());
    assert_eq!(handled(&world, version(2)).await, [1, 2]);

    stream.pause_consumer("c").await.unwrap();
    stream.delete_consumer("c").await.unwrap();
    stream.save_offset("c", 1).await.unwrap();
    assert_eq!(state(&world).await, (1, 1, false, false));
}

pub async fn cs_31_only_a_new_consumer_starts_at_the_newest_event(world: World) {
    let newest = ConsumerOptions::default().start_at_newest();
    with_events(&world, 2).await;
    assert_eq!(handled(&world, newest).await, NONE);
    with_events(&world, 2).await;
    assert_eq!(handled(&world, newest).await, [3, 4]);

    for options in [newest.version(2), version(0)] {
        let worker = Worker::new(world.store()).consumer_with("s", "c", options, async |_| Ok(()));
        assert!(matches!(
            worker.run_ready().await,
            Err(Error::InvalidOption {
                option: "version",
                ..
            })
        ));
    }
}

pub async fn cs_28_a_batch_knows_its_saved_offset_its_version_and_its_attempt(world: World) {
    with_events(&world, 3).await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let worker = Worker::with_state(world.store(), Arc::clone(&seen)).consumer_with(
        "s",
        "c",
        version(5).batch_size(2),
        async |batch| {
            let facts = (batch.saved_offset(), batch.version(), batch.attempt());
            batch.state().lock().unwrap().push(facts);
            if batch.saved_offset() == 2 {
                return Err(JobError::retry("a bug"));
            }
            Ok(batch.save().await?)
        },
    );
    worker.run_ready().await.unwrap();
    worker.run_ready().await.unwrap();
    assert_eq!(*seen.lock().unwrap(), [(0, 5, 1), (2, 5, 1), (2, 5, 2)]);
}

pub async fn cs_29_the_same_version_and_an_outdated_change_keep_the_consumer_as_it_is(world: World) {
    let stream = with_events(&world, 2).await;
    stream.save_offset("c", 1).await.unwrap();
    let failing = Worker::new(world.store()).consumer("s", "c", async |_| Err(JobError::retry("a bug")));
    failing.run_ready().await.unwrap();

    let same = stream.set_consumer_version("c", 1, VersionStart::Rewound).await;
    assert_eq!(same.unwrap(), Some(1));
    // Each of these has lost a race against another worker.
    for change in [
        ConsumerChange::Create {
            offset: 2,
            version: 2,
        },
        ConsumerChange::Version {
            from: 2,
            to: 3,
            rewinds: true,
        },
    ] {
        let changed = world.inner().change_consumer(name("s"), local("c"), change).await;
        assert!(!changed.unwrap(), "{change:?}");
    }
    assert_eq!(state(&world).await, (1, 1, false, true));
}

pub async fn cs_30_a_pause_or_a_version_changes_only_its_own_consumer(world: World) {
    let consumers = [("s", "c"), ("s", "d"), ("t", "c")];
    for (stream, consumer) in consumers {
        world.stream(stream).publish("event").await.unwrap();
        world.stream(stream).save_offset(consumer, 1).await.unwrap();
    }
    let stored = async || {
        let mut found = Vec::new();
        for (stream, consumer) in consumers {
            let stored = world.inner().consumer(name(stream), local(consumer)).await;
            let stored = stored.unwrap().unwrap();
            found.push((stored.offset, stored.version, stored.is_paused));
        }
        found
    };
    let untouched = (1, 1, false);

    let changed = world.stream("s");
    assert!(changed.pause_consumer("c").await.unwrap());
    assert_eq!(stored().await, [(1, 1, true), untouched, untouched]);
    changed
        .set_consumer_version("c", 2, VersionStart::Rewound)
        .await
        .unwrap();
    assert_eq!(stored().await, [(0, 2, true), untouched, untouched]);
    assert!(!changed.resume_consumer("typo").await.unwrap());
}

pub async fn cs_30_a_resume_and_a_new_version_wake_the_stream_in_other_processes(world: World) {
    let second = world.second().await;
    // These streams have no events, whose wakes could stand in for the expected ones.
    for name in ["resumed", "upgraded"] {
        world.stream(name).save_offset("c", 0).await.unwrap();
    }
    let mut resumed = stream(&second, "resumed").listen().await.unwrap();
    let mut upgraded = stream(&second, "upgraded").listen().await.unwrap();

    assert!(world.stream("resumed").resume_consumer("c").await.unwrap());
    resumed.recv().await.unwrap();
    let previous = world
        .stream("upgraded")
        .set_consumer_version("c", 2, VersionStart::Saved)
        .await;
    assert_eq!(previous.unwrap(), Some(1));
    upgraded.recv().await.unwrap();
}
