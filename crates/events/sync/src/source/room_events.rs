//! Finds out whether another relay that hosts no rooms has a copy of a room's events. If it has, a downloaded reply
//! whose parent is missing may belong to that room, and counts as private (RELAY-222).
//!
//! A room's event has an `h` tag. No filter selects that tag regardless of its value, so the relay's newest events
//! are read until one has it. The search runs for each downloaded batch that needs the check. A full search, once
//! an hour, reads many events of the usual kinds of rooms and of any kind. A quick search reads a few of the
//! usual kinds.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use esker_nostr::{Event, EventFields as _, Filter};
use tokio::time::Instant;

use crate::{
    ancestry::names_room,
    refusal::RefusalCause,
    side_reader::{ReadError, SideReader},
};

/// The kinds of messages and of moderation that most rooms have (NIP-29).
const ROOM_KINDS: [u16; 9] = [9, 10, 11, 12, 9000, 9001, 9002, 9005, 9007];
/// The number of events that a full search reads for each filter, and the time between full searches.
const FULL_DEPTH: usize = 10_000;
const FULL_INTERVAL: Duration = Duration::from_hours(1);
/// The number of events that a quick search reads.
const QUICK_DEPTH: usize = 100;
/// The most events of one request, and the most requests for one filter.
const PAGE_SIZE: usize = 500;
const MAX_REQUESTS: usize = 100;

/// Remembers that the relay has sent an event of a room, on any connection. Clones share that knowledge.
#[derive(Clone, Default)]
pub(crate) struct RoomSighting(Arc<AtomicBool>);

impl RoomSighting {
    /// Records a sighting if the event names a room.
    pub(crate) fn note(&self, event: &Event) {
        if !self.has_happened() && names_room(event) {
            self.0.store(true, Relaxed);
        }
    }

    fn has_happened(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Searches the relay for an event of a room.
pub(super) struct RoomEventSearch {
    sighting: RoomSighting,
    next_full_search: Instant,
}

impl RoomEventSearch {
    pub(super) fn new(sighting: RoomSighting) -> Self {
        Self {
            sighting,
            next_full_search: Instant::now(),
        }
    }

    /// Returns `true` if the relay has an event of a room, or refuses to list the kinds that rooms use.
    pub(super) async fn finds_any(&mut self, reader: &mut SideReader) -> Result<bool, ReadError> {
        let is_full = self.next_full_search <= Instant::now();
        let depth = if is_full { FULL_DEPTH } else { QUICK_DEPTH };

        match self
            .read(reader, Filter::default().kinds(ROOM_KINDS), depth)
            .await
        {
            Err(ReadError::Refused(_)) => return Ok(true),
            result => result?,
        }

        if is_full {
            // A room can use any kind, but some relays refuse a filter without conditions.
            match self.read(reader, Filter::default(), depth).await {
                Ok(()) | Err(ReadError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
            self.next_full_search = Instant::now() + FULL_INTERVAL;
        }
        Ok(self.sighting.has_happened())
    }

    /// Reads the newest `depth` events that match, and stops at the first page with an event of a room.
    /// The result is recorded in `self.sighting`.
    async fn read(&self, reader: &mut SideReader, mut filter: Filter, depth: usize) -> Result<(), ReadError> {
        let mut seen = HashSet::new();
        let mut page_size = PAGE_SIZE.min(depth);

        for _ in 0..MAX_REQUESTS {
            if self.sighting.has_happened() || seen.len() >= depth {
                break;
            }

            let seen_before = seen.len();
            let mut oldest: Option<i64> = None;
            let mut visit = |event: &Event| {
                self.sighting.note(event);
                seen.insert(event.id());
                oldest = Some(event.created_at().min(oldest.unwrap_or(i64::MAX)));
            };
            filter = filter.limit(page_size as u64);
            match reader.read(&filter, &mut visit).await {
                Err(ReadError::Refused(refusal)) if refusal.cause == RefusalCause::Size && page_size > 1 => {
                    page_size /= 2;
                    continue;
                }
                result => result?,
            }

            // The relay may cap its answers, so the oldest second is read again until it has nothing new.
            filter.until = match oldest {
                Some(oldest) if seen.len() > seen_before => Some(oldest),
                Some(oldest) if oldest > 0 => Some(oldest - 1),
                _ => break,
            };
        }
        Ok(())
    }
}
