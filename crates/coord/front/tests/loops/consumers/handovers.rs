//! A consumer that changes its worker, or that no worker may continue.

use std::time::Duration;

use esker_coord::ConsumerOptions;

use super::{Replica, with_events};
use crate::{time::run_within, world::run};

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
