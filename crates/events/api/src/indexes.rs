//! The optional indexes of a store, and the progress of building them (STORE-I01).
//!
//! Every store has a *tag index*, in which an event has a row for each tag with a one-letter name. An optional index
//! adds further rows to it: for the tags with one long name, such as `title`, or for each tag together with its
//! author. [`Indexes`] is what an app asks for, and [`IndexStates`] is what the store has.
//!
//! A new index covers new events at once. A *backfill* then adds the rows of the older events, from the newest to
//! the oldest. Its *backfill offset* is the newest offset whose event it has yet to index, or 0 once it is complete.
//!
//! - An event has the rows of an index exactly if its offset is above that index's backfill offset.
//! - Queries use only complete indexes, so no result depends on the backfill.
//! - Each transaction reads the states from the store, so all processes write the same rows, whatever their settings.

use std::{borrow::Cow, collections::BTreeSet, fmt};

use esker_nostr::{EventFields, Filter};

use crate::keys::{EachTag, Secret, distinct};

/// The name of the index of tags together with their authors. No tag can have it.
const AUTHOR_TAGS: &str = "author+tag";
/// The name of a backfill that rewrites rows instead of adding an index. Each row of the tag index has a *mark*: two
/// bytes derived from the event's author, with which authors are counted and told apart without reading the event.
/// Older versions wrote rows without marks, so their upgrade starts this backfill. No tag can have this name.
const AUTHOR_MARKS: &str = "+marks";

/// A choice of optional indexes. By default it has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Indexes(BTreeSet<String>);

impl Indexes {
    /// Returns `true` if tags with this name can be indexed.
    pub fn is_tag_name(name: &str) -> bool {
        (1..=64).contains(&name.len())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_-.:".contains(&byte))
    }

    /// Chooses whether each tag is also indexed together with its author. That speeds up filters with both, and
    /// doubles the number of rows for tags.
    #[must_use]
    pub fn author_tags(mut self, is_wanted: bool) -> Self {
        if is_wanted {
            self.0.insert(AUTHOR_TAGS.into());
        } else {
            self.0.remove(AUTHOR_TAGS);
        }
        self
    }

    /// Indexes the tags with this name, such as `title`. Names of one letter are always indexed.
    ///
    /// # Panics
    ///
    /// Panics unless the name has 1 to 64 ASCII letters, digits or `_-.:`.
    #[must_use]
    pub fn tag(mut self, name: &str) -> Self {
        assert!(Self::is_tag_name(name), "tags named {name:?} cannot be indexed");
        if !matches!(name.as_bytes(), [letter] if letter.is_ascii_alphabetic()) {
            self.0.insert(name.into());
        }
        self
    }

    /// Returns the filter with its conditions on long tag names enabled, for the names that are indexed (STORE-F04).
    pub fn apply(&self, filter: Filter) -> Filter {
        filter.with_indexed_tags(|name| name != AUTHOR_TAGS && self.0.contains(name))
    }
}

/// The optional indexes that a store has, each with its backfill offset: the events up to that offset still lack
/// its rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexStates(Vec<(String, i64)>);

impl IndexStates {
    /// Reads the stored form, such as `author+tag=0 title=1500`.
    pub fn parse(text: &str) -> Self {
        let state = |word: &str| {
            word.split_once('=')
                .and_then(|(name, offset)| Some((name.to_owned(), offset.parse().ok()?)))
        };
        Self(text.split(' ').filter_map(state).collect())
    }

    /// Adds the wanted indexes that are missing. Their backfill starts at `newest`, the store's newest offset.
    ///
    /// Indexes that are not wanted stay, because another process may rely on them. Only a store that never had an
    /// event drops them.
    #[must_use]
    pub fn with(&self, wanted: &Indexes, newest: i64) -> Self {
        let kept = self
            .0
            .iter()
            .filter(|(name, _)| newest > 0 || wanted.0.contains(name))
            .cloned();
        let added = wanted
            .0
            .iter()
            .filter(|name| self.backfill_offset(name).is_none());
        Self(kept.chain(added.map(|name| (name.clone(), newest))).collect())
    }

    /// The backfill offset of an index, or `None` if the store does not have that index.
    fn backfill_offset(&self, name: &str) -> Option<i64> {
        self.0
            .iter()
            .find(|(own, _)| own == name)
            .map(|(_, offset)| *offset)
    }

    /// The highest backfill offset, or 0 if all indexes are complete.
    pub fn unbuilt(&self) -> i64 {
        self.0.iter().map(|(_, offset)| *offset).max().unwrap_or(0)
    }

    /// Returns the states after a backfill has indexed all events above this offset.
    #[must_use]
    pub fn built_after(&self, offset: i64) -> Self {
        Self(
            self.0
                .iter()
                .map(|(name, backfill)| (name.clone(), offset.min(*backfill)))
                .collect(),
        )
    }

    /// Returns `true` if the index of tags with their authors is complete.
    pub fn has_author_tags(&self) -> bool {
        self.backfill_offset(AUTHOR_TAGS) == Some(0)
    }

    /// Returns the part of a filter that the indexes cover, from which the query planner chooses an index. It lacks the
    /// conditions on long tag names that have no complete index.
    pub fn covered<'f>(&self, filter: &'f Filter) -> Cow<'f, Filter> {
        let is_built = |name: &str| Indexes::is_tag_name(name) && self.backfill_offset(name) == Some(0);
        if filter.long_names().all(is_built) {
            return Cow::Borrowed(filter);
        }

        let mut filter = filter.clone();
        for conditions in [&mut filter.tags, &mut filter.tags_all] {
            conditions.retain(|condition| condition.long_name().is_none_or(is_built));
        }
        Cow::Owned(filter)
    }

    /// Returns `true` if the event at an offset has the rows of an index.
    fn is_indexed(&self, name: &str, offset: i64) -> bool {
        self.backfill_offset(name)
            .is_some_and(|backfill| offset > backfill)
    }

    /// Returns `true` if the rows of the event at an offset have their author marks. Otherwise, an older version may
    /// have written them, and the backfill has yet to rewrite them.
    pub fn has_marks(&self, offset: i64) -> bool {
        self.backfill_offset(AUTHOR_MARKS)
            .is_none_or(|backfill| offset > backfill)
    }

    /// The keys that the event at an offset has in the tag index, each once, in order.
    pub fn keys(&self, secret: Secret, event: &impl EventFields, offset: i64) -> Vec<i64> {
        distinct(|each| self.each_tag(secret, event, offset, each))
    }

    /// Like [`keys`](Self::keys), but only for the tags with long names.
    pub fn long_keys(&self, secret: Secret, event: &impl EventFields, offset: i64) -> Vec<i64> {
        distinct(|each| self.each_long_tag(secret, event, offset, each))
    }

    /// Calls `each` with each of the event's [keys](Self::keys) and its tag's value. Keys come in any order,
    /// and may repeat.
    pub fn each_tag(&self, secret: Secret, event: &impl EventFields, offset: i64, each: EachTag<'_>) {
        secret.letter_tags(event, self.is_indexed(AUTHOR_TAGS, offset), each);
        self.each_long_tag(secret, event, offset, each);
    }

    /// Like `each_tag`, but only for the tags with long names.
    fn each_long_tag(&self, secret: Secret, event: &impl EventFields, offset: i64, each: EachTag<'_>) {
        if self.0.iter().any(|(name, _)| Indexes::is_tag_name(name)) {
            secret.each_long_tag(
                event,
                |name| Indexes::is_tag_name(name) && self.is_indexed(name, offset),
                each,
            );
        }
    }
}

/// The stored form.
impl fmt::Display for IndexStates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let states: Vec<_> = self
            .0
            .iter()
            .map(|(name, offset)| format!("{name}={offset}"))
            .collect();
        f.write_str(&states.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::{IndexStates, Indexes};

    #[test]
    fn store_i01_only_a_new_store_loses_an_index() {
        let states = IndexStates::parse("author+tag=0 alt=3");
        let wanted = Indexes::default().tag("title").tag("t");
        assert_eq!(states.with(&wanted, 0).to_string(), "title=0");
        assert_eq!(states.with(&wanted, 9).to_string(), "author+tag=0 alt=3 title=9");
        assert_eq!(
            states.with(&wanted, 9).built_after(5).to_string(),
            "author+tag=0 alt=3 title=5"
        );
    }
}
