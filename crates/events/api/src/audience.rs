//! Audiences: the room (NIP-29 group) to which an event belongs, as the store knows it (STORE-A01 to A06).
//!
//! An event names its room itself, or inherits the room of a parent ([`parent_references`]). The store records the room
//! as the event's audience, so that readers can be limited to their rooms. An event without an audience is *public*.
//!
//! - [`Assignment`] decides the audiences of a batch, in the commit that stores the batch.
//! - [`held`] has the replies that wait for a missing parent.
//! - [`sealed`] has the deletion requests that only their authors read.
//! - A [`Reach`] says in which rooms a reader's filter looks.
//!
//! An event's *stored form* is its canonical JSON with its audience.
//!
//! # Invariants
//!
//! - The audience is part of an event's stored bytes, so every cache, backup and copy has it.
//! - An event with an audience is indexed under a time that is shifted far into the past, before all public events.
//!   So each index has two [halves](Half): a public one, and one for rooms. A reader who sees no room scans exactly
//!   the rows that a store without rooms has, and the sums of ids cover only those rows.

mod assignment;
mod backfill;
mod half;
pub mod held;
mod parent_lookup;
mod reach;
pub mod sealed;

use bytes::Bytes;
use esker_nostr::{
    Event, EventFields, EventId, Filter, kind,
    negentropy::{Answer, Item},
};

pub use self::{
    assignment::{Assignment, FoundTargets, Moved, TargetLookup},
    backfill::assign_stored,
    half::{Half, created_at, indexed_time},
    parent_lookup::{DELETIONS, ParentLookup, PendingMoves, mentions, read},
    reach::{Among, Name, Reach, Reaches, TAG, names},
};
use crate::{Address, BoxFuture, Detail, Error, EventStore, Outline, Page, Pager, Query, Reconcile, Targets};

/// The kinds of a room's *lists*, such as its metadata and its members. The relay signs them, and their `d` tag is the
/// room's id.
const LISTS: std::ops::RangeInclusive<u16> = 39000..=39005;
/// The kind of a relay's own records of its rooms.
const RECORD: u16 = 9029;
/// The response to a calendar's invitation. It is the only addressable kind that can have a parent.
const RSVP: u16 = 31925;

/// One page of a count.
#[derive(Debug)]
pub struct CountPage {
    /// The number of events in this page.
    pub count: u64,
    /// The query that counts the rest.
    pub next: Option<Query>,
    /// The newest offset that the page includes.
    pub as_of: i64,
}

/// The part of a store that knows audiences.
///
/// Each reading method takes a [`Reach`] for each filter. An empty list of reaches selects all events.
pub trait Audiences: Send + Sync {
    /// Makes the store assign audiences from now on. It also assigns them to the stored events in `lacking`, and to
    /// their children.
    fn assign(&self, lacking: PendingMoves) -> BoxFuture<'_, Result<(), Error>>;

    /// Compacts the public half of the indexes and the sums of ids, after many events have moved into rooms.
    fn tidy(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns `true` if the store assigns audiences.
    fn are_assigned(&self) -> BoxFuture<'_, Result<bool, Error>>;

    /// Returns the id and the former room of each of these events that was deleted from a room. The store knows that
    /// only as long as its change log has the removal.
    fn of_removed(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<(EventId, String)>, Error>>;

    /// Returns those of the ids whose events were [public](is_public) when they were last deleted. The store knows that
    /// only as long as its change log has the removal.
    fn removed_in_public(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<EventId>, Error>>;

    /// Like [`EventStore::page`], with the events in their stored form.
    fn page_within(&self, query: Query, reach: Reaches) -> BoxFuture<'_, Result<Page, Error>>;

    /// Like [`EventStore::outline`].
    fn outline_within(
        &self,
        query: Query,
        reach: Reaches,
        detail: Detail,
    ) -> BoxFuture<'_, Result<Outline, Error>> {
        Box::pin(async move {
            let outline = Outline::new(&query.filters, detail);
            Ok(outline.with(self.page_within(query, reach).await?))
        })
    }

    /// Like [`EventStore::count_page`], for the events without an audience.
    fn count_public(&self, query: Query) -> BoxFuture<'_, Result<CountPage, Error>> {
        Box::pin(async move {
            let reach = Reach::PUBLIC.for_each(&query.filters);
            let part = self.outline_within(query, reach, Detail::Offsets).await?;
            Ok(CountPage {
                count: part.offsets.len() as u64,
                next: part.next,
                as_of: part.as_of,
            })
        })
    }

    /// Like [`EventStore::reconcile`], for the events without an audience and the items in `others`.
    fn reconcile_public(
        &self,
        step: Reconcile,
        mut others: Vec<Item>,
    ) -> BoxFuture<'_, Result<Answer, Error>> {
        Box::pin(async move {
            others.extend(items(self, step.filter(), Reach::PUBLIC).await?);
            step.with_items(others)
        })
    }
}

/// Returns the room that an event names itself, as opposed to one that it inherits. That is its first `h` tag, or the
/// `d` tag of a room's list. The relay's records of its rooms get the empty id, which no room can have.
pub fn own(event: &Event) -> Option<&str> {
    match event.kind() {
        // The rooms' half of an index covers only the times from 0 to 2^53 - 1.
        _ if !half::can_shift(event.created_at()) => None,
        // The `h` tag of a Marmot (end-to-end encrypted) group message names a group that no relay hosts. A request to
        // vanish (NIP-62) is meant for everybody.
        kind::GROUP_MESSAGE | kind::VANISH => None,
        kind if kind::is_ephemeral(kind) => None,
        RECORD => Some(""),
        kind if LISTS.contains(&kind) => Some(event.identifier()),
        _ => event
            .tags()
            .find_map(|tag| tag.value().filter(|_| tag.name() == "h")),
    }
}

/// Returns `true` if an event has a parent, and so may inherit a room.
pub fn is_reply(event: &Event) -> bool {
    parent_references(event).next().is_some()
}

/// Returns the name and value of each tag with which an event names a parent, by id (`e`, `E`) or by address (`a`,
/// `A`). An event that names a room itself has none.
///
/// A reply, a reaction, a zap or a report is a *child* of the events that it names, which are its *parents*.
pub fn parent_references(event: &Event) -> impl Iterator<Item = (char, &str)> {
    let kind = event.kind();
    // These events never inherit a room (STORE-A01): replaceable and addressable events other than an RSVP, encrypted
    // messages, requests to delete or vanish, ephemeral events, and events whose time the rooms' half cannot hold.
    let is_versioned = kind::is_replaceable(kind) || kind::is_addressable(kind) && kind != RSVP;
    let is_exempt = matches!(
        kind,
        kind::DIRECT_MESSAGE | kind::GIFT_WRAP | kind::GROUP_MESSAGE | kind::DELETION | kind::VANISH
    );
    let is_indexable = !kind::is_ephemeral(kind) && half::can_shift(event.created_at());
    let may_inherit = !is_versioned && !is_exempt && is_indexable && own(event).is_none();

    // This yields all tags or none, with one iterator type for both cases.
    let tags = event.tags().take_while(move |_| may_inherit);
    // A tag with the marker `mention` (NIP-10) only cites an event.
    tags.filter(|tag| tag.get(3) != Some("mention"))
        .filter_map(|tag| tag.indexed())
        .filter(|(name, _)| matches!(name, 'e' | 'E' | 'a' | 'A'))
}

/// Returns the tags with the ids and addresses that a deletion request names. A request that names a room
/// itself has none.
fn withdrawn(event: &Event) -> impl Iterator<Item = (char, &str)> {
    let is_request =
        event.kind() == kind::DELETION && half::can_shift(event.created_at()) && own(event).is_none();
    let tags = event.tags().take_while(move |_| is_request);
    tags.filter_map(|tag| tag.indexed())
        .filter(|(name, _)| matches!(name, 'e' | 'a'))
}

/// Returns the ids and addresses that these events name as parents or ask to delete, each once.
pub fn targets<'e>(events: impl IntoIterator<Item = &'e Event>) -> Targets {
    let mut targets = Targets::default();
    let named = |event| parent_references(event).chain(withdrawn(event));
    for (name, value) in events.into_iter().flat_map(named) {
        if name.eq_ignore_ascii_case(&'e') {
            targets.ids.extend(EventId::from_hex(value));
        } else {
            targets.addresses.extend(Address::parse(value));
        }
    }

    targets.ids.sort_unstable();
    targets.ids.dedup();
    targets.addresses.sort_unstable();
    targets.addresses.dedup();
    targets
}

/// Returns each tag, as a name and a value, with which another event can name this event as its parent.
///
/// A room's lists and records have none, because a post about them does not belong to the room.
pub fn references(event: &Event) -> Vec<(char, String)> {
    if event.kind() == RECORD || LISTS.contains(&event.kind()) {
        return Vec::new();
    }

    let address = Address::of(event).map(|own| own.to_string());
    let by_id = ['e', 'E'].map(|name| (name, event.id().to_string()));
    let by_address = address
        .into_iter()
        .flat_map(|own| [('a', own.clone()), ('A', own)]);
    by_id.into_iter().chain(by_address).collect()
}

/// Returns the room that an event passes on to its children. When the event is deleted, the change log remembers this
/// room, so that later children still get it. A held reply passes on none.
pub fn remembered(event: &Event) -> Option<&str> {
    event
        .room()
        .filter(|room| *room != held::HELD && !references(event).is_empty())
}

/// Returns `true` if a stored event is neither in a room nor held. The result is reliable only in a store
/// that assigns audiences.
pub fn is_public(event: &Event) -> bool {
    event.room().is_none() && own(event).is_none()
}

/// Reads a page with the events in their stored form. A store that does not support audiences ignores `reach`.
pub async fn page(store: &(impl EventStore + ?Sized), query: Query, reach: Reaches) -> Result<Page, Error> {
    match store.audiences() {
        Some(audiences) => audiences.page_within(query, reach).await,
        None => store.page(query).await,
    }
}

/// Removes the audiences from a page's events, which leaves their canonical JSON.
pub fn without_audiences(mut page: Page) -> Page {
    for json in &mut page.events {
        *json = Event::without_audience(std::mem::replace(json, Bytes::new()));
    }
    page
}

/// Answers one message of a reconciliation that covers the events of rooms too. The sums of ids omit those events, so
/// they are read one by one.
pub async fn reconcile(store: &dyn Audiences, step: Reconcile) -> Result<Answer, Error> {
    let of_rooms = if store.are_assigned().await? {
        items(store, step.filter(), Reach::ROOMS).await?
    } else {
        Vec::new()
    };
    store.reconcile_public(step, of_rooms).await
}

/// Reads the time and id of every event that a filter finds within a reach.
async fn items(store: &(impl Audiences + ?Sized), filter: Filter, reach: Reach) -> Result<Vec<Item>, Error> {
    let mut items = Vec::new();
    let mut pager = Pager::unbudgeted(Query::new([filter]));
    let outline = |query| store.outline_within(query, [reach.clone()].into(), Detail::Positions);
    while let Some(part) = pager.read(outline).await? {
        items.extend(part.items());
    }
    Ok(items)
}
