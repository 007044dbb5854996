//! Chooses the index scans that can find a filter's events, by the filter's shape.
//!
//! | the filter has | the scan |
//! |---|---|
//! | ids | by id |
//! | authors, replaceable or addressable kinds, `#d` | by address |
//! | authors, regular kinds, a tag | by tag and author together |
//! | tags | by one tag condition or by author, whichever has the fewest rows |
//! | authors | by author |
//! | kinds | by kind |
//! | nothing but times | by time |
//!
//! Tags are indexed in two tables: `event_lists` has those of replaceable events, and `event_tags` all others.
//!
//! Different values may have the same [lookup key](keys), so a scan yields only candidates, and each is compared with
//! the filter (STORE-F06).

use esker_db_postgres::Error;
use esker_events_api::{
    Address,
    indexes::IndexStates,
    keys::{self, Secret, has_pair_keys, id_order},
};
use esker_nostr::{Filter, TagCondition, kind};

use super::{
    Source,
    index_scan::{IndexScan, Range},
};
use crate::parameters::Parameters;

/// The most addresses, or pairs of an author and a tag value, that a plan looks up. A filter with more combinations is
/// scanned by one of its conditions instead.
const MAX_COMBINED_KEYS: usize = 1024;

/// To compare a filter's plans, the server counts at most this many rows of each scan.
const PROBE_ROWS: usize = 1000;

/// Chooses the plan that has the fewest index rows in the range.
pub(super) async fn cheapest_plan(
    source: &mut Source<'_>,
    filter: &Filter,
    range: Range,
    secret: Secret,
) -> Result<Vec<IndexScan>, Error> {
    let mut indexes = IndexStates::default();
    if filter.long_names().next().is_some() {
        // Tag names with more than one letter have optional indexes, which a plan can use only once they are built.
        // Their states are not cached, because a fail-over can undo part of a build.
        let rows = source
            .select("indexes FROM {schema}.event_log", &Parameters::default())
            .await?;
        indexes = IndexStates::parse(rows.first().map_or("", |row| row.get(1)));
    }

    let mut plans = plans(&indexes.covered(filter), secret);
    if plans.len() == 1 {
        return Ok(plans.swap_remove(0));
    }

    let mut parameters = Parameters::default();
    // One statement counts the rows of all plans, with one column for each plan.
    let mut counts = Vec::with_capacity(plans.len());
    for plan in &plans {
        let scans = plan
            .iter()
            .map(|scan| format!("({})", scan.count(range, PROBE_ROWS, &mut parameters)));
        counts.push(scans.collect::<Vec<_>>().join(" + "));
    }
    let rows = source.select(&counts.join(", "), &parameters).await?;

    let count = |plan: &usize| rows.first().map_or(0, |row| row.get::<_, i64>(plan + 1));
    let best = (0..plans.len()).min_by_key(count).unwrap_or_default();
    Ok(plans.swap_remove(best))
}

/// Lists the alternative plans for a filter that can match something. A plan is a set of scans that together
/// find all matches, so the caller may choose the one with the fewest rows.
pub(crate) fn plans(filter: &Filter, secret: Secret) -> Vec<Vec<IndexScan>> {
    if let Some(ids) = &filter.ids {
        return vec![vec![IndexScan::Ids(distinct(ids.iter().map(|id| id_order(*id))))]];
    }
    if let Some(addresses) = Address::named_by(filter, MAX_COMBINED_KEYS) {
        let addresses = addresses.iter().map(|address| secret.address(address));
        return vec![vec![IndexScan::Addresses(distinct(addresses))]];
    }

    let kinds = filter.kinds.as_ref().map(|kinds| kinds.to_vec());
    let by_author = filter.authors.as_ref().map(|authors| {
        let authors = authors.iter().map(|author| keys::author(*author));
        IndexScan::Authors(distinct(authors), kinds.clone())
    });
    if !filter.tags.is_empty() || !filter.tags_all.is_empty() {
        return by_tags(filter, secret, by_author);
    }

    vec![vec![match (by_author, kinds) {
        (Some(authors), _) => authors,
        (None, Some(kinds)) => IndexScan::Kinds(kinds),
        (None, None) => IndexScan::Time,
    }]]
}

/// Lists the plans for a filter with tag conditions: one for each condition, and the scan `by_author`. If the index has
/// keys for the pairs of the filter's authors and tag values, it returns only the plans that use those.
fn by_tags(filter: &Filter, secret: Secret, by_author: Option<IndexScan>) -> Vec<Vec<IndexScan>> {
    let kinds = filter.kinds.as_ref().map(|kinds| kinds.to_vec());
    let authors = filter.authors.as_deref().unwrap_or_default();

    // Events that are neither replaceable nor addressable are also indexed under a key for each pair of tag and author.
    // `paired` is true if the filter names authors, and only such kinds.
    let paired = !authors.is_empty()
        && kinds
            .as_ref()
            .is_some_and(|kinds| kinds.iter().all(|kind| has_pair_keys(*kind)));
    let conditions = filter
        .tags
        .iter()
        .map(|condition| (condition.name, condition.values.iter().collect::<Vec<_>>()))
        // A condition in `tags_all` (`&x` in JSON) requires all of its values, so a scan for any one finds every match.
        .chain(
            filter
                .tags_all
                .iter()
                .flat_map(|TagCondition { name, values }| values.iter().map(|value| (*name, vec![value]))),
        );

    // `pairs` collects the plans that use the keys of pairs, and `plans` all others.
    let mut plans = Vec::new();
    let mut pairs = Vec::new();
    for (name, values) in conditions {
        if name == TagCondition::LONG {
            // `LONG` stands for any name of several letters. Such tags are in `event_tags` even for replaceable events.
            plans.push(vec![IndexScan::Tags(
                distinct(values.iter().map(|value| secret.tag(name, value))),
                kinds.clone(),
            )]);
            continue;
        }

        if paired && values.len() * authors.len() <= MAX_COMBINED_KEYS {
            let combined = authors
                .iter()
                .flat_map(|author| values.iter().map(|value| secret.tag_of(name, value, *author)));
            pairs.push(vec![IndexScan::Tags(distinct(combined), kinds.clone())]);
        }

        let tags = values.iter().map(|value| secret.tag(name, value));
        let mut plan = with_tags(distinct(tags), kinds.as_deref());
        if name == 'd' && values.iter().any(|value| value.is_empty()) {
            plan.extend(replaceable(kinds.as_deref()));
        }
        plans.push(plan);
    }

    // The rows of an author and a value together are never more than those of either.
    if !pairs.is_empty() {
        return pairs;
    }

    plans.extend(by_author.map(|scan| vec![scan]));
    plans
}

/// The scans that find tags. Those of replaceable events are in `event_lists`, and all others in
/// `event_tags`.
fn with_tags(tags: Vec<i64>, kinds: Option<&[u16]>) -> Vec<IndexScan> {
    let Some(kinds) = kinds else {
        return vec![IndexScan::Tags(tags.clone(), None), IndexScan::Lists(tags, None)];
    };

    let (replaceable, others): (Vec<u16>, Vec<u16>) =
        kinds.iter().partition(|kind| kind::is_replaceable(**kind));
    let mut scans = Vec::new();
    if !others.is_empty() || replaceable.is_empty() {
        scans.push(IndexScan::Tags(tags.clone(), Some(others)));
    }
    if !replaceable.is_empty() {
        scans.push(IndexScan::Lists(tags, Some(replaceable)));
    }
    scans
}

/// Returns a scan of all replaceable events of these kinds, or `None` if no kind is replaceable. Such events count as
/// having an empty `d` tag, but no index has a row for that tag.
fn replaceable(kinds: Option<&[u16]>) -> Option<IndexScan> {
    let Some(kinds) = kinds else {
        return Some(IndexScan::Replaceable);
    };
    let kinds = kinds.iter().copied().filter(|kind| kind::is_replaceable(*kind));
    let kinds: Vec<u16> = kinds.collect();
    (!kinds.is_empty()).then_some(IndexScan::Kinds(kinds))
}

/// Removes duplicate keys, which would make a scan return their events twice.
fn distinct(keys: impl Iterator<Item = i64>) -> Vec<i64> {
    let mut keys: Vec<i64> = keys.collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
