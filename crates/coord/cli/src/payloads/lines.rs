//! Splits the input of `--lines` into payloads, without line endings and byte order marks (CI-14).
//!
//! Esker's decoder for files of Nostr events is not reused. It waits for four bytes, which delays a short first line.
//! It also guesses encodings and replaces invalid text, which would corrupt payloads.

use std::io::{self, BufRead as _, BufReader, Read};

use esker_coord::Payload;

use super::MAX_BYTES;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The size of the longest payload with a byte order mark and `\r\n`.
const MAX_LINE_BYTES: u64 = MAX_BYTES + 5;

/// The reason why a line is not a payload.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a payload is longer than {MAX_BYTES} bytes")]
    TooLong,
    #[error("the input begins as UTF-16, but this line is not valid UTF-16; save the file as UTF-8")]
    InvalidUtf16,
    #[error("the input is UTF-32; convert it with `iconv -f UTF-32 -t UTF-8`")]
    Utf32,
}

#[derive(Clone, Copy)]
enum Encoding {
    /// UTF-8 or any other bytes, which are not decoded.
    Bytes,
    /// UTF-16, which Windows PowerShell writes. The function reads a code unit in the input's byte order.
    Utf16(fn([u8; 2]) -> u16),
}

impl Encoding {
    fn detect(first_line: &[u8]) -> Result<Self, LineError> {
        match first_line {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(LineError::Utf32),
            [0xff, 0xfe, ..] => Ok(Self::Utf16(u16::from_le_bytes)),
            [0xfe, 0xff, ..] => Ok(Self::Utf16(u16::from_be_bytes)),
            _ => Ok(Self::Bytes),
        }
    }
}

/// Reads one payload from each line. It never waits for input beyond the end of that line.
pub(super) struct LineReader<R> {
    input: BufReader<R>,
    encoding: Encoding,
    line_number: u64,
}

impl<R: Read> LineReader<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input: BufReader::new(input),
            encoding: Encoding::Bytes,
            line_number: 0,
        }
    }

    /// The number of the line that was read last, starting at 1.
    pub(super) fn line_number(&self) -> u64 {
        self.line_number
    }

    /// Returns `true` if the next line can be read without waiting.
    pub(super) fn has_buffered_line(&self) -> bool {
        let buffer = self.input.buffer();
        match self.encoding {
            Encoding::Bytes => buffer.contains(&b'\n'),
            Encoding::Utf16(code_unit) => {
                let (pairs, _) = buffer.as_chunks();
                pairs.iter().any(|pair| code_unit(*pair) == u16::from(b'\n'))
            }
        }
    }

    /// Returns the next line's payload, or `None` at the end of the input.
    pub(super) fn next_payload(&mut self) -> io::Result<Option<Payload>> {
        self.line_number += 1;
        self.read_line()
            .map_err(|error| io::Error::other(format!("line {}: {error}", self.line_number)))
    }

    fn read_line(&mut self) -> Result<Option<Payload>, LineError> {
        let mut input = (&mut self.input).take(MAX_LINE_BYTES);
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;

        if self.line_number == 1 {
            self.encoding = Encoding::detect(&line)?;
        }
        if let Encoding::Utf16(code_unit) = self.encoding {
            complete_utf16_line(&mut input, &mut line, code_unit)?;
            if input.limit() == 0 {
                return Err(LineError::TooLong);
            }
            line = decode_utf16(&line, code_unit)?.into_bytes();
        }

        // Files that were joined with `cat` have marks on later lines too.
        if line.starts_with(BYTE_ORDER_MARK) {
            line.drain(..BYTE_ORDER_MARK.len());
        }
        if line.is_empty() {
            return Ok(None);
        }

        line.pop_if(|last| *last == b'\n');
        line.pop_if(|last| *last == b'\r');
        if line.len() as u64 > MAX_BYTES {
            return Err(LineError::TooLong);
        }
        Ok(Some(Payload::new(line)))
    }
}

/// Reads on until `line` ends with a line feed. In UTF-16, the byte `\n` can also be half of another character.
fn complete_utf16_line(
    input: &mut impl io::BufRead,
    line: &mut Vec<u8>,
    code_unit: fn([u8; 2]) -> u16,
) -> io::Result<()> {
    loop {
        // `read_until` may have stopped in the middle of a two-byte code unit.
        if line.len() % 2 == 1 {
            input.by_ref().take(1).read_to_end(line)?;
        }

        let is_complete = line
            .last_chunk()
            .is_none_or(|pair| code_unit(*pair) == u16::from(b'\n'));
        if is_complete || input.read_until(b'\n', line)? == 0 {
            return Ok(());
        }
    }
}

fn decode_utf16(bytes: &[u8], code_unit: fn([u8; 2]) -> u16) -> Result<String, LineError> {
    let (pairs, []) = bytes.as_chunks() else {
        return Err(LineError::InvalidUtf16);
    };
    char::decode_utf16(pairs.iter().copied().map(code_unit))
        .collect::<Result<_, _>>()
        .map_err(|_| LineError::InvalidUtf16)
}
