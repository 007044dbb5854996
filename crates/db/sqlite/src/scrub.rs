//! Overwrites the unused bytes of a database file with zeros, so that nothing is left of deleted rows (DB-26).
//!
//! SQLite's `secure_delete` would not do: it slows down every write, misses what was deleted without it, and leaves the copies
//! that rebalancing makes. The layout of pages is that of <https://sqlite.org/fileformat2.html>. Only bytes that it calls
//! unused are changed, so a concurrent read or a torn write does no harm.
//!
//! Pages are numbered from 1. A b-tree page holds *cells*, one for each row or key. The part of a row that does not fit
//! is in an *overflow chain*, a linked list of pages. The *pointer map* records the kind of each page.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    ops::Range,
};

/// SQLite locks the byte at this offset, and never uses the page that contains it.
const LOCK_BYTE: usize = 1 << 30;

/// The kinds that the pointer map gives the root page of a b-tree, and its other pages.
const IN_TREE: [u8; 2] = [1, 5];
/// The kinds that it gives the first page of an overflow chain, and the later pages.
const IN_CHAIN: [u8; 2] = [3, 4];

/// The first byte of a b-tree page tells its type.
const INDEX_INTERIOR: u8 = 2;
const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
const TABLE_LEAF: u8 = 13;

/// Scrubs the pages of a database file. Nobody else may write the file meanwhile.
pub(crate) struct Scrubber<'f> {
    file: &'f File,
    page_size: usize,
    pub(crate) page_count: usize,
    /// True once any byte has been overwritten.
    pub(crate) has_changed: bool,
}

impl<'f> Scrubber<'f> {
    /// Returns `None` if the file cannot be scrubbed. Only a file with `auto_vacuum` has a pointer map, which tells the
    /// kind of each page. A file whose pages have reserved bytes may keep checksums in them.
    pub(crate) fn of(file: &'f File) -> io::Result<Option<Self>> {
        let mut header = [0; 100];
        read_at(file, 0, &mut header)?;
        let scrubber = Self {
            file,
            // The header has the page size at offset 16, where 1 means 65536, and the page count at offset 28.
            page_size: match big_endian(&header[16..18]) {
                1 => 1 << 16,
                page_size => page_size,
            },
            page_count: big_endian(&header[28..32]),
            has_changed: false,
        };

        // Offset 20 has the reserved bytes per page. Offset 52 has the largest root page, or 0 without `auto_vacuum`.
        let has_reserved_bytes = header[20] > 0;
        let has_pointer_map = big_endian(&header[52..56]) > 0;
        Ok((has_pointer_map && !has_reserved_bytes).then_some(scrubber))
    }

    /// Scrubs the pages with these numbers, and the ends of their overflow chains.
    pub(crate) fn scrub(&mut self, numbers: Range<usize>) -> io::Result<()> {
        let mut page = vec![0; self.page_size];
        for number in numbers.start..numbers.end.min(self.page_count + 1) {
            if !self.has_kind(number, IN_TREE)? {
                continue;
            }

            read_at(self.file, self.offset_of(number), &mut page)?;
            let Some((cells, unused)) = layout(&page) else {
                continue;
            };
            self.clear(number, &page, unused)?;

            for cell in cells.into_iter().filter(|_| page[0] == TABLE_LEAF) {
                if let Some((first, bytes)) = overflow(&page, cell) {
                    self.scrub_chain(first, bytes)?;
                }
            }
        }
        Ok(())
    }

    /// Scrubs the rest of the last page of an overflow chain, which begins at page `next` and holds `bytes` bytes.
    fn scrub_chain(&mut self, mut next: usize, mut bytes: usize) -> io::Result<()> {
        // Each page begins with the number of the next one.
        let capacity = self.page_size - 4;
        let mut page = vec![0; self.page_size];
        // A chain that fills its last page exactly has no unused bytes.
        while !bytes.is_multiple_of(capacity) && self.has_kind(next, IN_CHAIN)? {
            read_at(self.file, self.offset_of(next), &mut page)?;
            if bytes < capacity {
                // The last page links to page 0. Any other link means damage, and then nothing is cleared.
                let tail = (big_endian(&page[..4]) == 0).then_some(4 + bytes..self.page_size);
                return self.clear(next, &page, tail);
            }
            next = big_endian(&page[..4]);
            bytes -= capacity;
        }
        Ok(())
    }

    /// Fills these ranges of a page with zeros. The page is written only if that changes it.
    fn clear(
        &mut self,
        number: usize,
        page: &[u8],
        unused: impl IntoIterator<Item = Range<usize>>,
    ) -> io::Result<()> {
        let mut cleared = page.to_vec();
        for range in unused {
            cleared[range].fill(0);
        }

        if cleared != page {
            self.has_changed = true;
            self.file.seek(SeekFrom::Start(self.offset_of(number)))?;
            self.file.write_all(&cleared)?;
        }
        Ok(())
    }

    /// Returns `true` if the pointer map gives a page one of these kinds.
    fn has_kind(&self, number: usize, kinds: [u8; 2]) -> io::Result<bool> {
        // A page of the pointer map has an entry of five bytes for each of the pages that follow it. Together they form
        // a group, and the first group begins at page 2. A map page that would fall on the lock page is the next page
        // instead.
        let lock_page = LOCK_BYTE / self.page_size + 1;
        let group = self.page_size / 5 + 1;
        let map = number.saturating_sub(2) / group * group + 2;
        let map = map + usize::from(map == lock_page);
        if number <= map || number == lock_page || number > self.page_count {
            return Ok(false);
        }

        let mut kind = [0];
        read_at(
            self.file,
            self.offset_of(map) + 5 * (number - map - 1) as u64,
            &mut kind,
        )?;
        Ok(kinds.contains(&kind[0]))
    }

    fn offset_of(&self, number: usize) -> u64 {
        (number as u64 - 1) * self.page_size as u64
    }
}

fn read_at(mut file: &File, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    file.read_exact(bytes)
}

fn big_endian(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// The offsets of a b-tree page's cells, and its unused ranges. `None` if the page is damaged.
fn layout(page: &[u8]) -> Option<(Vec<usize>, Vec<Range<usize>>)> {
    // The page header has 16-bit fields: the first free block at offset 1, the number of cells at 3, and the start of
    // the cells at 5, where 0 means 65536. The cell pointers follow the header.
    let u16_at = |at: usize| page.get(at..at + 2).map(big_endian);
    let header = match page[0] {
        INDEX_INTERIOR | TABLE_INTERIOR => 12,
        INDEX_LEAF | TABLE_LEAF => 8,
        _ => return None,
    };
    let pointers = header..header + 2 * u16_at(3)?;
    let cells: Vec<usize> = pointers.clone().step_by(2).map(u16_at).collect::<Option<_>>()?;

    // The gap between the cell pointers and the cells is unused, and so is each block of the page's free list.
    let content = Some(u16_at(5)?).filter(|start| *start > 0).unwrap_or(1 << 16);
    let mut unused = Vec::from([pointers.end..content; 1]);
    let mut free = u16_at(1)?;
    while free > 0 {
        // Free blocks must be in ascending order, which also rules out a cycle.
        if free < unused.last()?.end {
            return None;
        }
        // The first four bytes of a free block must stay: they are the offset of the next block, and its own size.
        unused.push(free + 4..free + u16_at(free + 2)?.max(4));
        free = u16_at(free)?;
    }

    // A range that leaves the page or contains a cell shows damage.
    let is_sound = |range: &Range<usize>| {
        page.get(range.clone()).is_some() && !cells.iter().any(|cell| range.contains(cell))
    };
    unused.iter().all(is_sound).then_some((cells, unused))
}

/// The first overflow page of a table's row, and the number of the row's bytes that are in its chain. `None` if the
/// row fits into its page.
fn overflow(page: &[u8], cell: usize) -> Option<(usize, usize)> {
    let (bytes, rest) = varint(page.get(cell..)?)?;
    let (_rowid, payload) = varint(rest)?;
    let bytes = usize::try_from(bytes).ok()?;

    // These are the file format's formulas for the part of a row that stays in the b-tree page.
    let most = page.len() - 35;
    if bytes <= most {
        return None;
    }
    let least = (page.len() - 12) * 32 / 255 - 23;
    let fitting = least + (bytes - least) % (page.len() - 4);
    let local = if fitting <= most { fitting } else { least };
    Some((big_endian(payload.get(local..local + 4)?), bytes - local))
}

/// Parses one of SQLite's variable-length integers, and returns it with the bytes after it.
fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for (index, byte) in bytes.iter().enumerate() {
        // Each byte has seven bits of the value, and a high bit that says that more follow. The ninth has eight bits.
        let bits = if index == 8 { 8 } else { 7 };
        value = value << bits | u64::from(*byte) & ((1 << bits) - 1);
        if index == 8 || *byte < 0x80 {
            return Some((value, &bytes[index + 1..]));
        }
    }
    None
}
