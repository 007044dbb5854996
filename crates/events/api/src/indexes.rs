//! The optional indexes of a store (STORE-I01). They are further keys in the tag index, so engines need no other mechanism for them.

use std::{borrow::Cow, collections::BTreeSet, fmt};

use esker_nostr::{EventFields, Filter};

use crate::keys::{EachTag, Secret, distinct};

/// The name of the index of tags together with their authors. No tag can have it.
const AUTHOR_TAGS: &str = "author+tag";
/// The name under which an upgraded store records the events whose rows are yet to be written again, with their marks.
const MARKS: &str = "+marks";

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

    /// Indexes each tag together with its author, or does not. That speeds up filters with both, and doubles the rows of tags.
    #[must_use]
    pub fn author_tags(mut self, is_wanted: bool) -> Self {
        if is_wanted {
            self.0.insert(AUTHOR_TAGS.into());
        } else {
            self.0.remove(AUTHOR_TAGS);
        }
        self
    }

    /// Indexes the tags with this name, such as `title`. One letter is always indexed.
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

    /// Lets a filter match the tags that these indexes have (STORE-F04).
    pub fn apply(&self, filter: Filter) -> Filter {
        filter.with_indexed_tags(|name| name != AUTHOR_TAGS && self.0.contains(name))
    }
}

/// The optional indexes that a store has, each with the offset up to which events still lack their keys. Every process reads it in the
/// transaction in which it needs it, so all of them write the same rows whatever their own settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexStates(Vec<(String, i64)>);

impl IndexStates {
    /// Reads the stored form, such as `author+tag=0 title=1500`.
    pub fn parse(text: &str) -> Self {
        let state = |word: &str| {
            word.split_once('=')
                .and_then(|(name, to)| Some((name.to_owned(), to.parse().ok()?)))
        };
        Self(text.split(' ').filter_map(state).collect())
    }

    /// The states with these indexes too, in a store with this newest offset. Only a store that never had an event loses the others,
    /// because another process may rely on them.
    #[must_use]
    pub fn with(&self, wanted: &Indexes, newest: i64) -> Self {
        let kept = self
            .0
            .iter()
            .filter(|(name, _)| newest > 0 || wanted.0.contains(name))
            .cloned();
        let added = wanted.0.iter().filter(|name| self.unbuilt_to(name).is_none());
        Self(kept.chain(added.map(|name| (name.clone(), newest))).collect())
    }

    fn unbuilt_to(&self, name: &str) -> Option<i64> {
        self.0.iter().find(|(own, _)| own == name).map(|(_, to)| *to)
    }

    /// The newest offset at which an event lacks keys, or 0 if all indexes are complete.
    pub fn unbuilt(&self) -> i64 {
        self.0.iter().map(|(_, to)| *to).max().unwrap_or(0)
    }

    /// The states once all events after this offset have their keys.
    #[must_use]
    pub fn built_after(&self, offset: i64) -> Self {
        Self(
            self.0
                .iter()
                .map(|(name, to)| (name.clone(), offset.min(*to)))
                .collect(),
        )
    }

    /// Returns `true` if the index of tags with their authors is complete.
    pub fn has_author_tags(&self) -> bool {
        self.unbuilt_to(AUTHOR_TAGS) == Some(0)
    }

    /// A filter without the conditions that no complete index has, for choosing an access path.
    pub fn covered<'f>(&self, filter: &'f Filter) -> Cow<'f, Filter> {
        let is_built = |name: &str| Indexes::is_tag_name(name) && self.unbuilt_to(name) == Some(0);
        if filter.long_names().all(is_built) {
            return Cow::Borrowed(filter);
        }
        let mut filter = filter.clone();
        for conditions in [&mut filter.tags, &mut filter.tags_all] {
            conditions.retain(|condition| condition.long_name().is_none_or(is_built));
        }
        Cow::Owned(filter)
    }

    fn has(&self, name: &str, offset: i64) -> bool {
        self.unbuilt_to(name).is_some_and(|to| offset > to)
    }

    /// Returns `false` if the rows of the event at an offset may be those of an older version, which have no marks.
    pub fn has_marks(&self, offset: i64) -> bool {
        self.unbuilt_to(MARKS).is_none_or(|to| offset > to)
    }

    /// The keys that the event at an offset has in the tag index, each once, in order.
    pub fn keys(&self, secret: Secret, event: &impl EventFields, offset: i64) -> Vec<i64> {
        distinct(|each| self.each_tag(secret, event, offset, each))
    }

    /// Those of them that belong to tags with long names.
    pub fn long_keys(&self, secret: Secret, event: &impl EventFields, offset: i64) -> Vec<i64> {
        distinct(|each| self.each_long_tag(secret, event, offset, each))
    }

    /// Gives each of these [keys](Self::keys) with its tag's value, in no order and perhaps more than once.
    pub fn each_tag(&self, secret: Secret, event: &impl EventFields, offset: i64, each: EachTag<'_>) {
        secret.letter_tags(event, self.has(AUTHOR_TAGS, offset), each);
        self.each_long_tag(secret, event, offset, each);
    }

    fn each_long_tag(&self, secret: Secret, event: &impl EventFields, offset: i64, each: EachTag<'_>) {
        if self.0.iter().any(|(name, _)| Indexes::is_tag_name(name)) {
            secret.each_long_tag(
                event,
                |name| Indexes::is_tag_name(name) && self.has(name, offset),
                each,
            );
        }
    }
}

/// The stored form.
impl fmt::Display for IndexStates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let states: Vec<_> = self.0.iter().map(|(name, to)| format!("{name}={to}")).collect();
        f.write_str(&states.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::{IndexStates, Indexes};

    #[test]
    fn store_i01_only_a_new_store_loses_an_index() {
        let (states, wanted) = (
            IndexStates::parse("author+tag=0 alt=3"),
            Indexes::default().tag("title").tag("t"),
        );
        assert_eq!(states.with(&wanted, 0).to_string(), "title=0");
        assert_eq!(states.with(&wanted, 9).to_string(), "author+tag=0 alt=3 title=9");
        assert_eq!(
            states.with(&wanted, 9).built_after(5).to_string(),
            "author+tag=0 alt=3 title=5"
        );
    }
}
