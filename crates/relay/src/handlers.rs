//! Handlers: code that decides about events inside a write turn (RELAY-51).
//!
//! Events come from clients, from mirrors and from hooks. Within [`Handlers`], a handler is identified by its index in
//! the list.

use std::{borrow::Cow, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use esker_db_api::BoxFuture;
use esker_events::{Turn, TurnError};
use esker_events_api::{Outcome, Refused};
use esker_nostr::{Event, EventFields};
use futures_util::FutureExt as _;
use tokio::time::timeout;

use crate::{
    client::Client,
    counters::Refusal,
    node::{AdmissionError, Node},
    policy::{self, Answer, Policy, Stage},
    reason::PrefixedReason,
    settings::is_withdrawal,
};

/// The time after which a handler is dropped, and its turn rolled back.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The reason for refusing a mirrored event that a handler wants.
pub(crate) const CLIENTS_ONLY: &str = "this relay takes such events only from its own clients";

/// Any error of a handler. It rolls the turn back, and the events are answered with `error:`.
///
/// The error [`Refused`] is an exception, because it blames one event of the batch. That event is answered with the
/// outcome in the error, and the other events are handled again.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// Decides about events inside a write turn. The decision sees every earlier commit of every node, and commits together with the
/// events, state and jobs that the handler writes. `examples/handler.rs` has one.
///
/// A handler gets the events that have passed the write policies, and those that hooks print. Mirrors refuse the
/// events that it wants, and imports bypass it. All other writers wait for a handler, so it must not wait for
/// anything but the turn. It times out after ten seconds.
pub trait Handler: Send + Sync {
    /// Returns `true` if this handler decides about the event. The first handler that wants an event gets it.
    /// The relay calls this for every event, so it must not block.
    fn wants(&self, node: &Node, event: &Event) -> bool;

    /// The most events that share a turn. A turn's queries do not see its own writes, so the default is 1.
    fn batch(&self) -> usize {
        1
    }

    /// Inserts the acceptable events, and returns a decision for each event, in order. All writes to the turn commit
    /// unless this returns an error.
    fn handle<'a>(
        &'a self,
        node: &'a Node,
        turn: &'a mut Turn<'_>,
        events: &'a [Incoming],
    ) -> BoxFuture<'a, Result<Vec<Handled>, HandlerError>>;

    /// Runs after the commit, before clients get the answers.
    fn committed<'a>(&'a self, _node: &'a Node) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// An event for a handler. Its signature is valid.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Incoming {
    /// The event.
    pub event: Arc<Event>,
    /// The client that sent it. `None` for an event that a hook has printed.
    pub client: Option<Arc<Client>>,
}

/// A handler's decision about one event. Texts begin with a standard prefix such as `restricted:`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Handled {
    /// The handler inserted the event, with this outcome.
    Inserted(Outcome),
    /// The handler acted on the event without storing it.
    Accepted(Cow<'static, str>),
    /// The handler refused the event.
    Refused(Cow<'static, str>),
}

/// The handlers of a relay, with the built-in ones first.
pub(crate) struct Handlers {
    pub(crate) node: Arc<Node>,
    list: Vec<Arc<dyn Handler>>,
    built_in: usize,
}

impl Handlers {
    pub(crate) fn new(
        node: &Arc<Node>,
        built_in: Vec<Arc<dyn Handler>>,
        added: Vec<Arc<dyn Handler>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            built_in: built_in.len(),
            list: [built_in, added].concat(),
        })
    }

    /// Begins a turn for one handler, or with `None` for any of them. If a handler that an application has added may
    /// run, the turn gets longer time limits than the relay's own code does (RELAY-214).
    pub(crate) async fn begin(&self, handler: Option<usize>) -> Result<Turn<'_>, TurnError> {
        let is_built_in = match handler {
            Some(handler) => handler < self.built_in,
            None => self.list.len() == self.built_in,
        };
        if is_built_in {
            self.node.begin_short().await
        } else {
            self.node.begin().await
        }
    }

    /// The write policy that keeps mirrors from bypassing the handlers. Mirrored events reach no handler, so the policy
    /// refuses those that a handler wants, unless they are withdrawals or the rules of rooms admit them.
    pub(crate) fn policy(self: &Arc<Self>) -> Arc<dyn Policy> {
        let handlers = Arc::clone(self);
        let from_clients = policy::from_fn(Stage::BeforeSignature, move |offered| {
            let is_mirrored = offered.client.is_none() && !is_withdrawal(offered.event.kind());
            if !is_mirrored || handlers.wanting(offered.event).is_none() {
                return Answer::ACCEPT;
            }

            let node = &handlers.node;
            // The rules of rooms can decide about a mirrored event without a turn. If it does not concern rooms,
            // another handler wants it, so it is refused.
            let admitted = node.extensions.visibility.admits(node, offered.event);
            let admitted = admitted.unwrap_or_else(|| Err(PrefixedReason::blocked(CLIENTS_ONLY)));
            Answer::of(Refusal::Policy, admitted)
        });
        Arc::new(from_clients)
    }

    /// The index of the handler that wants an event.
    pub(crate) fn wanting(&self, event: &Event) -> Option<usize> {
        self.list
            .iter()
            .position(|handler| handler.wants(&self.node, event))
    }

    /// The most events that this handler takes at once.
    pub(crate) fn batch(&self, handler: usize) -> usize {
        self.list[handler].batch().max(1)
    }

    /// Begins a turn, lets a handler decide about the events, and commits. Returns the decisions in order.
    pub(crate) async fn commit(
        &self,
        handler: usize,
        events: &[Incoming],
    ) -> Result<Vec<Handled>, HandlerError> {
        // Ask now whether the disk is full. The node caches the answer, and handlers read it with `Node::was_full`.
        // Inside the turn, asking the store could wait for that same turn.
        self.node.refresh_is_full().await;

        let mut turn = self.begin(Some(handler)).await?;
        let decisions = self.handle(handler, &mut turn, events).await?;
        turn.commit().await?;

        // The turn has committed, so a panic or a timeout in this callback must not change the decisions.
        let committed = AssertUnwindSafe(async { self.list[handler].committed(&self.node).await });
        let _ = timeout(TIME_LIMIT, committed.catch_unwind()).await;
        Ok(decisions)
    }

    /// Runs a handler. A timeout, a panic or a wrong number of decisions becomes an error.
    async fn handle(
        &self,
        handler: usize,
        turn: &mut Turn<'_>,
        events: &[Incoming],
    ) -> Result<Vec<Handled>, HandlerError> {
        let work = AssertUnwindSafe(async { self.list[handler].handle(&self.node, turn, events).await });
        let result = timeout(TIME_LIMIT, work.catch_unwind()).await;
        let decisions = result
            .map_err(|_| "a handler took too long")?
            .map_err(|_| "a handler panicked")??;

        if decisions.len() != events.len() {
            return Err("a handler did not answer each event".into());
        }
        Ok(decisions)
    }

    /// Inserts the events that a hook has printed, each through the handler that wants it. The caller owns the turn and
    /// commits it. Returns the decisions in order.
    pub(crate) async fn insert(
        &self,
        turn: &mut Turn<'_>,
        events: &[Arc<Event>],
    ) -> Result<Vec<Handled>, HandlerError> {
        let handler_of: Vec<_> = events.iter().map(|event| self.wanting(event)).collect();
        let node = &*self.node;
        let mut decisions = Vec::new();

        // First refuse the replies that their parents' rooms do not accept.
        let mut is_admitted = vec![true; events.len()];
        for (index, event) in events.iter().enumerate() {
            let admitted = node
                .extensions
                .visibility
                .admits_reply(node, event, Some(node.clock.now()));
            match admitted.await {
                Err(AdmissionError::Refused(reason)) => {
                    decisions.push((index, Handled::Refused(reason.into())));
                    is_admitted[index] = false;
                }
                other => other?,
            }
        }

        // The events that no handler wants go first, and then those of each handler.
        for handler in [None].into_iter().chain((0..self.list.len()).map(Some)) {
            let indexes: Vec<_> = (0..events.len())
                .filter(|index| is_admitted[*index] && handler_of[*index] == handler)
                .collect();
            for batch in indexes.chunks(handler.map_or(usize::MAX, |handler| self.batch(handler))) {
                let marked_events = batch
                    .iter()
                    .map(|index| node.mark_reply(Arc::clone(&events[*index])));
                let handled = match handler {
                    None => turn
                        .insert_verified(marked_events.collect())
                        .await?
                        .into_iter()
                        .map(Handled::Inserted)
                        .collect(),
                    Some(handler) => {
                        let incoming: Vec<_> = marked_events
                            .map(|event| Incoming { event, client: None })
                            .collect();
                        self.handle(handler, turn, &incoming).await?
                    }
                };
                decisions.extend(batch.iter().copied().zip(handled));
            }
        }

        decisions.sort_by_key(|(index, _)| *index);
        Ok(decisions.into_iter().map(|(_, answer)| answer).collect())
    }
}

/// Returns the refusal in a handler's error, if it names one of the batch's `event_count` events.
pub(crate) fn blamed(error: &HandlerError, event_count: usize) -> Option<&Refused> {
    error
        .downcast_ref::<Refused>()
        .filter(|refused| refused.index < event_count)
}
