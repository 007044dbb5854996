//! One-shot syncs that send events to relays with limits and faults.

use esker_events_sync::Direction::{Both, Up};
use esker_nostr::{Filter, Keys};
use esker_testing::relay::{Auth, Oversize, Rate, Reconciliation};
use tokio::time::Instant;

use crate::support::{MINUTE, NOW, Pair, event, notes, script};

#[tokio::test(start_paused = true)]
async fn relay_46_a_rate_limit_delays_events_and_loses_none() {
    for hints in [false, true] {
        let mut rate = Rate::per_minute(60);
        rate.hints = hints;
        let (pair, began) = (
            Pair::new(script(|script| script.event_rate = Some(rate))),
            Instant::now(),
        );
        pair.add_here(&notes(0..100)).await;
        let status = pair.sync(Up).await;
        assert_eq!((pair.counts().await, status.figures.sent), ((100, 100), 100));
        assert!(status.is_up_to_date(), "{status}");
        // It neither dawdles nor hammers the relay.
        assert!(began.elapsed() < 2 * MINUTE, "{:?}", began.elapsed());
        assert!(pair.relay.heard("EVENT").len() < 160);
    }
}

#[tokio::test(start_paused = true)]
async fn relay_47_a_run_that_makes_no_progress_ends_and_says_what_waits() {
    let pair = Pair::new(script(|script| script.event_rate = Some(Rate::per_minute(0))));
    pair.add_here(&notes(0..30)).await;
    let status = pair.sync(Up).await;
    assert_eq!(
        (status.waiting, status.waiting_reason.as_deref()),
        (30, Some("rate-limited: slow down, please"))
    );
    assert!(!status.is_up_to_date());
}

#[tokio::test(start_paused = true)]
async fn relay_47_each_refusal_has_bounded_attempts_and_is_counted_with_its_reason() {
    let reasons = [
        "error: cannot store this",
        "blocked: no",
        "replaced: have a newer one",
        "duplicate: have it",
    ];
    let pair = Pair::new(script(|script| {
        script.refusals = (0..)
            .map(|n: u8| n.to_string())
            .zip(reasons.map(String::from))
            .collect();
    }));
    pair.add_here(&notes(0..50)).await;
    let status = pair.sync(Up).await;
    assert_eq!(pair.counts().await, (50, 46));
    let attempts = |content| {
        pair.relay
            .heard("EVENT")
            .iter()
            .filter(|message| message[1]["content"] == content)
            .count()
    };
    assert_eq!(["0", "1", "2", "3", "4"].map(attempts), [4, 1, 1, 1, 1]);
    assert_eq!(
        status.to_string(),
        "incomplete; 0 received, 47 delivered, 1 refused there (blocked: no), 1 refused there (error: cannot store this)"
    );
}

#[tokio::test(start_paused = true)]
async fn relay_46_an_event_that_is_too_large_stops_no_other() {
    for oversize in [Oversize::Disconnect, Oversize::Notice] {
        let pair = Pair::new(script(|script| script.most_bytes = Some((20_000, oversize))));
        pair.add_here(
            &[
                notes(0..150),
                vec![event(1, 1, NOW - 50_000, &"x".repeat(30_000))],
            ]
            .concat(),
        )
        .await;
        let status = pair.sync(Up).await;
        assert_eq!(
            (pair.counts().await, status.refused_events()),
            ((151, 150), 1),
            "{oversize:?}: {status}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_only_the_missing_events_are_sent_whatever_the_cap() {
    for reconciliation in [Reconciliation::Supported, Reconciliation::Unknown] {
        let pair = Pair::new(script(|script| {
            (script.reconciliation, script.cap, script.caps_sets) = (reconciliation, Some(100), true);
        }));
        let every = |step| notes(0..900).into_iter().step_by(step).collect::<Vec<_>>();
        pair.add_here(&every(2)).await;
        pair.add_there(&every(3));
        assert!(pair.sync(Both).await.is_up_to_date());
        assert_eq!(
            (pair.counts().await, pair.relay.heard("EVENT").len()),
            ((600, 600), 300)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_limit_sends_the_newest_events() {
    let pair = Pair::new(script(|_| {}));
    pair.add_here(&notes(0..30)).await;
    pair.add_there(&notes(0..4));
    let status = pair.try_sync(Up, Filter::default().limit(10)).await.unwrap();
    assert_eq!((pair.counts().await, status.figures.sent), ((30, 10), 6));
}

#[tokio::test(start_paused = true)]
async fn relay_46_events_are_sent_again_after_authentication() {
    let mut pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
    pair.add_here(&notes(0..20)).await;
    let status = pair.sync(Up).await;
    assert_eq!(status.refused_events(), 20);
    assert!(status.to_string().contains("no key was given"), "{status}");
    pair.keys = Some(Keys::from_seed(7));
    assert!(pair.sync(Up).await.is_up_to_date());
    assert_eq!(pair.counts().await, (20, 20));
}
