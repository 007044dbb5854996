//! The tag index: a log-structured merge tree (LSM tree) inside the SQLite file.
//!
//! An event has a [`Row`] for each indexed tag, for its author, its id and its room. Optionally, it has one for each
//! *pair* of a tag and the author.
//!
//! Tags are random, so in a B-tree each row would dirty a page of its own. Instead, new rows collect
//! in the [`Memtable`]. The range of tags is split into *shards*, and a flush writes one shard's rows together, as
//! a sorted *segment* (`flush.rs`, `part.rs`). Compaction merges a shard's segments as they add up (`compaction.rs`). A
//! query reads both the memtable and the segments.
//!
//! Several processes can share the file, each with its own memtable. To *derive* rows is to compute them from the
//! stored events.
//!
//! # Invariants
//!
//! - A shard's segments have the rows of all stored events up to the `seq` in [`Shards::complete_to`]. A flush
//!   writes the segment and that number in one transaction.
//! - Any process can derive the later rows from the events. So the memtable needs no log of its own, and a
//!   crash loses nothing.
//! - The memtable has only committed rows, and drops them only after their flush has committed.
//! - A live segment never changes, and no segment overrides another. Removing an event only sets a bit
//!   (`removed.rs`), and compaction drops its rows later.
//! - A reader finds every event of its snapshot. If the memtable is behind, the reader derives the missing
//!   rows. If the memtable is ahead and lacks rows that the snapshot needs, the reader takes a newer
//!   snapshot.

mod block;
mod bloom;
pub(crate) mod compaction;
mod cursor;
mod flush;
pub(crate) mod heads;
pub(crate) mod integrity;
pub(crate) mod maintenance;
mod memtable;
pub(crate) mod part;
mod policy;
pub(crate) mod removed;
pub(crate) mod rows;
mod segment_cursor;
pub(crate) mod segments;
pub(crate) mod shards;
mod step;
#[cfg(test)]
mod tests;
pub(crate) mod unpacked;

pub(crate) use memtable::NewestRows;
pub use memtable::WAITING_ROW_BYTES;
pub(crate) use rows::Row;

use std::{
    ops::ControlFlow,
    sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use esker_db_sqlite::{
    Error,
    rusqlite::{self, Connection, ffi},
};
use esker_events_api::{cache::Cache, damage::Damage};
use esker_nostr::Canonical;

use crate::{
    damage,
    keys::Secret,
    tag_index::{
        heads::Heads,
        memtable::{DIRECTORY_BYTES, Events, Kinds, ShardMemtable},
        policy::BulkLoad,
        rows::TagRows,
        segments::SegmentCache,
        shards::{SHARDS, Shards, shard_of},
    },
};

/// The least memory for the directories of segments, in bytes.
const LEAST_DIRECTORY_BYTES: u64 = 1 << 20;

/// The error of a segment that cannot be read.
fn damaged() -> Error {
    let text = "the tag index is damaged; run `esker check --repair`";
    rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(text.into())).into()
}

/// The unflushed rows of the tag index, as far as this process knows them. It also owns the caches of the
/// flushed rows, `heads` and `segments`.
#[derive(Debug)]
pub(crate) struct Memtable {
    secret: Secret,
    /// The record of stored events that are corrupt. Deriving skips such events, and notes them in this record.
    damage: Arc<Damage>,
    /// Caches the newest flushed rows of each tag and kind that queries have read.
    pub(crate) heads: Heads,
    /// Caches the list of each shard's segments, and their directories.
    pub(crate) segments: SegmentCache,
    /// Tells flushes to defer small merges during an import.
    bulk_load: BulkLoad,
    rows: RwLock<Rows>,
    /// Held while rows are derived, so that the first queries after a start do not all do the same work.
    deriving: Mutex<()>,
}

/// The contents of the memtable.
#[derive(Debug, Default)]
struct Rows {
    /// Events up to this `seq` have their rows here or in the file. `None` before the first use.
    derived_to: Option<i64>,
    /// The least `seq` that a snapshot must have reached to use these rows. An older snapshot may still see an
    /// event that was removed before its rows were derived.
    oldest_snapshot: i64,
    /// The fields that all rows of an event share, stored once. A row refers to its event by a number.
    events: Events,
    /// The rows of each shard. A shard's `dropped_up_to` is the `seq` up to which it has dropped flushed rows.
    shards: Vec<ShardMemtable>,
}

impl Memtable {
    /// `cached_bytes` is the size of `cache`, which lends up to half of it to the directories of segments.
    /// `waiting_rows` is the memtable's capacity in rows, with which the memory for directories also grows.
    pub(crate) fn new(
        secret: Secret,
        cache: Cache,
        cached_bytes: u64,
        waiting_rows: usize,
        damage: Arc<Damage>,
    ) -> Self {
        let directory_bytes = DIRECTORY_BYTES
            .saturating_mul(waiting_rows as u64)
            .max(cached_bytes / 2);
        Self {
            secret,
            damage,
            heads: Heads::new(cache.clone()),
            segments: SegmentCache::new(directory_bytes.clamp(LEAST_DIRECTORY_BYTES, 1 << 32))
                .borrowing_from(cache),
            bulk_load: BulkLoad::default(),
            rows: RwLock::default(),
            deriving: Mutex::default(),
        }
    }

    /// The number of unflushed rows that this process knows.
    pub(crate) fn len(&self) -> usize {
        self.read().shards.iter().map(ShardMemtable::len).sum()
    }

    /// Collects the unflushed rows with these tags and kinds into `newest`, for a snapshot that ends at `newest_seq` and
    /// has the flush state `shards`. Returns `false` if the snapshot is too old for the memtable, so that the rows may
    /// be incomplete.
    pub(crate) fn gather(
        &self,
        newest_seq: i64,
        shards: &Shards,
        tags: &[i64],
        kinds: Option<&[u16]>,
        newest: &mut NewestRows,
    ) -> bool {
        let rows = self.read();
        let kinds = Kinds::new(kinds);

        // A separate loop lets the processor overlap the cache misses of these look-ups.
        let found: Vec<_> = tags
            .iter()
            .map(|&tag| (tag, rows.shards[shard_of(tag)].of(tag)))
            .collect();
        for of_tag in found {
            newest.gather(of_tag, &kinds, newest_seq, &rows.events);
        }

        // The snapshot's segments must have every row that the memtable has dropped.
        let segments_cover_dropped =
            |shard: usize| shards.complete_to[shard] >= rows.shards[shard].dropped_up_to;
        tags.iter()
            .all(|tag| newest_seq >= rows.oldest_snapshot && segments_cover_dropped(shard_of(*tag)))
    }

    /// Fills the memtable up to the end of the snapshot on `sql`, and drops the rows that other processes have flushed.
    pub(crate) fn catch_up(&self, sql: &Connection, newest_seq: i64) -> Result<(), Error> {
        if !self.is_behind(newest_seq) {
            return Ok(());
        }

        let _deriving = self.deriving.lock().unwrap_or_else(PoisonError::into_inner);
        let shards = Shards::read(sql)?;
        // Start after the events whose rows are in the memtable already, or in the segments of all shards.
        let from = self.read().derived_to.unwrap_or(0).max(shards.least());
        let derived = self.derive_rows(sql, from, newest_seq)?;
        // Fewer events than `seq`s means a gap. That may be a removed event, which gets no rows here although an older
        // snapshot still sees it. So older snapshots must not use the memtable any more.
        let has_gap = i64::try_from(derived.len()).unwrap_or(i64::MAX) < newest_seq - from;

        let mut rows = self.write();
        rows.shards.resize_with(SHARDS, ShardMemtable::default);
        rows.drop_flushed(shards.complete_to.iter().copied().enumerate());
        if has_gap {
            rows.oldest_snapshot = rows.oldest_snapshot.max(newest_seq);
        }

        for event in derived {
            rows.add(&event);
        }
        rows.derived_to = rows.derived_to.max(Some(newest_seq));
        Ok(())
    }

    /// Adds the rows of the events that this process has just committed, with `after < seq <= newest_seq`. If the
    /// memtable lacks earlier events, as after another process's write, it leaves all of them to
    /// [`catch_up`](Self::catch_up).
    pub(crate) fn add_committed(&self, after: i64, newest_seq: i64, events: &[TagRows]) {
        let mut rows = self.write();
        if rows
            .derived_to
            .is_none_or(|derived_to| derived_to < after || derived_to >= newest_seq)
        {
            return;
        }

        for event in events {
            rows.add(event);
        }
        rows.derived_to = Some(newest_seq);
    }

    /// Returns the `seq`s under one tag. This is for the writer, whose snapshot is never too old.
    pub(crate) fn seqs(&self, tag: i64) -> Vec<i64> {
        let rows = self.read();
        let shard = rows.shards.get(shard_of(tag));
        shard.map_or(Vec::new(), |shard| shard.seqs(tag, &rows.events))
    }

    /// Returns `true` if the memtable has not caught up with `newest_seq`.
    pub(crate) fn is_behind(&self, newest_seq: i64) -> bool {
        self.read()
            .derived_to
            .is_none_or(|derived_to| derived_to < newest_seq)
    }

    /// Returns the input of a shard's flush: the shard's new `complete_to`, and the rows to write.
    pub(crate) fn unflushed(&self, shard: usize, complete_to: i64) -> (i64, Vec<Row>) {
        let rows = self.read();
        let derived_to = rows.derived_to.expect("a flush derives the rows first");
        (
            derived_to.max(complete_to),
            rows.shards[shard].after(complete_to, &rows.events),
        )
    }

    /// Drops the rows of each of these shards up to its `seq`, because the file has them.
    pub(crate) fn drop_flushed(&self, complete_to: Vec<(usize, i64)>) {
        self.write().drop_flushed(complete_to);
    }

    /// The rows of the stored events with `from < seq <= newest_seq`, in order and with one entry per `seq`, even
    /// in a damaged file.
    fn derive_rows(&self, sql: &Connection, from: i64, newest_seq: i64) -> Result<Vec<TagRows>, Error> {
        let mut derived = Vec::new();
        let indexes = crate::indexes::read(sql)?;
        damage::scan(sql, &self.damage, from, |seq, json| {
            if seq > newest_seq {
                return Ok(ControlFlow::Break(()));
            }
            derived.push(TagRows::of(&Canonical::new(json), seq, self.secret, &indexes));
            Ok(ControlFlow::Continue(()))
        })?;

        derived.sort_unstable_by_key(|event| event.shared.key.seq);
        derived.dedup_by_key(|event| event.shared.key.seq);
        Ok(derived)
    }

    /// The corrupt events that this instance of the store has met.
    pub(crate) fn damage(&self) -> &Damage {
        &self.damage
    }

    fn read(&self) -> RwLockReadGuard<'_, Rows> {
        self.rows.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Rows> {
        self.rows.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Rows {
    /// Drops the rows of each of these shards up to its `seq`.
    fn drop_flushed(&mut self, complete_to: impl IntoIterator<Item = (usize, i64)>) {
        for (shard, seq) in complete_to {
            self.shards[shard].drop_up_to(seq, &self.events);
        }

        // An event's shared fields are needed until every shard has dropped its rows.
        let in_file = self.shards.iter().map(|shard| shard.dropped_up_to).min();
        self.events.forget_up_to(in_file.unwrap_or(i64::MIN));
    }

    /// Adds the rows of an event, unless they were added before.
    fn add(&mut self, event: &TagRows) {
        if self
            .derived_to
            .is_some_and(|derived_to| event.shared.key.seq <= derived_to)
        {
            return;
        }

        let number = self.events.push(event.shared);
        for row in event.rows() {
            let shard = &mut self.shards[shard_of(row.tag)];
            // The file may have the row, if another process has written it.
            if event.shared.key.seq > shard.dropped_up_to {
                shard.add(row, number);
            }
        }
    }
}
