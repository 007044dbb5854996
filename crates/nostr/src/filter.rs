//! Filters (NIP-01, plus `&x` as proposed in nostr-protocol/nips#2252) and the single matcher for them (STORE-F13).
//!
//! A condition `#x` needs a tag named `x` with any one of its values, and `&x` needs such a tag for each value.
//!
//! `long_tags.rs` encodes the conditions on tags whose names are not one letter, and `display.rs`
//! writes a filter as JSON.

use std::sync::Arc;

use crate::{
    event::{EventFields, EventId, PublicKey},
    kind::APP_DATA,
};

mod display;
mod long_tags;
mod parse;

/// A sorted list without duplicates, which uses binary search for lookups. Clones share the same storage.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct SortedList<T>(Arc<[T]>);

impl<T> Clone for SortedList<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Default for SortedList<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Ord> FromIterator<T> for SortedList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(iter: I) -> Self {
        let mut values: Vec<T> = iter.into_iter().collect();
        values.sort_unstable();
        values.dedup();
        Self(values.into())
    }
}

impl<T> std::ops::Deref for SortedList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T: Ord> SortedList<T> {
    fn has(&self, value: &T) -> bool {
        self.0.binary_search(value).is_ok()
    }
}

/// The values that a filter names for one tag.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TagCondition {
    /// The tag's name, an ASCII letter (STORE-F04), or [`Self::LONG`].
    pub name: char,
    /// The values. A plain condition (`#x`) needs any one of them, and `&x` needs all of them (STORE-F03).
    pub values: SortedList<Box<str>>,
}

/// How many of a condition's values an event must have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quantifier {
    /// `#x`
    Any,
    /// `&x`
    All,
}

/// Selects events for a subscription, a query, a count or a deletion.
///
/// `None` constrains nothing; an empty list matches nothing (STORE-F11).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Filter {
    /// Event ids.
    pub ids: Option<SortedList<EventId>>,
    /// Authors.
    pub authors: Option<SortedList<PublicKey>>,
    /// Kinds.
    pub kinds: Option<SortedList<u16>>,
    /// `#x` conditions, one per tag name. Each needs one of its values. Values that also appear in `&x` are ignored
    /// (STORE-F03).
    pub tags: Vec<TagCondition>,
    /// `&x` conditions, one per tag name. Each needs all of its values.
    pub tags_all: Vec<TagCondition>,
    /// The earliest time, in unix seconds, inclusive.
    pub since: Option<i64>,
    /// The latest time, in unix seconds, inclusive.
    pub until: Option<i64>,
    /// The maximum number of stored events to return, newest first. Matching ignores it.
    pub limit: Option<u64>,
    /// The search text of NIP-50. Matching ignores it.
    pub search: Option<String>,
    /// True if the filter names a tag that is not indexed, because its name is not an ASCII letter. Such a filter matches
    /// nothing, unless the store indexes that name too ([`Filter::with_indexed_tags`], STORE-F04).
    pub unindexed_tag: bool,
    /// The reader, who cannot see other people's private events (STORE-F16). Without a reader, all events are
    /// visible.
    pub reader: Option<Reader>,
}

/// A reader, who can see a private event only as its author or recipient.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Reader {
    /// The kinds whose events are private.
    pub private_kinds: SortedList<u16>,
    /// The reader's keys.
    pub keys: SortedList<PublicKey>,
}

impl Reader {
    /// True if the reader may see the event.
    pub fn sees(&self, event: &impl EventFields) -> bool {
        !self.private_kinds.has(&event.kind())
            || self.keys.has(&event.pubkey())
            || self.has_recipients(event.kind())
                && event.any_tag(&mut |name, value| {
                    name == 'p'
                        && PublicKey::from_hex(value).is_some_and(|recipient| self.keys.has(&recipient))
                })
    }

    /// True if the keys in the `p` tags of a private event of this kind may see it. If both kinds of NIP-78 are private,
    /// they follow that NIP and are for their author alone.
    pub fn has_recipients(&self, kind: u16) -> bool {
        !(APP_DATA.contains(&kind) && APP_DATA.iter().all(|kind| self.private_kinds.has(kind)))
    }
}

/// Why the input is not a valid filter. The message names the field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FilterError {
    /// The input is not JSON, or a field has the wrong type.
    #[error("{field}: expected {expected} at byte {at}")]
    Syntax {
        /// The field, or `filter` if the error is outside any field.
        field: String,
        /// The expected value.
        expected: &'static str,
        /// The byte offset in the parsed text.
        at: usize,
    },
    /// A field has an invalid value.
    #[error("{field} must be {expected}")]
    Field {
        /// The field, truncated to 32 characters.
        field: String,
        /// The expected value.
        expected: &'static str,
    },
    /// A key is unknown. This is an error because ignoring a mistyped condition would widen the filter. The key is
    /// truncated to 32 characters.
    #[error("unknown field \"{0}\"")]
    Unknown(String),
    /// A key occurs twice. The key is truncated to 32 characters.
    #[error("{0} occurs twice")]
    Repeated(String),
}

impl Filter {
    /// The fields that a filter may have besides `#x` and `&x`.
    pub const FIELDS: [&str; 7] = ["ids", "authors", "kinds", "since", "until", "limit", "search"];

    /// Matches only events with one of these ids.
    #[must_use]
    pub fn ids(mut self, ids: impl IntoIterator<Item = EventId>) -> Self {
        self.ids = Some(ids.into_iter().collect());
        self
    }

    /// Matches only events from one of these authors.
    #[must_use]
    pub fn authors(mut self, authors: impl IntoIterator<Item = PublicKey>) -> Self {
        self.authors = Some(authors.into_iter().collect());
        self
    }

    /// Matches only events of one of these kinds.
    #[must_use]
    pub fn kinds(mut self, kinds: impl IntoIterator<Item = u16>) -> Self {
        self.kinds = Some(kinds.into_iter().collect());
        self
    }

    /// Matches only events that have a tag with this name and one of these values. The name must be an ASCII
    /// letter; any other name matches nothing (STORE-F04).
    #[must_use]
    pub fn tag<V: Into<Box<str>>>(mut self, name: char, values: impl IntoIterator<Item = V>) -> Self {
        self.unindexed_tag |= !name.is_ascii_alphabetic();
        self.tags.retain(|condition| condition.name != name);
        self.tags.push(TagCondition {
            name,
            values: values.into_iter().map(Into::into).collect(),
        });
        self
    }

    /// Matches only events created at or after this time, in unix seconds.
    #[must_use]
    pub fn since(mut self, time: i64) -> Self {
        self.since = Some(time);
        self
    }

    /// Matches only events created at or before this time, in unix seconds.
    #[must_use]
    pub fn until(mut self, time: i64) -> Self {
        self.until = Some(time);
        self
    }

    /// Limits the number of stored events returned.
    #[must_use]
    pub fn limit(mut self, limit: u64) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Adds a search (NIP-50).
    #[must_use]
    pub fn search(mut self, text: impl Into<String>) -> Self {
        self.search = Some(text.into());
        self
    }

    /// True if the filter asks only for private events, and its reader has no key.
    pub fn needs_key(&self) -> bool {
        let Some((reader, kinds)) = self.reader.as_ref().zip(self.kinds.as_ref()) else {
            return false;
        };
        reader.keys.is_empty() && !kinds.is_empty() && kinds.iter().all(|kind| reader.private_kinds.has(kind))
    }

    /// True if no event can match, because of an empty list, an unindexed tag, `since` after `until`, or a reader without a key.
    pub fn matches_nothing(&self) -> bool {
        let mut conditions = self.tags.iter().chain(&self.tags_all);
        self.unindexed_tag
            || self.needs_key()
            || self.ids.as_ref().is_some_and(|list| list.is_empty())
            || self.authors.as_ref().is_some_and(|list| list.is_empty())
            || self.kinds.as_ref().is_some_and(|list| list.is_empty())
            || conditions.any(|condition| condition.values.is_empty())
            || self
                .since
                .zip(self.until)
                .is_some_and(|(since, until)| since > until)
    }

    /// Returns `true` if the event matches every condition except `limit` and `search`. This is the only matcher
    /// (STORE-F13).
    pub fn matches<E: EventFields>(&self, event: &E) -> bool {
        // Numbers are compared first, because they rule out most of the filters that a new event is tested on.
        !self.unindexed_tag
            && self.kinds.as_ref().is_none_or(|kinds| kinds.has(&event.kind()))
            && self.since.is_none_or(|since| event.created_at() >= since)
            && self.until.is_none_or(|until| event.created_at() <= until)
            && self
                .authors
                .as_ref()
                .is_none_or(|authors| authors.has(&event.pubkey()))
            && self.ids.as_ref().is_none_or(|ids| ids.has(&event.id()))
            && self
                .tags
                .iter()
                .all(|condition| self.matches_any_value(condition, event))
            && self
                .tags_all
                .iter()
                .all(|condition| condition.matches_all_values(event))
            && self.reader.as_ref().is_none_or(|reader| reader.sees(event))
    }

    fn conditions_mut(&mut self, quantifier: Quantifier) -> &mut Vec<TagCondition> {
        match quantifier {
            Quantifier::Any => &mut self.tags,
            Quantifier::All => &mut self.tags_all,
        }
    }

    /// True if the event has a value of `#x` that `&x` does not name. A client repeats the values of `&x` in `#x` for
    /// relays that do not know `&x`. If `#x` has no other values, it constrains nothing.
    fn matches_any_value(&self, condition: &TagCondition, event: &impl EventFields) -> bool {
        if self.tags_all.is_empty() && condition.name != TagCondition::LONG {
            return event.has_indexed_tag(condition.name, &condition.values);
        }

        // An alternative is a value that `&x` does not require. The condition holds if the event has an
        // alternative, or if the condition has values and none of them is an alternative.
        let is_alternative = |value: &str| {
            self.tags_all
                .iter()
                .all(|required| required.find(condition.name, value).is_none())
        };
        condition.any_tag(event, &mut |name, value| {
            condition.find(name, value).is_some() && is_alternative(value)
        }) || !condition.values.is_empty() && !condition.values.iter().any(|value| is_alternative(value))
    }
}

impl TagCondition {
    /// Returns the index of a tag's value in `values`, if the tag has this condition's name.
    fn find(&self, name: char, value: &str) -> Option<usize> {
        if name != self.name {
            return None;
        }
        self.values
            .binary_search_by(|candidate| (**candidate).cmp(value))
            .ok()
    }

    /// Returns `true` if the event has a tag for every value. An empty list matches nothing.
    fn matches_all_values(&self, event: &impl EventFields) -> bool {
        // One walk over the tags serves all requested values.
        let mut missing = self.values.len();
        let mut seen = vec![false; missing];
        missing > 0
            && self.any_tag(event, &mut |name, value| {
                if let Some(index) = self.find(name, value) {
                    // A value counts only the first time that it is seen.
                    missing -= usize::from(!std::mem::replace(&mut seen[index], true));
                }
                missing == 0
            })
    }
}

#[cfg(test)]
mod tests;
