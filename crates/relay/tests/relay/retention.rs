//! The removal of old events.

use std::{pin::pin, sync::Arc};

use esker_events_api::EventStore;
use esker_nostr::{Event, EventFields, Keys};
use esker_relay::{Group, Keep, Retention, Rules, internal::Pruning};

use crate::{
    gated::Gated,
    support::{NOW, TestRelay, config, memory, talkative, until},
};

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
        (event(2, 6, 31), false),
        (event(2, 30_023, 31), true),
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
    let week = Keep {
        days: Some(7),
        ..Keep::default()
    };
    let relay = TestRelay::with_rules(|rules| rules.retention.rules = vec![week]);
    let mut client = relay.connect().await;
    assert!(client.publish(&event(1, 1, 7)).await.0);
    let (_, reason) = client.publish(&event(1, 1, 8)).await;
    assert!(
        reason.starts_with("invalid: ") && reason.contains("7 days"),
        "{reason}"
    );
}

#[tokio::test]
async fn relay_30_a_reload_during_a_prune_leaves_a_group_its_events_also_under_a_new_name() {
    let configure = |name: &'static str| {
        move |rules: &mut Rules| {
            let follows_of = [Keys::from_seed(1).public()].into_iter().collect();
            rules.groups = vec![Group {
                name: name.into(),
                follows_of,
                steps: 1,
                ..Group::default()
            }];
            let forever = Keep {
                group: Some(name.into()),
                ..Keep::default()
            };
            rules.retention.rules = vec![
                forever,
                Keep {
                    days: Some(30),
                    ..Keep::default()
                },
            ];
        }
    };
    let (store, friend) = (Gated::new(), Keys::from_seed(2).public().to_string());
    let list = Keys::from_seed(1).sign(3, NOW - 90 * DAY, &[vec!["p", &friend]], "");
    let events = [list, event(2, 1, 60), event(3, 1, 60)];
    store
        .insert_batch(events.iter().cloned().map(Arc::new).collect())
        .await;
    let server = talkative()
        .config(config())
        .build(Arc::clone(&store) as _)
        .unwrap();
    let (reloader, relay) = (server.reloader(), TestRelay::run(server, Arc::clone(&store) as _));
    relay.connect().await.lives().await;
    // Each reload comes while the prune that the one before has started waits for a page.
    store.after_page.close();
    for name in ["friends", "friends", "family"] {
        let mut reloading = pin!(reloader.update(configure(name)));
        loop {
            tokio::select! {
                biased;
                done = &mut reloading => break done.unwrap(),
                () = store.after_page.arrived() => store.after_page.let_pass(1),
            }
        }
        store.after_page.arrived().await;
        store.after_page.let_pass(1);
    }
    store.after_page.open();
    until(async || !kept(&*store, &events).await[2]).await;
    assert_eq!(kept(&*store, &events).await, [true, true, false]);
}
