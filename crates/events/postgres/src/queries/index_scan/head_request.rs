//! Converts a scan into a request to the [head cache](crate::heads).

use super::{IndexScan, Range};
use crate::heads::{HeadIndex, HeadRequest};

impl IndexScan {
    /// Returns `true` if the head cache covers this index.
    pub(crate) fn has_heads(&self) -> bool {
        matches!(
            self,
            Self::Ids(_) | Self::Authors(..) | Self::Tags(..) | Self::Lists(_, None)
        )
    }

    /// Converts the scan to a request to the head cache. Returns `None` unless the cache [covers it](Self::has_heads).
    pub(crate) fn head_request(&self, Range { from, since }: Range, limit: usize) -> Option<HeadRequest> {
        let (index, values, kinds) = match self {
            Self::Ids(ids) => (HeadIndex::Ids, ids, &None),
            Self::Authors(authors, kinds) => (HeadIndex::Authors, authors, kinds),
            Self::Tags(tags, kinds) => (HeadIndex::Tags, tags, kinds),
            Self::Lists(tags, None) => (HeadIndex::Lists, tags, &None),
            _ => return None,
        };

        Some(HeadRequest {
            index,
            values: values.clone(),
            kinds: kinds
                .as_ref()
                .map_or_else(|| vec![None], |kinds| kinds.iter().copied().map(Some).collect()),
            from,
            since,
            limit,
            // If no bound cuts the result short, the cache loads the events' JSON together with the rows.
            wants_every_event: self.has_one_event_per_path() && self.estimated_paths() < limit && since <= 0,
        })
    }
}
