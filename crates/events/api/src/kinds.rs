//! The figures that a store keeps for each kind (STORE-K01).

use std::collections::BTreeMap;

use esker_nostr::{Event, EventFields as _};

/// Changes of each kind's events, of their bytes, and of its events with an audience.
#[derive(Debug, Default)]
pub struct KindChanges(BTreeMap<u16, [i64; 3]>);

impl KindChanges {
    /// Notes an event that is stored, or with the `sign` -1 one that is removed.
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

    /// The findings of a check, if these are what the stored figures lack.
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
