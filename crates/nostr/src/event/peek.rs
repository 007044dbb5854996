//! Finds the id of an event that was refused, without parsing it.

use crate::{EventId, hex};

/// Extracts the id that the input claims to have, even if it is not a valid event, so that a refusal can name it
/// (RELAY-02).
///
/// This is the first `id` in the outermost object that has 64 lowercase hex digits. The rest may be invalid or
/// incomplete JSON.
pub fn peek_id(json: &[u8]) -> Option<EventId> {
    let mut depth = 0_usize;
    let mut at = 0;

    while let Some(byte) = json.get(at) {
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            b'"' => {
                let end = string_end(json, at + 1)?;

                // Only a key of the outermost object counts.
                if depth == 1 && &json[at..end] == b"\"id\"" {
                    let value = json[end..]
                        .trim_ascii_start()
                        .strip_prefix(b":")
                        .map(<[u8]>::trim_ascii_start);
                    let digits = value.and_then(|value| value.strip_prefix(b"\"")?.split_at_checked(64));
                    if let Some((digits, [b'"', ..])) = digits
                        && let Some(id) = hex::decode(digits)
                    {
                        return Some(EventId(id));
                    }
                }

                at = end - 1;
            }
            _ => {}
        }
        at += 1;
    }
    None
}

/// Returns the offset after the closing quote of the string whose contents begin at `at`.
fn string_end(json: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += memchr::memchr2(b'"', b'\\', json.get(at..)?)?;
        if json[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}
