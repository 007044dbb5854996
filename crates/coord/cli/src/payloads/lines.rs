//! Splits the input of `--lines` into payloads, without line endings and byte order marks (CI-14).

use std::io::{self, BufRead as _, BufReader, Cursor, Read};

use esker_coord::Payload;
use esker_support::encoding::{EncodingError, check_conversion, decoded, is_converted};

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
    #[error(transparent)]
    Encoding(#[from] EncodingError),
}

/// Reads one payload from each line. It never waits for input beyond the end of that line.
pub(super) struct LineReader {
    input: BufReader<Box<dyn Read>>,
    /// The first bytes of the input, before decoding.
    start: Vec<u8>,
    line_number: u64,
}

impl LineReader {
    pub(super) fn new(input: impl Read + 'static) -> io::Result<Self> {
        let mut input = BufReader::new(input);
        let mut start = Vec::new();
        (&mut input).take(4).read_until(b'\n', &mut start)?;
        let input = Cursor::new([&start, input.buffer()].concat()).chain(input.into_inner());

        // The decoder waits for three bytes, which would hold back a short first line.
        let input: Box<dyn Read> = if is_converted(&start) {
            Box::new(decoded(input))
        } else {
            Box::new(input)
        };
        Ok(Self {
            input: BufReader::new(input),
            start,
            line_number: 0,
        })
    }

    /// The number of the line that was read last, starting at 1.
    pub(super) fn line_number(&self) -> u64 {
        self.line_number
    }

    /// Returns `true` if the next line can be read without waiting.
    pub(super) fn has_buffered_line(&self) -> bool {
        self.input.buffer().contains(&b'\n')
    }

    /// Returns the next line's payload, or `None` at the end of the input.
    pub(super) fn next_payload(&mut self) -> io::Result<Option<Payload>> {
        self.line_number += 1;
        self.read_line()
            .map_err(|error| io::Error::other(format!("line {}: {error}", self.line_number)))
    }

    fn read_line(&mut self) -> Result<Option<Payload>, LineError> {
        let mut line = Vec::new();
        (&mut self.input)
            .take(MAX_LINE_BYTES)
            .read_until(b'\n', &mut line)?;
        check_conversion(&self.start, &line)?;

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
