//! Payloads of jobs and events: read from arguments and standard input, printed as text and JSON.

mod lines;

use std::{
    io::{self, Read as _},
    thread,
};

use esker_coord::Payload;
use esker_support::encoding::as_text;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use self::lines::LineReader;
use crate::output::printable;

/// The largest number of payloads in one transaction.
pub(crate) const MAX_BATCH: usize = 1_000;

/// The longest accepted payload, in bytes.
const MAX_BYTES: u64 = 64 << 20;

/// The arguments that give a command its payloads.
#[derive(Debug, clap::Args)]
pub(crate) struct Payloads {
    #[command(flatten)]
    source: PayloadSource,
    /// With --lines, skip lines that are empty or have only white space
    #[arg(long, conflicts_with = "payload")]
    skip_blank: bool,
}

/// The source of payloads on a command line.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct PayloadSource {
    /// The payload; `-` reads it from standard input
    #[arg(value_name = "PAYLOAD")]
    payload: Option<String>,
    /// Read one payload from each line of standard input
    #[arg(long)]
    lines: bool,
}

impl Payloads {
    /// Reads the payloads in batches, as they arrive.
    pub(crate) fn read(&self) -> mpsc::Receiver<io::Result<Vec<Payload>>> {
        let (batches, read) = mpsc::channel(1);
        let payload = self.source.payload.clone();
        let skip_blank = self.skip_blank;

        // Reads of standard input block. The thread ends with the process if the receiver is dropped.
        thread::spawn(move || match payload {
            Some(text) => {
                let _ = batches.blocking_send(argument(text).map(|payload| vec![payload]));
            }
            None => send_lines(&batches, skip_blank),
        });
        read
    }
}

/// The payload that an argument gives; `-` reads it from standard input.
pub(crate) fn argument(text: String) -> io::Result<Payload> {
    if text != "-" {
        return Ok(Payload::new(text));
    }
    let mut bytes = Vec::new();
    io::stdin().lock().take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    within_limit(bytes)
}

/// Sends the lines of standard input in batches. An error follows the batch with the lines before it.
fn send_lines(batches: &mpsc::Sender<io::Result<Vec<Payload>>>, skip_blank: bool) {
    let mut input = match LineReader::new(io::stdin().lock()) {
        Ok(input) => input,
        Err(error) => return drop(batches.blocking_send(Err(error))),
    };
    let mut has_warned_of_blank = false;
    let mut has_warned_of_encoding = false;

    loop {
        let mut batch = Vec::new();
        let end_of_input = loop {
            let payload = match input.next_payload() {
                Ok(Some(payload)) => payload,
                Ok(None) => break Some(Ok(())),
                Err(error) => break Some(Err(error)),
            };

            // Payloads may be any bytes, so the signs of a text file in another format only cause a warning.
            match as_text(payload.as_bytes()) {
                Err(cause) if !has_warned_of_encoding => {
                    has_warned_of_encoding = true;
                    tracing::warn!("line {} is stored as bytes: {cause}", input.line_number());
                }
                Ok(text) if input.line_number() == 1 && text.contains('\r') => tracing::warn!(
                    r"line 1 contains a carriage return, which does not end a line; if it should, convert the input with `tr '\r' '\n'`"
                ),
                _ => {}
            }

            let is_blank = payload.as_bytes().trim_ascii().is_empty();
            if is_blank && !skip_blank && !has_warned_of_blank {
                has_warned_of_blank = true;
                tracing::warn!(
                    "line {} is blank, and each blank line becomes a payload; pass --skip-blank to skip them",
                    input.line_number()
                );
            }
            if !(is_blank && skip_blank) {
                batch.push(payload);
            }

            // Lines that have arrived are stored without waiting for more.
            if batch.len() == MAX_BATCH || !input.has_buffered_line() {
                break None;
            }
        };

        // Send the batch. Stop if the receiver is gone, or if the input has ended or failed.
        if (!batch.is_empty() && batches.blocking_send(Ok(batch)).is_err()) || end_of_input.is_some() {
            if let Some(Err(error)) = end_of_input {
                let _ = batches.blocking_send(Err(error));
            }
            return;
        }
    }
}

fn within_limit(bytes: Vec<u8>) -> io::Result<Payload> {
    if bytes.len() as u64 > MAX_BYTES {
        return Err(io::Error::other(format!(
            "a payload is longer than {MAX_BYTES} bytes"
        )));
    }
    Ok(Payload::new(bytes))
}

/// A payload as JSON: a string, or `{"hex": …}` if it is not UTF-8.
pub(crate) fn json(payload: &Payload) -> Value {
    match str::from_utf8(payload.as_bytes()) {
        Ok(text) => text.into(),
        Err(_) => json!({ "hex": const_hex::encode(payload.as_bytes()) }),
    }
}

/// A payload on one line: with escaped control characters, or in hexadecimal if it is not UTF-8.
pub(crate) fn text(payload: &Payload) -> String {
    match str::from_utf8(payload.as_bytes()) {
        Ok(text) => printable(text),
        Err(_) => format!("0x{}", const_hex::encode(payload.as_bytes())),
    }
}

#[cfg(test)]
mod tests {
    use esker_coord::Payload;

    use super::{json, text};

    #[test]
    fn payloads_are_shown_on_one_line_and_lose_nothing_in_json() {
        let plain = Payload::new("{\"a\":\"é\"}");
        assert_eq!(
            (text(&plain).as_str(), json(&plain)),
            ("{\"a\":\"é\"}", "{\"a\":\"é\"}".into())
        );
        let lines = Payload::new("a\nb\u{1b}[2J");
        assert_eq!(text(&lines), "a\\nb\\u{1b}[2J");
        assert_eq!(json(&lines), "a\nb\u{1b}[2J");
        let bytes = Payload::new(vec![0xff, 0]);
        assert_eq!(
            (text(&bytes).as_str(), json(&bytes)),
            ("0xff00", serde_json::json!({"hex": "ff00"}))
        );
    }
}
