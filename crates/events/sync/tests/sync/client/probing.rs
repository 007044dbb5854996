//! Relays that ignore a reconciliation (NIP-77), and relays that are only slow at it.

use esker_events_sync::Status;
use esker_testing::relay::Reconciliation;
use tokio::time::sleep;

use super::{DAY, builder, deletion, ms, notes_by, reaches, served, up_to_date};
use crate::support::{MINUTE, NOW, Pair, event, notes, script};

fn slow(milliseconds: u64) -> Pair {
    Pair::new(script(|script| {
        script.reconciliation_delay = ms(milliseconds);
        script.cap = Some(10);
    }))
}

#[tokio::test(start_paused = true)]
async fn sync_15_pages_begin_two_seconds_after_an_ignored_request_at_each_start() {
    let pair = Pair::new(script(|script| script.reconciliation = Reconciliation::Ignored));
    for start in 1..=2 {
        let new: Vec<_> = (0..5).map(|n| event(1, 1, pair.clock.now() - n, "")).collect();
        pair.add_there(&new);
        let mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
        sleep(ms(1_900)).await;
        assert_eq!(pair.counts().await, (5 * start - 4, 5 * start));
        sleep(ms(200)).await;
        assert_eq!(pair.counts().await, (5 * start, 5 * start));
        assert!(mirror.status().is_up_to_date(), "{mirror:?}");

        // Once the answer is given up, a new connection does not ask again.
        sleep(2 * MINUTE).await;
        mirror.reconnect_now();
        sleep(MINUTE).await;
        assert_eq!(pair.relay.heard("NEG-OPEN").len(), start);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_15_a_full_comparison_asks_again_whether_the_relay_reconciles() {
    let pair = Pair::new(script(|script| script.reconciliation = Reconciliation::Ignored));
    pair.add_there(&notes(0..5));
    let mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
    sleep(2 * MINUTE).await;
    assert_eq!(served(&pair), 5);

    pair.relay
        .change(|script| script.reconciliation = Reconciliation::Supported);
    mirror.compare_now();
    sleep(MINUTE).await;
    assert_eq!(served(&pair), 0);
    assert!(mirror.status().is_up_to_date(), "{mirror:?}");
}

#[tokio::test(start_paused = true)]
async fn sync_15_a_late_answer_finds_what_pages_cannot() {
    // Pages cannot get past the cap within one second, and cannot even see it if the filter has no other events.
    for (delay, has_others, reconnects) in [
        (1_900, true, false),
        (2_100, true, false),
        (2_100, false, false),
        (29_000, true, false),
        (9_000, true, true),
    ] {
        let pair = slow(delay);
        pair.relay.change(|script| script.cap = Some(7));
        let crowded: Vec<_> = (0..20).map(|n| event(1, 1, NOW - DAY, &n.to_string())).collect();
        pair.add_there(&crowded);
        pair.add_there(&notes(if has_others { 0..3 } else { 0..0 }));
        // The mirror reads this request only if it looks up the deletions of all that it has found.
        let hidden = crowded.iter().min_by_key(|event| super::ids([*event])).unwrap();
        pair.add_there(&[deletion(1, NOW - DAY, hidden)]);

        let mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
        if reconnects {
            sleep(ms(5_000)).await;
            mirror.reconnect_now();
        }
        sleep(10 * MINUTE).await;
        let context = format!("{delay} ms, {has_others}: {}", mirror.status());
        assert!(mirror.status().is_up_to_date(), "{context}");
        assert_eq!(pair.here().await.len(), pair.there().len() - 1, "{context}");
        assert_eq!(
            pair.store.count([notes_by([1]).kinds([5])].into()).await.unwrap(),
            1,
            "{context}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn sync_15_a_slow_relay_is_still_reconciled() {
    let pair = slow(5_000);
    pair.add_there(&notes(0..40));
    let mut mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
    sleep(5 * MINUTE).await;
    assert_eq!(served(&pair), 40);
    assert_eq!(
        pair.relay.heard("NEG-OPEN").len(),
        pair.relay.heard("NEG-CLOSE").len()
    );

    mirror.compare_now();
    reaches(&mut mirror, Status::is_up_to_date).await;
    assert_eq!(served(&pair), 0);
}

#[tokio::test(start_paused = true)]
async fn sync_15_a_late_answer_does_not_revive_a_dropped_filter() {
    let pair = slow(9_000);
    pair.add_there(&notes(0..5));
    pair.add_here(&[event(2, 1, NOW - DAY, "")]).await;
    let mirror = up_to_date(builder(&pair).download([notes_by([1])]).upload([notes_by([2])])).await;
    mirror.set_downloads([]);
    mirror.set_uploads([]);
    pair.store.delete([notes_by([1])].into()).await.unwrap();

    sleep(5 * MINUTE).await;
    assert_eq!(pair.counts().await, (1, 6));
    assert_eq!(pair.relay.heard("NEG-OPEN").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn sync_15_an_answer_after_thirty_seconds_repeats_nothing() {
    let pair = slow(31_000);
    pair.add_there(&notes(0..5));
    let mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
    assert_eq!(served(&pair), 5);

    sleep(5 * MINUTE).await;
    assert_eq!(served(&pair), 0);
    assert_eq!(pair.relay.heard("NEG-OPEN").len(), 1);
    assert!(mirror.status().is_up_to_date(), "{mirror:?}");
}
