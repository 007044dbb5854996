//! Keeps a node's arrivals up to date, and finds out which of their authors are new (RELAY-62).
//!
//! After a start, [`recall`] reads the latest arrivals from the change log. From then on, an observer of the store adds
//! them. An author is *new* if the store had no event of theirs before their arrival.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use esker_events_api::{
    Accepted, Change, Error, EventStore, Guard as _, LogPage, LogPosition, Observing, PageLimits, Pager,
    Query,
    audience::{self, Reaches},
};
use esker_nostr::{Canonical, Event, EventFields, Filter, SortedList, kind};
use tokio::time::sleep;

use super::{Service, ServiceError};
use crate::{
    node::{Arrival, Node, REMEMBERED},
    settings::{DAY, has},
};

/// The number of authors that are looked up at a time, and the pause after that. This bounds the work during
/// a flood.
const LOOK_UPS: usize = 200;
const PAUSE: Duration = Duration::from_secs(1);

/// Returns the service. Call this after the rooms have registered their observer of the store, because the rooms decide
/// whether an arrival is public.
pub(crate) fn service(node: &Arc<Node>) -> Service {
    // The observer ignores changes until `prepared` sets this cell, because the node cannot tell which events count
    // before it has loaded its key and its rooms. `recall` reads the events that arrive earlier.
    let loaded_node = Arc::new(OnceLock::new());
    let observer = Arc::clone(&loaded_node);
    let observing = Observing::new(&node.store, move |changes| {
        if let Some(node) = observer.get().and_then(Weak::<Node>::upgrade) {
            let now = node.clock.now();
            note(&node, changes, |_| now);
        }
    });

    Service::on_every_node("arrivals", move |node| {
        // This moves `observing` into the closure, so that the observer stays registered as long as the service exists.
        let _ = &observing;
        look_up_authors(node)
    })
    .prepared(move |node| {
        loaded_node.get_or_init(|| Arc::downgrade(&node));
        async { Ok(()) }
    })
}

/// Adds stored events to the arrivals, and takes removed ones out. Ephemeral events, which have no offset, and the
/// relay's own events do not count. `time_of` turns an event's `created_at` into its time of arrival.
fn note(node: &Arc<Node>, changes: &[Change], mut time_of: impl FnMut(i64) -> i64) {
    let settings = node.settings();
    // An event is public only if a client that has not authenticated can see it, bans aside.
    let stranger = node.visibility(SortedList::default()).for_new_events();

    for change in changes {
        match change {
            Change::Accepted(Accepted {
                offset: Some(offset),
                event,
            }) if settings.own_key != Some(event.pubkey()) => {
                // These encrypted kinds are signed with a throwaway key, so they say nothing about an author.
                let is_wrapped = matches!(event.kind(), kind::GIFT_WRAP | kind::GROUP_MESSAGE);
                let is_public = !is_wrapped
                    && !has(&settings.fixed.private_kinds, &event.kind())
                    && stranger.sees(Canonical::new(event.stored()));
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

/// Loads the earlier arrivals, and then keeps looking up whether the authors of arrivals are new to the store.
async fn look_up_authors(node: Arc<Node>) -> Result<(), ServiceError> {
    recall(&node).await?;
    loop {
        sleep(PAUSE).await;
        for first in node.arrivals.take_unknown(LOOK_UPS) {
            // `None` records that the author was looked up, and is not new.
            let seen = is_first(&*node.store, &first).await?.then_some(first.at);
            node.arrivals.first_seen.lock().insert(first.author, seen);
        }
    }
}

/// Loads the arrivals from before the node's start, from the end of the change log.
///
/// The log has no times. An event cannot have arrived much earlier than the events before it were signed, so
/// the latest `created_at` so far serves as its time.
async fn recall(node: &Arc<Node>) -> Result<(), Error> {
    let log = node.store.log();
    let now = node.clock.now();
    let end = log.end().await?;
    let first = end.offset().saturating_sub_unsigned(REMEMBERED as u64).max(0);

    // Earlier removals are not needed, because the log omits the events that they removed.
    let mut position = LogPosition::new(end.epoch(), first).without_removals(end);
    let mut latest = 0;
    let mut recalled = 0;
    while position.offset() < end.offset() {
        // Any other page means that the log cannot be read from this position, so the rest is given up.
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
        recalled += changes.len();
        position = if is_end { end } else { next };
    }

    // The log has more than `REMEMBERED` offsets, but the last ones have yielded under half as many changes. Many of
    // those offsets may have been skipped, so search by date too.
    if first > 0 && recalled < REMEMBERED / 2 {
        recall_by_date(node, now).await?;
    }
    Ok(())
}

/// Adds the events of the last week, by their `created_at`. A restore or a database fail-over skips a range of
/// offsets, so the last offsets of the log may have none of these events.
async fn recall_by_date(node: &Arc<Node>, now: i64) -> Result<(), Error> {
    let filter = Filter::default().since(now - 7 * DAY).limit(REMEMBERED as u64);
    let mut pager = Pager::unbudgeted(Query::new([filter]));
    let read = |query| audience::page(&*node.store, query, Reaches::default());
    while let Some(page) = pager.read(read).await? {
        let mut changes = Vec::new();
        for (json, offset) in page.events.into_iter().zip(page.offsets) {
            changes.extend(Event::from_canonical(json).map(|event| {
                Change::Accepted(Accepted {
                    offset: Some(offset),
                    event: Arc::new(event),
                })
            }));
        }
        note(node, &changes, |created_at| created_at.min(now));
    }
    Ok(())
}

/// Returns `true` if the store has no earlier event by this author. It may have later ones, of which this
/// node has not heard yet.
async fn is_first(store: &dyn EventStore, arrival: &Arrival) -> Result<bool, Error> {
    let mut pager = Pager::new(Query {
        // The query sees only the events that were stored before this arrival.
        as_of: Some(arrival.offset - 1),
        ..Query::new([Filter::default().authors([arrival.author]).limit(1)])
    });
    while let Some(earlier) = pager.page(store).await? {
        if !earlier.offsets.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use esker_events_api::Options;
    use esker_events_memory::MemoryStore;
    use esker_nostr::Keys;

    use super::*;

    #[tokio::test]
    async fn relay_62_a_key_is_new_even_if_the_store_is_ahead_of_the_node() {
        let store = MemoryStore::open(Options::default());
        let notes = [20, 10, 30].map(|time| Arc::new(Keys::from_seed(1).sign::<&str>(1, time, &[], "")));
        store.insert_batch(notes.to_vec()).await;
        for (offset, note) in (1..).zip(&notes) {
            let arrival = Arrival::new(note, offset, 0, true);
            assert_eq!(is_first(&store, &arrival).await.unwrap(), offset == 1);
        }
    }
}
