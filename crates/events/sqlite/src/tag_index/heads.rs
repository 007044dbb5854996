//! The newest rows that the file has for a tag or author and a kind, as far as queries have read them (STORE-F17).
//!
//! The rows of a slice change only when it is flushed. So a head holds for every snapshot in which its slice was flushed equally
//! often, also if other processes write.

use std::sync::Arc;

use quick_cache::{Weighter, sync::Cache};

use crate::{keys::Key, tag_index::slices::Slices};

/// The beginning of a walk.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    /// The keys, newest first.
    pub(crate) keys: Arc<[Key]>,
    /// All further keys are below this one.
    pub(crate) floor: Key,
}

/// The bytes that a head takes beside its keys.
const ENTRY: u64 = 180;

#[derive(Clone)]
struct Size;

impl Weighter<(i64, u16), (u64, Head)> for Size {
    fn weight(&self, _: &(i64, u16), (_, head): &(u64, Head)) -> u64 {
        ENTRY + size_of_val(&*head.keys) as u64
    }
}

/// Heads by tag and kind, each with the number of flushes of its slice.
#[derive(Debug)]
pub(crate) struct Heads(Cache<(i64, u16), (u64, Head), Size>);

impl Heads {
    /// Keeps heads up to a number of bytes.
    pub(crate) fn new(bytes: u64) -> Self {
        let heads = usize::try_from(bytes / ENTRY).unwrap_or(usize::MAX);
        Self(Cache::with_weighter(heads, bytes, Size))
    }

    /// The head in a snapshot with these slices, if it is known.
    pub(crate) fn get(&self, slices: &Slices, tag: i64, kind: u16) -> Option<Head> {
        let (flushes, head) = self.0.get(&(tag, kind))?;
        (flushes == slices.flushes_of(tag)).then_some(head)
    }

    /// Keeps a head that was read from a snapshot with these slices.
    pub(crate) fn keep(&self, slices: &Slices, tag: i64, kind: u16, head: Head) {
        self.0.insert((tag, kind), (slices.flushes_of(tag), head));
    }
}
