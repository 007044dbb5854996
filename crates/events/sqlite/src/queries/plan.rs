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

pub(super) mod tags;

use std::borrow::Cow;

use esker_db_sqlite::Error;
use esker_events_api::indexes::IndexStates;
use esker_nostr::{Filter, PublicKey, kind};

use crate::{
    keys::{self, Key},
    queries::{
        index_scan::{Cost, Path, Range},
        proof::Covers,
        scan_set::ScanSet,
    },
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
    let indexed_conditions = indexes.covered(filter);
    let lacks_a_condition = matches!(indexed_conditions, Cow::Owned(_));
    let filter = &*indexed_conditions;

    if let (Some(authors), Some(kinds)) = (&filter.authors, &filter.kinds)
        && !has_tags(filter)
        && is_feed(authors, kinds, wanted)
    {
        return Ok(Some(Plan::Feed {
            kinds: kinds.to_vec(),
            authors: author_tags(authors),
        }));
    }

    let mut scans = if filter.authors.is_some() || has_tags(filter) {
        tags::cheapest_scans(view, filter, indexes.has_author_tags(), (range, wanted), cost)?
    } else {
        Some(by_kinds_or_time(filter))
    };
    // Only the event can confirm a condition that has no index.
    if lacks_a_condition && let Some(scans) = &mut scans {
        scans.covers = Covers::Part;
    }
    Ok(scans.map(Plan::Scans))
}

fn by_kinds_or_time(filter: &Filter) -> ScanSet {
    let paths = match &filter.kinds {
        Some(kinds) => kinds.iter().map(|kind| (Path::Kind(*kind), Key::TOP)).collect(),
        None => vec![(Path::Time, Key::TOP)],
    };
    ScanSet {
        paths,
        covers: Covers::All,
        ..ScanSet::default()
    }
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

/// Returns the tags of sorted authors. Authors that share their first 64 bits have the same tag, and are neighbours in
/// the list, so `dedup` finds them.
fn author_tags(authors: &[PublicKey]) -> Vec<i64> {
    let mut tags: Vec<i64> = authors.iter().map(|author| keys::author(*author)).collect();
    tags.dedup();
    tags
}
