//! The protocol state of one connection: it handles the client's messages, and knows nothing of sockets.
//!
//! An `EVENT` goes to [`super::ingest`]. A `REQ` takes three steps:
//!
//! 1. [`admission`] checks its filters, and narrows them to what the client may read.
//! 2. `subscriptions.rs` registers them with the dispatcher, which delivers live events. This comes before the first
//!    read, so that no event falls between the stored ones and the live ones.
//! 3. [`queries`] reads the stored events page by page, and [`eose`] ends them with `EOSE`.
//!
//! [`counts`] answers a `COUNT`, and [`auth`] an `AUTH`. [`changes`] reads events in the order in which they were stored,
//! and [`reconciliation`] answers the `NEG-*` messages.

mod admission;
mod auth;
mod changes;
mod counts;
mod eose;
mod filters;
mod queries;
mod reconciliation;
mod refusals;
mod subscriptions;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use esker_events_api::{EventStore, Selection};
use esker_live::{Charge, Frame, Outbound, Registration, Subscription};
use esker_nostr::{ClientMessage, Filter, PublicKey, RelayMessage, SortedList};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};

use self::{
    eose::{AuthWait, TwoPartAnswer},
    queries::PendingRead,
};
use super::{Relay, fair_queue::Share, ingest::Publisher, reply};
use crate::{
    client::Client,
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
    registration_permits: Arc<Semaphore>,
    /// The connection's share of the store's readers.
    query_share: Share,
    /// Wakes `answer_queries` when `SessionState::reads` has grown.
    read_queued: Notify,
    /// Notified when a subscription has ended; it may be the one that is being answered.
    subscription_ended: Notify,
}

#[derive(Default)]
struct SessionState {
    /// The subscriptions by their ids.
    open: HashMap<Box<str>, OpenSubscription>,
    reconciliations: HashMap<Box<str>, reconciliation::OpenReconciliation>,
    /// Numbers the reconciliations, because a client may reuse an id.
    reconciliations_begun: u64,
    /// The requests that wait for their next page from the store. They take turns.
    reads: VecDeque<PendingRead>,
    /// The keys with which requests were admitted. If one of them is banned, the client's requests end.
    admitted_keys: SortedList<PublicKey>,
    /// How often the client has lost rights since it connected. A request notes this count when it is admitted, and is
    /// refused if the count has changed while it waited.
    revocations: u32,
    /// The same count for subscriptions for signers. They survive the loss of the right to read, but not a ban.
    signer_revocations: u32,
    /// The memory of the replies that read plugins have cached for the client.
    plugin_reply_memory: Option<Charge>,
    /// The wait for an `AUTH`, during which the `EOSE` of a request for private events is withheld.
    auth_wait: AuthWait,
    has_ended: bool,
}

/// An open subscription.
struct OpenSubscription {
    subscription: Arc<Subscription>,
    memory: Charge,
    registration: Registration,
    /// True if a `CHANGES` has opened it, and false for a `REQ`.
    follows_changes: bool,
    /// True if it only waits for the messages of a remote signer or a wallet, which needs no right to read (RELAY-175).
    is_for_signer: bool,
    /// Set if it was opened without a key, and an `AUTH` adds its private events (RELAY-216).
    two_part_answer: Option<TwoPartAnswer>,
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
            registration_permits: Arc::new(Semaphore::new(REGISTERING_MAX as usize)),
            query_share: Share::default(),
            read_queued: Notify::new(),
            subscription_ended: Notify::new(),
        }
    }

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
            ClientMessage::Event(raw) => self.handle_event(raw).await,
            ClientMessage::Req { id, filters } => {
                if let Err(reason) = self.handle_req(&id, filters).await {
                    self.close(&id);
                    self.refuse(&id, &reason);
                }
            }
            ClientMessage::Count { id, filters } => {
                if let Err(reason) = self.handle_count(&id, filters).await {
                    self.refuse(&id, &reason);
                }
            }
            ClientMessage::Changes { id, query } => self.changes(&id, query).await,
            ClientMessage::Close(id) => self.close(&id),
            ClientMessage::Auth(raw) => self.handle_auth(raw).await,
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
        state.has_ended = true;
        state.reconciliations.clear();
        let open = std::mem::take(&mut state.open);
        // The reads are dropped after the lock is released.
        let _reads = std::mem::take(&mut state.reads);
        drop(state);

        for open in open.into_values() {
            self.cancel_removed(&open);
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
            let _ = self.outbound.room().await;
        }
    }

    async fn handle_event(&self, raw: &[u8]) {
        self.relay.node.counters.events.increment();
        let incoming = self.publisher.receive(raw).await;
        self.relay.ingest.enqueue(incoming).await;
    }

    /// Admits a `REQ`, opens its subscription, and queues its query. The error is the reason for its `CLOSED`.
    async fn handle_req(&self, id: &str, mut filters: Vec<Filter>) -> Result<(), PrefixedReason> {
        let limits = &self.relay.limits;
        let admitted = self.admit_req(&mut filters).await?;

        // Admission may have waited for a read policy, so the limits come from a new snapshot.
        let settings = self.relay.node.snapshot();
        let group = self.group(&settings);

        let membership = &self.relay.node.extensions.membership;
        if membership.asks_for_invite(&settings, &filters) {
            self.send_invite(id, &filters).await?;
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

    /// Sends an invite to the relay, if the client may have one. That is not a stored event: it is created on request,
    /// and sent before the query's results.
    async fn send_invite(&self, id: &str, filters: &[Filter]) -> Result<(), PrefixedReason> {
        let node = &self.relay.node;
        let membership = &node.extensions.membership;
        if let Some(invite) = membership.invite_event(node, &self.keys(), filters).await? {
            self.outbound.push(Frame::Event {
                head: Frame::head(id),
                body: invite.json().clone(),
                live: false,
            });
        }
        Ok(())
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

    fn visibility(&self) -> Visibility {
        self.relay.node.visibility(self.keys())
    }

    /// Returns the group of the client's keys, whose limits replace the relay's (RELAY-27).
    fn group<'s>(&self, settings: &'s Settings) -> Option<&'s Group> {
        let access = settings.access(&self.client.keys());
        settings.group_of(access.keys())
    }

    fn charge(&self, bytes: usize) -> Charge {
        let mut memory = Charge::new(self.outbound.account());
        memory.set(bytes);
        memory
    }

    fn send(&self, message: &RelayMessage<'_>) {
        self.outbound.push(reply::frame(message));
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
    /// Removes the pending read of a subscription that has ended.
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

#[cfg(test)]
mod tests;
