//! Mirrors. A sleep on the paused clock returns only when nothing else can happen before its end.

use std::sync::{Arc, Mutex};

use esker_events_api::{Change, Observing};
use esker_events_sync::{
    Direction::{Both, Down, Up},
    Phase, Status,
};
use esker_nostr::{EventFields as _, Filter, Keys};
use esker_testing::relay::{Auth, Rate, Reconciliation};
use tokio::time::sleep;

use crate::support::{MINUTE, NOW, Pair, event, notes, script};

#[tokio::test(start_paused = true)]
async fn relay_46_an_event_that_always_fails_is_given_up_and_holds_up_no_other() {
    let (log, _collecting) = esker_testing::log::Log::of_thread();
    let pair = Pair::new(script(|script| {
        script.refusals = [("3".into(), "error: cannot store this".into())].into();
    }));
    pair.add_here(&notes(0..10)).await;
    let mut mirror = pair.mirror(Up, Filter::default());
    sleep(MINUTE).await;
    pair.add_here(&notes(10..12)).await;
    sleep(MINUTE / 60).await;
    assert_eq!(
        mirror.status().to_string(),
        "sending; 0 received, 11 delivered, 1 waiting (error: cannot store this)"
    );
    let status = mirror.reaches(|status| status.waiting == 0).await;
    assert_eq!(
        status.to_string(),
        "incomplete; 0 received, 11 delivered, 1 refused there (error: cannot store this)"
    );
    assert_eq!(pair.relay.heard("EVENT").len(), 11 + 13);
    assert!(log.text().contains("error: cannot store this"), "{}", log.text());

    // A later pass offers it again.
    pair.relay.change(|script| script.refusals.clear());
    mirror.reaches(Status::is_up_to_date).await;
    assert_eq!(pair.counts().await, (12, 12));
}

#[tokio::test(start_paused = true)]
async fn relay_47_a_mirror_is_not_up_to_date_while_a_rate_limit_holds_events_back() {
    let pair = Pair::new(script(|script| script.event_rate = Some(Rate::per_minute(60))));
    let mut mirror = pair.mirror(Up, Filter::default());
    mirror.reaches(Status::is_up_to_date).await;
    pair.add_here(&notes(0..100)).await;
    sleep(MINUTE / 2).await;
    assert_eq!(
        mirror.status().to_string(),
        "sending; 0 received, 60 delivered, 40 waiting (rate-limited: slow down, please)"
    );
    mirror.reaches(Status::is_up_to_date).await;
    assert_eq!(pair.counts().await, (100, 100));
}

#[tokio::test(start_paused = true)]
async fn relay_47_events_written_offline_are_delivered_once_unless_the_relay_loses_them() {
    for direction in [Up, Both] {
        let pair = Pair::new(script(|_| {}));
        pair.relay.set_down(true);
        let mut mirror = pair.mirror(direction, Filter::default());
        sleep(MINUTE).await;
        pair.add_here(&[event(1, 1, NOW, "first"), event(1, 1, NOW + 1, "second")])
            .await;
        mirror.reaches(|status| status.waiting == 2).await;

        // A new connection sends one note first, so the pass finds that the relay lacks the other.
        pair.relay.set_down(false);
        let status = mirror.reaches(Status::is_up_to_date).await;
        assert_eq!(status.figures.sent, 2);
        assert_eq!(pair.relay.heard("EVENT").len(), 2);

        pair.relay.set_down(true);
        mirror.reaches(|status| !status.is_up_to_date()).await;
        pair.relay.remove(|_| true);
        pair.relay.set_down(false);
        mirror.reaches(Status::is_up_to_date).await;
        assert_eq!(pair.counts().await, (2, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_one_authors_rate_limit_holds_up_no_other_author() {
    let mut rate = Rate::per_minute(5);
    rate.is_per_author = true;
    let pair = Pair::new(script(|script| script.event_rate = Some(rate)));
    let mut mirror = pair.mirror(Up, Filter::default());
    mirror.reaches(Status::is_up_to_date).await;
    pair.add_here(&notes(0..300)).await;
    sleep(MINUTE).await;
    let other = event(2, 1, NOW, "me too");
    pair.add_here(std::slice::from_ref(&other)).await;
    sleep(MINUTE / 60).await;
    assert!(pair.there().contains(&other.id().to_string()));
}

#[tokio::test(start_paused = true)]
async fn relay_29_a_relay_without_nip_77_gets_the_events_from_before_it_was_up() {
    let pair = Pair::new(script(|script| script.reconciliation = Reconciliation::Unknown));
    pair.relay.set_down(true);
    pair.add_here(&notes(0..5)).await;
    let mirror = pair.mirror(Up, Filter::default());
    sleep(MINUTE).await;
    pair.add_here(&notes(5..10)).await;
    sleep(MINUTE).await;
    assert!(matches!(mirror.status().phase, Phase::Interrupted(_)));
    drop(mirror);
    pair.add_here(&notes(10..15)).await;
    pair.relay.set_down(false);
    pair.mirror(Up, Filter::default())
        .reaches(Status::is_up_to_date)
        .await;
    assert_eq!(pair.counts().await, (15, 15));
}

#[tokio::test(start_paused = true)]
async fn relay_29_after_a_gap_recent_events_come_at_once_and_backdated_ones_in_the_next_pass() {
    let pair = Pair::new(script(|script| {
        (script.reconciliation, script.cap) = (Reconciliation::Unknown, Some(5));
    }));
    pair.add_there(&notes(0..1_000));
    let mut mirror = pair.mirror(Down, Filter::default());
    mirror.reaches(Status::is_up_to_date).await;
    pair.relay.set_down(true);
    pair.add_there(&[
        event(2, 1, pair.clock.now(), "recent"),
        event(2, 1, NOW - 1_000_000, "backdated"),
    ]);
    sleep(MINUTE / 60).await;
    pair.relay.set_down(false);
    let status = mirror.reaches(|status| status.phase == Phase::CaughtUp).await;
    assert_eq!(pair.counts().await, (1_001, 1_002));
    assert!(status.to_string().contains("found by a later pass"), "{status}");
    mirror.reaches(Status::is_up_to_date).await;
    assert_eq!(pair.counts().await, (1_002, 1_002));
}

#[tokio::test(start_paused = true)]
async fn relay_29_ephemeral_events_go_both_ways_without_an_echo() {
    let pair = Pair::new(script(|_| {}));
    let heard = Arc::new(Mutex::new(Vec::new()));
    let told = Arc::clone(&heard);
    let _observing = Observing::new(&pair.store, move |changes| {
        for change in changes {
            if let Change::Accepted(accepted) = change {
                told.lock().unwrap().push(accepted.event.id());
            }
        }
    });
    let mut mirror = pair.mirror(Both, Filter::default());
    mirror.reaches(Status::is_up_to_date).await;
    let (ours, theirs) = (event(1, 20_001, NOW, "ours"), event(2, 20_001, NOW, "theirs"));
    pair.add_here(std::slice::from_ref(&ours)).await;
    pair.add_there(std::slice::from_ref(&theirs));
    sleep(MINUTE).await;
    assert_eq!(*heard.lock().unwrap(), [ours.id(), theirs.id()]);
    let sent: Vec<_> = pair
        .relay
        .heard("EVENT")
        .iter()
        .map(|message| message[1]["content"].clone())
        .collect();
    assert_eq!(sent, ["ours"]);
}

#[tokio::test(start_paused = true)]
async fn relay_47_a_forged_ephemeral_event_is_counted_and_harms_neither_the_real_one_nor_the_status() {
    let pair = Pair::new(script(|_| {}));
    let mut mirror = pair.mirror(Down, Filter::default());
    mirror.reaches(Status::is_up_to_date).await;
    let forged = Keys::from_seed(2).unsigned::<&str>(20_001, NOW, &[], "typing");
    let real = event(2, 20_001, NOW, "typing");
    assert_eq!(forged.id(), real.id());

    pair.add_there(&[forged, real]);
    let status = mirror.reaches(|status| status.figures.received == 2).await;
    assert_eq!(
        status.figures.not_stored["ephemeral events with a wrong signature"],
        1
    );
    assert_eq!(status.figures.invalid, 0);
    assert!(status.is_up_to_date());
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_mirror_works_with_one_subscription_and_with_short_lists() {
    let pair = Pair::new(script(|script| {
        (script.most_subscriptions, script.most_values) = (Some(1), Some(3));
    }));
    pair.add_there(&notes(0..50));
    let authors = Filter::default().authors((1..=10).map(|seed| Keys::from_seed(seed).public()));
    let mut mirror = pair.mirror(Down, authors);
    mirror.reaches(|status| status.figures.stored == 50).await;
    pair.add_there(
        &(1..=11)
            .map(|author| event(author, 1, pair.clock.now(), "new"))
            .collect::<Vec<_>>(),
    );
    sleep(5 * MINUTE).await;
    assert_eq!(pair.counts().await, (60, 61), "{}", mirror.status());
}

#[tokio::test(start_paused = true)]
async fn relay_46_a_mirror_authenticates_on_each_connection() {
    let mut pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
    pair.keys = Some(Keys::from_seed(7));
    let mut mirror = pair.mirror(Both, Filter::default());
    for round in 0..2 {
        mirror.reaches(Status::is_up_to_date).await;
        pair.add_here(&notes(4 * round..4 * round + 2)).await;
        pair.add_there(&notes(4 * round + 2..4 * round + 4));
        sleep(MINUTE).await;
        assert_eq!(pair.here().await, pair.there());
        pair.relay.set_down(true);
        mirror.reaches(|status| !status.is_up_to_date()).await;
        pair.relay.set_down(false);
    }
    assert_eq!((pair.counts().await, pair.relay.heard("AUTH").len()), ((8, 8), 2));
}
