//! The lists that the relay signs, and their comparison with the stored versions (RELAY-57).

use std::{collections::HashMap, sync::Arc};

use esker_events_api::{Error, EventStore};
use esker_nostr::{Event, EventFields, Filter, Keys, PublicKey, Tag};

/// The most tags of a list, and their most bytes. Both are within the default limits of an event.
const TAGS_MAX: usize = 5000;
const BYTES_MAX: usize = 450_000;

pub(crate) type Tags = Vec<Vec<String>>;

/// A tag with these elements.
pub(crate) fn tag<const N: usize>(elements: [&str; N]) -> Vec<String> {
    elements.map(str::to_owned).into()
}

pub(crate) fn owned(tag: Tag<'_>) -> Vec<String> {
    tag.elements().map(str::to_owned).collect()
}

/// The first values of an event's tags with this name.
pub(crate) fn values<'e>(event: &'e Event, name: &'e str) -> impl Iterator<Item = &'e str> {
    let tags = event.tags().filter(move |tag| tag.name() == name);
    tags.filter_map(|tag| tag.value())
}

/// A replaceable or addressable event, as it should be.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) kind: u16,
    /// Its `d`, which is empty for a replaceable kind.
    pub(crate) name: String,
    tags: Tags,
}

impl List {
    /// A list with as many of the tags as fit into an event.
    pub(crate) fn new(kind: u16, name: &str, tags: impl IntoIterator<Item = Vec<String>>) -> Self {
        let d = esker_nostr::kind::is_addressable(kind).then(|| tag(["d", name]));
        let mut bytes = 0;
        let tags = d.into_iter().chain(tags).take(TAGS_MAX).take_while(|tag| {
            bytes += 2 + tag.iter().map(|element| element.len() + 3).sum::<usize>();
            bytes <= BYTES_MAX
        });
        Self {
            kind,
            name: name.to_owned(),
            tags: tags.collect(),
        }
    }

    pub(crate) fn sign(&self, keys: &Keys, at: i64) -> Arc<Event> {
        Arc::new(keys.sign(self.kind, at, &self.tags, ""))
    }
}

/// The stored versions of lists, by kind and name.
pub(crate) struct Signed(HashMap<(u16, String), Event>);

impl Signed {
    /// Reads the relay's events that match a filter.
    pub(crate) async fn read(store: &dyn EventStore, own: PublicKey, filter: Filter) -> Result<Self, Error> {
        let found = store.query([filter.authors([own])].into()).await?;
        let events = found.into_iter().flat_map(Event::from_canonical);
        let named = events.map(|event| ((event.kind(), event.identifier().to_owned()), event));
        Ok(Self(named.collect()))
    }

    fn version(&self, list: &List) -> Option<&Event> {
        self.0.get(&(list.kind, list.name.clone()))
    }

    /// True if the stored version has exactly the list's tags.
    pub(crate) fn has(&self, list: &List) -> bool {
        let stored = self.version(list);
        stored.is_some_and(|stored| stored.tags().map(owned).eq(list.tags.iter().cloned()))
    }

    /// The time at which a new version wins over the stored one.
    pub(crate) fn next_time(&self, list: &List, now: i64) -> i64 {
        let stored = self.version(list);
        stored.map_or(now, |stored| now.max(stored.created_at().saturating_add(1)))
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.0.values()
    }
}
