//! The figures of an import. Their field names are those of its JSON output.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use serde::{Serialize, Serializer};

use crate::output;

#[derive(Default, Serialize)]
pub(super) struct ImportCounts {
    /// Lines read, without blank ones.
    pub(super) read: u64,
    /// Events that were new to the store.
    pub(super) stored: u64,
    /// Events that left the store, because an event of this import replaced or deleted them. Some were stored by it, too.
    #[serde(serialize_with = "serialize_counter")]
    pub(super) removed: Arc<AtomicU64>,
    /// Events that were not stored, because the store has a newer version of them.
    pub(super) replaced: u64,
    /// Events that were already stored.
    pub(super) duplicates: u64,
    /// Events of ephemeral kinds, which are not stored.
    pub(super) ephemeral: u64,
    /// Events that the rules of the store refused, by reason.
    pub(super) rejected: BTreeMap<String, u64>,
    /// Events that were not stored, because more people could have read them.
    pub(super) private: u64,
    /// Lines without a valid event.
    pub(super) invalid: u64,
    /// Events that were not stored because of an error.
    pub(super) failed: u64,
}

fn serialize_counter<S: Serializer>(count: &AtomicU64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(count.load(Relaxed))
}

impl ImportCounts {
    pub(super) fn print(&self) -> io::Result<()> {
        let mut rows = vec![
            ("read".to_owned(), self.read),
            ("stored".to_owned(), self.stored),
            ("removed".to_owned(), self.removed.load(Relaxed)),
            ("replaced".to_owned(), self.replaced),
            ("duplicates".to_owned(), self.duplicates),
            ("ephemeral".to_owned(), self.ephemeral),
        ];
        rows.extend(self.rejected.clone());
        rows.push(("private".to_owned(), self.private));
        rows.push(("invalid".to_owned(), self.invalid));
        rows.push(("failed".to_owned(), self.failed));
        let shown_even_if_zero = ["read", "stored"];
        output::counts(rows, &shown_even_if_zero)
    }
}
