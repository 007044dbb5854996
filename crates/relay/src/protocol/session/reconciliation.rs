//! Reconciliations (NIP-77): a client finds out which events only one side has.
//!
//! The client sends `NEG-OPEN` and then `NEG-MSG`s, and the relay answers each. The two sides compare ranges of events
//! by their sums. There are two ways to get them ([`CoveredEvents`]):
//!
//! - For a filter that only limits the time, the store has precomputed sums. They omit private events and the events of
//!   rooms.
//! - For any other filter, the relay reads the matching events, and keeps what it needs of them in memory.
//!
//! A [`Reconciliation`] moves between two places in its session. While a message awaits its answer, it is among the
//! pending reads. Between messages, it is parked in its [`OpenReconciliation`].

mod matches;

use esker_events_api::{Error, PageLimits, Query, Reconcile};
use esker_live::Charge;
use esker_nostr::{
    Filter, RelayMessage, hex,
    negentropy::{MESSAGE_MIN, Role},
};

use super::{Session, SessionState, filters, queries::PendingRead};
use crate::reason::PrefixedReason;
use matches::Matches;

/// The maximum size of an answer in bytes, before hex encoding doubles it.
const ANSWER_MAX: usize = 500_000;

/// The most room events that one answer may read. They have to be read because the store's sums omit them.
const ROOM_EVENTS_MAX: usize = 2_000;

/// A connection's entry for an open reconciliation.
pub(super) struct OpenReconciliation {
    /// Distinguishes the reconciliation from earlier and later ones with the same id.
    number: u64,
    /// The events that the reconciliation has found so far.
    event_count: usize,
    /// The reconciliation, while it waits for the client's next message.
    parked: Option<Box<Reconciliation>>,
}

/// A reconciliation, and the message that is to be answered.
pub(super) struct Reconciliation {
    id: Box<str>,
    /// The `number` of its `OpenReconciliation`. If the two differ, the client has replaced this reconciliation.
    number: u64,
    events: CoveredEvents,
    /// The client's message, decoded from hexadecimal. Empty once it is answered.
    message: Vec<u8>,
    filter_bytes: usize,
    /// The bytes of the filters, the events and the message, as counted against the connection's memory.
    memory: Charge,
}

impl Reconciliation {
    /// Charges the connection for everything that the reconciliation holds now (RELAY-18).
    fn update_charge(&mut self) {
        let event_bytes = match &self.events {
            CoveredEvents::TimeRange { .. } => 0,
            CoveredEvents::Matches(matches) => matches.memory(),
        };
        self.memory
            .set(self.filter_bytes + event_bytes + self.message.len());
    }
}

enum CoveredEvents {
    /// All events of a range of time. The store has their sums, and nothing is kept between two messages.
    TimeRange {
        since: Option<i64>,
        until: Option<i64>,
        /// The fallback if an answer would need more than [`ROOM_EVENTS_MAX`] room events.
        query: Box<Query>,
    },
    /// The events that matched the filter when the reconciliation began.
    Matches(Box<Matches>),
}

impl CoveredEvents {
    fn of(filters: Vec<Filter>, limits: PageLimits) -> Self {
        // The store's sums suffice for a single filter with no condition but a time range. `reader` does not count as a
        // condition, because the sums omit all private events, even the client's own (RELAY-11).
        let time_range = match &filters[..] {
            [filter] => Reconcile::time_range(&Filter {
                reader: None,
                ..filter.clone()
            }),
            _ => None,
        };
        let query = Query::new(filters).with_limits(limits);
        match time_range {
            Some((since, until)) => Self::TimeRange {
                since,
                until,
                query: Box::new(query),
            },
            None => Self::Matches(Box::new(Matches::new(query))),
        }
    }
}

/// The reason why a reconciliation ends.
enum ReconciliationError {
    /// The client has closed or replaced the reconciliation.
    Closed,
    /// The connection's reconciliations together cover more events than this limit.
    TooLarge(usize),
    Failed(Error),
}

impl From<Error> for ReconciliationError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl SessionState {
    /// Returns the entry of a reconciliation, or `None` if the client has closed or replaced it.
    fn entry_of(&mut self, reconciliation: &Reconciliation) -> Option<&mut OpenReconciliation> {
        let open = self.reconciliations.get_mut(&reconciliation.id);
        open.filter(|open| open.number == reconciliation.number)
    }
}

impl Session {
    /// Begins a reconciliation. It replaces an open one with the same id.
    pub(super) async fn neg_open(&self, id: &str, filter: Filter, message: &str) {
        self.neg_close(id);
        let mut filters = vec![filter];
        let admitted = self.admit(&mut filters).await;
        if let Err(reason) = admitted.and_then(|admitted| self.confirm(admitted)) {
            return self.refuse_reconciliation(id, &reason);
        }

        // A syncing client authenticates only when it is challenged, and would otherwise miss its private events
        // (RELAY-207).
        let covers_private_kinds = filters.iter().any(|filter| filter.reader.is_some());
        if covers_private_kinds {
            self.client.ensure_challenged(&self.outbound);
        }

        let message = decode(message);
        let filter_bytes = filters::bytes(&filters);
        let events = CoveredEvents::of(filters, self.page_limits());

        let reconciliation = Box::new(Reconciliation {
            id: id.into(),
            // `register_reconciliation` assigns the number, under the session's lock.
            number: 0,
            events,
            filter_bytes,
            memory: self.charge(filter_bytes + message.len()),
            message,
        });
        self.register_reconciliation(id, reconciliation);
    }

    /// Numbers a new reconciliation and queues its first message, or refuses it if the connection has too many.
    fn register_reconciliation(&self, id: &str, mut reconciliation: Box<Reconciliation>) {
        let mut state = self.lock();
        let max = self.relay.limits.reconciliations;
        if state.has_ended {
            return;
        }
        if state.reconciliations.len() >= max {
            drop(state);
            let reason = match max {
                0 => PrefixedReason::blocked("this relay does not reconcile (NIP-77)"),
                _ => {
                    PrefixedReason::rate_limited(format!("too many reconciliations: {max} are already open"))
                }
            };
            return self.refuse_reconciliation(id, &reason);
        }

        state.reconciliations_begun += 1;
        reconciliation.number = state.reconciliations_begun;
        let open = OpenReconciliation {
            number: reconciliation.number,
            event_count: 0,
            parked: None,
        };
        state.reconciliations.insert(id.into(), open);
        state.reads.push_back(PendingRead::Reconciliation(reconciliation));
        drop(state);

        self.relay.node.counters.reconciliations.increment();
        self.read_queued.notify_one();
    }

    /// Queues the client's next message. If the reconciliation is not waiting for one, it ends with an error.
    pub(super) fn neg_msg(&self, id: &str, message: &str) {
        let mut state = self.lock();
        let reason = match state.reconciliations.get_mut(id) {
            None => PrefixedReason::parse("closed: there is no such reconciliation"),
            Some(open) => match open.parked.take() {
                None => PrefixedReason::invalid("wait for the relay to answer the previous message"),
                Some(mut reconciliation) => {
                    reconciliation.message = decode(message);
                    reconciliation.update_charge();
                    state.reads.push_back(PendingRead::Reconciliation(reconciliation));
                    drop(state);
                    return self.read_queued.notify_one();
                }
            },
        };
        drop(state);

        self.neg_close(id);
        self.refuse_reconciliation(id, &reason);
    }

    /// Closes a reconciliation, and drops its queued message, if any.
    pub(super) fn neg_close(&self, id: &str) {
        let mut state = self.lock();
        if let Some(closed) = state.reconciliations.remove(id) {
            state.reads.retain(
                |read| !matches!(read, PendingRead::Reconciliation(waiting) if waiting.number == closed.number),
            );
        }
    }

    /// Answers the client's message. If the answer needs more events, reads a page and queues the reconciliation again.
    pub(super) async fn reconcile(&self, mut reconciliation: Box<Reconciliation>) {
        self.wait_for_capacity().await;
        match self.next_answer(&mut reconciliation).await {
            Ok(None) => self
                .lock()
                .reads
                .push_back(PendingRead::Reconciliation(reconciliation)),
            Ok(Some(answer)) => {
                let message = hex::encode(&answer);
                let id = reconciliation.id.clone();
                // Park before sending, so that the client's next message finds the reconciliation waiting.
                if self.park(reconciliation) {
                    self.send(&RelayMessage::NegMsg(&id, &message));
                }
            }
            Err(ReconciliationError::Closed) => {}
            Err(error) => self.end_reconciliation(&reconciliation, &error),
        }
    }

    /// Makes one call to the store, and returns the answer. `None` means that more events must be read first.
    async fn next_answer(
        &self,
        reconciliation: &mut Reconciliation,
    ) -> Result<Option<Vec<u8>>, ReconciliationError> {
        // Hex encoding doubles the answer, which must still fit into the bytes allowed for a page of query results. The
        // protocol needs at least `MESSAGE_MIN`.
        let max = ANSWER_MAX.min(self.page_limits().bytes / 2).max(MESSAGE_MIN);
        let permit = self.relay.query_permits.acquire(&self.query_share).await;

        let message = &reconciliation.message;
        let answer = match &mut reconciliation.events {
            CoveredEvents::TimeRange { since, until, query } => {
                let step = Reconcile {
                    since: *since,
                    until: *until,
                    without: self.relay.node.settings().fixed.private_kinds.clone(),
                    role: Role::Responder,
                    message: Some(message.clone()),
                    max,
                };

                // If some events are hidden from some readers, the room events that this client sees are added to the
                // sums. `None` means that there are too many, so the reconciliation switches to `Matches`.
                let answer = if self.relay.node.guards_events() {
                    self.visibility()
                        .store()
                        .reconcile_by_sums(step, ROOM_EVENTS_MAX)
                        .await?
                } else {
                    Some(self.store().reconcile(step).await?)
                };
                if answer.is_none() {
                    reconciliation.events =
                        CoveredEvents::Matches(Box::new(Matches::new(Query::clone(query))));
                }
                answer
            }
            CoveredEvents::Matches(matches) => {
                let answer = matches.answer(&*self.store(), message, max).await?;
                let count = matches.count();
                self.update_event_count(reconciliation, count)?;
                answer
            }
        };

        if answer.is_some() {
            reconciliation.message = Vec::new();
        }
        reconciliation.update_charge();

        // A permit that is dropped without this call is charged as an abandoned query.
        permit.complete();
        Ok(answer.map(|answer| answer.message.unwrap_or_default()))
    }

    /// Records how many events a reconciliation covers. Fails if the connection's total exceeds its limit.
    fn update_event_count(
        &self,
        reconciliation: &Reconciliation,
        events: usize,
    ) -> Result<(), ReconciliationError> {
        let mut state = self.lock();
        let open = state
            .entry_of(reconciliation)
            .ok_or(ReconciliationError::Closed)?;
        open.event_count = events;

        let total: usize = state.reconciliations.values().map(|open| open.event_count).sum();
        let max = self.relay.limits.reconciliation_events;
        if total > max {
            return Err(ReconciliationError::TooLarge(max));
        }
        Ok(())
    }

    /// Keeps a reconciliation until the client's next message. Returns `false` if the client has closed or
    /// replaced it meanwhile.
    fn park(&self, reconciliation: Box<Reconciliation>) -> bool {
        let mut state = self.lock();
        let Some(open) = state.entry_of(&reconciliation) else {
            return false;
        };
        open.parked = Some(reconciliation);
        true
    }

    /// Ends a reconciliation with `NEG-ERR`, unless the client has closed or replaced it meanwhile.
    fn end_reconciliation(&self, reconciliation: &Reconciliation, cause: &ReconciliationError) {
        let id = &reconciliation.id;
        {
            let mut state = self.lock();
            if state.entry_of(reconciliation).is_none() {
                return;
            }
            state.reconciliations.remove(id);
        }

        match cause {
            ReconciliationError::Closed => {}
            ReconciliationError::TooLarge(max) => {
                let reason = PrefixedReason::blocked(format!(
                    "a reconciliation with this filter may cover at most {max} events; split it \
                     with since and until"
                ));
                self.relay.node.counters.messages_refused.increment();
                self.send(&RelayMessage::NegErr(id, reason.message(), Some(*max)));
            }
            ReconciliationError::Failed(Error::Negentropy(error)) => {
                self.refuse_reconciliation(id, &PrefixedReason::invalid(error));
            }
            ReconciliationError::Failed(error) => {
                self.note_failure(error);
                self.send_neg_err(id, &PrefixedReason::failure(error));
            }
        }
    }

    /// Records a refusal, and sends it to the client as `NEG-ERR`.
    pub(super) fn refuse_reconciliation(&self, id: &str, reason: &PrefixedReason) {
        self.note_refusal(reason);
        self.send_neg_err(id, reason);
    }

    fn send_neg_err(&self, id: &str, reason: &PrefixedReason) {
        self.send(&RelayMessage::NegErr(id, reason.message(), None));
    }
}

/// Decodes a message from hexadecimal. The parser has already checked its digits.
fn decode(message: &str) -> Vec<u8> {
    hex::decode_all(message).unwrap_or_default()
}
