//! Reduces an EXIF block to its orientation.
//!
//! Only the first directory is read. A general parser also follows the pointers to other directories, which can overlap and
//! so take far more memory than the file.
//!
//! A block has the TIFF format: four bytes that give the byte order, and the offset of the first *directory*. A
//! directory is a 16-bit count followed by entries. An entry has a tag (2 bytes), a type (2), a count (4) and a
//! value (4).

use bytes::Buf as _;

/// Precedes the block in a JPEG. Some programs also write it in the other formats.
pub(crate) const PREFIX: &[u8] = b"Exif\0\0";

const ORIENTATION_TAG: u32 = 0x0112;
const TYPE_SHORT: u32 = 3;
const TYPE_LONG: u32 = 4;
const ENTRY_BYTES: usize = 12;

/// Returns a new block with only the orientation, or `None` if the picture is upright or has no readable orientation.
pub(crate) fn orientation_only(block: &[u8]) -> Option<Vec<u8>> {
    let block = block.strip_prefix(PREFIX).unwrap_or(block);
    // Orientation 1 is upright. 2 to 8 are the rotations and reflections.
    let orientation = read_orientation(block).filter(|value| (2..=8).contains(value))?;
    let parts: [&[u8]; 4] = [
        // Big-endian, with a directory of one entry at offset 8.
        b"MM\0*\0\0\0\x08\0\x01",
        // The entry's tag, type and count, and then its value.
        b"\x01\x12\0\x03\0\0\0\x01",
        &[0, orientation, 0, 0],
        // No directory follows.
        &[0; 4],
    ];
    let reduced = parts.concat();
    // The output must never grow. An original that is shorter than this minimal block is invalid anyway.
    (reduced.len() <= block.len()).then_some(reduced)
}

/// Finds the orientation in the first directory of a TIFF block.
fn read_orientation(block: &[u8]) -> Option<u8> {
    let is_big_endian = match block.get(..4)? {
        b"MM\0*" => true,
        b"II*\0" => false,
        _ => return None,
    };

    // Reads a whole slice as one unsigned number in the block's byte order.
    let number = |mut bytes: &[u8]| {
        let width = bytes.len();
        let value = if is_big_endian {
            bytes.get_uint(width)
        } else {
            bytes.get_uint_le(width)
        };
        u32::try_from(value).ok()
    };

    let directory = block.get(number(block.get(4..8)?)? as usize..)?;
    let (count, entries) = directory.split_at_checked(2)?;
    let (entries, _) = entries.as_chunks::<ENTRY_BYTES>();
    let entry = entries
        .iter()
        .take(number(count)? as usize)
        .find(|entry| number(&entry[..2]) == Some(ORIENTATION_TAG))?;

    let value = match number(&entry[2..4])? {
        TYPE_SHORT => &entry[8..10],
        TYPE_LONG => &entry[8..],
        _ => return None,
    };
    number(value)?.try_into().ok()
}
