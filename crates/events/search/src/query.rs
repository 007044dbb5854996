//! Translates a filter with a search into tantivy queries.
//!
//! The index has the same [halves](Half) as a store's: the words of the events of rooms are indexed with the prefix
//! [`OF_ROOM`]. A search that matches the empty text (`Words::default()`) requires no word, and only excludes some.

use std::ops::Bound;

use esker_events_api::{
    audience::Half,
    search::{Expression, Word, Words},
};
use esker_nostr::Filter;
use tantivy::{
    Term,
    query::{
        AllQuery, BooleanQuery, ConstScoreQuery, EmptyQuery, Occur, PhraseQuery, Query, RangeQuery,
        TermQuery, TermSetQuery,
    },
    schema::{Field, IndexRecordOption},
};

use crate::{
    patterns::PatternQuery,
    schema::{Fields, OF_ROOM},
};

/// The tantivy queries for one filter.
pub(crate) struct IndexQuery {
    /// Finds all matches.
    pub(crate) all: Box<dyn Query>,
    /// Finds the matches whose name matches too, scored by the name alone. Only an order by relevance uses
    /// it.
    pub(crate) named: Option<Box<dyn Query>>,
}

impl IndexQuery {
    /// Builds the queries for a search. `halves` lists the halves of the index to search, each with its filter.
    ///
    /// Without `by_relevance`, the result is ordered by time, and the queries compute no scores.
    pub(crate) fn new(
        fields: &Fields,
        search: &Expression,
        halves: &[(Half, Filter)],
        by_relevance: bool,
    ) -> Self {
        // Builds a query for each half, and returns their union.
        let in_each = |build: &dyn Fn(Half, &Filter) -> Box<dyn Query>| {
            let mut queries: Vec<_> = halves.iter().map(|(half, filter)| build(*half, filter)).collect();
            match queries.len() {
                1 => queries.remove(0),
                _ => Box::new(BooleanQuery::union(queries)),
            }
        };

        let all = in_each(&|half, filter| half_query(fields, search, filter, half));
        if !by_relevance {
            return Self {
                all: unscored(all),
                named: None,
            };
        }

        // The search must match the name, which gives the score, and the event must be a match of `all` too.
        let by_name = |half, filter: &Filter| {
            all_of(vec![
                (Occur::Must, words((fields.names, half), search, false)),
                (Occur::Must, unscored(half_query(fields, search, filter, half))),
            ])
        };
        // Any name would match a search that only excludes words.
        let named = (!search.matches(&Words::default())).then(|| in_each(&by_name));
        Self { all, named }
    }
}

/// Builds the query for one half of the index. It may match more than the filter does, so its results are
/// checked against the store.
fn half_query(fields: &Fields, search: &Expression, filter: &Filter, half: Half) -> Box<dyn Query> {
    let mut parts = vec![(Occur::Must, words((fields.words, half), search, false))];
    if half != Half::Whole && search.matches(&Words::default()) {
        // A search that only excludes words would match every event of the other half, whose words differ by the
        // prefix. So require or exclude `of_rooms`, the term that every event of a room has.
        let occur = if half == Half::Rooms {
            Occur::Must
        } else {
            Occur::MustNot
        };
        parts.push((occur, unscored(any_of([fields.of_rooms()]))));
    }

    let mut restrict = |condition: Box<dyn Query>| parts.push((Occur::Must, unscored(condition)));
    if let Some(ids) = &filter.ids {
        restrict(any_of(ids.iter().map(|id| fields.with_id(id))));
    }
    if let Some(authors) = &filter.authors {
        restrict(any_of(authors.iter().map(|author| fields.with_author(author))));
    }
    if let Some(kinds) = &filter.kinds {
        restrict(any_of(kinds.iter().map(|kind| fields.with_kind(*kind))));
    }

    // The index has only the tags with one-letter names. The store checks the others.
    for tag in filter.tags.iter().filter(|tag| tag.long_name().is_none()) {
        restrict(any_of(
            tag.values.iter().map(|value| fields.with_tag(tag.name, value)),
        ));
    }
    for tag in filter.tags_all.iter().filter(|tag| tag.long_name().is_none()) {
        for value in tag.values.iter() {
            restrict(any_of([fields.with_tag(tag.name, value)]));
        }
    }
    if filter.since.is_some() || filter.until.is_some() {
        let bound =
            |time: Option<i64>| time.map_or(Bound::Unbounded, |time| Bound::Included(fields.at(time)));
        restrict(Box::new(RangeQuery::new(
            bound(filter.since),
            bound(filter.until),
        )));
    }

    all_of(parts)
}

/// Gives every match of a query the same score.
fn unscored(query: Box<dyn Query>) -> Box<dyn Query> {
    Box::new(ConstScoreQuery::new(query, 0.0))
}

/// Matches the documents that have at least one of the terms.
fn any_of(terms: impl IntoIterator<Item = Term>) -> Box<dyn Query> {
    let mut terms: Vec<_> = terms.into_iter().collect();
    match terms.pop() {
        Some(term) if terms.is_empty() => Box::new(TermQuery::new(term, IndexRecordOption::Basic)),
        last => Box::new(TermSetQuery::new(terms.into_iter().chain(last))),
    }
}

/// Builds the query for the words of a search. `field` pairs the field to search with the half, which decides whether
/// words get the prefix. `is_excluded` is true inside a negation, so it is `false` for a whole search.
fn words(field: (Field, Half), search: &Expression, is_excluded: bool) -> Box<dyn Query> {
    let prefix = if field.1 == Half::Rooms { OF_ROOM } else { "" };
    let term = |word: &Word| Term::from_field_text(field.0, &format!("{prefix}{}", word.text));

    match search {
        // tantivy's own queries serve a plain word or phrase. Any other pattern, such as one that matches the start of
        // a word, needs Esker's `PatternQuery`.
        Expression::Pattern(pattern) => match pattern
            .as_phrase()
            .filter(|phrase| !phrase.iter().any(|word| word.is_prefix))
        {
            Some([one]) => Box::new(TermQuery::new(term(one), IndexRecordOption::WithFreqs)),
            // tantivy's `PhraseQuery` fails a debug assertion when it is asked about an earlier document, as happens
            // inside a negation. An excluded phrase therefore uses `PatternQuery`.
            Some(several) if !is_excluded => Box::new(PhraseQuery::new(several.iter().map(term).collect())),
            _ => Box::new(PatternQuery::new(pattern, field.0, prefix)),
        },
        Expression::All(parts) => all_of(
            parts
                .iter()
                .map(|part| required(field, part, is_excluded))
                .collect(),
        ),
        Expression::Any(parts) if parts.is_empty() => Box::new(EmptyQuery),
        Expression::Any(parts) => {
            let parts = parts
                .iter()
                .map(|part| (Occur::Should, words(field, part, is_excluded)));
            Box::new(BooleanQuery::new(parts.collect()))
        }
        Expression::Not(_) => all_of(vec![required(field, search, is_excluded)]),
    }
}

/// Builds a clause of a conjunction: a negation must not match, and anything else must.
fn required(field: (Field, Half), search: &Expression, is_excluded: bool) -> (Occur, Box<dyn Query>) {
    match search {
        Expression::Not(part) => (Occur::MustNot, words(field, part, true)),
        part => (Occur::Must, words(field, part, is_excluded)),
    }
}

/// Joins clauses into a conjunction.
fn all_of(mut parts: Vec<(Occur, Box<dyn Query>)>) -> Box<dyn Query> {
    if !parts.iter().any(|(occur, _)| *occur == Occur::Must) {
        // In tantivy, a query with only exclusions matches nothing, so start from all documents.
        parts.push((Occur::Must, unscored(Box::new(AllQuery))));
    }
    // A single required clause needs no `BooleanQuery` around it.
    match parts.pop() {
        Some((Occur::Must, only)) if parts.is_empty() => only,
        last => {
            parts.extend(last);
            Box::new(BooleanQuery::new(parts))
        }
    }
}
