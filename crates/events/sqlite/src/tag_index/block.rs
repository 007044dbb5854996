//! Packs the sorted rows of the tag index into blocks, and reads them back. This is part of the file format.
//!
//! A block is a blob of [`Row`]s that fits into one page of the database. Only rows under an author have the rest of
//! the id. Other rows have `NO_REST`, which is not stored.
//!
//! A block has rows in descending order, in a group for each tag and kind:
//!
//! | | fields |
//! |---|---|
//! | group | the tag (8 bytes), the kind (2), the length of its rows (2), the rows |
//! | row | `id_order` (8 bytes), the mark (2), the rest of the id (24), then the time and the `seq`, each as its distance from that of the group's previous row |
//!
//! Fixed numbers are big-endian. A distance is a zigzag number in LEB128, and the first ones count from 0.
//! The highest bit of a length says that the rows have marks, and the next that they have the rest of the id.
//! Consecutive groups can have the same tag and kind if these flags differ.

use crate::{
    keys::Key,
    tag_index::{Row, rows::NO_REST},
};

/// The size from which a block is full. With its last row, it still fits into one page of the file.
const FULL_BYTES: usize = 3_984;
/// No block has more rows, because each takes at least twelve bytes.
pub(super) const MOST_ROWS: usize = FULL_BYTES / 12;
/// The bytes of a group before its rows.
const GROUP_HEADER_BYTES: usize = 12;
/// The flag in a group's length for rows with marks. Only an older format lacks it.
const HAS_MARKS: u16 = 1 << 15;
/// The flag in a group's length for rows with the last 24 bytes of the id.
const HAS_IDS: u16 = 1 << 14;
/// The key from which the distances of a group's first row count.
const ZERO: Key = Key {
    time: 0,
    id_order: 0,
    seq: 0,
};

/// Fills `block` from the start of `rows`, which must descend. Returns the number of rows that it has packed.
pub(super) fn pack(rows: &[Row], block: &mut Vec<u8>) -> usize {
    block.clear();
    let mut packed = 0;
    while let Some(first) = rows.get(packed).filter(|_| block.len() < FULL_BYTES) {
        block.extend(first.tag.to_be_bytes());
        block.extend(first.kind.to_be_bytes());
        block.extend([0; 2]);

        let start = block.len();
        let mut previous = ZERO;
        let has_ids = first.id_rest != NO_REST;
        let is_alike = |row: &&Row| row.group() == first.group() && (row.id_rest != NO_REST) == has_ids;
        for Row {
            key, mark, id_rest, ..
        } in rows[packed..].iter().take_while(is_alike)
        {
            block.extend(key.id_order.to_be_bytes());
            block.extend(mark.to_be_bytes());
            if has_ids {
                block.extend(id_rest);
            }
            push_distance(block, previous.time, key.time);
            push_distance(block, previous.seq, key.seq);
            previous = *key;
            packed += 1;
            if block.len() >= FULL_BYTES {
                break;
            }
        }

        // The group's length is known only now, and replaces the placeholder in its header.
        let length = u16::try_from(block.len() - start).expect("a block is small");
        let flags = if has_ids { HAS_MARKS | HAS_IDS } else { HAS_MARKS };
        block[start - 2..start].copy_from_slice(&(length | flags).to_be_bytes());
    }

    // `upper_bound` gives a row the highest mark and rest of an id, so two rows that differ only in those fail this check.
    debug_assert!(
        rows[..packed].is_sorted_by(|a, b| *a > b.upper_bound()),
        "a block has each row once, in descending order"
    );
    debug_assert!(packed <= MOST_ROWS);
    packed
}

/// Appends `to - from`. Zigzag encoding moves the sign to the lowest bit, so that small differences of either sign
/// are short. LEB128 writes seven bits per byte, and sets the highest bit if more follow.
fn push_distance(block: &mut Vec<u8>, from: i64, to: i64) {
    let distance = to.wrapping_sub(from);
    let mut rest = ((distance << 1) ^ (distance >> 63)).cast_unsigned();
    while rest >= 0x80 {
        block.push(rest.to_le_bytes()[0] | 0x80);
        rest >>= 7;
    }
    block.push(rest.to_le_bytes()[0]);
}

/// The bytes of a block do not have its format.
#[derive(Debug)]
pub(super) struct Malformed;

/// Reads the rows of a block.
#[derive(Debug)]
pub(super) struct BlockDecoder {
    bytes: Vec<u8>,
    /// The position of the next unread byte.
    at: usize,
    /// The position at which the current group ends.
    group_end: usize,
    /// The current group's length field, with `HAS_MARKS` and `HAS_IDS`.
    flags: u16,
    /// The last row that was read, or the beginning of its group.
    row: Row,
}

impl BlockDecoder {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            at: 0,
            group_end: 0,
            flags: 0,
            row: Row::FIRST,
        }
    }

    /// Returns the next row that is not above `most`. It skips higher groups without decoding their rows.
    pub(super) fn next(&mut self, most: &Row) -> Result<Option<Row>, Malformed> {
        while self.at < self.bytes.len() {
            self.enter_group()?;
            if self.row.group() > most.group() {
                self.at = self.group_end;
                continue;
            }

            self.read_row()?;
            if self.row <= *most {
                return Ok(Some(self.row));
            }
        }
        Ok(None)
    }

    /// Passes the next rows of the current group to `take`, while they are above `floor` and `take` returns `true`.
    /// Returns the last row that was consumed, which is the current one if none was passed.
    pub(super) fn take_above(
        &mut self,
        floor: Key,
        mut take: impl FnMut(&Row) -> bool,
    ) -> Result<Row, Malformed> {
        while self.at < self.group_end {
            let at = self.at;
            let row = self.row;
            self.read_row()?;
            // A row that is too low, or out of order, is put back for the next read.
            if self.row.key <= floor || self.row.key >= row.key {
                self.at = at;
                self.row = row;
                break;
            }
            if !take(&self.row) {
                break;
            }
        }
        Ok(self.row)
    }

    /// Appends the next rows to `rows`, across groups, while they descend and `wants(rows, row)` is true. Returns the
    /// last row that was read. Unlike `take_above`, it consumes the row that stops it, so the caller must handle that
    /// row.
    pub(super) fn extend(
        &mut self,
        rows: &mut Vec<Row>,
        wants: impl Fn(&[Row], &Row) -> bool,
    ) -> Result<Row, Malformed> {
        while self.at < self.bytes.len() {
            let previous = (self.row.group(), self.row.key);
            self.enter_group()?;
            self.read_row()?;
            if (self.row.group(), self.row.key) >= previous || !wants(rows, &self.row) {
                break;
            }
            rows.push(self.row);
        }
        Ok(self.row)
    }

    /// Reads the beginning of the next group, if the last one has ended.
    #[inline]
    fn enter_group(&mut self) -> Result<(), Malformed> {
        if self.at >= self.group_end {
            // The header is the tag, the kind (`k`), and the length with its flags (`l`).
            let [tag @ .., k0, k1, l0, l1] = self.take::<GROUP_HEADER_BYTES>()?;
            self.row = Row::unmarked(i64::from_be_bytes(tag), u16::from_be_bytes([k0, k1]), ZERO);
            self.flags = u16::from_be_bytes([l0, l1]);
            self.group_end = self.at + usize::from(self.flags & !(HAS_MARKS | HAS_IDS));
        }
        Ok(())
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would take as long as the work")]
    fn read_row(&mut self) -> Result<(), Malformed> {
        let id_order = i64::from_be_bytes(self.take()?);
        if self.flags & HAS_MARKS != 0 {
            self.row.mark = u16::from_be_bytes(self.take()?);
        }
        if self.flags & HAS_IDS != 0 {
            self.row.id_rest = self.take()?;
        }

        self.row.key = Key {
            id_order,
            time: self.row.key.time.wrapping_add(self.distance()?),
            seq: self.row.key.seq.wrapping_add(self.distance()?),
        };
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let bytes = self
            .bytes
            .get(self.at..)
            .and_then(<[u8]>::first_chunk)
            .ok_or(Malformed)?;
        self.at += N;
        Ok(*bytes)
    }

    /// Reads a number that `push_distance` has written.
    fn distance(&mut self) -> Result<i64, Malformed> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.take()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(Malformed)
    }
}

#[cfg(test)]
mod tests {
    use esker_testing::random::Random;

    use super::*;

    fn row(tag: i64, kind: u16, time: i64, seq: i64) -> Row {
        Row {
            tag,
            kind,
            key: Key {
                time,
                id_order: -2,
                seq,
            },
            mark: 0x0305,
            id_rest: NO_REST,
        }
    }

    fn read(block: &[u8], most: &Row) -> Result<Vec<Row>, Malformed> {
        let mut reader = BlockDecoder::new(block.to_vec());
        std::iter::from_fn(|| reader.next(most).transpose()).collect()
    }

    #[test]
    fn rel_03_the_bytes_of_a_block_are_fixed() {
        let (rows, mut block) = ([row(258, 7, 200, 3), row(258, 7, 199, 5)], Vec::new());
        assert_eq!(pack(&rows, &mut block), 2);
        let id = (-2_i64).to_be_bytes();
        let (tag, mark) = ([0, 0, 0, 0, 0, 0, 1, 2, 0, 7], [3, 5]);
        let expected = [
            &tag[..],
            &[0x80, 25],
            &id,
            &mark,
            &[0x90, 3, 6],
            &id,
            &mark,
            &[1, 4],
        ];
        assert_eq!(block, expected.concat());
        let unmarked = [&tag[..], &[0, 21], &id, &[0x90, 3, 6], &id, &[1, 4]].concat();
        assert_eq!(
            read(&unmarked, &Row::FIRST).unwrap(),
            rows.map(|row| Row::unmarked(row.tag, row.kind, row.key))
        );
        let rows = [
            Row {
                id_rest: [9; 24],
                ..rows[0]
            },
            rows[1],
        ];
        pack(&rows, &mut block);
        let groups = [
            &tag[..],
            &[0xc0, 37],
            &id,
            &mark,
            &[9; 24],
            &[0x90, 3, 6],
            &tag,
            &[0x80, 13],
            &id,
            &mark,
            &[0x8e, 3, 10],
        ];
        assert_eq!(block, groups.concat());
        assert_eq!(read(&block, &Row::FIRST).unwrap(), rows);
    }

    #[test]
    fn a_block_fits_into_a_page_and_keeps_extreme_numbers() {
        let extremes = [i64::MAX, 1, 0, i64::MIN];
        let of_tag = |tag| {
            extremes.map(|time| Row {
                id_rest: [1; 24],
                ..row(tag, u16::MAX, time, !time)
            })
        };
        let (rows, mut block) = ((-100..100).rev().flat_map(of_tag).collect::<Vec<_>>(), Vec::new());
        for first in 0..300 {
            let packed = &rows[first..][..pack(&rows[first..], &mut block)];
            assert!((FULL_BYTES..=4_055).contains(&block.len()), "{}", block.len());
            assert_eq!(read(&block, &Row::FIRST).unwrap(), packed);
            assert_eq!(read(&block, &packed[50]).unwrap(), packed[50..]);
        }
    }

    #[test]
    fn any_bytes_are_read_or_refused() {
        let mut random = Random::new(1);
        let blocks = (0..2_000).map(|_| random.some(60, |random| random.pick(&[0, 1, 9, 0x80, 0xff])));
        let refused = blocks.filter(|block| read(block, &row(0, 0, 0, 0)).is_err());
        assert!(refused.count() > 100);
    }
}
