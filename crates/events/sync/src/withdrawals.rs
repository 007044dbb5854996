//! Finds the deletion requests (NIP-09) and requests to vanish (NIP-62) for stored events (SYNC-03, RELAY-234).
//!
//! Such a request has neither the kind nor the hashtags of its target, so the download filters miss it. A *lookup* is a
//! task that reads stored events, and is replaced by tasks that ask the relay for their requests.
//!
//! Asking must not reveal private events to the relay. The store does not know where an event came from, so a lookup
//! names an event only if this relay has recently sent it (`is_from_relay`). For any other event, it asks for all
//! requests of the event's owner.

use std::{collections::BTreeSet, sync::Arc};

use esker_events_api::{Address, EventStore, Targets, sums::PRIVATE};
use esker_nostr::{Canonical, Event, EventFields as _, EventId, Filter, kind};

use crate::{
    Direction, Error, Synchronisation,
    catch_up::{Purpose, Task},
    deletions::{old_versions, stored_targets},
    mode::Mode,
    options::Options,
};

pub(crate) const WITHDRAWALS: [u16; 2] = [kind::DELETION, kind::VANISH];

/// The most ids, and the most addresses, that one lookup names.
const IDS_PER_LOOKUP: usize = 250;
const ADDRESSES_PER_LOOKUP: usize = 100;

/// The kinds of drafts: of articles (NIP-23), of listings (NIP-99) and of any event (NIP-37).
const DRAFTS: [u16; 3] = [30_024, 30_403, 31_234];
const DAY: i64 = 86_400;

/// The filter for all deletion requests that may concern the events of some filters.
/// Returns `None` if the filters match nothing that can be deleted.
pub(crate) fn requests_for(downloads: &[Filter]) -> Option<Filter> {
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

pub(crate) fn is_deletable(kind: u16) -> bool {
    !kind::is_ephemeral(kind) && !matches!(kind, kind::DELETION | kind::VANISH)
}

/// The task that looks up the deletion requests of any date for the stored events of a filter.
pub(crate) fn lookup_task(filter: &Filter) -> Task {
    lookup_task_since(filter, 0)
}

/// Like [`lookup_task`], but asks by author only for the requests from a time on.
pub(crate) fn lookup_task_since(filter: &Filter, since: i64) -> Task {
    let unlimited = Filter {
        limit: None,
        ..filter.clone()
    };
    Task::new(unlimited, Direction::Down).with_purpose(Purpose::DeletionLookup { since })
}

/// The task that reads the deletion requests that match a filter.
pub(crate) fn request_task(filter: Filter) -> Task {
    Task::new(filter, Direction::Down).with_purpose(Purpose::Deletions)
}

/// Returns `true` if a request removes any event of the store.
pub(crate) async fn concerns(store: &dyn EventStore, request: &Event) -> Result<bool, Error> {
    if request.kind() == kind::DELETION {
        let targets = Targets::of(request);
        return Ok(!stored_targets(store, request, &targets).await?.is_empty()
            || !old_versions(store, request, &targets).await?.is_empty());
    }
    let own = Filter::default().authors([request.pubkey()]).limit(1);
    Ok(!store.query([own].into()).await?.is_empty())
}

impl Options {
    /// The filter for the requests that concern the events of `filter`, if they are wanted and `filter` misses some.
    pub(crate) fn withdrawals_for(&self, filter: &Filter) -> Option<Filter> {
        let has_kinds = |kinds: &[u16]| WITHDRAWALS.iter().all(|kind| kinds.contains(kind));
        let has_them =
            filter.kinds.as_deref().is_none_or(has_kinds) && !is_selective(filter) && filter.until.is_none();
        let is_wanted = self.fetches_withdrawals && self.direction.downloads() && !self.is_dry_run;
        let requests = requests_for(std::slice::from_ref(filter)).filter(|_| is_wanted && !has_them)?;
        Some(requests.kinds(WITHDRAWALS))
    }

    /// The task that fetches those requests in a pass.
    pub(crate) fn withdrawal_task(&self, filter: &Filter) -> Option<Task> {
        let requests = self.withdrawals_for(filter)?;
        // A lookup spares a small selection from reading the requests of the whole relay.
        Some(if requests.authors.is_none() && is_selective(filter) {
            lookup_task(filter)
        } else {
            let since = filter.since;
            request_task(Filter { since, ..requests })
        })
    }
}

impl Synchronisation<'_> {
    /// Discards a downloaded withdrawal that matches none of the download filters and removes no stored event, and
    /// returns whether it did. The subscription may be for everybody's withdrawals.
    pub(crate) async fn discard_if_unrelated_withdrawal(&mut self, event: &Event) -> Result<bool, Error> {
        if !WITHDRAWALS.contains(&event.kind())
            || self.state.filters.iter().any(|filter| filter.matches(event))
        {
            return Ok(false);
        }

        let whole_store = self
            .options
            .hold_rule
            .as_ref()
            .and_then(|rule| rule().whole_store);
        let store = whole_store.unwrap_or_else(|| Arc::clone(&self.store));
        let mut is_related = concerns(&*store, event).await?;
        if !is_related && !self.state.receiver.is_idle() {
            // The target may be among the events that have just arrived.
            self.store_arrived().await?;
            is_related = concerns(&*store, event).await?;
        }
        if let Mode::Client(client) = &self.mode
            && !is_related
        {
            client.note_discarded(event);
        }
        Ok(!is_related)
    }
}

/// True if a filter chooses events by more than their kinds, authors and dates.
fn is_selective(filter: &Filter) -> bool {
    filter.ids.is_some() || !filter.tags.is_empty() || filter.search.is_some() || filter.limit.is_some()
}

/// Returns the tasks that replace a lookup: those that fetch the deletion requests for the newest stored events of
/// `filter`, and a new lookup for the older events. The relay is asked by owner for these `kinds`, from the time `since` on.
pub(crate) async fn expand_lookup(
    store: &dyn EventStore,
    filter: &Filter,
    since: i64,
    kinds: &[u16],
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
        tasks.push(lookup_task_since(&filter.clone().until(second - 1), since));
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
        let requests = Filter::default().kinds(kinds.iter().copied());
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
