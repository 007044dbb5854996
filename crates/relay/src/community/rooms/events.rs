//! Reads stored events together with their audiences.

use std::time::Duration;

use esker_events_api::{
    Error, EventStore, Query,
    audience::{self, Among, Name, Reach, Reaches},
};
use esker_nostr::{Event, Filter};

use super::rooms_of;

/// The events of a room with their audiences, a page at a time.
pub(crate) struct RoomEvents<'s> {
    store: &'s dyn EventStore,
    id: &'s str,
    /// The queries that are left, the next one last.
    queries: Vec<(Query, Reaches)>,
}

impl<'s> RoomEvents<'s> {
    pub(crate) fn new(store: &'s dyn EventStore, id: &'s str) -> Self {
        let tagged = Query::new([Filter::default().tag('h', [id])]);
        let mut queries = vec![(tagged, [Reach::PUBLIC].into())];
        if store.audiences().is_some() {
            let own = Among::Named([Name::Room(id).into()].into_iter().collect());
            queries.push((Query::new([Filter::default()]), [Reach::new(false, own)].into()));
        }
        Self { store, id, queries }
    }

    /// `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Event>>, Error> {
        let Some((query, reach)) = self.queries.pop() else {
            return Ok(None);
        };
        // The time budget is for the queries of clients.
        let spent = Duration::ZERO;
        let page = audience::page(self.store, Query { spent, ..query }, Reaches::clone(&reach)).await?;
        self.queries.extend(page.next.map(|next| (next, reach)));
        let events = page.events.into_iter().flat_map(Event::from_canonical);
        Ok(Some(
            events
                .filter(|event| rooms_of(event).any(|id| id == self.id))
                .collect(),
        ))
    }
}

/// The few events that a filter finds.
pub(super) async fn with_audiences(store: &dyn EventStore, filter: Filter) -> Result<Vec<Event>, Error> {
    let (mut events, mut next) = (Vec::new(), Some(Query::new([filter])));
    while let Some(query) = next {
        let page = audience::page(store, query, Reaches::default()).await?;
        events.extend(page.events.into_iter().flat_map(Event::from_canonical));
        next = page.next;
    }
    Ok(events)
}
