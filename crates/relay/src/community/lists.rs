//! The lists that the relay signs, and their comparison with the stored versions (RELAY-57).
//!
//! Clients accept a new version of a list only if it has a later date, so a burst of changes dates a list ahead of the
//! clock. Once a list is [`AHEAD`] seconds ahead, further versions keep its date and are marked as [`PROVISIONAL`].
//! `provisional_lists.rs` signs them again when the clock has caught up.
//!
//! The lists are derived from the relay's state, so a wrong one can be signed again.

use std::{collections::HashMap, sync::Arc};

use esker_events::{Turn, TurnError};
use esker_events_api::{Error, EventStore};
use esker_nostr::{Event, EventFields, Filter, Keys, PublicKey};

use crate::{
    node::{Node, Problem, insert_own},
    tags::owned,
};

/// The most tags of a list. This and `BYTES_MAX` are within the default limits of an event.
pub(super) const TAGS_MAX: usize = 5000;
/// The largest total size of a list's tags, as JSON.
const BYTES_MAX: usize = 450_000;

/// The seconds by which a burst of changes may date a list ahead. Further versions keep the date (RELAY-113).
pub(super) const AHEAD: i64 = 30;
/// A list that is at least `AHEAD + SKEW` seconds ahead was dated by a wrong clock. Waiting for its date would take
/// too long, so its next version gets a later date as usual, and is not provisional.
const SKEW: i64 = 300;
/// The content of a version that has kept the date of the version before. Clients may ignore it, so a later
/// version must follow.
pub(super) const PROVISIONAL: &str = "provisional";

pub(crate) type Tags = Vec<Vec<String>>;

/// A tag with these elements.
pub(crate) fn tag<const N: usize>(elements: [&str; N]) -> Vec<String> {
    elements.map(str::to_owned).into()
}

/// A list as the relay's state demands it, before it is signed.
#[derive(Debug)]
pub(crate) struct List {
    pub(crate) kind: u16,
    /// The value of its `d` tag, which is empty for a replaceable kind.
    pub(crate) name: String,
    tags: Tags,
}

impl List {
    /// A list with as many of the tags as fit into an event.
    pub(crate) fn new(kind: u16, name: &str, tags: impl IntoIterator<Item = Vec<String>>) -> Self {
        let d = esker_nostr::kind::is_addressable(kind).then(|| tag(["d", name]));
        let mut bytes = 0;
        let tags = d.into_iter().chain(tags).take(TAGS_MAX).take_while(|tag| {
            // The JSON of a tag has two brackets, and two quotes and a comma for each element.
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
pub(crate) struct SignedLists(HashMap<(u16, String), Event>);

impl SignedLists {
    /// Reads the relay's events that match a filter.
    pub(crate) async fn read(store: &dyn EventStore, own: PublicKey, filter: Filter) -> Result<Self, Error> {
        let found = store.query([filter.authors([own])].into()).await?;
        let events = found.iter().flat_map(|json| Event::parse(json));
        let named = events.map(|event| ((event.kind(), event.identifier().to_owned()), event));
        Ok(Self(named.collect()))
    }

    fn version(&self, list: &List) -> Option<&Event> {
        self.get(list.kind, &list.name)
    }

    pub(super) fn get(&self, kind: u16, name: &str) -> Option<&Event> {
        self.0.get(&(kind, name.to_owned()))
    }

    /// True if a room with this id has any list.
    pub(super) fn has_name(&self, name: &str) -> bool {
        crate::kinds::ROOM_LISTS
            .into_iter()
            .any(|kind| self.get(kind, name).is_some())
    }

    /// True if the stored version has exactly the list's tags.
    pub(crate) fn has(&self, list: &List) -> bool {
        let stored = self.version(list);
        stored.is_some_and(|stored| stored.tags().map(owned).eq(list.tags.iter().cloned()))
    }

    /// Returns the earliest date from `now` on with which a new version replaces the stored one.
    pub(crate) fn next_time(&self, list: &List, now: i64) -> i64 {
        let stored = self.version(list);
        stored.map_or(now, |stored| now.max(stored.created_at().saturating_add(1)))
    }

    /// Signs new versions of these lists, and stores them in place of the stored versions.
    pub(crate) async fn replace(
        &self,
        turn: &mut Turn<'_>,
        keys: &Keys,
        lists: &[List],
        now: i64,
    ) -> Result<(), TurnError> {
        let mut events = Vec::new();
        let mut replaced = Vec::new();
        let is_ahead =
            |stored: &&Event| (AHEAD..AHEAD + SKEW).contains(&stored.created_at().saturating_sub(now));

        for list in lists {
            events.push(match self.version(list).filter(is_ahead) {
                Some(stored) => {
                    replaced.push(stored.id());
                    Arc::new(keys.sign(list.kind, stored.created_at(), &list.tags, PROVISIONAL))
                }
                None => list.sign(keys, self.next_time(list, now)),
            });
        }

        // A version with the same date does not reliably replace the stored one, so that one is deleted.
        if !replaced.is_empty() {
            turn.delete(replaced).await?;
        }
        insert_own(turn, events).await
    }

    /// Removes and returns the lists that are dated after `time`.
    pub(super) fn take_after(&mut self, time: i64) -> Vec<Event> {
        let later = self.0.extract_if(|_, list| list.created_at() > time);
        later.map(|(_, list)| list).collect()
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.0.values()
    }
}

/// Turns the lists that differ from the relay's state into problems, which a check of the store reports. Each list is
/// given by its kind and name.
pub(super) fn problems(lists: Vec<(u16, String)>, is_repaired: bool) -> Vec<Problem> {
    let problem = |(kind, name): (u16, String)| Problem {
        text: match &*name {
            "" => format!("the relay's list of kind {kind} is missing or out of date"),
            _ => format!("the relay's list of kind {kind} for `{name}` is missing or out of date"),
        },
        is_repaired,
        is_derived: true,
    };
    lists.into_iter().map(problem).collect()
}

/// Deletes the relay's own notices, which have these `kinds`, about some keys.
pub(super) async fn delete_notices(
    node: &Node,
    kinds: [u16; 2],
    keys: impl Iterator<Item = &PublicKey>,
) -> Result<(), Error> {
    let keys: Vec<_> = keys.map(ToString::to_string).collect();
    let own = node.settings().own_key;

    // Several small filters keep each deletion bounded.
    for keys in keys.chunks(300) {
        let notices = Filter::default()
            .authors(own)
            .kinds(kinds)
            .tag('p', keys.iter().map(String::as_str));
        node.store.delete([notices].into()).await?;
    }
    Ok(())
}
