//! Recognises the ordinary downloads: those that cannot belong to a private room, and so need no protection
//! (RELAY-196).
//!
//! A reply belongs to the room of its ancestors. The module `holding` suspects a downloaded reply of being private if
//! the other relay, its source, hides it from anonymous readers. But a relay for members only hides all its events, so
//! this module adds a second check:
//!
//! - If the source hosts rooms, all suspects remain suspects.
//! - Otherwise it can only have private events that it has copied from another relay's room. The module `threads`
//!   follows each suspect's ancestors, and clears the suspect if they lead to no room.
//! - If the source is known to have such copies (the module `room_events`), a suspect with a missing ancestor is not
//!   cleared, because that ancestor may have been in a room (RELAY-222).
//!
//! After a check has found rooms or has failed, the checks pause for a minute, and no suspect is cleared.

pub(crate) mod document;
pub(crate) mod room_events;
mod threads;

use std::{collections::HashSet, io, sync::Arc, time::Duration};

use esker_events_api::{Clock, Error as StoreError, EventStore};
use esker_nostr::{Event, EventId, Filter};
use tokio::time::Instant;

use self::{
    document::DocumentFetcher,
    room_events::{RoomEventSearch, RoomSighting},
};
use crate::{
    peer::Peer,
    side_reader::{ReadError, SideReader},
};

/// The kind of a room's metadata (NIP-29).
const ROOM_METADATA: u16 = 39_000;
/// The time for which an information document without rooms is cached, and the length of a pause.
const CACHE_TIME: Duration = Duration::from_mins(1);

/// The reason why the relay's events could not be inspected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InspectionError {
    #[error("its information document (NIP-11) is not available: {0}")]
    Document(#[from] io::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("a check failed less than a minute ago")]
    FailedRecently,
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Asks the other relay whether it has rooms, and for the ancestors of its events.
pub(crate) struct SourceInspector {
    /// Downloads the relay's information document (NIP-11).
    fetch_document: DocumentFetcher,
    /// An extra, authenticated connection to the relay.
    reader: SideReader,
    /// Searches a relay that hosts no rooms for copies of the events of rooms.
    room_events: RoomEventSearch,
    /// The time until which the last document, which listed no rooms, is trusted.
    document_valid_until: Instant,
    /// The end of the current pause.
    paused_until: Instant,
    /// True if the last check that succeeded found no rooms.
    was_without_rooms: bool,
    /// True if a failed check was logged. Only the first failure is.
    has_warned: bool,
}

impl SourceInspector {
    /// Prepares an inspector that uses the URL and the keys of the main connection, `peer`. `sighting` is a shared
    /// flag, which is set once the relay has sent a room's event on any connection.
    pub(crate) fn beside(
        peer: &Peer,
        clock: Clock,
        fetch_document: DocumentFetcher,
        sighting: RoomSighting,
    ) -> Self {
        Self {
            fetch_document,
            reader: SideReader::authenticated(peer, clock),
            room_events: RoomEventSearch::new(sighting),
            document_valid_until: Instant::now(),
            paused_until: Instant::now(),
            was_without_rooms: false,
            has_warned: false,
        }
    }

    /// Removes the events that cannot belong to a private room from `suspects`, which are part of `batch`.
    ///
    /// A relay that cannot be checked counts as one with rooms. If an earlier check found none, a failure is
    /// an error instead, so that the events are fetched again later.
    pub(crate) async fn remove_ordinary(
        &mut self,
        store: &dyn EventStore,
        batch: &[Arc<Event>],
        suspects: &mut HashSet<EventId>,
    ) -> Result<(), InspectionError> {
        // If the pause began because rooms were found, `was_without_rooms` is false, so `FailedRecently` is discarded
        // below.
        let error = if Instant::now() < self.paused_until {
            InspectionError::FailedRecently
        } else {
            let Err(error) = self.inspect(store, batch, suspects).await else {
                return Ok(());
            };
            self.pause();
            if !self.has_warned {
                self.has_warned = true;
                tracing::warn!(%error, "cannot check whether the other relay has rooms, so its hidden replies count as private");
            }
            error
        };

        if self.was_without_rooms {
            Err(error)
        } else {
            Ok(())
        }
    }

    /// Runs the check. If the relay hosts rooms, `suspects` stays unchanged.
    async fn inspect(
        &mut self,
        store: &dyn EventStore,
        batch: &[Arc<Event>],
        suspects: &mut HashSet<EventId>,
    ) -> Result<(), InspectionError> {
        self.was_without_rooms = !self.has_rooms().await?;
        if self.was_without_rooms {
            let has_room_events = self.room_events.finds_any(&mut self.reader).await?;
            threads::remove_ordinary(store, &mut self.reader, batch, suspects, has_room_events).await?;
        } else {
            self.pause();
        }
        Ok(())
    }

    /// Returns `true` if the relay's document lists NIP-29, or the relay has the metadata of a room. The document
    /// is cached, but the metadata is requested for each batch, so a new room is noticed before its events are
    /// stored.
    async fn has_rooms(&mut self) -> Result<bool, InspectionError> {
        if self.document_valid_until <= Instant::now() {
            let json = (self.fetch_document)().await?;
            if document::lists_rooms(&json)? {
                return Ok(true);
            }
            self.document_valid_until = Instant::now() + CACHE_TIME;
        }

        let filter = Filter::default().kinds([ROOM_METADATA]).limit(1);
        let mut has_metadata = false;
        self.reader.read(&filter, &mut |_| has_metadata = true).await?;
        Ok(has_metadata)
    }

    /// Skips all checks for `CACHE_TIME`, and closes the connection meanwhile.
    fn pause(&mut self) {
        self.paused_until = Instant::now() + CACHE_TIME;
        self.reader.disconnect();
    }
}
