//! Decides from an index row alone that its event matches a filter, so that a count need not read it (STORE-C03).
//!
//! An author's key in the index is only 64 bits of the public key, so a row's [`Mark`] must agree too. A row that
//! proves nothing may still match, but its event must be read.

use esker_nostr::Filter;

use crate::{keys, queries::index_scan::IndexEntry, tag_index::rows::Mark, view::View};

/// The conditions of a filter that index rows alone can verify. These always include its kinds and time
/// range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Covers {
    /// The filter has further conditions.
    #[default]
    Part,
    /// Every row is a match.
    All,
    /// Every row has the 64-bit key of one of the filter's authors, so its mark decides.
    Authors,
}

/// The rows that are certain to be matches of a filter.
#[derive(Debug, Default)]
pub(crate) struct Proof {
    covers: Covers,
    /// The 64-bit key and the mark of each of the filter's authors, sorted. Empty unless `covers` is `Authors`.
    authors: Vec<(i64, Mark)>,
    /// True if the reader has the public keys of all of the filter's authors, and so sees their private events.
    are_own: bool,
}

impl Proof {
    /// Builds the proof for a filter whose index scan verifies the conditions in `covers`.
    pub(crate) fn new(view: &View<'_>, filter: &Filter, covers: Covers) -> Self {
        let authors = filter
            .authors
            .iter()
            .filter(|_| covers == Covers::Authors)
            .flat_map(|authors| authors.iter());
        let mut authors: Vec<_> = authors
            .map(|author| (keys::author(*author), view.secret.author_mark(*author)))
            .collect();
        authors.sort_unstable();

        let reader = filter.reader.as_ref().zip(filter.authors.as_ref());
        let are_own = reader.is_some_and(|(reader, authors)| {
            authors
                .iter()
                .all(|author| reader.keys.binary_search(author).is_ok())
        });

        Self {
            covers,
            authors,
            are_own,
        }
    }

    /// Returns `true` if the entry's event certainly matches, and the filter's reader may see it.
    pub(crate) fn holds(&self, filter: &Filter, entry: IndexEntry) -> bool {
        let is_public = |reader: &esker_nostr::Reader| {
            entry
                .kind
                .is_some_and(|kind| reader.private_kinds.binary_search(&kind).is_err())
        };
        let is_match = match self.covers {
            Covers::Part => false,
            Covers::All => true,
            // In a scan by author, `entry.tag` is the author's 64-bit key.
            Covers::Authors => self.authors.binary_search(&(entry.tag, entry.mark)).is_ok(),
        };
        is_match && (self.are_own || filter.reader.as_ref().is_none_or(is_public))
    }
}
