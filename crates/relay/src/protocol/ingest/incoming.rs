//! Events: the events that a client sent, each with exactly one answer, even when the code that held it failed.

use std::sync::{
    Arc,
    atomic::{AtomicU32, AtomicU64, Ordering},
};

use bytes::Bytes;
use esker_live::Outbound;
use esker_nostr::{Event, EventId, RelayMessage, event};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    answers::{Answer, Answers},
    order::Order,
};
use crate::{
    client::Client,
    policy::OfferedEvent,
    protocol::{fair_queue::Share, reply},
    reason::Reason,
};

/// The state that the events of one connection share. It lives until the last of them is answered.
pub(crate) struct Publisher {
    client: Arc<Client>,
    outbound: Arc<Outbound>,
    /// A permit for each event that may still wait for its OK.
    pending: Semaphore,
    pending_max: u32,
    next_number: AtomicU64,
    /// The connection's share of the queue.
    queue_share: Share,
    /// The order in which events that waited are given to the store.
    insertions: Order,
    answers: Answers,
    /// The events that were given to the store, and to the handler queue, and are not answered yet.
    in_store: AtomicU32,
    in_handler_queue: AtomicU32,
}

impl Publisher {
    pub(crate) fn new(client: Arc<Client>, outbound: Arc<Outbound>, pending_max: u32) -> Self {
        Self {
            client,
            outbound,
            pending: Semaphore::new(pending_max as usize),
            pending_max,
            next_number: AtomicU64::new(0),
            queue_share: Share::default(),
            insertions: Order::default(),
            answers: Answers::default(),
            in_store: AtomicU32::new(0),
            in_handler_queue: AtomicU32::new(0),
        }
    }

    /// Makes an event of an event as it was sent. Waits while too many events of the connection are not answered.
    pub(crate) async fn receive(self: &Arc<Self>, raw: &[u8]) -> IncomingEvent {
        let permit = self.pending.acquire().await;
        permit.expect("the semaphore is never closed").forget();
        IncomingEvent {
            // A copy of its own: a slice would keep the whole read buffer.
            raw: self.outbound.account().copy(raw),
            publisher: Arc::clone(self),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            answered: false,
            inserts: None,
            is_in_handler_queue: false,
            waits: false,
            intake_permit: None,
            accepted: None,
        }
    }

    pub(super) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    pub(super) fn has_events_in_store(&self) -> bool {
        self.in_store.load(Ordering::SeqCst) > 0
    }

    pub(super) fn has_events_in_handler_queue(&self) -> bool {
        self.in_handler_queue.load(Ordering::SeqCst) > 0
    }

    pub(super) fn queue_share(&self) -> &Share {
        &self.queue_share
    }

    /// Returns when every event is answered.
    pub(crate) async fn all_answered(&self) {
        // An error is a closed semaphore, and it is never closed.
        let _ = self.pending.acquire_many(self.pending_max).await;
    }
}

/// An event that a client sent and that is not answered yet. The answers are sent in the order of the events.
///
/// An event that is dropped without an answer is refused then, with an error: the fault is the relay's.
pub(crate) struct IncomingEvent {
    raw: Bytes,
    publisher: Arc<Publisher>,
    /// The position among the events of the connection.
    number: u64,
    answered: bool,
    /// The id of the event once it is given to the store.
    inserts: Option<EventId>,
    is_in_handler_queue: bool,
    /// Set when later events wait until this one is given to the store.
    waits: bool,
    /// The event's share of the intake.
    pub(super) intake_permit: Option<OwnedSemaphorePermit>,
    /// The event, if all policies before the signature check have accepted it in an earlier turn.
    pub(super) accepted: Option<Arc<Event>>,
}

impl IncomingEvent {
    pub(super) fn raw(&self) -> &[u8] {
        &self.raw
    }

    pub(super) fn publisher(&self) -> &Arc<Publisher> {
        &self.publisher
    }

    /// The event as policies see it.
    pub(super) fn describe<'a>(&'a self, event: &'a Event, now: i64) -> OfferedEvent<'a> {
        OfferedEvent {
            client: Some(&self.publisher.client),
            event,
            size: self.raw.len(),
            now,
        }
    }

    /// `true` if the event waits in order, or if an earlier one does.
    pub(super) fn keeps_order(&self) -> bool {
        self.waits || self.publisher.insertions.is_behind(self.number)
    }

    /// Makes later events of the connection wait for this one.
    pub(super) fn wait_in_order(&mut self) {
        if !self.waits {
            self.waits = true;
            self.publisher.insertions.enter(self.number);
        }
    }

    /// Notes that the event is on its way to the store. From here on, the connection's own subscriptions
    /// hold the event back until its `OK` is sent.
    pub(super) fn mark_submitted(&mut self, id: EventId, is_in_handler_queue: bool) {
        self.inserts = Some(id);
        self.is_in_handler_queue = is_in_handler_queue;
        self.count().fetch_add(1, Ordering::SeqCst);
        self.publisher.outbound.announce(id);
    }

    fn count(&self) -> &AtomicU32 {
        if self.is_in_handler_queue {
            &self.publisher.in_handler_queue
        } else {
            &self.publisher.in_store
        }
    }

    /// Returns when earlier events that waited have been given to the store, or refused.
    pub(super) async fn earlier_inserted(&self) {
        self.publisher.insertions.reach(self.number).await;
    }

    /// Returns when all earlier events are answered, and so have had their effects.
    pub(super) async fn earlier_answered(&self) {
        self.publisher.answers.reach(self.number).await;
    }

    /// A function that lets later events be given to the store.
    pub(super) fn passing(&self) -> impl FnOnce() + use<> {
        let (publisher, number) = (Arc::clone(&self.publisher), self.number);
        move || publisher.insertions.pass(number)
    }

    /// Answers with `OK`.
    pub(super) fn answer(mut self, id: EventId, accepted: bool, reason: &Reason) {
        let Publisher { client, outbound, .. } = &*self.publisher;
        client.ask_before(reason, outbound);
        self.send(&RelayMessage::Ok {
            id,
            accepted,
            message: reason.message(),
        });
    }

    /// Answers a text that is no event: with `OK` if it has a readable id, else with `NOTICE` (RELAY-02).
    pub(super) fn refuse_malformed(mut self, reason: &Reason) {
        self.refuse(reason);
    }

    fn refuse(&mut self, reason: &Reason) {
        match self.inserts.or_else(|| event::peek_id(&self.raw)) {
            Some(id) => self.send(&RelayMessage::Ok {
                id,
                accepted: false,
                message: reason.message(),
            }),
            None => self.send(&RelayMessage::Notice(reason.message())),
        }
    }

    fn send(&mut self, message: &RelayMessage<'_>) {
        self.answered = true;
        if self.inserts.is_some() {
            self.count().fetch_sub(1, Ordering::SeqCst);
        }
        let answer = Answer {
            frame: reply::frame(message),
            announced: self.inserts,
        };
        let publisher = &self.publisher;
        let sent = publisher.answers.add(self.number, answer, &publisher.outbound);
        publisher.pending.add_permits(sent);
    }
}

impl Drop for IncomingEvent {
    fn drop(&mut self) {
        if !self.answered {
            self.refuse(&Reason::error("the relay could not process this event"));
        }
        if self.waits {
            self.publisher.insertions.pass(self.number);
        }
    }
}
