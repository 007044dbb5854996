//! Internal to Esker. Applications use `esker-relay`.
//!
//! Removes metadata from pictures (RELAY-183). It is a separate crate so that its fuzz target does not need the relay.
//!
//! The module of each format copies the parts on its allow-list, one at a time, and decodes no pixels. The whole-file parsers
//! of `img-parts` do not fit here: they allocate for every part, and keep everything that follows the first scan of a JPEG.
#![doc(hidden)]

mod exif;
mod jpeg;
mod png;
mod samsung;
mod webp;

use bytes::Bytes;

/// The size of the largest picture that [`strip_metadata`] accepts.
pub const MAX_BYTES: usize = 32 << 20;

/// A picture without its metadata.
#[derive(Debug, PartialEq, Eq)]
pub struct Cleaned {
    /// The new file, which is never longer than the original.
    pub bytes: Vec<u8>,
    /// `image/jpeg`, `image/png` or `image/webp`.
    pub media_type: &'static str,
}

/// Why a file cannot be cleaned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file is larger than [`MAX_BYTES`].
    #[error("the picture is too large to remove its metadata: the limit is {} MiB", MAX_BYTES >> 20)]
    TooLarge,
    /// The file has another format, or needs an unknown extension of its format.
    #[error("metadata can be removed only from standard JPEG, PNG and WebP pictures")]
    Unsupported,
    /// The file's structure is invalid.
    #[error("the picture is damaged or incomplete, so its metadata cannot be removed")]
    Malformed,
}

/// Writes a picture without its metadata to an empty buffer.
type Strip = fn(&Bytes, &mut Vec<u8>) -> Result<(), Error>;

fn detect_format(head: &[u8]) -> Option<(&'static str, Strip)> {
    if head.starts_with(jpeg::SIGNATURE) {
        Some(("image/jpeg", jpeg::strip))
    } else if head.starts_with(png::SIGNATURE) {
        Some(("image/png", png::strip))
    } else if webp::has_signature(head) {
        Some(("image/webp", webp::strip))
    } else {
        None
    }
}

/// Returns true if a file begins like a JPEG, PNG or WebP picture. Its first 12 bytes are enough.
pub fn is_supported(head: &[u8]) -> bool {
    detect_format(head).is_some()
}

/// Returns a copy of a picture with only its pixels, colour information, animation and orientation.
///
/// It takes linear time, and allocates the picture's size plus a small constant.
pub fn strip_metadata(picture: &Bytes) -> Result<Cleaned, Error> {
    if picture.len() > MAX_BYTES {
        return Err(Error::TooLarge);
    }

    let (media_type, strip) = detect_format(picture).ok_or(Error::Unsupported)?;
    let mut bytes = Vec::with_capacity(picture.len());
    strip(picture, &mut bytes)?;
    Ok(Cleaned { bytes, media_type })
}
