//! Rules for the matches of a single filter: STORE-F01 to F06.

use std::{collections::BTreeSet, sync::Arc};

use esker_events_api::{Outcome, Rejection};
use esker_nostr::{Event, EventFields, Filter, PublicKey};

use crate::{
    events::{ALICE, BOB, deletion, event, forged, id, key, note, pubkey, tagged, untagged, vanish, version},
    world::{World, parse},
};

/// A hexadecimal value that is neither an event's id nor a key.
const X: &str = "00000000000000000000000000000000000000000000000000000000000000aa";
const Y: &str = "00000000000000000000000000000000000000000000000000000000000000bb";

pub async fn store_f01_since_and_until_are_inclusive(world: World) {
    let all: Vec<_> = (99..=101).map(|at| tagged(ALICE, at, &[["t", "x"]])).collect();
    world.put(&all).await;
    let author = key(ALICE);
    // The same bounds on each access path.
    for rest in [
        String::new(),
        r#","kinds":[1]"#.into(),
        format!(r#","authors":["{author}"]"#),
        format!(r#","authors":["{author}","{X}"],"kinds":[1,2]"#),
        r##","#t":["x"]"##.into(),
        r##","#t":["x","y"],"kinds":[1]"##.into(),
        r#","&t":["x"]"#.into(),
        format!(
            r#","ids":["{}","{}","{}"]"#,
            id(&all[0]),
            id(&all[1]),
            id(&all[2])
        ),
    ] {
        world
            .matches(&format!(r#"{{"since":100{rest}}}"#), &all, &all[1..])
            .await;
        world
            .matches(&format!(r#"{{"until":100{rest}}}"#), &all, &all[..2])
            .await;
        world
            .matches(&format!(r#"{{"since":100,"until":100{rest}}}"#), &all, [&all[1]])
            .await;
        world
            .matches(&format!(r#"{{"since":101,"until":100{rest}}}"#), &all, [])
            .await;
        world
            .matches(&format!(r#"{{"since":102{rest}}}"#), &all, [])
            .await;
        world.matches(&format!(r#"{{"until":98{rest}}}"#), &all, []).await;
    }
}

pub async fn store_f02_ids_match_whole_lowercase_hex_only(world: World) {
    let all = [note(ALICE, 1, "a"), note(ALICE, 2, "b")];
    world.put(&all).await;
    let (a, b) = (id(&all[0]), id(&all[1]));
    let upper = a.to_uppercase();
    for other in [
        "",
        "ab",
        "not hex",
        &a[..63],
        &a[..8],
        &upper,
        &format!("{a}0"),
        X,
    ] {
        world
            .matches(&format!(r#"{{"ids":["{other}"]}}"#), &all, [])
            .await;
        world
            .matches(&format!(r#"{{"ids":["{other}","{b}"]}}"#), &all, [&all[1]])
            .await;
    }
    world
        .matches(&format!(r#"{{"ids":["{b}","{a}","{b}"]}}"#), &all, &all)
        .await;
}

pub async fn store_f02_authors_match_whole_lowercase_hex_only(world: World) {
    let all = [note(ALICE, 1, "a"), note(BOB, 2, "b")];
    world.put(&all).await;
    let (a, b) = (key(ALICE), key(BOB));
    let upper = a.to_uppercase();
    for other in [
        "",
        "ab",
        "not hex",
        &a[..63],
        &a[..8],
        &upper,
        &format!("{a}0"),
        X,
    ] {
        for kinds in ["", r#","kinds":[1]"#] {
            world
                .matches(&format!(r#"{{"authors":["{other}"]{kinds}}}"#), &all, [])
                .await;
            world
                .matches(
                    &format!(r#"{{"authors":["{other}","{b}"]{kinds}}}"#),
                    &all,
                    [&all[1]],
                )
                .await;
        }
    }
}

pub async fn store_f03_values_are_alternatives_and_names_must_all_match(world: World) {
    let all = [
        tagged(ALICE, 1, &[["t", "x"], ["r", "1"]]),
        tagged(ALICE, 2, &[["t", "y"], ["r", "1"]]),
        tagged(ALICE, 3, &[["t", "x"], ["r", "2"]]),
        tagged(ALICE, 4, &[["t", "x"]]),
        tagged(ALICE, 5, &[["r", "x"], ["t", "1"]]),
        note(ALICE, 6, "none"),
    ];
    world.put(&all).await;
    world
        .matches(r##"{"#t":["x"]}"##, &all, [&all[0], &all[2], &all[3]])
        .await;
    world.matches(r##"{"#t":["x","y"]}"##, &all, &all[..4]).await;
    world
        .matches(r##"{"#t":["x"],"#r":["1"]}"##, &all, [&all[0]])
        .await;
    world
        .matches(r##"{"#t":["x","y"],"#r":["1"]}"##, &all, &all[..2])
        .await;
    world
        .matches(r##"{"#t":["x"],"#r":["1","2"]}"##, &all, [&all[0], &all[2]])
        .await;
    world.matches(r##"{"#t":["x"],"#r":["3"]}"##, &all, []).await;
    world.matches(r##"{"#t":["z"]}"##, &all, []).await;
}

pub async fn store_f03_tags_all_needs_every_value(world: World) {
    let all = [
        tagged(ALICE, 1, &[["t", "x"]]),
        tagged(ALICE, 2, &[["t", "x"], ["t", "y"]]),
        tagged(BOB, 3, &[["t", "y"], ["r", "1"], ["t", "x"], ["t", "z"]]),
        tagged(BOB, 4, &[["r", "x"], ["r", "y"], ["r", "1"], ["t", "y"]]),
    ];
    world.put(&all).await;
    let bob = key(BOB);
    world.matches(r#"{"&t":["x"]}"#, &all, &all[..3]).await;
    world.matches(r#"{"&t":["x","y"]}"#, &all, &all[1..3]).await;
    world.matches(r#"{"&t":["y","x","y"]}"#, &all, &all[1..3]).await;
    world.matches(r#"{"&t":["x","y","z"]}"#, &all, [&all[2]]).await;
    world.matches(r#"{"&t":["x","missing"]}"#, &all, []).await;
    world
        .matches(r#"{"&t":["x","y"],"&r":["1"]}"#, &all, [&all[2]])
        .await;
    world
        .matches(r#"{"&t":["y"],"&r":["1","x"]}"#, &all, [&all[3]])
        .await;
    world
        .matches(r##"{"&t":["x"],"#t":["z","w"]}"##, &all, [&all[2]])
        .await;
    // A client repeats the values in `#t` for relays that do not know `&t`.
    world
        .matches(r##"{"&t":["x","y"],"#t":["x","y"]}"##, &all, &all[1..3])
        .await;
    world
        .matches(r##"{"&t":["x","y"],"#t":["x","y","z"]}"##, &all, [&all[2]])
        .await;
    world
        .matches(r##"{"&t":["x"],"#t":["x","y","w"],"#r":["1"]}"##, &all, [&all[2]])
        .await;
    world
        .matches(r##"{"&r":["x"],"#t":["x","y"]}"##, &all, [&all[3]])
        .await;
    world
        .matches(r##"{"&t":["y"],"#r":["1","2"]}"##, &all, &all[2..])
        .await;
    world
        .matches(r#"{"&t":["x","y"],"kinds":[1],"since":3}"#, &all, [&all[2]])
        .await;
    world
        .matches(
            &format!(r#"{{"&t":["x","y"],"authors":["{bob}"]}}"#),
            &all,
            [&all[2]],
        )
        .await;
}

pub async fn store_f04_a_filter_sees_the_first_value_of_its_own_name(world: World) {
    let all = [
        event(ALICE, 1, 1, &[vec!["p", X]], ""),
        event(ALICE, 1, 2, &[vec!["e", X, Y]], ""),
        event(ALICE, 1, 3, &[vec!["e", Y, X], vec!["P", X]], ""),
        event(ALICE, 1, 4, &[vec!["q", X], vec!["t", "Nostr"]], ""),
        event(
            ALICE,
            1,
            5,
            &[
                vec!["t", "nostr"],
                vec!["é", "accent"],
                vec!["5", "digit"],
                vec!["🔥", "x"],
            ],
            "",
        ),
    ];
    world.put(&all).await;
    // The same value under another tag name does not match.
    world
        .matches(&format!(r##"{{"#p":["{X}"]}}"##), &all, [&all[0]])
        .await;
    world
        .matches(&format!(r##"{{"#P":["{X}"]}}"##), &all, [&all[2]])
        .await;
    world
        .matches(&format!(r##"{{"#e":["{X}"]}}"##), &all, [&all[1]])
        .await;
    world
        .matches(&format!(r##"{{"#e":["{Y}"]}}"##), &all, [&all[2]])
        .await;
    world.matches(&format!(r##"{{"#t":["{X}"]}}"##), &all, []).await;
    world.matches(r##"{"#t":["nostr"]}"##, &all, [&all[4]]).await;
    world.matches(r##"{"#t":["Nostr"]}"##, &all, [&all[3]]).await;
    // Only letters name indexed tags.
    for none in [
        r##"{"#é":["accent"]}"##,
        r##"{"#5":["digit"]}"##,
        r##"{"#🔥":["x"]}"##,
        r#"{"&5":["digit"]}"#,
        r##"{"#5":["digit"],"#t":["nostr"]}"##,
    ] {
        world.matches(none, &all, []).await;
    }
}

pub async fn store_f04_a_tag_needs_a_value_and_a_one_letter_name(world: World) {
    let all = [
        event(
            ALICE,
            1,
            1,
            &[vec!["t"], vec!["title", "word"], vec![], vec!["", "word"]],
            "",
        ),
        event(ALICE, 1, 2, &[vec!["t", ""], vec!["-"]], ""),
    ];
    world.put(&all).await;
    world.matches(r##"{"#t":[""]}"##, &all, [&all[1]]).await;
    world.matches(r##"{"#title":["word"]}"##, &all, []).await;
    world
        .matches(r##"{"#title":["word"],"kinds":[1]}"##, &all, [])
        .await;
    world.matches(r##"{"#-":[""]}"##, &all, []).await;
}

pub async fn store_i01_results_are_the_same_before_during_and_after_an_index_is_built(world: World) {
    let indexes = esker_events_api::Indexes::default()
        .author_tags(true)
        .tag("title");
    let book = |n: i64| {
        let (kind, title) = (
            [1, 30_023, 10_003][usize::from(n % 7 == 0) + usize::from(n == 0)],
            format!("book {}", n % 50),
        );
        event(
            if n % 3 == 0 { ALICE } else { BOB },
            kind,
            n,
            &[["title", &*title], ["t", "x"], ["d", &n.to_string()]],
            "",
        )
    };
    let filters = [
        r##"{"#title":["book 0"]}"##.to_owned(),
        format!(
            r##"{{"authors":["{}"],"kinds":[1],"#t":["x"],"&title":["book 1"]}}"##,
            key(ALICE)
        ),
    ];
    let filters = filters.map(|filter| indexes.apply(crate::world::parse(&[&filter])[0].clone()));
    let agrees = async |store: &dyn esker_events_api::EventStore, stored: &[Arc<Event>]| {
        for filter in &filters {
            let expected: Vec<_> = stored
                .iter()
                .rev()
                .filter(|event| filter.matches(&***event))
                .map(|event| event.json().clone())
                .collect();
            assert!(!expected.is_empty());
            assert_eq!(
                store.query([filter.clone()].into()).await.expect("an answer"),
                expected,
                "{filter}"
            );
        }
    };
    // This handle never hears of the indexes.
    let other = world.second().await.unwrap_or_else(|| Arc::clone(&world.store));
    let mut stored: Vec<_> = (0..600).map(book).collect();
    other.insert_batch(stored.clone()).await;
    for step in 0..4 {
        match step {
            1 => world.store.set_indexes(indexes.clone()).await.expect("added"),
            2 => world.store.build_indexes().await.expect("built"),
            _ => {}
        }
        for store in [&other, &world.store] {
            agrees(&**store, &stored).await;
        }
        let new: Vec<_> = (600 + 60 * step..660 + 60 * step).map(book).collect();
        other.insert_batch(new.clone()).await;
        stored.extend(new);
        let removed = stored
            .split_off(stored.len() - 5)
            .into_iter()
            .chain(stored.drain(100..160))
            .map(|event| event.id());
        assert_eq!(
            other
                .delete([esker_nostr::Filter::default().ids(removed)].into())
                .await
                .expect("deleted"),
            65
        );
        agrees(&*world.store, &stored).await;
        assert_eq!(world.check(false).await, []);
    }
}

pub async fn store_f04_values_compare_whole_and_exact(world: World) {
    let long = "v".repeat(300);
    let longer = format!("{long}w");
    // Prefixes of each other, hexadecimal of odd length and in upper case, blanks, escapes, and digits that look like
    // numbers.
    let values = [
        "", "a", "ab", "abc", "A", " a", "a ", "a\0", "0a1", "0A1", "00", "0", "1e0", "é", "e\u{301}", "\"",
        "\\", "\n", "😀", "'; --", "%", "_", &long, &longer,
    ];
    let all: Vec<_> = (0..)
        .zip(values)
        .map(|(at, value)| tagged(ALICE, at, &[["t", value]]))
        .collect();
    world.put(&all).await;
    for (value, event) in values.iter().zip(&all) {
        let mut filter = Filter::default();
        filter.tags.push(esker_nostr::TagCondition {
            name: 't',
            values: [Box::from(*value)].into_iter().collect(),
        });
        world.matches(&filter.to_string(), &all, [event]).await;
    }
}

pub async fn store_f05_an_event_with_an_address_has_its_d(world: World) {
    let all = [
        event(ALICE, 30_000, 1, &[["d", "a"], ["d", "b"]], ""),
        event(ALICE, 30_000, 2, &[["d", "b"]], ""),
        event(ALICE, 30_000, 3, &[["t", "no d"]], ""),
        event(BOB, 30_000, 4, &[["d", ""]], ""),
        event(BOB, 30_001, 5, &[vec!["d"], vec!["d", "c"]], ""),
        // Events of other kinds may have several.
        event(BOB, 1, 6, &[["d", "a"], ["d", "b"]], ""),
        event(BOB, 10_000, 7, &[["d", "a"]], ""),
        untagged(BOB, 1, 8, "no d"),
        // Replaceable events have an empty one as well.
        untagged(BOB, 0, 9, "no d"),
        event(ALICE, 3, 10, &[["d", ""]], ""),
    ];
    world.put(&all).await;
    world
        .matches(r##"{"#d":["a"]}"##, &all, [&all[0], &all[5], &all[6]])
        .await;
    world.matches(r##"{"#d":["b"]}"##, &all, [&all[1], &all[5]]).await;
    world.matches(r##"{"#d":["c"]}"##, &all, [&all[4]]).await;
    let empty = [&all[2], &all[3], &all[6], &all[8], &all[9]];
    world.matches(r##"{"#d":[""]}"##, &all, empty).await;
    world.matches(r#"{"&d":[""]}"#, &all, empty).await;
    world
        .matches(r##"{"#d":["a","b",""],"kinds":[30000]}"##, &all, &all[..4])
        .await;
    world
        .matches(
            r##"{"#d":["a"],"kinds":[30000,30001,1]}"##,
            &all,
            [&all[0], &all[5]],
        )
        .await;
    world
        .matches(r#"{"&d":["a"]}"#, &all, [&all[0], &all[5], &all[6]])
        .await;
    world.matches(r#"{"&d":["a","b"]}"#, &all, [&all[5]]).await;
    world
        .matches(r#"{"&d":["a","b"],"kinds":[30000]}"#, &all, [])
        .await;
    let alice = key(ALICE);
    let address = format!(r##"{{"kinds":[30000],"authors":["{alice}"],"#d":["b"]}}"##);
    world.matches(&address, &all, [&all[1]]).await;
    let bob = key(BOB);
    for (filter, expected) in [
        (r##"{"#d":[""],"kinds":[0,1,3,7]}"##.to_owned(), vec![8, 9]),
        (r##"{"#d":[""],"kinds":[0,30000],"since":4}"##.into(), vec![3, 8]),
        (format!(r##"{{"#d":[""],"authors":["{bob}"]}}"##), vec![3, 6, 8]),
        (
            format!(r##"{{"#d":[""],"authors":["{bob}"],"kinds":[0]}}"##),
            vec![8],
        ),
        (
            format!(r##"{{"#d":["x"],"authors":["{bob}"],"kinds":[0]}}"##),
            vec![],
        ),
        (
            format!(r##"{{"#d":["","a"],"authors":["{bob}","{alice}"],"kinds":[3,10000,30000]}}"##),
            vec![0, 2, 3, 6, 9],
        ),
    ] {
        world
            .matches(&filter, &all, expected.into_iter().map(|n: usize| &all[n]))
            .await;
    }
}

pub async fn store_f06_every_value_finds_exactly_its_own(world: World) {
    let all: Vec<_> = (0..500)
        .map(|n| {
            tagged(
                ALICE,
                n % 7,
                &[["t", &format!("v{n}")], ["r", &format!("v{}", n % 100)]],
            )
        })
        .collect();
    let outcomes = world.store.insert_batch(all.clone()).await;
    assert_eq!(outcomes.len(), 500);
    for (n, event) in all.iter().enumerate() {
        let found = world
            .store
            .query(parse(&[&format!(r##"{{"#t":["v{n}"]}}"##)]))
            .await
            .expect("query");
        assert_eq!(found, [event.json().clone()], "v{n}");
    }
    for n in [0, 50, 99] {
        let expected: BTreeSet<_> = all
            .iter()
            .skip(n)
            .step_by(100)
            .map(|event| event.json().clone())
            .collect();
        let found = world
            .store
            .query(parse(&[&format!(r##"{{"#r":["v{n}"]}}"##)]))
            .await
            .expect("query");
        assert_eq!(found.len(), 5, "each once");
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), expected);
    }
}

pub async fn store_f06_ids_with_the_same_first_half_are_told_apart(world: World) {
    let note = tagged(ALICE, 5, &[["t", "x"]]);
    let mut other = note.id();
    other.0[31] ^= 1;
    let twin = forged(&note, other, pubkey(ALICE));
    let mut both = [&note, &twin];
    both.sort_by_key(|event| event.id());
    let by_id = |event: &Event| format!(r#"{{"ids":["{}"]}}"#, event.id());
    for order in [[0, 1], [1, 0]] {
        let world = world.open_with(|_| {}).await;
        world.put([both[order[0]]]).await;
        assert!(!world.contains(both[order[1]]).await);
        world.put([both[order[1]]]).await;
        for event in both {
            assert_eq!(world.submit(event).await, Outcome::Duplicate);
            world.finds(&[&by_id(event)], [event]).await;
        }
        for filter in ["{}", r#"{"kinds":[1]}"#, r##"{"#t":["x"]}"##] {
            world.finds(&[filter], both).await;
        }
        world.finds(&[r#"{"limit":1}"#], [both[0]]).await;
        world.put([&deletion(ALICE, 9, &[both[0]])]).await;
        world.finds(&[r#"{"kinds":[1]}"#], [both[1]]).await;
        assert_eq!(world.submit(both[0]).await, Outcome::Rejected(Rejection::Deleted));
        assert_eq!(world.delete(&[&by_id(both[0])]).await, 0);
        assert_eq!(world.delete(&[&by_id(both[1])]).await, 1);
    }
    // Of two versions with the same time the lower id wins, however late the ids differ.
    let version = untagged(ALICE, 10_002, 5, "");
    let mut lower = version.id();
    lower.0[31] = lower.0[31].wrapping_sub(1);
    let lower = forged(&version, lower, pubkey(ALICE));
    let (low, high) = if lower.id() < version.id() {
        (lower, version)
    } else {
        (version, lower)
    };
    world.put([&high, &low]).await;
    assert_eq!(world.submit(&high).await, Outcome::Replaced);
    world.holds([&low]).await;
}

/// An author whose key differs from Alice's in the last bit.
fn other_author() -> PublicKey {
    let mut key = pubkey(ALICE);
    key.0[31] ^= 1;
    key
}

/// An event of Alice's as if the other author had signed it.
fn twin_of(event: &Arc<Event>) -> Arc<Event> {
    let mut id = event.id();
    id.0[0] ^= 1;
    forged(event, id, other_author())
}

pub async fn store_f06_authors_with_the_same_first_half_are_told_apart(world: World) {
    let other = other_author();
    let own = [
        tagged(ALICE, 9, &[["t", "x"]]),
        version(ALICE, 30_000, "d", 8, ""),
        untagged(ALICE, 0, 7, ""),
    ];
    let twins = own.each_ref().map(twin_of);
    world.put(&own).await;
    world.put(&twins).await;
    // Enough authors for every access path.
    let others = (10..30).map(key).collect::<Vec<_>>().join("\",\"");
    for (author, events) in [(pubkey(ALICE), &own), (other, &twins)] {
        for (rest, found) in [
            ("", &events[..]),
            (r#","kinds":[1]"#, &events[..1]),
            (
                r#","kinds":[1,0],"limit":5"#,
                &[events[0].clone(), events[2].clone()],
            ),
            (r##","#t":["x"]"##, &events[..1]),
            (r##","kinds":[1],"#t":["x"]"##, &events[..1]),
            (r##","kinds":[30000],"#d":["d"]"##, &events[1..2]),
        ] {
            world
                .finds(&[&format!(r#"{{"authors":["{author}"]{rest}}}"#)], found)
                .await;
            let filter = format!(r#"{{"authors":["{author}","{others}"]{rest}}}"#);
            world.finds(&[&filter], found).await;
        }
    }
    // A request to vanish reaches its own author.
    let request = vanish(ALICE, 20, &["ALL_RELAYS"]);
    world.put([&request]).await;
    world.finish_removals().await;
    world.holds([&request].into_iter().chain(&twins)).await;
    assert_eq!(
        world.submit(&own[0]).await,
        Outcome::Rejected(Rejection::Vanished)
    );
    assert_eq!(world.submit(&twins[0]).await, Outcome::Duplicate);
    world.put([&twin_of(&note(ALICE, 3, "late"))]).await;
}
