//! Tells a lookup which of an event's fields any filter asks for.

use super::Dimension;

/// The number of entries in each dimension. It lets a lookup skip the values of an event that no filter asks
/// for, which are most of its tags.
pub(super) struct EntryCounts {
    pub(super) ids: usize,
    pub(super) authors: usize,
    pub(super) kinds: usize,
    pub(super) unindexed: usize,
    pub(super) tags: usize,
    // The tag entries by their ASCII name. The last element counts all other names.
    pub(super) names: [usize; 129],
}

impl Default for EntryCounts {
    fn default() -> Self {
        Self {
            ids: 0,
            authors: 0,
            kinds: 0,
            unindexed: 0,
            tags: 0,
            names: [0; 129],
        }
    }
}

impl EntryCounts {
    pub(super) fn any(&self, dimension: Dimension) -> bool {
        let count = match dimension {
            Dimension::Id => self.ids,
            Dimension::Author => self.authors,
            Dimension::Tag(name) => self.names[Self::name_index(name)],
            Dimension::Kind => self.kinds,
            Dimension::Unindexed => self.unindexed,
        };
        count > 0
    }

    pub(super) fn any_tag(&self) -> bool {
        self.tags > 0
    }

    pub(super) fn change(&mut self, dimension: Dimension, by: isize) {
        let count = match dimension {
            Dimension::Id => &mut self.ids,
            Dimension::Author => &mut self.authors,
            Dimension::Tag(name) => {
                self.tags = self.tags.wrapping_add_signed(by);
                &mut self.names[Self::name_index(name)]
            }
            Dimension::Kind => &mut self.kinds,
            Dimension::Unindexed => &mut self.unindexed,
        };
        *count = count.wrapping_add_signed(by);
    }

    fn name_index(name: char) -> usize {
        if name.is_ascii() { name as usize } else { 128 }
    }
}
