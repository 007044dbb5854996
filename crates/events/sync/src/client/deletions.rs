//! Finds the deletion requests (NIP-09) for the events that a client has stored (SYNC-03).
//!
//! A deletion request has neither the kind nor the hashtags of its target, so the download filters miss it. The client
//! therefore subscribes to the relay's new deletion requests, and discards those that delete nothing in its store.
//!
//! Older requests are found by a *lookup*: a task that reads stored events, and is replaced by tasks that ask the relay
//! for their deletion requests.
//!
//! Asking must not reveal private events to the relay. The store does not know where an event came from, so a lookup
//! names an event only if this relay has recently sent it (`is_from_relay`). For any other event, it asks for all
//! requests of the event's *owner*: the author, or the recipient of a gift wrap.

use std::collections::BTreeSet;

use esker_events_api::{Address, EventStore, sums::PRIVATE};
use esker_nostr::{Canonical, Event, EventFields as _, EventId, Filter, kind};

use super::Client;
use crate::{
    Direction, Error,
    catch_up::{Purpose, Task},
};

/// The most ids, and the most addresses, that one lookup names.
const IDS_PER_LOOKUP: usize = 250;
const ADDRESSES_PER_LOOKUP: usize = 100;

/// The kinds of drafts: of articles (NIP-23), of listings (NIP-99) and of any event (NIP-37).
const DRAFTS: [u16; 3] = [30_024, 30_403, 31_234];
const DAY: i64 = 86_400;

/// The filter for all deletion requests that may concern the events of some filters.
/// Returns `None` if the filters match nothing that can be deleted.
pub(super) fn requests_for(downloads: &[Filter]) -> Option<Filter> {
    let requests = Filter::default().kinds([kind::DELETION]);
    let mut authors = Vec::new();
    for filter in downloads {
        if filter
            .kinds
            .as_ref()
            .is_none_or(|kinds| kinds.iter().copied().any(is_deletable))
        {
            match &filter.authors {
                Some(more) => authors.extend_from_slice(more),
                None => return Some(requests),
            }
        }
    }
    (!authors.is_empty()).then(|| requests.authors(authors))
}

fn is_deletable(kind: u16) -> bool {
    !kind::is_ephemeral(kind) && !matches!(kind, kind::DELETION | kind::VANISH)
}

/// The task that looks up the deletion requests for the stored events of a filter, from a time on.
pub(super) fn lookup_task(filter: &Filter, since: i64) -> Task {
    let unlimited = Filter {
        limit: None,
        ..filter.clone()
    };
    Task::new(unlimited, Direction::Down).with_purpose(Purpose::DeletionLookup { since })
}

/// The task that reads the deletion requests that match a filter.
pub(super) fn request_task(filter: Filter) -> Task {
    Task::new(filter, Direction::Down).with_purpose(Purpose::Deletions)
}

impl Client {
    /// Plans a lookup for a newly stored event that did not come from this relay, if the client may have missed its
    /// deletion request.
    pub(crate) fn note_arrival(&mut self, downloads: &[Filter], event: &Event) {
        if self.following.from_relay.has(event.id())
            || !is_deletable(event.kind())
            || !downloads.iter().any(|filter| filter.matches(event))
        {
            return;
        }

        let time = event.created_at();
        // `listening_since` is the time from which the client has seen all deletion requests for its filters.
        let has_listened = self.listening_since.is_some_and(|since| since <= time);
        // The client may have missed the request if it was not listening yet when the event was created, or if it has
        // discarded a request of this owner. `discarded_authors` is a set of ids, so the public key is wrapped as one.
        if !has_listened || self.discarded_authors.has(EventId(event.owner().0)) {
            // `unchecked` is the range of `created_at` that the next lookup covers.
            let (oldest, newest) = self.checkpoint.unchecked.unwrap_or((time, time));
            self.checkpoint.unchecked = Some((oldest.min(time), newest.max(time)));
        }
    }

    /// Remembers the author of a discarded request, so that `note_arrival` plans a lookup if its target is stored later.
    pub(crate) fn note_discarded(&self, request: &Event) {
        self.discarded_authors.add(EventId(request.pubkey().0));
    }
}

/// Returns the tasks that replace a lookup: those that fetch the deletion requests for the newest stored events of
/// `filter`, and a new lookup for the older events. `since` is the earliest time for which the relay is asked by
/// owner.
pub(crate) async fn expand_lookup(
    store: &dyn EventStore,
    filter: &Filter,
    since: i64,
    is_from_relay: impl Fn(EventId) -> bool,
) -> Result<Vec<Task>, Error> {
    let newest = filter.clone().limit(IDS_PER_LOOKUP as u64);
    let mut events = store.query([newest].into()).await?;

    let mut tasks = Vec::new();
    if let Some(oldest) = events.get(IDS_PER_LOOKUP - 1) {
        // The result is full, so the limit may have cut through its oldest second. This round takes all events of
        // that second, and the next lookup continues before it.
        let second = Canonical::new(oldest).created_at();
        events = store.query([filter.clone().since(second)].into()).await?;
        tasks.push(lookup_task(&filter.clone().until(second - 1), since));
    }

    // Sort the events into those that may be named (`ids` and `addresses`), and those that are covered through
    // their owners (`authors`). `oldest` is the earliest `created_at` of the second group.
    let filter_text = filter.to_string();
    let mut authors = BTreeSet::new();
    let mut oldest = i64::MAX;
    let mut ids = Vec::new();
    let mut addresses = Vec::new();
    let events = events.into_iter().flat_map(Event::from_canonical);
    for event in events.filter(|event| is_deletable(event.kind())) {
        if !is_from_relay(event.id()) {
            // Even the owner of a draft or an encrypted message is a secret, unless the filter names that public
            // key, so that the relay knows it already.
            let is_secret = DRAFTS.contains(&event.kind()) || PRIVATE.contains(&event.kind());
            if !is_secret || filter_text.contains(&event.owner().to_string()) {
                authors.insert(event.owner());
                oldest = oldest.min(event.created_at());
            }
            continue;
        }

        ids.push(event.id().to_string());
        addresses.extend(Address::of(&event).map(|address| address.to_string()));
        if kind::is_replaceable(event.kind()) {
            // A request may write the address `KIND:PUBKEY:` without its last colon (STORE-D02).
            addresses.push(format!("{}:{}", event.kind(), event.pubkey()));
        }
    }

    // A deletion request is no older than its target, so the search begins at `oldest`. Rounding down to whole days
    // hides that event's time from the relay. One more day allows for wrong clocks.
    let since = since.max((oldest / DAY - 1) * DAY).max(0);
    if !authors.is_empty() {
        let requests = Filter::default().kinds([kind::DELETION]);
        tasks.push(request_task(requests.authors(authors).since(since)));
    }

    for (tag, values, most) in [('e', ids, IDS_PER_LOOKUP), ('a', addresses, ADDRESSES_PER_LOOKUP)] {
        for chunk in values.chunks(most) {
            let requests = Filter::default().kinds([kind::DELETION]);
            tasks.push(request_task(requests.tag(tag, chunk.iter().map(String::as_str))));
        }
    }
    Ok(tasks)
}
