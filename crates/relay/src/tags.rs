//! Reads the tags of events.

use esker_nostr::{Event, Tag};

/// A tag's elements as strings.
pub(crate) fn owned(tag: Tag<'_>) -> Vec<String> {
    tag.elements().map(str::to_owned).collect()
}

/// The first values of an event's tags with this name.
pub(crate) fn values<'e>(event: &'e Event, name: &'e str) -> impl Iterator<Item = &'e str> {
    let tags = event.tags().filter(move |tag| tag.name() == name);
    tags.filter_map(|tag| tag.value())
}
