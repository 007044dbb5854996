//! Overwrites the unused bytes of a database file with zeros, so that nothing is left of deleted rows (DB-26).
//!
//! SQLite's `secure_delete` would not do: it slows down every write, misses what was deleted without it, and leaves the copies
//! that rebalancing makes. The layout of pages is that of <https://sqlite.org/fileformat2.html>. Only bytes that it calls
//! unused are changed, so a concurrent read or a torn write does no harm.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    ops::Range,
};

/// The page with this byte is never used.
const LOCK_BYTE: usize = 1 << 30;

/// The entries of the pointer map for a root page and for any other page of a b-tree.
const IN_TREE: [u8; 2] = [1, 5];
/// Those for the first page of an overflow chain and for a later one.
const IN_CHAIN: [u8; 2] = [3, 4];

const TABLE_LEAF: u8 = 13;

/// A database file that nobody else writes now.
pub(crate) struct Pages<'f> {
    file: &'f File,
    size: usize,
    /// The number of pages.
    pub(crate) count: usize,
    pub(crate) has_changed: bool,
}

impl<'f> Pages<'f> {
    /// Returns `None` for a file without a pointer map, which tells the kinds of pages, and for one whose pages have
    /// reserved bytes, which may be a checksum.
    pub(crate) fn of(file: &'f File) -> io::Result<Option<Self>> {
        let mut header = [0; 100];
        read_at(file, 0, &mut header)?;
        let pages = Self {
            file,
            size: match number(&header[16..18]) {
                1 => 1 << 16,
                size => size,
            },
            count: number(&header[28..32]),
            has_changed: false,
        };
        Ok((header[20] == 0 && number(&header[52..56]) > 0).then_some(pages))
    }

    /// Scrubs the pages with these numbers, and the ends of their overflow chains.
    pub(crate) fn scrub(&mut self, numbers: Range<usize>) -> io::Result<()> {
        let mut page = vec![0; self.size];
        for number in numbers.start..numbers.end.min(self.count + 1) {
            if !self.is(number, IN_TREE)? {
                continue;
            }
            read_at(self.file, self.start(number), &mut page)?;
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

    fn scrub_chain(&mut self, mut next: usize, mut bytes: usize) -> io::Result<()> {
        let capacity = self.size - 4;
        let mut page = vec![0; self.size];
        while !bytes.is_multiple_of(capacity) && self.is(next, IN_CHAIN)? {
            read_at(self.file, self.start(next), &mut page)?;
            if bytes < capacity {
                let tail = (number(&page[..4]) == 0).then_some(4 + bytes..self.size);
                return self.clear(next, &page, tail);
            }
            next = number(&page[..4]);
            bytes -= capacity;
        }
        Ok(())
    }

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
            self.file.seek(SeekFrom::Start(self.start(number)))?;
            self.file.write_all(&cleared)?;
        }
        Ok(())
    }

    /// Returns `true` if the pointer map gives a page one of these kinds.
    fn is(&self, number: usize, kinds: [u8; 2]) -> io::Result<bool> {
        let lock_page = LOCK_BYTE / self.size + 1;
        let group = self.size / 5 + 1;
        let map = number.saturating_sub(2) / group * group + 2;
        let map = map + usize::from(map == lock_page);
        if number <= map || number == lock_page || number > self.count {
            return Ok(false);
        }
        let mut kind = [0];
        read_at(
            self.file,
            self.start(map) + 5 * (number - map - 1) as u64,
            &mut kind,
        )?;
        Ok(kinds.contains(&kind[0]))
    }

    fn start(&self, number: usize) -> u64 {
        (number as u64 - 1) * self.size as u64
    }
}

fn read_at(mut file: &File, place: u64, bytes: &mut [u8]) -> io::Result<()> {
    file.seek(SeekFrom::Start(place))?;
    file.read_exact(bytes)
}

fn number(big_endian: &[u8]) -> usize {
    big_endian
        .iter()
        .fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// The places of a b-tree page's cells, and its unused ranges. `None` if the page is damaged.
fn layout(page: &[u8]) -> Option<(Vec<usize>, Vec<Range<usize>>)> {
    let short = |at: usize| page.get(at..at + 2).map(number);
    let header = match page[0] {
        2 | 5 => 12,
        10 | TABLE_LEAF => 8,
        _ => return None,
    };
    let pointers = header..header + 2 * short(3)?;
    let cells: Vec<usize> = pointers.clone().step_by(2).map(short).collect::<Option<_>>()?;
    let content = Some(short(5)?).filter(|start| *start > 0).unwrap_or(1 << 16);
    let mut unused = Vec::from([pointers.end..content; 1]);
    let mut free = short(1)?;
    while free > 0 {
        if free < unused.last()?.end {
            return None;
        }
        // The first bytes of a free block link it to the next.
        unused.push(free + 4..free + short(free + 2)?.max(4));
        free = short(free)?;
    }
    let is_sound = |range: &Range<usize>| {
        page.get(range.clone()).is_some() && !cells.iter().any(|cell| range.contains(cell))
    };
    unused.iter().all(is_sound).then_some((cells, unused))
}

/// The first overflow page of a table's row, and the bytes of the row that are in its chain.
fn overflow(page: &[u8], cell: usize) -> Option<(usize, usize)> {
    let (bytes, rest) = varint(page.get(cell..)?)?;
    let (_rowid, payload) = varint(rest)?;
    let bytes = usize::try_from(bytes).ok()?;
    let most = page.len() - 35;
    if bytes <= most {
        return None;
    }
    let least = (page.len() - 12) * 32 / 255 - 23;
    let fitting = least + (bytes - least) % (page.len() - 4);
    let local = if fitting <= most { fitting } else { least };
    Some((number(payload.get(local..local + 4)?), bytes - local))
}

fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for (index, byte) in bytes.iter().enumerate() {
        let bits = if index == 8 { 8 } else { 7 };
        value = value << bits | u64::from(*byte) & ((1 << bits) - 1);
        if index == 8 || *byte < 0x80 {
            return Some((value, &bytes[index + 1..]));
        }
    }
    None
}
