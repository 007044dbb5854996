//! Live queries: a sorted result that stays true while events come and go (LIVE-16).

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use bytes::Bytes;
use esker_events_api::{
    Accepted, Error, EventStore, Filters, Position, Query, admission::position, internal::Pager,
    search::searches,
};
use esker_nostr::{Event, EventId, Filter};

use crate::{Dispatcher, Ended, Observation, Observed};

/// The changes that may wait for a live query. Beyond that, it asks the store again.
const CAPACITY: usize = 4096;

/// A query result, newest first, that stays up to date as the store changes. The filters' limits still apply: when
/// an event is removed from a limited result, the next one moves up.
///
/// ```
/// # use std::sync::Arc;
/// # use esker_events_api::{EventStore, Options};
/// # use esker_events_memory::MemoryStore;
/// # use esker_live::{Dispatcher, LiveQuery, Update};
/// # use esker_nostr::{Filter, Keys};
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let store: Arc<dyn EventStore> = Arc::new(MemoryStore::open(Options::default()));
/// let dispatcher = Dispatcher::start(&esker_live::Options::default())?;
/// store.observe(dispatcher.observer());
///
/// let newest = Filter::parse(br#"{"kinds":[1],"limit":20}"#)?;
/// let mut notes = LiveQuery::open(store.clone(), &dispatcher, [newest]).await?;
/// store.insert(Arc::new(Keys::from_seed(1).sign(1, 1_700_000_000, &[] as &[Vec<&str>], "hello"))).await;
/// assert_eq!(notes.next().await?, [Update::Inserted(0)]);
/// assert_eq!(notes.events().len(), 1);
/// # Ok(())
/// # }
/// ```
pub struct LiveQuery {
    store: Arc<dyn EventStore>,
    observation: Observation,
    filters: Filters,
    lists: Vec<List>,
    /// The number of lists that have each event.
    listed: HashMap<EventId, (Position, usize)>,
    events: Vec<Arc<Event>>,
}

/// One change to a live query's events. Indexes refer to the list at the time of the change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Update {
    /// An event was inserted at this index.
    Inserted(usize),
    /// The event at this index was removed. A new version of an event is reported as a removal and an insertion.
    Removed(usize),
    /// The whole list may have changed, because more changes arrived than could be buffered, or the store has failed over.
    Reset,
}

/// The events of one filter.
struct List {
    filter: Filter,
    found: BTreeSet<Position>,
    /// The store's newest offset when it was asked. Earlier changes are known.
    as_of: i64,
    /// True if the store may have an event for the place that became free.
    has_room: bool,
}

impl List {
    fn limit(&self) -> usize {
        self.filter
            .limit
            .map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
    }
}

impl LiveQuery {
    /// Runs the query and keeps its result up to date. The dispatcher must be observing this store. Searches are
    /// not supported, because their results are not ordered by time.
    pub async fn open(
        store: Arc<dyn EventStore>,
        dispatcher: &Dispatcher,
        filters: impl Into<Filters>,
    ) -> Result<Self, Error> {
        let filters = filters.into();
        if filters.iter().any(searches) {
            return Err(Error::Engine("live queries do not support search".into()));
        }
        let mut query = Self {
            store,
            // The observation begins before the query, so that no change falls between the two.
            observation: dispatcher.observe(filters.clone(), CAPACITY),
            filters,
            lists: Vec::new(),
            listed: HashMap::new(),
            events: Vec::new(),
        };
        query.read().await?;
        Ok(query)
    }

    /// The events, newest first.
    pub fn events(&self) -> &[Arc<Event>] {
        &self.events
    }

    /// Waits for the next change, applies it to [`events`](Self::events), and returns the updates. An empty result
    /// means that the dispatcher has stopped. This method is cancel safe: dropping the future loses no updates.
    pub async fn next(&mut self) -> Result<Vec<Update>, Error> {
        loop {
            let mut updates = Vec::new();
            while let Some(list) = self.lists.iter().position(|list| list.has_room) {
                let found = self.following(list).await?;
                self.lists[list].has_room = false;
                for event in found {
                    self.add(list, &event, &mut updates);
                }
                if !updates.is_empty() {
                    return Ok(updates);
                }
            }
            match self.observation.recv().await {
                Some(Observed::Inserted(accepted)) => self.inserted(&accepted, &mut updates),
                Some(Observed::Removed(removal)) => self.removed(removal.id, removal.offset, &mut updates),
                None if self.observation.ended() == Some(Ended::Lagged) => {
                    self.observation = self.observation.again(self.filters.clone(), CAPACITY);
                    self.read().await?;
                    return Ok(vec![Update::Reset]);
                }
                None => return Ok(updates),
            }
            if !updates.is_empty() {
                return Ok(updates);
            }
        }
    }

    /// Reads the whole result.
    async fn read(&mut self) -> Result<(), Error> {
        let (mut lists, mut events) = (Vec::new(), Vec::new());
        for filter in self.filters.iter() {
            let (found, as_of) = self.ask(filter.clone()).await?;
            lists.push(List {
                filter: filter.clone(),
                found: BTreeSet::new(),
                as_of,
                has_room: false,
            });
            events.push(found);
        }
        (self.lists, self.listed, self.events) = (lists, HashMap::new(), Vec::new());
        for (list, found) in events.iter().enumerate() {
            for event in found {
                self.add(list, event, &mut Vec::new());
            }
        }
        Ok(())
    }

    /// The events that take the places that became free in a list: those that follow its last one.
    async fn following(&self, list: usize) -> Result<Vec<Arc<Event>>, Error> {
        let list = &self.lists[list];
        let Some(oldest) = list.found.last() else {
            return Ok(self.ask(list.filter.clone()).await?.0);
        };
        // Events of the same second come first, and are known.
        let known = list
            .found
            .iter()
            .rev()
            .take_while(|found| found.created_at == oldest.created_at);
        let wanted = known.count() + list.limit().saturating_sub(list.found.len());
        let rest = Filter {
            until: Some(
                list.filter
                    .until
                    .map_or(oldest.created_at, |until| until.min(oldest.created_at)),
            ),
            limit: Some(wanted as u64),
            ..list.filter.clone()
        };
        Ok(self.ask(rest).await?.0)
    }

    async fn ask(&self, filter: Filter) -> Result<(Vec<Arc<Event>>, i64), Error> {
        let mut pager = Pager::new(Query::new([filter]));
        let (mut events, mut as_of) = (Vec::new(), 0);
        while let Some(page) = pager.page(&*self.store).await? {
            for json in page.events {
                events.push(parse(json)?);
            }
            as_of = page.as_of;
        }
        Ok((events, as_of))
    }

    fn inserted(&mut self, accepted: &Accepted, updates: &mut Vec<Update>) {
        // Ephemeral events are in no result.
        let Some(offset) = accepted.offset else { return };
        for list in 0..self.lists.len() {
            if offset > self.lists[list].as_of && self.lists[list].filter.matches(&*accepted.event) {
                self.add(list, &accepted.event, updates);
            }
        }
    }

    fn removed(&mut self, id: EventId, offset: i64, updates: &mut Vec<Update>) {
        let Some((position, _)) = self.listed.get(&id).copied() else {
            return;
        };
        for list in 0..self.lists.len() {
            let List { found, as_of, .. } = &self.lists[list];
            if offset > *as_of && found.contains(&position) {
                let was_full = found.len() >= self.lists[list].limit();
                self.lists[list].has_room |= was_full;
                self.drop_from(list, position, updates);
            }
        }
    }

    /// Adds an event to a list, unless others have all its places.
    fn add(&mut self, list: usize, event: &Arc<Event>, updates: &mut Vec<Update>) {
        let (position, limit) = (position(&**event), self.lists[list].limit());
        let found = &mut self.lists[list].found;
        if found.contains(&position)
            || found.len() >= limit && found.last().is_none_or(|last| *last < position)
        {
            return;
        }
        found.insert(position);
        let surplus = (found.len() > limit).then(|| *found.last().expect("it has an event"));
        let (_, lists) = self.listed.entry(position.id).or_insert((position, 0));
        *lists += 1;
        if *lists == 1 {
            let index = self.index(position);
            self.events.insert(index, Arc::clone(event));
            updates.push(Update::Inserted(index));
        }
        if let Some(surplus) = surplus {
            self.drop_from(list, surplus, updates);
        }
    }

    /// Drops an event from a list, and from the result if no other list has it.
    fn drop_from(&mut self, list: usize, position: Position, updates: &mut Vec<Update>) {
        self.lists[list].found.remove(&position);
        if let Some((_, lists)) = self.listed.get_mut(&position.id) {
            *lists -= 1;
            if *lists == 0 {
                self.listed.remove(&position.id);
                let index = self.index(position);
                self.events.remove(index);
                updates.push(Update::Removed(index));
            }
        }
    }

    /// The place of an event in the result.
    fn index(&self, of: Position) -> usize {
        self.events.partition_point(|event| position(&**event) < of)
    }
}

fn parse(json: Bytes) -> Result<Arc<Event>, Error> {
    Event::from_canonical(json)
        .map(Arc::new)
        .map_err(|error| Error::Engine(Box::new(error)))
}
