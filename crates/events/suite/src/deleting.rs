//! Rules for deletions and requests to vanish: STORE-D01 to D08.

use std::sync::Arc;

use esker_events_api::{Outcome, Rejection};
use esker_nostr::{Event, EventFields};

use crate::{
    events::{
        ALICE, BOB, CAROL, address_deletion, by_id, deletion, event, id, key, note, pubkey, tagged, untagged,
        vanish, version, wrap,
    },
    world::{NOW, RELAY, Seen, World, parse},
};

const DELETED: Outcome = Outcome::Rejected(Rejection::Deleted);
const VANISHED: Outcome = Outcome::Rejected(Rejection::Vanished);
const ALL: &[&str] = &["ALL_RELAYS"];

pub async fn store_d01_named_events_are_deleted_at_any_time(world: World) {
    let own = [
        note(ALICE, 1, "older"),
        note(ALICE, 50, "same time"),
        note(ALICE, 90, "newer"),
    ];
    let kept = [note(ALICE, 50, "not named"), note(BOB, 50, "another's")];
    world.put(&own).await;
    world.put(&kept).await;
    let request = deletion(ALICE, 50, &[&own[0], &own[1], &own[2], &kept[1], &own[0]]);
    world.put([&request]).await;
    for event in &own {
        assert!(!world.contains(event).await);
    }
    for event in kept.iter().chain([&request]) {
        assert!(world.contains(event).await);
    }
    let removed = world
        .log
        .wait(9)
        .into_iter()
        .filter(|seen| matches!(seen, Seen::Removed(_)))
        .count();
    assert_eq!(removed, 3, "each removal is told once");
}

pub async fn store_d01_a_deletion_takes_versions_and_wraps_by_id(world: World) {
    let targets = [
        untagged(ALICE, 0, 1, ""),
        version(ALICE, 30_000, "d", 2, ""),
        wrap(BOB, ALICE, 3, ""),
    ];
    world.put(&targets).await;
    let request = deletion(ALICE, 2, &[&targets[0], &targets[1], &targets[2]]);
    world.put([&request]).await;
    world.holds([&request]).await;
    assert_eq!(world.submit(&targets[0]).await, DELETED);
    world.put([&untagged(ALICE, 0, 1, "another version")]).await;
    world
        .put([&version(
            ALICE,
            30_000,
            "d",
            1,
            "an older version that nobody named",
        )])
        .await;
}

pub async fn store_d02_an_address_goes_up_to_the_requests_time(world: World) {
    for kind in [30_000, 10_002, 0] {
        let (author, d) = (key(ALICE), if kind == 30_000 { "a:b" } else { "" });
        for (at, deleted) in [(99, true), (100, true), (101, false)] {
            let world = world.open_with(|_| {}).await;
            let target = version(ALICE, kind, d, at, "");
            let kept = [version(BOB, kind, d, at, ""), version(ALICE, 30_001, d, at, "")];
            world.put(&kept).await;
            world.put([&target]).await;
            world
                .put([&address_deletion(ALICE, 100, &[&format!("{kind}:{author}:{d}")])])
                .await;
            assert_eq!(!world.contains(&target).await, deleted, "{kind} at {at}");
            for kept in &kept {
                assert!(world.contains(kept).await);
            }
        }
    }
}

pub async fn store_d02_an_address_takes_exactly_one_d(world: World) {
    let ds = ["", "a", "a-b", "a:b", "a:", ":", "wss://h:7777", "A"];
    let author = key(ALICE);
    for (n, d) in ds.iter().enumerate() {
        let world = world.open_with(|_| {}).await;
        let versions: Vec<_> = ds.iter().map(|d| version(ALICE, 30_023, d, 10, "")).collect();
        world.put(&versions).await;
        world
            .put([&address_deletion(ALICE, 10, &[&format!("30023:{author}:{d}")])])
            .await;
        for (m, version) in versions.iter().enumerate() {
            assert_eq!(world.contains(version).await, m != n, "{d:?} and {:?}", ds[m]);
        }
    }
}

pub async fn store_d02_a_replaceable_address_needs_no_last_colon(world: World) {
    let author = key(ALICE);
    for (address, deletes) in [
        (format!("10002:{author}"), true),
        (format!("10002:{author}:"), true),
        (format!("10002:{author}:d"), false),
        (format!("010002:{author}:"), false),
        (format!("10002:{}:", author.to_uppercase()), false),
        (format!("10003:{author}:"), false),
        (format!("10002:{}:", key(BOB)), false),
        (author.clone(), false),
    ] {
        let world = world.open_with(|_| {}).await;
        let target = event(ALICE, 10_002, 10, &[["d", "d"]], "");
        world
            .put([&target, &address_deletion(ALICE, 20, &[&address])])
            .await;
        assert_eq!(!world.contains(&target).await, deletes, "{address}");
        let again = world.submit(&target).await;
        assert_eq!(
            again,
            if deletes { DELETED } else { Outcome::Duplicate },
            "{address}"
        );
    }
}

pub async fn store_d02_ids_and_addresses_go_in_one_request(world: World) {
    let (by_id, by_address) = (note(ALICE, 5, ""), version(ALICE, 30_000, "d", 5, ""));
    let both = version(ALICE, 30_001, "d", 15, "newer than the request, but named by id");
    world.put([&by_id, &by_address, &both]).await;
    let author = key(ALICE);
    let tags = [
        ["e".into(), id(&by_id)],
        ["a".into(), format!("30000:{author}:d")],
        ["e".into(), id(&both)],
        ["a".into(), format!("30001:{author}:d")],
        ["k".into(), "1".to_owned()],
    ];
    let request = event(ALICE, 5, 10, &tags, "");
    world.put([&request]).await;
    world.holds([&request]).await;
}

pub async fn store_d03_anothers_request_is_stored_and_does_nothing(world: World) {
    let all = [
        note(ALICE, 3, ""),
        untagged(ALICE, 0, 2, ""),
        version(ALICE, 30_000, "d", 1, ""),
    ];
    world.put(&all).await;
    let author = key(ALICE);
    let by_id = deletion(BOB, 9, &[&all[0], &all[1], &all[2]]);
    let by_address = address_deletion(BOB, 8, &[&format!("0:{author}:"), &format!("30000:{author}:d")]);
    let unknown = address_deletion(BOB, 7, &["nonsense", &format!("30000:{}:unknown", key(BOB))]);
    let nothing = untagged(BOB, 5, 6, "names nothing");
    world.put([&by_id, &by_address, &unknown, &nothing]).await;
    world
        .holds([&by_id, &by_address, &unknown, &nothing].into_iter().chain(&all))
        .await;
    for event in &all {
        assert_eq!(world.submit(event).await, Outcome::Duplicate);
    }
    let new = version(ALICE, 30_000, "d", 5, "not blocked either");
    world.put([&new, &deletion(ALICE, 9, &[&all[0]])]).await;
    assert!(!world.contains(&all[0]).await, "its owner's request still works");
}

pub async fn store_d04_a_stored_request_blocks_by_id(world: World) {
    for (event_at, blocked) in [(9, true), (10, true), (11, false)] {
        let world = world.open_with(|_| {}).await;
        let target = note(ALICE, event_at, "");
        let request = deletion(ALICE, 10, &[&target]);
        world.put([&request]).await;
        let expected = if blocked { DELETED } else { Outcome::Stored };
        assert_eq!(world.submit(&target).await, expected, "at {event_at}");
        assert_eq!(world.contains(&target).await, !blocked);
        // A request of another author does not block, at any time.
        let other = note(BOB, event_at, "");
        world.put([&deletion(ALICE, 99, &[&other]), &other]).await;
    }
}

pub async fn store_d04_a_stored_request_blocks_by_address(world: World) {
    let author = key(ALICE);
    for kind in [30_000, 10_002] {
        let d = if kind == 30_000 { "d" } else { "" };
        let world = world.open_with(|_| {}).await;
        world
            .put([&address_deletion(ALICE, 10, &[&format!("{kind}:{author}:{d}")])])
            .await;
        for blocked in [9, 10] {
            assert_eq!(
                world.submit(&version(ALICE, kind, d, blocked, "")).await,
                DELETED,
                "at {blocked}"
            );
        }
        world
            .put([
                &version(ALICE, 30_000, "other d", 9, ""),
                &version(BOB, kind, d, 9, ""),
            ])
            .await;
        let newer = version(ALICE, kind, d, 11, "");
        world.put([&newer]).await;
        // A later request raises the bound. An earlier one does not lower it.
        world
            .put([&address_deletion(ALICE, 20, &[&format!("{kind}:{author}:{d}")])])
            .await;
        world
            .put([&address_deletion(ALICE, 5, &[&format!("{kind}:{author}:{d}")])])
            .await;
        assert!(!world.contains(&newer).await);
        assert_eq!(world.submit(&version(ALICE, kind, d, 20, "")).await, DELETED);
        world.put([&version(ALICE, kind, d, 21, "")]).await;
    }
}

pub async fn store_d04_a_backdated_request_deletes_and_does_not_block(world: World) {
    let target = note(ALICE, 50, "");
    world.put([&target, &deletion(ALICE, 10, &[&target])]).await;
    assert!(!world.contains(&target).await);
    world.put([&target]).await;
    assert!(world.contains(&target).await);
    // The newest of two requests decides.
    world.put([&deletion(ALICE, 50, &[&target])]).await;
    assert_eq!(world.submit(&target).await, DELETED);
}

pub async fn store_d04_a_relay_blocks_an_id_at_any_date(world: World) {
    let world = world.open_with(|options| options.blocks_deleted_ids = true).await;
    let target = note(ALICE, 50, "");
    world.put([&target, &deletion(ALICE, 10, &[&target])]).await;
    assert_eq!(world.submit(&target).await, DELETED);

    // An address still takes a newer version, and another author blocks nothing.
    let other = note(BOB, 50, "");
    let address = format!("30000:{}:d", key(ALICE));
    let requests = [
        deletion(ALICE, 10, &[&other]),
        address_deletion(ALICE, 10, &[&address]),
    ];
    world.put(&requests).await;
    world.put([&other, &version(ALICE, 30_000, "d", 11, "")]).await;
}

pub async fn store_d04_a_request_blocks_as_long_as_it_is_stored(world: World) {
    let target = note(ALICE, 5, "");
    let request = deletion(ALICE, 10, &[&target]);
    world.put([&request]).await;
    assert_eq!(world.submit(&target).await, DELETED);
    assert_eq!(
        world.store.delete(by_id(request.id())).await.expect("an answer"),
        1
    );
    world.put([&target]).await;
    // A blocked version does not remove the stored older one.
    let [old, new] = [1, 2].map(|at| version(ALICE, 30_000, "d", at, ""));
    world.put([&old, &deletion(ALICE, 10, &[&new])]).await;
    assert_eq!(world.submit(&new).await, DELETED);
    assert!(world.contains(&old).await);
}

pub async fn store_d05_a_deletion_reaches_neither_deletions_nor_vanish_requests(world: World) {
    let target = note(ALICE, 1, "");
    let first = deletion(ALICE, 10, &[&target]);
    let elsewhere = vanish(ALICE, 11, &["wss://other.example"]);
    let second = deletion(ALICE, 20, &[&first, &elsewhere]);
    world.put([&target, &first, &elsewhere, &second]).await;
    world.holds([&second, &elsewhere, &first]).await;
    assert_eq!(world.submit(&target).await, DELETED);
    // It does not block them either.
    let (later_deletion, later_vanish) = (
        untagged(ALICE, 5, 12, "later"),
        vanish(ALICE, 12, &["wss://x.example"]),
    );
    world
        .put([
            &deletion(ALICE, 30, &[&later_deletion, &later_vanish]),
            &later_deletion,
            &later_vanish,
        ])
        .await;
}

pub async fn store_d05_revocable_deletions_can_be_deleted(world: World) {
    let world = world
        .open_with(|options| options.revocable_deletions = true)
        .await;
    let target = note(ALICE, 1, "");
    let first = deletion(ALICE, 10, &[&target]);
    world.put([&target, &first, &deletion(BOB, 20, &[&first])]).await;
    assert!(world.contains(&first).await, "a stranger's does nothing");
    world.put([&deletion(ALICE, 20, &[&first])]).await;
    assert!(!world.contains(&first).await);
    assert_eq!(world.submit(&first).await, DELETED);
    world.put([&target]).await;
    let gone = vanish(ALICE, 30, ALL);
    world.put([&gone, &deletion(ALICE, 40, &[&gone])]).await;
    assert!(!world.contains(&gone).await);
    world
        .put([&note(ALICE, 25, "the block went with the request")])
        .await;
}

pub async fn store_d06_a_request_acts_for_this_relay_or_all(world: World) {
    for (relays, url, acts) in [
        (&[RELAY][..], Some(RELAY), true),
        (&["WSS://Relay.example:443/"], Some(RELAY), true),
        (&[RELAY], Some("wss://RELAY.example/"), true),
        (&["wss://other.example", RELAY], Some(RELAY), true),
        (ALL, Some(RELAY), true),
        (ALL, None, true),
        (&["wss://other.example"], Some(RELAY), false),
        (&["wss://relay.example/inbox"], Some(RELAY), false),
        (&["all_relays"], Some(RELAY), false),
        (&[], Some(RELAY), false),
        (&[""], Some(RELAY), false),
        (&[RELAY], None, false),
    ] {
        let world = world
            .open_with(|options| options.relay_urls = url.into_iter().map(String::from).collect())
            .await;
        let (old, request) = (note(ALICE, 1, "old"), vanish(ALICE, 10, relays));
        world.put([&old, &request]).await;
        assert_eq!(!world.contains(&old).await, acts, "{relays:?} at {url:?}");
        assert!(world.contains(&request).await, "it is stored either way");
        let late = note(ALICE, 5, "late");
        assert_eq!(
            world.submit(&late).await,
            if acts { VANISHED } else { Outcome::Stored }
        );
    }
}

pub async fn store_d09_a_request_may_name_any_url_of_the_store(world: World) {
    let urls = [RELAY, "wss://middle.example", "WS://Other.example:80/"].map(String::from);
    for (named, acts) in [
        (RELAY, true),
        ("wss://middle.example", true),
        ("ws://other.example", true),
        ("wss://other.example", false),
        (&*urls.join(" "), false),
        ("", false),
    ] {
        let world = world
            .open_with(|options| options.relay_urls = urls.to_vec())
            .await;
        let old = note(ALICE, 1, "old");
        world.put([&old, &vanish(ALICE, 10, &[named])]).await;
        assert_eq!(!world.contains(&old).await, acts, "{named}");

        let late = world.submit(&note(ALICE, 5, "late")).await;
        assert_eq!(late, if acts { VANISHED } else { Outcome::Stored }, "{named}");
        assert_eq!(world.check(false).await, [], "{named}");
    }
}

pub async fn store_d07_a_request_deletes_and_blocks_everything_up_to_its_own_second(world: World) {
    let gone: Vec<Arc<Event>> = vec![
        tagged(ALICE, 10, &[["t", "same second"]]),
        note(ALICE, 9, "note"),
        untagged(ALICE, 0, 8, ""),
        version(ALICE, 30_000, "d", 7, ""),
        untagged(ALICE, 5, 6, "a deletion"),
        vanish(ALICE, 5, &["wss://other.example"]),
        vanish(ALICE, 4, ALL),
        note(ALICE, i64::MIN, "first"),
    ];
    let kept = [note(ALICE, 11, "later"), note(BOB, 1, "another's")];
    for event in gone.iter().rev().chain(&kept) {
        world.put([event]).await;
    }
    let request = vanish(ALICE, 10, ALL);
    world.put([&request]).await;
    let mut left = vec![&kept[0], &kept[1], &request];
    left.sort_by_key(|event| esker_events_api::admission::position(&***event));
    world.holds(left).await;
    for event in &gone {
        assert_eq!(world.submit(event).await, VANISHED, "{}", event.kind());
    }
    assert_eq!(
        world.submit(&note(ALICE, 10, "same second, but late")).await,
        VANISHED
    );
    assert_eq!(world.submit(&request).await, Outcome::Duplicate);
    world
        .put([&note(ALICE, 12, "new"), &note(BOB, 2, "another's")])
        .await;
}

pub async fn store_d07_the_newest_request_counts(world: World) {
    let (first, second) = (vanish(ALICE, 10, ALL), vanish(ALICE, 20, ALL));
    world.put([&first, &note(ALICE, 15, ""), &second]).await;
    world.holds([&second]).await;
    assert_eq!(world.submit(&first).await, VANISHED, "an older one is no news");
    assert_eq!(world.submit(&vanish(ALICE, 20, &[RELAY])).await, VANISHED);
    assert_eq!(world.submit(&note(ALICE, 20, "")).await, VANISHED);
    // A request for another relay is a plain event: it can be blocked, and it raises no bound.
    assert_eq!(
        world.submit(&vanish(ALICE, 15, &["wss://other.example"])).await,
        VANISHED
    );
    world
        .put([&vanish(ALICE, 40, &["wss://other.example"]), &note(ALICE, 30, "")])
        .await;
    let world = world.reopen().await;
    assert_eq!(world.submit(&note(ALICE, 19, "")).await, VANISHED);
}

pub async fn store_d07_a_request_blocks_as_long_as_it_is_stored(world: World) {
    let request = event(
        CAROL,
        62,
        10,
        &[["relay", "ALL_RELAYS"], ["expiration", &(NOW + 10).to_string()]],
        "",
    );
    world.put([&request]).await;
    let note = note(CAROL, 5, "");
    assert_eq!(world.submit(&note).await, VANISHED);
    world.clock.set(NOW + 10);
    assert_eq!(world.submit(&note).await, VANISHED, "until the sweep");
    assert_eq!(world.store.delete_expired().await.expect("a sweep"), 1);
    world.put([&note]).await;
}

pub async fn store_d07_vanished_events_are_in_no_answer(world: World) {
    let soon = (NOW + 10).to_string();
    let gone = [
        tagged(ALICE, 9, &[["t", "x"]]),
        tagged(ALICE, 8, &[["t", "x"], ["expiration", &soon]]),
        untagged(ALICE, 0, 7, ""),
        untagged(ALICE, 10_002, 6, ""),
        version(ALICE, 30_000, "d", 5, ""),
        wrap(BOB, ALICE, 4, "to the vanished"),
    ];
    let kept = [
        tagged(BOB, 9, &[["t", "x"], ["p", &key(ALICE)]]),
        wrap(ALICE, BOB, 3, "from the vanished"),
    ];
    world.put(&gone).await;
    world.put(&kept).await;
    let request = vanish(ALICE, 10, ALL);
    world.put([&request]).await;
    let (alice, note) = (key(ALICE), id(&gone[0]));
    let check = async |world: &World| {
        world.holds([&request, &kept[0], &kept[1]]).await;
        for (filter, found) in [
            (format!(r#"{{"ids":["{note}"]}}"#), &[][..]),
            (r#"{"kinds":[1]}"#.into(), &kept[..1]),
            (r#"{"kinds":[0,1059,30000]}"#.into(), &kept[1..]),
            (r#"{"until":9}"#.into(), &kept),
            (r#"{"limit":2,"until":9}"#.into(), &kept),
            (r##"{"#t":["x"]}"##.into(), &kept[..1]),
            (format!(r##"{{"#p":["{alice}"]}}"##), &kept[..1]),
            (format!(r#"{{"authors":["{alice}"],"until":9}}"#), &kept[1..]),
            (
                format!(r##"{{"authors":["{alice}"],"kinds":[30000],"#d":["d"]}}"##),
                &[],
            ),
        ] {
            world.finds(&[&filter], found).await;
        }
        let ids = gone.iter().map(|event| event.id()).collect();
        let stored = world.store.contains(ids).await.expect("an answer");
        assert!(!stored.contains(&true), "{stored:?}");
        let mut missing = [pubkey(ALICE), pubkey(BOB)];
        missing.sort();
        let without_outbox = world.store.authors_missing_outbox().await;
        assert_eq!(without_outbox.expect("authors"), missing);
        for event in &gone {
            assert_eq!(world.submit(event).await, VANISHED);
        }
    };
    check(&world).await;
    if let Some(second) = world.second().await {
        let filters = || parse(&["{}"]);
        assert_eq!(second.query(filters()).await.expect("query").len(), 3);
        assert_eq!(second.count(filters()).await.expect("a count"), 3);
        second.close().await;
    }
    let world = world.reopen().await;
    check(&world).await;
    assert_eq!(
        world
            .delete(&[&format!(r#"{{"authors":["{alice}"],"until":8}}"#)])
            .await,
        1
    );
    world.put([&kept[1]]).await;
    world.clock.set(NOW + 10);
    assert_eq!(world.store.delete_expired().await.expect("a sweep"), 0);
    world.clock.set(NOW);
    check(&world).await;
}

pub async fn store_d07_a_vanished_event_gives_its_id_and_its_address_free(world: World) {
    let [old, new] = [5, 20].map(|at| version(ALICE, 30_000, "d", at, ""));
    let (note, request) = (note(ALICE, 6, ""), vanish(ALICE, 10, ALL));
    let block = deletion(ALICE, 7, &[&note]);
    world.put([&old, &note, &block, &request, &new]).await;
    world.holds([&new, &request]).await;
    // Without the request nothing blocks the note, not even the deletion that vanished.
    world.store.delete(by_id(request.id())).await.expect("an answer");
    world.put([&note]).await;
    world.holds([&new, &note]).await;
    world.finish_removals().await;
    world.holds([&new, &note]).await;
    assert_eq!(world.submit(&old).await, Outcome::Replaced);
    // An observer never has two versions of one address, nor loses an event that came back.
    let seen = world.log.wait(10);
    let of = |event: &Event| {
        let changes = seen.iter().map(|seen| match seen {
            Seen::Accepted(id, _) => (*id, '+'),
            Seen::Removed(id) => (*id, '-'),
        });
        let own = changes.filter(|(id, _)| *id == event.id());
        own.map(|(_, change)| change).collect::<String>()
    };
    assert_eq!(
        [&*old, &*note, &*block, &*request, &*new].map(of),
        ["+-", "+-+", "+-", "+-", "+"]
    );
    let at = |wanted: &dyn Fn(&Seen) -> bool| seen.iter().position(wanted);
    assert!(
        at(&|seen| *seen == Seen::Removed(old.id()))
            < at(&|seen| matches!(seen, Seen::Accepted(id, _) if *id == new.id())),
        "{seen:?}"
    );
}

pub async fn store_d07_a_request_may_follow_while_events_are_being_removed(world: World) {
    // More events than any engine removes at once.
    let notes: Vec<_> = (0..1_200).map(|at| note(ALICE, at, "")).collect();
    world.store.insert_batch(notes.clone()).await;
    let requests = [600, 900, 1_100].map(|at| vanish(ALICE, at, ALL));
    for request in &requests {
        world.put([request]).await;
        let at = usize::try_from(request.created_at()).expect("a small time");
        assert_eq!(
            world.count(&parse(&[r#"{"kinds":[1]}"#])).await,
            1_199 - at as u64
        );
        world.finds(&[r#"{"limit":3}"#], notes.iter().rev().take(3)).await;
    }
    world.finish_removals().await;
    let left: Vec<_> = notes[1_101..].iter().rev().chain([&requests[2]]).collect();
    let mut left: Vec<_> = left.into_iter().cloned().collect();
    left.sort_by_key(|event| esker_events_api::admission::position(&**event));
    world.holds(&left).await;
    assert_eq!(
        world.store.stats().await.expect("stats").events,
        left.len() as u64
    );
    let seen = world.log.wait(1_200 + 3 + 1_103);
    let removed: std::collections::HashSet<_> = seen
        .iter()
        .filter(|seen| matches!(seen, Seen::Removed(_)))
        .collect();
    assert_eq!(
        (seen.len(), removed.len()),
        (1_200 + 3 + 1_103, 1_103),
        "each removal is told once"
    );
}

pub async fn store_d08_delete_removes_and_blocks_nothing(world: World) {
    let all = [
        tagged(ALICE, 3, &[["t", "x"]]),
        untagged(ALICE, 0, 2, ""),
        version(BOB, 30_000, "d", 1, ""),
    ];
    world.put(&all).await;
    for event in &all {
        assert_eq!(world.store.delete(by_id(event.id())).await.expect("an answer"), 1);
        assert_eq!(
            world.store.delete(by_id(event.id())).await.expect("an answer"),
            0,
            "it is gone"
        );
        assert!(!world.contains(event).await);
        world.put([event]).await;
    }
    world.holds(&all).await;
    world.finds(&[r##"{"#t":["x"]}"##], [&all[0]]).await;
    assert_eq!(
        world.delete(&[r##"{"#t":["x"]}"##, r#"{"kinds":[1,0]}"#]).await,
        2
    );
    world.holds([&all[2]]).await;
    assert_eq!(world.delete(&[r#"{"kinds":[1]}"#]).await, 0);
    world.put(&all[..2]).await;
    world.holds(&all).await;
}

pub async fn store_d08_delete_honours_limits_and_takes_the_newest(world: World) {
    let all: Vec<_> = (0..6)
        .map(|n| untagged(ALICE, [1, 7][n % 2], 100 - i64::try_from(n).expect("small"), ""))
        .collect();
    world.put(&all).await;
    assert_eq!(world.delete(&[r#"{"kinds":[1],"limit":0}"#]).await, 0);
    assert_eq!(
        world
            .delete(&[r#"{"kinds":[1],"limit":1}"#, r#"{"kinds":[1,7],"limit":2}"#])
            .await,
        2
    );
    world.holds(&all[2..]).await;
    assert_eq!(world.delete(&[r#"{"kinds":[7],"until":97}"#]).await, 2);
    world.holds([&all[2], &all[4]]).await;
    assert_eq!(world.count(&parse(&["{}"])).await, 2);
    let removed = world
        .log
        .wait(10)
        .into_iter()
        .skip(6)
        .collect::<std::collections::HashSet<_>>();
    assert_eq!(removed.len(), 4, "each removal is told once");
}
