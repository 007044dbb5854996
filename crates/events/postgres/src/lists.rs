//! The table `event_lists`, in which a replaceable event has one row for all of its tags. A contact list has
//! hundreds, and a row for each would take half of the time of all writes. The server deletes the row with
//! its event.
//!
//! Such a row is called a *list*. Its array `entries` has a lookup key for each tag.

use esker_events_api::keys::{Key, Secret};
use esker_nostr::{Event, EventFields as _, kind};

use crate::parameters::{Parameters, rows_of};

/// The key of each tag of a replaceable event, combined with the kind. Other events have no entries.
pub(crate) fn entries(event: &Event, secret: Secret) -> Vec<i64> {
    if !kind::is_replaceable(event.kind()) {
        return Vec::new();
    }
    let tags = secret.tags(event).into_iter();
    tags.map(|tag| tag ^ i64::from(event.kind())).collect()
}

/// A checksum of a list, by which the store's check compares it. It adds up the low 32 bits of each entry as signed
/// numbers, because rows from older releases have only those bits.
pub(crate) fn sum(entries: &[i64]) -> i64 {
    entries.iter().map(|entry| entry << 32 >> 32).sum()
}

/// A statement that inserts the rows of these events; `None` if they have none.
pub(crate) fn insert<'e>(
    events: impl IntoIterator<Item = (i64, &'e Event)>,
    secret: Secret,
    parameters: &mut Parameters<'_>,
) -> Option<String> {
    // Postgres has no ragged arrays, so all entries are sent as one array, with a range for each event.
    let mut all = Vec::new();
    let mut rows = Vec::new();
    let mut pubkeys = Vec::new();
    let length = |all: &Vec<i64>| i64::try_from(all.len()).unwrap_or(i64::MAX);
    for (seq, event) in events {
        // SQL arrays count from 1, and a range includes both ends. An event without entries gets no row.
        let first = length(&all) + 1;
        all.extend(entries(event, secret));
        if first <= length(&all) {
            let Key { time, id_order, .. } = Key::of(event, seq);
            rows.push([seq, time, id_order, event.kind().into(), first, length(&all)]);
            pubkeys.push(Some(event.pubkey().0.to_vec()));
        }
    }
    if rows.is_empty() {
        return None;
    }

    let mut columns: Vec<String> = (0..6)
        .map(|column| parameters.bigints(rows.iter().map(|row| row[column]).collect()))
        .collect();
    columns.push(parameters.optional_byteas(pubkeys));
    Some(format!(
        "INSERT INTO {{schema}}.event_lists (seq, time, id_order, kind, pubkey, entries) \
         SELECT seq, time, id_order, kind, pubkey, ({})[first:last] FROM {} e (seq, time, id_order, kind, first, last, pubkey)",
        parameters.bigints(all),
        rows_of(&columns),
    ))
}
