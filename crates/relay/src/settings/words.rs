//! The text of an event in which banned words are looked for (RELAY-266).

use esker_nostr::{Event, EventFields as _, kind};
use serde_json::Value;

use crate::kinds::REPORT;

/// The tags whose values clients show as text.
const SHOWN_TAGS: [&str; 6] = ["title", "summary", "subject", "name", "description", "alt"];

/// Returns the text that an event shows to its readers, in lower case. It is empty for a report, which must be able
/// to quote a banned word.
pub(crate) fn shown_text(event: &Event) -> String {
    let content = event.content();
    let mut text = String::new();
    match event.kind() {
        REPORT => return text,
        // A profile is JSON, whose escapes would hide the boundaries of words.
        kind::METADATA if let Ok(profile) = serde_json::from_str(&content) => {
            push_strings(&profile, &mut text);
        }
        _ => text.push_str(&content),
    }

    let tags = event.tags().filter(|tag| SHOWN_TAGS.contains(&tag.name()));
    for value in tags.filter_map(|tag| tag.value()) {
        text.extend(["\n", value]);
    }
    text.to_lowercase()
}

fn push_strings(value: &Value, text: &mut String) {
    match value {
        Value::String(string) => text.extend([string, "\n"]),
        Value::Array(items) => items.iter().for_each(|item| push_strings(item, text)),
        Value::Object(fields) => fields.values().for_each(|field| push_strings(field, text)),
        _ => {}
    }
}
