//! The stream of settings as it is stored: each record has an id, a number and a second copy (RELAY-101).
//!
//! A lost record could lift a ban, so each is stored twice. A reader can then detect damage, and usually recover from
//! it.
//!
//! The payload of each [`StreamEvent`] is the record's JSON. Its key holds the second copy, as `CHECKSUM ID NUMBER
//! JSON`:
//!
//! - `ID` is a hash of the JSON, so it is the same in every store, and tells whether the payload is intact.
//! - `NUMBER` is the record's number in the store that it was copied from, or `-`. Then the number is the offset, or one more than
//!   the number before if that is greater.
//! - `CHECKSUM` is a hash of the rest of the key.
//!
//! A record's offset is its position in this store's stream. Its *number* is how operators know it, and stays the same
//! when it is copied to another store.

use esker_coord_runtime::{Error, NewEvent, Stream, StreamEvent};
use esker_nostr::hex;
use sha2::{Digest as _, Sha256};

use crate::settings::{Record, Subject, Target};

/// The records that are read at once.
const PAGE: i64 = 1000;

fn hash(text: &[u8]) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// Builds the stream key for a record's JSON, which *seals* the record.
pub(crate) fn seal(json: &str, number: Option<i64>) -> String {
    let number = number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    let rest = format!("{} {number} {json}", hash(json.as_bytes()));
    format!("{} {rest}", hash(rest.as_bytes()))
}

/// A stream event with a sealed record.
pub(crate) fn sealed(json: &str, number: Option<i64>) -> Result<NewEvent, Error> {
    NewEvent::with_key(&seal(json, number), json)
}

/// Seals new records for the stream. They get their numbers when they are read.
pub(crate) fn new_events(records: &[Record]) -> Result<Vec<NewEvent>, Error> {
    let json = |record| serde_json::to_string(record).expect("a record is JSON");
    records.iter().map(|record| sealed(&json(record), None)).collect()
}

/// The state in which a stored record was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    Intact,
    /// An older release has written it, without a key.
    Unsealed,
    /// One of its two copies is damaged.
    Damaged,
    /// Both copies are damaged, or the record is missing.
    Unreadable,
    /// It has no key, and does not look like a record at all.
    Foreign,
}

/// A stored record.
#[derive(Debug)]
pub(crate) struct JournalEntry {
    pub(crate) offset: i64,
    pub(crate) number: i64,
    pub(crate) created_at: i64,
    pub(crate) condition: Condition,
    /// Empty if it is unreadable or foreign.
    pub(crate) json: String,
}

impl JournalEntry {
    /// Reads a stream event. `previous` is the number of the record before it.
    fn new(event: &StreamEvent, previous: i64) -> Self {
        let payload = String::from_utf8_lossy(event.payload.as_bytes());
        let (condition, number, json) = match &event.key {
            Some(key) => unseal(key, &payload),
            None => (condition_without_key(&payload), None, &*payload),
        };
        let is_readable = !matches!(condition, Condition::Unreadable | Condition::Foreign);
        Self {
            offset: event.offset,
            number: number.unwrap_or(event.offset).max(previous + 1),
            created_at: event.created_at,
            condition,
            json: if is_readable {
                json.to_owned()
            } else {
                String::new()
            },
        }
    }

    /// Creates a placeholder for records that are missing from the stream.
    pub(super) fn missing(offset: i64, number: i64) -> Self {
        Self {
            offset,
            number,
            created_at: 0,
            condition: Condition::Unreadable,
            json: String::new(),
        }
    }

    pub(crate) fn id(&self) -> String {
        hash(self.json.as_bytes())
    }
}

/// Checks a record against its key, and returns its condition, its number and its JSON. If any two of the payload, its id and
/// its copy agree, they are right.
fn unseal<'t>(key: &'t str, payload: &'t str) -> (Condition, Option<i64>, &'t str) {
    // `fields` is the key's `NUMBER` and `JSON`, or `None` if its checksum is wrong.
    let intact = key
        .split_once(' ')
        .filter(|(sum, rest)| hash(rest.as_bytes()) == *sum);
    let fields = intact.and_then(|(_, rest)| rest.split_once(' ')?.1.split_once(' '));
    match fields {
        Some((number, copy)) if copy == payload => (Condition::Intact, number.parse().ok(), copy),
        Some((number, copy)) => (Condition::Damaged, number.parse().ok(), copy),
        // The key is damaged, but the payload still matches the id or the copy in it. A payload of at most two bytes
        // could match the key's end by chance.
        None if key.contains(&hash(payload.as_bytes())) || payload.len() > 2 && key.ends_with(payload) => {
            (Condition::Damaged, None, payload)
        }
        None => (Condition::Unreadable, None, ""),
    }
}

/// Classifies a record that has no key, and so no checksum. It counts as `Unreadable` only if it resembles a change
/// but is not a valid one.
fn condition_without_key(payload: &str) -> Condition {
    match serde_json::from_str(payload) {
        // The change is about an author or an event, but does not name a valid public key or id.
        Ok(Record::Change { change, .. })
            if matches!(change.subject, Subject::Author | Subject::Event)
                && Target::of(&change).is_none() =>
        {
            Condition::Unreadable
        }
        Ok(_) => Condition::Unsealed,
        // The payload does not parse, but has the name of a change's field.
        Err(_) if payload.contains("\"subject\"") || payload.contains("\"entry\"") => Condition::Unreadable,
        Err(_) => Condition::Foreign,
    }
}

/// Returns `true` if records are missing after the offset `read`.
///
/// Offsets are normally consecutive. After a fail-over or a restore, however, the store deliberately skips a large
/// range of offsets, so that none is used twice. A distance of a million or more counts as such a skip, not as damage.
///
/// `up_to` is the last offset that should have been read. A reader that has read nothing (0) sees no gap.
pub(super) fn is_gap(read: i64, up_to: i64) -> bool {
    read > 0 && (1..1_000_000).contains(&(up_to - read))
}

/// A reader's position in the stream.
#[derive(Debug, Clone, Default)]
pub(crate) struct JournalCursor {
    pub(crate) offset: i64,
    pub(super) number: i64,
    /// The id of the last record that was read.
    id: String,
}

impl JournalCursor {
    /// Reads the next records, or an empty list at the end. Returns `None` if the stream no longer has the last record that was read.
    pub(crate) async fn next_page(&mut self, stream: &Stream) -> Result<Option<Vec<JournalEntry>>, Error> {
        // The page begins with the last record that was read, to prove that the stream still has it.
        let mut events = stream.read_since((self.offset - 1).max(0), PAGE).await?;
        if self.offset > 0 {
            let is_known = |event: &StreamEvent| {
                event.offset == self.offset && JournalEntry::new(event, 0).id() == self.id
            };
            if !events.first().is_some_and(is_known) {
                return Ok(None);
            }
            events.remove(0);
        }

        let mut entries = Vec::with_capacity(events.len());
        let mut before = self.offset;
        for event in &events {
            // One placeholder stands for all records that are missing before this event.
            if is_gap(std::mem::replace(&mut before, event.offset), event.offset - 1) {
                self.number += 1;
                entries.push(JournalEntry::missing(event.offset - 1, self.number));
            }
            let entry = JournalEntry::new(event, self.number);
            self.number = entry.number;
            entries.push(entry);
        }

        if let Some(last) = entries.last() {
            self.offset = last.offset;
            self.id = last.id();
        }
        Ok(Some(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flipped(text: &str, bit: usize) -> String {
        let mut bytes = text.as_bytes().to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    #[test]
    fn relay_101_a_record_survives_any_flipped_bit_and_shows_it() {
        let json = r#"{"change":{"subject":"kind","entry":"4","value":{"denied":""},"by":"","at":1}}"#;
        let key = seal(json, Some(7));
        assert_eq!(unseal(&key, json), (Condition::Intact, Some(7), json));
        for bit in 0..8 * json.len() {
            let payload = flipped(json, bit);
            assert_eq!(unseal(&key, &payload), (Condition::Damaged, Some(7), json));
            assert_eq!(unseal(&flipped(&key, 0), &payload).0, Condition::Unreadable);
        }
        for bit in 0..8 * key.len() {
            assert_eq!(
                unseal(&flipped(&key, bit), json),
                (Condition::Damaged, None, json)
            );
        }
    }
}
