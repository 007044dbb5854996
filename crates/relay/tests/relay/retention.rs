//! The removal of old events.

use std::sync::Arc;

use esker_events_api::EventStore;
use esker_nostr::{Event, EventFields, Keys};
use esker_relay::{Group, Keep, Retention, internal::Pruning};

use crate::support::{NOW, memory};

const DAY: i64 = 86_400;

fn event(author: u64, kind: u16, days: i64) -> Event {
    Keys::from_seed(author).sign(kind, NOW - days * DAY, &[] as &[Vec<&str>], &"x".repeat(1000))
}

async fn kept(store: &dyn EventStore, events: &[Event]) -> Vec<bool> {
    store
        .contains(events.iter().map(EventFields::id).collect())
        .await
        .unwrap()
}

#[tokio::test]
async fn relay_28_the_first_rule_that_fits_an_event_decides() {
    let friend = Keys::from_seed(1).public();
    let rule = |days, kinds: &[u16], group: Option<&str>| Keep {
        days,
        kinds: kinds.iter().copied().collect(),
        group: group.map(str::to_owned),
    };
    let retention = Retention {
        rules: vec![
            rule(None, &[0, 3], None),
            rule(Some(7), &[7], None),
            rule(Some(365), &[], Some("friends")),
            rule(Some(30), &[], None),
        ],
        max_bytes: None,
    };
    let group = Group {
        name: "friends".into(),
        authors: [friend].into_iter().collect(),
        ..Group::default()
    };
    let pruning = Pruning::new(retention, vec![group]);
    let all = [
        (event(2, 0, 900), true),
        (event(1, 7, 8), false),
        (event(1, 7, 7), true),
        (event(1, 1, 300), true),
        (event(1, 1, 366), false),
        (event(2, 1, 29), true),
        (event(2, 1, 31), false),
        (event(2, 30_023, 31), false),
    ];
    let (events, expected): (Vec<Event>, Vec<bool>) = all.into_iter().unzip();
    let store = memory();
    store
        .insert_batch(events.iter().cloned().map(Arc::new).collect())
        .await;
    assert_eq!(pruning.prune(&store, NOW, true).await.unwrap(), [0, 1, 1, 2, 0]);
    assert!(
        kept(&store, &events).await.iter().all(|kept| *kept),
        "a dry run removes nothing"
    );
    assert_eq!(pruning.prune(&store, NOW, false).await.unwrap(), [0, 1, 1, 2, 0]);
    assert_eq!(kept(&store, &events).await, expected);
}

#[tokio::test]
async fn relay_28_the_oldest_events_go_when_there_are_too_many_bytes() {
    let events: Vec<Event> = (0..100)
        .map(|days| event(1, 1, days))
        .chain([event(1, 0, 500)])
        .collect();
    let store = memory();
    // One event with an odd time must not take all others with it.
    let oldest = Keys::from_seed(2).sign(1, 1, &[] as &[Vec<&str>], "");
    let events: Vec<Event> = events.into_iter().chain([oldest]).collect();
    store
        .insert_batch(events.iter().cloned().map(Arc::new).collect())
        .await;
    let bytes = store.stats().await.unwrap().json_bytes;
    let retention = Retention {
        rules: Vec::new(),
        max_bytes: Some(bytes / 2),
    };
    let pruning = Pruning::new(retention, Vec::new());
    let [expected] = pruning.prune(&store, NOW, true).await.unwrap()[..] else {
        panic!("one figure")
    };
    let [removed] = pruning.prune(&store, NOW, false).await.unwrap()[..] else {
        panic!("one figure")
    };
    // Before the removal, only the average size is known.
    assert!(removed.abs_diff(expected) <= 1, "{removed} {expected}");
    assert!((49..55).contains(&removed), "{removed}");
    let kept = kept(&store, &events).await;
    // The newest are left, and the profile, however old it is.
    assert!(kept[..40].iter().all(|kept| *kept) && kept[100] && !kept[99]);
}

#[tokio::test]
async fn relay_28_events_that_are_too_old_are_refused() {
    let mut config = crate::support::config();
    config.retention.rules = vec![Keep {
        days: Some(7),
        ..Keep::default()
    }];
    let relay = crate::support::TestRelay::with_config(config, Arc::new(memory()));
    let mut client = relay.connect().await;
    assert!(client.publish(&event(1, 1, 7)).await.0);
    let (_, reason) = client.publish(&event(1, 1, 8)).await;
    assert!(
        reason.starts_with("invalid: ") && reason.contains("7 days"),
        "{reason}"
    );
}
