//! Rules for counts and snapshots alone: STORE-C01, C03 and N01. [`World::finds`] counts and snapshots every other query
//! too.

use std::time::Duration;

use esker_events_api::{Detail, EventStore, Filters, Outline, PageLimits, Query, admission::position};
use esker_nostr::{Canonical, EventFields as _, PublicKey};

use crate::{
    events::{ALICE, BOB, event, expiring, forged, key, note, tagged, untagged, vanish},
    world::{NOW, World, parse},
};

/// Compares each outline of a query, read in small parts, with the query's events.
pub(crate) async fn outlines_agree(
    store: &dyn EventStore,
    filters: &Filters,
    size: usize,
) -> Result<(), String> {
    let (mut events, mut next) = (Vec::new(), Some(Query::new(filters.clone())));
    while let Some(query) = next {
        let page = store.page(query).await.map_err(|error| error.to_string())?;
        events.extend(page.offsets.into_iter().zip(page.events));
        next = page.next;
    }
    for (detail, time) in [
        (Detail::Positions, Duration::ZERO),
        (Detail::Authors, Duration::from_secs(1)),
    ] {
        let (mut expected, mut found) = (Outline::new(filters, detail), Outline::new(filters, detail));
        for (offset, json) in &events {
            expected.add(*offset, Canonical::new(json));
        }
        let limits = PageLimits {
            events: size,
            time,
            ..PageLimits::default()
        };
        let mut next = Some(Query::new(filters.clone()).with_limits(limits));
        while let Some(query) = next {
            let part = store
                .outline(query, detail)
                .await
                .map_err(|error| error.to_string())?;
            found.offsets.extend(part.offsets);
            found
                .positions
                .iter_mut()
                .zip(part.positions)
                .for_each(|(all, part)| all.extend(part));
            found
                .authors
                .iter_mut()
                .zip(part.authors)
                .for_each(|(all, part)| all.merge(&part));
            next = part.next;
        }
        if detail == Detail::Authors && store.audiences().is_none() {
            // Behind a guard, only positions have an order.
            found.offsets.sort_unstable();
            expected.offsets.sort_unstable();
        }
        if (&found.offsets, &found.positions, &found.authors)
            != (&expected.offsets, &expected.positions, &expected.authors)
        {
            return Err(format!(
                "STORE-C03: the outline is {found:?}, but the events give {expected:?}"
            ));
        }
    }
    Ok(())
}

pub async fn store_c03_an_outline_leaves_out_what_a_query_leaves_out(world: World) {
    let world = world.open_with(|options| options.hide_expired = true).await;
    let follows = |author, at| event(author, 3, at, &[["p", &key(BOB)]], "");
    let (kept, gone) = (note(ALICE, 1, ""), note(ALICE, 2, ""));
    let mut twin = kept.pubkey().0;
    twin[31] ^= 1;
    let of_twin = forged(&kept, note(BOB, 3, "").id(), PublicKey(twin));
    let lists = [follows(ALICE, 4), follows(BOB, 5), follows(ALICE, 6)];
    world
        .put([
            &kept,
            &gone,
            &of_twin,
            &expiring(ALICE, 3, &(NOW + 1).to_string()),
        ])
        .await;
    world.put(&lists).await;
    world.delete(&[&format!(r#"{{"ids":["{}"]}}"#, gone.id())]).await;
    world.clock.set(NOW + 1);
    world
        .finds(
            &[&format!(r#"{{"kinds":[1],"authors":["{}"]}}"#, key(ALICE))],
            [&kept],
        )
        .await;
    let followers = format!(r##"{{"kinds":[3],"#p":["{}"]}}"##, key(BOB));
    world.finds(&[&followers], [&lists[2], &lists[1]]).await;
    world.put([&vanish(BOB, 9, &["ALL_RELAYS"])]).await;
    world.finds(&[&followers], [&lists[2]]).await;
}

pub async fn store_c03_a_long_outline_of_several_kinds_has_no_gaps(world: World) {
    // The commonest kind changes, and one second has more events than a part.
    let events = (0..1_200).map(|n| {
        let kind = if n % 9 == 0 {
            6
        } else if n < 500 {
            1
        } else {
            7
        };
        let at = if (150..450).contains(&n) { 50 } else { n / 3 };
        event(ALICE, kind, at, &[["t", "x"], ["t", "y"]], &n.to_string())
    });
    world.store.insert_batch(events.collect()).await;
    for (filter, expected) in [
        (&*format!(r#"{{"authors":["{}"]}}"#, key(ALICE)), 1_200),
        (r#"{"kinds":[1,6,7],"limit":700}"#, 700),
        (r##"{"kinds":[1,6,7],"#t":["x","y"],"until":299}"##, 900),
    ] {
        let filters = parse(&[filter]);
        assert_eq!(world.count(&filters).await, expected, "{filter}");
        assert_eq!(outlines_agree(&*world.store, &filters, 8).await, Ok(()));
    }
}

pub async fn store_c01_a_count_is_the_size_of_the_result(world: World) {
    let count = async |filters: &[&str]| world.count(&parse(filters)).await;
    assert_eq!(count(&["{}"]).await, 0);
    for n in 0..30 {
        world
            .put([
                &tagged(ALICE, n, &[["t", "x"], ["t", "y"]]),
                &untagged(BOB, 7, n, ""),
            ])
            .await;
    }
    for (filters, expected) in [
        (&["{}"][..], 60),
        (&[r#"{"kinds":[7]}"#], 30),
        (&[r##"{"#t":["x","y"]}"##], 30),
        (&[r#"{"&t":["x","y"]}"#], 30),
        (&[r#"{"kinds":[7],"limit":12}"#], 12),
        (&[r#"{"limit":0}"#], 0),
        (&[r#"{"kinds":[7]}"#, "{}"], 60),
        (&[r#"{"kinds":[7],"limit":5}"#, r#"{"kinds":[1,7],"limit":5}"#], 8),
        (&[r#"{"since":10,"until":19}"#], 20),
        (
            &[r#"{"since":10,"until":19}"#, r#"{"until":10}"#, r#"{"kinds":[]}"#],
            40,
        ),
        (&[], 0),
    ] {
        assert_eq!(count(filters).await, expected, "{filters:?}");
    }
}

pub async fn store_c01_no_default_limit_applies_to_a_count(world: World) {
    world
        .store
        .insert_batch((0..2_500).map(|n| untagged(ALICE, 1, n, "")).collect())
        .await;
    assert_eq!(world.count(&parse(&["{}"])).await, 2_500);
    assert_eq!(world.count(&parse(&[r#"{"kinds":[1]}"#])).await, 2_500);
    assert_eq!(
        world.count(&parse(&[r#"{"kinds":[1],"limit":2400}"#])).await,
        2_400
    );
}

pub async fn store_n01_a_snapshot_has_at_most_one_more_than_asked(world: World) {
    let all: Vec<_> = (0..30)
        .map(|n| note(ALICE, 100 - n / 3, &n.to_string()))
        .collect();
    world.put(&all).await;
    let mut positions: Vec<_> = all.iter().map(|event| position(&**event)).collect();
    positions.sort();
    for (filter, whole) in [
        ("{}", 30),
        (r#"{"kinds":[1]}"#, 30),
        (r#"{"limit":12}"#, 12),
        (r#"{"kinds":[2]}"#, 0),
    ] {
        for max in [0, 1, 10, 11, 12, 29, 30, 100, usize::MAX] {
            let snapshot = world
                .store
                .snapshot(parse(&[filter]), max)
                .await
                .expect("a snapshot");
            assert_eq!(
                snapshot,
                positions[..whole.min(max.saturating_add(1))],
                "{filter}, {max}"
            );
        }
    }
    let window = world
        .store
        .snapshot(parse(&[r#"{"since":95,"until":97}"#]), 100)
        .await
        .expect("a snapshot");
    assert_eq!(
        window,
        positions
            .into_iter()
            .filter(|at| (95..=97).contains(&at.created_at))
            .collect::<Vec<_>>()
    );
}
