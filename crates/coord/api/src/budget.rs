//! The bounds of one answer or transaction, in number and in bytes (CX-05, CD-03).

use std::iter;

/// The remaining capacity of a response or a transaction.
///
/// It accepts whole items until the capacity is used up. A response therefore has at least one item, however large,
/// and a short response does not mean that there are no more items.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    items: usize,
    bytes: usize,
}

impl Budget {
    /// The payload size, in bytes, after which no more items are added.
    pub const BYTES: usize = 4 << 20;

    /// Creates a budget for `items` items and [`BYTES`](Self::BYTES) of payload.
    pub fn new(items: usize) -> Self {
        Self {
            items,
            bytes: Self::BYTES,
        }
    }

    /// Returns `true` if there is capacity for another item.
    pub fn is_left(&self) -> bool {
        self.items > 0 && self.bytes > 0
    }

    /// Subtracts items and their payloads.
    pub fn spend(&mut self, items: usize, bytes: usize) {
        self.items = self.items.saturating_sub(items);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Takes items from the front while there is capacity. `bytes` returns the size of an item's payload.
    pub fn take<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        bytes: impl Fn(&T) -> usize,
    ) -> impl Iterator<Item = T> {
        let mut items = items.into_iter();
        iter::from_fn(move || {
            let item = if self.is_left() { items.next() } else { None }?;
            self.spend(1, bytes(&item));
            Some(item)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_05_an_answer_is_bounded_in_number_and_in_bytes_but_has_an_item() {
        const MOST: usize = Budget::BYTES;
        for (items, sizes, expected) in [
            (3, &[1, 1, 1, 1][..], 3),
            (9, &[1, 1], 2),
            (9, &[MOST + 1, 1], 1),
            (9, &[MOST - 1, MOST, 1], 2),
            (0, &[1], 0),
        ] {
            let mut offered = sizes.iter().copied();
            let taken: Vec<usize> = Budget::new(items).take(&mut offered, |size| *size).collect();
            // Nothing is read that is not taken.
            assert_eq!(taken.len() + offered.len(), sizes.len());
            assert_eq!(taken.len(), expected, "{sizes:?}");
        }
    }
}
