//! The removal of old events, on a node without connections.

mod strangers;

use std::sync::Arc;

use esker_coord_memory::MemoryEngine;
use esker_coord_runtime::Store;
use esker_events_api::{Clock, Options};
use esker_events_memory::MemoryStore;
use esker_nostr::{Event, EventFields, testing::unsigned};

use super::{
    PASS_INTERVAL_SECS, Pruner, expiry::sweep, keep_pruning, pruner::SuddenRemovalCheck, timeline::SLACK,
};
use crate::{
    node::Node,
    services::moderation::{
        Moderation, cases,
        tests::{node_with, pass, until},
    },
    settings::{
        Group, Keep, Operator, Rules, Subject,
        tests::{DAY, NOW, OWNER, ban, circle, event, key, kinds, settings},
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
    let pruned = node.prune_once(only_count).await.unwrap();
    [pruned.by_rule, vec![pruned.by_size]].concat()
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
    Moderation::new(&node).carry_out_pending().await.unwrap();
    for only_count in [true, false] {
        assert_eq!(prune(&node, only_count).await, [1, 0, 1, 0]);
    }
    assert_eq!(kept(&node, &events[2..]).await, [true, false, false, true, true]);

    node.change(Operator::Local, ban(Subject::Quarantine, &case))
        .await
        .unwrap();
    Moderation::new(&node).carry_out_pending().await.unwrap();
    assert_eq!(prune(&node, false).await, [0, 0, 1, 0]);
}

#[tokio::test]
async fn relay_28_a_run_spares_an_author_who_joins_a_group_meanwhile() {
    let events = [2, 3].map(|author| event(author, 1, 60 * DAY, &[]));
    let node = node_with(settings(configure), &events).await;
    let settings = node.snapshot();
    let mut pruner = Pruner::new(&*node.store, &settings, NOW, false).await.unwrap();
    pruner.sudden_check = Some(SuddenRemovalCheck::of(&node));
    node.store.insert(Arc::new(event(1, 3, 0, &[2]))).await;
    assert!(node.resolve_groups().await.unwrap() && !node.resolve_groups().await.unwrap());
    pruner.prune_all().await.unwrap();
    assert_eq!(kept(&node, &events).await, [true, false]);
}

#[tokio::test]
async fn relay_28_the_leader_prunes_after_a_reload_and_then_each_hour() {
    let events = [DAY + 1, DAY].map(|age| event(2, 7, age, &[]));
    let node = node_with(settings(|_| {}), &events).await;
    let leader = tokio::spawn(keep_pruning(Arc::clone(&node)));
    tokio::task::yield_now().await;
    node.reconfigure(configure).await.unwrap();
    until(async || kept(&node, &events).await == [false, true]).await;
    node.clock.advance(PASS_INTERVAL_SECS);
    until(async || kept(&node, &events).await == [false, false]).await;
    leader.abort();
}

#[tokio::test]
async fn relay_28_the_size_limit_removes_as_few_as_it_must_and_no_withdrawal() {
    let notes: Vec<_> = (0..10).map(|age| event(1, 1, age * 1000, &[])).collect();
    let exempt = [0, 5, 62, 30_023].map(|kind| event(2, kind, 99 * DAY, &[]));
    let size = notes[0].json().len() as u64;

    for (max, removed) in [
        (10 * size, 0),
        (10 * size - 1, 1),
        (7 * size, 3),
        (1024, 10 - 1024 / size),
    ] {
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
        let pruner = Pruner::new(&*node.store, &node.snapshot(), NOW, false)
            .await
            .unwrap();
        assert_eq!(pruner.missing_lists().await.unwrap(), missing);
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
    node.resolve_groups().await.unwrap();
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
    let pruner = Pruner::new(&*node.store, &node.snapshot(), NOW, false)
        .await
        .unwrap();
    assert_eq!(pruner.missing_lists().await.unwrap(), []);
}

async fn held(node: &Node) -> u64 {
    cases(node).await.unwrap().iter().map(|case| case.events).sum()
}

fn keep_days(days: u32) -> impl Fn(&mut Rules) {
    move |rules| {
        rules.retention.rules = vec![Keep {
            days: Some(days),
            ..Keep::default()
        }];
    }
}

/// A note of about this size.
fn sized(author: u64, age: i64, bytes: usize) -> Event {
    unsigned::<&str>(key(author), 1, NOW - age, &[], &"x".repeat(bytes))
}

async fn insert(node: &Node, events: &[Event]) {
    node.store
        .insert_batch(events.iter().cloned().map(Arc::new).collect())
        .await;
}

#[tokio::test]
async fn relay_95_only_an_event_that_has_just_aged_is_deleted_at_once() {
    let events = [0, 1, SLACK + 1, SLACK + 2].map(|overdue| event(1, 1, 30 * DAY + overdue, &[]));
    let node = node_with(settings(keep_days(30)), &[]).await;
    node.prune_once(false).await.unwrap();
    insert(&node, &events).await;

    assert_eq!(
        (node.prune_once(true).await.unwrap().by_rule, held(&node).await),
        (vec![3], 0)
    );

    let pruned = node.prune_once(false).await.unwrap();
    assert_eq!(
        (pruned.by_rule, pruned.changes, held(&node).await),
        (vec![3], vec![1], 1)
    );
    let entry = node.settings().stored.history.get(1).cloned().unwrap();
    assert_eq!((entry.verb(), entry.events), ("removed", Some(1)));
    assert!(node.undo(Operator::Local, &[1]).await.is_err());

    // Steady pruning writes nothing into the quarantine or the settings.
    let records = node.settings().stored.number;
    pass(&node, PASS_INTERVAL_SECS).await;
    assert_eq!(node.prune_once(false).await.unwrap().by_rule, [1]);
    assert_eq!((held(&node).await, node.settings().stored.number), (1, records));

    node.reconfigure(keep_days(31)).await.unwrap();
    assert_eq!(node.prune_once(false).await.unwrap().restored, 1);
    assert_eq!(kept(&node, &events).await, [false, false, false, true]);
}

#[tokio::test]
async fn relay_95_the_rules_of_a_first_run_are_new_if_an_event_is_overdue() {
    for (overdue, quarantined) in [(SLACK, 0), (SLACK + 1, 2)] {
        let events = [1, overdue].map(|overdue| event(1, 1, 30 * DAY + overdue, &[]));
        let node = node_with(settings(keep_days(30)), &events).await;
        let removed = node.prune_once(false).await.unwrap().by_rule;
        assert_eq!((removed, held(&node).await), (vec![2], quarantined));
    }
}

#[tokio::test]
async fn relay_95_after_a_drastic_cut_arrivals_delete_nothing_until_it_is_final() {
    let notes: Vec<_> = (0..30).map(|age| sized(1, 100 - age, 1000)).collect();
    let size = notes[0].json().len() as u64;
    for (end, back) in [("none", 30), ("purge", 10), ("time", 26), ("raise", 26)] {
        let limit = |notes| move |rules: &mut Rules| rules.retention.max_bytes = Some(notes * size);
        let node = node_with(settings(limit(10)), &notes[..21]).await;
        let case = node.prune_once(false).await.unwrap().changes[0];

        pass(&node, PASS_INTERVAL_SECS).await;
        insert(&node, &notes[21..26]).await;
        node.prune_once(false).await.unwrap();

        if end == "purge" {
            node.change(Operator::Local, ban(Subject::Quarantine, &case))
                .await
                .unwrap();
        }
        if end == "raise" {
            node.reconfigure(limit(11)).await.unwrap();
            node.prune_once(false).await.unwrap();
        }

        pass(&node, 7 * DAY - PASS_INTERVAL_SECS - i64::from(end != "time")).await;
        insert(&node, &notes[26..]).await;
        assert_eq!(node.prune_once(false).await.unwrap().by_size, 4);

        node.reconfigure(limit(30)).await.unwrap();
        node.prune_once(false).await.unwrap();
        assert_eq!(node.store.stats().await.unwrap().events, back, "{end}");
    }
}

#[tokio::test]
async fn relay_95_ageing_is_sudden_for_the_undo_days_after_a_change_or_a_jump() {
    for (is_jump, passed) in [false, true]
        .into_iter()
        .flat_map(|is_jump| [7 * DAY - 1, 7 * DAY].map(|passed| (is_jump, passed)))
    {
        let node = node_with(settings(keep_days(if is_jump { 30 } else { 31 })), &[]).await;
        node.prune_once(false).await.unwrap();
        pass(&node, 0).await;
        node.reconfigure(keep_days(30)).await.unwrap();
        node.clock.advance(if is_jump { SLACK + 1 } else { 0 });
        node.prune_once(false).await.unwrap();
        pass(&node, passed).await;
        insert(&node, &[event(1, 1, 30 * DAY + 1 + NOW - node.clock.now(), &[])]).await;
        let removed = node.prune_once(false).await.unwrap().by_rule;
        assert_eq!(
            (removed, held(&node).await),
            (vec![1], u64::from(passed < 7 * DAY)),
            "{is_jump}"
        );
    }
}

#[tokio::test]
async fn relay_95_a_removal_needs_undo_days_and_a_case_that_is_not_purged() {
    let old = |n: i64| [event(1, 1, 40 * DAY + n, &[])];
    let node = node_with(settings(keep_days(30)), &old(0)).await;
    let case = node.prune_once(false).await.unwrap().changes[0];
    node.change(Operator::Local, ban(Subject::Quarantine, &case))
        .await
        .unwrap();
    insert(&node, &old(1)).await;
    assert!(node.prune_once(false).await.unwrap().changes[0] > case);
    node.reconfigure(|rules| rules.undo_days = 0).await.unwrap();
    insert(&node, &old(2)).await;
    let pruned = node.prune_once(false).await.unwrap();
    assert_eq!((pruned.by_rule, pruned.changes), (vec![1], vec![]));
}

#[tokio::test]
async fn relay_95_a_backdated_arrival_is_deleted_by_the_size_limit() {
    let notes: Vec<_> = (0..4).map(|age| sized(1, age, 1000)).collect();
    let limit = 2 * notes[0].json().len() as u64;
    let node = node_with(
        settings(|rules| rules.retention.max_bytes = Some(limit)),
        &notes[..3],
    )
    .await;
    node.prune_once(false).await.unwrap();
    insert(&node, &notes[3..]).await;
    assert_eq!(
        (node.prune_once(false).await.unwrap().by_size, held(&node).await),
        (1, 1)
    );
}

#[tokio::test]
async fn relay_28_the_size_limit_spares_a_group_whose_list_a_ban_hides() {
    let events = [event(1, 3, 0, &[2]), sized(2, 9, 1000), sized(9, 0, 1000)];
    let limited = |rules: &mut Rules| {
        configure(rules);
        rules.retention.max_bytes = Some(2000);
    };
    let node = node_with(settings(limited), &events).await;
    node.change(Operator::Local, ban(Subject::Author, &key(1)))
        .await
        .unwrap();
    Moderation::new(&node).carry_out_pending().await.unwrap();
    node.prune_once(false).await.unwrap();
    assert_eq!(kept(&node, &events).await, [false, true, false]);
}

#[tokio::test]
async fn relay_95_a_mistaken_rule_deletes_nothing_within_the_undo_days() {
    let events: Vec<_> = (0..20).map(|days| event(1, 1, days * DAY + 1, &[])).collect();
    for (noticed, back) in [(7 * DAY - 1, 20), (9 * DAY, 3)] {
        let node = node_with(settings(keep_days(300)), &events).await;
        node.prune_once(false).await.unwrap();
        node.reconfigure(keep_days(3)).await.unwrap();
        let end = NOW + noticed;
        while node.clock.now() < end {
            node.prune_once(false).await.unwrap();
            pass(&node, SLACK.min(end - node.clock.now())).await;
            Moderation::new(&node).review_cases().await.unwrap();
        }
        assert_eq!(node.store.stats().await.unwrap().events, 0);
        node.reconfigure(keep_days(300)).await.unwrap();
        let restored = node.prune_once(false).await.unwrap().restored;
        assert!(restored <= back && (restored == 20) == (back == 20), "{restored}");
    }
}

#[tokio::test]
async fn relay_95_friends_notes_come_back_when_the_contact_list_is_repaired() {
    let list = |age, contacts: &[u64]| [event(1, 3, age, contacts)];
    let notes = [
        event(2, 3, 90 * DAY, &[3]),
        event(2, 1, 90 * DAY, &[]),
        event(3, 1, 90 * DAY, &[]),
        // It ages while its author is no member.
        event(2, 1, 30 * DAY - PASS_INTERVAL_SECS - 9, &[]),
        event(4, 1, 90 * DAY, &[]),
        event(2, 1, 91 * DAY, &[]),
    ];
    let with_lists = |rules: &mut Rules| {
        configure(rules);
        rules.retention.rules.last_mut().unwrap().kinds = [1, 3].into_iter().collect();
    };
    let node = node_with(settings(with_lists), &list(9, &[2])).await;
    node.prune_once(false).await.unwrap();
    insert(&node, &notes).await;

    let leader = tokio::spawn(keep_pruning(Arc::clone(&node)));
    until(async || held(&node).await == 1).await;

    insert(&node, &list(8, &[])).await;
    for expected in [5, 6] {
        node.resolve_groups().await.unwrap();
        pass(&node, PASS_INTERVAL_SECS).await;
        until(async || held(&node).await == expected).await;
    }

    let banned = node
        .change(Operator::Local, ban(Subject::Event, &notes[5].id()))
        .await
        .unwrap();

    insert(&node, &list(7, &[2])).await;
    node.resolve_groups().await.unwrap();
    until(async || kept(&node, &notes).await == [true, true, true, true, false, false]).await;
    assert_eq!(node.store.quarantine().unwrap().size(banned).await.unwrap(), 1);
    leader.abort();
}

#[tokio::test]
async fn relay_28_the_size_limit_counts_real_bytes() {
    const LIMIT: u64 = 5 << 20;
    let old = (0..100).map(|n| sized(1, 9 * DAY + n, 100_000));
    let events: Vec<_> = old
        .chain((0..5000).map(|n| sized(1, n / 3, usize::try_from(n % 3).unwrap())))
        .collect();
    let node = node_with(settings(|rules| rules.retention.max_bytes = Some(LIMIT)), &events).await;
    node.prune_once(false).await.unwrap();
    let left = node.store.stats().await.unwrap().json_bytes;
    assert!((LIMIT - 101_000..=LIMIT).contains(&left), "{left}");
    let kept = kept(&node, &events).await;
    assert!(kept[100..].iter().all(|kept| *kept) && kept[..100].is_sorted_by(|newer, older| newer >= older));
}

#[tokio::test]
async fn relay_95_a_changed_limit_quarantines_and_arrivals_delete() {
    let notes: Vec<_> = (0..30).map(|age| sized(1, 100 - age, 1000)).collect();
    let size = notes[0].json().len() as u64;
    let node = node_with(settings(|_| {}), &notes[..20]).await;

    // The limit in notes, the arrivals before the run, the oldest note that is left, and the notes in the
    // quarantine.
    for (limit, arrivals, oldest, quarantined) in [
        (20, 0..0, 0, 0),
        (20, 20..23, 3, 0),
        (10, 23..25, 15, 10),
        (10, 25..30, 20, 10),
        (14, 0..0, 11, 6),
    ] {
        insert(&node, &notes[arrivals]).await;
        node.reconfigure(|rules| rules.retention.max_bytes = Some(limit * size))
            .await
            .unwrap();
        node.prune_once(false).await.unwrap();

        let first = kept(&node, &notes).await.iter().position(|kept| *kept);
        let stored = node.store.stats().await.unwrap().events;
        assert_eq!(
            (first, stored, held(&node).await),
            (Some(oldest), limit, quarantined)
        );
    }
}

#[tokio::test]
async fn relay_28_the_size_limit_spares_what_a_rule_keeps_forever() {
    let hers: Vec<_> = (0..200).map(|n| sized(2, DAY + n, 10)).collect();
    let flood: Vec<_> = (0..30).map(|n| sized(9, n, 10_000)).collect();
    let limited = |bytes| {
        move |rules: &mut Rules| {
            configure(rules);
            rules.retention.max_bytes = Some(bytes);
        }
    };
    let events = [&hers[..], &[event(1, 3, 9, &[2])]].concat();
    let node = node_with(settings(limited(100_000)), &events).await;
    node.prune_once(false).await.unwrap();

    insert(&node, &flood).await;
    assert_eq!(node.prune_once(false).await.unwrap().by_size, 28);
    assert_eq!(
        (kept(&node, &hers).await, held(&node).await),
        (vec![true; 200], 0)
    );

    // She loses her protection by mistake, and more arrives.
    insert(&node, &[event(1, 3, 8, &[]), sized(9, -1, 10_000)]).await;
    let removed = node.prune_once(false).await.unwrap().by_size;
    assert!(removed > 0 && held(&node).await == removed);

    insert(&node, &[event(1, 3, 7, &[2])]).await;
    node.reconfigure(limited(2000)).await.unwrap();
    node.prune_once(false).await.unwrap();
    assert_eq!(
        (kept(&node, &hers).await, kept(&node, &flood).await),
        (vec![true; 200], vec![false; 30])
    );
}

#[tokio::test]
async fn relay_28_the_size_limit_spares_wallets_even_if_a_rule_names_them() {
    let money = [7375, 9321].map(|kind| event(OWNER, kind, DAY, &[]));
    let notes = [0, 1].map(|age| sized(OWNER, age, 1000));
    for named in [1, 9321] {
        let configure = |rules: &mut Rules| {
            limit_to(1, &notes[0], 0)(rules);
            keep_days(365)(rules);
            rules.retention.rules[0].kinds = [named].into_iter().collect();
        };
        let node = node_with(settings(configure), &[&money[..], &notes].concat()).await;
        node.prune_once(false).await.unwrap();
        assert_eq!(kept(&node, &money).await, [true, true]);
        assert_eq!(kept(&node, &notes).await, [true, false]);
    }
}

/// A size limit of so many events like this one.
fn limit_to(events: u64, like: &Event, stranger_daily_bytes: u64) -> impl Fn(&mut Rules) + use<> {
    let limit = events * like.json().len() as u64;
    move |rules| {
        rules.retention.max_bytes = Some(limit);
        rules.stranger_daily_bytes = stranger_daily_bytes;
    }
}

#[tokio::test]
async fn relay_97_what_a_jump_of_the_clock_removes_comes_back() {
    let clock = Clock::manual(NOW);
    let store = MemoryStore::open(Options {
        clock: clock.clone(),
        ..Options::default()
    });
    let coordination = Store::new(MemoryEngine::open(esker_coord_memory::Options::default()));
    let extensions = crate::features::extensions(&[]);
    let node = Node::new(
        Arc::new(store),
        coordination,
        clock,
        settings(keep_days(30)),
        extensions,
    );
    let expiring = |at: i64| unsigned(key(1), 1, NOW, &[vec!["expiration", &at.to_string()]], "");
    let events = [
        event(1, 1, 0, &[]),
        expiring(NOW + DAY),
        expiring(NOW + 730 * DAY + 60),
        event(2, 1, 0, &[]),
    ];
    insert(&node, &[&events[..], &[expiring(NOW + 9)]].concat()).await;
    let case = node
        .change(Operator::Local, ban(Subject::Author, &key(2)))
        .await
        .unwrap();
    Moderation::new(&node).carry_out_pending().await.unwrap();
    sweep(&node).await.unwrap();
    node.clock.advance(9);
    assert_eq!((sweep(&node).await.unwrap(), held(&node).await), (1, 1));

    node.clock.set(NOW + 730 * DAY);
    for _ in 0..2 {
        sweep(&node).await.unwrap();
        Moderation::new(&node).review_cases().await.unwrap();
        node.clock.advance(60);
    }
    node.reconfigure(keep_days(9999)).await.unwrap();
    assert_eq!(
        (node.prune_once(false).await.unwrap().restored, held(&node).await),
        (0, 3)
    );
    node.reconfigure(keep_days(30)).await.unwrap();
    let leader = tokio::spawn(keep_pruning(Arc::clone(&node)));
    until(async || held(&node).await == 4).await;
    node.clock.set(NOW + 100);
    until(async || kept(&node, &events).await == [true, true, true, false]).await;
    node.undo(Operator::Local, &[case]).await.unwrap();
    Moderation::new(&node).carry_out_pending().await.unwrap();
    assert_eq!(kept(&node, &events).await, [true; 4]);
    leader.abort();
}
