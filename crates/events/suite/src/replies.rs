//! Rules for held replies: STORE-A02 and A06.

use std::{collections::BTreeSet, sync::Arc};

use esker_events_api::{
    Query,
    audience::{self, Reaches, held},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter};

use crate::{
    audiences::assign,
    events::{ALICE, BOB, deletion, event, id, key, note},
    world::{NOW, World},
};

fn answer(parent: &Event) -> Arc<Event> {
    event(BOB, 1111, parent.created_at() + 1, &[["e", &id(parent)]], "")
}

/// The room of each stored event, `?` if it is held, or `-` if it is public.
async fn places(world: &World, events: &[Arc<Event>]) -> String {
    let mut places = String::new();
    for event in events {
        let query = Query::new([Filter::default().ids([event.id()])]);
        let page = audience::page(&*world.store, query, Reaches::default()).await;
        let stored = Event::from_canonical(page.expect("a page").events.remove(0)).expect("an event");
        places.push_str(match stored.room() {
            Some(held::HELD) => "?",
            Some(room) => room,
            None => "-",
        });
    }
    places
}

async fn settle(world: &World) -> u64 {
    held::settle(&*world.store).await.expect("a count")
}

pub async fn store_a06_a_marked_reply_ends_with_its_parent_in_any_order(world: World) {
    assign(&*world.store).await;
    let mut time = 0;
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        for (tag, batch_size, expected) in
            [("h", 1, "xxx"), ("h", 3, "xxx"), ("t", 1, "---"), ("t", 3, "---")]
        {
            time += 10;
            let parent = event(ALICE, 11, time, &[[tag, "x"]], "");
            let reply = answer(&parent);
            let events = [parent, answer(&reply), held::mark(reply)];
            let ordered = order.map(|index: usize| Arc::clone(&events[index]));
            for batch in ordered.chunks(batch_size) {
                world.store.insert_batch(batch.to_vec()).await;
            }
            // Only a public parent in a later commit leaves work behind.
            if tag == "t" && batch_size == 1 && order[0] != 0 {
                assert_eq!(settle(&world).await, 0);
            }
            assert_eq!(places(&world, &events).await, expected, "{order:?} {batch_size}");
        }
    }
    assert_eq!(world.check(false).await, []);
}

pub async fn store_a06_a_reply_and_its_answers_are_held_until_a_release(world: World) {
    assign(&*world.store).await;
    let missing = note(ALICE, 10, "");
    let public = note(ALICE, 20, "");
    let reply = event(BOB, 1111, 30, &[["E", &id(&missing)], ["e", &id(&public)]], "");
    let earlier = answer(&reply);
    let later = answer(&earlier);
    let ids = vec![reply.id(), public.id()];
    let events = [public, answer(&missing), earlier, held::mark(reply), later];
    world.put(&events).await;
    assert_eq!(settle(&world).await, 3);
    assert_eq!(places(&world, &events).await, "--???");
    assert_eq!(held::count(&*world.store, 2).await.expect("a count"), 2);
    assert_eq!(world.check(false).await, []);

    held::release(&*world.store, ids).await.expect("a release");
    assert_eq!(settle(&world).await, 0);
    assert_eq!(places(&world, &events).await, "-----");
    // A marked duplicate holds neither the reply nor its answers.
    world.store.insert_batch(vec![Arc::clone(&events[3])]).await;
    assert_eq!(places(&world, &events).await, "-----");
    assert_eq!(world.check(false).await, []);
}

pub async fn store_a06_a_reply_to_an_address_gets_its_room_and_no_release_takes_it_out(world: World) {
    assign(&*world.store).await;
    let address = format!("30023:{}:name", key(ALICE));
    let replies = [held::mark(event(BOB, 1111, 20, &[["A", &address]], ""))];
    world.put(&replies).await;
    assert_eq!(places(&world, &replies).await, "?");
    world
        .put([&event(ALICE, 30023, 10, &[["h", "x"], ["d", "name"]], "")])
        .await;
    assert_eq!(settle(&world).await, 0);
    held::release(&*world.store, vec![replies[0].id()])
        .await
        .expect("a release");
    assert_eq!(places(&world, &replies).await, "x");
}

pub async fn store_a02_a_marked_reply_is_public_only_if_its_removed_parent_was(world: World) {
    assign(&*world.store).await;
    let public = note(BOB, 10, "");
    let in_room = event(BOB, 11, 20, &[["h", "x"]], "");
    let orphan = held::mark(answer(&note(ALICE, 30, "")));
    // These two are public until their parents arrive, so the log has two removals for each.
    let moved_into_room = answer(&in_room);
    let held_later = answer(&orphan);
    let parents = [public, moved_into_room, in_room, held_later, orphan];
    world.put(&parents).await;
    assert_eq!(places(&world, &parents).await, "-xx??");

    for parent in &parents {
        world.put([&deletion(BOB, 40, &[parent])]).await;
        assert!(!world.contains(parent).await);
    }

    let replies = parents.map(|parent| held::mark(event(ALICE, 1111, 50, &[["e", &id(&parent)]], "")));
    world.put(&replies).await;
    assert_eq!(places(&world, &replies).await, "-xx??");
    assert_eq!(settle(&world).await, 2);
    assert_eq!(world.check(false).await, []);
}

pub async fn store_a02_a_removal_before_the_first_audience_proves_nothing(world: World) {
    let thread = event(ALICE, 11, 10, &[["h", "x"]], "");
    let comment = answer(&thread);
    world
        .put([&thread, &comment, &deletion(BOB, 20, &[&comment])])
        .await;
    assign(&*world.store).await;

    let replies = [held::mark(answer(&comment))];
    world.put(&replies).await;
    assert_eq!(places(&world, &replies).await, "?");
}

pub async fn store_a02_a_held_reply_waits_only_for_the_parents_that_were_never_stored(world: World) {
    assign(&*world.store).await;
    let thread = note(ALICE, 10, "");
    let comment = answer(&thread);
    let tags = [["E", &id(&thread)], ["e", &id(&comment)]];
    let reply = held::mark(event(ALICE, 1111, 30, &tags, ""));
    world
        .put([&comment, &deletion(BOB, 20, &[&comment]), &reply])
        .await;
    assert_eq!(settle(&world).await, 1);

    world.put([&thread]).await;
    assert_eq!(settle(&world).await, 0);
    assert_eq!(places(&world, &[reply]).await, "-");
}

pub async fn store_a02_the_log_tells_where_each_event_was_last_removed_until_it_forgets(world: World) {
    // Its move into the room removes it while it has no audience yet, which does not make it public.
    let moved = event(ALICE, 11, 1, &[["h", "x"]], "");
    world.put([&moved]).await;
    assign(&*world.store).await;
    let audiences = world.store.audiences().expect("audiences");

    // Each event is stored and removed once for each of its audiences.
    let mut ids = vec![moved.id()];
    let histories: [&[Option<&str>]; 5] = [
        &[None],
        &[Some("x")],
        &[Some("x"), Some("y")],
        &[None, Some(held::HELD)],
        &[Some(held::HELD), None],
    ];
    for (time, history) in (10..).zip(histories) {
        let reply = answer(&note(ALICE, time, ""));
        ids.push(reply.id());
        for room in history {
            let stored = room.map(|room| Arc::new(reply.with_audience(room, None, false)));
            world.put([stored.as_ref().unwrap_or(&reply)]).await;
            let filter = format!(r#"{{"ids":["{}"]}}"#, id(&reply));
            assert_eq!(world.delete(&[&filter]).await, 1);
        }
    }

    let rooms = audiences.of_removed(ids.clone()).await.expect("rooms");
    let expected = [(ids[2], "x".to_owned()), (ids[3], "y".to_owned())];
    assert_eq!(BTreeSet::from_iter(rooms), expected.into());
    let public = audiences.removed_in_public(ids.clone()).await.expect("ids");
    assert_eq!(BTreeSet::from_iter(public), [ids[1], ids[5]].into());

    // One batch asks about all of them.
    let reply_to = |parent: &EventId| held::mark(event(ALICE, 7, 50, &[["e", &parent.to_string()]], ""));
    let replies: Vec<_> = ids.iter().map(reply_to).collect();
    world.store.insert_batch(replies.clone()).await;
    assert_eq!(places(&world, &replies).await, "x-xy?-");

    world.clock.set(NOW + 31 * 86_400);
    world.store.delete_expired().await.expect("a sweep");
    assert_eq!(audiences.of_removed(ids.clone()).await.expect("rooms"), []);
    assert_eq!(audiences.removed_in_public(ids).await.expect("ids"), []);
}
