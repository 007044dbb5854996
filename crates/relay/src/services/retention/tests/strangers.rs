//! The size limit where strangers have limits (RELAY-99).

use esker_nostr::Event;

use super::{held, insert, keep_days, kept, limit_to, prune, sized};
use crate::{
    services::moderation::tests::node_with,
    settings::{
        Rules,
        tests::{DAY, OWNER, event, settings},
    },
};

/// Notes of these authors, from the newest to the oldest.
fn notes(authors: &[u64]) -> Vec<Event> {
    (0..)
        .zip(authors)
        .map(|(age, author)| sized(*author, age, 1000))
        .collect()
}

#[tokio::test]
async fn relay_99_strangers_go_first_if_they_have_a_budget() {
    let events = notes(&[9, OWNER, 9, OWNER, 9]);
    for (budget, limit, expected) in [
        (1, 5, [true, true, true, true, true]),
        (1, 3, [true, true, false, true, false]),
        (1, 2, [false, true, false, true, false]),
        (1, 1, [false, true, false, false, false]),
        (0, 2, [true, true, false, false, false]),
    ] {
        let node = node_with(settings(limit_to(limit, &events[0], budget)), &events).await;
        let removed = expected.iter().filter(|is_kept| !**is_kept).count() as u64;
        for only_count in [true, false] {
            assert_eq!(prune(&node, only_count).await, [removed], "{budget} {limit}");
        }
        assert_eq!(kept(&node, &events).await, expected, "{budget} {limit}");
        assert!(!node.settings().has_no_room_for_strangers());
    }
}

#[tokio::test]
async fn relay_99_messages_stay_and_push_out_no_note_but_shut_strangers_out() {
    let notes = notes(&[OWNER; 10]);
    let messages: Vec<_> = (0..60)
        .map(|age| event(9, [4, 445, 1059][age % 3], age.try_into().unwrap(), &[OWNER]))
        .collect();
    let limit = |events| {
        let limit = limit_to(events, &notes[0], 0);
        move |rules: &mut Rules| {
            limit(rules);
            rules.lists.only_allowed = true;
        }
    };
    let node = node_with(settings(limit(10)), &[&notes[..], &messages].concat()).await;
    assert_eq!(prune(&node, true).await, [0]);
    assert!(!node.settings().has_no_room_for_strangers());
    assert_eq!(prune(&node, false).await, [0]);
    assert!(node.settings().has_no_room_for_strangers());

    node.reconfigure(limit(100)).await.unwrap();
    prune(&node, false).await;
    assert!(!node.settings().has_no_room_for_strangers());
}

#[tokio::test]
async fn relay_99_the_owners_events_come_back_before_those_of_strangers() {
    let events = notes(&[9, 9, OWNER, OWNER, OWNER, 9]);
    let node = node_with(settings(limit_to(1, &events[0], 1)), &events).await;
    assert_eq!(prune(&node, false).await, [5]);
    node.reconfigure(limit_to(4, &events[0], 1)).await.unwrap();
    assert_eq!(prune(&node, false).await, [0]);
    assert_eq!(kept(&node, &events).await, [true, false, true, true, true, false]);
}

#[tokio::test]
async fn relay_99_the_first_cut_of_strangers_after_the_upgrade_can_be_undone() {
    let events = notes(&[9, 9, OWNER]);
    for (is_upgraded, quarantined) in [(true, 1), (false, 0)] {
        let node = node_with(settings(limit_to(2, &events[0], 1)), &events[1..]).await;
        prune(&node, false).await;
        let mut applied: serde_json::Value = node.blob("relay.retention").await.unwrap().unwrap();
        applied["counts_strangers"] = (!is_upgraded).into();
        node.save_blob("relay.retention", &applied).await.unwrap();

        insert(&node, &events[..1]).await;
        assert_eq!(prune(&node, false).await, [1]);
        assert_eq!(held(&node).await, quarantined);
    }
}

#[tokio::test]
async fn relay_99_outdated_events_of_strangers_free_no_space() {
    let events = [
        sized(OWNER, 0, 1000),
        sized(OWNER, 1, 1000),
        sized(9, 2 * DAY, 1000),
    ];
    let configure = |rules: &mut Rules| {
        keep_days(1)(rules);
        limit_to(1, &events[0], 1)(rules);
    };
    let node = node_with(settings(configure), &events).await;
    for only_count in [true, false] {
        assert_eq!(prune(&node, only_count).await, [1, 1]);
    }
}
