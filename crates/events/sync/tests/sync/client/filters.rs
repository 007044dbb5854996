//! Which events a mirror's two lists of filters select.

use std::slice;

use esker_events_api::Indexes;
use esker_events_sync::{Direction, Phase, Status, client_mirror};
use esker_nostr::{Filter, Keys};
use esker_testing::relay::Rate;
use tokio::time::sleep;

use super::{
    DAY, HOUR, both_sorts_of_relay, builder, ids, notes_by, reaches, requests, up_to_date, without_nip_77,
};
use crate::support::{MINUTE, NOW, event, notes};

#[tokio::test(start_paused = true)]
async fn sync_01_each_filter_of_each_list_transfers_its_stored_and_its_new_events() {
    let pair = without_nip_77();
    let add = async |time: i64| {
        pair.add_there(&[1, 2].map(|author| event(author, 1, time, "")));
        pair.add_here(&[3, 4].map(|author| event(author, 1, time, "")))
            .await;
    };
    add(NOW - DAY).await;
    add(NOW - DAY + 1).await;

    let downloading = builder(&pair).download([notes_by([1])]).download([notes_by([2])]);
    let _mirror = up_to_date(downloading.upload([notes_by([3])]).upload([notes_by([4])])).await;
    assert_eq!(pair.counts().await, (8, 8));

    add(NOW).await;
    sleep(MINUTE).await;
    assert_eq!(pair.counts().await, (12, 12));
}

#[tokio::test(start_paused = true)]
async fn sync_01_a_search_in_either_list_is_ignored_and_reported_until_it_is_dropped() {
    for is_download in [true, false] {
        let pair = without_nip_77();
        pair.add_there(&[event(1, 1, NOW, "theirs"), event(2, 1, NOW, "theirs")]);
        pair.add_here(&[event(1, 1, NOW, "ours"), event(2, 1, NOW, "ours")])
            .await;
        let mirror = builder(&pair).try_start().unwrap();
        let set = |filters: Vec<Filter>| {
            if is_download {
                mirror.set_downloads(filters);
            } else {
                mirror.set_uploads(filters);
            }
        };

        set(vec![notes_by([1]), notes_by([2]).search("granite")]);
        sleep(MINUTE).await;
        assert_eq!(pair.counts().await, if is_download { (3, 2) } else { (2, 3) });
        assert!(mirror.status().doubts[0].contains("search"), "{mirror:?}");

        // A filter that matches nothing costs no request, also in a running mirror.
        let before = requests(&pair).len();
        set(vec![notes_by([1]), notes_by([]), notes_by([2]).kinds([])]);
        sleep(MINUTE).await;
        assert!(mirror.status().is_up_to_date(), "{mirror:?}");
        assert_eq!(requests(&pair).len(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_01_an_event_that_the_relay_adds_to_its_answers_is_not_stored() {
    for pair in both_sorts_of_relay() {
        let stranger = event(2, 1, NOW - 1, "not asked for");
        let json = String::from_utf8_lossy(stranger.json());
        let extras = (1..20).map(|request| format!(r#"["EVENT","e{request}",{json}]"#));
        pair.relay.change(|script| script.nonsense = extras.collect());
        pair.add_there(&notes(0..3));

        let _mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
        sleep(MINUTE).await;
        assert_eq!(pair.here().await, ids(&notes(0..3)));
    }
}

#[tokio::test(start_paused = true)]
async fn sync_01_a_filter_with_an_indexed_long_tag_name_transfers_its_events() {
    let pair = without_nip_77();
    let book = |title, time| Keys::from_seed(1).sign(1, time, &[vec!["title", title]], "");
    let books = [book("Dune", NOW - 2), book("Dune", NOW - 1), book("Emma", NOW)];
    pair.add_there(&books);
    let titled = |title: &str| Filter::default().long_tag("title", [title]);

    let indexes = Indexes::default().tag("title");
    let builder = client_mirror(pair.synchronisation(Direction::Both), indexes);
    let mut mirror = up_to_date(builder.download([titled("Dune")])).await;
    assert_eq!(pair.here().await, ids(&books[..2]));

    mirror.set_downloads([titled("Emma")]);
    reaches(&mut mirror, Status::is_up_to_date).await;
    assert_eq!(pair.here().await, ids(&books));

    pair.add_here(&[book("Ulysses", NOW - DAY)]).await;
    mirror.set_uploads([titled("Ulysses")]);
    reaches(&mut mirror, Status::is_up_to_date).await;
    assert_eq!(pair.counts().await, (4, 4));
}

#[tokio::test(start_paused = true)]
async fn sync_02_an_unfinished_download_is_narrowed_to_the_filters_that_remain() {
    for restarts in [false, true] {
        let pair = without_nip_77();
        pair.relay.change(|script| {
            script.cap = Some(5);
            script.request_rate = Some(Rate::per_minute(8));
        });
        for author in 1..=3 {
            let history: Vec<_> = (0..20).map(|n| event(author, 1, NOW - DAY - n, "")).collect();
            pair.add_there(&history);
        }
        let count = async |author| pair.store.count([notes_by([author])].into()).await.unwrap();
        let mut mirror = builder(&pair).download([notes_by(1..=3)]).try_start().unwrap();
        sleep(MINUTE / 2).await;
        let dropped = count(2).await;
        assert!((1..20).contains(&dropped));

        let remaining = [notes_by([1]), notes_by([3])];
        if restarts {
            mirror.stop().await;
            mirror = builder(&pair).download(remaining).try_start().unwrap();
        } else {
            mirror.set_downloads(remaining);
        }
        reaches(&mut mirror, Status::is_up_to_date).await;
        assert_eq!(
            [count(1).await, count(2).await, count(3).await],
            [20, dropped, 20]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn sync_02_new_upload_filters_end_being_up_to_date_until_their_events_are_sent() {
    let pair = without_nip_77();
    let note = event(1, 1, NOW - DAY, "");
    pair.add_here(slice::from_ref(&note)).await;
    let mut mirror = up_to_date(builder(&pair)).await;

    mirror.set_uploads([notes_by([1])]);
    assert_eq!(mirror.status().phase, Phase::CatchingUp);
    reaches(&mut mirror, Status::is_up_to_date).await;
    assert_eq!(pair.there(), ids([&note]));
}

#[tokio::test(start_paused = true)]
async fn sync_02_the_requests_of_a_gap_end_with_the_last_filter() {
    let pair = without_nip_77();
    let mut mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
    pair.relay
        .change(|script| script.request_rate = Some(Rate::per_minute(0)));
    pair.clock.advance(HOUR);
    sleep(2 * MINUTE).await;

    mirror.set_downloads([]);
    pair.relay.change(|script| script.request_rate = None);
    let before = requests(&pair).len();
    reaches(&mut mirror, Status::is_up_to_date).await;
    assert_eq!(requests(&pair).len(), before);
}

#[tokio::test(start_paused = true)]
async fn sync_02_a_change_does_not_hide_that_the_mirror_is_offline() {
    let pair = without_nip_77();
    pair.relay.set_down(true);
    let mirror = builder(&pair).try_start().unwrap();
    sleep(MINUTE).await;

    mirror.set_downloads([notes_by([1])]);
    assert!(matches!(mirror.status().phase, Phase::Interrupted(_)));
}

#[tokio::test(start_paused = true)]
async fn sync_01_each_direction_has_its_own_filters() {
    for pair in both_sorts_of_relay() {
        let mut mirror = None;
        let mut transferred = Vec::new();
        for content in ["stored", "live"] {
            let ours = [
                event(1, 1, NOW, content),
                event(1, 4, NOW, content),
                event(2, 1, NOW, content),
            ];
            let theirs = [event(2, 1, NOW - 1, content), event(1, 1, NOW - 1, content)];
            pair.add_here(&ours).await;
            pair.add_there(&theirs);
            transferred.extend([ours[0].clone(), theirs[0].clone()]);

            mirror.get_or_insert_with(|| {
                builder(&pair)
                    .download([notes_by([2])])
                    .upload([notes_by([1])])
                    .try_start()
                    .unwrap()
            });
            sleep(MINUTE).await;
            assert_eq!(&pair.here().await & &pair.there(), ids(&transferred));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sync_01_an_empty_list_and_a_search_transfer_nothing() {
    let search = notes_by([1]).search("granite");
    for (filters, is_complete) in [(vec![], true), (vec![notes_by([])], true), (vec![search], false)] {
        let pair = without_nip_77();
        let mirror = builder(&pair)
            .download(filters.clone())
            .upload(filters)
            .try_start()
            .unwrap();
        for round in [0, 2] {
            pair.add_here(&notes(round..round + 1)).await;
            pair.add_there(&notes(round + 1..round + 2));
            sleep(MINUTE).await;
        }
        assert_eq!(pair.counts().await, (2, 2));
        assert_eq!(pair.relay.heard("REQ").len(), 0);
        assert_eq!(mirror.status().is_up_to_date(), is_complete, "{mirror:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_02_a_waiting_event_is_not_sent_once_its_filter_is_gone() {
    for restarts in [false, true] {
        let pair = without_nip_77();
        let mut mirror = up_to_date(builder(&pair).upload([notes_by([1, 2])])).await;
        pair.relay.set_down(true);
        let written = [event(1, 1, NOW, "public"), event(2, 1, NOW, "withdrawn")];
        pair.add_here(&written).await;
        sleep(MINUTE).await;
        assert_eq!(mirror.status().waiting, 2);

        if restarts {
            mirror.stop().await;
            mirror = builder(&pair).upload([notes_by([1])]).try_start().unwrap();
        } else {
            mirror.set_uploads([notes_by([1])]);
        }
        pair.relay.set_down(false);
        reaches(&mut mirror, Status::is_up_to_date).await;
        assert_eq!(pair.there(), ids(&written[..1]));

        mirror.set_uploads([notes_by([1, 2])]);
        reaches(&mut mirror, Status::is_up_to_date).await;
        assert_eq!(pair.there(), ids(&written));
    }
}

#[tokio::test(start_paused = true)]
async fn sync_02_an_unfinished_download_stops_with_its_filter_and_completes_when_it_returns() {
    let pair = without_nip_77();
    pair.relay.change(|script| {
        script.cap = Some(5);
        script.request_rate = Some(Rate::per_minute(8));
    });
    pair.add_there(&notes(0..100));
    let mut mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
    sleep(MINUTE / 2).await;
    let partial = pair.counts().await;
    assert!((2..100).contains(&partial.0));

    mirror.set_downloads([]);
    sleep(10 * MINUTE).await;
    assert_eq!(pair.counts().await, partial);
    assert_eq!(pair.relay.heard("CLOSE").len(), pair.relay.heard("REQ").len());

    mirror.set_downloads([]);
    assert!(mirror.status().is_up_to_date());
    mirror.set_downloads([notes_by([1])]);
    assert_eq!(mirror.status().phase, Phase::CatchingUp);
    reaches(&mut mirror, Status::is_up_to_date).await;
    assert_eq!(pair.counts().await, (100, 100));
}
