//! How a mirror finds deletion requests, and what it reveals by asking for them.

use std::{collections::BTreeSet, slice};

use esker_events_sync::Status;
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::relay::{Fault, Oversize, Reconciliation};
use tokio::time::sleep;

use super::{
    DAY, HOUR, both_sorts_of_relay, builder, deletion, download_once, first_pages, geology, ids,
    is_for_deletions, is_subscription, notes_by, reaches, requests, served, tagged, texts, up_to_date,
    without_nip_77,
};
use crate::support::{MINUTE, NOW, Pair, event, notes, script};

fn all_deletions() -> Filter {
    Filter::default().kinds([5])
}

fn deletions_by(authors: impl IntoIterator<Item = u64>) -> Filter {
    notes_by(authors).kinds([5])
}

fn deletion_of_address(address: &str) -> Event {
    Keys::from_seed(2).sign(5, NOW - HOUR, &[vec!["a", address]], "")
}

/// Adds the relay's newest request, so that a new subscription brings no other.
fn add_unrelated_request(pair: &Pair) {
    pair.add_there(&[deletion(2, NOW, &event(2, 1, NOW, "elsewhere"))]);
}

/// The filters for deletion requests that the mirror has read, after skipping some `REQ`s.
fn lookups(pair: &Pair, skipped: usize) -> BTreeSet<String> {
    let pages = first_pages(&requests(pair)[skipped..]);
    texts(pages.into_iter().filter(is_for_deletions))
}

#[tokio::test(start_paused = true)]
async fn sync_03_the_subscription_names_the_authors_of_all_filters_or_nobody() {
    let ephemeral = Filter::default().kinds([20_001]);
    let of_any_kind = Filter::default().authors([Keys::from_seed(3).public()]);
    for (downloads, expected) in [
        (
            vec![notes_by([1]), notes_by([2]), of_any_kind],
            deletions_by(1..=3),
        ),
        (vec![notes_by([1]), geology()], all_deletions()),
        (vec![geology(), notes_by([1])], all_deletions()),
        // Nobody can delete an ephemeral event.
        (
            vec![ephemeral, notes_by([1]).kinds([1, 20_001])],
            deletions_by([1]),
        ),
    ] {
        let pair = without_nip_77();
        let _mirror = up_to_date(builder(&pair).download(downloads)).await;
        let mut subscriptions = requests(&pair);
        subscriptions.retain(|request| is_subscription(request) && is_for_deletions(request));
        assert_eq!(subscriptions, [expected.limit(1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_request_without_a_stored_target_is_kept_only_if_a_filter_matches_it() {
    let pair = without_nip_77();
    let _mirror = up_to_date(builder(&pair).download([geology(), deletions_by([2])])).await;
    let unrelated = [2, 3].map(|author| deletion(author, NOW, &event(author, 1, NOW, "elsewhere")));
    pair.add_there(&unrelated);
    sleep(MINUTE).await;
    assert_eq!(pair.here().await, ids(&unrelated[..1]));
}

#[tokio::test(start_paused = true)]
async fn sync_03_only_a_gap_of_over_an_hour_in_a_filter_without_authors_needs_a_lookup() {
    let note = tagged(1, NOW - DAY, "note");
    let since = NOW - 600;
    for (filter, gap, expected) in [
        (geology(), HOUR, all_deletions().since(since)),
        (
            geology(),
            HOUR + 1,
            all_deletions().tag('e', [note.id().to_string().as_str()]),
        ),
        (notes_by([2, 3]), 20 * HOUR, deletions_by([2, 3]).since(since)),
    ] {
        let pair = without_nip_77();
        pair.add_there(slice::from_ref(&note));
        download_once(&pair, filter.clone()).await;

        let before = requests(&pair).len();
        pair.clock.advance(gap);
        download_once(&pair, filter).await;
        assert_eq!(lookups(&pair, before), texts([expected]), "after {gap} s");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_lookup_names_each_id_and_each_address_of_a_long_history() {
    let pair = without_nip_77();
    let author = Keys::from_seed(2).public();
    // A lookup takes 250 events, and a request names 100 addresses. The first lookup ends inside a second.
    let articles: Vec<_> = (0..275)
        .map(|n| tagged(30_023, NOW - DAY - n / 20, &n.to_string()))
        .collect();
    pair.add_there(&articles);
    pair.add_there(&[event(2, 0, NOW - 2 * DAY, ""), event(2, 3, NOW - 2 * DAY, "")]);

    let deleted = (0..240).step_by(15).chain(240..275);
    let mut expected: Vec<_> = deleted
        .map(|n| match n % 2 {
            0 => deletion(2, NOW - HOUR, &articles[n]),
            _ => deletion_of_address(&format!("30023:{author}:{n}")),
        })
        .collect();
    expected.push(deletion_of_address(&format!("0:{author}")));
    expected.push(deletion_of_address(&format!("3:{author}:")));
    pair.add_there(&expected);
    add_unrelated_request(&pair);

    let feed = notes_by([2]).kinds([0, 3, 30_023]);
    download_once(&pair, feed.clone()).await;
    assert!(pair.here().await.is_superset(&ids(&expected)));
    let left = pair.store.count([feed].into()).await.unwrap();
    assert_eq!(left, 277 - expected.len() as u64);
}

#[tokio::test(start_paused = true)]
async fn sync_03_an_old_request_is_looked_up_for_an_added_filter_and_in_a_full_comparison() {
    for occasion in ["added", "added between runs", "comparison"] {
        let pair = without_nip_77();
        let note = event(2, 1, NOW - 3 * DAY, "cached");
        let request = deletion(2, NOW - 2 * DAY, &note);
        pair.add_here(slice::from_ref(&note)).await;
        add_unrelated_request(&pair);

        let authors = if occasion == "comparison" { 1..=2 } else { 1..=1 };
        download_once(&pair, notes_by(authors.clone())).await;
        pair.add_there(slice::from_ref(&request));
        let mut mirror = up_to_date(builder(&pair).download([notes_by(authors)])).await;
        assert_eq!(pair.here().await, ids([&note]), "{occasion}");

        match occasion {
            "added" => mirror.set_downloads([notes_by(1..=2)]),
            "comparison" => mirror.compare_now(),
            _ => {
                mirror.stop().await;
                mirror = builder(&pair).download([notes_by(1..=2)]).try_start().unwrap();
            }
        }
        reaches(&mut mirror, Status::is_up_to_date).await;
        assert_eq!(pair.here().await, ids([&request]), "{occasion}");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_03_events_from_elsewhere_get_their_deletions_whatever_their_dates_and_filters() {
    // The first event is neither the oldest nor the newest.
    let dates = [
        (3, NOW - 5 * DAY),
        (4, NOW - 9 * DAY),
        (5, NOW - DAY),
        (6, NOW - 4 * DAY),
    ];
    let notes = dates.map(|(author, time)| event(author, 1, time, ""));
    let expected = dates.map(|(author, time)| deletion(author, time + 1, &event(author, 1, time, "")));

    let pair = without_nip_77();
    pair.add_there(&expected);
    add_unrelated_request(&pair);
    let _mirror = up_to_date(builder(&pair).download([notes_by(2..=5), notes_by([6])])).await;

    pair.add_here(&notes).await;
    sleep(MINUTE).await;
    assert_eq!(pair.here().await, ids(&expected));
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_request_that_a_lookup_has_discarded_is_read_again_for_a_later_arrival() {
    let pair = without_nip_77();
    let notes = ["first", "second"].map(|content| event(2, 1, NOW - DAY, content));
    let expected = notes.each_ref().map(|note| deletion(2, NOW - HOUR, note));
    pair.add_there(&expected);
    let _mirror = up_to_date(builder(&pair).download([notes_by([2])])).await;

    for note in notes {
        pair.add_here(&[note]).await;
        sleep(MINUTE).await;
    }
    assert_eq!(pair.here().await, ids(&expected));
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_note_from_before_its_author_was_followed_gets_its_deletion() {
    let pair = without_nip_77();
    let mut mirror = up_to_date(builder(&pair).download([notes_by([1])])).await;
    sleep(2 * MINUTE).await;
    let note = event(3, 1, NOW + 10, "");
    let request = deletion(3, NOW + 20, &note);
    // The new subscription brings only the newer request.
    pair.add_there(&[request.clone(), deletion(2, NOW + 30, &note)]);
    mirror.set_downloads([notes_by(1..=3)]);
    reaches(&mut mirror, Status::is_up_to_date).await;

    pair.add_here(&[note]).await;
    sleep(MINUTE).await;
    assert_eq!(pair.here().await, ids([&request]));
}

#[tokio::test(start_paused = true)]
async fn sync_03_a_refused_filter_of_the_app_is_retried_even_if_it_asks_for_deletions() {
    let pair = without_nip_77();
    let refusal = Fault::Refuse("blocked: not now".into());
    pair.relay.change(|script| script.faults = [(2, refusal)].into());
    let _mirror = up_to_date(builder(&pair).download([geology(), all_deletions()])).await;
}

#[tokio::test(start_paused = true)]
async fn sync_03_without_its_subscription_a_deletion_arrives_after_a_gap_or_a_comparison() {
    for occasion in ["suspension", "comparison", "reconnection"] {
        let pair = without_nip_77();
        let refusal = Fault::Refuse("blocked: name an author or a tag".into());
        pair.relay.change(|script| script.faults = [(2, refusal)].into());
        let note = tagged(1, NOW - DAY, "granite");
        pair.add_there(slice::from_ref(&note));
        let mirror = builder(&pair).download([geology()]).try_start().unwrap();
        sleep(MINUTE).await;

        let request = deletion(2, NOW - HOUR, &note);
        pair.add_there(slice::from_ref(&request));
        add_unrelated_request(&pair);
        sleep(MINUTE).await;
        assert_eq!(pair.here().await, ids([&note]));

        match occasion {
            "suspension" => pair.clock.advance(HOUR / 2),
            "comparison" => mirror.compare_now(),
            _ => mirror.reconnect_now(),
        }
        sleep(2 * MINUTE).await;
        assert_eq!(pair.here().await, ids([&request]), "{occasion}");

        // Only a new connection asks for the subscription again.
        let is_still_refused = mirror.status().to_string().contains("arrive late");
        assert_eq!(is_still_refused, occasion != "reconnection");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_10_a_lookup_for_local_events_names_their_authors_and_the_day_before_the_oldest() {
    let pair = without_nip_77();
    let midnight = NOW - NOW % DAY - 3 * DAY;
    pair.add_here(&[event(2, 1, NOW - HOUR, ""), event(3, 1, midnight + HOUR, "")])
        .await;

    download_once(&pair, notes_by(1..=4)).await;
    let expected = deletions_by([2, 3]).since(midnight - DAY);
    assert_eq!(lookups(&pair, 0), texts([expected]));
}

#[tokio::test(start_paused = true)]
async fn sync_10_a_draft_or_a_message_is_looked_up_only_if_the_filter_names_its_owner() {
    let [author, recipient] = [1, 2].map(|seed| Keys::from_seed(seed).public());
    let recipient_hex = recipient.to_string();
    let tags = [vec!["t", "geology"], vec!["p", &recipient_hex]];
    let midnight = NOW - NOW % DAY;

    for kind in [4, 1059, 30_024, 30_403, 31_234] {
        let owner = if kind == 1059 { recipient } else { author };
        for (filter, named) in [
            (Filter::default().tag('t', ["geology"]), None),
            (Filter::default().authors([author]), Some(author)),
            (
                Filter::default().tag('p', [recipient_hex.as_str()]),
                Some(recipient),
            ),
        ] {
            let pair = without_nip_77();
            pair.add_here(&[Keys::from_seed(1).sign(kind, midnight, &tags, "")])
                .await;
            download_once(&pair, filter.clone()).await;

            let lookup = all_deletions().authors([owner]).since(midnight - DAY);
            let expected = (named == Some(owner)).then_some(lookup);
            assert_eq!(lookups(&pair, 0), texts(expected), "kind {kind}, {filter}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sync_10_a_lookup_names_no_author_whose_events_are_outside_the_filters() {
    let pair = without_nip_77();
    let midnight = NOW - NOW % DAY - 3 * DAY;
    let downloads = [notes_by([2]).until(midnight), notes_by([3])];
    let _mirror = up_to_date(builder(&pair).download(downloads)).await;
    let before = requests(&pair).len();

    let arrivals = [(3, midnight), (2, midnight + 1), (3, midnight + 2), (4, midnight)];
    pair.add_here(&arrivals.map(|(author, time)| event(author, 1, time, "")))
        .await;
    sleep(MINUTE).await;
    assert_eq!(
        lookups(&pair, before),
        texts([deletions_by([3]).since(midnight - DAY)])
    );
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
