//! Removes the metadata from a PNG or an animated PNG, by copying only the allowed chunks, up to the end chunk
//! `IEND`.
//!
//! Each chunk has a four-letter kind and a checksum. `IHDR` is the header, and `IDAT` has the pixels. Of the EXIF
//! data in `eXIf`, only the orientation is kept.

use bytes::Bytes;
use img_parts::png::PngChunk;

use crate::{Error, exif};

pub(crate) const SIGNATURE: &[u8] = b"\x89PNG\r\n\x1a\n";

/// Returns the largest valid size of a chunk's contents, in bytes, or `None` if the chunk is not on the allow-list.
/// The list has the chunks that affect how the picture looks.
fn allowed_size(kind: [u8; 4]) -> Option<usize> {
    Some(match &kind {
        b"IEND" => 0,
        b"sRGB" => 1,
        b"cICP" | b"gAMA" | b"sBIT" => 4,
        b"bKGD" => 6,
        b"acTL" | b"cLLI" => 8,
        b"pHYs" => 9,
        b"IHDR" => 13,
        b"mDCV" => 24,
        b"fcTL" => 26,
        b"cHRM" => 32,
        b"tRNS" => 256,
        b"PLTE" => 768,
        b"IDAT" | b"fdAT" | b"iCCP" => usize::MAX,
        _ => return None,
    })
}

/// Writes `picture`, which starts with `SIGNATURE`, to `output` without its metadata.
pub(crate) fn strip(picture: &Bytes, output: &mut Vec<u8>) -> Result<(), Error> {
    let mut rest = picture.slice(SIGNATURE.len()..);
    let mut has_exif = false;
    let mut has_header = false;
    let mut has_pixels = false;
    output.extend_from_slice(SIGNATURE);

    loop {
        let start = picture.len() - rest.len();
        let chunk = PngChunk::from_bytes(&mut rest).map_err(|_| Error::Malformed)?;
        let kind = chunk.kind();
        match allowed_size(kind) {
            Some(size) if chunk.contents().len() > size => return Err(Error::Malformed),
            Some(_) => output.extend_from_slice(&picture[start..start + chunk.len()]),
            // A capital letter marks a chunk that decoders cannot do without.
            None if kind[0].is_ascii_uppercase() => return Err(Error::Unsupported),
            None => {}
        }

        match &kind {
            b"IHDR" => has_header = true,
            b"IDAT" => has_pixels = true,
            b"eXIf" if !has_exif => {
                has_exif = true;
                if let Some(block) = exif::orientation_only(chunk.contents()) {
                    output.extend_from_slice(&PngChunk::new(kind, block.into()).encoder().bytes());
                }
            }
            b"IEND" if has_header && has_pixels => return Ok(()),
            b"IEND" => return Err(Error::Malformed),
            _ => {}
        }
    }
}
