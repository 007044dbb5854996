//! Reads text in UTF-8, or in the UTF-16 with a byte order mark that Windows PowerShell writes.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// The largest file that [`read_file`] reads.
const FILE_MAX: u64 = 64 << 20;

/// The reason why the output of [`decoded`] is not the text that its author wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EncodingError {
    /// An encoding such as Windows-1252.
    #[error("the text is not UTF-8; save the file as UTF-8")]
    NotUtf8,
    /// Valid UTF-8 perhaps, but not text.
    #[error(
        "the text has zero bytes, like UTF-32 or UTF-16 without a byte order mark; save the file as UTF-8"
    )]
    ZeroBytes,
    /// A lone surrogate, or half a code unit at the end.
    #[error("the input begins as UTF-16, but is damaged; save the file as UTF-8")]
    InvalidUtf16,
}

/// Drops a byte order mark, and converts the input to UTF-8 if the mark is that of UTF-16. Any other input stays as it
/// is. The first read waits for three bytes.
pub fn decoded<R: Read>(input: R) -> impl Read + use<R> {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(input)
}

/// Returns a decoded line as text.
pub fn as_text(line: &[u8]) -> Result<&str, EncodingError> {
    if line.contains(&0) {
        return Err(EncodingError::ZeroBytes);
    }
    str::from_utf8(line).map_err(|_| EncodingError::NotUtf8)
}

/// Returns `true` if [`decoded`] converts an input that starts with these bytes.
pub fn is_converted(input_start: &[u8]) -> bool {
    matches!(input_start, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// Fails if a decoded line may differ from what the input means. The decoder reports no errors: it replaces invalid
/// UTF-16 with U+FFFD, and does not know the marks of UTF-32.
pub fn check_conversion(input_start: &[u8], line: &[u8]) -> Result<(), EncodingError> {
    if matches!(input_start, [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..]) {
        Err(EncodingError::ZeroBytes)
    } else if is_converted(input_start) && String::from_utf8_lossy(line).contains(char::REPLACEMENT_CHARACTER)
    {
        Err(EncodingError::InvalidUtf16)
    } else {
        Ok(())
    }
}

/// Reads a file of settings. An error names the line, and does not quote it.
pub fn read_file(path: &Path) -> io::Result<String> {
    let mut input = Vec::new();
    File::open(path)?.take(FILE_MAX + 1).read_to_end(&mut input)?;
    if input.len() as u64 > FILE_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {} MiB",
            FILE_MAX >> 20
        )));
    }

    let mut bytes = Vec::new();
    decoded(input.as_slice()).read_to_end(&mut bytes)?;
    let lines = bytes.split_inclusive(|byte| *byte == b'\n').zip(1..);
    lines
        .map(|(line, number)| {
            check_conversion(&input, line)
                .and_then(|()| as_text(line))
                .map_err(|error| io::Error::other(format!("line {number}: {error}")))
        })
        .collect()
}
