//! Keeps deletion requests that must not gain readers (RELAY-280).
//!
//! A *sealed* request has the reserved audience [`SEALED`]. It deletes and blocks its targets like any other, but only its
//! author can read it. Unlike a held reply, it never moves to another audience.

use esker_nostr::{Event, EventFields as _, Filter, kind};

use super::{Among, Name, Reach, half};
use crate::{Error, EventStore, Pager, Query};

/// The audience of a sealed request. It is part of the stored format. It has more than 256 bytes, so no room has this id.
pub const SEALED: &str = concat!(
    "\u{e001}sealed",
    "----------------------------------------------------------------",
    "----------------------------------------------------------------",
    "----------------------------------------------------------------",
    "----------------------------------------------------------------",
);

/// Returns `true` for a sealed request.
pub fn is_sealed(event: &Event) -> bool {
    event.kind() == kind::DELETION && event.room() == Some(SEALED)
}

/// Returns a deletion request in its sealed form. Returns `None` for another kind, and for a date at which no event has an
/// audience (STORE-A01).
pub fn seal(request: &Event) -> Option<Event> {
    (request.kind() == kind::DELETION && half::can_shift(request.created_at()))
        .then(|| request.with_audience(SEALED, None, false))
}

/// Returns `true` if a store has a sealed request.
pub async fn has_any(store: &dyn EventStore) -> Result<bool, Error> {
    let Some(audiences) = store.audiences() else {
        return Ok(false);
    };
    if !audiences.are_assigned().await? {
        return Ok(false);
    }

    let named = Among::Named([Name::Room(SEALED).into()].into_iter().collect());
    let reach = Reach::new(false, named);
    let read_page = |query| audiences.page_within(query, [reach.clone()].into());
    let mut pager = Pager::unbudgeted(Query::new([Filter::default().kinds([kind::DELETION])]));
    while let Some(page) = pager.read(read_page).await? {
        let mut requests = page.events.into_iter().flat_map(Event::from_canonical);
        if requests.any(|request| is_sealed(&request)) {
            return Ok(true);
        }
    }
    Ok(false)
}
