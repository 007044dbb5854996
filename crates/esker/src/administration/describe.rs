//! Describes changes of the settings, as text and as JSON.

use std::fmt::Write as _;

use esker_nostr::nip19;
use esker_relay::internal::{Change, Effect, Listed, Operator, Subject, author, event, events_and_files};
use esker_support::format::counted;
use serde_json::json;

use crate::{output::printable, table};

/// Formats the entry of a change as people write it, such as `npub1…` for an author.
pub(crate) fn shown(subject: Subject, entry: &str) -> String {
    // The entry of a right is `HOLDER RIGHT`, and that of `Quarantine` is the number of the change
    // that hid the events.
    match (subject, author(entry), event(entry), entry.split_once(' ')) {
        (Subject::Author, Ok(key), ..) => nip19::npub(key),
        (Subject::Event, _, Ok(id), _) => nip19::note(id),
        (Subject::Right, .., Some((holder, right))) => {
            format!("{} to {}", printable(right), shown(Subject::Author, holder))
        }
        (Subject::Kind | Subject::Role | Subject::Word, ..) => {
            format!("{} {}", subject.name(), printable(entry))
        }
        (Subject::Relay, ..) => format!("the relay's {entry}"),
        (Subject::Quarantine, ..) => format!("the events of change {entry}"),
        _ => printable(entry),
    }
}

/// A count with its noun, such as `2 events`.
pub(crate) fn events(count: u64) -> String {
    counted(count, "event")
}

/// Like [`shown`], but names an uploaded file as such. A file is banned like an event, by its hash.
pub(crate) fn entry_of(change: &Change, files: u64) -> String {
    match change.subject {
        Subject::Event if files > 0 => format!("the file {}", change.entry),
        subject => shown(subject, &change.entry),
    }
}

/// Adds the number of files to an object, if there are any.
pub(crate) fn with_files(mut object: serde_json::Value, files: u64) -> serde_json::Value {
    if files > 0 {
        object["files"] = files.into();
    }
    object
}

/// The word for what a change does to events.
fn effect(listed: &Listed) -> Option<&'static str> {
    listed.effect.map(|effect| match effect {
        Effect::Hide(_) => "hidden",
        Effect::Restore(_) => "restored",
        Effect::Purge(_) => "deleted",
    })
}

/// Describes a change in one sentence.
pub(crate) fn sentence(listed: &Listed, files: u64) -> String {
    let mut sentence = format!("{} {}", listed.verb, entry_of(&listed.change, files));
    if listed.change.subject == Subject::Right && listed.change.value.is_none() {
        // A right without a value is revoked, so `shown`'s "RIGHT to HOLDER" becomes "RIGHT from HOLDER".
        sentence = sentence.replacen(" to ", " from ", 1);
    }
    if let Some(until) = listed.until {
        let _ = write!(sentence, " until {}", table::time(until));
    }
    if let Some(value) = &listed.change.value
        && !value.text().is_empty()
    {
        let _ = write!(sentence, " ({})", printable(value.text()));
    }

    // `events` is `None` until the change is carried out. A deferred change waits for free space in the store.
    let _ = match (effect(listed), listed.events) {
        (Some("restored"), _) if listed.is_deferred => {
            write!(sentence, "; the store is full, so its events come back later")
        }
        (Some(effect), Some(count)) if listed.is_deferred => write!(
            sentence,
            "; {} {effect}; the store is full, and `esker purge {}` frees their space",
            events_and_files(count, files),
            listed.number
        ),
        (Some(effect), Some(count)) => write!(sentence, "; {} {effect}", events_and_files(count, files)),
        (Some(effect), None) => write!(sentence, "; events are still being {effect}"),
        (None, _) => Ok(()),
    };
    sentence
}

pub(crate) fn to_json(listed: &Listed) -> serde_json::Value {
    json!({
        "change": listed.number,
        "action": listed.action,
        "at": listed.at,
        "by": match listed.by {
            Operator::Key(key) => Some(key.to_string()),
            Operator::Local => None,
        },
        "subject": listed.change.subject,
        "entry": listed.change.entry,
        "value": listed.change.value,
        "until": listed.until,
        "effect": effect(listed),
        "events": listed.events,
        "undoable": listed.is_undoable,
        "deferred": listed.is_deferred,
    })
}
