//! The newest rows that the file has for a tag or author, as far as queries have read them (STORE-F17).
//!
//! Each is kept with the stamp of its slice. So it holds for every snapshot with that stamp, also if other processes write.

use std::sync::Arc;

use quick_cache::{Weighter, sync::Cache};

use crate::{
    keys::Key,
    tag_index::{rows::Mark, slices::Slices},
};

/// The beginning of a walk through one kind of a tag.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    /// The keys with their marks, newest first.
    pub(crate) keys: Arc<[(Key, Mark)]>,
    /// All further keys are below this one.
    pub(crate) floor: Key,
}

/// All kinds of a tag.
#[derive(Debug, Default)]
pub(crate) struct Overview {
    pub(crate) kinds: Vec<OfKind>,
    /// All rows of the kinds that have few.
    pub(crate) rows: Vec<(Key, Mark)>,
}

/// A kind of an [`Overview`]. It is small, because a feed reads those of hundreds of authors.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OfKind {
    pub(crate) kind: u16,
    /// The number of its rows in the overview, which is 0 if it has many.
    pub(crate) rows: u8,
    /// The place of the first.
    pub(crate) first: u32,
    /// The time of its newest row.
    pub(crate) newest: i64,
}

#[derive(Debug, Clone)]
enum Entry {
    Head(Head),
    Overview(Arc<Overview>),
}

/// A tag, and the kind of a head.
type Name = (i64, Option<u16>);

/// The bytes that an entry takes beside its keys.
const ENTRY: u64 = 180;

#[derive(Clone)]
struct Size;

impl Weighter<Name, (i64, Entry)> for Size {
    fn weight(&self, _: &Name, (_, entry): &(i64, Entry)) -> u64 {
        let keys = match entry {
            Entry::Head(head) => size_of_val(&*head.keys),
            Entry::Overview(overview) => 64 + size_of_val(&*overview.rows) + size_of_val(&*overview.kinds),
        };
        ENTRY + keys as u64
    }
}

/// Heads and overviews, each with the stamp of its slice.
#[derive(Debug)]
pub(crate) struct Heads(Cache<Name, (i64, Entry), Size>);

impl Heads {
    /// Keeps them up to a number of bytes.
    pub(crate) fn new(bytes: u64) -> Self {
        let heads = usize::try_from(bytes / ENTRY).unwrap_or(usize::MAX);
        Self(Cache::with_weighter(heads, bytes, Size))
    }

    fn entry(&self, slices: &Slices, name: Name) -> Option<Entry> {
        let (stamp, entry) = self.0.get(&name)?;
        (stamp == slices.stamp_of(name.0)).then_some(entry)
    }

    /// The head in a snapshot with these slices, if it is known.
    pub(crate) fn get(&self, slices: &Slices, tag: i64, kind: u16) -> Option<Head> {
        match self.entry(slices, (tag, Some(kind)))? {
            Entry::Head(head) => Some(head),
            Entry::Overview(_) => None,
        }
    }

    /// The overview in a snapshot with these slices, if it is known.
    pub(crate) fn overview(&self, slices: &Slices, tag: i64) -> Option<Arc<Overview>> {
        match self.entry(slices, (tag, None))? {
            Entry::Overview(overview) => Some(overview),
            Entry::Head(_) => None,
        }
    }

    /// Keeps a head that was read from a snapshot with these slices.
    pub(crate) fn keep(&self, slices: &Slices, tag: i64, kind: u16, head: Head) {
        self.0
            .insert((tag, Some(kind)), (slices.stamp_of(tag), Entry::Head(head)));
    }

    /// Keeps an overview that was read from a snapshot with these slices.
    pub(crate) fn keep_overview(&self, slices: &Slices, tag: i64, overview: Arc<Overview>) {
        self.0
            .insert((tag, None), (slices.stamp_of(tag), Entry::Overview(overview)));
    }
}
