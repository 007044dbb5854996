//! The trailer that Samsung's cameras append to a JPEG. In a panorama, it follows the pixels without an end marker.
//!
//! The trailer has these parts, in which each number is a little-endian `u32`:
//!
//! | part | content |
//! |---|---|
//! | blocks | each has its type, and then data such as a time or a video |
//! | directory | `SEFH`, a version, and the number of blocks; then each block's type, distance before the directory, and length |
//! | footer | the length of the directory, and `SEFT` |

use bytes::Buf as _;

/// Returns the bytes before the trailer, or `None` if the file does not end with an intact trailer.
pub(crate) fn without_trailer(file: &[u8]) -> Option<&[u8]> {
    let (before_footer, directory_length) = file.strip_suffix(b"SEFT")?.split_last_chunk()?;
    let directory_length = u32::from_le_bytes(*directory_length) as usize;
    let directory_start = before_footer.len().checked_sub(directory_length)?;
    let (before_directory, directory) = before_footer.split_at(directory_start);

    let mut fields = directory.strip_prefix(b"SEFH")?;
    let mut next_field = || fields.try_get_u32_le().ok();
    let _version = next_field()?;
    let block_count = next_field()?;

    let mut trailer_start = directory_start;
    for _ in 0..block_count {
        let block_type = next_field()?;
        let block_start = directory_start.checked_sub(next_field()? as usize)?;
        let block_length = next_field()? as usize;

        // A wrong distance would cut off pixels, or leave metadata among them.
        let block = before_directory[block_start..].get(..block_length)?;
        if !block.starts_with(&block_type.to_le_bytes()) {
            return None;
        }
        trailer_start = trailer_start.min(block_start);
    }

    fields.is_empty().then(|| &file[..trailer_start])
}
