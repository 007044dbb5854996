//! Asks the other relay, on an extra connection, which of some events it serves to a reader.

use std::{collections::HashSet, sync::Arc, time::Duration};

use esker_nostr::{Event, EventFields as _, EventId, Filter};
use tokio::time::Instant;

use crate::{
    refusal::{RefusalCause, RelayRefusal},
    side_reader::{ReadError, SideReader},
};

/// The most ids of one request.
const IDS_AT_ONCE: usize = 200;
/// After the connection has failed, its checks fail at once for this long, so that they do not delay other events.
const COOL_DOWN: Duration = Duration::from_mins(1);

/// The events that the relay has not served.
#[derive(Default)]
pub(crate) struct Unserved {
    pub(crate) ids: HashSet<EventId>,
    /// The kinds for which it has refused the request itself.
    pub(crate) refused_kinds: HashSet<u16>,
}

impl Unserved {
    /// The state before the relay is asked for these events.
    pub(crate) fn of(ids: HashSet<EventId>) -> Self {
        Self {
            ids,
            ..Self::default()
        }
    }
}

/// The relay as one reader sees it.
pub(crate) struct Availability {
    reader: SideReader,
    /// The most ids in one request. It is halved when the relay refuses a request as too large.
    ids_at_once: usize,
    /// The time at which a check last gave up, and the reason.
    failure: Option<(Instant, String)>,
}

impl Availability {
    pub(crate) fn new(reader: SideReader) -> Self {
        Self {
            reader,
            ids_at_once: IDS_AT_ONCE,
            failure: None,
        }
    }

    /// Asks the relay for those `events` that are in `unserved`, and removes each one that it serves.
    pub(crate) async fn check(
        &mut self,
        events: &[Arc<Event>],
        unserved: &mut Unserved,
    ) -> Result<(), String> {
        if let Some((failed_at, reason)) = &self.failure
            && failed_at.elapsed() < COOL_DOWN
        {
            return Err(reason.clone());
        }

        let Unserved { ids, refused_kinds } = unserved;
        let mut unasked = events.to_vec();
        unasked.sort_by_key(|event| event.kind());
        // After a refusal, each request has one kind.
        let mut separates_kinds = false;
        loop {
            unasked.retain(|event| ids.contains(&event.id()) && !refused_kinds.contains(&event.kind()));
            let Some(first_kind) = unasked.first().map(|event| event.kind()) else {
                return Ok(());
            };

            let of_first_kind = unasked.partition_point(|event| event.kind() == first_kind);
            let candidates = if separates_kinds {
                of_first_kind
            } else {
                unasked.len()
            };
            let asked = candidates.min(self.ids_at_once);
            let before = ids.len();

            // Some relays refuse a filter without kinds.
            let filter = Filter::default()
                .ids(unasked[..asked].iter().map(|event| event.id()))
                .kinds(unasked[..asked].iter().map(|event| event.kind()));
            let mut confirm = |event: &Event| {
                ids.remove(&event.id());
            };
            match self.reader.read(&filter, &mut confirm).await {
                Ok(()) => {
                    // The relay may cap its answers, so only an empty one shows that the rest is hidden.
                    if ids.len() == before {
                        unasked.drain(..asked);
                    }
                }
                // One restricted kind can make a relay refuse a whole request.
                Err(ReadError::Refused(refusal)) if refusal.cause != RefusalCause::Size => {
                    refused_kinds.extend((asked <= of_first_kind).then_some(first_kind));
                    separates_kinds = true;
                }
                Err(ReadError::Refused(_)) if asked > 1 => self.ids_at_once = asked / 2,
                Err(
                    ReadError::Refused(RelayRefusal { text: reason, .. }) | ReadError::Unavailable(reason),
                ) => {
                    self.reader.disconnect();
                    self.failure = Some((Instant::now(), reason.clone()));
                    return Err(reason);
                }
            }
        }
    }
}
