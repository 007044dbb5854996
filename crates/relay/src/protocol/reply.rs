//! The frames of the relay's answers.

use esker_live::Frame;
use esker_nostr::RelayMessage;

/// Encodes a message. A `rate-limited:` `OK` or `CLOSED` whose text ends like `retry in 1500 ms` gets those
/// milliseconds as one more string, as nips#2498 proposes (RELAY-26).
pub(super) fn frame(message: &RelayMessage<'_>) -> Frame {
    let mut json = message.to_json();
    if let RelayMessage::Ok { message: text, .. } | RelayMessage::Closed(_, text) = message
        && let Some(milliseconds) = retry_after_ms(text)
    {
        json.insert_str(json.len() - 1, &format!(",\"{milliseconds}\""));
    }
    Frame::Text(json)
}

fn retry_after_ms(text: &str) -> Option<u64> {
    let text = text.strip_prefix("rate-limited:")?.strip_suffix(" ms")?;
    text.rsplit_once("retry in ")?.1.parse().ok()
}
