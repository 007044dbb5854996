//! Reads a relay's messages by their first bytes, which is faster than parsing their JSON.

/// The type of a relay's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply<'a> {
    /// `["EVENT",…`
    Event,
    /// `["EOSE",…`
    Eose,
    /// `["OK",<id>,<accepted>,…`
    Ok {
        /// The event's id, hex.
        id: &'a [u8],
        /// The relay accepted the event.
        accepted: bool,
    },
    /// Anything else: NOTICE, CLOSED.
    Other,
}

impl<'a> Reply<'a> {
    /// Classifies a message by its first bytes, without parsing its JSON.
    pub(crate) fn of(message: &'a [u8]) -> Self {
        let text = message.trim_ascii_start();
        if text.starts_with(b"[\"EVENT\"") {
            Self::Event
        } else if text.starts_with(b"[\"OK\"") {
            // Skip the five bytes of `["OK"`. The next quote opens the id, which has 64 hex digits.
            let Some(id) = after(&text[5..], b"\"").and_then(|rest| rest.get(..64)) else {
                return Self::Other;
            };
            // The boolean is within the ten bytes after the id's closing quote, which leaves room for white space.
            let accepted = after(&text[5..], b"\"").and_then(|rest| rest.get(65..75.min(rest.len())));
            Self::Ok {
                id,
                accepted: accepted.is_some_and(|rest| rest.windows(4).any(|word| word == b"true")),
            }
        } else if text.starts_with(b"[\"EOSE\"") {
            Self::Eose
        } else {
            Self::Other
        }
    }
}

/// The text after the first occurrence of `mark`.
pub(crate) fn after<'a>(text: &'a [u8], mark: &[u8]) -> Option<&'a [u8]> {
    text.windows(mark.len())
        .position(|window| window == mark)
        .map(|at| &text[at + mark.len()..])
}

/// The first 16 digits of the id in an event's JSON, which tell the events of a measurement apart. The search cannot
/// match inside a string, where the quotes would be escaped.
pub(crate) fn event_key(json: &[u8]) -> Option<u64> {
    key(after(json, b"\"id\":")?.trim_ascii_start().get(1..)?)
}

/// The first 16 digits of an id.
pub(crate) fn key(id: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(id.get(..16)?).ok()?, 16).ok()
}
