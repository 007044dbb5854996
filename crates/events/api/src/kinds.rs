//! The statistics that a store keeps for each kind (STORE-K01).
//!
//! A write collects its changes to them in a [`KindChanges`]. The store's check uses the same type for the differences
//! that it finds.

use std::collections::BTreeMap;

use esker_nostr::{Event, EventFields as _};

/// Changes to the three counters of each kind: its events, their bytes, and its events that belong to a room.
#[derive(Debug, Default)]
pub struct KindChanges(BTreeMap<u16, [i64; 3]>);

impl KindChanges {
    /// Counts an event. `sign` is 1 if it is stored, and -1 if it is removed.
    pub fn add(&mut self, event: &Event, sign: i64) {
        let bytes = i64::try_from(event.stored().len()).unwrap_or(i64::MAX);
        let figures = [1, bytes, event.room().is_some().into()];
        self.change(event.kind(), figures.map(|figure| sign * figure));
    }

    /// Adds to the figures of a kind.
    pub fn change(&mut self, kind: u16, by: [i64; 3]) {
        for (figure, change) in self.0.entry(kind).or_default().iter_mut().zip(by) {
            *figure = figure.saturating_add(change);
        }
    }

    /// The kinds that change, in order.
    pub fn iter(&self) -> impl Iterator<Item = (u16, [i64; 3])> {
        let changes = self.0.iter().filter(|(_, figures)| **figures != [0; 3]);
        changes.map(|(kind, figures)| (*kind, *figures))
    }

    /// Describes each change as the finding of a check. The changes must be the actual counters less the stored ones.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        self.iter().map(|(kind, figures)| match figures {
            [0, 0, of_rooms] => {
                format!("the statistics for kind {kind} are off by {of_rooms} events of rooms")
            }
            [events, bytes, _] => {
                format!("the statistics for kind {kind} are off by {events} events and {bytes} bytes")
            }
        })
    }
}
