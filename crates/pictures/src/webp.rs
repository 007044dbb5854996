//! Removes the metadata from a WebP picture, by copying only the chunks that are needed to show it.
//!
//! A *chunk* is a four-letter kind, a 32-bit length, and contents. The file is one `RIFF` chunk that contains the
//! others. `VP8` and `VP8L` have pixels, `ALPH` transparency, and `ICCP` a colour profile. `VP8X` begins the
//! extended format, the only one with metadata. `ANIM` has the parameters of an animation, and each `ANMF` is a
//! frame with further chunks inside.
//!
//! The functions that return an `Option` return `None` for a malformed file.

use bytes::{Buf as _, BufMut as _, Bytes};
use img_parts::webp::{
    CHUNK_ALPH, CHUNK_ANIM, CHUNK_ANMF, CHUNK_EXIF, CHUNK_ICCP, CHUNK_VP8, CHUNK_VP8L, CHUNK_VP8X,
};

use crate::{Error, exif};

/// The file's header, with a length of zero.
const HEADER: &[u8] = b"RIFF\0\0\0\0WEBP";
const CHUNK_HEADER_BYTES: usize = 8;

// The sizes of the fixed fields of these chunks.
const VP8X_BYTES: usize = 10;
const ANIM_BYTES: usize = 6;
const ANMF_BYTES: usize = 16;

/// The position in the file of the flags of `VP8X`, which announce the optional chunks.
const FLAGS_OFFSET: usize = HEADER.len() + CHUNK_HEADER_BYTES;
const EXIF_FLAG: u8 = 0x08;
const XMP_FLAG: u8 = 0x04;

pub(crate) fn has_signature(head: &[u8]) -> bool {
    head.starts_with(b"RIFF") && head.get(8..12) == Some(b"WEBP")
}

/// Writes `picture` without its metadata to `output`, which must be empty.
pub(crate) fn strip(picture: &Bytes, output: &mut Vec<u8>) -> Result<(), Error> {
    copy_picture(picture, output).ok_or(Error::Malformed)
}

fn copy_picture(mut picture: &[u8], output: &mut Vec<u8>) -> Option<()> {
    let (_, file) = take_chunk(&mut picture)?;
    let mut rest = file.strip_prefix(b"WEBP")?;
    output.put_slice(HEADER);

    let (kind, contents) = take_chunk(&mut rest)?;
    match kind {
        // In the simple format, this chunk is the whole picture.
        CHUNK_VP8 | CHUNK_VP8L => write_chunk(output, kind, contents),
        CHUNK_VP8X => {
            write_chunk(output, kind, contents.get(..VP8X_BYTES)?);
            // `copy_extended` sets the EXIF flag again if it keeps an orientation.
            output[FLAGS_OFFSET] &= !(EXIF_FLAG | XMP_FLAG);
            copy_extended(rest, output)?;
        }
        _ => return None,
    }
    set_length(output);
    Some(())
}

/// Copies the allowed chunks among those that follow `VP8X`.
fn copy_extended(mut rest: &[u8], output: &mut Vec<u8>) -> Option<()> {
    let mut has_exif = false;
    let mut has_pixels = false;
    while !rest.is_empty() {
        let (kind, contents) = take_chunk(&mut rest)?;
        match kind {
            CHUNK_ALPH | CHUNK_ICCP | CHUNK_VP8 | CHUNK_VP8L => write_chunk(output, kind, contents),
            CHUNK_ANIM => write_chunk(output, kind, contents.get(..ANIM_BYTES)?),
            CHUNK_ANMF => copy_frame(contents, output)?,
            // Of the EXIF data, only the orientation is kept, because a viewer needs it to show the picture upright.
            CHUNK_EXIF if !has_exif => {
                has_exif = true;
                if let Some(block) = exif::orientation_only(contents) {
                    write_chunk(output, kind, &block);
                    output[FLAGS_OFFSET] |= EXIF_FLAG;
                }
            }
            _ => {}
        }
        has_pixels |= matches!(kind, CHUNK_ANMF | CHUNK_VP8 | CHUNK_VP8L);
    }
    has_pixels.then_some(())
}

/// Copies the contents of an `ANMF` chunk: its fixed fields, pixels and transparency.
fn copy_frame(mut rest: &[u8], output: &mut Vec<u8>) -> Option<()> {
    let start = output.len();
    write_chunk(output, CHUNK_ANMF, rest.split_off(..ANMF_BYTES)?);
    while !rest.is_empty() {
        let (kind, contents) = take_chunk(&mut rest)?;
        if matches!(kind, CHUNK_ALPH | CHUNK_VP8 | CHUNK_VP8L) {
            write_chunk(output, kind, contents);
        }
    }
    set_length(&mut output[start..]);
    Some(())
}

/// Takes a chunk and its padding to an even length. Returns its kind and contents.
fn take_chunk<'a>(rest: &mut &'a [u8]) -> Option<([u8; 4], &'a [u8])> {
    let kind = rest.split_off(..4)?.try_into().ok()?;
    let length = rest.try_get_u32_le().ok()? as usize;
    let contents = rest.split_off(..length)?;
    rest.split_off(..length % 2)?;
    Some((kind, contents))
}

fn write_chunk(output: &mut Vec<u8>, kind: [u8; 4], contents: &[u8]) {
    let start = output.len();
    output.put_slice(&kind);
    output.put_u32_le(0);
    output.put_slice(contents);
    set_length(&mut output[start..]);
    output.put_bytes(0, contents.len() % 2);
}

/// Writes the length of a chunk's contents into its header.
fn set_length(chunk: &mut [u8]) {
    let length = u32::try_from(chunk.len() - CHUNK_HEADER_BYTES).expect("a chunk never grows");
    chunk[4..CHUNK_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
}
