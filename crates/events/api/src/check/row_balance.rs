//! The difference between the index rows that each event should have and those that it has.
//!
//! The store's check derives the rows that each event needs from its JSON, and then reads the index tables. Instead of
//! keeping all those rows in memory, it keeps one small *balance* for each event, in which a needed row and the same
//! stored row cancel out.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{BuildHasher as _, RandomState},
};

use super::IndexRow;

/// The number of consecutive sequence numbers whose balances are allocated together.
const BLOCK: i64 = 4096;

/// A balance of four bytes for each event up to `last`: the sum of the hashes of the rows that it needs, less those
/// of the rows that it has. The hashes are even, so the lowest bit is free to record that the event is stored. A
/// balance above 1 therefore shows wrong rows.
pub(super) struct RowBalance {
    /// The newest event when the check began. Rows of later events are not compared.
    last: i64,
    hash: RandomState,
    /// The balances, in blocks of `BLOCK` events. The key is `seq / BLOCK`.
    blocks: BTreeMap<i64, Vec<u32>>,
    /// The events that never count as different.
    ignored: HashSet<i64>,
    /// The number of rows that all events need.
    rows: u64,
}

impl RowBalance {
    pub(super) fn new(last: i64) -> Self {
        Self {
            last,
            hash: RandomState::new(),
            blocks: BTreeMap::new(),
            ignored: HashSet::new(),
            rows: 0,
        }
    }

    /// The last event that is compared.
    pub(super) fn last(&self) -> i64 {
        self.last
    }

    pub(super) fn mark_stored(&mut self, seq: i64) {
        *self.entry(seq) |= 1;
    }

    pub(super) fn is_marked_stored(&self, seq: i64) -> bool {
        self.value(seq) & 1 > 0
    }

    /// Notes rows that events should have.
    pub(super) fn add_expected(&mut self, rows: &[IndexRow]) {
        self.rows += rows.len() as u64;
        for row in rows {
            let hash = self.hash_of(row);
            let entry = self.entry(row.seq);
            *entry = entry.wrapping_add(hash);
        }
    }

    /// Notes rows that the tables have.
    pub(super) fn subtract_found<'r>(&mut self, rows: impl IntoIterator<Item = &'r IndexRow>) {
        for row in rows {
            if row.seq <= self.last {
                let hash = self.hash_of(row);
                let entry = self.entry(row.seq);
                *entry = entry.wrapping_sub(hash);
            }
        }
    }

    /// Leaves out an event, whatever rows it has.
    pub(super) fn ignore(&mut self, seq: i64) {
        self.ignored.insert(seq);
    }

    /// The number of rows that all events need.
    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    /// True if an event has other rows than it should.
    pub(super) fn differs(&self, seq: i64) -> bool {
        self.value(seq) > 1 && !self.ignored.contains(&seq)
    }

    /// True if any event has other rows than it should.
    pub(super) fn has_difference(&self) -> bool {
        !self.different(0, 1).is_empty()
    }

    /// Returns up to `most` sequence numbers above `after` whose events have wrong rows, in ascending order.
    pub(super) fn different(&self, after: i64, most: usize) -> Vec<i64> {
        let first = after.div_euclid(BLOCK);
        let blocks = self.blocks.range(first..);
        let seqs = blocks.flat_map(|(block, entries)| (block * BLOCK..).zip(entries));
        seqs.filter(|(seq, entry)| *seq > after && **entry > 1 && !self.ignored.contains(seq))
            .map(|(seq, _)| seq)
            .take(most)
            .collect()
    }

    /// The hash is even, so adding it leaves the lowest bit of a balance unchanged.
    fn hash_of(&self, row: &IndexRow) -> u32 {
        // A balance has four bytes, so half of the 64-bit hash is enough.
        let [_, _, _, _, bytes @ ..] = self.hash.hash_one(row).to_le_bytes();
        u32::from_le_bytes(bytes) << 1
    }

    /// The balance of an event, or 0 if nothing was noted for it.
    fn value(&self, seq: i64) -> u32 {
        let block = self.blocks.get(&seq.div_euclid(BLOCK));
        block.map_or(0, |entries| entries[index(seq)])
    }

    /// The balance of an event, for changing it. Allocates its block if necessary.
    fn entry(&mut self, seq: i64) -> &mut u32 {
        let block = self.blocks.entry(seq.div_euclid(BLOCK));
        // `index(-1)` is the last index of a block, so the length is `BLOCK` as a `usize`.
        let entries = block.or_insert_with(|| vec![0; index(-1) + 1]);
        &mut entries[index(seq)]
    }
}

/// The index of an event's balance within its block.
fn index(seq: i64) -> usize {
    usize::try_from(seq.rem_euclid(BLOCK)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{IndexRow, RowBalance};

    #[test]
    fn store_k06_an_event_differs_until_it_has_exactly_its_rows() {
        let mut balance = RowBalance::new(10_000);
        let row = |seq, column| IndexRow::new(0, seq, [column]);
        for seq in [1, 4_096, 9_999] {
            balance.mark_stored(seq);
            balance.add_expected(&[row(seq, 1), row(seq, 2)]);
        }
        assert_eq!(balance.different(0, 10), [1, 4_096, 9_999]);
        assert_eq!(balance.different(1, 1), [4_096]);
        balance.subtract_found(&[1, 4_096, 9_999].map(|seq| row(seq, 2)));
        // The last one is newer than the check.
        balance.subtract_found(&[row(1, 1), row(4_096, 3), row(5_000, 1), row(10_001, 1)]);
        assert_eq!(balance.different(0, 10), [4_096, 5_000, 9_999]);
        assert!(!balance.differs(1) && balance.differs(5_000) && !balance.is_marked_stored(5_000));
        balance.ignore(5_000);
        assert_eq!(balance.different(0, 10), [4_096, 9_999]);
    }
}
