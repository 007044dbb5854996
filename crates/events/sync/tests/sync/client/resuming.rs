//! What a mirror asks for after an interruption, and what its checkpoint saves it.

use esker_events_sync::Status;
use esker_nostr::{Filter, Keys};
use esker_testing::relay::Rate;
use tokio::time::sleep;

use super::{
    DAY, builder, checkpoints, download_once, first_pages, interrupt, is_for_deletions, notes_by, reaches,
    requests, texts, up_to_date, without_nip_77,
};
use crate::support::{MINUTE, NOW, Pair, notes};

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
