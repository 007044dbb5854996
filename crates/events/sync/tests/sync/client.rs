//! The mirror of a client. A sleep on the paused clock returns only when nothing else can happen first.

mod calls;
mod changes;
mod comparisons;
mod deletions;
mod filters;
mod probing;
mod resuming;

use std::{collections::BTreeSet, slice, time::Duration};

use esker_events_api::Indexes;
use esker_events_sync::{ClientMirror, ClientMirrorBuilder, Direction, Phase, Status, client_mirror};
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::{
    random::Random,
    relay::{Auth, Fault, Oversize, Rate, Reconciliation},
    thorough::scaled,
};
use tokio::time::{sleep, timeout};

use crate::support::{MINUTE, NOW, Pair, event, notes, script};

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;

fn without_nip_77() -> Pair {
    Pair::new(script(|script| script.reconciliation = Reconciliation::Unknown))
}

fn both_sorts_of_relay() -> impl Iterator<Item = Pair> {
    [Reconciliation::Supported, Reconciliation::Unknown]
        .into_iter()
        .map(|reconciliation| Pair::new(script(|script| script.reconciliation = reconciliation)))
}

fn builder(pair: &Pair) -> ClientMirrorBuilder {
    client_mirror(pair.synchronisation(Direction::Both), Indexes::default())
}

fn notes_by(authors: impl IntoIterator<Item = u64>) -> Filter {
    let keys = authors.into_iter().map(|seed| Keys::from_seed(seed).public());
    Filter::default().kinds([1]).authors(keys)
}

fn geology() -> Filter {
    Filter::default().kinds([1, 30_023]).tag('t', ["geology"])
}

fn tagged(kind: u16, created_at: i64, content: &str) -> Event {
    Keys::from_seed(2).sign(
        kind,
        created_at,
        &[vec!["t", "geology"], vec!["d", content]],
        content,
    )
}

fn deletion(author: u64, created_at: i64, target: &Event) -> Event {
    Keys::from_seed(author).sign(5, created_at, &[vec!["e", &target.id().to_string()]], "")
}

fn ids<'a>(events: impl IntoIterator<Item = &'a Event>) -> BTreeSet<String> {
    events.into_iter().map(|event| event.id().to_string()).collect()
}

/// The number of distinct events that the relay has sent since the last call. Each subscription gets one.
fn served(pair: &Pair) -> usize {
    let events = pair.relay.take_served();
    let ids: BTreeSet<_> = events.iter().map(|event| event["id"].as_str()).collect();
    ids.len()
}

/// The ids of the events that the mirror has sent, with repetitions.
fn uploaded(pair: &Pair) -> Vec<String> {
    let messages = pair.relay.heard("EVENT");
    let ids = messages.iter().map(|message| message[1]["id"].as_str().unwrap());
    ids.map(str::to_owned).collect()
}

/// The filters of all `REQ`s so far, in their order.
fn requests(pair: &Pair) -> Vec<Filter> {
    let messages = pair.relay.heard("REQ");
    let filters = messages.iter().map(|message| message[2].to_string());
    filters
        .map(|json| Filter::parse(json.as_bytes()).unwrap())
        .collect()
}

/// A mirror subscribes with a limit of 1.
fn is_subscription(request: &Filter) -> bool {
    request.limit == Some(1)
}

fn is_for_deletions(request: &Filter) -> bool {
    request.kinds.as_deref() == Some(&[5])
}

/// The requests that begin to read a filter page by page, without their limits.
fn first_pages(requests: &[Filter]) -> Vec<Filter> {
    let pages = requests
        .iter()
        .filter(|request| !is_subscription(request) && request.until.is_none());
    pages
        .map(|request| Filter {
            limit: None,
            ..request.clone()
        })
        .collect()
}

/// Filters in a form that compares equal in any order.
fn texts(filters: impl IntoIterator<Item = Filter>) -> BTreeSet<String> {
    filters.into_iter().map(|filter| filter.to_string()).collect()
}

/// A number of milliseconds.
const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

async fn checkpoints(pair: &Pair) -> Vec<(String, Vec<u8>)> {
    pair.store
        .log()
        .states_after(String::new(), String::new())
        .await
        .unwrap()
}

/// Waits for a status, but not so long that a retry or a full comparison could hide a fault.
async fn reaches(mirror: &mut ClientMirror, is_wanted: impl Fn(&Status) -> bool) {
    let waiting = async {
        while !is_wanted(&mirror.status()) {
            mirror.next_status().await.unwrap();
        }
    };
    let reached = timeout(50 * MINUTE, waiting).await;
    assert!(reached.is_ok(), "the mirror stays at: {}", mirror.status());
}

async fn up_to_date(builder: ClientMirrorBuilder) -> ClientMirror {
    let mut mirror = builder.try_start().unwrap();
    reaches(&mut mirror, Status::is_up_to_date).await;
    mirror
}

/// Runs an app that exits as soon as it is up to date.
async fn download_once(pair: &Pair, filter: Filter) {
    up_to_date(builder(pair).download([filter])).await.stop().await;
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
async fn sync_01_the_key_authenticates_and_stays_out_of_debug_output() {
    let mut pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
    pair.url = "ws://scripted.test/?token=hunter2";
    pair.add_there(&notes(0..3));
    let builder = builder(&pair)
        .authenticating(Keys::from_seed(7))
        .download([notes_by([1])]);
    let text = format!("{builder:?}");
    assert!(
        text.contains("scripted.test") && !text.contains("hunter2") && !text.contains("Keys"),
        "{text}"
    );

    let _mirror = up_to_date(builder).await;
    assert_eq!(pair.counts().await, (3, 3));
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

fn random_filters(random: &mut Random) -> Vec<Filter> {
    let mut filters = Vec::new();
    for _ in 0..random.below(3) {
        let mut sometimes = || random.below(3) == 0;
        let mut filter = if sometimes() {
            Filter::default()
        } else {
            notes_by((1..=3).filter(|_| !sometimes()))
        };
        if !sometimes() {
            filter = filter.kinds([1, 7].into_iter().filter(|_| !sometimes()));
        }
        if sometimes() {
            filter = filter.tag('t', ["a", "b"].into_iter().filter(|_| !sometimes()));
        }
        filter.since = sometimes().then(|| NOW - 9 * DAY + i64::from(sometimes()));
        filter.until = sometimes().then(|| NOW - 9 * DAY + i64::from(sometimes()));
        filters.push(filter);
    }
    filters
}

fn random_event(random: &mut Random, created_at: i64, content: &str) -> Event {
    let tags: Vec<_> = ["a", "b"]
        .into_iter()
        .filter(|_| random.below(2) == 0)
        .map(|tag| vec!["t", tag])
        .collect();
    let author = Keys::from_seed([1, 2, 3][random.below(3)]);
    author.sign([1, 7][random.below(2)], created_at, &tags, content)
}

fn matching(events: &[Event], filters: &[Filter]) -> BTreeSet<String> {
    ids(events
        .iter()
        .filter(|event| filters.iter().any(|filter| filter.matches(*event))))
}

#[tokio::test(start_paused = true)]
async fn sync_02_generated_changes_and_crashes_lose_nothing_and_leak_nothing() {
    for seed in 0..scaled(12, 100) {
        for pair in both_sorts_of_relay() {
            // The rate limit and the delays leave tasks unfinished when the next change comes.
            let mut random = Random::new(seed);
            pair.relay.change(|script| {
                script.request_rate = random.once_in(2).then(|| Rate::per_minute(8));
                script.delay = ms(random.pick(&[0, 150, 900]));
                script.reconciliation_delay = ms(random.pick(&[0, 0, 6_000]));
            });
            let mut old_events = |content: &str| -> Vec<Event> {
                (-18..18)
                    .map(|n| random_event(&mut random, NOW - 9 * DAY + n / 4, content))
                    .collect()
            };
            let mut theirs = old_events("theirs");
            let mut ours = old_events("ours");
            pair.add_there(&theirs);
            pair.add_here(&ours).await;

            let mut mirror = builder(&pair).try_start().unwrap();
            let mut sent_before_start = 0;
            for step in 0..10 {
                let downloads = random_filters(&mut random);
                let uploads = random_filters(&mut random);
                if random.below(3) == 0 {
                    mirror.stop().await;
                    // What was on its way still arrives.
                    sleep(ms(1_000)).await;
                    sent_before_start = uploaded(&pair).len();
                    pair.clock.advance(HOUR / 2);
                    mirror = builder(&pair).try_start().unwrap();
                }
                mirror.set_downloads(downloads.clone());
                mirror.set_uploads(uploads.clone());

                let remote_event = random_event(&mut random, pair.clock.now(), "theirs");
                let local_event = random_event(&mut random, pair.clock.now(), &step.to_string());
                pair.add_there(slice::from_ref(&remote_event));
                pair.add_here(slice::from_ref(&local_event)).await;
                theirs.push(remote_event);
                ours.push(local_event.clone());

                sleep(ms(random.pick(&[200, 2_500, 20_000]))).await;
                let context = format!("seed {seed}, step {step}");
                if random.below(2) == 0 {
                    reaches(&mut mirror, Status::is_up_to_date).await;
                    assert!(
                        pair.here().await.is_superset(&matching(&theirs, &downloads)),
                        "{context}"
                    );
                    assert!(pair.there().is_superset(&matching(&ours, &uploads)), "{context}");
                }
                if !uploads.iter().any(|filter| filter.matches(&local_event)) {
                    assert!(!pair.there().contains(&local_event.id().to_string()), "{context}");
                }

                let sent = &uploaded(&pair)[sent_before_start..];
                assert_eq!(sent.len(), BTreeSet::from_iter(sent).len(), "{context}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_feed_learns_of_its_own_deletions_live_and_after_any_gap() {
    for gap in [None, Some(HOUR / 2), Some(2 * HOUR), Some(2 * DAY)] {
        for filter in [geology(), notes_by([2]).kinds([1, 30_023])] {
            let pair = Pair::new(script(|_| {}));
            let kept = tagged(1, NOW - DAY, "kept");
            let note = tagged(1, NOW - DAY, "note");
            pair.add_there(&[kept.clone(), note.clone(), tagged(30_023, NOW - DAY, "article")]);
            let mirror = up_to_date(builder(&pair).download([filter.clone()])).await;
            if gap.is_some() {
                mirror.stop().await;
            }

            let address = format!("30023:{}:article", note.pubkey());
            let by_address = Keys::from_seed(2).sign(5, NOW, &[vec!["a", &address]], "");
            let by_id = deletion(2, NOW, &note);
            let by_stranger = deletion(3, NOW + 1, &kept);
            let unrelated = deletion(2, NOW + 2, &event(2, 1, NOW, "elsewhere"));
            pair.add_there(&[by_address.clone(), by_id.clone(), by_stranger, unrelated]);

            if let Some(gap) = gap {
                pair.clock.advance(gap);
                download_once(&pair, filter).await;
            } else {
                sleep(MINUTE).await;
            }
            assert_eq!(pair.here().await, ids([&kept, &by_address, &by_id]), "{gap:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sync_03_old_deletions_are_looked_up_without_reading_everybodys() {
    let pair = without_nip_77();
    // The first lookup ends in the middle of a second.
    let cached: Vec<_> = (0..270)
        .map(|n| tagged(1, NOW - DAY - n / 20, &n.to_string()))
        .collect();
    pair.add_here(&cached).await;
    for (note, time) in cached[235..].iter().zip(NOW - HOUR..) {
        pair.add_there(&[deletion(2, time, note)]);
    }
    for note in notes(0..20) {
        pair.add_there(&[deletion(1, NOW, &note)]);
    }

    download_once(&pair, geology()).await;
    assert_eq!(pair.store.count([geology()].into()).await.unwrap(), 235);
    assert_eq!(served(&pair), 35 + 1);

    pair.clock.advance(2 * HOUR);
    download_once(&pair, geology()).await;
    assert_eq!(served(&pair), 1);
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_deletion_right_behind_its_note_is_applied() {
    let pair = without_nip_77();
    let _mirror = up_to_date(builder(&pair).download([geology()])).await;
    let note = tagged(1, NOW, "oops");
    let request = deletion(2, NOW, &note);
    pair.add_there(&[note, request.clone()]);
    sleep(MINUTE).await;
    assert_eq!(pair.here().await, ids([&request]));
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_feed_stays_live_if_the_subscription_for_deletions_is_refused() {
    let pair = Pair::new(script(|script| {
        script.faults = [(2, Fault::Refuse("blocked: name an author or a tag".into()))].into();
    }));
    let mut mirror = builder(&pair).download([geology()]).try_start().unwrap();
    sleep(MINUTE).await;
    assert!(mirror.status().to_string().contains("arrive late"), "{mirror:?}");

    let note = tagged(1, NOW, "granite");
    let request = deletion(2, NOW, &note);
    pair.add_there(&[note.clone(), request.clone()]);
    sleep(MINUTE).await;
    assert_eq!(pair.here().await, ids([&note]));

    pair.relay.set_down(true);
    pair.relay.set_down(false);
    reaches(&mut mirror, |status| status.figures.stored == 2).await;
    assert_eq!(pair.here().await, ids([&request]));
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
async fn sync_03_feeds_and_deletions_arrive_within_a_relays_limits() {
    let scripts = [
        script(|script| script.most_subscriptions = Some(1)),
        script(|script| script.most_subscriptions = Some(2)),
        script(|script| script.most_values = Some(10)),
        script(|script| script.reconciliation = Reconciliation::Fatal),
        script(|script| script.most_bytes = Some((2_000, Oversize::Disconnect))),
    ];
    for script in scripts {
        let pair = Pair::new(script.clone());
        let cached: Vec<_> = (0..40).map(|n| tagged(1, NOW - DAY - n, "")).collect();
        pair.add_here(&cached).await;
        pair.add_there(&[
            deletion(2, NOW - HOUR, &cached[0]),
            deletion(2, NOW - HOUR - 1, &cached[1]),
        ]);
        let mut mirror = builder(&pair).download([geology()]).try_start().unwrap();
        reaches(&mut mirror, |status| status.figures.stored == 2).await;

        let now = pair.clock.now();
        pair.add_there(&[tagged(1, now, "new"), deletion(2, now, &cached[2])]);
        reaches(&mut mirror, |status| status.figures.stored == 4).await;
        assert_eq!(
            pair.store.count([geology()].into()).await.unwrap(),
            38,
            "{script:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_ends_when_its_store_closes() {
    let pair = without_nip_77();
    let mut mirror = up_to_date(builder(&pair).download([geology()])).await;
    pair.store.close().await;
    assert_eq!(timeout(MINUTE, mirror.next_status()).await, Ok(None));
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

/// Ends the connection, and lets the mirror or a new one connect again.
async fn interrupt(pair: &Pair, mirror: &mut ClientMirror, restart: Option<ClientMirrorBuilder>) {
    pair.relay.set_down(true);
    pair.relay.set_down(false);
    if let Some(builder) = restart {
        *mirror = builder.try_start().unwrap();
    }
    sleep(3 * MINUTE).await;
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_note_from_another_relay_gets_its_deletion() {
    for (time, is_stopped) in [(NOW - DAY, false), (NOW - DAY, true), (NOW + 30, false)] {
        let pair = without_nip_77();
        let note = tagged(1, time, "deleted");
        let request = deletion(2, time + 1, &note);
        pair.add_there(&[request.clone(), deletion(3, NOW, &note)]);
        let mirror = up_to_date(builder(&pair).download([geology()])).await;
        if is_stopped {
            mirror.stop().await;
        }

        let mut other = without_nip_77();
        other.store = std::sync::Arc::clone(&pair.store);
        other.url = "ws://other.test";
        other.add_there(&[note]);
        download_once(&other, geology()).await;
        if is_stopped {
            download_once(&pair, geology()).await;
        }
        sleep(MINUTE).await;
        assert_eq!(pair.here().await, ids([&request]), "{time}, {is_stopped}");
    }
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

#[tokio::test(start_paused = true)]
async fn sync_10_a_download_names_no_local_event() {
    for pair in both_sorts_of_relay() {
        let tags = [vec!["t", "geology"], vec!["d", "secret-title"]];
        let draft = Keys::from_seed(1).sign(30_024, NOW - HOUR, &tags, "");
        let article = tagged(30_023, NOW - HOUR, "secret-title");
        let public = tagged(1, NOW - DAY, "public");
        pair.add_here(&[draft.clone(), article.clone()]).await;
        pair.add_there(slice::from_ref(&public));
        download_once(&pair, Filter::default().tag('t', ["geology"])).await;

        let heard = ["REQ", "COUNT", "EVENT", "NEG-OPEN", "NEG-MSG"].map(|verb| pair.relay.heard(verb));
        let heard = format!("{heard:?}");
        assert!(heard.contains(&public.id().to_string()));
        assert!(!heard.contains("secret-title"));
        assert!(!heard.contains(&draft.pubkey().to_string()));
        for id in ids([&draft, &article]) {
            assert!(!heard.contains(&id), "{heard}");
        }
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

#[tokio::test(start_paused = true)]
async fn sync_09_a_demand_for_authentication_is_shown_once_and_ends_with_it() {
    for restarts in [false, true] {
        let pair = Pair::new(script(|script| script.auth = Auth::OnRefusal));
        pair.add_there(&notes(0..3));
        let app = || builder(&pair).download([notes_by([1])]);
        let mut mirror = app().try_start().unwrap();
        sleep(3 * MINUTE).await;
        let line = mirror.status().to_string();
        assert_eq!(line.matches("auth-required").count(), 1, "{line}");
        assert!(!line.contains('{') && line.len() < 250, "{line}");

        pair.relay.change(|script| script.auth = Auth::Never);
        interrupt(&pair, &mut mirror, restarts.then(app)).await;
        assert_eq!(pair.counts().await, (3, 3));
        assert!(mirror.status().is_up_to_date(), "{mirror:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn relay_46_both_mirrors_split_a_filter_over_which_the_relay_hangs_up() {
    for is_client in [false, true] {
        for pair in both_sorts_of_relay() {
            pair.relay
                .change(|script| script.most_bytes = Some((2_000, Oversize::Disconnect)));
            pair.add_there(&notes(0..5));
            if is_client {
                download_once(&pair, notes_by(1..70)).await;
            } else {
                let mirror = pair.mirror(Direction::Down, notes_by(1..70));
                sleep(50 * MINUTE).await;
                assert!(mirror.status().is_up_to_date(), "{}", mirror.status());
            }
            assert_eq!(pair.counts().await, (5, 5));
        }
    }
}
