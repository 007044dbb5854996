//! Rules for the change log and those who follow it: STORE-L01 to L03, LIVE-13, LIVE-14.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{
    Accepted, Change, EventStore, Gap, LogPage, LogPosition, LogTail, PageLimits, Reason, Removal, Tailed,
};
use esker_nostr::{Event, EventFields, EventId, Filter};
use esker_testing::rules::skip;

use crate::{
    events::{ALICE, BOB, CAROL, deletion, event, expiring, note, pubkey, untagged, vanish, version},
    naive,
    world::{Log, NOW, Seen, World},
};

/// Everything that a reader at this position is given, in pages of this size, and the position after it.
async fn read(
    store: &Arc<dyn EventStore>,
    mut after: Option<LogPosition>,
    size: usize,
) -> Result<(Vec<Change>, LogPosition), Gap> {
    let limits = PageLimits {
        events: size,
        ..PageLimits::default()
    };
    let mut all = Vec::new();
    loop {
        match store
            .log()
            .changes(after, limits)
            .await
            .expect("a page of the log")
        {
            LogPage::StartAgain(gap) => return Err(gap),
            LogPage::Changes {
                changes,
                next,
                is_end,
            } => {
                assert!(changes.len() <= size, "{} changes", changes.len());
                all.extend(changes);
                after = Some(next);
                if is_end {
                    return Ok((all, next));
                }
            }
        }
    }
}

/// The events that a reader of these changes has at the end.
fn apply(known: &mut HashMap<EventId, Arc<Event>>, changes: &[Change]) {
    for change in changes {
        match change {
            Change::Accepted(Accepted { event, .. }) => {
                assert!(
                    known.insert(event.id(), event.clone()).is_none(),
                    "an event comes once"
                );
            }
            Change::Removed(removal) => drop(known.remove(&removal.id)),
        }
    }
}

fn removals(changes: &[Change]) -> Vec<&Removal> {
    let mut removals = Vec::new();
    for change in changes {
        if let Change::Removed(removal) = change {
            removals.push(removal);
        }
    }
    removals
}

pub async fn store_l01_each_removal_is_in_the_log_with_its_reason(world: World) {
    let begin = world.store.log().end().await.expect("a position");
    let (old, new) = (
        version(ALICE, 30_000, "x", 1, ""),
        version(ALICE, 30_000, "x", 2, ""),
    );
    let named = note(ALICE, 3, "named");
    let soon = expiring(ALICE, 4, &(NOW + 10).to_string());
    let unwanted = untagged(BOB, 7, 5, "");
    let gone = note(CAROL, 6, "gone");
    world
        .put([
            &old,
            &new,
            &named,
            &deletion(ALICE, 7, &[&named]),
            &soon,
            &unwanted,
            &gone,
        ])
        .await;
    world.put([&vanish(CAROL, 8, &["ALL_RELAYS"])]).await;
    world.finish_removals().await;
    assert_eq!(world.delete(&[r#"{"kinds":[7]}"#]).await, 1);
    world.clock.set(NOW + 10);
    assert_eq!(world.store.delete_expired().await.expect("a sweep"), 1);

    let (changes, _) = read(&world.store, Some(begin), 3).await.expect("changes");
    let reasons: HashMap<_, _> = removals(&changes)
        .into_iter()
        .map(|removal| (removal.id, removal.reason))
        .collect();
    let expected = [
        (&old, Reason::Replaced),
        (&named, Reason::Deleted),
        (&gone, Reason::Vanished),
        (&unwanted, Reason::Erased),
        (&soon, Reason::Expired),
    ];
    assert_eq!(
        reasons,
        expected.map(|(event, reason)| (event.id(), reason)).into()
    );
    let offsets: Vec<_> = changes
        .iter()
        .map(|change| change.offset().expect("an offset"))
        .collect();
    assert!(offsets.is_sorted_by(|a, b| a < b), "{offsets:?}");
    assert!(
        removals(&changes).iter().all(|removal| removal.event.is_none()),
        "no content is kept"
    );
}

pub async fn store_l02_whoever_reads_the_log_knows_what_is_stored(world: World) {
    let mut readers: Vec<_> = [1, 2, 7, 500].map(|size| (size, None, HashMap::new())).into();
    for round in 0..6 {
        for at in 0..4 {
            let at = round * 4 + at;
            let note = note(ALICE, at, "a note");
            world
                .put([&version(BOB, 30_000, &(at % 3).to_string(), at, ""), &note])
                .await;
            if at % 3 == 0 {
                world.put([&deletion(ALICE, at, &[&note])]).await;
            }
        }
        for (size, position, known) in &mut readers {
            let (changes, next) = read(&world.store, *position, *size).await.expect("changes");
            apply(known, &changes);
            *position = Some(next);
            let stored = world
                .store
                .query([Filter::default()].into())
                .await
                .expect("events");
            let ids: BTreeSet<_> = stored.iter().map(|json| naive::id(json)).collect();
            let known: BTreeSet<_> = known.keys().copied().collect();
            assert_eq!(known, ids, "in pages of {size}, round {round}");
        }
    }
    let (_, end, _) = &readers[0];
    assert_eq!(
        world.store.log().end().await.expect("a position").offset(),
        end.expect("read").offset()
    );
    let (all, _) = read(&world.store, None, 100).await.expect("changes");
    assert_eq!(
        removals(&all).len(),
        0,
        "a new reader has never seen the events that are gone"
    );
}

pub async fn store_l02_removals_during_a_long_first_reading_are_told(world: World) {
    let notes: Vec<_> = (0..6).map(|at| note(ALICE, at, "")).collect();
    world.put(&notes).await;
    let limits = PageLimits {
        events: 2,
        ..PageLimits::default()
    };
    let first = world.store.log().changes(None, limits).await.expect("a page");
    let LogPage::Changes {
        changes,
        next,
        is_end: false,
    } = first
    else {
        panic!("a first page of two");
    };
    let mut known = HashMap::new();
    apply(&mut known, &changes);
    world.put([&deletion(ALICE, 9, &[&notes[0], &notes[5]])]).await;
    // The position survives as text meanwhile.
    let next = next.to_string().parse().expect("a position");
    let (rest, _) = read(&world.store, Some(next), 2).await.expect("the rest");
    apply(&mut known, &rest);
    assert!(
        !known.contains_key(&notes[0].id()),
        "it was read, and removed later"
    );
    assert_eq!(known.len(), 5);
}

pub async fn store_l02_a_page_has_a_bound_in_bytes(world: World) {
    let notes: Vec<_> = (0..5).map(|at| note(ALICE, at, &"x".repeat(1000))).collect();
    world.put(&notes).await;
    let limits = PageLimits {
        bytes: 1500,
        ..PageLimits::default()
    };
    let LogPage::Changes {
        changes,
        next,
        is_end,
    } = world.store.log().changes(None, limits).await.expect("a page")
    else {
        panic!("changes");
    };
    assert_eq!((changes.len(), is_end), (2, false));
    let (rest, _) = read(&world.store, Some(next), 10).await.expect("the rest");
    assert_eq!(rest.len(), 3);
}

pub async fn store_l02_a_reader_learns_that_it_comes_too_late(world: World) {
    let world = world
        .open_with(|options| options.removals_kept = Duration::from_secs(100))
        .await;
    let begin = world.store.log().end().await.expect("a position");
    let (old, new) = (
        version(ALICE, 30_000, "x", 1, ""),
        version(ALICE, 30_000, "x", 2, ""),
    );
    world.put([&old, &new]).await;
    let (_, later) = read(&world.store, Some(begin), 10).await.expect("changes");
    world.clock.set(NOW + 100);
    world.store.delete_expired().await.expect("a sweep");
    assert_eq!(
        read(&world.store, Some(begin), 10)
            .await
            .expect("changes")
            .0
            .len(),
        2
    );
    world.clock.set(NOW + 101);
    world.store.delete_expired().await.expect("a sweep");
    assert_eq!(
        read(&world.store, Some(begin), 10).await.err(),
        Some(Gap::Forgotten)
    );
    assert!(
        read(&world.store, Some(later), 10)
            .await
            .expect("nothing new")
            .0
            .is_empty()
    );
    let (all, _) = read(&world.store, None, 10).await.expect("everything");
    assert_eq!(all.len(), 1);
}

pub async fn store_l02_a_position_of_another_store_is_refused(world: World) {
    let other = world.open_with(|_| {}).await;
    for world in [&world, &other] {
        world.put([&note(ALICE, 1, ""), &note(ALICE, 2, "")]).await;
    }
    let position = other.store.log().end().await.expect("a position");
    assert_eq!(
        read(&world.store, Some(position), 10).await.err(),
        Some(Gap::OtherLog)
    );
    let own = world.store.log().end().await.expect("a position");
    let ahead = own.at(own.offset() + 1);
    assert_eq!(
        read(&world.store, Some(ahead), 10).await.err(),
        Some(Gap::OtherLog)
    );
}

pub async fn store_l06_states_are_listed_by_their_prefix(world: World) {
    let log = world.store.log();
    let wanted: Vec<_> = (0..120)
        .map(|number| (format!("a.{number}"), vec![number]))
        .collect();
    for (name, state) in ["a", "a-1", "a1", "A.1", "b.1"]
        .map(|other| (other.to_owned(), Vec::new()))
        .iter()
        .chain(&wanted)
    {
        log.save_state(name.clone(), Some(state.clone()))
            .await
            .expect("the state is saved");
    }
    let (mut listed, mut after) = (Vec::new(), String::new());
    while let page @ [.., (last, _)] = &*log
        .states_after("a.".into(), after.clone())
        .await
        .expect("the states are listed")
    {
        after.clone_from(last);
        listed.extend_from_slice(page);
    }
    listed.sort_by_key(|(_, state)| state.clone());
    assert_eq!(listed, wanted);
}

pub async fn store_l06_a_readers_state_is_kept_until_it_is_removed(world: World) {
    for (name, state) in [
        ("a", Some(&b"old"[..])),
        ("a", Some(b"\0\xff")),
        ("b", Some(b"")),
        ("c", Some(b"gone")),
        ("c", None),
        ("d", None),
    ] {
        world
            .store
            .log()
            .save_state(name.into(), state.map(Vec::from))
            .await
            .expect("saved");
    }
    let world = world.reopen().await;
    for (name, state) in [
        ("a", Some(&b"\0\xff"[..])),
        ("b", Some(b"")),
        ("c", None),
        ("d", None),
    ] {
        assert_eq!(
            world
                .store
                .log()
                .state_of(name.into())
                .await
                .expect("an answer")
                .as_deref(),
            state,
            "{name}"
        );
    }
}

pub async fn store_l03_a_consumer_continues_where_it_was(world: World) {
    let name = || "search".to_owned();
    assert_eq!(
        world.store.log().position_of(name()).await.expect("an answer"),
        None
    );
    world.put([&note(ALICE, 1, "")]).await;
    let earlier = world.store.log().end().await.expect("a position");
    world.put([&note(ALICE, 2, "")]).await;
    let later = world.store.log().end().await.expect("a position");
    for position in [later, earlier] {
        world.store.log().save(name(), position).await.expect("saved");
        assert_eq!(
            world.store.log().position_of(name()).await.expect("an answer"),
            Some(later)
        );
    }
    let other = world
        .open_with(|_| {})
        .await
        .store
        .log()
        .end()
        .await
        .expect("a position");
    world.store.log().save(name(), other).await.expect("saved");
    assert_eq!(
        world.store.log().position_of(name()).await.expect("an answer"),
        Some(other)
    );
    assert!(world.store.log().forget(name()).await.expect("an answer"));
    assert!(!world.store.log().forget(name()).await.expect("an answer"));
    world.store.log().save(name(), earlier).await.expect("saved");
    let world = world.reopen().await;
    let saved = world.store.log().position_of(name()).await.expect("an answer");
    if let Some(saved) = saved {
        assert_eq!(saved, earlier);
        assert_eq!(
            read(&world.store, Some(saved), 10)
                .await
                .expect("changes")
                .0
                .len(),
            1
        );
    }
}

/// Another handle on the world's store with its own observer, as a second process would have it.
async fn another(world: &World) -> Option<(Arc<dyn EventStore>, Arc<Log>)> {
    let second = world.second().await;
    if second.is_none() {
        skip("several processes", "this engine has one handle");
    }
    second.map(|store| (store.clone(), Log::of(&store)))
}

pub async fn live_13_each_process_tells_of_everything_once_and_in_order(world: World) {
    const EACH: i64 = 120;
    let Some((second, second_log)) = another(&world).await else {
        return;
    };
    let write = |store: Arc<dyn EventStore>, author| async move {
        for at in 0..EACH {
            store.insert(note(author, at, "")).await;
        }
    };
    tokio::join!(write(world.store.clone(), ALICE), write(second.clone(), BOB));
    let total = usize::try_from(2 * EACH).expect("a small number");
    let [first, second] = [world.log.wait(total), second_log.wait(total)];
    assert_eq!(first.len(), total);
    assert_eq!(first, second);
    let offset = |seen: &Seen| match seen {
        Seen::Accepted(_, offset) => offset.expect("an offset"),
        Seen::Removed(id) => panic!("{id} was removed"),
    };
    assert!(first.iter().map(offset).is_sorted_by(|a, b| a < b), "{first:?}");
}

pub async fn live_13_a_view_that_follows_the_changes_equals_the_store(world: World) {
    let Some((second, second_log)) = another(&world).await else {
        return;
    };
    let write = |store: Arc<dyn EventStore>, author| async move {
        for at in 0..60 {
            let note = note(author, at, "");
            let batch = vec![
                version(CAROL, 30_000, &(at % 5).to_string(), at, &author.to_string()),
                note.clone(),
            ];
            store.insert_batch(batch).await;
            if at % 2 == 0 {
                store.insert(deletion(author, at, &[&note])).await;
            }
        }
    };
    tokio::join!(write(world.store.clone(), ALICE), write(second.clone(), BOB));
    let last = note(ALICE, 1000, "the last");
    assert_eq!(
        second.insert(last.clone()).await,
        esker_events_api::Outcome::Stored
    );
    let stored = world
        .store
        .query([Filter::default()].into())
        .await
        .expect("events");
    let mut stored: Vec<_> = stored.iter().map(|json| naive::id(json)).collect();
    stored.sort_unstable();
    for log in [&world.log, &second_log] {
        let seen = log.wait_for(last.id());
        let mut view = HashMap::new();
        for seen in seen {
            match seen {
                Seen::Accepted(id, offset) => assert_eq!(view.insert(id, offset), None, "each event once"),
                Seen::Removed(id) => drop(view.remove(&id)),
            }
        }
        let mut view: Vec<_> = view.into_keys().collect();
        view.sort_unstable();
        assert_eq!(view, stored);
    }
}

pub async fn live_14_ephemeral_events_reach_other_processes(world: World) {
    let Some((second, second_log)) = another(&world).await else {
        return;
    };
    let stored = |at| note(ALICE, at, "");
    let ephemeral: Vec<_> = (0..20)
        .map(|at| event(BOB, 20_001, at, &[["t", "x"]], ""))
        .collect();
    for (at, event) in (0..).zip(&ephemeral) {
        let store = if at % 2 == 0 { &world.store } else { &second };
        store.insert_batch(vec![stored(at), event.clone()]).await;
    }
    for log in [&world.log, &second_log] {
        let seen = log.wait(40);
        assert_eq!(seen.len(), 40, "{seen:?}");
        for event in &ephemeral {
            let told = seen
                .iter()
                .filter(|seen| **seen == Seen::Accepted(event.id(), None));
            assert_eq!(told.count(), 1);
        }
    }
    assert_eq!(
        world.count(&[Filter::default()].into()).await,
        20,
        "they are not stored"
    );
    let (changes, _) = read(&world.store, None, 100).await.expect("changes");
    assert_eq!(changes.len(), 20, "nor in the log");
}

pub async fn live_14_a_handle_that_closes_tells_of_an_ephemeral_event_once(world: World) {
    for at in 0..60 {
        let Some((second, log)) = another(&world).await else {
            return;
        };
        let ephemeral = untagged(ALICE, 20_001, at, "");
        world.submit(&ephemeral).await;
        // The end of a handle and the thread that follows for it both look for what its observers do not know.
        second.close().await;
        assert_eq!(log.wait(1), [Seen::Accepted(ephemeral.id(), None)], "round {at}");
    }
}

pub async fn store_l07_a_reader_with_filters_gets_their_events_in_few_pages(world: World) {
    // Times and offsets have different orders. Bob has more events than a reader keeps offsets.
    let make = |n: i64| match n {
        _ if n % 600 == 300 => untagged(CAROL, 7, n, ""),
        _ if n % 11 == 0 => note(BOB, n * 37 % 1_000, &n.to_string()),
        _ => untagged(ALICE, 1, n % 50, &n.to_string()),
    };
    let mut events: Vec<_> = (0..1_800).map(make).collect();
    world.store.insert_batch(events.clone()).await;
    let of = |author| Filter::default().authors([pubkey(author)]);
    for (filters, bytes, most_reads) in [
        (vec![Filter::default().tag('t', ["none"])], usize::MAX, 3),
        (vec![of(CAROL).limit(1)], usize::MAX, 5),
        (vec![of(CAROL)], 1, 9),
        (vec![of(BOB), Filter::default().kinds([7])], usize::MAX, 200),
    ] {
        let limits = PageLimits {
            events: 4,
            bytes,
            time: Duration::from_hours(1),
        };
        let mut tail = LogTail::new(world.store.clone(), None)
            .with_limits(limits)
            .only(&filters);
        let (mut found, mut reads) = (Vec::new(), 0);
        while !tail.is_at_end() {
            let Tailed::Changes(changes) = tail.read().await.expect("a page") else {
                panic!("the log has a gap");
            };
            assert!(changes.len() <= 4 && tail.memory() <= 8 * 4 * 32 * 4);
            found.extend(changes.into_iter().map(|change| match change {
                Change::Accepted(accepted) => accepted.event.id(),
                Change::Removed(removal) => panic!("the removal of {}", removal.id),
            }));
            reads += 1;
            // The store changes while the reader holds offsets.
            if found.len() >= 10 && events.len() == 1_800 {
                let removed = events.remove(11 * 30);
                world
                    .store
                    .delete([Filter::default().ids([removed.id()])].into())
                    .await
                    .expect("a deletion");
                events.extend([note(BOB, 0, "late"), note(BOB, 2_000, "late")]);
                world.put(&events[1_799..]).await;
            }
        }
        let expected = events
            .iter()
            .filter(|event| filters.iter().any(|filter| filter.matches(&***event)));
        assert_eq!(found, expected.map(|event| event.id()).collect::<Vec<_>>());
        assert!(reads <= most_reads, "{reads} reads for {filters:?}");
        assert_eq!(
            tail.position(),
            Some(world.store.log().end().await.expect("the end"))
        );
    }
}
