//! The protocol state of one connection: it handles the client's messages, and knows nothing of sockets.
//!
//! An `EVENT` goes to [`super::ingest`]. A `REQ` takes three steps:
//!
//! 1. [`admission`] checks its filters, and narrows them to what the client may read.
//! 2. [`Session::subscribe`] registers them with the dispatcher, which delivers live events. This comes
//!    before the first read, so that no event falls between the stored ones and the live ones.
//! 3. [`queries`] reads the stored events page by page, and [`eose`] ends them with `EOSE`.
//!
//! The *dispatcher* runs on its own thread, and matches new (*live*) events against all subscriptions. A subscription
//! is *in force* once the dispatcher serves it. `CHANGES` is a request for events in the order in which they were
//! stored. A *reconciliation* (NIP-77, the `NEG-*` messages) finds the events that only one side has. A subscription
//! *for a signer* only waits for messages of a remote signer or a wallet. A *group* is a set of keys with its own
//! limits, and a *room* is a NIP-29 group.
//!
//! A client's *keys* are those that it has proven to hold with `AUTH`. A subscription that was opened without a key may
//! have a *private part*: the events that only a later `AUTH` lets it see. A *read policy* is a hook that checks
//! requests, and admission may have to wait for it. A `Charge` counts memory against the connection's budget until it
//! is dropped.

mod admission;
mod changes;
mod eose;
mod filters;
mod queries;
mod reconciliation;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{EventStore, Filters, Selection};
use esker_live::{Charge, Frame, Outbound, Registration, Subscription};
use esker_nostr::{
    ClientMessage, DistinctAuthors, Event, EventFields, EventId, Filter, MessageError, PublicKey,
    RelayMessage, SortedList, event, message::Subject,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use self::{
    admission::Admitted,
    eose::{AuthWait, PrivatePart},
    queries::{Count, CountPart, PendingRead},
};
use super::{Relay, authentication::authenticate, fair_queue::Share, ingest::Publisher, reply};
use crate::{
    client::{Client, KEYS_MAX},
    node::Visibility,
    reason::PrefixedReason,
    settings::{Group, Settings},
};

/// The bytes of one connection's filters that may wait for the dispatcher. A larger request waits alone.
const REGISTERING_MAX: u32 = 512 << 10;

/// The fewest bytes that a waiting request counts for, so that at most 64 requests wait.
const REGISTERING_MIN: u32 = 8 << 10;

/// One connection's side of the protocol.
///
/// [`handle`](Self::handle) handles one message, and waits while the client must be slowed down.
/// [`answer_queries`](Self::answer_queries) runs beside it. Both send through the [`Outbound`].
pub(crate) struct Session {
    relay: Arc<Relay>,
    client: Arc<Client>,
    outbound: Arc<Outbound>,
    /// Keeps the connection's incoming events and their `OK`s in order.
    publisher: Arc<Publisher>,
    state: Mutex<SessionState>,
    /// A permit for each byte of filters that the dispatcher has yet to take.
    registering: Arc<Semaphore>,
    /// The connection's share of the store's readers.
    query_share: Share,
    /// Notified when a read is queued.
    work: Notify,
    /// Notified when a subscription has ended; it may be the one that is being answered.
    subscription_ended: Notify,
}

#[derive(Default)]
struct SessionState {
    /// The open subscriptions, by the ids that the client chose.
    open: HashMap<Box<str>, OpenSubscription>,
    reconciliations: HashMap<Box<str>, reconciliation::OpenReconciliation>,
    /// The number of reconciliations so far.
    reconciliations_begun: u64,
    /// The requests that wait for their next page from the store. They take turns.
    reads: VecDeque<PendingRead>,
    /// The keys with which requests were admitted. If one of them is banned, the client's requests end.
    readers: SortedList<PublicKey>,
    /// How often the client has lost rights since it connected. A request notes this count when it is admitted, and is
    /// refused if the count has changed while it waited.
    revocations: u32,
    /// The same count for subscriptions for signers. They survive the loss of the right to read, but not a ban.
    signer_revocations: u32,
    /// The memory of the replies that read plugins have cached for the client.
    plugin_reply_memory: Option<Charge>,
    /// The wait for an `AUTH`, during which the `EOSE` of a request for private events is withheld.
    auth_wait: AuthWait,
    /// True once `Session::end` has run.
    ended: bool,
}

/// An open subscription.
struct OpenSubscription {
    subscription: Arc<Subscription>,
    /// The memory that its filters take.
    memory: Charge,
    /// Its entry in the dispatcher.
    registration: Registration,
    /// True for a CHANGES, false for a REQ.
    is_to_changes: bool,
    /// True for a subscription for a signer, which needs no right to read (RELAY-175).
    is_for_signer: bool,
    /// Set if it was opened without a key, and an `AUTH` adds its private events (RELAY-216).
    private_part: Option<PrivatePart>,
}

impl Session {
    pub(crate) fn new(relay: Arc<Relay>, client: Arc<Client>, outbound: Arc<Outbound>) -> Self {
        let publisher = Publisher::new(
            Arc::clone(&client),
            Arc::clone(&outbound),
            relay.limits.pending_events,
        );
        relay.node.counters.sessions_open.increment();
        Self {
            relay,
            client,
            outbound,
            publisher: Arc::new(publisher),
            state: Mutex::default(),
            registering: Arc::new(Semaphore::new(REGISTERING_MAX as usize)),
            query_share: Share::default(),
            work: Notify::new(),
            subscription_ended: Notify::new(),
        }
    }

    /// The connection's outgoing buffer.
    pub(crate) fn outbound(&self) -> &Arc<Outbound> {
        &self.outbound
    }

    /// Returns `true` if the client may get events that an anonymous one would not. That holds for every client
    /// if there is a read policy, which can tell clients apart without their keys.
    pub(crate) fn may_read_private(&self) -> bool {
        self.client.has_key() || !self.relay.read_policies.is_empty()
    }

    /// Handles one text message.
    pub(crate) async fn handle(&self, text: &[u8]) {
        self.relay.node.counters.messages.increment();
        let message = match ClientMessage::parse(text) {
            Ok(message) => message,
            Err(error) => {
                self.wait_for_capacity().await;
                return self.refuse_malformed(text, &error);
            }
        };
        self.relay.node.counters.received.add(message.verb(), 1);

        // Closing reduces the work, so it never waits.
        if !matches!(message, ClientMessage::Close(_) | ClientMessage::NegClose(_)) {
            self.wait_for_capacity().await;
        }

        match message {
            ClientMessage::Event(raw) => self.event(raw).await,
            ClientMessage::Req { id, filters } => {
                if let Err(reason) = self.req(&id, filters).await {
                    self.close(&id);
                    self.refuse(&id, &reason);
                }
            }
            ClientMessage::Count { id, filters } => {
                if let Err(reason) = self.count(&id, filters).await {
                    self.refuse(&id, &reason);
                }
            }
            ClientMessage::Changes { id, query } => self.changes(&id, query).await,
            ClientMessage::Close(id) => self.close(&id),
            ClientMessage::Auth(raw) => {
                // A client that hears `auth-required:` after this `OK` would wait for a sign-in that is over (RELAY-21).
                self.all_answered().await;
                self.auth(raw);
                if self.client.has_key() {
                    self.add_private_parts().await;
                }
            }
            ClientMessage::NegOpen { id, filter, message } => self.neg_open(&id, *filter, message).await,
            ClientMessage::NegMsg { id, message } => self.neg_msg(&id, message),
            ClientMessage::NegClose(id) => self.neg_close(&id),
            _ => self.notice(&PrefixedReason::error("this relay does not support this message")),
        }
    }

    /// Refuses a binary message, since the protocol has none.
    pub(crate) async fn refuse_binary(&self) {
        self.relay.node.counters.messages.increment();
        self.wait_for_capacity().await;
        self.notice(&PrefixedReason::invalid("messages must be sent as text frames"));
    }

    /// Ends all subscriptions and reconciliations. Later ones are ignored.
    pub(crate) fn end(&self) {
        let mut state = self.lock();
        state.ended = true;
        state.reconciliations.clear();
        let open = std::mem::take(&mut state.open);
        // The reads are dropped after the lock is released.
        let _reads = std::mem::take(&mut state.reads);
        drop(state);

        for open in open.into_values() {
            self.ended(&open);
        }
    }

    /// Resolves once every `EVENT` that the client has sent so far has got its `OK`.
    pub(crate) async fn all_answered(&self) {
        self.publisher.all_answered().await;
    }

    /// Applies backpressure: waits until the client has read most of its earlier answers.
    async fn wait_for_capacity(&self) {
        let limits = &self.relay.limits;

        // Answers may fill a quarter of the buffer. Half is for a page of stored events, and the rest for live events.
        if self.outbound.len() > limits.outbound_frames / 4
            || self.outbound.bytes() > limits.outbound_bytes / 4
        {
            // `room` waits until the buffer is at most a quarter full. The permit that it returns is not needed.
            let _ = self.outbound.room().await;
        }
    }

    /// Passes an `EVENT` on to ingest, which verifies, stores and answers it.
    async fn event(&self, raw: &[u8]) {
        self.relay.node.counters.events.increment();
        let incoming = self.publisher.receive(raw).await;
        self.relay.ingest.enqueue(incoming).await;
    }

    /// Handles a `REQ`. The error is the reason for its `CLOSED`.
    async fn req(&self, id: &str, mut filters: Vec<Filter>) -> Result<(), PrefixedReason> {
        let limits = &self.relay.limits;
        let admitted = self.admit_req(&mut filters).await?;

        // Admission may have waited for a read policy, so the limits come from a new snapshot.
        let node = &self.relay.node;
        let settings = node.snapshot();
        let group = self.group(&settings);

        // A filter may ask for an invite to the relay. That is not a stored event: it is created on request, and sent
        // before the query's results.
        let membership = &node.extensions.membership;
        let asks_for_invite = membership.is_asked(&settings, &filters);
        if asks_for_invite && let Some(invite) = membership.answer(node, &self.keys(), &filters).await? {
            self.outbound.push(Frame::Event {
                head: Frame::head(id),
                body: invite.json().clone(),
                live: false,
            });
        }

        self.set_limits(&settings, group, &mut filters);
        let bytes = filters::bytes(&filters);
        let query = Selection::new(filters.into(), self.page_limits(), limits.limit_extra);
        let filters = Arc::clone(query.filters());
        let subscription = Subscription::new(id, Arc::clone(&self.outbound));
        let read = |subscription, ready| PendingRead::Query {
            subscription,
            query,
            ready,
            store_time: Duration::ZERO,
        };
        self.subscribe(subscription, admitted, group, &filters, bytes, read)
            .await
    }

    /// Gives each filter of a `REQ` the `limit` that the relay will use.
    fn set_limits(&self, settings: &Settings, group: Option<&Group>, filters: &mut [Filter]) {
        let limits = &self.relay.limits;
        let max = group
            .and_then(|group| group.limit_max)
            .unwrap_or(limits.limit_max);
        if settings.rules.has_rooms {
            filters::widen_for_rooms(filters, max);
        }
        filters::clamp(filters, limits.limit_default, max);
    }

    /// Opens a subscription, and queues the read of its stored events.
    ///
    /// `admitted` is the proof of admission, and `bytes` the memory of the filters. `read` builds the read to queue.
    /// If the subscription replaces another, `read` also gets a receiver that resolves once the new one is in force.
    async fn subscribe(
        &self,
        subscription: Subscription,
        admitted: Admitted,
        group: Option<&Group>,
        filters: &Filters,
        bytes: usize,
        read: impl FnOnce(Arc<Subscription>, Option<oneshot::Receiver<()>>) -> PendingRead,
    ) -> Result<(), PrefixedReason> {
        let limits = &self.relay.limits;
        let max = group
            .and_then(|group| group.subscriptions)
            .unwrap_or(limits.subscriptions);

        let Some(permit) = self.registration_permit(bytes).await else {
            return Ok(());
        };

        // The client may have lost its rights while the request waited.
        self.confirm(admitted)?;

        {
            let id = subscription.id().to_owned();
            let mut state = self.lock();
            if state.ended {
                return Ok(());
            }

            // A subscription with the same id is replaced, so it does not count against the limits.
            let replaced = state.open.get(&*id).map(|open| open.memory.bytes());
            let are_open = state.open.len();
            if replaced.is_none() && are_open >= max {
                return Err(PrefixedReason::rate_limited(format!(
                    "too many subscriptions: {are_open} are open, the limit is {max}"
                )));
            }
            let held =
                state.open.values().map(|open| open.memory.bytes()).sum::<usize>() - replaced.unwrap_or(0);
            if held + bytes > limits.subscription_bytes {
                let detail = "the filters of all open subscriptions take too much memory";
                return Err(PrefixedReason::rate_limited(detail));
            }

            let replaced = state.open.remove(&*id);
            if let Some(replaced) = &replaced {
                state.drop_query(&replaced.subscription);
                self.relay.node.counters.subscriptions_open.decrement();
            }

            let (mut open, ready) = self.register(subscription, filters, bytes, replaced, Some(permit));
            let read = read(Arc::clone(&open.subscription), ready);
            open.is_to_changes = matches!(read, PendingRead::Changes(_));
            open.is_for_signer = admitted.is_for_signer;
            if !open.is_to_changes {
                open.private_part = self.private_part(admitted, filters);
            }
            state.open.insert(id.into(), open);
            state.reads.push_back(read);
        }

        self.relay.node.counters.queries.increment();
        self.relay.node.counters.subscriptions_open.increment();
        self.work.notify_one();
        Ok(())
    }

    /// The client's keys that are not banned.
    fn keys(&self) -> SortedList<PublicKey> {
        let keys = self.client.keys();
        if keys.is_empty() {
            keys
        } else {
            self.relay.node.settings().access(&keys).keys().clone()
        }
    }

    /// The store without the events of rooms that this client may not see (RELAY-58).
    fn store(&self) -> Arc<dyn EventStore> {
        self.relay.node.view(|| self.keys())
    }

    /// Returns the check of which events this client may see. Its `guard_sink` applies that check to live events.
    fn visibility(&self) -> Visibility {
        self.relay.node.visibility(self.keys())
    }

    /// Returns the group of the client's keys, whose limits replace the relay's (RELAY-27).
    fn group<'s>(&self, settings: &'s Settings) -> Option<&'s Group> {
        let access = settings.access(&self.client.keys());
        settings.group_of(access.keys())
    }

    /// Waits until the dispatcher has taken most of this connection's earlier registrations, so that other
    /// connections find its queue short.
    async fn registration_permit(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let weight = bytes.clamp(REGISTERING_MIN, REGISTERING_MAX);
        // This cannot fail, because the semaphore is never closed.
        Arc::clone(&self.registering)
            .acquire_many_owned(weight)
            .await
            .ok()
    }

    /// Registers a subscription before its query begins (LIVE-10). `permit` is released once it is in force.
    ///
    /// A replaced subscription still gets the events that were committed before the new registration. Then it
    /// ends, and the returned receiver lets the new query begin. So there is no gap between the two, and no
    /// event of the first follows one of the second (RELAY-03).
    fn register(
        &self,
        subscription: Subscription,
        filters: &Filters,
        bytes: usize,
        replaced: Option<OpenSubscription>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> (OpenSubscription, Option<oneshot::Receiver<()>>) {
        let dispatcher = &self.relay.dispatcher;
        let filters = Arc::clone(filters);
        let (in_force, ready) = oneshot::channel();
        let subscription = subscription.when_in_force(move || {
            drop(permit);
            // Nobody listens if the query does not wait, or if the connection has ended.
            let _ = in_force.send(());
        });

        let (subscription, registration, ready) = match replaced {
            None => {
                let subscription = Arc::new(subscription);
                let registration = dispatcher.register(
                    filters,
                    self.visibility().guard_sink(Arc::clone(&subscription) as _),
                );
                (subscription, registration, None)
            }
            Some(replaced) => {
                let subscription = Arc::new(subscription.replacing(replaced.subscription));
                self.subscription_ended.notify_one();
                let sink = self.visibility().guard_sink(Arc::clone(&subscription) as _);
                let registration = dispatcher.replace(replaced.registration, filters, sink);
                (subscription, registration, Some(ready))
            }
        };

        let open = OpenSubscription {
            subscription,
            memory: self.charge(bytes),
            registration,
            is_to_changes: false,
            is_for_signer: false,
            private_part: None,
        };
        (open, ready)
    }

    /// Admits a `COUNT` (NIP-45), and queues its read.
    async fn count(&self, id: &str, mut filters: Vec<Filter>) -> Result<(), PrefixedReason> {
        let admitted = self.admit(&mut filters).await?;

        {
            let mut state = self.lock();
            let waiting = state
                .reads
                .iter()
                .filter(|read| matches!(read, PendingRead::Count(_)))
                .count();
            if waiting >= self.relay.limits.counts {
                let detail = format!("too many COUNT requests: {waiting} are already pending");
                return Err(PrefixedReason::rate_limited(detail));
            }

            state.reads.push_back(PendingRead::Count(Count {
                id: id.into(),
                _memory: self.charge(filters::bytes(&filters)),
                authors: match &filters[..] {
                    [filter] => DistinctAuthors::of(filter),
                    _ => None,
                },
                parts: CountPart::of(filters, self.page_limits()),
                counted: 0,
                admitted,
            }));
        }

        self.relay.node.counters.counts.increment();
        self.work.notify_one();
        Ok(())
    }

    /// Charges the memory of filters to the connection.
    fn charge(&self, bytes: usize) -> Charge {
        let mut memory = Charge::new(self.outbound.account());
        memory.set(bytes);
        memory
    }

    /// Ends the subscription with this id, if there is one, without telling the client.
    fn close(&self, id: &str) {
        let closed = {
            let mut state = self.lock();
            let closed = state.open.remove(id);
            if let Some(closed) = &closed {
                closed.subscription.cancel();
                state.drop_query(&closed.subscription);
            }
            closed
        };
        if let Some(closed) = closed {
            self.ended(&closed);
        }
    }

    /// Adds a key to those that the client has proven to hold (RELAY-08).
    fn auth(&self, raw: &[u8]) {
        let event = match Event::parse(raw) {
            Ok(event) => event,
            Err(error) => {
                let reason = PrefixedReason::invalid(error);
                return match event::peek_id(raw) {
                    Some(id) => self.refuse_event(id, &reason),
                    None => self.notice(&reason),
                };
            }
        };

        let node = &self.relay.node;
        let authenticated = authenticate(
            &event,
            &self.client,
            &node.settings().fixed.urls,
            node.clock.now(),
        );
        match authenticated.map(|key| self.client.add_key(key)) {
            Ok(true) => self.send(&RelayMessage::Ok {
                id: event.id(),
                accepted: true,
                message: "",
            }),
            Ok(false) => {
                let detail = format!("a connection can authenticate at most {KEYS_MAX} keys");
                self.refuse_event(event.id(), &PrefixedReason::rate_limited(detail));
            }
            Err(reason) => self.refuse_event(event.id(), &reason),
        }
    }

    /// Refuses a message that cannot be parsed. The refusal tells the client that its id is closed, so it also ends
    /// whatever is open under that id (RELAY-03, RELAY-11).
    fn refuse_malformed(&self, text: &[u8], error: &MessageError) {
        let reason = PrefixedReason::parse(&*error.reason);
        match &error.subject {
            Subject::None => self.notice(&reason),
            Subject::Event(id) => self.refuse_event(*id, &reason),
            Subject::Subscription(id) => {
                // The id of a COUNT never names a subscription.
                if message_type(text).as_deref() == Some("REQ") {
                    self.close(id);
                }
                self.refuse(id, &reason);
            }
            Subject::Changes(id) => {
                self.close(id);
                self.refuse_changes(id, &reason);
            }
            Subject::Negentropy(id) => {
                self.neg_close(id);
                self.refuse_reconciliation(id, &reason);
            }
        }
    }

    /// Refuses a REQ or COUNT.
    fn refuse(&self, id: &str, reason: &PrefixedReason) {
        self.note_refusal(reason);
        self.send(&RelayMessage::Closed(id, reason.message()));
    }

    /// Counts a refusal. If it asks for a key, the challenge comes first.
    fn note_refusal(&self, reason: &PrefixedReason) {
        self.relay.node.counters.messages_refused.increment();
        self.client.challenge_if_required(reason, &self.outbound);
    }

    fn refuse_event(&self, id: EventId, reason: &PrefixedReason) {
        self.relay.node.counters.messages_refused.increment();
        self.send(&RelayMessage::Ok {
            id,
            accepted: false,
            message: reason.message(),
        });
    }

    fn notice(&self, reason: &PrefixedReason) {
        self.relay.node.counters.messages_refused.increment();
        self.send(&RelayMessage::Notice(reason.message()));
    }

    fn send(&self, message: &RelayMessage<'_>) {
        self.outbound.push(reply::frame(message));
    }

    /// Cancels a subscription that was removed from the state, and tells `answer_queries` that it has ended.
    fn ended(&self, open: &OpenSubscription) {
        open.subscription.cancel();
        self.subscription_ended.notify_one();
        self.relay.node.counters.subscriptions_open.decrement();
    }

    fn lock(&self) -> MutexGuard<'_, SessionState> {
        self.state.lock()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.end();
        self.relay.node.counters.sessions_open.decrement();
    }
}

impl SessionState {
    /// Drops the rest of a subscription's query.
    fn drop_query(&mut self, ended: &Arc<Subscription>) {
        self.reads.retain(|read| {
            let subscription = match read {
                PendingRead::Query { subscription, .. } => subscription,
                PendingRead::Changes(reading) => reading.subscription(),
                PendingRead::Count(_) | PendingRead::Reconciliation(_) => return true,
            };
            !Arc::ptr_eq(subscription, ended)
        });
    }
}

/// Reads the type of a message, such as `REQ`, even if the rest is not valid JSON.
fn message_type(text: &[u8]) -> Option<String> {
    let members = text.trim_ascii_start().strip_prefix(b"[")?;
    serde_json::Deserializer::from_slice(members)
        .into_iter()
        .next()?
        .ok()
}

#[cfg(test)]
mod tests;
