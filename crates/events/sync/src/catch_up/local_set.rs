//! The local store's side of a reconciliation.

use esker_events_api::{Error as StoreError, EventStore, Pager, Query, Reconcile};
use esker_nostr::{
    Canonical, EventFields as _, Filter, SortedList,
    negentropy::{self, Item, NegentropyError, Set, Step},
};

use crate::{
    Failure,
    refusal::{RefusalCause, RelayRefusal},
    relay_message::StatedReason,
};

/// The most stored events that are compared at once, 40 bytes each. Only filters with other conditions than
/// `since` and `until` need them in memory.
const MAX_LOCAL_EVENTS: usize = 1_000_000;

/// The events of this store that a filter matches.
pub(super) enum LocalSet {
    /// All events from `since` to `until`. The store computes their fingerprints without loading them.
    Time { since: Option<i64>, until: Option<i64> },
    /// The matches of any other filter, loaded into memory.
    Set(Set),
}

impl LocalSet {
    /// Prepares the set of a filter, leaving out the kinds in `without` if it is loaded into memory.
    pub(super) async fn read(
        store: &dyn EventStore,
        filter: &Filter,
        without: &SortedList<u16>,
    ) -> Result<Self, Failure> {
        if let Some((since, until)) = Reconcile::time_range(filter) {
            return Ok(Self::Time { since, until });
        }

        let mut items = Vec::new();
        let mut pager = Pager::unbudgeted(Query::new([filter.clone()]));
        while let Some(page) = pager.page(store).await? {
            let events = page.events.iter().map(|json| Canonical::new(json));
            items.extend(
                events
                    .filter(|event| !without.contains(&event.kind()))
                    .map(|event| Item::of(&event)),
            );
            if items.len() > MAX_LOCAL_EVENTS {
                return Err(Failure::Refused(RelayRefusal::of(StatedReason {
                    text: format!("this store has too many such events: more than {MAX_LOCAL_EVENTS}"),
                    ..StatedReason::default()
                })));
            }
        }
        Ok(Self::Set(Set::of_items(items)))
    }

    /// Processes the relay's message in `step`, or begins if there is none. The result has the next message to send, if
    /// any, and the ids that were found only in the store (`have`) or only at the relay (`need`).
    pub(super) async fn answer(
        &self,
        store: &dyn EventStore,
        mut step: Reconcile,
    ) -> Result<negentropy::Answer, Failure> {
        match self {
            Self::Time { since, until } => {
                step.since = *since;
                step.until = *until;
                store.reconcile(step).await.map_err(|error| match error {
                    StoreError::Negentropy(error) => protocol_failure(&error),
                    error => error.into(),
                })
            }
            Self::Set(set) => match step.step(set).map_err(|error| protocol_failure(&error))? {
                Step::Done(answer) => Ok(answer),
                Step::Load(_) => unreachable!("every item of the set is loaded"),
            },
        }
    }
}

/// Treats an invalid message of the relay as a permanent refusal.
pub(super) fn protocol_failure(error: &NegentropyError) -> Failure {
    Failure::Refused(RelayRefusal::own(RefusalCause::Permanent, error.to_string()))
}
