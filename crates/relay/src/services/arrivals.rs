//! Keeps a node's arrivals up to date, and finds out which of their authors are new (RELAY-62).

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{Accepted, Change, Error, Guard as _, LogPage, LogPosition, Observing, PageLimits};
use esker_nostr::{Canonical, EventFields, Filter, PublicKey, SortedList, kind};
use tokio::time::sleep;

use super::{Service, ServiceError};
use crate::{
    node::{Arrival, Node, REMEMBERED},
    settings::has,
};

/// The authors that are looked up at a time, and the pause after that. This bounds the work during a flood.
const LOOK_UPS: usize = 200;
const PAUSE: Duration = Duration::from_secs(1);

/// The events that an author may add during a look-up.
const MARGIN: u64 = 20;

/// Call this after the rooms observe the store.
pub(crate) fn service(node: &Arc<Node>) -> Service {
    let observer = Arc::downgrade(node);
    let observing = Observing::new(&node.store, move |changes| {
        if let Some(node) = observer.upgrade() {
            let now = node.clock.now();
            note(&node, changes, |_| now);
        }
    });
    Service::on_every_node("arrivals", move |node| {
        let _ = &observing;
        run(node)
    })
}

fn note(node: &Arc<Node>, changes: &[Change], mut time_of: impl FnMut(i64) -> i64) {
    let (settings, stranger) = (node.settings(), node.sight(SortedList::default()));
    for change in changes {
        match change {
            Change::Accepted(Accepted {
                offset: Some(offset),
                event,
            }) if settings.own_key != Some(event.pubkey()) => {
                // These have a new key each time.
                let is_wrapped = matches!(event.kind(), kind::GIFT_WRAP | kind::GROUP_MESSAGE);
                let is_public = !is_wrapped
                    && !has(&settings.fixed.private_kinds, &event.kind())
                    && stranger.sees(Canonical::new(event.json()));
                node.arrivals.add(Arrival::new(
                    event,
                    *offset,
                    time_of(event.created_at()),
                    is_public,
                ));
            }
            Change::Accepted(_) => {}
            Change::Removed(removal) => node.arrivals.remove(removal.id),
        }
    }
}

async fn run(node: Arc<Node>) -> Result<(), ServiceError> {
    recall(&node).await?;
    let mut done_to = None;
    loop {
        sleep(PAUSE).await;
        let newest = node.arrivals.newest();
        if newest != done_to && find_new_keys(&node).await? < LOOK_UPS {
            done_to = newest;
        }
    }
}

/// Reads the end of the change log. It has no times, but no event has arrived much earlier than those before it were signed.
async fn recall(node: &Arc<Node>) -> Result<(), Error> {
    let (log, now) = (node.store.log(), node.clock.now());
    let end = log.end().await?;
    let first = end.offset().saturating_sub_unsigned(REMEMBERED as u64).max(0);
    let (mut position, mut latest) = (LogPosition::new(end.epoch(), first).without_removals(end), 0);
    while position.offset() < end.offset() {
        let LogPage::Changes {
            changes,
            next,
            is_end,
        } = log.changes(Some(position), PageLimits::default()).await?
        else {
            break;
        };
        note(node, &changes, |created_at| {
            latest = latest.max(created_at.min(now));
            latest
        });
        position = if is_end { end } else { next };
    }
    Ok(())
}

/// Looks up some authors, those of the newest arrivals first, and returns their number. One is new if the store has nothing else of theirs.
async fn find_new_keys(node: &Node) -> Result<usize, Error> {
    let (arrivals, mut unknown) = (node.arrivals.all(), HashSet::new());
    {
        let mut first_seen = node.arrivals.first_seen.lock();
        if first_seen.len() > REMEMBERED + REMEMBERED / 4 {
            let present: HashSet<_> = arrivals.iter().map(|arrival| arrival.author).collect();
            first_seen.retain(|key, _| present.contains(key));
        }
        for arrival in &arrivals {
            if unknown.len() < LOOK_UPS && arrival.is_public && !first_seen.contains_key(&arrival.author) {
                unknown.insert(arrival.author);
            }
        }
    }
    let mut counts = Vec::new();
    for (key, (events, first)) in tally(&arrivals, &unknown) {
        let filter = Filter::default().authors([key]).limit(events + MARGIN);
        counts.push((key, events, first, node.store.count([filter].into()).await?));
    }
    let later = tally(&node.arrivals.all(), &unknown);
    let verdicts = counts.into_iter().map(|(key, before, first, stored)| {
        let after = later.get(&key).map_or(0, |(events, _)| *events);
        (
            key,
            (stored < before + MARGIN && stored <= before.max(after)).then_some(first),
        )
    });
    node.arrivals.first_seen.lock().extend(verdicts);
    Ok(unknown.len())
}

/// The number of arrivals of each of these authors, and the time of the first.
fn tally(arrivals: &[Arrival], authors: &HashSet<PublicKey>) -> HashMap<PublicKey, (u64, i64)> {
    let mut tallies = HashMap::new();
    for arrival in arrivals
        .iter()
        .filter(|arrival| authors.contains(&arrival.author))
    {
        let (events, first) = tallies.entry(arrival.author).or_default();
        (*events, *first) = (*events + 1, arrival.at);
    }
    tallies
}
