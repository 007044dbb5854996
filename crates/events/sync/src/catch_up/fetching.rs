//! Downloads events by their ids, after a reconciliation (NIP-77) has shown that the store lacks them.
//!
//! The ids wait in `work.needed`, and move to `work.asked` one request at a time. Those that the relay does not send
//! end in `work.unsent`, for a later recheck.

use std::collections::HashMap;

use esker_nostr::{Event, EventFields as _, EventId, Filter};

use super::{Task, rechecking::MAX_UNSENT};
use crate::{Failure, Synchronisation, peer::ResponsePart};

/// The longest filter that is repeated beside the ids, in bytes. Some relays demand kinds, authors or a tag
/// in every filter.
const MAX_REPEATED_FILTER_BYTES: usize = 4096;

/// The most messages that are read for each id, from a relay that sends other events too.
const MESSAGES_PER_ID: usize = 100;

/// The filter that requests these ids. It repeats the task's conditions, or only its kinds if they are too long.
fn by_ids(task: &Task, ids: impl ExactSizeIterator<Item = EventId>) -> Filter {
    let mut filter = Filter {
        since: None,
        until: None,
        search: None,
        ..task.filter.clone()
    };
    if filter.to_string().len() > MAX_REPEATED_FILTER_BYTES {
        filter = Filter {
            kinds: filter.kinds,
            ..Filter::default()
        };
    }
    filter.limit(ids.len() as u64).ids(ids)
}

impl Synchronisation<'_> {
    /// Makes one request for needed events, and queues those that arrive for storing. Each sign of progress resets the
    /// catch-up's back-offs (`catch_up_made_progress`).
    pub(super) async fn fetch_needed(&mut self, task: &Task) -> Result<(), Failure> {
        let work = &mut self.state.catch_up.work;
        let most = self.state.catch_up.limits.ids_per_request;
        // Ids that are left from a partial answer go first.
        if work.asked.is_empty() {
            work.asked
                .extend(work.needed.drain(..most.min(work.needed.len())));
        }
        let ids: Vec<_> = work.asked.iter().copied().take(most).collect();
        let before = work.asked.len();

        let mut request = self
            .state
            .peer
            .request(&by_ids(task, ids.iter().copied()))
            .await?;
        for _ in 0..MESSAGES_PER_ID * ids.len() {
            let ResponsePart::Event(json) = self.state.peer.next_part(&mut request).await? else {
                break;
            };
            // The id of an event that cannot be parsed stays in `asked`, as if the relay had not sent the event.
            if let Ok(event) = Event::parse(&json)
                && self.state.catch_up.work.asked.remove(&event.id())
            {
                self.state.catch_up_made_progress();
                if task.filter.matches(&event) {
                    self.receive(event).await?;
                }
            }
        }

        // After a partial answer, the next step requests the rest. An empty answer means that the relay has
        // removed the events, or hides them.
        if self.state.catch_up.work.asked.len() == before {
            self.state.status.figures.unavailable += ids.len() as u64;
            for id in &ids {
                self.state.catch_up.work.asked.remove(id);
                tracing::debug!(%id, "the relay listed an event, but did not send it");
            }
            self.state.catch_up.work.unsent.extend(ids);
            self.state.catch_up.work.unsent.truncate(MAX_UNSENT);
            self.state.catch_up_made_progress();
        }
        Ok(())
    }

    /// Returns the `created_at` of each of these events that the relay serves.
    pub(super) async fn times_at_relay(
        &mut self,
        task: &Task,
        ids: &[EventId],
    ) -> Result<HashMap<EventId, i64>, Failure> {
        let mut times = HashMap::new();
        for ids in ids.chunks(self.state.catch_up.limits.ids_per_request) {
            let mut missing = ids.to_vec();
            while !missing.is_empty() {
                let before = missing.len();
                let mut request = self
                    .state
                    .peer
                    .request(&by_ids(task, missing.iter().copied()))
                    .await?;
                for _ in 0..MESSAGES_PER_ID * before {
                    let ResponsePart::Event(json) = self.state.peer.next_part(&mut request).await? else {
                        break;
                    };
                    times.extend(
                        Event::parse(&json)
                            .ok()
                            .filter(|event| missing.contains(&event.id()))
                            .map(|event| (event.id(), event.created_at())),
                    );
                }

                missing.retain(|id| !times.contains_key(id));
                // The relay may cap an answer, so the request is repeated until an answer brings no new event.
                if missing.len() == before {
                    break;
                }
            }
        }
        Ok(times)
    }
}
