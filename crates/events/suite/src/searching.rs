//! Rules for searches: STORE-S02 to S06. Those for stores without search are among the [`results`](crate::results).

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{
    Outcome, PageLimits, Query,
    admission::position,
    search::{Candidate, Matcher},
};
use esker_nostr::{Canonical, Event, EventFields, Filter};
use esker_testing::{
    random::Random,
    thorough::{sample, scaled},
};

use crate::{
    events::{ALICE, BOB, deletion, event, expiring, id, key, note, ties, untagged, vanish, version},
    model::{Profile, Scene, WORDS},
    naive,
    world::{NOW, World, parse},
};

pub async fn store_s02_the_most_relevant_come_first(world: World) {
    let often = note(ALICE, 10, "cat Cat CAT");
    let beside = ties(3, |content| note(BOB, 30, &format!("a cat, {content}")));
    let earlier = note(ALICE, 20, "cat and dog");
    let long = note(
        ALICE,
        40,
        "between all of these words there is hardly a cat to be seen today",
    );
    let other = note(ALICE, 50, "dog");
    let mut all = vec![
        often,
        beside[0].clone(),
        beside[1].clone(),
        beside[2].clone(),
        earlier,
        long,
    ];
    world.put(all.iter().rev()).await;
    world.put([&other]).await;
    world.ranks(&[r#"{"search":"cat"}"#], &all).await;
    world.ranks(&[r#"{"search":"cat include:spam"}"#], &all).await;
    // The limit keeps the most relevant.
    for limit in 0..8 {
        let filter = format!(r#"{{"search":"cat","limit":{limit}}}"#);
        world.ranks(&[&filter], all.iter().take(limit)).await;
    }
    // A rarer word counts for more.
    world.ranks(&[r#"{"search":"cat dog"}"#], [&all[4]]).await;
    all.remove(4);
    world.ranks(&[r#"{"search":"cat -dog"}"#], &all).await;
}

pub async fn store_s02_prefixes_and_patterns_have_a_relevance(world: World) {
    let mut all = vec![
        note(ALICE, 1, "big cat, big cats, big catalog"),
        note(ALICE, 2, "big cats"),
    ];
    all.extend(
        (3..22)
            .rev()
            .map(|time| note(BOB, time, "big cats are hardly to be seen in all of these words")),
    );
    world.put(&all).await;
    for search in ["cat*", "big + ca*", "NEAR(cat* big, 0)"] {
        world.ranks(&[&format!(r#"{{"search":"{search}"}}"#)], &all).await;
        world
            .ranks(&[&format!(r#"{{"search":"{search}","limit":1}}"#)], &all[..1])
            .await;
    }
    // A rarer prefix counts for more.
    let rare = note(ALICE, 0, "a zebra is hardly to be seen in all of these words");
    world.put([&rare]).await;
    world
        .ranks(&[r#"{"search":"cat* OR zeb*","limit":1}"#], [&rare])
        .await;
}

pub async fn store_s02_a_name_ranks_above_any_mention(world: World) {
    let all = [
        untagged(
            ALICE,
            0,
            1,
            r#"{"name":"Marlow","about":"a long story of many words that goes on and on"}"#,
        ),
        untagged(BOB, 0, 2, r#"{"about":"marlow marlow marlow"}"#),
    ];
    let longer = event(BOB, 39_000, 3, &[["name", "Marlowe"]], "");
    world.put(all.iter().chain([&longer])).await;
    world.ranks(&[r#"{"search":"marlow"}"#], &all).await;
    world
        .ranks(&[r#"{"search":"marlow","limit":1}"#], &all[..1])
        .await;
    world.ranks(&[r#"{"search":"marl"}"#], []).await;
    world
        .ranks(
            &[r#"{"search":"marl autocomplete:true"}"#],
            [&longer, &all[0], &all[1]],
        )
        .await;
    world
        .ranks(
            &[r#"{"search":"marlow autocomplete:true"}"#],
            [&all[0], &longer, &all[1]],
        )
        .await;
}

pub async fn store_s02_beside_other_filters_the_order_is_by_time(world: World) {
    let all = [
        note(ALICE, 50, "a long text with a cat somewhere in it"),
        untagged(BOB, 7, 40, "+"),
        note(ALICE, 30, "cat cat"),
        untagged(BOB, 7, 20, "+"),
        note(ALICE, 10, "cat"),
    ];
    world.put(&all).await;
    world
        .finds(&[r#"{"search":"cat"}"#, r#"{"kinds":[7]}"#], &all)
        .await;
    // Each filter keeps its newest.
    let limited = [r#"{"search":"cat","limit":2}"#, r#"{"kinds":[7],"limit":1}"#];
    world.finds(&limited, &all[..3]).await;
    // An event that both match is given once.
    world
        .finds(
            &[r#"{"search":"cat"}"#, r#"{"kinds":[1]}"#],
            [&all[0], &all[2], &all[4]],
        )
        .await;
    world
        .finds(&[r#"{"search":"include:spam"}"#, r#"{"search":"cat"}"#], &all)
        .await;
}

pub async fn store_s02_several_searches_give_each_event_once(world: World) {
    let all = [
        note(ALICE, 1, "dog dog dog"),
        note(ALICE, 2, "cat and dog in a longer text"),
        note(ALICE, 3, "nothing about them"),
        note(ALICE, 4, "cat"),
    ];
    world.put(&all).await;
    let filters = parse(&[r#"{"search":"cat"}"#, r#"{"search":"dog"}"#]);
    for events in [1, 2, 512] {
        let limits = PageLimits {
            events,
            ..PageLimits::default()
        };
        let found = world.paged(&filters, limits).await;
        assert_eq!(found.len(), 3, "each once");
        assert_eq!(found[2], all[1].json(), "the least relevant comes last");
    }
    assert_eq!(world.count(&filters).await, 3);
}

/// Compares searches with a look at every event.
pub async fn store_s03_a_search_and_the_other_conditions_must_match(world: World) {
    for seed in sample(0..12) {
        let mut random = Random::new(seed);
        let world = world.open_with(|_| {}).await;
        let mut scene = Scene::new(random.pick(&[Profile::Narrow, Profile::Wide]), &mut random);
        let submitted: Vec<_> = (0..60).map(|_| scene.event(&mut random)).collect();
        world.store.insert_batch(submitted).await;
        let stored = world.store.query(parse(&["{}"])).await.expect("query");
        let stored: Vec<_> = stored
            .into_iter()
            .map(|json| Arc::new(Event::from_canonical(json).expect("canonical JSON")))
            .collect();
        for _ in 0..25 {
            let mut filter = scene.filter(&mut random);
            let (one, two) = (random.pick(WORDS), random.pick(WORDS));
            filter.search = Some(match random.below(6) {
                0 => one.to_owned(),
                1 => format!("{one} {two}"),
                2 => format!("{one} OR {two}"),
                3 => format!("\"{one} {two}\""),
                4 => format!("-{one}"),
                _ => format!("t* -(\"{one} {two}\" OR {two})"),
            });
            let limit = filter.limit.take();
            let matcher = Matcher::new([filter.clone()].into(), true);
            let is_found = |event: &&Arc<Event>| {
                naive::matches(&filter, event) && matcher.matches(&Candidate::new(event))
            };
            let expected: HashSet<_> = stored.iter().filter(is_found).map(|event| event.id()).collect();
            let found = world.store.query([filter.clone()].into()).await.expect("query");
            let found: Vec<_> = found.iter().map(|json| naive::id(json)).collect();
            assert_eq!(
                found.iter().copied().collect::<HashSet<_>>(),
                expected,
                "seed {seed}: {filter}"
            );
            assert_eq!(found.len(), expected.len(), "seed {seed}: {filter}");
            let limited = Filter {
                limit,
                ..filter.clone()
            };
            let first = world.store.query([limited].into()).await.expect("query");
            let first: Vec<_> = first.iter().map(|json| naive::id(json)).collect();
            let limit = limit.map_or(usize::MAX, |limit| usize::try_from(limit).expect("small"));
            assert_eq!(
                first,
                found[..found.len().min(limit)],
                "seed {seed}: {filter}, limit {limit}"
            );
        }
    }
}

pub async fn store_s04_every_script_is_found(world: World) {
    let all = [
        note(ALICE, 1, "明日は東京都に行く"),
        note(ALICE, 2, "เราไปเที่ยวกรุงเทพ"),
        note(ALICE, 3, "Crème Brûlée à Paris"),
        note(ALICE, 4, "Привет, МИР"),
        note(ALICE, 5, "학교에서 만나요"),
        note(ALICE, 6, "gm ☕ https://example.com/a_b?c"),
    ];
    world.put(&all).await;
    for (search, found) in [
        ("東京", 0),
        ("東京都 明日", 0),
        ("กรุงเทพ", 1),
        ("creme brulee", 2),
        ("BRÛLÉE", 2),
        ("мир", 3),
        ("학교", 4),
        ("☕", 5),
        ("https://example.com", 5),
        ("exam*", 5),
    ] {
        let filter = format!(r#"{{"search":"{search}"}}"#);
        world.ranks(&[&filter], [&all[found]]).await;
    }
    for search in ["京東", "!!!", "tokyo", "AND"] {
        world.ranks(&[&format!(r#"{{"search":"{search}"}}"#)], []).await;
    }
}

pub async fn store_s04_a_search_with_too_many_words_is_an_error(world: World) {
    let filters = parse(&[&format!(r#"{{"search":"{}"}}"#, "word ".repeat(65))]);
    let error = world.store.query(filters).await.expect_err("too many words");
    assert!(error.to_string().contains("at most 64 words"), "{error}");
}

pub async fn store_s06_a_search_covers_everything_that_is_stored(world: World) {
    let mut all: Vec<Arc<Event>> = Vec::new();
    for n in 0..scaled(10, 40) {
        let next = note(ALICE, n, "word");
        world.put([&next]).await;
        all.insert(0, next);
        assert_eq!(
            world.count(&parse(&[r#"{"search":"word"}"#])).await,
            all.len() as u64
        );
    }
    world.ranks(&[r#"{"search":"word"}"#], &all).await;
    let world = world.reopen().await;
    let many = (100..1_300).map(|n| note(BOB, n, "word")).collect();
    world.store.insert_batch(many).await;
    assert_eq!(
        world.count(&parse(&[r#"{"search":"word"}"#])).await,
        1_200 + all.len() as u64
    );
}

pub async fn store_s06_removed_events_are_in_no_result(world: World) {
    let world = world.open_with(|options| options.hide_expired = true).await;
    let kept = note(BOB, 1, "word");
    let deleted = note(ALICE, 2, "word");
    let expiring = event(BOB, 1, 3, &[["expiration", &(NOW + 5).to_string()]], "word");
    let replaced = version(BOB, 30_023, "d", 4, "word");
    let vanished = note(ALICE, 5, "word");
    world
        .put([&kept, &deleted, &expiring, &replaced, &vanished])
        .await;
    let search = [r#"{"search":"word"}"#];
    world
        .ranks(&search, [&vanished, &replaced, &expiring, &deleted, &kept])
        .await;
    world.put([&deletion(ALICE, 6, &[&deleted])]).await;
    world
        .ranks(&search, [&vanished, &replaced, &expiring, &kept])
        .await;
    world.put([&version(BOB, 30_023, "d", 7, "another text")]).await;
    world.ranks(&search, [&vanished, &expiring, &kept]).await;
    world.clock.set(NOW + 5);
    world.ranks(&search, [&vanished, &kept]).await;
    world.put([&vanish(ALICE, 8, &["ALL_RELAYS"])]).await;
    world.ranks(&search, [&kept]).await;
    // An event that was removed and is stored again is found once.
    assert_eq!(
        world.delete(&[&format!(r#"{{"ids":["{}"]}}"#, id(&kept))]).await,
        1
    );
    world.ranks(&search, []).await;
    assert_eq!(world.submit(&kept).await, Outcome::Stored);
    world.ranks(&search, [&kept]).await;
}

pub async fn store_s06_a_result_is_of_the_moment_of_its_first_page(world: World) {
    let all: Vec<_> = (0..6).rev().map(|n| note(ALICE, n, "word")).collect();
    world.put(&all).await;
    for filters in [
        &[r#"{"search":"word"}"#][..],
        &[r#"{"search":"word","limit":5}"#, r#"{"kinds":[7]}"#],
    ] {
        let limits = PageLimits {
            events: 2,
            // A page also ends when its time is over.
            time: std::time::Duration::from_hours(1),
            ..PageLimits::default()
        };
        let first = world
            .store
            .page(Query::new(parse(filters)).with_limits(limits))
            .await
            .expect("a page");
        assert_eq!(first.events, [all[0].json(), all[1].json()]);
        let later = note(BOB, 2, "word");
        world.put([&later]).await;
        assert_eq!(
            world
                .delete(&[&format!(r#"{{"ids":["{}"]}}"#, id(&all[2]))])
                .await,
            1
        );
        let second = world.store.page(first.next.expect("more")).await.expect("a page");
        assert_eq!(second.events, [all[3].json(), all[4].json()]);
        assert_eq!(second.as_of, first.as_of);
        world.delete(&[&format!(r#"{{"ids":["{}"]}}"#, id(&later))]).await;
        world.put([&all[2]]).await;
    }
}

pub async fn store_s06_other_handles_find_the_same(world: World) {
    let Some(second) = world.second().await else {
        return esker_testing::rules::skip("STORE-S06", "this engine has one handle");
    };
    let search = || parse(&[r#"{"search":"word"}"#]);
    for n in 0..10 {
        assert_eq!(second.insert(note(ALICE, 2 * n, "word")).await, Outcome::Stored);
        world.put([&note(ALICE, 2 * n + 1, "word")]).await;
        let [here, there] = [&world.store, &second].map(|store| store.query(search()));
        let (here, there) = (here.await.expect("query"), there.await.expect("query"));
        assert_eq!(here, there);
        assert_eq!(i64::try_from(here.len()), Ok(2 * n + 2));
        let newest = position(&Canonical::new(&here[0])).created_at;
        assert_eq!(newest, 2 * n + 1);
    }
}

pub async fn store_d08_what_a_search_finds_can_be_deleted(world: World) {
    let all = [
        note(ALICE, 1, "word"),
        note(BOB, 2, "word"),
        note(ALICE, 3, "other"),
        expiring(ALICE, 4, &(NOW + 9).to_string()),
    ];
    world.put(&all).await;
    let author = key(ALICE);
    // A search alone is no condition.
    assert_eq!(world.delete(&[r#"{"search":"word"}"#]).await, 0);
    let filter = format!(r#"{{"search":"word","authors":["{author}"]}}"#);
    assert_eq!(world.delete(&[&filter]).await, 1);
    world.ranks(&[r#"{"search":"word"}"#], [&all[1]]).await;
    assert_eq!(
        world
            .delete(&[r#"{"search":"other","kinds":[1]}"#, r#"{"until":2}"#])
            .await,
        2
    );
    world.holds([&all[3]]).await;
}

pub async fn store_f18_a_search_passes_over_hidden_events(mut world: World) {
    let hidden: Vec<_> = (0..40).map(|time| note(BOB, 100 + time, "heron")).collect();
    let shown = [2, 1].map(|time| note(ALICE, time, "a grey heron by the lake"));
    world.put(hidden.iter().chain(&shown)).await;
    crate::guarding::hide_bob(&mut world);
    world.ranks(&[r#"{"search":"heron","limit":2}"#], &shown).await;

    // A second guard, which would show Bob's events, neither brings them back nor loses the search.
    world.store = crate::audiences::as_member_of_x(&world.store);
    world.ranks(&[r#"{"search":"heron","limit":2}"#], &shown).await;
}

pub async fn store_a05_a_search_finds_the_events_of_the_rooms_that_it_reaches(mut world: World) {
    let public = [note(ALICE, 1, "#cat cat"), note(ALICE, 2, "dog")];
    let [own, other] =
        ["x", "y"].map(|room| event(ALICE, 1, 3, &[["h", room]], &format!("a cat and more {room}")));
    let reply = event(BOB, 1, 4, &[["e", &id(&other)]], "cats");
    world.put(public.iter().chain([&own, &other, &reply])).await;
    world.ranks(&[r#"{"search":"cats"}"#], [&reply]).await;
    crate::audiences::assign(&*world.store).await;
    world.ranks(&[r#"{"search":"cats"}"#], [&reply]).await;
    world.ranks(&[r#"{"search":"-cat"}"#], [&reply, &public[1]]).await;

    world.store = crate::audiences::as_member_of_x(&world.store);
    world.ranks(&[r#"{"search":"cat"}"#], [&public[0], &own]).await;
    world.ranks(&[r#"{"search":"ca*"}"#], [&public[0], &own]).await;
    world.ranks(&[r#"{"search":"^a + ca*"}"#], [&own]).await;
    world.ranks(&[r#"{"search":"\"and more\""}"#], [&own]).await;
    world.ranks(&[r#"{"search":"-dog"}"#], [&own, &public[0]]).await;
    world.ranks(&[r#"{"search":"-cat"}"#], [&public[1]]).await;
}
