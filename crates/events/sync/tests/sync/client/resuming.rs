//! What a mirror asks for after an interruption, and what its checkpoint saves it.

use esker_events_sync::Status;
use esker_nostr::{Filter, Keys};
use esker_testing::relay::{Fault, Rate};
use tokio::time::sleep;

use super::{
    DAY, HOUR, both_sorts_of_relay, builder, checkpoints, download_once, first_pages, geology, ids,
    interrupt, is_for_deletions, notes_by, reaches, requests, served, tagged, texts, up_to_date,
    without_nip_77,
};
use crate::support::{MINUTE, NOW, Pair, event, notes};

/// The filters that the mirror has begun to download, after skipping some `REQ`s.
fn downloads(pair: &Pair, skipped: usize) -> Vec<Filter> {
    let mut pages = first_pages(&requests(pair)[skipped..]);
    pages.retain(|page| !is_for_deletions(page));
    pages
}

fn addressed_to(seed: u64) -> Filter {
    Filter::default().tag('p', [Keys::from_seed(seed).public().to_string().as_str()])
}

#[tokio::test(start_paused = true)]
async fn sync_04_each_url_key_and_name_has_its_own_checkpoint() {
    let mut pair = without_nip_77();
    for (url, key, name, expected) in [
        ("ws://first.test", None, "", 1),
        ("ws://second.test", None, "", 2),
        ("ws://first.test", Some(1), "", 3),
        ("ws://first.test", Some(2), "", 4),
        ("ws://first.test", Some(1), "messages", 5),
        ("ws://first.test", Some(1), "", 5),
    ] {
        pair.url = url;
        pair.keys = key.map(Keys::from_seed);
        let mirror = up_to_date(builder(&pair).named(name).download([notes_by([1])])).await;
        mirror.stop().await;
        assert_eq!(checkpoints(&pair).await.len(), expected, "{url}, {key:?}, {name}");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_05_each_filter_of_a_change_gets_the_history_of_what_it_adds() {
    // The app may give its tag conditions in any order. The mirror sorts them.
    let unsorted = |values: &[&str]| {
        Filter::default()
            .tag('t', values.iter().copied())
            .tag('r', ["x"])
            .kinds([7])
    };
    let sorted = |values: &[&str]| {
        Filter::default()
            .tag('r', ["x"])
            .tag('t', values.iter().copied())
            .kinds([7])
    };
    let feed = notes_by([1, 2]).kinds([1, 6]);
    let before = [notes_by([1]), unsorted(&["a"])];
    let after = [feed.clone(), unsorted(&["a", "b"])];
    let added = [
        notes_by([2]).kinds([1, 6]),
        notes_by([1]).kinds([6]),
        sorted(&["b"]),
    ];
    let resumed = [feed, sorted(&["a", "b"])].map(|filter| filter.since(NOW - 600));

    for restarts in [false, true] {
        let pair = without_nip_77();
        let mut mirror = up_to_date(builder(&pair).download(before.clone())).await;
        let skipped = requests(&pair).len();
        if restarts {
            mirror.stop().await;
            mirror = builder(&pair).download(after.clone()).try_start().unwrap();
        } else {
            mirror.set_downloads(after.clone());
        }
        reaches(&mut mirror, Status::is_up_to_date).await;

        // After a restart, the old part of each changed filter has a gap too.
        let expected = added.iter().chain(resumed.iter().filter(|_| restarts));
        assert_eq!(texts(downloads(&pair, skipped)), texts(expected.cloned()));
    }
}

#[tokio::test(start_paused = true)]
async fn sync_05_an_author_is_forgotten_by_any_list_that_lacks_it() {
    for restarts in [false, true] {
        let pair = without_nip_77();
        let mut mirror = up_to_date(builder(&pair).download([notes_by([1, 2])])).await;
        let skipped = requests(&pair).len();

        // A running mirror takes no step between these changes.
        for authors in [vec![1, 2, 3], vec![2], vec![1, 2, 4], vec![1, 2]] {
            if restarts {
                mirror.stop().await;
                mirror = up_to_date(builder(&pair).download([notes_by(authors)])).await;
            } else {
                mirror.set_downloads([notes_by(authors)]);
            }
        }
        reaches(&mut mirror, Status::is_up_to_date).await;

        let history = notes_by(if restarts { vec![1, 4] } else { vec![1] });
        assert!(downloads(&pair, skipped).contains(&history), "{restarts}");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_05_a_dropped_filter_is_forgotten_although_the_app_exits_at_once() {
    let pair = without_nip_77();
    let mut mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
    mirror.set_downloads([]);
    reaches(&mut mirror, Status::is_up_to_date).await;
    mirror.stop().await;

    let skipped = requests(&pair).len();
    download_once(&pair, notes_by([1])).await;
    assert_eq!(downloads(&pair, skipped), [notes_by([1])]);
}

#[tokio::test(start_paused = true)]
async fn sync_06_a_clock_that_is_set_back_moves_the_last_contact_back() {
    let pair = without_nip_77();
    let _mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
    let skipped = requests(&pair).len();
    pair.clock.advance(-300);
    sleep(MINUTE).await;
    assert_eq!(downloads(&pair, skipped), [notes_by([1]).since(NOW - 300 - 600)]);
}

#[tokio::test(start_paused = true)]
async fn sync_06_each_filter_resumes_with_its_own_overlap_after_each_sort_of_gap() {
    let usual = NOW - 600;
    let early = usual - 2 * DAY;
    let of_any_kind = Filter::default().authors([Keys::from_seed(2).public()]);
    let recent = Filter::default().kinds([6]).since(NOW - 60);
    let filters = [
        notes_by([1]),
        of_any_kind.clone(),
        Filter::default().kinds([7]),
        recent.clone(),
        addressed_to(3),
        addressed_to(4).kinds([1, 1059]),
        notes_by([5]).kinds([1059]),
    ];
    let expected = texts([
        notes_by([1]).since(usual),
        of_any_kind.since(usual),
        Filter::default().kinds([7]).since(usual),
        recent,
        addressed_to(3).since(early),
        addressed_to(4).kinds([1, 1059]).since(usual),
        addressed_to(4).kinds([1059]).since(early),
        notes_by([5]).kinds([1059]).since(early),
    ]);

    for gap in ["restart", "lost connection", "suspension"] {
        let pair = without_nip_77();
        let app = || builder(&pair).download(filters.clone());
        let mut mirror = up_to_date(app()).await;
        let skipped = requests(&pair).len();

        if gap == "suspension" {
            pair.clock.advance(8 * 60);
            sleep(2 * MINUTE).await;
        } else {
            interrupt(&pair, &mut mirror, (gap == "restart").then(app)).await;
        }
        assert_eq!(texts(downloads(&pair, skipped)), expected, "{gap}");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_06_the_time_of_contact_is_recorded_every_five_minutes_without_a_request() {
    for (minutes, contact) in [(4, 0..=0), (7, 300..=360), (13, 600..=720)] {
        let pair = without_nip_77();
        let mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
        let skipped = requests(&pair).len();
        sleep(minutes * MINUTE).await;
        mirror.stop().await;
        assert_eq!(requests(&pair).len(), skipped);

        download_once(&pair, notes_by([1])).await;
        let recorded = downloads(&pair, skipped)[0].since.unwrap() + 600 - NOW;
        assert!(contact.contains(&recorded), "{recorded} s after {minutes} min");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_06_an_interrupted_history_with_a_limit_is_completed() {
    let pair = without_nip_77();
    pair.relay.change(|script| {
        script.cap = Some(5);
        script.request_rate = Some(Rate::per_minute(8));
    });
    pair.add_there(&notes(0..50));
    let newest = notes_by([1]).limit(40);
    let mirror = builder(&pair).download([newest.clone()]).try_start().unwrap();
    sleep(MINUTE / 2).await;
    mirror.stop().await;
    assert!((5..40).contains(&pair.here().await.len()));

    download_once(&pair, newest).await;
    assert_eq!(pair.counts().await, (40, 50));
}

#[tokio::test(start_paused = true)]
async fn sync_04_checkpoints_neither_pile_up_nor_grow() {
    let pair = without_nip_77();
    let mut sizes = Vec::new();
    for author in 1..=40 {
        download_once(&pair, notes_by([author])).await;
        let saved = checkpoints(&pair).await;
        assert_eq!(saved.len(), 1);
        sizes.push(saved[0].1.len());
    }
    assert_eq!(sizes[0], sizes[39]);

    let _mirror = up_to_date(builder(&pair).named("second").download([geology()])).await;
    assert_eq!(checkpoints(&pair).await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn sync_04_a_live_download_does_not_rewrite_the_checkpoint_but_an_upload_does() {
    let pair = without_nip_77();
    let _mirror = up_to_date(builder(&pair).download([notes_by([2])]).upload([notes_by([1])])).await;
    let before = checkpoints(&pair).await;
    pair.add_there(&[event(2, 1, NOW, "theirs")]);
    sleep(MINUTE).await;
    assert_eq!(checkpoints(&pair).await, before);

    pair.add_here(&notes(0..1)).await;
    sleep(MINUTE).await;
    assert_ne!(checkpoints(&pair).await, before);
    assert_eq!(pair.counts().await, (2, 2));
}

#[tokio::test(start_paused = true)]
async fn sync_05_only_what_was_added_gets_its_history() {
    let pair = without_nip_77();
    pair.add_there(&notes(0..1_000));
    pair.add_there(&[event(2, 1, NOW - DAY, "followed"), event(1, 7, NOW - DAY, "+")]);
    let since = NOW - 990 * HOUR + 1;
    let mut mirror = up_to_date(builder(&pair).download([notes_by([1]).since(since)])).await;
    assert_eq!(served(&pair), 989);

    for (filter, added) in [
        (notes_by([1]), 11),
        (notes_by([1, 2]), 1),
        (notes_by([1, 2]).kinds([1, 7]), 1),
        (notes_by([1]), 0),
        (notes_by([1, 2]), 1),
    ] {
        mirror.set_downloads([filter]);
        reaches(&mut mirror, Status::is_up_to_date).await;
        assert_eq!(served(&pair), added + 1);
    }
    assert_eq!(pair.counts().await, (1_002, 1_002));
    mirror.stop().await;

    download_once(&pair, notes_by([1, 2])).await;
    assert_eq!(served(&pair), 1);
}

#[tokio::test(start_paused = true)]
async fn sync_05_a_filter_with_a_limit_covers_only_itself() {
    let pair = without_nip_77();
    pair.add_there(&notes(0..30));
    for (limit, expected) in [(Some(10), 10), (Some(10), 1), (Some(20), 20), (None, 30)] {
        download_once(
            &pair,
            Filter {
                limit,
                ..notes_by([1])
            },
        )
        .await;
        assert_eq!(served(&pair), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_06_a_restart_overlaps_by_ten_minutes_and_two_more_days_for_gift_wraps() {
    for pair in both_sorts_of_relay() {
        let filter = Filter::default().kinds([1, 1059]);
        download_once(&pair, filter.clone()).await;

        let edge = NOW - 600;
        let found = [
            event(2, 1, NOW + HOUR, ""),
            event(2, 1, edge, ""),
            event(2, 1059, edge - 2 * DAY, ""),
        ];
        pair.add_there(&found);
        pair.add_there(&[event(2, 1, edge - 1, ""), event(2, 1059, edge - 2 * DAY - 1, "")]);
        pair.clock.advance(2 * HOUR);
        download_once(&pair, filter).await;
        assert_eq!(pair.here().await, ids(&found));
    }
}

#[tokio::test(start_paused = true)]
async fn sync_06_a_restart_uploads_new_events_without_reading_the_old_ones() {
    let pair = without_nip_77();
    pair.add_here(&notes(0..50)).await;
    pair.add_there(&notes(0..50));
    up_to_date(builder(&pair).upload([notes_by([1])]))
        .await
        .stop()
        .await;
    assert_eq!(served(&pair), 50);

    pair.add_here(&notes(50..52)).await;
    let _mirror = up_to_date(builder(&pair).upload([notes_by([1])])).await;
    assert_eq!(pair.counts().await, (52, 52));
    assert_eq!(served(&pair), 0);
}

#[tokio::test(start_paused = true)]
async fn sync_06_an_interrupted_history_continues_where_it_was() {
    let pair = without_nip_77();
    pair.relay.change(|script| {
        script.cap = Some(5);
        script.request_rate = Some(Rate::per_minute(12));
    });
    pair.add_there(&notes(0..100));
    let mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
    sleep(MINUTE / 2).await;
    mirror.stop().await;
    let first_run = served(&pair);
    assert!((10..90).contains(&first_run));

    download_once(&pair, notes_by([1, 2])).await;
    assert_eq!(pair.counts().await, (100, 100));
    // The subscription repeats one note, and so does the first page.
    assert_eq!(served(&pair), 100 - first_run + 2);
}

#[tokio::test(start_paused = true)]
async fn sync_06_time_counts_as_contact_unless_the_machine_is_suspended() {
    for is_suspended in [false, true] {
        let pair = without_nip_77();
        let mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
        if is_suspended {
            // The connection still seems to be open, but answers no request.
            pair.relay
                .change(|script| script.random_faults = Some((1, vec![Fault::Stall])));
            pair.clock.advance(2 * HOUR);
            sleep(5 * MINUTE).await;
        } else {
            sleep(120 * MINUTE).await;
        }
        mirror.stop().await;

        pair.relay.change(|script| script.random_faults = None);
        pair.add_there(&[
            event(1, 1, NOW + HOUR, "meanwhile"),
            event(1, 1, NOW + 2 * HOUR, "newest"),
        ]);
        download_once(&pair, notes_by([1])).await;
        assert_eq!(pair.here().await.len(), 1 + usize::from(is_suspended));
    }
}

#[tokio::test(start_paused = true)]
async fn sync_06_an_interrupted_upload_with_an_indivisible_filter_is_completed() {
    let pair = without_nip_77();
    pair.relay.change(|script| {
        script.cap = Some(5);
        script.request_rate = Some(Rate::per_minute(5));
    });
    let stored: Vec<_> = (0..40).map(|n| tagged(1, NOW - n, "")).collect();
    pair.add_here(&stored).await;
    pair.add_there(&stored[..39]);

    let filter = Filter::parse(br#"{"&t":["geology"]}"#).unwrap();
    let mirror = builder(&pair).upload([filter.clone()]).try_start().unwrap();
    sleep(MINUTE / 2).await;
    mirror.stop().await;
    assert_eq!(pair.counts().await, (40, 39));

    let _mirror = up_to_date(builder(&pair).upload([filter])).await;
    assert_eq!(pair.counts().await, (40, 40));
}

#[tokio::test(start_paused = true)]
async fn sync_05_an_author_who_is_followed_again_gets_the_whole_history() {
    for (remaining, waits) in [(vec![], true), (vec![2], true), (vec![2], false)] {
        let pair = without_nip_77();
        pair.add_there(&notes(0..3));
        let mut mirror = up_to_date(builder(&pair).download([notes_by([1, 2])])).await;
        pair.store.delete([notes_by([1])].into()).await.unwrap();
        mirror.set_downloads([notes_by(remaining)]);
        if waits {
            sleep(MINUTE).await;
        }

        pair.add_there(&notes(3..6));
        mirror.set_downloads([notes_by([1, 2])]);
        reaches(&mut mirror, Status::is_up_to_date).await;
        assert_eq!(pair.counts().await, (6, 6));
    }
}
