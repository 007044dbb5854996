//! Audiences: the room (NIP-29 group) to which an event belongs, as the store knows it (STORE-A01 to A06).
//!
//! An event names its room itself, or inherits the room of an event that it *answers* with a reply, a
//! reaction, a zap or a report. The answered event is its *parent*. The store records the room as the event's
//! *audience*, so that readers can be limited to their rooms. An event without an audience is *public*. To *move* a
//! stored event is to store it again with another audience.
//!
//! - [`Assignment`] decides the audiences of a batch, in the commit that stores the batch.
//! - [`held`] has the replies that wait for a missing parent.
//! - [`sealed`] has the deletion requests that only their authors read.
//! - A [`Reach`] says in which rooms a reader's filter looks.
//!
//! A reply is *held* under a reserved audience while its parent is missing and may be private. An event's *stored
//! form* is its canonical JSON with its audience. An *offset* is a position in the store's change log. A
//! *reconciliation* (NIP-77) compares two stores by fingerprints, for which a store keeps *sums of ids*.
//!
//! # Invariants
//!
//! - The audience is part of an event's stored bytes, so every cache, backup and copy has it.
//! - An event with an audience is indexed under a time that is shifted far into the past, before all public events.
//!   So each index has two [halves](Half): a public one, and one for rooms. A reader who sees no room scans exactly
//!   the rows that a store without rooms has, and the sums of ids cover only those rows.

mod answered;
mod assignment;
mod half;
pub mod held;
pub mod sealed;

use std::sync::Arc;

use bytes::Bytes;
use esker_nostr::{
    Event, EventFields, EventId, Filter, PublicKey, SortedList, TagCondition, kind,
    negentropy::{Answer, Item},
};

pub use self::{
    answered::{Answered, DELETIONS, PendingMoves, mentions, read},
    assignment::{Assignment, Moved, assign_stored},
    half::{Half, created_at, indexed_time},
};
use crate::{Address, BoxFuture, Detail, Error, EventStore, Outline, Page, Pager, Query, Reconcile, Targets};

/// The pseudo tag name under which the tag index lists the events with an audience. Its values are the texts of `Name`.
/// No real tag can have this name.
pub const TAG: char = '\u{e001}';

/// The kinds of a room's *lists*, such as its metadata and its members. The relay signs them, and their `d` tag is the
/// room's id.
const LISTS: std::ops::RangeInclusive<u16> = 39000..=39005;
/// The kind of the list with a room's name and flags.
const METADATA: u16 = 39000;
/// The kind of a relay's own records of its rooms.
const RECORD: u16 = 9029;
/// The kinds that concern one person in a room: a report, the addition or removal of a user, an invite, and the
/// requests to join and to leave. That person is the author, except for [`ABOUT_OTHERS`].
const ABOUT_PERSON: [u16; 6] = [1984, 9000, 9001, 9009, 9021, 9022];
/// The kinds that add or remove users. They concern the keys in their `p` tags, and not their author.
const ABOUT_OTHERS: [u16; 2] = [9000, 9001];
/// The answer to a calendar's invitation. It is the only addressable kind that can answer an event.
const RSVP: u16 = 31925;

/// One page of a count: the number of events, the query for the rest, and the newest offset that the page
/// includes.
pub type Counted = (u64, Option<Query>, i64);

/// The part of a store that knows audiences.
///
/// Each reading method takes a [`Reach`] for each filter. An empty list of reaches selects all events.
pub trait Audiences: Send + Sync {
    /// Makes the store assign audiences from now on. It also assigns them to the stored events in `lacking`, and to
    /// their answers.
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

    /// Like [`EventStore::outline`], which returns only some details of each event, such as its offset, instead of its
    /// JSON.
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
    fn count_public(&self, query: Query) -> BoxFuture<'_, Result<Counted, Error>> {
        Box::pin(async move {
            let reach = Reach::PUBLIC.for_each(&query.filters);
            let part = self.outline_within(query, reach, Detail::Offsets).await?;
            Ok((part.offsets.len() as u64, part.next, part.as_of))
        })
    }

    /// Like [`EventStore::reconcile`], for the events without an audience and the items in `others`. An item is the
    /// time and id of an event, and the `Answer` is the reply to the peer's message.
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

/// The events that one filter may find: the public ones, those of some rooms, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reach {
    /// True if the filter looks at the events without an audience.
    pub public: bool,
    /// The events with an audience at which the filter looks.
    pub rooms: Among,
}

/// A choice of the events that have an audience.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Among {
    /// None of them.
    Nothing,
    /// At least those that are indexed under one of these [names](Name). A store may find others too.
    Named(SortedList<Box<str>>),
    /// All of them.
    Everything,
}

/// A reach for each filter of a query. A filter without one reaches all events.
pub type Reaches = Arc<[Reach]>;

impl Reach {
    /// All events.
    pub const ALL: Self = Self::new(true, Among::Everything);
    /// The events without an audience.
    pub const PUBLIC: Self = Self::new(true, Among::Nothing);

    /// Creates a reach from its two halves.
    pub const fn new(public: bool, rooms: Among) -> Self {
        Self { public, rooms }
    }

    /// The same reach for each of some filters.
    pub fn for_each(&self, filters: &[Filter]) -> Reaches {
        vec![self.clone(); filters.len()].into()
    }

    /// Returns the reach of the filter at this position in its query, or `ALL` if the list has none.
    pub fn at(reaches: &[Self], index: usize) -> Self {
        reaches.get(index).cloned().unwrap_or(Self::ALL)
    }

    /// Returns `true` if the reach includes any events of this half.
    pub fn has(&self, half: Half) -> bool {
        match half {
            Half::Rooms => self.rooms != Among::Nothing,
            _ => self.public,
        }
    }

    /// Returns the halves to scan. A store without audiences is scanned as one `Half::Whole`. `has_audiences` tells
    /// whether the store has any, and is called only if the result depends on it.
    pub fn halves<E>(&self, has_audiences: impl FnOnce() -> Result<bool, E>) -> Result<&'static [Half], E> {
        Ok(match (self.public, self.has(Half::Rooms)) {
            (true, true) if has_audiences()? => &[Half::Public, Half::Rooms],
            (true, true) => &[Half::Whole],
            (true, false) => &[Half::Public],
            (false, true) => &[Half::Rooms],
            (false, false) => &[],
        })
    }

    /// Returns a filter with which the query planner can scan the rooms' half by this reach's [names](Name), or `None`
    /// if the reach has no names for `half`.
    ///
    /// The result has the names as one more tag condition, and only the kinds that those names can have. Use it only to
    /// choose index scans, never to match events.
    pub fn narrowed(&self, filter: &Filter, half: Half) -> Option<Filter> {
        let (Half::Rooms, Among::Named(names)) = (half, &self.rooms) else {
            return None;
        };

        let mut filter = filter.clone();
        filter.tags.push(TagCondition {
            name: TAG,
            values: names.clone(),
        });

        // If every name implies certain kinds, the scan needs only those that the filter also asks for. `Name::Room`
        // allows any kind, which makes `of_names` `None`. If `kinds` ends up empty, the filter keeps its own kinds.
        let of_names: Option<Vec<_>> = names.iter().map(|name| Name::kinds_of(name)).collect();
        let mut kinds = of_names.unwrap_or_default().concat();
        kinds.retain(|kind| filter.kinds.as_ref().is_none_or(|asked| asked.contains(kind)));
        if !kinds.is_empty() {
            filter = filter.kinds(kinds);
        }
        Some(filter)
    }

    /// Returns `true` if an event is within this reach, so that a store must find it.
    pub fn contains(&self, event: &impl EventFields) -> bool {
        match (event.audience(), &self.rooms) {
            (None, _) => self.public,
            (Some(_), Among::Named(names)) => self::names(event).iter().any(|name| names.contains(name)),
            (Some(_), rooms) => *rooms == Among::Everything,
        }
    }
}

/// An index name: a value of `TAG`, under which the tag index lists some of the events with an audience. One event can
/// have several. Its text is part of the stored format.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Name<'r> {
    /// The events of a room.
    Room(&'r str),
    /// The metadata of all rooms.
    Metadata,
    /// The events of all rooms that concern a key's membership, and the reports that the key has written.
    Person(PublicKey),
}

impl Name<'_> {
    /// Returns `false` if no event of these kinds can be indexed under this name.
    pub fn may_have(self, kinds: Option<&[u16]>) -> bool {
        // `None` on either side stands for all kinds.
        let own = Self::kinds_of(&Box::from(self));
        own.zip(kinds)
            .is_none_or(|(own, kinds)| own.iter().any(|kind| kinds.contains(kind)))
    }

    /// Returns the kinds that the events under a stored name can have, or `None` if they can have any kind.
    fn kinds_of(name: &str) -> Option<&'static [u16]> {
        // The first character tells the variant: see the conversion to `Box<str>` below.
        match name.chars().next() {
            Some('*') => Some(&[METADATA]),
            Some('@') => Some(&ABOUT_PERSON),
            _ => None,
        }
    }
}

impl From<Name<'_>> for Box<str> {
    fn from(name: Name<'_>) -> Self {
        match name {
            Name::Room(room) => format!("#{room}").into(),
            Name::Metadata => "*".into(),
            Name::Person(key) => format!("@{key}").into(),
        }
    }
}

/// Returns the stored [names](Name) under which the index has an event. An event without an audience has
/// none.
pub fn names(event: &impl EventFields) -> Vec<Box<str>> {
    let Some(room) = event.audience() else {
        return Vec::new();
    };

    let mut names = vec![Name::Room(&room).into()];
    match event.kind() {
        METADATA => names.push(Name::Metadata.into()),
        kind if ABOUT_OTHERS.contains(&kind) => {
            // The closure returns `false` so that `any_tag` visits every tag.
            event.any_tag(&mut |name, value| {
                let key = PublicKey::from_hex(value).filter(|_| name == 'p');
                names.extend(key.map(|key| Name::Person(key).into()));
                false
            });
        }
        kind if ABOUT_PERSON.contains(&kind) => names.push(Name::Person(event.pubkey()).into()),
        _ => {}
    }
    names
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

/// Returns `true` if an event answers another, and so may inherit that event's room.
pub fn is_reply(event: &Event) -> bool {
    parent_references(event).next().is_some()
}

/// Returns the name and value of each tag with which an event names a parent, by id (`e`, `E`) or by address (`a`,
/// `A`). An event that names a room itself has none.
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
    let may_answer = !is_versioned && !is_exempt && is_indexable && own(event).is_none();

    // This yields all tags or none, with one iterator type for both cases.
    let tags = event.tags().take_while(move |_| may_answer);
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

/// Returns the ids and addresses that these events answer or ask to delete, each once.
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

/// Returns the room that an event passes on to its answers. When the event is deleted, the change log remembers this
/// room, so that later answers still get it. A held reply passes on none.
pub fn remembered(event: &Event) -> Option<&str> {
    event
        .room()
        .filter(|room| *room != held::HELD && !references(event).is_empty())
}

/// Returns `true` if a stored event is neither in a room nor held. The result is reliable only in a store
/// that assigns audiences.
///
/// `Event::room` is the audience that the store has assigned, and `own` is the room that the event's tags name.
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
        items(store, step.filter(), Reach::new(false, Among::Everything)).await?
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
