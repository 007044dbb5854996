//! Rules for the audiences of events: STORE-A01 to A04.

use std::{collections::HashMap, sync::Arc};

use esker_events_api::{
    BoxFuture, Change, Error, EventStore, Guard, Guarded, LogPage, Outcome, PageLimits, Query, Reason,
    audience::{self, Among, Name, Reach, Reaches},
    quarantine::Destination,
};
use esker_nostr::{Canonical, Event, EventFields, Filter};

use crate::{
    events::{ALICE, BOB, deletion, event, id, key, note, vanish},
    world::{NOW, RELAY, World},
};

/// A guard that sees the events without an audience, and those of the room `x`. Unless it `knows_halves`, the
/// store reads every event.
pub(crate) struct MemberOfX {
    pub(crate) knows_halves: bool,
}

impl Guard for MemberOfX {
    fn catch_up(&self, _: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        event.audience().is_none_or(|room| room == "x")
    }

    fn reach(&self, _: &Filter) -> Reach {
        let own = Among::Named([Name::Room("x").into()].into_iter().collect());
        if self.knows_halves {
            Reach::new(true, own)
        } else {
            Reach::ALL
        }
    }

    fn sees_public(&self) -> bool {
        self.knows_halves
    }
}

pub(crate) fn as_member_of_x(store: &Arc<dyn EventStore>) -> Arc<dyn EventStore> {
    Arc::new(Guarded::new(
        store.clone(),
        Arc::new(MemberOfX { knows_halves: true }),
    ))
}

pub(crate) async fn assign(store: &dyn EventStore) {
    assert!(audience::assign_stored(store).await.expect("an answer"));
}

fn in_room(room: &str, kind: u16, time: i64) -> Arc<Event> {
    event(ALICE, kind, time, &[["h", room], ["d", "name"]], "")
}

fn answer(kind: u16, name: &str, target: &Event) -> Arc<Event> {
    event(BOB, kind, target.created_at() + 1, &[[name, &id(target)]], "")
}

/// The room of each of these stored events, or `-`.
async fn rooms(world: &World, events: &[&Arc<Event>]) -> String {
    let filter = Filter::default().ids(events.iter().map(|event| event.id()));
    let page = audience::page(&*world.store, Query::new([filter]), Reaches::default());
    let stored = page.await.expect("a page").events;
    let stored = stored.iter().map(|json| Canonical::new(json));
    let rooms: HashMap<_, _> = stored
        .map(|event| (event.id(), event.audience().map(String::from)))
        .collect();
    let room = |event: &&Arc<Event>| rooms[&event.id()].clone().unwrap_or_else(|| "-".into());
    events.iter().map(room).collect()
}

pub async fn store_a01_an_event_belongs_to_the_room_that_it_names_or_answers(world: World) {
    let early = in_room("x", 9, 5);
    world.put([&early]).await;
    assert_eq!(rooms(&world, &[&early]).await, "-");

    assign(&*world.store).await;

    let chat = in_room("x", 9, 10);
    let article = in_room("y", 30023, 10);
    let public = note(ALICE, 10, "");
    let address = format!("30023:{}:name", key(ALICE));
    let list = in_room("x", 39000, 10);
    let reply = answer(1111, "E", &chat);
    let expected = [
        (&chat, "x"),
        (&article, "y"),
        (&public, "-"),
        (&list, "name"),
        (&reply, "x"),
        (&answer(7, "e", &reply), "x"),
        (&answer(9735, "e", &article), "y"),
        (&answer(1984, "e", &chat), "x"),
        (&answer(31925, "e", &chat), "x"),
        (&event(BOB, 1111, 12, &[["A", &address]], ""), "y"),
        (&event(BOB, 7, 12, &[["e", &id(&chat)], ["h", "y"]], ""), "y"),
        (&answer(1, "e", &public), "-"),
        (&answer(1, "q", &chat), "-"),
        (&answer(1, "e", &list), "-"),
        (&event(BOB, 1, 12, &[["e", &id(&chat), "", "mention"]], ""), "-"),
        (&answer(10003, "e", &chat), "-"),
        (&answer(30003, "e", &chat), "-"),
        (&answer(4, "e", &chat), "-"),
        (&answer(5, "e", &chat), "x"),
        (&deletion(BOB, 12, &[&chat, &public]), "-"),
        (&deletion(BOB, 12, &[&chat, &article]), "-"),
        (&deletion(BOB, 13, &[&reply, &chat]), "x"),
        (&in_room("x", 445, 10), "-"),
    ];

    for (event, room) in expected {
        world.put([event]).await;
        assert_eq!(rooms(&world, &[event]).await, room, "{event:?}");
    }

    // No result shows them.
    world.finds(&[r#"{"kinds":[9]}"#], [&chat, &early]).await;
    assert_eq!(world.check(false).await, []);
}

pub async fn store_a02_an_audience_outlives_the_event_that_gave_it(world: World) {
    assign(&*world.store).await;
    let parents = [10, 20, 30].map(|time| in_room("x", 11, time));
    let replies = parents.each_ref().map(|parent| answer(1111, "e", parent));
    world.put(parents.iter().chain(&replies)).await;

    let quarantine = world.store.quarantine().expect("a quarantine");
    let held = vec![parents[2].id(), replies[2].id()];
    assert_eq!(quarantine.hold(1, held).await.expect("an answer"), 2);
    world
        .put([&deletion(ALICE, 40, &[&parents[1]]), &vanish(ALICE, 15, &[RELAY])])
        .await;

    let late = parents.each_ref().map(|parent| answer(7, "e", parent));
    world.put(&late).await;
    assert_eq!(rooms(&world, &late.each_ref()).await, "xxx");

    // The log forgets the removals, and the quarantine keeps what it has.
    world.finish_removals().await;
    world.clock.set(NOW + 31 * 86_400);
    world.store.delete_expired().await.expect("a sweep");
    let quarantined = quarantine
        .read(1, 0, PageLimits::default())
        .await
        .expect("events");
    assert!(quarantined.iter().any(|held| held.json == replies[2].json()));
    let released = quarantine.release(vec![replies[2].id()], Destination::Store);
    assert_eq!(released.await.expect("an answer"), 1);

    let too_late = answer(1, "e", &parents[1]);
    world.put([&too_late]).await;
    let world = world.reopen().await;
    assert_eq!(
        rooms(&world, &[&replies[0], &replies[1], &replies[2], &too_late]).await,
        "xxx-"
    );

    // It is copied through the log, also to a store that gives none yet.
    let copy = world.open_with(|_| ()).await;
    let log = world.store.log();
    let Ok(LogPage::Changes { changes, .. }) = log.changes(None, PageLimits::default()).await else {
        panic!("the log cannot be read");
    };
    for change in changes {
        if let Change::Accepted(accepted) = change {
            copy.put([&accepted.event]).await;
        }
    }
    assert_eq!(rooms(&copy, &replies.each_ref()).await, "xxx");
    assert_eq!(copy.check(false).await, []);
}

pub async fn store_a03_answers_follow_an_event_that_arrives_after_them(world: World) {
    assign(&*world.store).await;
    let parent = in_room("x", 11, 10);
    let reply = answer(1111, "E", &parent);
    let reaction = answer(7, "e", &reply);
    let other = answer(7, "p", &reply);
    world.put([&reaction, &reply, &other]).await;

    let before = world.store.log().end().await.expect("a position");
    world.put([&parent]).await;
    assert_eq!(rooms(&world, &[&parent, &reply, &reaction, &other]).await, "xxx-");
    world.finds(&[r#"{"kinds":[1111]}"#], [&reply]).await;

    let page = world
        .store
        .log()
        .changes(Some(before), PageLimits::default())
        .await;
    let Ok(LogPage::Changes { changes, .. }) = page else {
        panic!("the log cannot be read");
    };
    let told = changes.iter().map(|change| match change {
        Change::Removed(removal) => (removal.id, Err(removal.reason)),
        Change::Accepted(new) => (new.event.id(), Ok(new.event.former_offset())),
    });
    let moved = |event: &Event, offset| [(event.id(), Err(Reason::Erased)), (event.id(), Ok(Some(offset)))];
    let expected = [
        &moved(&reaction, 1)[..],
        &moved(&reply, 2),
        &[(parent.id(), Ok(None))],
    ];
    assert_eq!(told.collect::<Vec<_>>(), expected.concat());
    assert_eq!(world.check(false).await, []);
}

pub async fn store_a03_within_a_batch_no_answer_is_public_for_a_moment(world: World) {
    assign(&*world.store).await;
    let parent = in_room("x", 11, 10);
    let reply = answer(1111, "E", &parent);
    let doomed = answer(7, "e", &parent);
    let reaction = answer(7, "e", &reply);
    let request = deletion(BOB, 20, &[&doomed]);
    world.put([&doomed]).await;
    let batch = vec![reaction.clone(), reply.clone(), parent.clone(), request.clone()];
    assert_eq!(
        world.store.insert_batch(batch).await,
        [const { Outcome::Stored }; 4]
    );
    assert_eq!(rooms(&world, &[&parent, &reply, &reaction]).await, "xxx");
    world.holds([&request, &reaction, &reply, &parent]).await;
    // The one reaction is stored, moved and deleted.
    assert_eq!(world.log.wait_for(request.id()).len(), 4 + 4);
}

pub async fn store_a03_stored_events_get_their_audiences_once(world: World) {
    let mut all = Vec::new();
    for time in 0..5 {
        let parent = in_room("x", 11, 10 * time);

        all.extend([answer(7, "e", &parent), parent, note(BOB, 10 * time, "")]);
    }
    let extremes = [i64::MIN, -1, i64::MAX].map(|time| in_room("x", 11, time));
    world.put(all.iter().chain(&extremes)).await;

    // Several runs of the sums lose most of their events.
    let many = (100..2_600).map(|time| match time % 5 {
        0 => note(BOB, time, ""),
        _ => in_room("y", 9, time),
    });
    world.store.insert_batch(many.collect()).await;

    let second = world.second().await.unwrap_or_else(|| world.store.clone());
    let everything = second.query([Filter::default()].into()).await.expect("events");
    let stats = second.stats().await;

    assign(&*world.store).await;
    assert_eq!(
        rooms(&world, &all.iter().collect::<Vec<_>>()).await,
        "xx-".repeat(5)
    );
    assert_eq!(
        second.query([Filter::default()].into()).await.expect("events"),
        everything
    );
    let figures = |stats: esker_events_api::Stats| (stats.events, stats.oldest, stats.newest);
    assert_eq!(
        figures(second.stats().await.expect("figures")),
        figures(stats.expect("figures"))
    );

    let end = world.store.log().end().await.expect("a position");
    let world = world.reopen().await;
    assign(&*world.store).await;
    assert_eq!(
        world.store.log().end().await.expect("a position").offset(),
        end.offset()
    );
    assert_eq!(world.check(false).await, []);
}

pub async fn store_a04_a_guard_gets_both_halves_in_one_order(mut world: World) {
    assign(&*world.store).await;
    let make = |time: i64| match time % 5 {
        0 | 1 => note(ALICE, time / 2, &time.to_string()),
        2 => in_room("x", 1, time / 2),
        _ => event(ALICE, 1, time / 2, &[["h", "y"]], &time.to_string()),
    };

    let mut events: Vec<_> = (0..200).map(make).collect();
    world.store.insert_batch(events.clone()).await;
    events.sort_by_key(|event| esker_events_api::admission::position(&**event));
    world.holds(&events).await;

    world.store = as_member_of_x(&world.store);
    events.retain(|event| audience::own(event) != Some("y"));
    let by_alice = format!(r#"{{"authors":["{}"]}}"#, key(ALICE));
    for filter in ["{}", r#"{"kinds":[1]}"#, &by_alice] {
        world.finds(&[filter], &events).await;
    }
    world.finds(&[r#"{"limit":7}"#], &events[..7]).await;
    let between = events
        .iter()
        .filter(|event| (21..=41).contains(&event.created_at()));
    world.finds(&[r#"{"since":21,"until":41}"#], between).await;
}
