//! One-shot syncs that get events from relays with limits and faults.

use std::time::Duration;

use esker_events_sync::{
    Direction::{Both, Down},
    Error,
};
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::{
    relay::{Auth, Fault, Oversize, Rate, Reconciliation, Script},
    thorough::scaled,
};
use tokio::time::{Instant, timeout};

use crate::support::{MINUTE, NOW, Pair, event, notes, script};

/// The number of notes at the relay: more than any cap or limit in these tests.
fn many() -> u16 {
    scaled(350, 1_000)
}

/// Checks that a run gets all notes, of which the store has some, with and without NIP-77.
async fn gets_all(edit: impl Fn(&mut Script)) {
    gets_all_of(many(), edit).await;
}

async fn gets_all_of(count: u16, edit: impl Fn(&mut Script)) {
    let notes = notes(0..count.into());
    for reconciliation in [Reconciliation::Supported, Reconciliation::Unknown] {
        let pair = Pair::new(script(|script| {
            script.reconciliation = reconciliation.clone();
            edit(script);
        }));
        pair.add_there(&notes);
        pair.add_here(&notes[30..80]).await;
        let status = pair.sync(Down).await;
        assert_eq!(
            pair.counts().await,
            (notes.len(), notes.len()),
            "{reconciliation:?}: {status}"
        );
        assert!(status.is_up_to_date(), "{reconciliation:?}: {status}");
        assert_eq!(
            [status.figures.received, status.figures.stored],
            [u64::from(count) - 50; 2]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_cap_on_every_query_hides_nothing() {
    gets_all_of(100, |script| (script.cap, script.caps_sets) = (Some(2), true)).await;
    for cap in [100, usize::from(many()) - 1] {
        gets_all(|script| (script.cap, script.caps_sets) = (Some(cap), true)).await;
    }
    gets_all(|script| script.cap = Some(100)).await;
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_relay_may_choose_the_oldest_events_or_leave_out_the_edges_of_a_range() {
    let pages =
        |script: &mut Script| (script.reconciliation, script.cap) = (Reconciliation::Unknown, Some(100));
    gets_all(|script| {
        pages(script);
        script.oldest_first = true;
    })
    .await;
    gets_all(|script| {
        pages(script);
        script.excludes_edges = true;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_request_that_fails_once_is_made_again() {
    let refuse = |reason: &str| Fault::Refuse(reason.into());
    let faults = [
        refuse("rate-limited: slow down"),
        refuse("error: database is locked"),
        Fault::Disconnect,
        Fault::Stall,
        Fault::Ignore,
    ];
    for fault in faults {
        for message in 1..=8 {
            gets_all_of(100, |script| {
                script.cap = Some(20);
                script.faults.insert(message, fault.clone());
            })
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_the_limits_on_requests_are_learnt() {
    gets_all(|script| script.set_limit = Some(70)).await;
    gets_all(|script| script.most_limit = Some(20)).await;
    gets_all(|script| script.most_values = Some(10)).await;
    gets_all(|script| script.most_subscriptions = Some(1)).await;
    gets_all(|script| script.lifetime = Some(150)).await;
    gets_all(|script| (script.cap, script.request_rate) = (Some(50), Some(Rate::per_minute(5)))).await;
    for oversize in [Oversize::Disconnect, Oversize::Notice] {
        gets_all(|script| script.most_bytes = Some((4_000, oversize))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_relay_that_does_not_reconcile_is_read_page_by_page() {
    for reconciliation in [
        Reconciliation::Ignored,
        Reconciliation::Fatal,
        Reconciliation::Faulty,
    ] {
        gets_all(|script| (script.reconciliation, script.cap) = (reconciliation.clone(), Some(300))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_refusal_with_neg_error_is_understood_at_once() {
    let ((log, _collecting), began) = (esker_testing::log::Log::of_thread(), Instant::now());
    gets_all(|script| script.reconciliation = Reconciliation::Refused("blocked: not for you".into())).await;
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert!(log.text().contains("blocked: not for you"), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn relay_46_paging_continues_where_the_last_run_ended() {
    let pair = Pair::new(script(|script| {
        (script.reconciliation, script.cap) = (Reconciliation::Unknown, Some(50));
        script.request_rate = Some(Rate::per_minute(4));
    }));
    pair.add_there(&notes(0..1_000));
    assert!(timeout(3 * MINUTE, pair.sync(Down)).await.is_err());
    let (stored, asked) = (pair.here().await.len(), pair.relay.heard("REQ").len());
    assert!((400..900).contains(&stored), "{stored}");

    pair.relay.change(|script| script.request_rate = None);
    pair.add_there(&[event(2, 1, pair.clock.now(), "meanwhile")]);
    assert!(pair.sync(Down).await.is_up_to_date());
    assert_eq!(pair.counts().await, (1_001, 1_001));
    let pages = pair.relay.heard("REQ").len() - asked;
    assert!(
        pages < (1_000 - stored) / 49 + 10,
        "{pages} pages after {stored} events"
    );
}

/// Interrupts a run after it has paged past the time of `unseen`, which it does not get.
async fn interrupted(keys: Option<Keys>, filter: Filter, unseen: Event) -> Pair {
    let mut pair = Pair::new(script(|script| {
        script.reconciliation = Reconciliation::Unknown;
        script.auth = Auth::ForPrivate;
        script.cap = Some(10);
        script.request_rate = Some(Rate::per_minute(4));
    }));
    pair.keys = keys;
    pair.add_there(&notes(0..200));
    pair.add_there(std::slice::from_ref(&unseen));
    assert!(timeout(3 * MINUTE, pair.try_sync(Down, filter)).await.is_err());
    let stored = pair.here().await;
    assert!(stored.len() > 50 && !stored.contains(&unseen.id().to_string()));
    pair.relay.change(|script| script.request_rate = None);
    pair
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_run_with_another_key_starts_over() {
    let owner = Keys::from_seed(7);
    let recipient = owner.public().to_string();
    let wrap = Keys::from_seed(9).sign(1_059, NOW - 100_000, &[vec!["p", &recipient]], "sealed");
    for earlier in [None, Some(Keys::from_seed(8))] {
        let mut pair = interrupted(earlier, Filter::default(), wrap.clone()).await;
        pair.keys = Some(owner.clone());
        assert!(pair.sync(Down).await.is_up_to_date());
        assert_eq!(pair.counts().await, (201, 201));
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_run_with_another_filter_starts_over() {
    let pair = interrupted(
        None,
        Filter::default().kinds([1]),
        event(2, 7, NOW - 100_000, "+"),
    )
    .await;
    pair.sync(Down).await;
    assert_eq!(pair.counts().await, (201, 201));
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_run_in_another_direction_starts_over() {
    let filter = Filter::default().kinds([1]);
    let pair = interrupted(None, filter.clone(), event(2, 7, NOW - 100_000, "+")).await;
    pair.add_here(&[event(2, 1, NOW - 100_000, "only here")]).await;
    pair.try_sync(Both, filter).await.unwrap();
    assert_eq!(pair.counts().await, (201, 202));
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_run_with_another_relay_starts_over() {
    let filter = Filter::default().kinds([1]);
    let mut pair = interrupted(None, filter.clone(), event(2, 7, NOW - 100_000, "+")).await;
    pair.url = "ws://other.test";
    pair.add_there(&[event(2, 1, NOW - 100_000, "only at the other")]);
    pair.try_sync(Down, filter).await.unwrap();
    assert_eq!(pair.counts().await, (201, 202));
}

#[tokio::test(start_paused = true)]
async fn relay_47_a_second_with_more_events_than_the_cap_is_reported_or_divided() {
    for reconciliation in [Reconciliation::Supported, Reconciliation::Unknown] {
        let pair = Pair::new(script(|script| {
            (script.reconciliation, script.cap, script.caps_sets) = (reconciliation, Some(100), true);
        }));
        let crowd: Vec<_> = (0..150)
            .map(|n| event(n % 2 + 2, 1, NOW - 7_000, &n.to_string()))
            .collect();
        pair.add_there(&[crowd, notes(0..200)].concat());
        let status = pair.sync(Down).await;
        assert_eq!(pair.counts().await, (300, 350));
        assert!(
            status
                .to_string()
                .contains(&format!("some with created_at {} may be missing", NOW - 7_000)),
            "{status}"
        );
        assert!(!status.is_up_to_date());

        let authors = Filter::default().authors([1, 2, 3].map(|seed| Keys::from_seed(seed).public()));
        let status = pair.try_sync(Down, authors).await.unwrap();
        assert_eq!(pair.counts().await, (350, 350));
        assert!(status.is_up_to_date(), "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_47_a_relay_that_demands_kinds_without_naming_them_is_asked_for_the_usual_ones() {
    let pair = Pair::new(script(|script| script.demands_kinds = true));
    pair.add_there(&[notes(0..600), vec![event(1, 4_321, NOW, "rare")]].concat());
    let status = pair.sync(Down).await;
    assert_eq!(pair.counts().await, (600, 601));
    assert!(
        status.to_string().contains("list the kinds in the filter"),
        "{status}"
    );
    let status = pair
        .try_sync(Down, Filter::default().kinds([1, 4_321]))
        .await
        .unwrap();
    assert!(status.is_up_to_date(), "{status}");
    assert_eq!(pair.counts().await, (601, 601));
}

#[tokio::test(start_paused = true)]
async fn relay_47_nonsense_is_skipped_and_counted() {
    for reconciliation in [Reconciliation::Supported, Reconciliation::Unknown] {
        let nonsense = [
            r#"["EVENT","} {"]"#,
            "",
            "[",
            "null",
            r#"["OK"]"#,
            r#"["EOSE",7]"#,
            r#"["NEG-MSG","e1"]"#,
            r#"{"EVENT":1}"#,
        ];
        let pair = Pair::new(script(|script| {
            (script.reconciliation, script.nonsense) = (reconciliation, nonsense.map(String::from).into());
        }));
        pair.add_there(&notes(0..10));
        let forged = String::from_utf8_lossy(event(2, 1, NOW, "true").json()).replace("true", "fake");
        pair.relay.add(forged.as_bytes());
        let status = pair.sync(Down).await;
        assert_eq!(pair.counts().await, (10, 11));
        let broken = pair.relay.heard("REQ").len() as u64;
        assert_eq!(
            status.figures.invalid + status.figures.unavailable,
            broken + 1,
            "{status}"
        );
        assert!(!status.is_up_to_date());
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_key_opens_a_private_relay() {
    let member = Keys::from_seed(7);
    let mut pair = Pair::new(script(|script| {
        (script.auth, script.members) = (Auth::OnRefusal, vec![member.public().to_string()]);
    }));
    pair.add_there(&notes(0..20));
    for (keys, reason) in [
        (None, "no key was given"),
        (
            Some(Keys::from_seed(8)),
            "restricted: not a member (the key is npub1",
        ),
    ] {
        pair.keys = keys;
        let Err(Error::Refused(error)) = pair.try_sync(Down, Filter::default()).await else {
            panic!("it was not refused")
        };
        assert!(error.contains(reason), "{error}");
    }
    pair.keys = Some(member);
    assert!(pair.sync(Down).await.is_up_to_date());
    assert_eq!(pair.counts().await, (20, 20));
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_key_gets_the_inbox_that_a_relay_hides_without_a_word() {
    let owner = Keys::from_seed(7);
    let mut pair = Pair::new(script(|script| {
        (script.auth, script.reconciliation) = (Auth::ForPrivate, Reconciliation::Unknown);
    }));
    let wrap = Keys::from_seed(9).sign(1_059, NOW, &[vec!["p", &owner.public().to_string()]], "sealed");
    pair.add_there(&[notes(0..5), vec![wrap.clone()]].concat());
    let mentions = Filter::default().tag('p', [owner.public().to_string()]);
    for (filter, may_be_private) in [
        (Filter::default().kinds([1_059]), true),
        (mentions.clone(), true),
        (mentions.kinds([1]), false),
    ] {
        let status = pair.try_sync(Down, filter).await.unwrap();
        assert_eq!(
            status.doubts.concat().contains("recipient's key"),
            may_be_private,
            "{status}"
        );
    }
    pair.keys = Some(owner);
    assert!(pair.sync(Down).await.is_up_to_date());
    assert!(pair.here().await.contains(&wrap.id().to_string()));
}

/// Gets 300 notes, while `change` happens at the relay after its first answers. Returns the numbers of stored and unavailable events.
async fn gets_during(pair: Pair, change: impl FnOnce(&Pair)) -> (usize, u64) {
    pair.relay.change(|script| script.cap = Some(10));
    pair.add_there(&notes(0..300));
    let meanwhile = async {
        esker_testing::poll_while!(pair.relay.heard("REQ").len() < 3, tokio::task::yield_now().await);
        change(&pair);
    };
    let (status, ()) = tokio::join!(pair.sync(Down), meanwhile);
    assert_eq!(
        status.is_up_to_date(),
        status.figures.unavailable == 0,
        "{status}"
    );
    (pair.here().await.len(), status.figures.unavailable)
}

#[tokio::test(start_paused = true)]
async fn relay_47_an_event_that_is_removed_after_it_was_listed_is_not_missing() {
    for withheld in [0, 1] {
        let pair = Pair::new(script(|script| script.withheld_kind = Some(4)));
        if withheld > 0 {
            // It becomes the oldest event.
            pair.add_there(&[event(2, 4, NOW - 290 * 3_600 - 1, "")]);
        }
        let remove = |pair: &Pair| {
            pair.relay.remove(|time| time <= NOW - 291 * 3_600);
        };
        assert_eq!(gets_during(pair, remove).await, (290, withheld));
    }
}

#[tokio::test(start_paused = true)]
async fn relay_47_events_are_missing_if_the_relay_stops_showing_any() {
    let (stored, unavailable) =
        gets_during(Pair::new(Script::default()), |pair| pair.relay.remove(|_| true)).await;
    assert!(stored < 100, "{stored}");
    assert_eq!(stored as u64 + unavailable, 300);
}

#[tokio::test(start_paused = true)]
async fn relay_47_a_withheld_event_stays_missing_when_newer_ones_push_it_out_of_a_capped_set() {
    for spacing in [0, 1] {
        let pair = Pair::new(script(|script| {
            (script.withheld_kind, script.caps_sets) = (Some(4), true);
        }));
        pair.add_there(&[event(2, 4, NOW - 5_000, "")]);
        let newer: Vec<_> = (0..10)
            .map(|n| event(3, 1, NOW - n * spacing, &n.to_string()))
            .collect();
        let (_, unavailable) = gets_during(pair, |pair| pair.add_there(&newer)).await;
        assert_eq!(unavailable, 1);
    }
}
