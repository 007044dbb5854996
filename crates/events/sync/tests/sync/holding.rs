//! Replies that the other relay does not serve anonymously (RELAY-155, 194).

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use esker_events_api::audience::{self, PendingMoves, Reach, held, sealed};
use esker_events_sync::{Connection, Direction, Exposure, HoldCriteria, Status};
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::relay::{Auth, Fault, Rate, Script, ScriptedRelay};

use crate::support::{NOW, Pair, notes, script};

/// Twenty replies to notes that no relay has.
fn replies() -> Vec<Event> {
    let reply = |note: &Event| {
        let parent = note.id().to_string();
        Keys::from_seed(2).sign(1, NOW - 1, &[vec!["e", &parent]], "")
    };
    notes(0..20).iter().map(reply).collect()
}

/// Downloads the replies and a note with a key. Each connection after the first leads to `anonymous`. Returns the status, and the
/// number of held replies.
async fn download(auth: Auth, anonymous: ScriptedRelay) -> (Status, u64) {
    let mut pair = Pair::new(script(|script| script.auth = auth));
    pair.keys = Some(Keys::from_seed(2));
    pair.add_there(&replies());
    pair.add_there(&notes(20..21));
    let criteria = HoldCriteria {
        by_kind: true,
        by_source: true,
        ..HoldCriteria::default()
    };
    Box::pin(download_with(&pair, anonymous, criteria)).await
}

/// Makes a relay serve only the key of the downloads.
pub(crate) fn close(script: &mut Script) {
    script.auth = Auth::OnRefusal;
    script.members = vec![Keys::from_seed(2).public().to_string()];
}

/// A store that only members read, and in which no room protects the events that pass a test.
pub(crate) fn closed_store(is_exposed: impl Fn(&Event) -> bool + Send + Sync + 'static) -> Exposure {
    Exposure {
        beyond_room: Arc::new(is_exposed),
        to_strangers: Arc::new(|_| false),
    }
}

async fn download_with(pair: &Pair, anonymous: ScriptedRelay, criteria: HoldCriteria) -> (Status, u64) {
    let relays = [pair.relay.clone(), anonymous];
    let connections = AtomicUsize::new(0);
    let url = pair.url;
    let mut sync = pair
        .synchronisation(Direction::Down)
        .connecting_with(move || {
            let relay = &relays[connections.fetch_add(1, SeqCst).min(1)];
            Box::pin(Connection::open_on(url, relay.dial()))
        })
        .holding_replies(Arc::new(move || criteria.clone()));
    Box::pin(sync.run(vec![Filter::default()])).await.unwrap();
    sync.finish().await.unwrap();
    let count = held::count(&*pair.store, 100).await.unwrap();
    (sync.status().clone(), count)
}

#[tokio::test(start_paused = true)]
async fn relay_155_the_limits_of_the_other_relay_hold_no_public_reply() {
    for (limits, expected) in [
        (Script::default(), 5),
        (script(|script| script.cap = Some(4)), 5),
        (script(|script| script.most_values = Some(6)), 5),
        (script(|script| script.demands_kinds = true), 5),
        (
            script(|script| script.request_rate = Some(Rate::per_minute(1))),
            5,
        ),
        (script(|script| script.auth = Auth::OnRefusal), 5),
        (script(close), 20),
    ] {
        let anonymous = ScriptedRelay::new(limits.clone());
        for reply in &replies()[5..] {
            anonymous.add(reply.json());
        }
        let (status, count) = Box::pin(download(Auth::OnRefusal, anonymous.clone())).await;
        assert_eq!((status.figures.stored, count), (21, expected), "{limits:?}");
        assert!(status.is_up_to_date(), "{status}");
        let own_key = Keys::from_seed(2).public().to_string();
        assert!(
            anonymous
                .heard("AUTH")
                .iter()
                .all(|message| message[1]["pubkey"] != own_key)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relay_155_replies_that_cannot_be_checked_are_left_for_later_and_reported() {
    let anonymous = ScriptedRelay::new(Script::default());
    anonymous.set_down(true);
    let (status, count) = Box::pin(download(Auth::OnRefusal, anonymous.clone())).await;
    assert_eq!(
        (status.figures.stored, status.declined_events(), count),
        (1, 20, 0)
    );
    assert!(!status.is_up_to_date());

    // A relay that has never asked for the key needs no check.
    let (status, count) = Box::pin(download(Auth::Never, anonymous)).await;
    assert_eq!((status.figures.stored, count), (21, 0));
}

fn tagged(kind: u16, tags: &[Vec<&str>]) -> Event {
    Keys::from_seed(2).sign(kind, NOW - 1, tags, "")
}

fn reply_to(parent: &Event) -> Event {
    tagged(1111, &[vec!["e", &parent.id().to_string()]])
}

/// Downloads events with a key, into a store whose events anybody can read. Returns the numbers of stored and declined events.
async fn copy(here: &[Event], there: &[Event], anonymous: ScriptedRelay, has_rooms: bool) -> (u64, u64) {
    let mut pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
    pair.keys = Some(Keys::from_seed(2));
    if has_rooms {
        let audiences = pair.store.audiences().unwrap();
        audiences.assign(PendingMoves::default()).await.unwrap();
    }
    pair.add_here(here).await;
    pair.add_there(there);
    let criteria = HoldCriteria {
        by_source: has_rooms,
        exposure: Some(closed_store(|_| true)),
        ..HoldCriteria::default()
    };
    let (status, held_replies) = Box::pin(download_with(&pair, anonymous, criteria)).await;
    assert_eq!(held_replies, 0);
    (status.figures.stored, status.declined_events())
}

fn closed_relay() -> ScriptedRelay {
    ScriptedRelay::new(script(|script| script.auth = Auth::OnRefusal))
}

#[tokio::test(start_paused = true)]
async fn relay_194_a_hidden_reply_to_a_stored_reply_or_address_is_declined() {
    let author = Keys::from_seed(2).public();
    let message = tagged(9, &[vec!["h", "pond"]]);
    let here = [
        reply_to(&message),
        reply_to(&tagged(9, &[vec!["h", "never copied"]])),
        message,
        tagged(30_023, &[vec!["d", "inside"], vec!["h", "pond"]]),
        tagged(30_023, &[vec!["d", "outside"]]),
    ];
    let there = [
        reply_to(&here[0]),
        reply_to(&here[1]),
        tagged(1111, &[vec!["a", &format!("30023:{author}:inside")]]),
        tagged(1111, &[vec!["a", &format!("30023:{author}:outside")]]),
    ];
    for has_rooms in [false, true] {
        let anonymous = ScriptedRelay::new(Script::default());
        assert_eq!(copy(&here, &there, anonymous.clone(), has_rooms).await, (0, 4));
        for reply in &there {
            anonymous.add(reply.json());
        }
        assert_eq!(copy(&here, &there, anonymous, has_rooms).await, (4, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn relay_194_a_complete_thread_outside_rooms_is_copied_from_a_closed_relay() {
    let article = tagged(30_023, &[vec!["d", "news"]]);
    let address = format!("30023:{}:news", article.pubkey());
    let comment = tagged(1111, &[vec!["a", &address], vec!["e", &article.id().to_string()]]);
    let answer = reply_to(&comment);
    let thread = [article, comment, answer];
    for stored in 0..thread.len() {
        let (here, there) = thread.split_at(stored);
        assert_eq!(
            copy(here, there, closed_relay(), false).await,
            (there.len() as u64, 0)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relay_194_a_thread_is_followed_for_64_levels() {
    let mut thread = notes(0..1);
    for parent in 0..65 {
        thread.push(reply_to(&thread[parent]));
    }
    for (depth, expected) in [(64, (1, 0)), (65, (0, 1))] {
        let (here, there) = thread[..=depth].split_at(depth);
        assert_eq!(copy(here, there, closed_relay(), false).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn relay_194_a_refusal_of_one_kind_declines_no_public_event_of_another() {
    let there = [9, 11].map(|kind| tagged(kind, &[vec!["h", "pond"]]));
    // The first request names both kinds.
    let refusal = Fault::Refuse("auth-required: kind 9 is for members".to_owned());
    let anonymous = ScriptedRelay::new(script(|script| script.faults = [(1, refusal)].into()));
    anonymous.add(there[1].json());
    assert_eq!(copy(&[], &there, anonymous, false).await, (1, 1));
}

#[tokio::test(start_paused = true)]
async fn relay_280_a_deletion_request_takes_effect_and_is_sealed_unless_it_is_public() {
    let room = vec!["h", "pond"];
    let here = [
        tagged(9, &[vec!["h", "pond"]]),
        tagged(11, &[vec!["h", "pond"]]),
        tagged(30_023, &[vec!["d", "old"], room.clone()]),
        Keys::from_seed(2).sign(30_023, NOW, &[vec!["d", "newer"], room.clone()], ""),
        Keys::from_seed(3).sign(9, NOW - 1, &[vec!["h", "pond"]], ""),
    ];
    let author = here[0].pubkey();
    let requests = [
        tagged(5, &[vec!["e", &here[0].id().to_string()]]),
        tagged(5, &[vec!["e", &here[1].id().to_string()], room]),
        tagged(5, &[vec!["a", &format!("30023:{author}:old")]]),
        tagged(5, &[vec!["a", &format!("30023:{author}:newer")]]),
        tagged(5, &[vec!["e", &here[4].id().to_string()]]),
    ];
    for public in [0, requests.len()] {
        let mut pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
        pair.keys = Some(Keys::from_seed(2));
        pair.add_here(&here).await;
        pair.add_there(&requests);
        let anonymous = ScriptedRelay::new(Script::default());
        for request in &requests[..public] {
            anonymous.add(request.json());
        }
        let criteria = HoldCriteria {
            exposure: Some(closed_store(|_| true)),
            ..HoldCriteria::default()
        };
        let (status, _) = Box::pin(download_with(&pair, anonymous, criteria)).await;
        assert_eq!(
            (status.figures.stored, status.declined_events()),
            (requests.len() as u64, 0)
        );
        assert_eq!(are_sealed(&pair, &requests).await, [public == 0; 5]);
        let remaining = pair.store.contains(here.iter().map(Event::id).collect()).await;
        assert_eq!(remaining.unwrap(), [false, false, false, true, true]);
    }
}

/// Whether each event is stored and sealed.
async fn are_sealed(pair: &Pair, events: &[Event]) -> Vec<bool> {
    let audiences = pair.store.audiences().unwrap();
    let (stored, _) = audience::read(audiences, vec![Filter::default()], &Reach::ALL)
        .await
        .unwrap();
    let find = |event: &Event| stored.iter().find(|own| own.id() == event.id());
    events
        .iter()
        .map(|event| find(event).is_some_and(sealed::is_sealed))
        .collect()
}

/// Downloads events that the other relay hides from strangers, and returns which are stored without a seal. Here, only `lake` is a public room.
async fn stored_of_hidden(here: &[Event], there: &[Event]) -> Vec<bool> {
    let mut pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
    pair.keys = Some(Keys::from_seed(2));
    pair.add_here(here).await;
    pair.add_there(there);
    let is_exposed = |event: &Event| event.room().is_none_or(|room| room == "lake");
    let criteria = HoldCriteria {
        exposure: Some(closed_store(is_exposed)),
        ..HoldCriteria::default()
    };
    Box::pin(download_with(
        &pair,
        ScriptedRelay::new(Script::default()),
        criteria,
    ))
    .await;
    are_unsealed(&pair, there).await
}

/// Whether each event is stored, and not sealed.
pub(crate) async fn are_unsealed(pair: &Pair, events: &[Event]) -> Vec<bool> {
    let stored = pair.store.contains(events.iter().map(Event::id).collect()).await;
    let both = stored.unwrap().into_iter().zip(are_sealed(pair, events).await);
    both.map(|(is_stored, is_sealed)| is_stored && !is_sealed)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn relay_194_a_hidden_deletion_request_is_sealed_unless_it_is_within_one_private_room() {
    for (rooms, is_stored) in [
        (["pond", "pond"], true),
        (["pond", "well"], false),
        (["lake", "lake"], false),
    ] {
        let targets = [(9, rooms[0]), (11, rooms[1])]
            .map(|(kind, room)| tagged(kind, &[vec!["h", room]]).with_audience(room, None, false));
        let ids = targets.each_ref().map(|target| target.id().to_string());
        let request = tagged(5, &[vec!["e", &ids[0]], vec!["e", &ids[1]]]);
        assert_eq!(
            stored_of_hidden(&targets, &[request]).await,
            [is_stored],
            "{rooms:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relay_194_a_hidden_deletion_request_applies_to_its_own_batch() {
    let target = tagged(1, &[]);
    let request = tagged(5, &[vec!["e", &target.id().to_string()], vec!["h", "pond"]]);
    let there = [request, target, tagged(1, &[vec!["t", "kept"]])];
    assert_eq!(stored_of_hidden(&[], &there).await, [false, false, true]);
}
