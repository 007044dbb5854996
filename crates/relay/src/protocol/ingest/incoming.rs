//! An incoming event, which gets exactly one answer even if the code that holds it fails.
//!
//! Each connection has a [`Publisher`], which numbers its events so that they take effect and are answered in order. An
//! [`IncomingEvent`] goes through these stages:
//!
//! 1. It waits for the verifying threads.
//! 2. It is delayed if it has to wait for a policy's lookup, or behind an earlier event that does.
//! 3. It is *submitted*: given to the store, or to the handler queue.
//! 4. It is answered. A refusal can also come at any earlier stage.

use std::sync::{
    Arc,
    atomic::{AtomicU32, AtomicU64, Ordering},
};

use bytes::Bytes;
use esker_live::Outbound;
use esker_nostr::{Event, EventId, RelayMessage, event};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    answers::{Answers, PendingOk},
    order::Order,
};
use crate::{
    client::Client,
    policy::OfferedEvent,
    protocol::{fair_queue::Share, reply},
    reason::PrefixedReason,
};

/// The state that the events of one connection share. It lives until the last of them is answered.
pub(crate) struct Publisher {
    client: Arc<Client>,
    outbound: Arc<Outbound>,
    /// A permit for each event that may still wait for its OK.
    pending: Semaphore,
    pending_max: u32,
    next_number: AtomicU64,
    /// How much the connection has used the fair queue in which the events of all connections wait for verification.
    queue_share: Share,
    /// The delayed events that have not been submitted yet.
    delayed: Order,
    answers: Answers,
    /// The number of unanswered events that went directly to the store. While there are any, a handler waits for the
    /// store before it takes a later event of this connection.
    in_store: AtomicU32,
    /// The number of unanswered events that went to the handler queue. While there are any, the connection's later
    /// events go through that queue too, so that they cannot overtake them.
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
            delayed: Order::default(),
            answers: Answers::default(),
            in_store: AtomicU32::new(0),
            in_handler_queue: AtomicU32::new(0),
        }
    }

    /// Numbers an event that the client has sent. Waits while too many of its events have no answer.
    pub(crate) async fn receive(self: &Arc<Self>, raw: &[u8]) -> IncomingEvent {
        let permit = self.pending.acquire().await;

        // `send` gives the permit back once the answer has gone to the outgoing buffer.
        permit.expect("the semaphore is never closed").forget();

        IncomingEvent {
            // The text is copied, because a slice would keep the whole read buffer alive. The copy is charged to the
            // connection's memory account.
            raw: self.outbound.account().copy(raw),
            publisher: Arc::clone(self),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            answered: false,
            submitted_id: None,
            is_in_handler_queue: false,
            is_delayed: false,
            intake_permit: None,
            prechecked: None,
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
        // This cannot fail, because the semaphore is never closed.
        let _ = self.pending.acquire_many(self.pending_max).await;
    }
}

/// An event that a client has sent and that has no answer yet.
///
/// Dropping it without an answer sends `error:`, because the fault is then the relay's.
pub(crate) struct IncomingEvent {
    raw: Bytes,
    publisher: Arc<Publisher>,
    /// The position among the events of the connection.
    number: u64,
    answered: bool,
    /// The id of the event once it is submitted.
    submitted_id: Option<EventId>,
    /// True if the event was submitted to the handler queue, and not directly to the store.
    is_in_handler_queue: bool,
    /// Set when later events wait until this one is given to the store.
    is_delayed: bool,
    /// The event's share of the intake.
    pub(super) intake_permit: Option<OwnedSemaphorePermit>,
    /// The parsed event, if a policy's lookup has come before the signature check. The event then returns to the
    /// queue for verification, and is not parsed or shown to the same policies again.
    pub(super) prechecked: Option<Arc<Event>>,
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

    /// Returns `true` if this event or an earlier one of its connection is delayed.
    pub(super) fn must_wait(&self) -> bool {
        self.is_delayed || self.publisher.delayed.is_behind(self.number)
    }

    /// Makes later events of the connection wait for this one.
    pub(super) fn delay(&mut self) {
        if !self.is_delayed {
            self.is_delayed = true;
            self.publisher.delayed.enter(self.number);
        }
    }

    /// Notes that the event is on its way to the store. If the client's own subscriptions match the event, they must
    /// get it after its `OK`. So `announce` makes the outgoing buffer keep those copies back until then (LIVE-18).
    pub(super) fn mark_submitted(&mut self, id: EventId, is_in_handler_queue: bool) {
        self.submitted_id = Some(id);
        self.is_in_handler_queue = is_in_handler_queue;
        self.unanswered_count().fetch_add(1, Ordering::SeqCst);
        self.publisher.outbound.announce(id);
    }

    /// The publisher's counter that includes this event once it is submitted.
    fn unanswered_count(&self) -> &AtomicU32 {
        if self.is_in_handler_queue {
            &self.publisher.in_handler_queue
        } else {
            &self.publisher.in_store
        }
    }

    /// Waits until all earlier delayed events have been submitted or refused. This event must be delayed itself.
    pub(super) async fn earlier_submitted(&self) {
        self.publisher.delayed.reach(self.number).await;
    }

    /// Returns when all earlier events are answered, and so have had their effects.
    pub(super) async fn earlier_answered(&self) {
        self.publisher.answers.reach(self.number).await;
    }

    /// Returns a function that lets the connection's later events go on. It does not borrow `self`, so the caller can
    /// first submit this event, which consumes it.
    pub(super) fn releaser(&self) -> impl FnOnce() + use<> {
        let publisher = Arc::clone(&self.publisher);
        let number = self.number;
        move || publisher.delayed.pass(number)
    }

    /// Answers with `OK`.
    pub(super) fn answer(mut self, id: EventId, accepted: bool, reason: &PrefixedReason) {
        let Publisher { client, outbound, .. } = &*self.publisher;
        client.challenge_if_required(reason, outbound);
        self.send(&RelayMessage::Ok {
            id,
            accepted,
            message: reason.message(),
        });
    }

    /// Answers a text that is no event: with `OK` if it has a readable id, else with `NOTICE` (RELAY-02).
    pub(super) fn refuse_malformed(mut self, reason: &PrefixedReason) {
        self.refuse(reason);
    }

    /// The work of `refuse_malformed`, which `drop` needs too, and so does not consume `self`.
    fn refuse(&mut self, reason: &PrefixedReason) {
        match self.submitted_id.or_else(|| event::peek_id(&self.raw)) {
            Some(id) => self.send(&RelayMessage::Ok {
                id,
                accepted: false,
                message: reason.message(),
            }),
            None => self.send(&RelayMessage::Notice(reason.message())),
        }
    }

    /// Queues the event's one answer.
    fn send(&mut self, message: &RelayMessage<'_>) {
        self.answered = true;
        if self.submitted_id.is_some() {
            self.unanswered_count().fetch_sub(1, Ordering::SeqCst);
        }

        let answer = PendingOk {
            frame: reply::frame(message),
            announced: self.submitted_id,
        };
        let publisher = &self.publisher;
        // `sent` is 0 if this answer has to wait for an earlier one. Otherwise it also counts the later answers that
        // have waited for this one.
        let sent = publisher.answers.add(self.number, answer, &publisher.outbound);
        publisher.pending.add_permits(sent);
    }
}

impl Drop for IncomingEvent {
    fn drop(&mut self) {
        if !self.answered {
            self.refuse(&PrefixedReason::error("the relay could not process this event"));
        }
        if self.is_delayed {
            self.publisher.delayed.pass(self.number);
        }
    }
}
