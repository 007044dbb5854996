//! The filters with which a command downloads a room from another relay, before it moves the room in (RELAY-60).
//!
//! The `source` is the store that receives the download.

use std::collections::{BTreeMap, HashSet};

use esker_events_api::{
    EventStore,
    audience::{self, PendingMoves, Reach},
    sums::PRIVATE,
};
use esker_nostr::{Canonical, Event, EventFields, EventId, Filter};

use crate::{
    commands::{Administration, CommandError},
    community::rooms::{RoomEvents, VALUES_AT_ONCE},
    kinds::{DELETE_EVENT, ROOM_CONTROL, ROOM_LISTS, ROOM_METADATA, without_kinds},
};

pub(super) fn lists_filter(id: &str) -> Filter {
    Filter::default().kinds(ROOM_LISTS).tag('d', [id])
}

pub(super) fn events_filter(id: &str) -> Filter {
    Filter::default().tag('h', [id])
}

impl Administration {
    /// Two filters that find a room on another relay: first its lists, and then its events.
    pub fn filters_of_room(id: &str) -> Vec<Filter> {
        vec![lists_filter(id), events_filter(id)]
    }

    /// Filters for the parts of a room in `source` that its flags show to a stranger: its lists unless it is `hidden`,
    /// and one of its messages unless it is `private`.
    pub async fn filters_for_strangers(
        source: &dyn EventStore,
        id: &str,
    ) -> Result<Vec<Filter>, CommandError> {
        let lists = lists_filter(id);
        let described = source
            .query([lists.clone().kinds([ROOM_METADATA])].into())
            .await?;
        let described: Vec<_> = described.into_iter().flat_map(Event::from_canonical).collect();
        // Several keys may describe the room, so a flag counts only if all of them set it.
        let lacks = |flag| {
            let mut all = described.iter();
            all.any(|metadata| metadata.tags().all(|tag| tag.name() != flag))
        };

        let mut filters = Vec::from_iter(lacks("hidden").then_some(lists));
        if lacks("private") {
            let guarded: Vec<_> = ROOM_CONTROL.chain(PRIVATE).collect();
            let messages = without_kinds(events_filter(id), &guarded);
            let newest = source.query([messages.limit(1)].into()).await?;
            let newest = newest.first().map(|json| Canonical::new(json).id());
            filters.extend(newest.map(|id| Filter::default().ids([id])));
        }
        Ok(filters)
    }

    /// Filters that find the replies and reactions to a room's events in `source`.
    ///
    /// Replies may have no `h` tag, so they must be fetched by the events that they name. They can have replies too, so
    /// the caller fetches into `source` and calls this again, until the result is empty. `asked` has the events whose
    /// replies were already requested, and this call adds the others.
    pub async fn filters_of_answers(
        source: &dyn EventStore,
        id: &str,
        asked: &mut HashSet<EventId>,
    ) -> Result<Vec<Filter>, CommandError> {
        assign_audiences(source, id).await?;

        // The values by which a reply can name one of the events, for each tag name.
        let mut references = BTreeMap::<_, Vec<_>>::new();
        let mut pages = RoomEvents::new(source, id);
        while let Some(events) = pages.next().await? {
            let is_new = |event: &&Event| {
                (event.kind() == DELETE_EVENT || !ROOM_CONTROL.contains(&event.kind()))
                    && asked.insert(event.id())
            };
            for (name, value) in events.iter().filter(is_new).flat_map(audience::mentions) {
                references.entry(name).or_default().push(value);
            }
        }

        let filters = references.iter().flat_map(|(name, values)| {
            let parts = values.chunks(VALUES_AT_ONCE);
            parts.map(|values| Filter::default().tag(*name, values.iter().map(String::as_str)))
        });
        Ok(filters.collect())
    }
}

/// Assigns the events that were fetched from another relay to their rooms, including the replies to deleted events.
pub(super) async fn assign_audiences(source: &dyn EventStore, id: &str) -> Result<(), CommandError> {
    audience::assign_stored(source).await?;
    if let Some(audiences) = source.audiences() {
        let filter = Filter::default().kinds(audience::DELETIONS).tag('h', [id]);
        // A deleted event is missing, so its replies can get their room only from the deletion that names it.
        let (deletions, _) = audience::read(audiences, vec![filter], &Reach::ALL).await?;
        let lacking = PendingMoves::among(audiences, &deletions.iter().collect::<Vec<_>>()).await?;
        audiences.assign(lacking).await?;
    }
    Ok(())
}
