//! The calls that wait for delivery, reconnect and check the URL.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use esker_events_api::Indexes;
use esker_events_sync::{
    ClientMirror, ClientMirrorBuilder, Connection,
    Delivery::{self, Accepted, Excluded, NotStored, Pending, Refused},
    Direction, Error, Phase, Status, Synchronisation, client_mirror,
};
use esker_nostr::{Event, EventFields as _};
use esker_testing::relay::{Fault, Rate};
use tokio::time::{Instant, sleep, timeout};

use super::{builder, ids, ms, notes_by, reaches, up_to_date, uploaded};
use crate::support::{MINUTE, NOW, Pair, event, notes, script};

fn distant() -> Pair {
    Pair::new(script(|script| script.delay = ms(150)))
}

async fn results(mirror: &ClientMirror, events: &[Event]) -> Vec<Delivery> {
    mirror
        .wait_for_delivery(events.iter().map(Event::id), 5 * MINUTE)
        .await
}

#[tokio::test(start_paused = true)]
async fn sync_13_an_app_may_exit_once_the_call_returns() {
    for rate in [None, Some(Rate::per_minute(4))] {
        let pair = distant();
        pair.relay.change(|script| script.event_rate = rate);
        let mirror = up_to_date(builder(&pair).upload([notes_by([1])])).await;
        let written = notes(0..10);
        pair.add_here(&written).await;

        // The second call knows the results without asking the relay.
        assert_eq!(results(&mirror, &written).await, vec![Accepted; 10]);
        assert_eq!(pair.there(), ids(&written));
        let again = mirror.wait_for_delivery(written.iter().map(Event::id), Duration::ZERO);
        assert_eq!(again.await, vec![Accepted; 10]);
        assert_eq!(mirror.status().figures.sent, 10);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_13_each_event_has_its_own_result() {
    let pair = distant();
    let reason = "blocked: spam";
    pair.relay
        .change(|script| script.refusals = [("spam".into(), reason.into())].into());
    let downloaded = event(2, 1, NOW, "downloaded");
    pair.add_there(std::slice::from_ref(&downloaded));
    let mirror = up_to_date(builder(&pair).download([notes_by([2])]).upload([notes_by([1])])).await;

    let events = [
        event(1, 1, NOW, "spam"),
        event(1, 1, NOW, "fine"),
        event(1, 30_024, NOW, "draft"),
        event(1, 1, NOW, "fine"),
        event(1, 1, NOW, "never inserted"),
        downloaded,
    ];
    pair.add_here(&events[..3]).await;
    let expected = [
        Refused(reason.into()),
        Accepted,
        Excluded,
        Accepted,
        NotStored,
        Accepted,
    ];
    assert_eq!(results(&mirror, &events).await, expected);
    assert_eq!(uploaded(&pair).len(), 2);
    assert_eq!(results(&mirror, &[]).await, []);

    // The next call asks the relay again, and sees the new filters.
    pair.relay.change(|script| script.refusals.clear());
    mirror.set_uploads([notes_by([1]).kinds([1, 30_024])]);
    assert_eq!(results(&mirror, &events[..3]).await, vec![Accepted; 3]);
    assert_eq!(uploaded(&pair).len(), 4);
}

#[tokio::test(start_paused = true)]
async fn sync_13_only_the_relay_can_confirm_an_event_of_an_earlier_run() {
    let pair = distant();
    let written = notes(0..2);
    pair.add_here(&written).await;
    up_to_date(builder(&pair).upload([notes_by([1])]))
        .await
        .stop()
        .await;
    pair.relay.remove(|time| time == written[0].created_at());

    let mirror = builder(&pair).upload([notes_by([1])]).try_start().unwrap();
    assert_eq!(results(&mirror, &written).await, [Accepted, Accepted]);
    assert_eq!(pair.there(), ids(&written));
}

#[tokio::test(start_paused = true)]
async fn sync_13_a_call_outlasts_being_offline_until_its_timeout_or_the_end_of_the_mirror() {
    let pair = distant();
    pair.relay.set_down(true);
    let mirror = builder(&pair).upload([notes_by([1, 2])]).try_start().unwrap();
    let events = [
        event(1, 1, NOW, "kept"),
        event(1, 1, NOW - 1, "deleted"),
        event(2, 1, NOW, "dropped"),
    ];
    assert_eq!(results(&mirror, &events[..1]).await, [NotStored]);
    pair.add_here(&events).await;
    assert_eq!(results(&mirror, &events).await, vec![Pending; 3]);

    let meanwhile = async {
        sleep(MINUTE).await;
        pair.store
            .delete([notes_by([1]).until(NOW - 1)].into())
            .await
            .unwrap();
        mirror.set_uploads([notes_by([1])]);
        pair.relay.set_down(false);
    };
    let (waited, ()) = tokio::join!(results(&mirror, &events), meanwhile);
    assert_eq!(waited, [Accepted, NotStored, Excluded]);

    pair.store.close().await;
    let endless = mirror.wait_for_delivery(events[..2].iter().map(Event::id), Duration::MAX);
    assert_eq!(timeout(MINUTE, endless).await.unwrap(), [Accepted, Pending]);
}

#[tokio::test(start_paused = true)]
async fn sync_13_an_idle_mirror_answers_each_call_at_once_however_many_events_it_names() {
    let pair = Pair::new(script(|script| {
        script.refusals = [("known".into(), "duplicate: have this event".into())].into();
    }));
    let mut events = notes(0..401);
    events.extend([event(2, 1, NOW, "known"), event(3, 1, NOW, "excluded")]);
    pair.add_here(&events[401..]).await;
    let app = || builder(&pair).upload([notes_by([4]), notes_by([2])]);
    up_to_date(app()).await.stop().await;
    let mirror = up_to_date(app()).await;
    sleep(MINUTE / 4).await;

    let mut expected = vec![NotStored; 401];
    expected.extend([Accepted, Excluded]);
    let call = || mirror.wait_for_delivery(events.iter().map(Event::id), ms(1));
    let (first, second) = tokio::join!(call(), call());
    assert_eq!(first, expected);
    assert_eq!(second, expected);
}

#[tokio::test(start_paused = true)]
async fn sync_13_one_timeout_ends_the_whole_call_and_keeps_the_results_so_far() {
    let pair = distant();
    pair.relay.set_down(true);
    let mirror = builder(&pair).upload([notes_by([1])]).try_start().unwrap();
    let events = notes(0..20);
    pair.add_here(&events[..2]).await;

    let began = Instant::now();
    let waited = results(&mirror, &events).await;
    assert_eq!(began.elapsed(), 5 * MINUTE);
    assert_eq!(waited, [vec![Pending; 2], vec![NotStored; 18]].concat());
}

#[tokio::test(start_paused = true)]
async fn sync_13_an_upload_without_an_answer_is_not_accepted_until_it_is_repeated() {
    for fault in [Fault::Disconnect, Fault::Ignore] {
        let pair = distant();
        let mirror = up_to_date(builder(&pair).upload([notes_by([1])])).await;
        pair.relay
            .change(|script| script.random_faults = Some((1, vec![fault])));
        let written = notes(0..2);
        pair.add_here(&written).await;

        let recover = async {
            sleep(MINUTE).await;
            pair.relay.change(|script| script.random_faults = None);
        };
        let wait = async { (results(&mirror, &written).await, pair.there()) };
        let (waited, ()) = tokio::join!(wait, recover);
        assert_eq!(waited, (vec![Accepted; 2], ids(&written)));
    }
}

/// Counts the attempts to connect, and lets them hang on request.
#[derive(Default)]
struct Network {
    attempts: AtomicUsize,
    swallows: AtomicBool,
}

fn through(network: &Arc<Network>, pair: &Pair) -> ClientMirrorBuilder {
    let (network, relay, url) = (Arc::clone(network), pair.relay.clone(), pair.url);
    let synchronisation = pair.synchronisation(Direction::Both).connecting_with(move || {
        network.attempts.fetch_add(1, SeqCst);
        if network.swallows.load(SeqCst) {
            return Box::pin(pending());
        }
        Box::pin(Connection::open_on(url, relay.dial()))
    });
    client_mirror(synchronisation, Indexes::default())
}

#[tokio::test(start_paused = true)]
async fn sync_14_a_call_ends_a_back_off_a_hanging_attempt_and_a_dead_connection() {
    for trouble in ["back-off", "attempt", "request", "upload", "none"] {
        let pair = Pair::new(script(|_| {}));
        let network = Arc::<Network>::default();
        let builder = through(&network, &pair).download([notes_by([2])]);
        let mut mirror = up_to_date(builder.upload([notes_by([1])])).await;

        network.swallows.store(trouble == "attempt", SeqCst);
        if matches!(trouble, "back-off" | "attempt") {
            pair.relay.set_down(true);
            sleep(5 * MINUTE).await;
            assert!(matches!(mirror.status().phase, Phase::Interrupted(_)));
        } else if trouble != "none" {
            pair.relay
                .change(|script| script.random_faults = Some((1, vec![Fault::Stall])));
        }
        if trouble == "request" {
            mirror.compare_now();
            sleep(ms(100)).await;
        }
        pair.add_here(&notes(0..1)).await;
        sleep(ms(100)).await;

        network.swallows.store(false, SeqCst);
        pair.relay.set_down(false);
        pair.relay.change(|script| script.random_faults = None);
        pair.add_there(&[event(2, 1, pair.clock.now(), "meanwhile")]);
        let attempts = network.attempts.load(SeqCst);
        mirror.reconnect_now();
        assert_eq!(mirror.status().phase, Phase::CatchingUp, "{trouble}");

        // No timer of the mirror runs out within this sleep.
        sleep(ms(1)).await;
        assert_eq!(network.attempts.load(SeqCst), attempts + 1, "{trouble}");
        assert_eq!(pair.counts().await, (2, 2), "{trouble}");
        reaches(&mut mirror, Status::is_up_to_date).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sync_14_the_back_off_starts_again_after_a_call() {
    let pair = Pair::new(script(|_| {}));
    pair.relay.set_down(true);
    let mirror = builder(&pair).try_start().unwrap();
    sleep(5 * MINUTE).await;

    mirror.reconnect_now();
    sleep(ms(1)).await;
    pair.relay.set_down(false);
    sleep(ms(1_000)).await;
    assert!(mirror.status().is_up_to_date(), "{mirror:?}");
}

#[tokio::test(start_paused = true)]
async fn sync_14_calls_at_any_moment_lose_nothing_and_count_against_no_event() {
    let pair = distant();
    pair.relay.change(|script| script.cap = Some(5));
    pair.add_there(&notes(0..20));
    pair.add_here(&[event(2, 1, NOW, &"long".repeat(1_000))]).await;
    let mut mirror = builder(&pair)
        .download([notes_by([1])])
        .upload([notes_by([2])])
        .try_start()
        .unwrap();

    for pause in 0..30 {
        for _ in 0..4 {
            sleep(ms(100 * pause)).await;
            let status = mirror.status();
            assert!(status.refused.is_empty() && status.doubts.is_empty(), "{status}");
            assert!(status.waiting_reason.is_none(), "{status}");
            mirror.reconnect_now();
        }
    }
    reaches(&mut mirror, Status::is_up_to_date).await;
    assert_eq!(pair.counts().await, (21, 21));
}

#[tokio::test(start_paused = true)]
async fn sync_16_only_a_websocket_url_starts() {
    let pair = distant();
    let start = |url| {
        let relay = pair.relay.clone();
        let synchronisation = Synchronisation::with(url, Arc::clone(&pair.store), Direction::Both)
            .connecting_with(move || Box::pin(Connection::open_on(url, relay.dial())));
        client_mirror(synchronisation, Indexes::default()).try_start()
    };

    for (url, reason) in [
        ("", "must begin with"),
        ("relay.test", "must begin with"),
        ("https://relay.test/?token=hunter2", "must begin with"),
        (" ws://relay.test", "must begin with"),
        ("ws://", "malformed"),
        ("ws://relay .test", "malformed"),
        ("ws://:7447", "no host"),
        ("ws://relay.test:65536", "port"),
        ("ws://user:hunter2@relay.test:port/?token=hunter2", "port"),
    ] {
        let error = start(url).unwrap_err();
        assert!(
            matches!(&error, Error::InvalidUrl(why) if why.contains(reason)),
            "{url}: {error}"
        );
        assert!(!format!("{error} {error:?}").contains("hunter2"));
    }
    for url in [
        "ws://relay.test",
        "ws://relay.test:65535/path?a=b",
        "ws://[::1]:7447",
    ] {
        reaches(&mut start(url).unwrap(), Status::is_up_to_date).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sync_16_a_backup_mirror_reports_an_invalid_url_once() {
    let (log, _collecting) = esker_testing::log::Log::of_thread();
    let pair = distant();
    let synchronisation = Synchronisation::with("relay.test", Arc::clone(&pair.store), Direction::Both);
    let mirror = crate::support::Mirror::start(synchronisation, notes_by([1]));

    sleep(10 * MINUTE).await;
    let status = mirror.status();
    assert!(status.to_string().contains("must begin with"), "{status}");
    assert_eq!(log.text().matches("cannot connect").count(), 1, "{}", log.text());
}
