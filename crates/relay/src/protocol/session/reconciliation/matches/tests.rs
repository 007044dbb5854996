use std::{collections::BTreeSet, sync::Arc};

use esker_events_api::Outcome;
use esker_nostr::{EventId, Keys};
use tempfile::TempDir;

use super::*;

const MAX: usize = 60_000;

async fn add(store: &dyn EventStore, kind: u16, times: impl IntoIterator<Item = i64>) -> Vec<Item> {
    let keys = Keys::from_seed(1);
    let event = |(n, time): (usize, i64)| Arc::new(keys.unsigned::<&str>(kind, time, &[], &n.to_string()));
    let events: Vec<_> = times.into_iter().enumerate().map(event).collect();
    let items = events.iter().map(|event| Item::of(&**event)).collect();
    assert!(
        store
            .insert_batch(events)
            .await
            .iter()
            .all(|outcome| *outcome == Outcome::Stored)
    );
    items
}

/// Twelve segments of notes, seven in each second.
async fn notes() -> (Arc<dyn EventStore>, Vec<Item>, TempDir) {
    let folder = TempDir::new().unwrap();
    let url = format!("sqlite:{}", folder.path().join("events.db").display());
    let store = Arc::clone(esker_events::open(&url).await.unwrap().store());
    let items = add(&*store, 1, (0..9_000).map(|n| n / 7)).await;
    (store, items, folder)
}

fn of_kind(kind: u16) -> Filter {
    Filter::default().kinds([kind])
}

fn matches(filters: &[Filter]) -> Matches {
    Matches {
        keeps_newest: 1,
        keeps_reread: 2,
        ..Matches::new(Query::new(filters))
    }
}

fn ids<'i>(items: impl IntoIterator<Item = &'i Item>) -> BTreeSet<EventId> {
    items.into_iter().map(|item| item.id).collect()
}

async fn reply(relay: &mut Matches, store: &dyn EventStore, message: &[u8]) -> Vec<u8> {
    loop {
        if let Some(reply) = relay.answer(store, message, MAX).await.unwrap() {
            return reply.message.unwrap();
        }
    }
}

/// The ids that only the client has, and those that only the relay has.
async fn reconcile(relay: &mut Matches, store: &dyn EventStore, ours: &[Item]) -> [BTreeSet<EventId>; 2] {
    let (client, [mut have, mut need]) = (Set::of_items(ours.to_vec()), [BTreeSet::new(), BTreeSet::new()]);
    let mut step = client.begin(MAX);
    for _ in 0..100 {
        let Step::Done(answer) = step else {
            panic!("the client has all its items")
        };
        have.extend(answer.have);
        need.extend(answer.need);
        let Some(message) = answer.message else {
            return [have, need];
        };
        let reply = reply(relay, store, &message).await;
        step = client.answer(Role::Initiator, &reply, MAX).unwrap();
    }
    panic!("the reconciliation does not end");
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_11_a_large_set_keeps_the_events_of_few_runs() {
    let (store, all, _folder) = notes().await;
    for step in [1, 3, 500, 8_999] {
        let lacked = ids(all.iter().step_by(step));
        let ours: Vec<_> = all
            .iter()
            .filter(|item| !lacked.contains(&item.id))
            .copied()
            .collect();
        let mut relay = matches(&[of_kind(1)]);
        assert_eq!(reconcile(&mut relay, &*store, &ours).await, [ids([]), lacked]);
        // The newest, the oldest, and two that were read again.
        assert_eq!(
            (
                relay.count(),
                relay.memory() / (ITEMS_PER_RUN * size_of::<Item>())
            ),
            (9_000, 4)
        );
    }
}

#[tokio::test]
async fn relay_11_runs_that_are_read_again_lose_removed_events_and_gain_none() {
    let ((store, all, _folder), mut relay) = (notes().await, matches(&[of_kind(1)]));
    while relay.set.is_none() {
        relay.answer(&*store, &[], MAX).await.unwrap();
    }
    add(&*store, 1, 300..900).await;
    let removed = ids(&all[2_000..4_000]);
    store
        .delete([Filter::default().ids(removed.clone())].into())
        .await
        .unwrap();
    assert_eq!(
        reconcile(&mut relay, &*store, &[]).await,
        [ids([]), &ids(&all) - &removed]
    );
    assert_eq!(reconcile(&mut relay, &*store, &all).await, [removed, ids([])]);
    let rest = Set::of_items([&all[..2_000], &all[4_000..]].concat());
    let Step::Done(Answer {
        message: Some(first), ..
    }) = rest.begin(MAX)
    else {
        panic!()
    };
    assert_eq!(
        reply(&mut relay, &*store, &first).await.len(),
        1,
        "all sums agree"
    );
}

#[tokio::test]
async fn relay_11_a_crowded_second_has_runs_of_the_usual_size() {
    let ((store, mut all, _folder), mut relay) = (notes().await, matches(&[of_kind(1), of_kind(7)]));
    all.extend(add(&*store, 7, vec![600; 5_000]).await);
    assert_eq!(reconcile(&mut relay, &*store, &[]).await, [ids([]), ids(&all)]);
    let set = relay.set.unwrap();
    assert_eq!(
        (0..12)
            .filter(|segment| set.bounds(*segment).0.time == 600)
            .count(),
        4
    );
}

#[tokio::test]
async fn relay_11_the_limit_and_the_times_of_each_filter_hold_in_all_runs() {
    let (store, all, _folder) = notes().await;
    let reactions = add(&*store, 7, 0..1_200).await;
    for (filter, found) in [
        (of_kind(7).limit(5), 1_195..1_200),
        (of_kind(7).since(500).until(599), 500..600),
    ] {
        let [_, need] = reconcile(&mut matches(&[of_kind(1), filter]), &*store, &[]).await;
        assert_eq!(need, ids(all.iter().chain(&reactions[found])));
    }
}
