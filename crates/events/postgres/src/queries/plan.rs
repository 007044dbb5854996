//! Chooses the walks of a filter by its shape.
//!
//! | the filter has | the walk |
//! |---|---|
//! | ids | by id |
//! | authors, replaceable or addressable kinds, `#d` | by address |
//! | authors, regular kinds, a tag | by tag and author together |
//! | tags | by the condition with the fewest rows, in lists and elsewhere; for an empty `#d` also by replaceable kinds |
//! | authors | by author |
//! | kinds | by kind |
//! | nothing but times | by time |
//!
//! Each event that a walk yields is compared with the filter (STORE-F06).

use esker_events_api::{
    Address,
    keys::{self, Secret, has_pair_keys, id_order},
};
use esker_nostr::{Filter, TagCondition, kind};

use super::walk::Walk;

/// More combined keys than this are not looked up one by one.
const COMBINED: usize = 1024;

/// The ways to answer a filter that can match something: each finds all matches, so the one with the fewest rows is the best.
/// A way is one walk or several.
pub(crate) fn ways(filter: &Filter, secret: Secret) -> Vec<Vec<Walk>> {
    if let Some(ids) = &filter.ids {
        return vec![vec![Walk::Ids(distinct(ids.iter().map(|id| id_order(*id))))]];
    }
    if let Some(addresses) = Address::named_by(filter, COMBINED) {
        let addresses = addresses.iter().map(|address| secret.address(address));
        return vec![vec![Walk::Addresses(distinct(addresses))]];
    }
    let kinds = filter.kinds.as_ref().map(|kinds| kinds.to_vec());
    let by_author = filter.authors.as_ref().map(|authors| {
        let authors = authors.iter().map(|author| keys::author(*author));
        Walk::Authors(distinct(authors), kinds.clone())
    });
    if !filter.tags.is_empty() || !filter.tags_all.is_empty() {
        return by_tags(filter, secret, by_author);
    }
    vec![vec![match (by_author, kinds) {
        (Some(authors), _) => authors,
        (None, Some(kinds)) => Walk::Kinds(kinds),
        (None, None) => Walk::Time,
    }]]
}

fn by_tags(filter: &Filter, secret: Secret, by_author: Option<Walk>) -> Vec<Vec<Walk>> {
    let kinds = filter.kinds.as_ref().map(|kinds| kinds.to_vec());
    let authors = filter.authors.as_deref().unwrap_or_default();
    let paired = !authors.is_empty()
        && kinds
            .as_ref()
            .is_some_and(|kinds| kinds.iter().all(|kind| has_pair_keys(*kind)));
    let conditions = filter
        .tags
        .iter()
        .map(|condition| (condition.name, condition.values.iter().collect::<Vec<_>>()))
        // Any single value of `&x` will do.
        .chain(
            filter
                .tags_all
                .iter()
                .flat_map(|TagCondition { name, values }| values.iter().map(|value| (*name, vec![value]))),
        );
    let (mut ways, mut pairs) = (Vec::new(), Vec::new());
    for (name, values) in conditions {
        if name == TagCondition::LONG {
            // Events of every kind have rows for these.
            ways.push(vec![Walk::Tags(
                distinct(values.iter().map(|value| secret.tag(name, value))),
                kinds.clone(),
            )]);
            continue;
        }
        if paired && values.len() * authors.len() <= COMBINED {
            let combined = authors
                .iter()
                .flat_map(|author| values.iter().map(|value| secret.tag_of(name, value, *author)));
            pairs.push(vec![Walk::Tags(distinct(combined), kinds.clone())]);
        }
        let tags = values.iter().map(|value| secret.tag(name, value));
        let mut way = with_tags(distinct(tags), kinds.as_deref());
        if name == 'd' && values.iter().any(|value| value.is_empty()) {
            way.extend(replaceable(kinds.as_deref()));
        }
        ways.push(way);
    }
    // The rows of an author and a value together are never more than those of either.
    if !pairs.is_empty() {
        return pairs;
    }
    ways.extend(by_author.map(|walk| vec![walk]));
    ways
}

/// The walks that find tags: replaceable events have them in lists.
fn with_tags(tags: Vec<i64>, kinds: Option<&[u16]>) -> Vec<Walk> {
    let Some(kinds) = kinds else {
        return vec![Walk::Tags(tags.clone(), None), Walk::Lists(tags, None)];
    };
    let (replaceable, others): (Vec<u16>, Vec<u16>) =
        kinds.iter().partition(|kind| kind::is_replaceable(**kind));
    let mut walks = Vec::new();
    if !others.is_empty() || replaceable.is_empty() {
        walks.push(Walk::Tags(tags.clone(), Some(others)));
    }
    if !replaceable.is_empty() {
        walks.push(Walk::Lists(tags, Some(replaceable)));
    }
    walks
}

/// The walk through the replaceable events, which have an empty `d` without a row for it.
fn replaceable(kinds: Option<&[u16]>) -> Option<Walk> {
    let Some(kinds) = kinds else {
        return Some(Walk::Replaceable);
    };
    let kinds = kinds.iter().copied().filter(|kind| kind::is_replaceable(*kind));
    let kinds: Vec<u16> = kinds.collect();
    (!kinds.is_empty()).then_some(Walk::Kinds(kinds))
}

/// Each key once, because a path that occurs twice would give its events twice.
fn distinct(keys: impl Iterator<Item = i64>) -> Vec<i64> {
    let mut keys: Vec<i64> = keys.collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
