//! A store behind a guard (STORE-F18).

use std::sync::Arc;

use esker_events_api::{BoxFuture, Change, Error, EventStore, Guard, Guarded, LogPage, Options, PageLimits};
use esker_events_memory::MemoryStore;
use esker_nostr::{Canonical, EventFields};

use crate::{
    World,
    events::{ALICE, BOB, note, pubkey, untagged},
    world::{Log, Seen, parse},
};

struct WithoutBob;

impl Guard for WithoutBob {
    fn catch_up(&self, _: i64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn sees(&self, event: Canonical<'_>) -> bool {
        event.pubkey() != pubkey(BOB)
    }
}

pub(crate) fn hide_bob(world: &mut World) {
    world.store = Arc::new(Guarded::new(world.store.clone(), Arc::new(WithoutBob)));
}

pub async fn store_f18_hidden_events_count_against_no_limit(mut world: World) {
    // Bob has the newest notes, and two of each three older events. Several events share a second.
    let event = |number: i64| {
        let is_note = number % 2 == 0;
        let author = if number % 3 > 0 || is_note && number > 40 {
            BOB
        } else {
            ALICE
        };
        untagged(
            author,
            if is_note { 1 } else { 7 },
            number / 4,
            &number.to_string(),
        )
    };
    let events: Vec<_> = (0..90).map(event).collect();
    world.put(&events).await;
    hide_bob(&mut world);
    let shown = MemoryStore::open(Options::default());
    let of_alice = events.iter().filter(|event| event.pubkey() == pubkey(ALICE));
    shown.insert_batch(of_alice.cloned().collect()).await;

    for filters in [
        &["{}"][..],
        &[r#"{"limit":5}"#],
        &[r#"{"kinds":[1],"limit":1}"#],
        &[r#"{"kinds":[1],"limit":3}"#, r#"{"kinds":[7],"limit":12}"#],
        &[r#"{"kinds":[1],"limit":2}"#, r#"{"limit":4}"#, r#"{"limit":0}"#],
    ] {
        let found = shown.query(parse(filters)).await.expect("a result");
        let expected = found
            .iter()
            .filter_map(|json| events.iter().find(|event| event.json() == json));
        world.finds(filters, expected).await;
    }
}

pub async fn store_f18_the_log_and_observers_leave_out_hidden_events(mut world: World) {
    hide_bob(&mut world);
    let observed = Log::of(&world.store);
    let events = [
        note(BOB, 1, "hidden"),
        note(BOB, 2, "hidden"),
        note(ALICE, 3, "shown"),
    ];
    world.put(&events).await;
    assert_eq!(
        observed.wait_for(events[2].id()),
        [Seen::Accepted(events[2].id(), Some(3))]
    );

    let offsets = |changes: Vec<Change>| changes.iter().filter_map(Change::offset).collect::<Vec<_>>();
    let log = world.store.log();
    let Ok(LogPage::Changes { changes, .. }) = log.changes(None, PageLimits::default()).await else {
        panic!("the log cannot be read");
    };
    assert_eq!(offsets(changes), [3]);
    assert_eq!(
        offsets(log.accepted_at(vec![1, 2, 3], 1).await.expect("events")),
        [3]
    );
}
