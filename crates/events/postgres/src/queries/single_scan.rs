//! Decides whether one index scan can serve a query, and lists what its rows alone cannot show: private kinds, authors
//! who share an index value, and expired events. `counting.rs` and `index_only.rs` build their statements from these.

use esker_events_api::{
    audience::{Half, Reach},
    keys::{self, Key, Secret},
};
use esker_nostr::Filter;

use super::{
    QueryExecutor,
    index_scan::{IndexScan, Range},
    plan::plans,
};
use crate::{parameters::Parameters, rows};

/// The most expired events whose offsets a statement lists, to hide their rows. While more await their periodic
/// removal, queries read whole events instead.
pub(super) const MAX_EXPIRED: usize = 10_000;

/// The one index scan that serves the rest of a query.
pub(super) struct SingleScan<'q> {
    pub(super) filter: &'q Filter,
    pub(super) half: Half,
    pub(super) range: Range,
    pub(super) scan: IndexScan,
}

/// The kinds whose rows prove nothing to a filter's reader.
pub(super) struct RestrictedKinds<'f> {
    /// The reader may see only some of their events.
    pub(super) private: &'f [u16],
    /// The reader sees none of their events.
    pub(super) unseen: &'f [u16],
}

impl<'f> RestrictedKinds<'f> {
    /// A reader without public keys sees no private event. Without a reader, none is private.
    pub(super) fn of(filter: &'f Filter) -> Self {
        let (private, unseen): (&[u16], &[u16]) = match &filter.reader {
            Some(reader) if reader.keys.is_empty() => (&reader.private_kinds, &reader.private_kinds),
            Some(reader) => (&reader.private_kinds, &[]),
            None => (&[], &[]),
        };
        Self { private, unseen }
    }
}

impl QueryExecutor<'_> {
    /// Returns the one scan that serves the rest of the query. Returns `None` if it takes several, or if the
    /// filter or the cursor needs whole events.
    pub(super) fn single_scan(&self) -> Option<SingleScan<'_>> {
        let mut open = (0..self.progress.filters.len()).filter(|index| self.progress.is_open(*index));

        // The first filter must be the only one that may still return events.
        let (Some(0), None) = (open.next(), open.next()) else {
            return None;
        };
        let filter = &self.progress.filters[0];
        let &[half] = self.halves(0) else {
            return None;
        };

        // A reader who sees only some rooms needs a further tag condition, which one scan cannot prove.
        if Reach::at(&self.reach, 0).narrowed(filter, half).is_some() {
            return None;
        }

        // The cursor must lie between two sort keys, which means at the last position that its own sort key can stand
        // for. Otherwise only whole ids could tell which events with that sort key were returned already.
        let after = self.progress.after;
        let is_between = after.is_none_or(|after| Key::after(after).position() == after);
        let range = Range::after(after, filter.since, filter.until).filter(|_| is_between)?;
        Some(SingleScan {
            filter,
            half,
            range: range.within(half)?,
            scan: covering_scan(filter, self.shared.secret)?,
        })
    }

    /// A query for the offsets of expired events. It returns at most [`MAX_EXPIRED`] plus one, and the extra offset
    /// shows that the list is incomplete. Without `expired_by`, the time is `NULL`, which selects no event.
    pub(super) fn select_expired(&self, parameters: &mut Parameters<'_>) -> String {
        let now = self
            .expired_by
            .map_or_else(|| "NULL".to_owned(), |now| parameters.bigint(now));
        format!("SELECT seq FROM {{schema}}.events WHERE expires <= {now} LIMIT {MAX_EXPIRED} + 1")
    }
}

/// Returns the one scan that covers all conditions of a filter. The filter may have authors or one tag condition, but
/// not both, besides kinds and times.
fn covering_scan(filter: &Filter, secret: Secret) -> Option<IndexScan> {
    let conditions = usize::from(filter.authors.is_some()) + filter.tags.len();

    // Replaceable events match an empty `#d` without having a row for it.
    let has_empty_d = filter
        .tags
        .iter()
        .any(|tag| tag.name == 'd' && tag.values.iter().any(|value| value.is_empty()));
    if conditions > 1 || has_empty_d || !filter.tags_all.is_empty() || filter.long_names().next().is_some() {
        return None;
    }

    // There must be exactly one plan, with exactly one scan.
    let [plan] = <[_; 1]>::try_from(plans(filter, secret)).ok()?;
    let [scan] = <[_; 1]>::try_from(plan).ok()?;
    // An index-only scan of lists reads all rows of the tag, so an ordinary query serves a limit faster.
    (filter.limit.is_none() || !matches!(scan, IndexScan::Lists(..))).then_some(scan)
}

/// Returns the values with which a scan proves a row's author: each author's index value XOR that author's mark.
///
/// The index value is only the first 64 bits of the public key, which two authors can share.
pub(super) fn marks(filter: &Filter, secret: Secret) -> Vec<i64> {
    let authors = filter.authors.iter().flat_map(|authors| authors.iter());
    authors
        .map(|author| keys::author(*author) ^ i64::from(rows::mark(*author, secret)))
        .collect()
}
