//! Generated changes of the filters, with crashes between them.

use std::{collections::BTreeSet, slice};

use esker_events_sync::Status;
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::{random::Random, relay::Rate, thorough::scaled};
use tokio::time::sleep;

use super::{DAY, HOUR, both_sorts_of_relay, builder, matching, ms, notes_by, reaches, uploaded};
use crate::support::NOW;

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
