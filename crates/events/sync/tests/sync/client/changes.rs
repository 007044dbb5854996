//! Filters that change while others are at work.

use std::collections::HashMap;

use esker_events_sync::Status;
use esker_nostr::{Event, Filter, Keys};
use esker_testing::{
    random::Random,
    relay::{Fault, Rate, Reconciliation},
    thorough::sample,
};
use tokio::time::sleep;

use super::{
    DAY, builder, deletion, geology, ids, is_subscription, ms, notes_by, reaches, requests, tagged,
    up_to_date, uploaded,
};
use crate::support::{MINUTE, NOW, Pair, event, notes, script};

fn profiles(authors: impl IntoIterator<Item = u64>) -> Filter {
    notes_by(authors).kinds([0])
}

/// A relay at a distance, which gives out ten events at a time.
fn distant(reconciliation: Reconciliation) -> Pair {
    Pair::new(script(|script| {
        script.reconciliation = reconciliation;
        script.delay = ms(150);
        script.cap = Some(10);
    }))
}

async fn count(pair: &Pair, filter: Filter) -> u64 {
    pair.store.count([filter].into()).await.unwrap()
}

/// The number of requests so far that name this kind.
fn requests_for(pair: &Pair, kind: u16) -> usize {
    let requests = ["REQ", "NEG-OPEN"].map(|verb| pair.relay.heard(verb)).concat();
    let kinds = requests
        .iter()
        .filter_map(|request| request[2]["kinds"].as_array());
    kinds.filter(|kinds| kinds.contains(&kind.into())).count()
}

/// The ways in which an app asks for the profiles on its screen, after some number of changes.
const SCREENS: [fn(u64) -> Vec<Filter>; 4] = [
    |changes| vec![profiles(10..=10 + changes)],
    |changes| vec![profiles(10 + changes.saturating_sub(3)..=10 + changes)],
    |changes| vec![profiles(10..=10 + changes).limit(500)],
    |changes| {
        let authors = 10 + changes.saturating_sub(3)..=10 + changes;
        authors.map(|author| profiles([author])).collect()
    },
];

#[tokio::test(start_paused = true)]
async fn sync_11_generated_changes_neither_stall_nor_repeat_the_other_transfers() {
    const HISTORY: u64 = 40;
    let history = notes(0..40);
    let all_profiles: Vec<_> = (10..130)
        .map(|author| event(author, 0, NOW - DAY - author.cast_signed(), ""))
        .collect();

    for seed in sample(0..80) {
        let mut random = Random::new(seed);
        let sorts = [
            Reconciliation::Supported,
            Reconciliation::Unknown,
            Reconciliation::Ignored,
        ];
        let pair = distant(random.pick(&sorts));
        let delay = random.pick(&[150, 400]);
        pair.relay.change(|script| script.delay = ms(delay));
        pair.add_there(&history);
        pair.add_there(&all_profiles);

        // The changes come every one to four round trips.
        let pause = ms(delay * random.pick(&[2, 4, 7]));
        let screen = SCREENS[usize::try_from(seed).unwrap() % SCREENS.len()];
        let mut feed = notes_by([1]);
        feed.limit = random.pick(&[None, Some(1_000)]);
        let mut mirror = builder(&pair)
            .download([feed.clone()])
            .upload([notes_by([2])])
            .try_start()
            .unwrap();

        let (mut changes, mut written) = (0, Vec::new());
        while count(&pair, notes_by([1]).until(NOW - 1)).await < HISTORY || uploaded(&pair).is_empty() {
            assert!(changes < 100, "seed {seed}: no progress at {}", mirror.status());
            mirror.set_downloads([vec![feed.clone()], screen(changes)].concat());
            changes += 1;
            if changes % 4 == 1 {
                let [theirs, ours] = [1, 2].map(|author| event(author, 1, NOW + changes.cast_signed(), ""));
                pair.add_there(&[theirs]);
                pair.add_here(std::slice::from_ref(&ours)).await;
                written.push(ours);
            }
            sleep(pause).await;
        }

        reaches(&mut mirror, Status::is_up_to_date).await;
        assert!(pair.here().await.is_superset(&ids(&history)), "seed {seed}");
        assert!(
            pair.here()
                .await
                .is_superset(&super::matching(&all_profiles, &screen(changes - 1))),
            "seed {seed}"
        );
        assert_eq!(
            count(&pair, notes_by([1]).since(NOW)).await,
            written.len() as u64,
            "seed {seed}"
        );
        assert_eq!(uploaded(&pair).len(), written.len(), "seed {seed}");
        assert!(pair.there().is_superset(&ids(&written)), "seed {seed}");

        // Only the note at the edge of a page or of a reconciliation is sent again, whatever the changes.
        let served = pair.relay.take_served();
        let old_notes = served
            .iter()
            .filter(|event| event["kind"] == 1 && event["created_at"].as_i64() < Some(NOW));
        let old_notes = old_notes.count() as u64;
        assert!(old_notes <= HISTORY + 10, "seed {seed}: {old_notes}");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_11_a_change_costs_an_unchanged_filter_no_request() {
    for reconciliation in [Reconciliation::Supported, Reconciliation::Unknown] {
        for limit in [None, Some(50)] {
            let mut costs = Vec::new();
            for has_changes in [false, true] {
                let pair = distant(reconciliation.clone());
                pair.add_there(&notes(0..60));
                let feed = Filter {
                    limit,
                    ..notes_by([1])
                };
                let mut mirror = builder(&pair).download([feed.clone()]).try_start().unwrap();

                // Each profile replaces the previous one, whose task is unfinished.
                for author in (10..20).filter(|_| has_changes) {
                    sleep(ms(1_000)).await;
                    mirror.set_downloads([feed.clone(), profiles([author])]);
                    mirror.set_uploads([profiles([author])]);
                }
                reaches(&mut mirror, Status::is_up_to_date).await;
                assert_eq!(count(&pair, notes_by([1])).await, limit.unwrap_or(60));
                costs.push(requests_for(&pair, 1));
            }
            assert_eq!(costs[0], costs[1], "{reconciliation:?}, {limit:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sync_11_a_changed_filter_misses_nothing_and_leaves_no_subscription_behind() {
    let pair = distant(Reconciliation::Unknown);
    // One each for notes and deletions, and one for a successor or a page.
    pair.relay.change(|script| script.most_subscriptions = Some(3));
    let mut mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;

    // They are backdated, so only a subscription can bring them.
    let live: Vec<Event> = notes(0..60);
    for (note, step) in live.iter().zip(0..) {
        if step % 20 == 0 {
            mirror.set_downloads([notes_by([1, 2 + step])]);
        }
        pair.add_there(std::slice::from_ref(note));
        sleep(ms(100)).await;
    }
    reaches(&mut mirror, Status::is_up_to_date).await;
    sleep(MINUTE).await;
    assert_eq!(pair.here().await, ids(&live));

    mirror.set_downloads([]);
    sleep(MINUTE).await;
    assert_eq!(pair.relay.heard("CLOSE").len(), pair.relay.heard("REQ").len());
}

#[tokio::test(start_paused = true)]
async fn sync_11_a_rate_limit_on_a_new_filter_leaves_the_others_open() {
    let pair = distant(Reconciliation::Unknown);
    let mut mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
    let before = requests_for(&pair, 1);

    pair.relay
        .change(|script| script.request_rate = Some(Rate::per_minute(0)));
    mirror.set_downloads([notes_by([1]), profiles([10])]);
    sleep(MINUTE).await;
    pair.add_there(&[event(1, 1, NOW, "live"), event(10, 0, NOW - DAY, "")]);
    sleep(MINUTE).await;
    assert_eq!(pair.counts().await, (1, 2));
    assert!(!mirror.status().is_up_to_date());

    pair.relay.change(|script| script.request_rate = None);
    reaches(&mut mirror, Status::is_up_to_date).await;
    assert_eq!((pair.counts().await, requests_for(&pair, 1)), ((2, 2), before));
}

#[tokio::test(start_paused = true)]
async fn sync_11_a_changed_filter_keeps_its_old_subscription_while_the_rate_is_limited() {
    let pair = distant(Reconciliation::Unknown);
    let mut mirror = up_to_date(builder(&pair).download([notes_by([1]), profiles([10])])).await;
    pair.relay
        .change(|script| script.request_rate = Some(Rate::per_minute(0)));
    mirror.set_downloads([notes_by([1, 2]), profiles([10, 11])]);
    sleep(MINUTE).await;

    pair.add_there(&[event(1, 1, NOW, "live"), event(10, 0, NOW, "live")]);
    sleep(MINUTE).await;
    assert_eq!(pair.counts().await, (2, 2));

    // Once their successors are open, the old subscriptions are closed. The last page's `CLOSE` still waits.
    pair.relay.change(|script| script.request_rate = None);
    reaches(&mut mirror, Status::is_up_to_date).await;
    sleep(MINUTE).await;
    assert_eq!(
        pair.relay.heard("REQ").len() - pair.relay.heard("CLOSE").len(),
        3 + 1
    );
}

#[tokio::test(start_paused = true)]
async fn sync_11_frequent_changes_are_combined_and_leave_half_of_the_time_to_transfers() {
    let pair = distant(Reconciliation::Unknown);
    pair.add_there(&notes(0..200));
    let mut mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
    reaches(&mut mirror, |status| status.figures.stored > 10).await;
    let before = requests(&pair).len();

    for author in 10..70 {
        mirror.set_downloads([notes_by([1]), profiles([author])]);
        sleep(ms(100)).await;
    }

    // Each request takes one round trip. A change subscribes twice: to profiles and to deletions.
    let during: Vec<_> = requests(&pair)[before..].iter().map(is_subscription).collect();
    let turns: Vec<_> = during.chunk_by(|a, b| a == b).map(<[_]>::len).collect();
    assert_eq!(turns[1..8], [2; 7], "{during:?}");
}

#[tokio::test(start_paused = true)]
async fn sync_11_a_polled_relay_gets_subscriptions_again_once_the_filters_fit() {
    let pair = distant(Reconciliation::Unknown);
    pair.relay.change(|script| script.most_subscriptions = Some(3));
    let mut mirror = builder(&pair)
        .download([notes_by([1]), profiles([10])])
        .try_start()
        .unwrap();
    sleep(10 * MINUTE).await;
    assert!(mirror.status().to_string().contains("polled"), "{mirror:?}");

    pair.add_there(&[event(11, 0, NOW - DAY, "")]);
    mirror.set_downloads([notes_by([1]), profiles([10, 11])]);
    reaches(&mut mirror, |status| status.figures.stored == 1).await;

    mirror.set_downloads([notes_by([1])]);
    reaches(&mut mirror, Status::is_up_to_date).await;
}

#[tokio::test(start_paused = true)]
async fn sync_11_a_relay_without_a_spare_subscription_is_polled_again_and_again() {
    let pair = distant(Reconciliation::Unknown);
    pair.relay.change(|script| script.most_subscriptions = Some(2));
    let _mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
    for expected in 1..=3 {
        sleep(3 * MINUTE).await;
        pair.add_there(&[event(1, 1, pair.clock.now(), "")]);
        sleep(2 * MINUTE).await;
        assert_eq!(count(&pair, notes_by([1])).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_12_a_first_page_asks_for_no_more_than_the_relay_allows() {
    let pair = distant(Reconciliation::Unknown);
    pair.relay.change(|script| script.most_limit = Some(100));
    pair.add_there(&notes(0..100));
    pair.add_there(&[event(10, 0, NOW - DAY, ""), event(11, 0, NOW - 2 * DAY, "")]);
    let mut mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
    reaches(&mut mirror, |status| status.figures.stored > 10).await;

    mirror.set_downloads([notes_by([1]), profiles([10, 11])]);
    sleep(ms(2_000)).await;
    assert_eq!(count(&pair, profiles([10, 11])).await, 2);
    assert!(count(&pair, notes_by([1])).await < 100);
}

#[tokio::test(start_paused = true)]
async fn sync_12_an_addition_gets_its_first_page_during_a_long_history_and_the_rest_after_it() {
    for reconciliation in [Reconciliation::Supported, Reconciliation::Unknown] {
        let pair = distant(reconciliation);
        let added: Vec<_> = (0..15).map(|n| tagged(1, NOW - DAY - n, "")).collect();
        pair.add_there(&notes(0..150));
        pair.add_there(&added);
        pair.add_there(&[deletion(2, NOW - DAY, &added[14])]);

        let mut mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
        reaches(&mut mirror, |status| status.figures.stored > 10).await;
        mirror.set_downloads([notes_by([1]), geology()]);

        let mut feed_when = HashMap::new();
        while !mirror.status().is_up_to_date() {
            let feed = count(&pair, notes_by([1])).await;
            feed_when.entry(count(&pair, geology()).await).or_insert(feed);
            sleep(ms(100)).await;
        }
        assert!(feed_when[&10] < 100, "{feed_when:?}");
        assert!(
            feed_when.iter().all(|(added, feed)| *added <= 10 || *feed == 150),
            "{feed_when:?}"
        );
        assert_eq!(count(&pair, geology()).await, 14);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_12_several_additions_get_their_first_pages_in_their_order_before_the_history_ends() {
    let pair = distant(Reconciliation::Unknown);
    pair.add_there(&notes(0..100));
    let mut mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
    reaches(&mut mirror, |status| status.figures.stored > 10).await;
    let before = requests(&pair).len();

    mirror.set_downloads([notes_by([1]), profiles([10]), profiles([11])]);
    mirror.set_uploads([profiles([12])]);
    reaches(&mut mirror, Status::is_up_to_date).await;

    let mut pages = requests(&pair).split_off(before);
    pages.retain(|request| !is_subscription(request));
    let index_of = |author| {
        let authors = profiles([author]).authors;
        pages.iter().position(|page| page.authors == authors).unwrap()
    };
    let history_end = pages
        .iter()
        .rposition(|page| page.until.is_some() && page.kinds == notes_by([]).kinds);
    assert!(index_of(10) < index_of(11));
    assert_eq!(
        [10, 11].map(|author| pages[index_of(author)].limit),
        [Some(500); 2]
    );
    // An added upload filter has no first page.
    assert!((index_of(11)..index_of(12)).contains(&history_end.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn sync_12_a_first_page_that_fails_loses_nothing() {
    for fault in [Fault::Disconnect, Fault::Refuse("blocked: not now".into())] {
        let added: Vec<_> = (0..3).map(|n| event(2, 7, NOW - DAY - n, "+")).collect();
        let reactions = Filter::default()
            .kinds([7])
            .authors([Keys::from_seed(2).public()]);

        // The first run shows which message asks for that page.
        let mut faults = HashMap::new();
        for _ in 0..2 {
            let pair = distant(Reconciliation::Supported);
            pair.relay.change(|script| script.faults.clone_from(&faults));
            pair.add_there(&notes(0..80));
            pair.add_there(&added);
            let mut mirror = builder(&pair).download([notes_by([1])]).try_start().unwrap();
            sleep(ms(2_500)).await;
            mirror.set_downloads([notes_by([1]), reactions.clone()]);
            reaches(&mut mirror, Status::is_up_to_date).await;
            assert_eq!(pair.counts().await, (83, 83));

            let number = pair.relay.number_of(|message| message[2]["limit"] == 500);
            faults.insert(number.unwrap(), fault.clone());
        }
        assert_eq!(faults.len(), 1);
    }
}
