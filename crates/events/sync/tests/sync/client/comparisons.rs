//! When a mirror compares all events, and when it retries what the relay has refused.

use esker_events_sync::{ClientMirrorBuilder, Status};
use esker_nostr::Keys;
use esker_testing::relay::{Fault, Oversize, Reconciliation};
use tokio::time::{sleep, timeout};

use super::{
    DAY, HOUR, builder, download_once, interrupt, ms, notes_by, reaches, up_to_date, uploaded, without_nip_77,
};
use crate::support::{MINUTE, NOW, Pair, event, notes, script};

/// The author of the canary: an old note that only a full comparison downloads.
const CANARY: u64 = 9;

fn with_canary(pair: &Pair) -> ClientMirrorBuilder {
    // A new subscription brings the newer note.
    pair.add_there(&[NOW - 2 * DAY, NOW - DAY].map(|time| event(CANARY, 1, time, "")));
    builder(pair).download([notes_by([CANARY])])
}

/// Returns `true` if the mirror has compared all events since the last call.
async fn has_compared(pair: &Pair) -> bool {
    let canary = notes_by([CANARY]).until(NOW - 2 * DAY);
    pair.store.delete([canary].into()).await.unwrap() > 0
}

/// Watches a new mirror for some minutes, and returns the whole hours between its full comparisons.
async fn hours_between_comparisons(pair: &Pair, minutes: u32) -> Vec<u32> {
    let mut starts = Vec::new();
    for minute in 0..minutes {
        sleep(MINUTE).await;
        if has_compared(pair).await {
            starts.push(minute);
        }
    }

    // The mirror looks at the time once a minute.
    let pauses: Vec<_> = starts.windows(2).map(|starts| starts[1] - starts[0]).collect();
    assert!(pauses.iter().all(|pause| pause % 60 <= 2), "{starts:?}");
    pauses.iter().map(|pause| pause / 60).collect()
}

fn refusing(content: &str, reason: &str) -> Pair {
    Pair::new(script(|script| {
        script.refusals = [(content.into(), reason.into())].into();
    }))
}

#[tokio::test(start_paused = true)]
async fn sync_07_a_chosen_interval_continues_across_restarts() {
    let pair = without_nip_77();
    // The last run finds a comparison in the future, which shows that the clock was wrong.
    for (pause, is_due) in [
        (0, true),
        (HOUR - 60, false),
        (60, true),
        (HOUR - 60, false),
        (-2 * HOUR, true),
    ] {
        pair.clock.advance(pause);
        let mirror = up_to_date(with_canary(&pair).compare_every(60 * MINUTE)).await;
        mirror.stop().await;
        assert_eq!(has_compared(&pair).await, is_due, "at {}", pair.clock.now() - NOW);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_07_the_interval_is_at_least_a_minute() {
    let pair = without_nip_77();
    for (pause, is_due) in [(0, true), (55, false), (5, true)] {
        pair.clock.advance(pause);
        let mirror = up_to_date(with_canary(&pair).compare_every(ms(10_000))).await;
        mirror.stop().await;
        assert_eq!(has_compared(&pair).await, is_due);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_07_a_comparison_waits_until_the_mirror_has_caught_up() {
    let pair = without_nip_77();
    pair.relay.change(|script| {
        script.delay = ms(150);
        script.cap = Some(10);
    });
    pair.add_there(&notes(0..60));
    let mut mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
    reaches(&mut mirror, |status| status.figures.stored > 10).await;
    mirror.compare_now();
    reaches(&mut mirror, Status::is_up_to_date).await;

    // The history reaches its oldest note before the comparison begins at the newest.
    let served = pair.relay.take_served();
    let contents = served.iter().filter_map(|note| note["content"].as_str());
    let mut order: Vec<_> = contents.filter(|content| ["5", "59"].contains(content)).collect();
    order.dedup();
    assert_eq!(order, ["5", "59", "5", "59"]);
}

#[tokio::test(start_paused = true)]
async fn sync_07_the_pause_before_a_retry_doubles() {
    let pair = refusing("0", "blocked: no");
    pair.add_here(&notes(0..1)).await;
    let mut mirror = with_canary(&pair).upload([notes_by([1])]).try_start().unwrap();
    assert_eq!(hours_between_comparisons(&pair, 7 * 60 + 10).await, [1, 2, 4]);

    // A comparison that begins with nothing left out resets the pause.
    pair.relay
        .change(|script| script.refusals = [("1".into(), "blocked: no".into())].into());
    for _ in 0..2 {
        mirror.compare_now();
        reaches(&mut mirror, Status::is_up_to_date).await;
    }
    pair.add_here(&notes(1..2)).await;
    assert_eq!(hours_between_comparisons(&pair, 65).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn sync_07_no_early_comparison_follows_a_refusal_that_has_ended() {
    let pair = refusing("0", "blocked: no");
    pair.add_here(&notes(0..1)).await;
    let mut mirror = with_canary(&pair).upload([notes_by([1])]).try_start().unwrap();
    sleep(2 * MINUTE).await;
    assert!(has_compared(&pair).await);

    pair.relay.change(|script| script.refusals.clear());
    interrupt(&pair, &mut mirror, None).await;
    sleep(65 * MINUTE).await;
    assert!(!has_compared(&pair).await);
}

#[tokio::test(start_paused = true)]
async fn sync_07_a_restart_does_not_forget_that_events_were_left_out() {
    let pair = Pair::new(script(|script| script.withheld_kind = Some(1)));
    pair.add_there(&notes(0..3));
    let app = || builder(&pair).download([notes_by([1])]);
    let mut mirror = app().try_start().unwrap();
    sleep(MINUTE).await;

    // Nor does a late answer, which repeats the work since the restart.
    pair.relay
        .change(|script| script.reconciliation_delay = ms(5_000));
    interrupt(&pair, &mut mirror, Some(app())).await;
    assert!(mirror.status().doubts[0].contains("left out"), "{mirror:?}");

    pair.relay.change(|script| script.withheld_kind = None);
    sleep(60 * MINUTE).await;
    assert_eq!(pair.counts().await, (3, 3));
    assert!(mirror.status().is_up_to_date(), "{mirror:?}");
}

#[tokio::test(start_paused = true)]
async fn sync_07_each_way_of_leaving_out_a_download_makes_a_comparison_due_after_an_hour() {
    for trouble in ["none", "forged", "withheld", "crowded"] {
        let pair = Pair::new(script(|_| {}));
        let mut reactions: Vec<_> = (0..8).map(|n| event(1, 7, NOW - DAY, &n.to_string())).collect();
        match trouble {
            "forged" => reactions.push(Keys::from_seed(1).unsigned::<&str>(7, NOW - 2 * DAY, &[], "")),
            "withheld" => pair.relay.change(|script| script.withheld_kind = Some(7)),
            "crowded" => pair.relay.change(|script| {
                script.reconciliation = Reconciliation::Unknown;
                script.cap = Some(5);
            }),
            _ => {}
        }
        reactions.push(event(1, 7, NOW - HOUR, "newest"));
        pair.add_there(&reactions);

        let mut mirror = with_canary(&pair)
            .download([notes_by([1]).kinds([7])])
            .try_start()
            .unwrap();
        let expected: &[u32] = if trouble == "none" { &[] } else { &[1] };
        assert_eq!(hours_between_comparisons(&pair, 65).await, expected, "{trouble}");

        // A comparison that leaves out nothing clears the status.
        pair.relay.remove(|time| time < NOW - HOUR);
        pair.relay.change(|script| script.withheld_kind = None);
        mirror.compare_now();
        reaches(&mut mirror, Status::is_up_to_date).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sync_09_a_thousand_refused_uploads_are_sent_again() {
    let pair = refusing("", "blocked: no");
    let author = Keys::from_seed(1);
    let written: Vec<_> = (0..1_001)
        .map(|n| author.unsigned::<&str>(1, NOW - n, &[], ""))
        .collect();
    pair.add_here(&written).await;
    let mut mirror = builder(&pair).upload([notes_by([1])]).try_start().unwrap();
    sleep(2 * MINUTE).await;
    assert_eq!(uploaded(&pair).len(), 1_001);

    interrupt(&pair, &mut mirror, None).await;
    assert_eq!(uploaded(&pair).len(), 1_001 + 1_000);
    assert_eq!(mirror.status().refused_events(), 1_001);
}

#[tokio::test(start_paused = true)]
async fn sync_09_retries_pause_after_three_connections_of_under_a_minute() {
    let pair = refusing("0", "blocked: no");
    pair.add_here(&notes(0..1)).await;
    let mirror = builder(&pair).upload([notes_by([1])]).try_start().unwrap();

    // The seconds of each connection include the short back-off before it.
    let connections = [
        (58, 1),
        (58, 2),
        (58, 3),
        (68, 3),
        (58, 4),
        (58, 5),
        (58, 6),
        (58, 6),
    ];
    for (seconds, attempts) in connections {
        sleep(ms(seconds * 1_000)).await;
        assert_eq!(uploaded(&pair).len(), attempts);
        pair.relay.set_down(true);
        pair.relay.set_down(false);
    }

    // A user who asks for a refresh gets another attempt.
    sleep(MINUTE / 2).await;
    mirror.reconnect_now();
    sleep(ms(100)).await;
    assert_eq!(uploaded(&pair).len(), 7);
}

#[tokio::test(start_paused = true)]
async fn sync_09_an_upload_that_is_obsolete_or_no_longer_wanted_is_not_retried() {
    let pair = refusing("old", "replaced: have a newer event");
    pair.relay
        .change(|script| drop(script.refusals.insert("spam".into(), "blocked: no".into())));
    let written = [event(1, 1, NOW, "old"), event(2, 1, NOW, "spam")];
    pair.add_here(&written).await;
    let mut mirror = builder(&pair).upload([notes_by([1, 2])]).try_start().unwrap();
    sleep(MINUTE).await;
    assert_eq!(mirror.status().refused_events(), 1);

    mirror.set_uploads([notes_by([1])]);
    interrupt(&pair, &mut mirror, None).await;
    assert_eq!(uploaded(&pair).len(), 2);
    assert!(mirror.status().is_up_to_date(), "{mirror:?}");
}

#[tokio::test(start_paused = true)]
async fn sync_09_a_refused_download_alone_waits_for_its_retry_and_shows_each_reason_once() {
    let pair = without_nip_77();
    let mut mirror = up_to_date(with_canary(&pair)).await;
    assert!(has_compared(&pair).await);

    // The subscriptions stay open, while each gap ends in refused downloads.
    for reason in ["blocked: first", "blocked: second", "blocked: first"] {
        let faults = vec![Fault::Refuse(reason.into())];
        pair.relay
            .change(|script| script.random_faults = Some((1, faults)));
        pair.clock.advance(10 * 60);
        sleep(2 * MINUTE).await;
    }

    pair.relay.change(|script| script.random_faults = None);
    interrupt(&pair, &mut mirror, None).await;
    assert!(!has_compared(&pair).await);
    let gap = |reason| format!("the relay did not serve some events: blocked: {reason}");
    assert_eq!(mirror.status().doubts, ["first", "second"].map(gap));
}

#[tokio::test(start_paused = true)]
async fn sync_07_a_backdated_event_is_found_after_a_day_across_restarts() {
    let pair = without_nip_77();
    pair.add_there(&notes(0..1));
    download_once(&pair, notes_by([1])).await;
    pair.add_there(&notes(1..2));
    for (pause, expected) in [(DAY - 60, 1), (60, 2)] {
        pair.clock.advance(pause);
        download_once(&pair, notes_by([1])).await;
        assert_eq!(pair.here().await.len(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_07_a_running_mirror_compares_both_directions_at_its_interval_and_on_request() {
    let pair = without_nip_77();
    pair.add_here(&notes(0..1)).await;
    pair.add_there(&[event(2, 1, NOW - DAY, "theirs")]);
    let builder = builder(&pair).download([notes_by([2])]).upload([notes_by([1])]);
    let mut mirror = up_to_date(builder.compare_every(30 * MINUTE)).await;

    for is_requested in [false, true] {
        pair.relay.remove(|time| time == NOW - HOUR);
        pair.store.delete([notes_by([2])].into()).await.unwrap();
        sleep(27 * MINUTE).await;
        assert_eq!(pair.counts().await, (1, 1));
        if is_requested {
            mirror.compare_now();
            reaches(&mut mirror, Status::is_up_to_date).await;
        } else {
            sleep(5 * MINUTE).await;
        }
        assert_eq!(pair.counts().await, (2, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn sync_07_a_refusal_is_retried_after_an_hour() {
    let pair = Pair::new(script(|script| {
        script.refusals = [("0".into(), "blocked: no".into())].into();
    }));
    pair.add_here(&notes(0..1)).await;
    let mirror = builder(&pair).upload([notes_by([1])]).try_start().unwrap();
    for (pause, is_delivered) in [(0, false), (HOUR - 300, false), (300, true)] {
        pair.clock.advance(pause);
        sleep(MINUTE).await;
        assert_eq!(mirror.status().is_up_to_date(), is_delivered, "{mirror:?}");
        assert_eq!(pair.there().len(), usize::from(is_delivered));
        pair.relay.change(|script| script.refusals.clear());
    }
}

#[tokio::test(start_paused = true)]
async fn sync_09_a_refused_upload_is_retried_on_each_connection() {
    for restarts in [false, true] {
        let pair = without_nip_77();
        pair.relay
            .change(|script| script.refusals = [("0".into(), "blocked: no".into())].into());
        pair.add_here(&notes(0..1)).await;
        let app = || builder(&pair).upload([notes_by([1])]);
        let mut mirror = app().try_start().unwrap();
        sleep(2 * MINUTE).await;

        for attempts in 2..7 {
            interrupt(&pair, &mut mirror, restarts.then(app)).await;
            assert_eq!(pair.relay.heard("EVENT").len(), attempts);
            assert!(
                mirror
                    .status()
                    .to_string()
                    .ends_with("1 refused there (blocked: no)")
            );
        }

        pair.relay.change(|script| script.refusals.clear());
        interrupt(&pair, &mut mirror, restarts.then(app)).await;
        assert_eq!(pair.counts().await, (1, 1));
        assert!(mirror.status().is_up_to_date(), "{mirror:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_09_an_upload_that_costs_the_connection_is_not_retried_endlessly() {
    let pair = Pair::new(script(|script| {
        script.most_bytes = Some((2_000, Oversize::Disconnect));
    }));
    pair.add_here(&[event(1, 1, NOW, &"x".repeat(3_000))]).await;
    let mut mirror = builder(&pair).upload([notes_by([1])]).try_start().unwrap();
    sleep(10 * MINUTE).await;
    assert_eq!(mirror.next_status().await.unwrap().refused_events(), 1);
    assert!(timeout(10 * MINUTE, mirror.next_status()).await.is_err());
}
