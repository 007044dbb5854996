//! Reads a program's lines, and splits each into its tag and its message.

use std::io;

use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

use super::Parsed;

/// The longest line from a program, without its line feed.
const MAX_LINE_BYTES: usize = 16 << 20;

/// Reads a line. Of an oversized line, it keeps just enough to exceed the limit. Returns `false` at the end of the
/// input, and ignores an incomplete last line.
pub(super) async fn read_line(
    input: &mut (impl AsyncBufRead + Unpin),
    line: &mut Vec<u8>,
) -> io::Result<bool> {
    loop {
        let kept = line.len();
        if input
            .take(MAX_LINE_BYTES as u64 + 1)
            .read_until(b'\n', line)
            .await?
            == 0
        {
            return Ok(false);
        }

        let is_complete = line.pop_if(|last| *last == b'\n').is_some();
        // The line was already too long, so discard this further piece of it.
        if kept > MAX_LINE_BYTES {
            line.truncate(kept);
        }
        if is_complete {
            return Ok(true);
        }
    }
}

/// A line with a valid tag, such as `r7`.
pub(super) struct TaggedLine<'a> {
    pub(super) letter: char,
    pub(super) number: u64,
    message: &'a [u8],
    /// The size of the whole line, to which the limit applies.
    bytes: usize,
}

impl<'a> TaggedLine<'a> {
    pub(super) fn split(line: &'a [u8]) -> Option<Self> {
        // A tag is a letter and at most 20 digits, so the search can end early.
        let space = line.iter().take(32).position(|byte| *byte == b' ')?;
        let (letter, number) = line[..space].split_first()?;
        Some(Self {
            letter: char::from(*letter),
            number: str::from_utf8(number).ok()?.parse().ok()?,
            message: &line[space + 1..],
            bytes: line.len(),
        })
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Parsed<T> {
        if self.bytes > MAX_LINE_BYTES {
            return Err(format!("the message is larger than {} MiB", MAX_LINE_BYTES >> 20));
        }

        serde_json::from_slice(self.message).map_err(|error| {
            let reason: String = error.to_string().chars().take(500).collect();
            format!("the message is malformed: {reason}")
        })
    }
}
