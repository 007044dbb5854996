//! Downloads with a key from a relay that is closed to strangers (RELAY-196, 198, 222, 223).

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use esker_events_api::audience::{PendingMoves, held};
use esker_events_sync::{Connection, Direction, HoldCriteria, Phase, Status, Synchronisation};
use esker_nostr::{Event, EventFields as _, Filter, Keys, testing::unsigned};
use esker_testing::{
    log::Log,
    relay::{Auth, Fault, Script, ScriptedRelay},
};
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use crate::holding::{are_unsealed, close, closed_store};
use crate::support::{MINUTE, Mirror, NOW, Pair, script};

const NO_ROOMS: Option<&str> = Some(r#"{"supported_nips":[1,28,30,42]}"#);

/// Signs an event. Each tag has its elements between spaces.
fn sign(kind: u16, tags: &[&str]) -> Event {
    let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.split(' ').collect()).collect();
    Keys::from_seed(2).sign(kind, NOW - 1, &tags, "")
}

fn parent_tag(parent: &Event) -> String {
    format!("e {}", parent.id())
}

/// A reaction to an event that no relay has.
fn orphan(tag: &str) -> Event {
    sign(7, &[&parent_tag(&sign(1, &[tag])), tag])
}

fn closed_source(mut script: Script) -> Pair {
    close(&mut script);
    let mut pair = Pair::new(script);
    pair.keys = Some(Keys::from_seed(2));
    pair
}

/// A download into a closed store without rooms. Without a document, the request for it fails.
fn download(pair: &Pair, document: Option<&'static str>) -> Synchronisation<'static> {
    let criteria = HoldCriteria {
        exposure: Some(closed_store(|_| true)),
        ..HoldCriteria::default()
    };
    pair.synchronisation(Direction::Down)
        .holding_replies(Arc::new(move || criteria.clone()))
        .fetching_document_with(Arc::new(move || {
            Box::pin(async move {
                document
                    .map(Vec::from)
                    .ok_or_else(|| io::Error::other("no answer"))
            })
        }))
}

/// Leads the connections after the download's own and the anonymous one to another relay.
fn download_with_checks_at(pair: &Pair, checked: &ScriptedRelay) -> Synchronisation<'static> {
    let relays = [pair.relay.clone(), pair.relay.clone(), checked.clone()];
    let connections = AtomicUsize::new(0);
    let url = pair.url;
    download(pair, NO_ROOMS).connecting_with(move || {
        let relay = &relays[connections.fetch_add(1, SeqCst).min(2)];
        Box::pin(Connection::open_on(url, relay.dial()))
    })
}

/// Fetches only reactions, so that their ancestors are in no batch.
async fn fetch_reactions(sync: &mut Synchronisation<'static>) -> Status {
    Box::pin(sync.run(vec![Filter::default().kinds([7])]))
        .await
        .unwrap();
    sync.finish().await.unwrap();
    sync.status().clone()
}

/// A sealed request does not count as stored.
async fn are_stored<const N: usize>(pair: &Pair, events: &[Event; N]) -> [bool; N] {
    are_unsealed(pair, events).await.try_into().unwrap()
}

/// Adds a new orphan to the source, and returns whether another run of the download stores it.
async fn stores_orphan(pair: &Pair, sync: &mut Synchronisation<'static>, name: &str) -> bool {
    let orphans = [orphan(&format!("t {name}"))];
    pair.add_there(&orphans);
    fetch_reactions(sync).await;
    are_stored(pair, &orphans).await == [true]
}

/// Downloads an orphan from a source without rooms that refuses the first check whose filter is selected.
/// Returns whether the orphan is stored.
async fn stores_orphan_despite_refusal(is_selected: fn(&Value) -> bool) -> bool {
    let run = async |checks: Script| {
        let pair = closed_source(Script::default());
        let checked = closed_source(checks).relay;
        let is_stored = stores_orphan(&pair, &mut download_with_checks_at(&pair, &checked), "first").await;
        (is_stored, checked)
    };

    let (is_stored, checked) = run(Script::default()).await;
    assert!(is_stored);
    let number = checked.number_of(|message| message[0] == "REQ" && is_selected(&message[2]));

    let mut refusing = Script::default();
    let refusal = Fault::Refuse("blocked: not this one".into());
    refusing.faults.insert(number.unwrap(), refusal);
    run(refusing).await.0
}

#[tokio::test(start_paused = true)]
async fn relay_196_a_source_has_no_rooms_only_if_its_document_and_its_events_say_so() {
    for (document, other_kind, stored) in [
        (NO_ROOMS, 38_999, 1),
        (NO_ROOMS, 39_000, 0),
        (Some(r#"{"supported_nips":[1,29]}"#), 1, 0),
        (Some(r#"{"supported_nips":["29"]}"#), 1, 0),
        (Some(r#"{"error":"try again"}"#), 1, 0),
        (Some("<html>"), 1, 0),
        (None, 1, 0),
    ] {
        let pair = closed_source(Script::default());
        pair.add_there(&[orphan("k 1"), sign(other_kind, &["d pond"])]);

        let status = fetch_reactions(&mut download(&pair, document)).await;
        assert_eq!(status.figures.stored, stored, "{document:?} {other_kind}");
        assert_eq!(status.declined_events(), 1 - stored);
    }
}

#[tokio::test(start_paused = true)]
async fn relay_196_a_check_that_is_refused_or_anonymous_exempts_nothing() {
    let closed = |edit: fn(&mut Script)| {
        let mut script = script(edit);
        script.auth = Auth::OnRefusal;
        script
    };
    for (checks, stored) in [
        (closed(|_| {}), 1),
        (Script::default(), 0),
        (closed(|script| script.members = vec!["nobody".into()]), 0),
        (closed(|script| script.demands_kinds = true), 0),
        (
            closed(|script| script.random_faults = Some((1, vec![Fault::Disconnect]))),
            0,
        ),
    ] {
        let pair = closed_source(Script::default());
        pair.add_there(&[orphan("k 1")]);

        let checked = ScriptedRelay::new(checks.clone());
        let status = fetch_reactions(&mut download_with_checks_at(&pair, &checked)).await;
        assert_eq!(status.figures.stored, stored, "{checks:?}");
    }
}

/// Adds threads to the source and the store. Returns the ordinary reactions, and the number of those that may be private.
async fn add_threads(pair: &Pair) -> (Vec<Event>, u64) {
    let mut ordinary = vec![sign(7, &[])];
    let mut private = vec![orphan("k 1")];

    for (reactions, tag) in [(&mut ordinary, "t open"), (&mut private, "h pond")] {
        let thread = sign(11, &[tag]);
        let comment = sign(1, &[&parent_tag(&thread)]);
        let name = &tag[2..];
        let article = sign(30_023, &[&format!("d {name}"), tag]);
        let local_message = sign(9, &[tag]);
        let remote_reply = sign(1, &[&parent_tag(&local_message)]);

        reactions.push(sign(7, &[&parent_tag(&reactions[0])]));
        reactions.push(sign(7, &[&parent_tag(&thread), "k 11"]));
        reactions.push(sign(7, &[&parent_tag(&comment)]));
        reactions.push(sign(7, &[&parent_tag(&remote_reply)]));
        reactions.push(sign(7, &[&format!("a 30023:{}:{name}", article.pubkey())]));
        pair.add_there(&[thread, comment, article, remote_reply]);
        pair.add_there(reactions);
        pair.add_here(&[local_message]).await;
    }
    (ordinary, private.len() as u64)
}

#[tokio::test(start_paused = true)]
async fn relay_196_an_orphan_is_private_only_if_it_names_a_kind_that_rooms_use() {
    let pair = closed_source(Script::default());
    pair.add_there(&["k 1", "k 8", "K 13", "k 9", "k 10", "K 11", "k 12"].map(orphan));

    let status = fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
    assert_eq!((status.figures.stored, status.declined_events()), (3, 4));
}

#[tokio::test(start_paused = true)]
async fn relay_196_copies_of_rooms_and_their_descendants_are_declined_whatever_the_limits() {
    for limits in [
        Script::default(),
        script(|script| script.cap = Some(1)),
        script(|script| script.most_values = Some(3)),
    ] {
        let pair = closed_source(limits.clone());
        let (ordinary, private) = add_threads(&pair).await;
        pair.add_there(&[sign(7, &["h pond"])]);

        let status = fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
        let stored = pair
            .store
            .contains(ordinary.iter().map(Event::id).collect())
            .await;
        assert_eq!(stored.unwrap(), vec![true; ordinary.len()], "{limits:?}");
        assert_eq!(status.declined_events(), private + 1, "{limits:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_196_a_store_with_rooms_holds_only_the_replies_that_may_be_private() {
    let pair = closed_source(Script::default());
    let audiences = pair.store.audiences().unwrap();
    audiences.assign(PendingMoves::default()).await.unwrap();
    let (ordinary, private) = add_threads(&pair).await;

    let rule = || HoldCriteria {
        by_source: true,
        ..HoldCriteria::default()
    };
    let status = fetch_reactions(&mut download(&pair, NO_ROOMS).holding_replies(Arc::new(rule))).await;
    assert_eq!(status.figures.stored, ordinary.len() as u64 + private);
    assert_eq!(held::count(&*pair.store, 100).await.unwrap(), private);
}

#[tokio::test(start_paused = true)]
async fn relay_196_a_thread_is_followed_for_1000_levels() {
    let mut thread = vec![sign(1, &[])];
    for parent in 0..1_000 {
        thread.push(sign(1, &[&parent_tag(&thread[parent])]));
    }

    for (ancestors, stored) in [(1_000, 1), (1_001, 0)] {
        let pair = closed_source(Script::default());
        pair.add_here(&thread).await;
        pair.add_there(&[sign(7, &[&parent_tag(&thread[ancestors - 1])])]);

        let status = fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
        assert_eq!(status.figures.stored, stored);
    }
}

#[tokio::test(start_paused = true)]
async fn relay_196_a_mirror_retries_after_a_failed_check_and_notices_the_first_room() {
    let pair = closed_source(Script::default());
    let checked = closed_source(Script::default()).relay;
    pair.add_there(&[orphan("t first")]);
    let mut mirror = Mirror::start(download_with_checks_at(&pair, &checked), Filter::default());
    mirror.reaches(Status::is_up_to_date).await;

    checked.set_down(true);
    pair.add_there(&[orphan("t second")]);
    let status = mirror.reaches(|status| !status.doubts.is_empty()).await;
    assert_eq!(status.figures.stored, 1);
    checked.set_down(false);
    mirror.reaches(|status| status.figures.stored == 2).await;

    checked.add(sign(39_000, &["d pond"]).json());
    pair.add_there(&[orphan("t third")]);
    mirror
        .reaches(|status| status.declined.contains_key("private"))
        .await;
    assert_eq!(pair.here().await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn relay_196_the_document_and_a_failed_check_count_for_a_minute() {
    for first_document in [NO_ROOMS, Some(r#"{"supported_nips":[29]}"#), None] {
        let (log, _collecting) = Log::of_thread();
        let pair = closed_source(Script::default());
        let fetches = Arc::new(Mutex::new(Vec::new()));
        let times = Arc::clone(&fetches);
        let mut sync = download(&pair, None).fetching_document_with(Arc::new(move || {
            let mut times = times.lock().unwrap();
            let document = if times.is_empty() {
                first_document
            } else {
                NO_ROOMS
            };
            times.push(Instant::now());
            let answer = document
                .map(Vec::from)
                .ok_or_else(|| io::Error::other("no answer"));
            Box::pin(async move { answer })
        }));
        let fetch_count = || fetches.lock().unwrap().len();

        // A batch that loses no event needs no check.
        pair.add_there(&[sign(7, &[])]);
        fetch_reactions(&mut sync).await;
        assert_eq!(fetch_count(), 0);

        let has_no_rooms = first_document == NO_ROOMS;
        assert_eq!(stores_orphan(&pair, &mut sync, "first").await, has_no_rooms);
        let has_warned = log
            .text()
            .contains("cannot check whether the other relay has rooms");
        assert_eq!(has_warned, first_document.is_none());

        let fetched_at = fetches.lock().unwrap()[0];
        sleep_until(fetched_at + Duration::from_secs(58)).await;
        assert_eq!(stores_orphan(&pair, &mut sync, "second").await, has_no_rooms);
        assert_eq!(fetch_count(), 1, "{first_document:?}");

        sleep_until(fetched_at + MINUTE).await;
        assert!(stores_orphan(&pair, &mut sync, "third").await);
        assert_eq!(fetch_count(), 2, "{first_document:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_196_one_missing_target_is_enough_for_an_answer_or_a_deletion_request() {
    let note = sign(1, &[]);
    let present = parent_tag(&note);
    let missing_address = format!("a 30023:{}:missing", note.pubkey());

    for kind in [7, 5] {
        let pair = closed_source(Script::default());
        let events = [
            sign(kind, &[&present, "k 11"]),
            sign(kind, &[&present, &missing_address, "k 1"]),
            sign(kind, &[&present, &missing_address, "k 11"]),
            // The targets are looked up in the order of their ids.
            sign(kind, &[&present, &format!("e {}", "00".repeat(32)), "k 11"]),
            sign(kind, &[&present, &format!("e {}", "ff".repeat(32)), "k 11"]),
        ];
        pair.add_there(std::slice::from_ref(&note));
        pair.add_there(&events);

        let mut sync = download(&pair, NO_ROOMS);
        let filter = Filter::default().kinds([kind]);
        Box::pin(sync.run(vec![filter])).await.unwrap();
        sync.finish().await.unwrap();
        let expected = [true, true, false, false, false];
        assert_eq!(are_stored(&pair, &events).await, expected, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_196_an_answer_to_a_held_reply_is_not_ordinary() {
    let pair = closed_source(Script::default());
    let replies = ["t held", "t public"].map(|tag| sign(1, &[&parent_tag(&sign(1, &[tag]))]));
    let marked = held::mark(Arc::new(replies[0].clone()));
    pair.add_here(&[Event::clone(&marked), replies[1].clone()]).await;
    let reactions = replies.map(|reply| sign(7, &[&parent_tag(&reply)]));
    pair.add_there(&reactions);

    fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
    assert_eq!(are_stored(&pair, &reactions).await, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn relay_196_an_address_is_private_if_its_version_on_either_side_is() {
    for (tag_here, tag_there, is_stored) in [
        ("t open", "t newer", true),
        ("t open", "h pond", false),
        ("h pond", "t open", false),
    ] {
        for (kind, name) in [(30_023, "news"), (10_001, "")] {
            let pair = closed_source(Script::default());
            let version = |tag| match name {
                "" => sign(kind, &[tag]),
                _ => sign(kind, &[&format!("d {name}"), tag]),
            };
            let address = format!("a {kind}:{}:{name}", Keys::from_seed(2).public());
            let reactions = [sign(7, &[&address])];
            pair.add_here(&[version(tag_here)]).await;
            pair.add_there(&[version(tag_there)]);
            pair.add_there(&reactions);

            fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
            let stored = are_stored(&pair, &reactions).await;
            assert_eq!(stored, [is_stored], "{kind} {tag_here} {tag_there}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn relay_196_an_ancestor_that_the_source_refuses_to_look_up_may_be_private() {
    let is_parent = |filter: &Value| filter["ids"][0] == sign(1, &["t first"]).id().to_string();
    assert!(!stores_orphan_despite_refusal(is_parent).await);
}

#[tokio::test(start_paused = true)]
async fn relay_196_a_batch_follows_50000_references() {
    // The reaction's own reference to the note is one of them.
    for (grandparents, stored) in [(49_999, 1), (50_000, 0)] {
        let pair = closed_source(Script::default());
        let tags: Vec<_> = (0..grandparents)
            .map(|number: u32| vec!["e".to_owned(), format!("{number:064x}")])
            .collect();
        let note = Keys::from_seed(2).sign(1, NOW - 1, &tags, "");
        pair.add_there(&[sign(7, &[&parent_tag(&note)])]);
        pair.add_here(&[note]).await;

        let status = fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
        assert_eq!(status.figures.stored, stored, "{grandparents}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_198_a_status_counts_withheld_events_and_names_the_remedy() {
    for (kind, reason) in [(9, "private"), (20_001, "ephemeral")] {
        let pair = closed_source(Script::default());
        let mut mirror = Mirror::start(download(&pair, NO_ROOMS), Filter::default());
        mirror.reaches(Status::is_up_to_date).await;

        pair.add_there(&[sign(kind, &["t ordinary"])]);
        let status = mirror.reaches(|status| status.figures.received == 1).await;
        assert_eq!(status.to_string(), "up to date; 1 received, 0 delivered");

        pair.add_there(&[sign(kind, &["h pond"]), sign(kind, &["h well"])]);
        let status = mirror.reaches(|status| status.figures.received == 3).await;
        let line = status.to_string();
        assert!(
            !status.is_up_to_date() && line.starts_with("incomplete; "),
            "{line}"
        );
        assert!(line.contains(&format!("2 declined here ({reason}: ")), "{line}");
        assert!(line.contains("`include_private = true`"), "{line}");

        // A new connection does not bring the declined events.
        pair.relay.set_down(true);
        mirror
            .reaches(|status| matches!(status.phase, Phase::Interrupted(_)))
            .await;
        pair.relay.set_down(false);
        let status = mirror.reaches(|status| status.phase == Phase::CaughtUp).await;
        assert!(status.to_string().starts_with("incomplete; "), "{status}");
    }
}

/// The comment may have been copied before its room became private, so its removal in public does not clear a hidden answer.
#[tokio::test(start_paused = true)]
async fn relay_194_a_hidden_answer_to_a_deleted_comment_is_published_only_from_a_source_without_rooms() {
    for (document, stored) in [(NO_ROOMS, 1), (Some(r#"{"supported_nips":[29]}"#), 0)] {
        let pair = closed_source(Script::default());
        let audiences = pair.store.audiences().unwrap();
        audiences.assign(PendingMoves::default()).await.unwrap();
        let comment = sign(1111, &[&parent_tag(&sign(11, &[]))]);
        let names_comment = parent_tag(&comment);
        pair.add_here(&[comment, sign(5, &[&names_comment])]).await;
        pair.add_there(&[sign(7, &[&names_comment, "K 11"])]);

        let rule = || HoldCriteria {
            by_source: true,
            exposure: Some(closed_store(|_| true)),
            ..HoldCriteria::default()
        };
        let status = fetch_reactions(&mut download(&pair, document).holding_replies(Arc::new(rule))).await;
        assert_eq!(status.figures.stored, stored, "{document:?}");
        assert_eq!(held::count(&*pair.store, 100).await.unwrap(), 0);
    }
}

/// Events without tags, one in each second before the events of [`sign`].
fn history(kind: u16, count: i64) -> Vec<Event> {
    let event = |age| {
        unsigned(
            Keys::from_seed(3).public(),
            kind,
            NOW - 2 - age,
            &[] as &[Vec<&str>],
            "",
        )
    };
    (0..count).map(event).collect()
}

/// An event with an `h` tag that is older than all others.
fn old_room_event(kind: u16) -> Event {
    Keys::from_seed(3).sign(kind, NOW - 100_000, &[vec!["h", "pond"]], "")
}

#[tokio::test(start_paused = true)]
async fn relay_222_any_event_of_a_room_makes_orphans_private_but_marmots_do_not() {
    for limits in [
        Script::default(),
        script(|script| script.cap = Some(2)),
        script(|script| script.most_limit = Some(100)),
    ] {
        for (kind, stored) in [(9, 0), (9000, 0), (1, 0), (30_023, 0), (445, 1), (62, 1)] {
            let pair = closed_source(limits.clone());
            pair.add_there(&[history(9, 5), history(1, 5)].concat());
            pair.add_there(&[orphan("k 1"), old_room_event(kind)]);

            let status = fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
            assert_eq!(status.figures.stored, stored, "{kind} {limits:?}");
            assert_eq!(status.declined_events(), 1 - stored, "{kind} {limits:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn relay_222_the_search_is_bounded_but_covers_the_kinds_of_rooms_and_all_that_the_sync_receives() {
    // Each of the 100 requests for all kinds gets at most one new event.
    for (kind, newer_notes, stored) in [(1, 40, 0), (1, 100, 1), (9, 100, 0), (7, 100, 0)] {
        let pair = closed_source(script(|script| script.cap = Some(1)));
        pair.add_there(&history(1, newer_notes));
        pair.add_there(&[old_room_event(kind)]);
        let mut sync = download(&pair, NO_ROOMS);
        fetch_reactions(&mut sync).await;

        pair.add_there(&[orphan("k 1")]);
        let status = fetch_reactions(&mut sync).await;
        assert_eq!(status.figures.stored, stored, "{kind} {newer_notes}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_222_a_source_that_refuses_to_list_the_kinds_of_rooms_may_have_them() {
    let pair = closed_source(script(|script| script.most_values = Some(3)));
    let note = sign(1, &[]);
    pair.add_there(&[orphan("k 1"), sign(7, &[&parent_tag(&note)]), note]);

    let status = fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
    assert_eq!((status.figures.stored, status.declined_events()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn relay_222_a_mirror_notices_a_copy_that_arrives_outside_its_filter() {
    for (kind, pause, stored) in [(9, Duration::ZERO, 1), (1, 59 * MINUTE, 2), (1, 60 * MINUTE, 1)] {
        let pair = closed_source(Script::default());
        pair.add_there(&[orphan("t first")]);
        let mut mirror = Mirror::start(download(&pair, NO_ROOMS), Filter::default().kinds([7]));
        mirror
            .reaches(|status| status.is_up_to_date() && status.figures.stored == 1)
            .await;

        pair.add_there(&[old_room_event(kind)]);
        tokio::time::sleep(pause).await;
        pair.add_there(&[orphan("t second")]);
        let status = mirror.reaches(|status| status.figures.received == 2).await;
        assert_eq!(status.figures.stored, stored, "{kind} {pause:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_222_a_list_of_a_room_counts_without_an_h_tag() {
    for (kind, is_stored) in [(39_001, false), (39_005, false), (39_009, false), (39_010, true)] {
        let pair = closed_source(Script::default());
        pair.add_there(&[sign(kind, &["d pond"])]);

        let mut sync = download(&pair, NO_ROOMS);
        assert_eq!(
            stores_orphan(&pair, &mut sync, "first").await,
            is_stored,
            "{kind}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relay_222_each_batch_reads_the_newest_100_events_of_the_kinds_of_rooms() {
    let found = [9, 10, 11, 12, 9000, 9001, 9002, 9005, 9007].map(|kind| (kind, 0, false));
    let missed = [8, 13, 9003, 9004, 9006, 9008].map(|kind| (kind, 0, true));
    let deep = [(9, 99, false), (9, 100, true)];

    for (kind, newer_messages, is_stored) in [&found[..], &missed, &deep].concat() {
        let pair = closed_source(Script::default());
        let mut sync = download(&pair, NO_ROOMS);
        assert!(stores_orphan(&pair, &mut sync, "first").await);

        pair.add_there(&history(9, newer_messages));
        pair.add_there(&[old_room_event(kind)]);
        let stored = stores_orphan(&pair, &mut sync, "second").await;
        assert_eq!(stored, is_stored, "{kind} {newer_messages}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_222_a_full_search_ends_after_10000_events_or_100_requests() {
    // Each page of 500 repeats the oldest event of the page before, so 10,000 events take 21 requests.
    for (cap, messages, requests) in [(None, 10_500, 21), (Some(2), 200, 100)] {
        let pair = closed_source(Script::default());
        let checked = closed_source(script(|script| script.cap = cap)).relay;
        for message in history(9, messages) {
            checked.add(message.json());
        }
        assert!(stores_orphan(&pair, &mut download_with_checks_at(&pair, &checked), "first").await);

        let mut pages = checked.heard("REQ");
        pages.retain(|request| request[2]["limit"] == 500);
        let by_kinds = pages.iter().filter(|page| page[2]["kinds"].is_array()).count();
        assert_eq!([by_kinds, pages.len() - by_kinds], [requests; 2], "{cap:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_222_a_source_may_refuse_to_list_all_kinds_but_not_those_of_rooms() {
    let is_for_all_kinds = |filter: &Value| filter["limit"] == 500 && filter["kinds"].is_null();
    assert!(stores_orphan_despite_refusal(is_for_all_kinds).await);
    assert!(!stores_orphan_despite_refusal(|filter| filter["kinds"][0] == 9).await);
}

/// The deleted comment may have been copied before its room became private.
#[tokio::test(start_paused = true)]
async fn relay_222_beside_a_rooms_events_a_removal_in_public_clears_no_answer() {
    for (kind, is_stored) in [(9, false), (445, true)] {
        let pair = closed_source(Script::default());
        let audiences = pair.store.audiences().unwrap();
        audiences.assign(PendingMoves::default()).await.unwrap();
        let comment = sign(1111, &[&parent_tag(&sign(11, &[]))]);
        let names_comment = parent_tag(&comment);
        pair.add_here(&[comment, sign(5, &[&names_comment])]).await;
        let reactions = [sign(7, &[&names_comment, "K 11"])];
        pair.add_there(&reactions);
        pair.add_there(&[old_room_event(kind)]);

        fetch_reactions(&mut download(&pair, NO_ROOMS)).await;
        assert_eq!(are_stored(&pair, &reactions).await, [is_stored], "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_223_a_closed_store_seals_a_deletion_request_unless_it_fits_one_room_or_none() {
    let pair = closed_source(Script::default());
    let in_room = |room, name| sign(9, &[&format!("h {room}"), name]).with_audience(room, None, false);
    let targets = [
        in_room("pond", "t first"),
        in_room("pond", "t second"),
        in_room("pond", "t third"),
        in_room("well", "t fourth"),
        sign(1, &[]),
    ];
    pair.add_here(&targets).await;

    let [first, second, third, in_other_room, public] = targets.each_ref().map(parent_tag);
    let missing = parent_tag(&sign(9, &["h pond"]));
    let requests = [
        sign(5, &[&first, &second]),
        sign(5, &[&third, &in_other_room]),
        sign(5, &[&public]),
        sign(5, &[&missing]),
        sign(5, &[&missing, "h pond"]),
    ];
    pair.add_there(&requests);

    let rule = || HoldCriteria {
        exposure: Some(closed_store(|_| false)),
        ..HoldCriteria::default()
    };
    let mut sync = download(&pair, Some(r#"{"supported_nips":[29]}"#)).holding_replies(Arc::new(rule));
    Box::pin(sync.run(vec![Filter::default()])).await.unwrap();
    sync.finish().await.unwrap();

    assert_eq!(
        are_stored(&pair, &requests).await,
        [true, false, true, false, true]
    );
    assert_eq!(are_stored(&pair, &targets).await, [false; 5]);
}
