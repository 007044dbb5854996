//! Keeps a node's arrivals up to date, and finds out which of their authors are new (RELAY-62).

use std::{collections::HashMap, sync::Arc, time::Duration};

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
const PAUSE: Duration = Duration::from_secs(2);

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
    loop {
        sleep(PAUSE).await;
        find_new_keys(&node).await?;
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

/// Looks up some authors, those of the newest arrivals first. One is new if the store has nothing else of theirs.
pub(crate) async fn find_new_keys(node: &Node) -> Result<(), Error> {
    let arrivals = node.arrivals.all();
    let (known, mut unknown) = (tally(&arrivals), Vec::new());
    {
        let mut first_seen = node.arrivals.first_seen.lock();
        first_seen.retain(|key, _| known.contains_key(key));
        for arrival in arrivals.iter().filter(|arrival| arrival.is_public) {
            if unknown.len() < LOOK_UPS
                && !first_seen.contains_key(&arrival.author)
                && !unknown.contains(&arrival.author)
            {
                unknown.push(arrival.author);
            }
        }
    }
    if unknown.is_empty() {
        return Ok(());
    }
    let mut counts = Vec::new();
    for key in unknown {
        // The margin is for events that arrive meanwhile.
        let limit = known[&key].0 + 100;
        let filter = Filter::default().authors([key]).limit(limit);
        counts.push((key, node.store.count([filter].into()).await?, limit));
    }
    let later = tally(&node.arrivals.all());
    let verdicts = counts.into_iter().map(|(key, stored, limit)| {
        let ((before, first), after) = (known[&key], later.get(&key).map_or(0, |(events, _)| *events));
        (
            key,
            (stored < limit && stored <= before.max(after)).then_some(first),
        )
    });
    node.arrivals.first_seen.lock().extend(verdicts);
    Ok(())
}

/// The number of each author's arrivals, and the time of the first.
fn tally(arrivals: &[Arrival]) -> HashMap<PublicKey, (u64, i64)> {
    let mut authors = HashMap::new();
    for arrival in arrivals {
        let (events, first) = authors.entry(arrival.author).or_default();
        (*events, *first) = (*events + 1, arrival.at);
    }
    authors
}
