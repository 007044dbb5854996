//! Matches new events against filters and their searches. Stored events are found by an index.

use std::cell::OnceCell;

use esker_nostr::{Event, Filter};

use super::{Expression, Words, searches, text};
use crate::Filters;

/// Filters with their parsed searches.
pub struct Matcher {
    filters: Filters,
    /// The search of each filter. Empty if none has any.
    searches: Box<[Option<Expression>]>,
}

/// An event that is compared with filters. Its words are found when the first search needs them.
pub struct Candidate<'e> {
    event: &'e Event,
    /// The words of the event's text, or `None` if its kind cannot be searched.
    words: OnceCell<Option<Words>>,
}

impl Matcher {
    /// Parses the filters' searches. `search` says whether the store supports search. A filter that can never match is
    /// left out: one whose search has too many words, or one with a search in a store without support.
    pub fn new(filters: Filters, search: bool) -> Self {
        if !filters.iter().any(searches) {
            return Self {
                filters,
                searches: Box::default(),
            };
        }

        let usable = filters.iter().filter_map(|filter| {
            let parsed = Expression::parse(filter.search.as_deref().unwrap_or_default()).ok()?;
            (search || parsed.is_none()).then(|| (filter.clone(), parsed))
        });
        let (filters, searches): (Vec<_>, Vec<_>) = usable.unzip();
        Self {
            filters: filters.into(),
            searches: searches.into(),
        }
    }

    /// The filters that can match.
    pub fn filters(&self) -> &[Filter] {
        &self.filters
    }

    /// True if the event matches one of the filters and its search.
    pub fn matches(&self, event: &Candidate<'_>) -> bool {
        self.filters.iter().enumerate().any(|(index, filter)| {
            let search = self.searches.get(index).and_then(Option::as_ref);
            filter.matches(event.event) && search.is_none_or(|search| event.matches(search))
        })
    }
}

impl<'e> Candidate<'e> {
    /// Prepares an event for matching.
    pub fn new(event: &'e Event) -> Self {
        Self {
            event,
            words: OnceCell::new(),
        }
    }

    fn matches(&self, search: &Expression) -> bool {
        let words = self
            .words
            .get_or_init(|| text(self.event).as_deref().map(Words::of));
        words.as_ref().is_some_and(|words| search.matches(words))
    }
}
