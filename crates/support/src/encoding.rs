//! Text in the encodings that editors and shells write, as UTF-8.

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Cursor, Read},
    path::Path,
};

use encoding_rs::{UTF_16BE, UTF_16LE, WINDOWS_1252};
use encoding_rs_io::DecodeReaderBytesBuilder;

/// The largest file that [`read_file`] reads.
const FILE_MAX: u64 = 64 << 20;

/// Converts UTF-16 to UTF-8, and drops a byte order mark. Other bytes stay as they are.
pub fn decoded<R: Read>(mut input: R) -> io::Result<impl Read + use<R>> {
    let mut head = Vec::new();
    (&mut input).take(4).read_to_end(&mut head)?;
    // Without a byte order mark, UTF-16 shows in the zeros beside its first two ASCII characters.
    let unmarked = match head[..] {
        [1..=0x7f, 0, 1..=0x7f, 0] => Some(UTF_16LE),
        [0, 1..=0x7f, 0, 1..=0x7f] => Some(UTF_16BE),
        _ => None,
    };

    let input = Cursor::new(head).chain(input);
    Ok(DecodeReaderBytesBuilder::new()
        .encoding(unmarked)
        .utf8_passthru(true)
        .strip_bom(true)
        .build(input))
}

/// Reads bytes that are not UTF-8 as Windows-1252, which Windows calls ANSI in Western Europe and America.
pub fn from_windows_1252(bytes: &[u8]) -> Cow<'_, str> {
    WINDOWS_1252.decode_without_bom_handling(bytes).0
}

/// Reads a file of settings. One that is neither UTF-8 nor UTF-16 is read as Windows-1252, with a warning.
pub fn read_file(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    decoded(File::open(path)?)?
        .take(FILE_MAX + 1)
        .read_to_end(&mut bytes)?;

    if bytes.len() as u64 > FILE_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {} MiB",
            FILE_MAX >> 20
        )));
    }

    Ok(String::from_utf8(bytes).unwrap_or_else(|error| {
        let bytes = error.as_bytes();
        let valid = error.utf8_error().valid_up_to();
        let line = bytes[..valid].split(|byte| *byte == b'\n').count();
        eprintln!(
            "warning: {}:{line}: the file is not UTF-8, so it is read as Windows-1252; save it as UTF-8",
            path.display()
        );
        from_windows_1252(bytes).into_owned()
    }))
}
