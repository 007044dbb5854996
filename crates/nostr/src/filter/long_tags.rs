//! Conditions on tags whose names are not one letter, which only some stores index (STORE-F04).
//!
//! A `TagCondition` has only a `char` for its name. A condition on such a *long* name therefore has the name
//! `LONG`, a private-use character, and each of its values is the real name, a NUL and the value.
//!
//! Adding such a condition sets `Filter::unindexed_tag`, which makes the filter match nothing. A store that indexes
//! all of the filter's long names clears the flag with `with_indexed_tags`. A filter that has the flag but no long
//! condition can never match, because that call leaves it alone.

use super::{Filter, Quantifier, TagCondition};
use crate::event::EventFields;

impl TagCondition {
    /// Stands for any name that is not one letter. Each value then has the form of [`Self::long_value`].
    pub const LONG: char = '\u{e000}';

    /// The value that stands for a tag with a long name.
    pub fn long_value(name: &str, value: &str) -> String {
        format!("{name}\0{value}")
    }

    /// The name, if it is not one letter.
    pub fn long_name(&self) -> Option<&str> {
        let first = self.values.first().filter(|_| self.name == Self::LONG)?;
        first.split('\0').next()
    }

    pub(crate) fn without_long_name<'v>(&self, value: &'v str) -> &'v str {
        value
            .split_once('\0')
            .filter(|_| self.name == Self::LONG)
            .map_or(value, |(_, value)| value)
    }

    /// Returns `true` if a tag of the event passes the test. For a long name, only the tags with that name are tested.
    pub(super) fn any_tag(&self, event: &impl EventFields, test: &mut dyn FnMut(char, &str) -> bool) -> bool {
        match self.long_name() {
            Some(own) => event.any_long_tag(&mut |name, value| {
                name == own && test(Self::LONG, &Self::long_value(name, value))
            }),
            None => event.any_tag(test),
        }
    }
}

impl Filter {
    /// Matches only events that have a tag with this name and one of these values. Unless the name is one letter, the
    /// store must index it.
    #[must_use]
    pub fn long_tag<V: Into<Box<str>>>(mut self, name: &str, values: impl IntoIterator<Item = V>) -> Self {
        if let Some(letter) = crate::event::letter(name.as_bytes()) {
            return self.tag(letter, values);
        }

        self.add_long_condition(
            Quantifier::Any,
            name,
            &values.into_iter().map(Into::into).collect::<Vec<_>>(),
        );
        self
    }

    /// Adapts the filter to a store that indexes some long names. The filter can match if all of its long names are
    /// indexed.
    #[must_use]
    pub fn with_indexed_tags(mut self, is_indexed: impl Fn(&str) -> bool) -> Self {
        if self.long_names().next().is_some() {
            let are_indexed = self.long_names().all(is_indexed);
            self.unindexed_tag = !are_indexed;
        }
        self
    }

    /// The long tag names in the filter.
    pub fn long_names(&self) -> impl Iterator<Item = &str> {
        self.tags
            .iter()
            .chain(&self.tags_all)
            .filter_map(TagCondition::long_name)
    }

    /// If the condition has no values, or its name contains the separator NUL, nothing can match.
    /// All long conditions are then removed and only the flag stays, so that no later call can make
    /// the filter match.
    pub(super) fn add_long_condition(&mut self, quantifier: Quantifier, name: &str, values: &[Box<str>]) {
        let can_never_match = self.unindexed_tag && self.long_names().next().is_none();
        self.unindexed_tag = true;
        if can_never_match || values.is_empty() || name.contains('\0') {
            for conditions in [&mut self.tags, &mut self.tags_all] {
                conditions.retain(|condition| condition.name != TagCondition::LONG);
            }
            return;
        }

        let values = values
            .iter()
            .map(|value| TagCondition::long_value(name, value).into())
            .collect();
        self.conditions_mut(quantifier).push(TagCondition {
            name: TagCondition::LONG,
            values,
        });
    }
}

#[cfg(test)]
mod tests {
    use crate::{Canonical, Filter, Keys};

    #[test]
    fn store_f04_a_long_name_matches_only_where_it_is_indexed() {
        let tags = [
            vec!["title", "a\"b"],
            vec!["title", "c"],
            vec!["alt", "x", "y"],
            vec!["t", "z"],
            vec!["other", "1"],
        ];
        let event = Keys::from_seed(1).sign(1, 1, &tags, "");
        for (json, matches) in [
            (r##"{"#title":["a\"b","none"]}"##, true),
            (r##"{"#alt":["x"],"#t":["z"],"&title":["a\"b","c"]}"##, true),
            (r##"{"#alt":["none"],"&title":["none"]}"##, false),
            (r##"{"#title":["c"],"&title":["c"]}"##, true),
            (r##"{"#title":["x"]}"##, false),
            (r##"{"#alt":["y"]}"##, false),
            (r#"{"&title":["c","none"]}"#, false),
            (r##"{"#title":["c"],"#other":["1"]}"##, false),
            (r##"{"#alt":[],"#title":["c"]}"##, false),
            (r##"{"#title":["c"],"#alt":[]}"##, false),
        ] {
            let parsed = Filter::parse(json.as_bytes()).unwrap();
            assert!(parsed.matches_nothing() && !parsed.matches(&event), "{json}");
            assert_eq!(Filter::parse(parsed.to_string().as_bytes()).unwrap(), parsed);
            let filter = parsed.with_indexed_tags(|name| matches!(name, "title" | "alt"));
            assert_eq!(
                (
                    filter.matches(&event),
                    filter.matches(&Canonical::new(event.json()))
                ),
                (matches, matches),
                "{json}"
            );
        }
    }
}
