//! Bans and their events, on a node without connections.

use std::{sync::Arc, time::Duration};

use esker_events_api::{EventStore, Options};
use esker_events_memory::MemoryStore;
use esker_nostr::{Event, EventFields};
use futures_util::FutureExt as _;

use super::{Moderation, REVIEW_INTERVAL_SECS, Timeline, cases, count, count_held, moderate};
use crate::{
    node::Node,
    settings::{
        Change, Operator, Settings, Subject, Target,
        tests::{DAY, NOW, allow, ban, clear, event, grant, key, operator, settings},
    },
};

pub(in crate::services) async fn node_with(settings: Settings, events: &[Event]) -> Arc<Node> {
    let store = MemoryStore::open(Options::default());
    store
        .insert_batch(events.iter().cloned().map(Arc::new).collect())
        .await;
    Node::in_memory(Arc::new(store), settings)
}

/// Waits for the work of a service.
pub(in crate::services) async fn until(condition: impl AsyncFn() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting)
        .await
        .expect("this should have come long ago");
}

/// Lets time pass in which the relay runs.
pub(in crate::services) async fn pass(node: &Node, seconds: i64) {
    let end = node.clock.now() + seconds;
    Timeline::advance(node).await.unwrap();
    while node.clock.now() < end {
        node.clock.advance(3600.min(end - node.clock.now()));
        Timeline::advance(node).await.unwrap();
    }
}

/// The number of stored events, and of those in each case.
async fn counts(node: &Node) -> (u64, Vec<u64>) {
    let held = cases(node)
        .await
        .unwrap()
        .iter()
        .map(|case| case.events)
        .collect();
    (node.store.stats().await.unwrap().events, held)
}

/// Makes a change and carries it out. Returns its number and the events that it has reached.
async fn make(node: &Node, change: Change) -> (i64, Option<u64>) {
    let number = node.change(Operator::Local, change).await.unwrap();
    Moderation::new(node).carry_out_pending().await.unwrap();
    (number, node.settings().stored.history.get(number).unwrap().events)
}

fn notes(author: u64, number: i64) -> Vec<Event> {
    (0..number).map(|age| event(author, 1, age, &[])).collect()
}

#[tokio::test]
async fn relay_35_an_undo_brings_back_every_event_that_no_other_ban_hides() {
    let events = [notes(1, 300), vec![event(1, 5, 0, &[]), event(2, 1, 0, &[])]].concat();
    let node = node_with(settings(|_| {}), &events).await;
    assert_eq!(
        count(&node, &[Target::Author(key(1))], None).await.unwrap(),
        Some(300)
    );
    let (case, hidden) = make(&node, ban(Subject::Author, &key(1))).await;
    assert_eq!((hidden, counts(&node).await), (Some(300), (2, vec![300])));
    assert_eq!(make(&node, ban(Subject::Event, &events[0].id())).await.1, Some(0));
    assert_eq!(
        node.find(events[0].id()).await.unwrap().as_ref(),
        Some(&events[0])
    );

    let undone = node.undo(Operator::Local, &[case]).await.unwrap();
    // The regular look leaves the work to the change, which counts the events.
    Moderation::new(&node).review_cases().await.unwrap();
    Moderation::new(&node).carry_out_pending().await.unwrap();
    assert_eq!(
        node.settings().stored.history.get(undone).unwrap().events,
        Some(299)
    );
    assert_eq!(counts(&node).await, (301, vec![1]));
    assert_eq!(
        make(&node, allow(Subject::Event, &events[0].id())).await.1,
        Some(1)
    );
    assert_eq!(counts(&node).await, (302, vec![]));
}

#[tokio::test]
async fn relay_35_hidden_events_are_deleted_by_a_purge_or_when_their_time_is_over() {
    let node = node_with(settings(|_| {}), &[notes(1, 130), notes(2, 2)].concat()).await;
    let (case, _) = make(&node, ban(Subject::Author, &key(1))).await;
    make(&node, ban(Subject::Author, &key(2))).await;
    assert_eq!(make(&node, ban(Subject::Quarantine, &case)).await.1, Some(130));
    for (seconds, held) in [(7 * DAY - 1, vec![2]), (1, vec![])] {
        pass(&node, seconds).await;
        Moderation::new(&node).review_cases().await.unwrap();
        assert_eq!(counts(&node).await, (0, held));
    }
    assert_eq!(make(&node, clear(Subject::Author, &key(1))).await.1, Some(0));
}

#[tokio::test]
async fn relay_35_a_command_deletes_no_case_because_of_its_own_configuration() {
    let node = node_with(settings(|rules| rules.undo_days = 0), &notes(1, 2)).await;
    let (case, _) = make(&node, ban(Subject::Author, &key(1))).await;
    Moderation::new(&node)
        .empty_case_if_due(case, None)
        .await
        .unwrap();
    assert_eq!(counts(&node).await, (0, vec![2]));
}

#[tokio::test]
async fn relay_35_the_leader_hides_late_events_and_gives_them_the_full_time() {
    let node = node_with(settings(|_| {}), &notes(1, 1)).await;
    let (case, _) = make(&node, ban(Subject::Author, &key(1))).await;
    let quarantined_at = || node.settings().stored.bans[&case].quarantined_at;
    // One arrives while no leader runs, and one later.
    node.clock.advance(REVIEW_INTERVAL_SECS);
    node.store.insert(Arc::new(event(1, 7, 0, &[]))).await;
    let leader = tokio::spawn(moderate(Arc::clone(&node)));
    until(async || counts(&node).await == (0, vec![2])).await;
    assert_eq!(quarantined_at(), NOW);
    node.clock.advance(1);
    node.store.insert(Arc::new(event(1, 7, 1, &[]))).await;
    until(async || counts(&node).await == (0, vec![3])).await;
    assert_eq!(quarantined_at(), NOW + REVIEW_INTERVAL_SECS + 1);
    pass(&node, 7 * DAY).await;
    until(async || counts(&node).await == (0, vec![])).await;
    leader.abort();
}

#[tokio::test]
async fn relay_35_a_ban_reaches_an_event_once_its_author_is_no_operator() {
    let node = node_with(settings(|_| {}), &notes(2, 1)).await;
    let own = event(6, 1, 0, &[]);
    let leader = tokio::spawn(moderate(Arc::clone(&node)));
    make(&node, grant(5, "moderator")).await;
    let (role, _) = make(&node, grant(6, "moderator")).await;

    for change in [ban(Subject::Event, &own.id()), ban(Subject::Author, &key(2))] {
        let number = node.change(operator(5), change).await.unwrap();
        until(async || {
            node.settings()
                .stored
                .history
                .get(number)
                .unwrap()
                .events
                .is_some()
        })
        .await;
    }

    node.store.insert(Arc::new(own.clone())).await;
    assert!(
        node.change(operator(5), ban(Subject::Event, &own.id()))
            .await
            .is_err()
    );

    node.undo(Operator::Local, &[role]).await.unwrap();
    until(async || counts(&node).await == (0, vec![1, 1])).await;
    leader.abort();
}

#[tokio::test]
async fn relay_10_lifting_takes_back_only_the_decision_that_it_names() {
    let node = node_with(settings(|_| {}), &[]).await;
    make(&node, ban(Subject::Kind, &7)).await;
    for (allowed, is_lifted) in [(true, false), (false, true), (false, false)] {
        let lifted = node
            .lift(Operator::Local, clear(Subject::Kind, &7), allowed)
            .await
            .unwrap();
        assert_eq!(lifted.is_some(), is_lifted);
    }
}

#[tokio::test]
async fn relay_35_a_purge_reaches_its_events_wherever_they_are() {
    let events = notes(1, 4);
    let node = node_with(settings(|_| {}), &events[..3]).await;
    let (earlier, _) = make(&node, ban(Subject::Author, &key(1))).await;
    make(&node, clear(Subject::Author, &key(1))).await;
    let (first, _) = make(&node, ban(Subject::Author, &key(1))).await;
    let (again, _) = make(&node, ban(Subject::Author, &key(1))).await;
    let (of_event, _) = make(&node, ban(Subject::Event, &events[0].id())).await;
    for (case, held) in [(first, 3), (of_event, 1), (earlier, 0)] {
        assert_eq!(count_held(&node, &[case]).await.unwrap(), held);
    }
    assert!(
        node.check(Operator::Local, ban(Subject::Quarantine, &earlier))
            .await
            .is_err()
    );
    assert_eq!(make(&node, ban(Subject::Quarantine, &of_event)).await.1, Some(1));
    // An import adds one, and the number of the repeated ban will do.
    node.store.insert(Arc::new(events[3].clone())).await;
    assert_eq!(make(&node, ban(Subject::Quarantine, &again)).await.1, Some(3));
    assert_eq!(counts(&node).await, (0, vec![]));
}

#[tokio::test]
async fn relay_44_a_change_is_carried_out_when_all_before_it_are() {
    let node = node_with(settings(|_| {}), &notes(1, 1)).await;
    let mut numbers = Vec::new();
    for change in [
        ban(Subject::Kind, &7),
        ban(Subject::Author, &key(1)),
        ban(Subject::Author, &key(1)),
    ] {
        numbers.push(node.change(Operator::Local, change).await.unwrap());
    }
    let done = || {
        numbers
            .iter()
            .map(|number| node.carried_out(*number).now_or_never().is_some())
            .collect::<Vec<_>>()
    };
    assert_eq!(done(), [true, false, false]);
    Moderation::new(&node).carry_out_pending().await.unwrap();
    assert_eq!(done(), [true; 3]);
}

#[tokio::test]
async fn relay_40_a_token_works_for_the_first_who_uses_it() {
    let node = node_with(settings(|_| {}), &[]).await;
    let other = Node::new(
        Arc::clone(&node.store),
        node.coordination.clone(),
        node.clock.clone(),
        settings(|_| {}),
        crate::features::extensions(&[]),
    );
    assert!(!node.has_used("a") && node.use_token("a".into()).await.unwrap() && node.has_used("a"));
    assert!(!other.has_used("a") && !other.use_token("a".into()).await.unwrap());
}
