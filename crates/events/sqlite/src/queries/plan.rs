//! Chooses the access path of a filter by its shape.
//!
//! | the filter has | the path |
//! |---|---|
//! | ids | one lookup per id |
//! | authors, replaceable or addressable kinds, `#d` | one lookup per address, if they are few |
//! | a few authors and replaceable kinds | the same, until the memtable is filled |
//! | authors, regular kinds, a tag | a scan per author, value and kind together |
//! | tags | a scan per value and kind, of the condition with the fewest rows; for an empty `#d` also one per replaceable kind |
//! | many authors, kinds, a limit | a scan per kind that picks the authors out, while that pays (see `feed.rs`) |
//! | authors | a scan per author and kind |
//! | kinds | a scan per kind |
//! | nothing but times | a scan by time |
//!
//! A condition counts only if its optional index is complete (STORE-I01). Scans are merged newest first. Each
//! event that a path yields is compared with the filter (STORE-F06), unless its row is enough (`proof.rs`).
//!
//! [`look_up`](super::lookup::look_up) serves the first three rows of the table, and [`plan`] the others.
//!
//! A snapshot is *too old* for the memtable if that has dropped rows which the snapshot does not see in the file yet.
//! The query must then continue in a newer snapshot.

use std::borrow::Cow;

use esker_db_sqlite::Error;
use esker_events_api::indexes::IndexStates;
use esker_nostr::{Filter, PublicKey, TagCondition, kind};

use crate::{
    keys::{self, Key},
    queries::index_scan::{Cost, Path, Range},
    queries::proof::Covers,
    queries::scan_set::ScanSet,
    view::View,
};

/// The access path of a filter.
#[derive(Debug)]
pub(crate) enum Plan {
    /// Index scans and rows that together lead to all matches.
    Scans(ScanSet),
    /// Scans per kind that pick out authors. A scan for each author is the alternative.
    Feed { kinds: Vec<u16>, authors: Vec<i64> },
}

/// Fewer authors than this are always scanned one by one.
const FEED_AUTHORS: usize = 8;
/// A filter with a higher limit is no feed. A relay asks for one event more than its largest limit.
const FEED_LIMIT: u64 = 5001;
/// The most addresses, or pairs of a tag value and an author, that are looked up one by one.
pub(super) const MAX_COMBINED_KEYS: usize = 1024;
/// The growing limits up to which `smallest` counts the rows of alternative access paths. Each count is a *probe*.
const PROBES: [usize; 3] = [32, 256, 2048];
/// Looking up one tag in the index takes about as long as reading this many events.
const EVENTS_PER_LOOKUP: usize = 3;

/// Chooses the access path for a filter that can match something, and that cannot be [looked up](super::lookup).
/// Returns `None` if the snapshot is too old for the memtable.
/// `wanted` is the number of events that the filter still needs.
pub(crate) fn plan(
    view: &View<'_>,
    filter: &Filter,
    range: Range,
    wanted: u64,
    cost: &mut Cost,
) -> Result<Option<Plan>, Error> {
    let needs_indexes =
        has_tags(filter) && (filter.authors.is_some() || filter.long_names().next().is_some());
    let indexes = if needs_indexes {
        crate::indexes::read(view.sql)?
    } else {
        IndexStates::default()
    };
    // `covered` is borrowed if no condition was left out.
    let covered = indexes.covered(filter);
    let is_whole = matches!(covered, Cow::Borrowed(_));
    let filter = &*covered;

    let mut scans = if let (Some(authors), Some(kinds)) = (&filter.authors, &filter.kinds)
        && !has_tags(filter)
        && is_feed(authors, kinds, wanted)
    {
        return Ok(Some(Plan::Feed {
            kinds: kinds.to_vec(),
            authors: author_tags(authors),
        }));
    } else if filter.authors.is_some() || has_tags(filter) {
        by_tags(view, filter, indexes.has_author_tags(), (range, wanted), cost)?
    } else {
        let paths = match &filter.kinds {
            Some(kinds) => kinds.iter().map(|kind| (Path::Kind(*kind), Key::TOP)).collect(),
            None => vec![(Path::Time, Key::TOP)],
        };
        Some(ScanSet {
            paths,
            covers: Covers::All,
            ..ScanSet::default()
        })
    };

    // A condition without an index was left out, so only the event can confirm a match.
    if let Some(scans) = scans.as_mut().filter(|_| !is_whole) {
        scans.covers = Covers::Part;
    }
    Ok(scans.map(Plan::Scans))
}

pub(super) fn has_tags(filter: &Filter) -> bool {
    !filter.tags.is_empty() || !filter.tags_all.is_empty()
}

/// Returns `true` if a scan per kind may be cheaper than one per author. It never is if all kinds are replaceable,
/// because an author then has only one event of each kind.
fn is_feed(authors: &[PublicKey], kinds: &[u16], wanted: u64) -> bool {
    authors.len() >= FEED_AUTHORS
        && wanted <= FEED_LIMIT
        && !kinds.iter().all(|kind| kind::is_replaceable(*kind))
}

/// The stored kinds below 20,000, which include all replaceable ones.
pub(crate) const KINDS_BELOW_EPHEMERAL: &str =
    "SELECT kind FROM esker_event_kinds WHERE events > 0 AND kind < 20000";
/// Returns the tags of sorted authors. Authors that share their first 64 bits have the same tag, and are neighbours in
/// the list, so `dedup` finds them.
fn author_tags(authors: &[PublicKey]) -> Vec<i64> {
    let mut tags: Vec<i64> = authors.iter().map(|author| keys::author(*author)).collect();
    tags.dedup();
    tags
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

/// Returns the scans of the access path with the fewest rows, or `None` if the snapshot is too old for the memtable.
/// `has_pairs` is true if the index of pairs is complete.
fn by_tags(
    view: &View<'_>,
    filter: &Filter,
    has_pairs: bool,
    (range, wanted): (Range, u64),
    cost: &mut Cost,
) -> Result<Option<ScanSet>, Error> {
    let ways = tag_alternatives(view, filter, has_pairs);
    let mut alternatives = Vec::<ScanSet>::new();

    // The alternatives are compared by their row counts, so each reads enough of the memtable for the largest
    // probe.
    let wanted = if ways.len() > 1 {
        wanted.max(PROBES[2] as u64)
    } else {
        wanted
    };

    for TagAccessPath {
        tags,
        has_empty_d,
        covers,
    } in ways
    {
        // `few` is the number of events that cost as much to read as this alternative's tags cost to look up. If the
        // previous alternative has fewer rows than that, stop adding alternatives. The check is skipped if the look-up
        // is cheap anyway.
        let few = tags.len().saturating_mul(EVENTS_PER_LOOKUP).min(PROBES[2]);
        if few >= PROBES[0]
            && let Some(last) = alternatives.last_mut()
            && last.rows_up_to(view, filter.kinds.as_deref(), range, few, cost)? < few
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
fn tag_alternatives(view: &View<'_>, filter: &Filter, has_pairs: bool) -> Vec<TagAccessPath> {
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
    let is_alone = conditions.len() == 1;
    let authors = filter.authors.as_deref().unwrap_or_default();
    // Only events that are neither replaceable nor addressable have rows of pairs.
    let paired = has_pairs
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
        if paired && name != TagCondition::LONG && tags.len() * authors.len() <= MAX_COMBINED_KEYS {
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
                covers: all_if(is_alone),
            });
        }

        let covers = all_if(is_alone && filter.authors.is_none());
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
