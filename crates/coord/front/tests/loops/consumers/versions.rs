//! The versions of a consumer (CS-28).

use esker_coord::ConsumerOptions;

use super::{Replica, with_events};
use crate::world::run;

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
