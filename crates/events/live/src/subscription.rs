//! The subscription of one `REQ`. It joins stored and live events so that each arrives once (LIVE-10).
//!
//! A live event that is held back stays in the subscription, but reserves its space with `Outbound::reserve`. Later
//! `Outbound::push_reserved` fills that space, or `Outbound::release` frees it.
//!
//! Two modules extend that:
//!
//! - `changes.rs`: a subscription to changes also holds each live event back until it is durable.
//! - `replacement.rs`: a `REQ` that reuses an id takes over from its *predecessor* without a gap.

mod changes;
mod replacement;
mod sent_offsets;

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use esker_nostr::{RelayMessage, message::Completeness};
use tokio::sync::watch;

use self::sent_offsets::SentOffsets;
use crate::{Frame, Outbound, Sink, outbound::ReservedSpace};

/// One `REQ`: it sends the stored events, `EOSE`, then the live events, each event once, whatever the timing.
///
/// A subscription is *in force* once the dispatcher has handled its registration, and all events dispatched
/// after that are live events. A limit cuts only the stored events. If the query takes its snapshot later, an
/// event can come from both sides. So the subscription remembers the offsets of sent stored events that may
/// still be dispatched, and drops their second copy. Events are dispatched in ascending order of offsets, so
/// each event lets it forget the smaller ones.
///
/// Live events are held back until [`stored_done`](Self::stored_done). Meanwhile they count against the
/// limits of the connection's [`Outbound`].
///
/// The subscription must be registered with the dispatcher before its query begins.
pub struct Subscription {
    id: Box<str>,
    /// The beginning of each event's message.
    head: Arc<str>,
    kind: SubscriptionKind,
    outbound: Arc<Outbound>,
    state: Mutex<SubscriptionState>,
}

/// The message that has opened a subscription.
enum SubscriptionKind {
    Req,
    /// `CHANGES`, which follows the change log. Each event's message has its offset after the head.
    Changes {
        /// Publishes the newest offset that waits for a flush.
        flush_requests: watch::Sender<i64>,
    },
}

struct SubscriptionState {
    phase: Phase,
    /// True while a successor waits to take over. Meanwhile this subscription takes live events, but no stored ones.
    is_replaced: bool,
    /// The subscription that this one replaces once it is in force.
    predecessor: Option<Arc<Subscription>>,
    on_in_force: Option<InForceCallback>,
    sent: SentOffsets,
    /// Live events up to this offset may be sent. It is `i64::MAX` for a `REQ`, which waits for no flush.
    flushed_to: i64,
    /// The live events that wait for the end of the stored events or for a flush, in the order of their arrival.
    held: Vec<HeldEvent>,
}

type InForceCallback = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The query is sending stored events, and live events are held back.
    Stored,
    /// The stored events are complete, and live events are sent.
    Live,
    Cancelled,
}

struct HeldEvent {
    offset: Option<i64>,
    frame: Frame,
}

impl Subscription {
    /// A subscription that waits for its stored events.
    pub fn new(id: &str, outbound: Arc<Outbound>) -> Self {
        Self {
            id: id.into(),
            head: Frame::head(id),
            kind: SubscriptionKind::Req,
            outbound,
            state: Mutex::new(SubscriptionState {
                phase: Phase::Stored,
                is_replaced: false,
                predecessor: None,
                on_in_force: None,
                sent: SentOffsets::default(),
                flushed_to: i64::MAX,
                held: Vec::new(),
            }),
        }
    }

    /// The id that the client chose.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The connection's buffer.
    pub fn outbound(&self) -> &Arc<Outbound> {
        &self.outbound
    }

    /// Sets a callback for when the dispatcher begins to serve the subscription. It runs on the dispatcher's
    /// thread, where it must not block.
    #[must_use]
    pub fn when_in_force(self, then: impl FnOnce() + Send + 'static) -> Self {
        self.lock().on_in_force = Some(Box::new(then));
        self
    }

    /// Sends one page of stored events, each with its offset ([`esker_events_api::Page::offsets`]). Returns
    /// `false` if the query should end, because the subscription has ended.
    pub fn stored(&self, events: impl IntoIterator<Item = (i64, Bytes)>) -> bool {
        let mut state = self.lock();
        if !state.takes_stored() {
            return false;
        }

        let pushed = self.outbound.push_all(events.into_iter().map(|(offset, body)| {
            state.sent.add(offset);
            Frame::Event {
                head: self.head_at(Some(offset)),
                body,
                live: false,
            }
        }));
        if !pushed {
            self.end(&mut state);
        }
        pushed
    }

    /// Ends the stored part: sends `EOSE` with the hint `completeness`, then the live events that were held back. Later
    /// ones are sent as they come. Returns `false` if the subscription has ended or was replaced.
    pub fn stored_done(&self, completeness: Option<Completeness>) -> bool {
        self.end_stored(&RelayMessage::Eose(&self.id, completeness), None)
    }

    /// Like [`stored_done`](Self::stored_done), but tells the client that more may match after an `AUTH`.
    pub fn stored_done_before_auth(&self, completeness: Option<Completeness>) -> bool {
        self.end_stored(&RelayMessage::EoseBeforeAuth(&self.id, completeness), None)
    }

    /// Sends the message that ends the stored events, and switches to live events. Returns `false` if the
    /// subscription has ended or was replaced. All live events up to `complete_to` count as duplicates.
    fn end_stored(&self, message: &RelayMessage<'_>, complete_to: Option<i64>) -> bool {
        let mut state = self.lock();
        if !state.takes_stored() {
            return false;
        }
        if !self.outbound.push(Frame::Text(message.to_json())) {
            self.end(&mut state);
            return false;
        }

        state.phase = Phase::Live;
        state.sent.complete_to = complete_to;
        self.send_held(&mut state);
        true
    }

    /// Holds a live event back in reserved space. Returns `false` if the connection's buffer is closed or full.
    fn hold_back(&self, state: &mut SubscriptionState, event: HeldEvent) -> bool {
        if !self.outbound.reserve(event.frame.len()) {
            return false;
        }

        let offset = event.offset;
        state.held.push(event);
        if let SubscriptionKind::Changes { flush_requests } = &self.kind
            && let Some(offset) = offset
        {
            flush_requests.send_replace(offset);
        }
        true
    }

    /// Sends the held events up to `flushed_to`, except those that the query has already sent.
    fn send_held(&self, state: &mut SubscriptionState) {
        let flushed = state
            .held
            .partition_point(|held| held.offset <= Some(state.flushed_to));
        let later = state.held.split_off(flushed);
        let held = std::mem::replace(&mut state.held, later);

        let (duplicates, held): (Vec<_>, Vec<_>) = held
            .into_iter()
            .partition(|held| state.sent.take_duplicate(held.offset));
        self.discard(duplicates);
        self.outbound
            .push_reserved(held.into_iter().map(|held| held.frame));
    }

    /// Ends the subscription. After this returns, only frames that are queued already are sent.
    pub fn cancel(&self) {
        self.end(&mut self.lock());
    }

    /// `true` if its query is no longer needed, because the subscription was cancelled or replaced, or its
    /// connection ended.
    pub fn is_cancelled(&self) -> bool {
        let state = self.lock();
        state.is_replaced || state.phase == Phase::Cancelled
    }

    /// Ends this subscription, and the predecessors that it has yet to replace.
    fn end(&self, state: &mut SubscriptionState) {
        self.end_alone(state);
        state.end_predecessors();
    }

    /// Ends only this subscription.
    fn end_alone(&self, state: &mut SubscriptionState) {
        state.phase = Phase::Cancelled;
        self.discard(std::mem::take(&mut state.held));
    }

    /// Drops events that were held back, and frees their reserved space.
    fn discard(&self, events: Vec<HeldEvent>) {
        self.outbound.release(ReservedSpace {
            frames: events.len(),
            bytes: events.into_iter().map(|held| held.frame.len()).sum(),
        });
    }

    fn follows_changes(&self) -> bool {
        matches!(self.kind, SubscriptionKind::Changes { .. })
    }

    /// Returns the head of the frame for the event at this offset.
    fn head_at(&self, offset: Option<i64>) -> Arc<str> {
        match offset.filter(|_| self.follows_changes()) {
            None => Arc::clone(&self.head),
            Some(offset) => format!("{}{offset},", self.head).into(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, SubscriptionState> {
        self.state
            .lock()
            .expect("nothing panics while it holds this lock")
    }
}

impl SubscriptionState {
    fn takes_stored(&self) -> bool {
        self.phase == Phase::Stored && !self.is_replaced
    }
}

impl Sink for Subscription {
    fn on_registered(&self, last: Option<i64>) {
        let (predecessor, on_in_force) = {
            let mut state = self.lock();
            state.sent.begin_live_after(last);
            (state.predecessor.take(), state.on_in_force.take())
        };

        if let Some(predecessor) = predecessor {
            predecessor.yield_to_successor();
        }
        if let Some(on_in_force) = on_in_force {
            on_in_force();
        }
    }

    fn deliver(&self, offset: Option<i64>, event: &Bytes) {
        // A subscription to changes follows the log, which has no ephemeral events.
        if self.follows_changes() && offset.is_none() {
            return;
        }

        let mut state = self.lock();
        if state.phase == Phase::Cancelled
            || (state.phase == Phase::Live && state.sent.take_duplicate(offset))
        {
            return;
        }

        let frame = Frame::Event {
            head: self.head_at(offset),
            body: event.clone(),
            live: true,
        };
        let has_space = if state.phase == Phase::Live && !self.follows_changes() {
            self.outbound.push(frame)
        } else {
            self.hold_back(&mut state, HeldEvent { offset, frame })
        };
        if !has_space {
            self.end(&mut state);
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.cancel();
    }
}
