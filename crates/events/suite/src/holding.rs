//! Rules for the quarantine: STORE-Q01 to Q06.

use std::sync::Arc;

use esker_events_api::{
    Address, Outcome, PageLimits, Part, Targets,
    quarantine::{Destination, Quarantine},
    versions::{self, VersionRule},
};
use esker_nostr::{Event, EventFields, EventId};

use crate::{
    events::{
        ALICE, BOB, address_deletion, deletion, event, expiring, forged, key, note, pubkey, tagged, vanish,
        version, wrap,
    },
    world::World,
};

fn quarantine(world: &World) -> &dyn Quarantine {
    world.store.quarantine().expect("every engine has one")
}

fn ids<'a>(events: impl IntoIterator<Item = &'a Arc<Event>>) -> Vec<EventId> {
    events.into_iter().map(|event| event.id()).collect()
}

async fn hold<'a>(world: &World, case: i64, events: impl IntoIterator<Item = &'a Arc<Event>>) -> u64 {
    let ids = ids(events);
    quarantine(world).hold(case, ids).await.expect("a hold")
}

async fn release<'a>(
    world: &World,
    events: impl IntoIterator<Item = &'a Arc<Event>>,
    to: Destination,
) -> u64 {
    let ids = ids(events);
    quarantine(world).release(ids, to).await.expect("a release")
}

async fn cases(world: &World) -> Vec<(i64, u64)> {
    let cases = quarantine(world).cases().await.expect("the cases");
    cases.iter().map(|case| (case.number, case.events)).collect()
}

/// The ids in a case, sorted, and the number of pages that they took.
async fn read(world: &World, case: i64, limits: PageLimits) -> (Vec<EventId>, usize) {
    let (mut found, mut after, mut pages) = (Vec::new(), 0, 0);
    loop {
        let page = quarantine(world).read(case, after, limits).await.expect("a page");
        let Some(last) = page.last() else {
            found.sort_unstable();
            return (found, pages);
        };
        (after, pages) = (last.cursor, pages + 1);
        found.extend(page.iter().map(|held| held.event().expect("an event").id()));
    }
}

async fn has<'a>(world: &World, case: i64, events: impl IntoIterator<Item = &'a Arc<Event>>) {
    let mut expected = ids(events);
    expected.sort_unstable();
    assert_eq!(read(world, case, PageLimits::default()).await.0, expected);
}

pub async fn store_q01_held_events_are_in_no_result_and_survive_a_restart(world: World) {
    let notes = [3, 2, 1].map(|at| tagged(ALICE, at, &[["t", "a"]]));
    let requests = [
        deletion(ALICE, 9, &[]),
        vanish(ALICE, 8, &["wss://other.example"]),
    ];
    let unknown = note(BOB, 1, "");
    world.put(notes.iter().chain(&requests)).await;
    assert_eq!(hold(&world, 7, [&notes[0], &notes[1], &unknown]).await, 2);
    assert_eq!(hold(&world, 5, [&notes[1], &notes[2]]).await, 1);
    assert_eq!(hold(&world, 5, &requests).await, 0);
    let world = world.reopen().await;
    world.holds(&requests).await;
    world.finds(&[r##"{"#t":["a"]}"##], []).await;
    assert_eq!(world.store.stats().await.expect("stats").events, 2);
    assert_eq!(cases(&world).await, [(5, 1), (7, 2)]);
    has(&world, 7, &notes[..2]).await;
    assert_eq!(world.check(false).await, []);
    // They block nothing, and an event is in one case at most.
    assert_eq!(world.submit(&notes[0]).await, Outcome::Stored);
    assert_eq!(hold(&world, 5, [&notes[0]]).await, 1);
    assert_eq!(cases(&world).await, [(5, 2), (7, 1)]);
}

pub async fn store_q01_held_events_are_read_in_pages_and_found(world: World) {
    let (article, gift) = (version(ALICE, 30_023, "d", 5, ""), wrap(ALICE, BOB, 6, ""));
    let events = [note(ALICE, 3, ""), note(ALICE, 4, ""), article.clone(), gift];
    let held = quarantine(&world);
    let with_request = events.iter().cloned().chain([deletion(ALICE, 9, &[])]).collect();
    held.put(1, with_request).await.expect("a copy");
    world.holds([]).await;
    let all = read(&world, 1, PageLimits::default()).await.0;
    assert_eq!(all.len(), 4);
    for (events, bytes, pages) in [(3, 1 << 20, 2), (100, 1, 4), (0, 0, 4)] {
        let limits = PageLimits {
            events,
            bytes,
            ..PageLimits::default()
        };
        assert_eq!(read(&world, 1, limits).await, (all.clone(), pages));
    }
    let targets = Targets {
        ids: ids([&events[0], &note(BOB, 1, "")]),
        addresses: [&article, &version(ALICE, 30_023, "e", 5, "")]
            .into_iter()
            .filter_map(|event| Address::of(event))
            .collect(),
    };
    let found = held.find(targets).await.expect("events");
    assert_eq!(
        found.iter().map(|held| held.id).collect::<Vec<_>>(),
        ids([&events[0], &article])
    );
    for (owner, until, expected) in [
        (ALICE, 2, false),
        (ALICE, 3, true),
        (BOB, 5, false),
        (BOB, 6, true),
    ] {
        assert_eq!(
            held.has_events_of(pubkey(owner), until).await.expect("an answer"),
            expected
        );
    }
}

pub async fn store_q02_released_events_pass_the_ordinary_rules(world: World) {
    let [old, new] = [1, 9].map(|at| version(ALICE, 0, "", at, ""));
    let [back, moved, dropped] = [4, 3, 2].map(|at| tagged(ALICE, at, &[["t", "a"]]));
    world.put([&old, &back, &moved, &dropped]).await;
    hold(&world, 1, [&old, &back, &moved, &dropped]).await;
    world.put([&new]).await;
    assert_eq!(release(&world, [&old], Destination::Store).await, 0);
    assert_eq!(release(&world, [&back], Destination::Store).await, 1);
    assert_eq!(release(&world, [&moved, &back], Destination::Case(2)).await, 1);
    assert_eq!(release(&world, [&dropped], Destination::Nowhere).await, 1);
    assert_eq!(release(&world, [&dropped], Destination::Store).await, 0);
    world.holds([&new, &back]).await;
    world.finds(&[r##"{"#t":["a"]}"##], [&back]).await;
    assert_eq!(cases(&world).await, [(2, 1)]);
    has(&world, 2, [&moved]).await;
    assert_eq!(world.check(false).await, []);
}

pub async fn store_q02_a_failed_restoration_loses_nothing(world: World) {
    let events = [note(ALICE, 2, ""), version(ALICE, 30_023, "d", 1, "")];
    world.put(&events).await;
    hold(&world, 1, &events).await;
    if world.fail_on(30_023).await {
        let released = quarantine(&world).release(ids(&events), Destination::Store).await;
        assert!(released.is_err());
    } else {
        esker_testing::rules::skip("STORE-Q02", "this engine has no database that could fail");
    }
    world.holds([]).await;
    has(&world, 1, &events).await;
}

pub async fn store_q03_requests_to_withdraw_reach_the_quarantine(world: World) {
    let [named, other, late] = [10, 11, 30].map(|at| note(ALICE, at, ""));
    let [article, newer] = [("a", 12), ("b", 21)].map(|(d, at)| version(ALICE, 30_023, d, at, ""));
    let (gift, foreign) = (wrap(BOB, ALICE, 13, ""), note(BOB, 14, ""));
    let events = [&named, &other, &late, &article, &newer, &gift, &foreign];
    world.put(events).await;
    hold(&world, 1, events).await;
    let addresses = ["a", "b"].map(|d| format!("30023:{}:{d}", key(ALICE)));
    // A request that is older than an event deletes it too.
    let by_id = deletion(ALICE, 1, &[&named, &foreign]);
    world
        .put([
            &by_id,
            &address_deletion(ALICE, 20, &[&addresses[0], &addresses[1]]),
        ])
        .await;
    has(&world, 1, [&other, &late, &newer, &gift, &foreign]).await;
    world
        .put([
            &vanish(ALICE, 99, &["wss://other.example"]),
            &vanish(ALICE, 21, &["ALL_RELAYS"]),
        ])
        .await;
    world.finish_removals().await;
    has(&world, 1, [&late, &foreign]).await;
}

pub async fn store_q03_a_request_covers_its_own_second_and_no_later_one(world: World) {
    let articles = [("a", 19), ("b", 20), ("c", 21)].map(|(d, at)| version(ALICE, 30_023, d, at, ""));
    let foreign = [("a", 19), ("b", 20), ("c", 21)].map(|(d, at)| version(BOB, 30_023, d, at, ""));
    world.put(articles.iter().chain(&foreign)).await;
    hold(&world, 1, &articles).await;
    hold(&world, 2, &foreign).await;
    for d in ["a", "b", "c"] {
        let [own, other] = [ALICE, BOB].map(|author| format!("30023:{}:{d}", key(author)));
        world.put([&address_deletion(ALICE, 20, &[&own, &other])]).await;
    }
    has(&world, 1, &articles[2..]).await;
    has(&world, 2, &foreign).await;
    world.put([&vanish(BOB, 20, &["ALL_RELAYS"])]).await;
    world.finish_removals().await;
    has(&world, 2, &foreign[2..]).await;
}

pub async fn store_q04_a_check_names_a_damaged_event_in_the_quarantine(world: World) {
    let damaged = forged(&note(ALICE, 1, ""), EventId([7; 32]), pubkey(ALICE));
    let events = vec![note(ALICE, 2, ""), damaged];
    quarantine(&world).put(3, events).await.expect("a copy");
    let findings = world.check(true).await;
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert!(findings[0].part == Part::Events && findings[0].text.contains(&"07".repeat(32)));
    assert_eq!(cases(&world).await, [(3, 2)]);
}

pub async fn store_q05_expired_events_are_listed_and_can_be_held(world: World) {
    const FAR: i64 = 4_000_000_000;
    let [late, early, later] = [FAR + 1, FAR, FAR + 2].map(|at| expiring(ALICE, 1, &at.to_string()));
    let request = event(BOB, 5, 1, &[["expiration", &FAR.to_string()]], "");
    world
        .put([&late, &early, &later, &request, &note(BOB, 1, "")])
        .await;
    for (until, limit, expected) in [
        (FAR - 1, 9, vec![]),
        (FAR + 1, 9, ids([&early, &late])),
        (FAR + 2, 1, ids([&early])),
    ] {
        assert_eq!(
            quarantine(&world).expired(until, limit).await.expect("an answer"),
            expected
        );
    }
    assert_eq!(hold(&world, 7, [&early, &late]).await, 2);
    for (case, size) in [(7, 2), (8, 0)] {
        assert_eq!(quarantine(&world).size(case).await.expect("an answer"), size);
    }
}

/// The dates of an author's old versions, in order.
async fn old_dates(world: &World, author: usize) -> Vec<i64> {
    let held = quarantine(world)
        .versions(pubkey(author))
        .await
        .expect("the versions");
    let mut dates: Vec<_> = held
        .iter()
        .map(|held| held.event().expect("an event").created_at())
        .collect();
    dates.sort_unstable();
    dates
}

pub async fn store_q06_the_newest_old_versions_that_a_rule_selects_are_kept(world: World) {
    let list = |author, at| event(author, 3, at, &[["t", "list"]], "");
    let rule: Arc<VersionRule> = Arc::new(|old| old.pubkey() == pubkey(ALICE));
    quarantine(&world).keep_versions(&rule);

    world
        .store
        .insert_batch(
            (1..=30)
                .filter(|at| *at != 25)
                .map(|at| list(ALICE, at))
                .collect(),
        )
        .await;
    world.put([&list(BOB, 1), &list(BOB, 2)]).await;
    for late in [25, 25, 2] {
        assert_eq!(world.submit(&list(ALICE, late)).await, Outcome::Replaced);
    }
    let expires = event(ALICE, 0, 100, &[["expiration", "4000000000"]], "");
    world
        .put([&expires, &event(ALICE, 0, 101, &[["t", "profile"]], "")])
        .await;
    assert_eq!(old_dates(&world, ALICE).await, Vec::from_iter(10..30));
    assert!(old_dates(&world, BOB).await.is_empty());
    world
        .finds(&[r#"{"kinds":[3]}"#], [&list(ALICE, 30), &list(BOB, 2)])
        .await;

    // Nothing that restores a case finds them.
    let targets = Targets {
        ids: vec![list(ALICE, 29).id()],
        addresses: Address::of(&list(ALICE, 29)).into_iter().collect(),
    };
    assert!(
        cases(&world).await.is_empty()
            && quarantine(&world)
                .find(targets)
                .await
                .expect("an answer")
                .is_empty()
    );
    assert!(
        !quarantine(&world)
            .has_events_of(pubkey(ALICE), i64::MAX)
            .await
            .expect("an answer")
    );
    assert_eq!(
        read(&world, versions::CASE, PageLimits::default()).await.0.len(),
        20
    );

    drop(rule);
    world.put([&list(ALICE, 31)]).await;
    assert_eq!(old_dates(&world, ALICE).await, Vec::from_iter(10..30));
}

pub async fn store_q06_a_group_keeps_old_versions_unless_it_is_refused(world: World) {
    let list = |at| event(ALICE, 3, at, &[["t", "list"]], "");
    let rule: Arc<VersionRule> = Arc::new(|_| true);
    quarantine(&world).keep_versions(&rule);
    world.put([&list(2)]).await;

    // The group replaces a stored version, and one of its own.
    assert_eq!(world.store.insert_together(vec![list(3), list(4)]).await, Ok(()));
    assert_eq!(old_dates(&world, ALICE).await, [2, 3]);

    // An outdated version fails the group, so neither it nor the replaced one is kept.
    assert!(world.store.insert_together(vec![list(5), list(1)]).await.is_err());
    assert_eq!(old_dates(&world, ALICE).await, [2, 3]);
    world.holds([&list(4)]).await;
}

pub async fn store_q06_a_request_deletes_the_old_versions_that_it_covers(world: World) {
    let list = |at| event(ALICE, 3, at, &[["t", "list"]], "");
    let rule: Arc<VersionRule> = Arc::new(|_| true);
    quarantine(&world).keep_versions(&rule);

    // The first request shares a batch with the replacement of its target.
    let by_id = deletion(ALICE, 9, &[&list(3)]);
    world
        .store
        .insert_batch((1..=7).map(list).chain([by_id]).collect())
        .await;
    world.put([&deletion(BOB, 9, &[&list(4)])]).await;
    assert_eq!(old_dates(&world, ALICE).await, [1, 2, 4, 5, 6]);

    world
        .put([&address_deletion(ALICE, 2, &[&format!("3:{}:", key(ALICE))])])
        .await;
    world.store.insert_batch(vec![list(1), list(3)]).await;
    assert_eq!(old_dates(&world, ALICE).await, [4, 5, 6]);

    world.put([&vanish(ALICE, 5, &["ALL_RELAYS"])]).await;
    world.finish_removals().await;
    world.submit(&list(4)).await;
    assert_eq!(old_dates(&world, ALICE).await, [6]);
}

pub async fn store_q06_the_limit_is_for_the_old_versions_of_one_address(world: World) {
    let dated = |author, kind, at| event(author, kind, at, &[["d", ""]], "");
    let profiles: Arc<VersionRule> = Arc::new(|old| old.kind() == 0);
    let others: Arc<VersionRule> = Arc::new(|old| old.kind() != 0);
    quarantine(&world).keep_versions(&profiles);
    quarantine(&world).keep_versions(&others);
    let banned = dated(ALICE, 3, 7);
    world.put([&banned]).await;
    assert_eq!(hold(&world, 7, [&banned]).await, 1);

    // An addressable event has no old versions.
    for (author, kind, dates) in [
        (ALICE, 0, 1..=2),
        (BOB, 3, 3..=4),
        (ALICE, 30_023, 5..=6),
        (ALICE, 3, 11..=32),
    ] {
        let batch = dates.map(|at| dated(author, kind, at)).collect();
        world.store.insert_batch(batch).await;
    }
    let expected: Vec<i64> = [1].into_iter().chain(12..32).collect();
    assert_eq!(old_dates(&world, ALICE).await, expected);
    assert_eq!(old_dates(&world, BOB).await, [3]);
    has(&world, 7, [&banned]).await;
}
