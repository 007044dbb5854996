//! Reads stored events together with their audiences.

use esker_events_api::{
    Error, EventStore, Pager, Query,
    audience::{self, Among, Name, Reach, Reaches},
};
use esker_nostr::{Event, Filter};

use super::rooms_of;

/// The events of a room with their audiences, a page at a time.
pub(crate) struct RoomEvents<'s> {
    store: &'s dyn EventStore,
    id: &'s str,
    /// The remaining queries, with the next one at the end.
    queries: Vec<(Pager, Reaches)>,
}

impl<'s> RoomEvents<'s> {
    /// Prepares the queries for the room `id`. Each page gets the store's whole time limit for a query, because a room
    /// may have any number of events.
    pub(crate) fn new(store: &'s dyn EventStore, id: &'s str) -> Self {
        // Events from before the store assigned audiences are found only by their tag.
        let tagged = Query::new([Filter::default().tag('h', [id])]);
        let mut queries = vec![(Pager::unbudgeted(tagged), [Reach::PUBLIC].into())];
        if store.audiences().is_some() {
            // The events that are filed under the room, including replies without the tag.
            let own = Among::Named([Name::Room(id).into()].into_iter().collect());
            let pager = Pager::unbudgeted(Query::new([Filter::default()]));
            queries.push((pager, [Reach::new(false, own)].into()));
        }
        Self { store, id, queries }
    }

    /// Returns the next page, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Event>>, Error> {
        while let Some((pager, reach)) = self.queries.last_mut() {
            let read = |query| audience::page(self.store, query, Reaches::clone(reach));
            if let Some(page) = pager.read(read).await? {
                let events = page.events.into_iter().flat_map(Event::from_canonical);
                // A query may find the events of other rooms too.
                let own = events.filter(|event| rooms_of(event).any(|id| id == self.id));
                return Ok(Some(own.collect()));
            }
            self.queries.pop();
        }
        Ok(None)
    }
}

/// Reads all events that a filter finds, with their audiences. Use it only for small results.
pub(super) async fn with_audiences(store: &dyn EventStore, filter: Filter) -> Result<Vec<Event>, Error> {
    let mut events = Vec::new();
    let mut pager = Pager::new(Query::new([filter]));
    // The default sets no reach, so the query looks at the public events and at those of all rooms.
    let read = |query| audience::page(store, query, Reaches::default());
    while let Some(page) = pager.read(read).await? {
        events.extend(page.events.into_iter().flat_map(Event::from_canonical));
    }
    Ok(events)
}
