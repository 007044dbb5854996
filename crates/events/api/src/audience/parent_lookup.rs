//! Looks up the stored parents of an event, and those that were deleted in a room (STORE-A01, A03).
//!
//! A child inherits the room of a parent, even of a removed one, so that the replies to a private event stay private.
//!
//! - [`ParentLookup`] describes the parents of an incoming event, so that the relay can decide whether to accept it.
//! - [`PendingMoves`] lists stored events that still need their audience.

use esker_nostr::{Event, EventFields, EventId, Filter, kind};

use super::{Audiences, Reach, Reaches, assignment::Reference, own, references, targets};
use crate::{Address, Error, Pager, Query, Targets};

/// The kind with which a moderator deletes events of a room.
const DELETE_EVENT: u16 = 9005;
/// The kinds that delete events of a room.
pub const DELETIONS: [u16; 2] = [kind::DELETION, DELETE_EVENT];

/// What a store knows about the parents of one event.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ParentLookup {
    /// The rooms of the parents, each once.
    pub rooms: Vec<String>,
    /// True if no parent has a known room, but a missing parent was deleted in a room.
    pub is_deleted: bool,
    /// True if a parent is neither stored nor known to have been public.
    pub is_missing: bool,
    /// True if a parent is a held reply.
    pub is_held: bool,
    /// The newest offset that the lookup includes.
    pub as_of: i64,
}

impl ParentLookup {
    /// Looks up the parents of `event`.
    pub async fn of(store: &dyn Audiences, event: &Event) -> Result<Self, Error> {
        // `missing` begins with all parents, and `take_stored` removes those that the store has.
        let mut missing = targets([event]);
        let (stored, as_of) = take_stored(store, &mut missing).await?;

        // A removed parent still passes on its room, as long as the change log has the removal.
        let mut rooms: Vec<_> = stored
            .iter()
            .filter_map(super::remembered)
            .map(str::to_owned)
            .collect();
        if !missing.ids.is_empty() {
            let removed = store.of_removed(missing.ids.clone()).await?;
            rooms.extend(removed.into_iter().map(|(_, room)| room));
        }
        rooms.sort_unstable();
        rooms.dedup();

        let is_deleted = rooms.is_empty() && is_deleted(store, event, &missing).await?;

        // A parent that was public when it was deleted does not count as missing. That matters only for a reply that
        // could be held: one whose `k` or `K` tag says that a parent has a kind that rooms use.
        if !missing.ids.is_empty() && super::held::names_room_kind(event) {
            let public = store.removed_in_public(missing.ids.clone()).await?;
            missing.ids.retain(|id| !public.contains(id));
        }

        Ok(Self {
            is_deleted,
            is_missing: !missing.ids.is_empty() || !missing.addresses.is_empty(),
            is_held: stored.iter().any(super::held::is_held),
            rooms,
            as_of,
        })
    }
}

/// Stored events that lack their audiences, and that [`Audiences::assign`] is to move.
#[derive(Debug, Default, Clone)]
pub struct PendingMoves {
    /// The events that name a room themselves, or the held replies whose parents have arrived.
    pub(super) ids: Vec<EventId>,
    /// Pairs of a tag and a room: the children that have the tag get the room. The tag names their
    /// parent, such as a deleted one.
    pub(super) parents: Vec<(Reference, String)>,
    /// The held replies among `ids` that become public.
    pub(super) released: Vec<EventId>,
}

impl PendingMoves {
    /// Selects the events that name a room but have no audience yet, and the children of the events that were
    /// deleted in a room.
    pub async fn among(store: &dyn Audiences, events: &[&Event]) -> Result<Self, Error> {
        let mut lacking = Self::default();
        for (event, room) in events.iter().filter_map(|event| Some((event, own(event)?))) {
            lacking.ids.extend(event.room().is_none().then(|| event.id()));

            // If the event is a deletion, its targets that are no longer stored pass its room on to their children.
            let mut gone = deleted_by(event);
            take_stored(store, &mut gone).await?;
            let tags = tags_of(&gone).into_iter();
            lacking.parents.extend(tags.map(|tag| (tag, room.to_owned())));
        }
        Ok(lacking)
    }

    /// Returns the ids of the events to move. Their children are moved with them.
    pub fn ids(&self) -> &[EventId] {
        &self.ids
    }

    /// Returns `true` if there is nothing to move.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty() && self.parents.is_empty()
    }
}

/// Returns the tags with which a child may name this event, or an event that this one deletes.
pub fn mentions(event: &Event) -> Vec<(char, String)> {
    [references(event), tags_of(&deleted_by(event))].concat()
}

/// Returns the tags with which a child may name these ids and addresses.
fn tags_of(Targets { ids, addresses }: &Targets) -> Vec<(char, String)> {
    let by_id = ids
        .iter()
        .flat_map(|id| ['e', 'E'].map(|name| (name, id.to_string())));
    let by_address = addresses
        .iter()
        .flat_map(|address| ['a', 'A'].map(|name| (name, address.to_string())));
    by_id.chain(by_address).collect()
}

/// Returns the ids and addresses that a deletion names, and none for an event of another kind. An address counts only
/// if it is the author's own.
fn deleted_by(event: &Event) -> Targets {
    let mut targets = Targets::default();
    let tags = event.tags().take_while(|_| DELETIONS.contains(&event.kind()));
    for (name, value) in tags.filter_map(|tag| tag.indexed()) {
        match name {
            'e' => targets.ids.extend(EventId::from_hex(value)),
            'a' => {
                let own = Address::parse(value).filter(|address| address.pubkey == event.pubkey());
                targets.addresses.extend(own);
            }
            _ => {}
        }
    }
    targets
}

/// Returns `true` if an event of a room deletes one of a child's `missing` parents.
///
/// Anybody can ask to delete any id, and the author of a missing parent is unknown. A deletion request therefore counts
/// only if its author may be the parent's: the author has written the child, or is named in the child's tags. A
/// moderator's deletion always counts.
async fn is_deleted(store: &dyn Audiences, child: &Event, missing: &Targets) -> Result<bool, Error> {
    // One filter for the missing ids and one for the missing addresses, each only if it has values. The limit bounds
    // the work, because anybody can send such requests.
    let tags = tags_of(missing);
    let filters = ['e', 'a'].into_iter().filter_map(|name| {
        let mut values = tags
            .iter()
            .filter(|tag| tag.0 == name)
            .map(|tag| &*tag.1)
            .peekable();
        values.peek()?;
        Some(Filter::default().kinds(DELETIONS).tag(name, values).limit(20))
    });

    let (deletions, _) = read(store, filters.collect(), &Reach::ROOMS).await?;

    Ok(deletions.iter().any(|deletion| {
        let author = deletion.pubkey().to_string();
        let is_named = child.pubkey() == deletion.pubkey()
            || child
                .tags()
                .any(|tag| tag.elements().any(|element| element.contains(&author)));
        // The filters also match a deletion that names somebody else's address, which `deleted_by` leaves out.
        (deletion.kind() == DELETE_EVENT || is_named)
            && tags_of(&deleted_by(deletion))
                .iter()
                .any(|tag| tags.contains(tag))
    }))
}

/// Reads the targets that are stored, and removes them from `targets`. Also returns the newest offset that
/// the read includes.
pub(super) async fn take_stored(
    store: &dyn Audiences,
    targets: &mut Targets,
) -> Result<(Vec<Event>, i64), Error> {
    let Targets { ids, addresses } = targets;
    let at = |address: &Address| {
        let version = Filter::default().kinds([address.kind]).authors([address.pubkey]);
        version.tag('d', [&*address.identifier])
    };
    let by_id = (!ids.is_empty()).then(|| Filter::default().ids(ids.iter().copied()));
    let (stored, as_of) = read(
        store,
        addresses.iter().map(at).chain(by_id).collect(),
        &Reach::ALL,
    )
    .await?;

    for event in &stored {
        let own = Address::of(event);
        ids.retain(|id| *id != event.id());
        addresses.retain(|address| own.as_ref() != Some(address));
    }
    Ok((stored, as_of))
}

/// Reads the events that some filters find, with their audiences. `reach` says whether to look among the public
/// events, and in which rooms. Also returns the newest offset that the read includes, or 0 without a filter.
pub async fn read(
    store: &dyn Audiences,
    filters: Vec<Filter>,
    reach: &Reach,
) -> Result<(Vec<Event>, i64), Error> {
    let reach = reach.for_each(&filters);
    let mut pager = Pager::new((!filters.is_empty()).then(|| Query::new(filters)));
    let within = |query| store.page_within(query, Reaches::clone(&reach));

    let mut events = Vec::new();
    let mut as_of = 0;
    while let Some(page) = pager.read(within).await? {
        events.extend(page.events.into_iter().flat_map(Event::from_canonical));
        as_of = page.as_of;
    }
    Ok((events, as_of))
}
