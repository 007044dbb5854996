//! Rules for the stored events of a subscription: STORE-F15.

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{PageLimits, Selection, admission::position};
use esker_nostr::{Event, EventFields, EventId, Filter, message::Completeness};
use esker_testing::{random::Random, thorough::sample};

use crate::{
    events::{ALICE, BOB, expiring, id, note, ties, untagged},
    model::{Profile, Scene},
    naive,
    world::{NOW, World, parse},
};

/// The result of a selection: ids in order, and whether they are all.
type Selected = (Vec<EventId>, Option<Completeness>);

const FINISH: Option<Completeness> = Some(Completeness::Finish);
const MORE: Option<Completeness> = Some(Completeness::More);

async fn select(world: &World, filters: Vec<Filter>, page: usize, extra: u64) -> Selected {
    let limits = PageLimits {
        events: page,
        ..PageLimits::default()
    };
    let mut selection = Selection::new(filters.into(), limits, extra);
    let mut ids = Vec::new();
    while !selection.has_ended() {
        let events = selection.next_page(&*world.store).await.expect("a page");
        ids.extend(events.iter().map(|(_, json)| naive::id(json)));
    }
    (ids, selection.completeness())
}

/// Asserts what filters select with pages of every size.
async fn selects(
    world: &World,
    filters: &[&str],
    extra: u64,
    expected: &[Arc<Event>],
    completeness: Option<Completeness>,
) {
    let expected: Vec<_> = expected.iter().map(|event| event.id()).collect();
    for page in [1, 2, 3, 5, 500] {
        assert_eq!(
            select(world, parse(filters).to_vec(), page, extra).await,
            (expected.clone(), completeness),
            "{filters:?} in pages of {page}"
        );
    }
}

pub async fn store_f15_one_filter_ends_with_a_whole_second(world: World) {
    let newest = note(ALICE, 30, "");
    let tied = ties(9, |content| note(BOB, 20, content));
    let oldest = note(ALICE, 10, "");
    let mut all = vec![newest];
    all.extend(tied);
    all.push(oldest);
    world.put(&all).await;
    for (limit, selected) in [(2, 10), (3, 10), (9, 10), (10, 10), (11, 11), (12, 11)] {
        let completeness = if selected == 11 { FINISH } else { MORE };
        let filter = format!(r#"{{"limit":{limit}}}"#);
        selects(&world, &[&filter], 500, &all[..selected], completeness).await;
    }
    // Nothing is older than the second, so the result is complete.
    selects(&world, &[r#"{"since":11,"limit":2}"#], 500, &all[..10], FINISH).await;
    // The number of events beyond the limit is bounded.
    selects(&world, &[r#"{"limit":2}"#], 3, &all[..5], MORE).await;
    selects(&world, &[r#"{"limit":2}"#], 0, &all[..2], MORE).await;
    // A limit of 1 asks for the newest event.
    selects(&world, &[r#"{"until":20,"limit":1}"#], 500, &all[1..2], MORE).await;
    // Without a limit there is nothing to complete.
    selects(&world, &["{}"], 500, &all, FINISH).await;
}

pub async fn store_f15_a_full_second_until_is_followed_by_the_next(world: World) {
    let mut all = ties(4, |content| note(ALICE, 20, content));
    all.extend(ties(3, |content| note(ALICE, 10, content)));
    all.push(note(ALICE, 5, ""));
    world.put(&all).await;
    // Otherwise a client that continues with the time of its oldest event would get the same answer for ever.
    selects(&world, &[r#"{"until":20,"limit":3}"#], 500, &all[..7], MORE).await;
    selects(&world, &[r#"{"until":20,"limit":4}"#], 500, &all[..7], MORE).await;
    selects(&world, &[r#"{"until":21,"limit":3}"#], 500, &all[..4], MORE).await;
    selects(&world, &[r#"{"until":10,"limit":3}"#], 500, &all[4..], FINISH).await;
}

pub async fn store_f15_several_filters_keep_their_limits(world: World) {
    let ones = ties(4, |content| untagged(ALICE, 1, 20, content));
    let sevens = ties(4, |content| untagged(ALICE, 7, 10, content));
    world.put(&ones).await;
    world.put(&sevens).await;
    let both = |one: usize, seven: usize| [&ones[..one], &sevens[..seven]].concat();
    let filters = [r#"{"kinds":[1],"limit":2}"#, r#"{"kinds":[7],"limit":3}"#];
    selects(&world, &filters, 500, &both(2, 3), None).await;
    let filters = [r#"{"kinds":[1],"limit":9}"#, r#"{"kinds":[7],"limit":10}"#];
    selects(&world, &filters, 500, &both(4, 4), FINISH).await;
}

pub async fn store_f15_nothing_is_claimed_about_events_that_were_not_asked_for(world: World) {
    world.put([&note(ALICE, 1, "")]).await;
    selects(&world, &[r#"{"limit":0}"#], 500, &[], None).await;
    selects(&world, &[r#"{"ids":[]}"#], 500, &[], FINISH).await;
    selects(&world, &[], 500, &[], None).await;
}

pub async fn store_f15_a_second_is_completed_while_its_events_come_and_go(world: World) {
    let tied = ties(12, |content| note(ALICE, 20, content));
    world.put(&[&tied[..10], &tied[11..]].concat()).await;
    let limits = PageLimits {
        events: 1,
        ..PageLimits::default()
    };
    let mut selection = Selection::new(parse(&[r#"{"limit":3}"#]), limits, 500);
    let (mut ids, mut changed) = (Vec::new(), false);
    while !selection.has_ended() {
        let events = selection.next_page(&*world.store).await.expect("a page");
        ids.extend(events.iter().map(|(_, json)| naive::id(json)));
        if ids.len() == 4 && !changed {
            changed = true;
            // One that was given goes, one that was not given goes, and one comes, which is live.
            for gone in [1, 9] {
                world
                    .delete(&[&format!(r#"{{"ids":["{}"]}}"#, id(&tied[gone]))])
                    .await;
            }
            world.put([&tied[10]]).await;
        }
    }
    let expected = tied.iter().enumerate().filter(|(n, _)| ![9, 10].contains(n));
    assert_eq!(ids, expected.map(|(_, event)| event.id()).collect::<Vec<_>>());
    assert_eq!(selection.completeness(), FINISH);
}

pub async fn store_f15_hidden_events_are_no_more_events(world: World) {
    let world = world.open_with(|options| options.hide_expired = true).await;
    let lasting = [note(ALICE, 20, "1"), note(ALICE, 19, "2")];
    let expiring = expiring(ALICE, 10, &(NOW + 1).to_string());
    world.put(&lasting).await;
    world.put([&expiring]).await;
    selects(&world, &[r#"{"limit":2}"#], 500, &lasting, MORE).await;
    world.clock.set(NOW + 1);
    selects(&world, &[r#"{"limit":2}"#], 500, &lasting, FINISH).await;
}

/// The first page of a sorted result, in the words of the rule: up to the limit, then to the end of the second, and of the
/// next one if the second is `until`.
fn first_page(sorted: &[&Arc<Event>], limit: usize, until: Option<i64>, extra: usize) -> Selected {
    let time = |n: usize| sorted[n].created_at();
    let mut end = limit.min(sorted.len());
    if limit > 1 {
        while end < sorted.len()
            && end < limit + extra
            && (time(end) == time(end - 1) || Some(time(end - 1)) == until)
        {
            end += 1;
        }
    }
    let ids = sorted[..end].iter().map(|event| event.id()).collect();
    (ids, if end < sorted.len() { MORE } else { FINISH })
}

pub async fn store_f15_clients_that_continue_with_until_get_everything(world: World) {
    for seed in sample(0..60) {
        let mut random = Random::new(seed);
        let world = world.open_with(|_| {}).await;
        let mut scene = Scene::new(random.pick(&[Profile::Narrow, Profile::Wide]), &mut random);
        let submitted: Vec<_> = (0..random.below(90)).map(|_| scene.event(&mut random)).collect();
        world.store.insert_batch(submitted.clone()).await;
        let stored = world.store.query(parse(&["{}"])).await.expect("query");
        let stored: HashSet<_> = stored.iter().map(|json| naive::id(json)).collect();
        for _ in 0..6 {
            let limit = 2 + random.below(8);
            let filter = Filter {
                limit: Some(limit as u64),
                search: None,
                ..scene.filter(&mut random)
            };
            let mut matching: Vec<_> = submitted
                .iter()
                .filter(|event| stored.contains(&event.id()) && naive::matches(&filter, event))
                .collect();
            matching.sort_by_key(|event| position(&***event));
            matching.dedup_by_key(|event| event.id());
            // A client continues at the time of its oldest event, or below it.
            for below in [0, 1] {
                let mut filter = filter.clone();
                let mut received = HashSet::new();
                loop {
                    let rest: Vec<_> = matching
                        .iter()
                        .copied()
                        .filter(|event| naive::matches(&filter, event))
                        .collect();
                    let page = 1 + random.below(12);
                    let extra = random.pick(&[0, 1, 2, 5, 100]);
                    let (ids, completeness) = select(&world, vec![filter.clone()], page, extra).await;
                    let expected =
                        first_page(&rest, limit, filter.until, usize::try_from(extra).expect("small"));
                    assert_eq!((ids, completeness), expected, "seed {seed}: {filter}");
                    // The client itself reads with a limit that fits every second.
                    let (ids, completeness) = select(&world, vec![filter.clone()], page, 100).await;
                    let oldest = ids
                        .last()
                        .and_then(|id| rest.iter().find(|event| event.id() == *id));
                    received.extend(ids);
                    if completeness == FINISH {
                        break;
                    }
                    let oldest = oldest.expect("a page is empty at the end only").created_at();
                    filter.until = Some(oldest - below);
                }
                let all: HashSet<_> = matching.iter().map(|event| event.id()).collect();
                assert_eq!(received, all, "seed {seed}: {filter}, continued {below} below");
            }
        }
    }
}
