//! The removal of old events, on a node without connections.

use std::sync::Arc;

use esker_nostr::{Event, EventFields};

use super::{PAUSE, Run, run};
use crate::{
    node::Node,
    services::moderation::{
        Moderation,
        tests::{node_with, until},
    },
    settings::{
        Group, Keep, Operator, Rules, Subject,
        tests::{DAY, NOW, ban, circle, event, key, kinds, settings},
    },
};

/// Keeps reactions for a day, the events of a group forever, and others for 30 days.
fn configure(rules: &mut Rules) {
    rules.groups = vec![circle(2)];
    rules.retention.rules = vec![
        Keep {
            days: Some(1),
            kinds: kinds(&[7]),
            group: None,
        },
        Keep {
            group: Some("friends".into()),
            ..Keep::default()
        },
        Keep {
            days: Some(30),
            ..Keep::default()
        },
    ];
}

async fn kept(node: &Node, events: &[Event]) -> Vec<bool> {
    node.store
        .contains(events.iter().map(EventFields::id).collect())
        .await
        .unwrap()
}

async fn prune(node: &Node, only_count: bool) -> Vec<u64> {
    let settings = node.snapshot();
    Run::new(&*node.store, &settings, None, NOW)
        .await
        .unwrap()
        .prune(only_count)
        .await
        .unwrap()
}

#[tokio::test]
async fn relay_28_a_ban_that_can_be_undone_takes_the_protection_from_nobody() {
    let old = |author, kind| event(author, kind, 60 * DAY, &[]);
    let events = [
        event(1, 3, 0, &[2]),
        event(2, 3, 0, &[3]),
        old(3, 1),
        old(3, 7),
        old(4, 1),
        old(5, 5),
        old(6, 62),
    ];
    let node = node_with(settings(configure), &events).await;
    let case = node
        .change(Operator::Local, ban(Subject::Author, &key(1)))
        .await
        .unwrap();
    Moderation(&node).carry_out_pending().await.unwrap();
    for only_count in [true, false] {
        assert_eq!(prune(&node, only_count).await, [1, 0, 1, 0]);
    }
    assert_eq!(kept(&node, &events[2..]).await, [true, false, false, true, true]);
    node.change(Operator::Local, ban(Subject::Quarantine, &case))
        .await
        .unwrap();
    Moderation(&node).carry_out_pending().await.unwrap();
    assert_eq!(prune(&node, false).await, [0, 0, 1, 0]);
}

#[tokio::test]
async fn relay_28_a_run_spares_an_author_who_joins_a_group_meanwhile() {
    let events = [2, 3].map(|author| event(author, 1, 60 * DAY, &[]));
    let node = node_with(settings(configure), &events).await;
    let settings = node.snapshot();
    let run = Run::new(&*node.store, &settings, Some(&node), NOW).await.unwrap();
    node.store.insert(Arc::new(event(1, 3, 0, &[2]))).await;
    assert!(node.resolve_members().await.unwrap() && !node.resolve_members().await.unwrap());
    run.prune(false).await.unwrap();
    assert_eq!(kept(&node, &events).await, [true, false]);
}

#[tokio::test]
async fn relay_28_the_leader_prunes_after_a_reload_and_then_each_hour() {
    let events = [DAY + 1, DAY].map(|age| event(2, 7, age, &[]));
    let node = node_with(settings(|_| {}), &events).await;
    let leader = tokio::spawn(run(Arc::clone(&node)));
    tokio::task::yield_now().await;
    node.reconfigure(configure).await.unwrap();
    until(async || kept(&node, &events).await == [false, true]).await;
    node.clock.advance(PAUSE);
    until(async || kept(&node, &events).await == [false, false]).await;
    leader.abort();
}

#[tokio::test]
async fn relay_28_the_size_limit_removes_as_few_as_it_must_and_no_withdrawal() {
    let notes: Vec<_> = (0..10).map(|age| event(1, 1, age * 1000, &[])).collect();
    let exempt = [0, 5, 62, 30_023].map(|kind| event(2, kind, 99 * DAY, &[]));
    let size = notes[0].json().len() as u64;
    for (max, removed) in [(10 * size, 0), (10 * size - 1, 1), (7 * size, 3), (0, 10)] {
        let node = node_with(
            settings(|rules| rules.retention.max_bytes = Some(max)),
            &[&notes[..], &exempt].concat(),
        )
        .await;
        assert_eq!(
            [prune(&node, true).await, prune(&node, false).await],
            [[removed], [removed]]
        );
        let expected: Vec<_> = (0..10).map(|age| age < 10 - removed).collect();
        assert_eq!(
            (kept(&node, &notes).await, kept(&node, &exempt).await),
            (expected, vec![true; 4])
        );
    }
}

#[tokio::test]
async fn relay_28_a_run_names_the_contact_lists_that_its_groups_lack() {
    for (events, missing) in [
        (vec![], vec![("friends", key(1))]),
        (vec![event(1, 3, 0, &[])], vec![]),
    ] {
        let node = node_with(settings(configure), &events).await;
        let run = Run::new(&*node.store, &node.snapshot(), None, NOW).await.unwrap();
        assert_eq!(run.missing_lists().await.unwrap(), missing);
    }
}

#[tokio::test]
async fn relay_27_groups_with_different_circles_have_different_members() {
    let events = [event(1, 3, 0, &[2]), event(2, 3, 0, &[3])];
    let wider = Group {
        name: "wider".into(),
        ..circle(2)
    };
    let node = node_with(
        settings(|rules| rules.groups = vec![circle(1), circle(1), wider]),
        &events,
    )
    .await;
    node.resolve_members().await.unwrap();
    let group = |person| {
        node.settings()
            .group_of(&[key(person)])
            .map(|group| group.name.clone())
    };
    assert_eq!(
        [2, 3, 4].map(group),
        [Some("friends".into()), Some("wider".into()), None]
    );
}

#[tokio::test]
async fn relay_28_a_group_that_no_rule_names_needs_no_contact_list() {
    let node = node_with(
        settings(|rules| {
            configure(rules);
            rules.retention.rules.remove(1);
        }),
        &[],
    )
    .await;
    let run = Run::new(&*node.store, &node.snapshot(), None, NOW).await.unwrap();
    assert_eq!(run.missing_lists().await.unwrap(), []);
}
