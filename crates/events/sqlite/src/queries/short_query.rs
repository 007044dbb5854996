//! Estimates from its filters whether a query is cheap enough to begin on its caller's thread.

use esker_nostr::Filter;

use crate::{keys, queries::scan_set::DIRECT_KINDS};

/// The most look-ups in the file with which a query begins on the thread of its caller.
const MAX_SHORT_LOOKUPS: usize = 128;
/// The number of heads that take as long to read as one look-up in the file.
const HEADS_PER_LOOKUP: usize = 32;

/// Assumes that the heads of authors are cached. If too many are not, a reader takes over.
pub(super) fn is_short(filters: &[Filter]) -> bool {
    filters
        .iter()
        .map(estimated_lookups)
        .fold(0, usize::saturating_add)
        <= MAX_SHORT_LOOKUPS
}

fn estimated_lookups(filter: &Filter) -> usize {
    let ids = filter.ids.iter().map(|ids| ids.len());
    let authors = filter.authors.iter().map(|authors| authors.len());
    let kinds = filter.kinds.as_ref().map_or(1, |kinds| kinds.len());
    // The scans for one author or tag value. Up to `DIRECT_KINDS` kinds get a scan each. With more, one look-up
    // lists the rows of all kinds.
    let per_value = if kinds <= DIRECT_KINDS { kinds } else { 1 };
    let tags = filter
        .tags
        .iter()
        .chain(&filter.tags_all)
        .map(|tag| tag.values.len());

    // The number of combinations of ids and tag values, or `None` if the filter has neither.
    let others = ids.chain(tags).reduce(usize::saturating_mul);
    // The number of scans by author, or by kind if the filter names no authors.
    let scans = authors.fold(per_value, usize::saturating_mul);

    match (others, &filter.kinds) {
        // Only authors and kinds: cached heads serve most scans, but each kind costs at least one look-up.
        (None, Some(_)) => scans.div_ceil(HEADS_PER_LOOKUP).max(kinds),
        // Replaceable and addressable kinds have no index rows for pairs of an author and a tag value. The authors
        // and the values are then looked up separately, so their costs add up instead of multiplying.
        (Some(others), Some(kinds)) if !kinds.iter().all(|kind| keys::has_pair_keys(*kind)) => {
            scans.saturating_add(per_value.saturating_mul(others))
        }
        // Otherwise each combination costs one look-up.
        _ => scans.saturating_mul(others.unwrap_or(1)),
    }
}
