//! Removes the metadata from a JPEG, by copying only the segments that are needed to show it.
//!
//! A *segment* is `0xff`, a marker byte, a 16-bit length, and contents. The file starts with the marker `SOI` and
//! the first image ends with `EOI`. A frame header (`SOF0` and so on) gives the dimensions. Each `SOS` segment is
//! followed by a *scan*: compressed pixels that run to the next marker. Metadata is in the `APP0` to `APP15`
//! segments and in comments (`COM`).
//!
//! Secondary images, gain maps and videos follow the first `EOI`, and are dropped.

use bytes::{Buf as _, BufMut as _, Bytes};
use img_parts::jpeg::markers::{
    APP0, APP1, APP2, APP14, APP15, COM, DAC, DHT, DNL, DQT, DRI, EOI, RST0, RST7, SOF0, SOF3, SOF9, SOF11,
    SOI, SOS,
};

use crate::{Error, exif, samsung};

pub(crate) const SIGNATURE: &[u8] = &[0xff, SOI, 0xff];

/// The size of the fixed fields of a JFIF or Adobe segment. Decoders choose the colour space by these segments.
const FIXED_FIELD_BYTES: usize = 12;

/// Writes `picture`, which starts with `SIGNATURE`, to `output` without its metadata.
pub(crate) fn strip(picture: &Bytes, output: &mut Vec<u8>) -> Result<(), Error> {
    // Skip `SOI`, and cut off the metadata that Samsung's cameras append.
    let segments = &picture[2..];
    let before_trailer = samsung::without_trailer(segments);
    let mut rest = before_trailer.unwrap_or(segments);

    let mut has_exif = false;
    let mut has_frame = false;
    let mut has_scan = false;
    output.put_slice(&[0xff, SOI]);

    loop {
        // Decoders skip stray bytes between segments too.
        take_until_marker(&mut rest)?;
        let [_, marker] = rest.get_u16().to_be_bytes();
        match marker {
            EOI if has_scan => break,
            SOI | EOI => return Err(Error::Malformed),
            _ => {}
        }

        let contents = take_contents(&mut rest).ok_or(Error::Malformed)?;
        match marker {
            SOF0..=SOF3 | SOF9..=SOF11 => {
                has_frame = true;
                write_segment(output, marker, &[contents]);
            }
            // Tables and parameters that decoding needs.
            DAC | DHT | DNL | DQT | DRI => write_segment(output, marker, &[contents]),
            SOS if !has_frame => return Err(Error::Malformed),
            SOS => {
                has_scan = true;
                write_segment(output, marker, &[contents]);
                match take_until_marker(&mut rest) {
                    Ok(scan) => output.put_slice(scan),
                    // A Samsung panorama has no end marker. Its last scan ends where the trailer begins.
                    Err(_) if before_trailer.is_some() => {
                        output.put_slice(rest);
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
            // Decoders look for colour and orientation only before the first scan.
            APP0..=APP15 if has_scan => {}
            APP0 if contents.starts_with(b"JFIF\0") && contents.len() >= FIXED_FIELD_BYTES + 2 => {
                // The zeros are the width and height of the thumbnail.
                write_segment(output, marker, &[&contents[..FIXED_FIELD_BYTES], &[0, 0]]);
            }
            APP1 if contents.starts_with(exif::PREFIX) && !has_exif => {
                has_exif = true;
                if let Some(block) = exif::orientation_only(contents) {
                    write_segment(output, marker, &[exif::PREFIX, &block]);
                }
            }
            APP2 if contents.starts_with(b"ICC_PROFILE\0") => write_segment(output, marker, &[contents]),
            APP14 if contents.starts_with(b"Adobe") && contents.len() >= FIXED_FIELD_BYTES => {
                write_segment(output, marker, &[&contents[..FIXED_FIELD_BYTES]]);
            }
            APP0..=APP15 | COM => {}
            _ => return Err(Error::Unsupported),
        }
    }
    output.put_slice(&[0xff, EOI]);
    Ok(())
}

/// Takes the bytes before the next marker. An escaped `0xff`, padding and restart markers are part of a scan, and do not count.
fn take_until_marker<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Error> {
    memchr::memchr_iter(0xff, rest)
        .find(|position| !matches!(rest.get(position + 1), None | Some(0 | 0xff | RST0..=RST7)))
        .and_then(|position| rest.split_off(..position))
        .ok_or(Error::Malformed)
}

/// Takes a segment's length and contents, and returns the contents. Returns `None` if the length is invalid.
fn take_contents<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    // The length includes its own two bytes.
    let length = rest.try_get_u16().ok()?.checked_sub(2)?;
    rest.split_off(..usize::from(length))
}

fn write_segment(output: &mut Vec<u8>, marker: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    output.put_slice(&[0xff, marker]);
    output.put_u16(u16::try_from(length + 2).expect("a segment never grows"));
    for part in parts {
        output.put_slice(part);
    }
}
