//! Chooses among the ways in which the tag index can find a filter's matches.
//!
//! Each tag condition is an alternative, and so are the authors. An optional index also has a row for each *pair* of a
//! tag value and an author. The alternative with the fewest rows wins.

use esker_db_sqlite::Error;
use esker_nostr::{Filter, TagCondition, kind};

use super::{MAX_COMBINED_KEYS, author_tags, has_tags};
use crate::{
    keys::{self, Key},
    queries::{
        index_scan::{Cost, Path, Range},
        proof::Covers,
        scan_set::ScanSet,
    },
    view::View,
};

/// The growing limits up to which `smallest` counts the rows of alternative access paths. Each count is a *probe*.
const PROBES: [usize; 3] = [32, 256, LARGEST_PROBE];
const LARGEST_PROBE: usize = 2048;
/// Looking up one tag in the index takes about as long as reading this many events.
const EVENTS_PER_LOOKUP: usize = 3;

/// The stored kinds below 20,000, which include all replaceable ones.
pub(crate) const KINDS_BELOW_EPHEMERAL: &str =
    "SELECT kind FROM esker_event_kinds WHERE events > 0 AND kind < 20000";

/// Returns the scans of the access path with the fewest rows, or `None` if the snapshot is too old for the memtable.
/// `has_pairs` is true if the index of pairs is complete.
pub(super) fn cheapest_scans(
    view: &View<'_>,
    filter: &Filter,
    has_pairs: bool,
    (range, wanted): (Range, u64),
    cost: &mut Cost,
) -> Result<Option<ScanSet>, Error> {
    let access_paths = list_access_paths(view, filter, has_pairs);
    let mut alternatives = Vec::<ScanSet>::new();

    // The alternatives are compared by their row counts, so each reads enough of the memtable for the largest
    // probe.
    let wanted = if access_paths.len() > 1 {
        wanted.max(LARGEST_PROBE as u64)
    } else {
        wanted
    };

    for TagAccessPath {
        tags,
        has_empty_d,
        covers,
    } in access_paths
    {
        // Stop if reading all events of the previous alternative is cheaper than looking up the tags of this one. The
        // check is skipped if the look-up is cheap anyway.
        let lookup_cost_in_events = tags.len().saturating_mul(EVENTS_PER_LOOKUP).min(LARGEST_PROBE);
        if lookup_cost_in_events >= PROBES[0]
            && let Some(last) = alternatives.last_mut()
            && last.rows_up_to(view, filter.kinds.as_deref(), range, lookup_cost_in_events, cost)?
                < lookup_cost_in_events
        {
            break;
        }

        let Some(mut scans) = ScanSet::of_tags(view, tags, filter.kinds.as_deref(), (range, wanted), cost)?
        else {
            return Ok(None);
        };
        if has_empty_d {
            scans.paths.extend(replaceable_paths(view, filter, cost)?);
        } else {
            scans.covers = covers;
        }
        alternatives.push(scans);
    }

    smallest(view, alternatives, filter, range, cost).map(Some)
}

/// One way to find a filter's matches: a list of tags, such that every match has a row under one of them.
struct TagAccessPath {
    tags: Vec<i64>,
    /// True if one of the tags stands for an empty `d`, so that `replaceable_paths` must be scanned too.
    has_empty_d: bool,
    covers: Covers,
}

/// Lists the access paths of a filter: one for each tag condition, and one for its authors. If the index of tags
/// with their authors applies, only its paths are listed.
fn list_access_paths(view: &View<'_>, filter: &Filter, has_pairs: bool) -> Vec<TagAccessPath> {
    let conditions: Vec<_> = filter
        .tags
        .iter()
        .map(|condition| (condition.name, condition.values.iter().collect::<Vec<_>>()))
        // A match has every value of an `&x` condition (NIP-91), so each value alone is an access path.
        .chain(
            filter
                .tags_all
                .iter()
                .flat_map(|TagCondition { name, values }| values.iter().map(|value| (*name, vec![value]))),
        )
        .collect();

    // A row proves a match only if its tag stands for all the filter's conditions on tags and authors.
    let all_if = |is_all: bool| if is_all { Covers::All } else { Covers::Part };
    let is_only_condition = conditions.len() == 1;
    let authors = filter.authors.as_deref().unwrap_or_default();
    // Only events that are neither replaceable nor addressable have rows of pairs.
    let can_use_pairs = has_pairs
        && !authors.is_empty()
        && filter
            .kinds
            .as_ref()
            .is_some_and(|kinds| kinds.iter().all(|kind| keys::has_pair_keys(*kind)));

    let mut alternatives = Vec::new();
    let mut pairs = Vec::new();
    for (name, values) in conditions {
        let has_empty_d = name == 'd' && values.iter().any(|value| value.is_empty());
        let tags: Vec<i64> = values.iter().map(|value| view.secret.tag(name, value)).collect();
        // `LONG` stands for any tag name that is not one letter.
        if can_use_pairs && name != TagCondition::LONG && tags.len() * authors.len() <= MAX_COMBINED_KEYS {
            let combined = authors
                .iter()
                .flat_map(|author| {
                    values
                        .iter()
                        .map(|value| view.secret.tag_of(name, value, *author))
                })
                .collect();
            pairs.push(TagAccessPath {
                tags: combined,
                has_empty_d: false,
                covers: all_if(is_only_condition),
            });
        }

        let covers = all_if(is_only_condition && filter.authors.is_none());
        alternatives.push(TagAccessPath {
            tags,
            has_empty_d,
            covers,
        });
    }

    // The rows of an author and a value together are never more than those of either.
    if !pairs.is_empty() {
        return pairs;
    }

    if filter.authors.is_some() {
        let covers = if has_tags(filter) {
            Covers::Part
        } else {
            Covers::Authors
        };
        alternatives.push(TagAccessPath {
            tags: author_tags(authors),
            has_empty_d: false,
            covers,
        });
    }
    alternatives
}

/// Picks the alternative with the fewest rows. Counting stops at growing limits, so that a large alternative
/// is never read in full.
fn smallest(
    view: &View<'_>,
    mut alternatives: Vec<ScanSet>,
    filter: &Filter,
    range: Range,
    cost: &mut Cost,
) -> Result<ScanSet, Error> {
    if alternatives.len() > 1 {
        for probe in PROBES {
            let mut best = None;
            let mut fewest = probe;
            for (number, alternative) in alternatives.iter_mut().enumerate() {
                let rows = alternative.rows_up_to(view, filter.kinds.as_deref(), range, fewest, cost)?;
                if rows < fewest {
                    best = Some(number);
                    fewest = rows;
                }
            }
            if let Some(best) = best {
                return Ok(alternatives.swap_remove(best));
            }
        }
    }

    // There is only one alternative, or all exceed the largest probe.
    Ok(alternatives.swap_remove(0))
}

/// A scan for each replaceable kind that the filter may find. Such events match an empty `#d`, but the tag index
/// has no row for that.
fn replaceable_paths(view: &View<'_>, filter: &Filter, cost: &mut Cost) -> Result<Vec<(Path, Key)>, Error> {
    let kinds = match &filter.kinds {
        Some(kinds) => kinds.to_vec(),
        None => {
            cost.statements += 1;
            let mut statement = view.sql.prepare_cached(KINDS_BELOW_EPHEMERAL)?;
            let kinds = statement.query_map([], |row| row.get::<_, u16>(0))?;
            kinds.collect::<Result<_, _>>()?
        }
    };

    let replaceable = kinds.into_iter().filter(|kind| kind::is_replaceable(*kind));
    Ok(replaceable.map(|kind| (Path::Kind(kind), Key::TOP)).collect())
}
