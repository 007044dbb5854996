//! CS-28 to CS-31: the version of a consumer, its pause and its start.

use std::sync::{Arc, Mutex};

use esker_coord_runtime::{ConsumerOptions, ConsumerQuery, Error, JobError, Stream, VersionStart, Worker};

use crate::{World, world::batch};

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
