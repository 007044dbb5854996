//! Handlers: code that decides about events inside a write turn (RELAY-51).

use std::{borrow::Cow, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use esker_db_api::BoxFuture;
use esker_events_api::{Outcome, Refused};
use esker_events_turn::Turn;
use esker_nostr::{Event, EventFields};
use futures_util::FutureExt as _;
use tokio::time::timeout;

use crate::{
    client::Client,
    counters::Refusal,
    node::{AdmissionError, Node},
    policy::{self, Answer, Policy, Stage},
    reason::Reason,
    settings::is_withdrawal,
};

/// The time after which a handler is dropped, and its turn rolled back.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The refusal of an event from another relay that a handler wants.
pub(crate) const CLIENTS_ONLY: &str = "this relay takes such events only from its own clients";

/// Any error of a handler. It rolls the turn back, and the events are answered with `error:`. After a [`Refused`], only the
/// event that it names gets its outcome, and the others are handled again.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// Decides about events inside a write turn. The decision sees every earlier commit of every node, and commits together with the
/// events, state and jobs that the handler writes. `examples/handler.rs` has one.
///
/// It gets the events that have passed the write policies, and those that hooks print. Mirrors refuse the events that it wants,
/// and imports bypass it. All other writers wait for it, so it must not wait for anything but the turn. It has ten seconds.
pub trait Handler: Send + Sync {
    /// Returns `true` for the events that it decides about. The first handler that wants an event gets it. This is asked for every
    /// event, and must not block.
    fn wants(&self, node: &Node, event: &Event) -> bool;

    /// The most events that share a turn. A turn's queries do not see its own writes, so the default is 1.
    fn batch(&self) -> usize {
        1
    }

    /// Inserts the events that it accepts, and returns an answer for each event, in order. Everything that it has written
    /// commits unless it returns an error.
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
    /// The client that sent it. `None` for the answer of a hook.
    pub client: Option<Arc<Client>>,
}

/// A handler's answer about one event. Texts begin with a standard prefix such as `restricted:`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Handled {
    /// It has inserted the event, with this outcome.
    Inserted(Outcome),
    /// It has acted on the event without storing it.
    Accepted(Cow<'static, str>),
    /// It refuses the event.
    Refused(Cow<'static, str>),
}

/// The handlers of a relay: its own, then the added ones.
pub(crate) struct Handlers {
    pub(crate) node: Arc<Node>,
    list: Vec<Arc<dyn Handler>>,
}

impl Handlers {
    pub(crate) fn new(node: &Arc<Node>, list: Vec<Arc<dyn Handler>>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            list,
        })
    }

    /// The write policy that keeps mirrors from bypassing the handlers.
    pub(crate) fn policy(self: &Arc<Self>) -> Arc<dyn Policy> {
        let handlers = Arc::clone(self);
        let from_clients = policy::from_fn(Stage::BeforeSignature, move |offered| {
            let is_mirrored = offered.client.is_none() && !is_withdrawal(offered.event.kind());
            if !is_mirrored || handlers.wanting(offered.event).is_none() {
                return Answer::ACCEPT;
            }

            let node = &handlers.node;
            let admitted = node.extensions.visibility.admits(node, offered.event);
            let admitted = admitted.unwrap_or_else(|| Err(Reason::blocked(CLIENTS_ONLY)));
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

    pub(crate) fn batch(&self, handler: usize) -> usize {
        self.list[handler].batch().max(1)
    }

    /// Lets a handler decide about events in a turn of their own.
    pub(crate) async fn commit(
        &self,
        handler: usize,
        events: &[Incoming],
    ) -> Result<Vec<Handled>, HandlerError> {
        self.node.is_full().await;
        let mut turn = self.node.begin().await?;
        let answers = self.handle(handler, &mut turn, events).await?;
        turn.commit().await?;
        // The commit stands, whatever happens here.
        let committed = AssertUnwindSafe(async { self.list[handler].committed(&self.node).await });
        let _ = timeout(TIME_LIMIT, committed.catch_unwind()).await;
        Ok(answers)
    }

    async fn handle(
        &self,
        handler: usize,
        turn: &mut Turn<'_>,
        events: &[Incoming],
    ) -> Result<Vec<Handled>, HandlerError> {
        let work = AssertUnwindSafe(async { self.list[handler].handle(&self.node, turn, events).await });
        let ended = timeout(TIME_LIMIT, work.catch_unwind()).await;
        let answers = ended
            .map_err(|_| "a handler took too long")?
            .map_err(|_| "a handler panicked")??;
        if answers.len() != events.len() {
            return Err("a handler did not answer each event".into());
        }
        Ok(answers)
    }

    /// Inserts events in the caller's turn, each through the handler that wants it. Returns the answers in order.
    pub(crate) async fn insert(
        &self,
        turn: &mut Turn<'_>,
        events: &[Arc<Event>],
    ) -> Result<Vec<Handled>, HandlerError> {
        let wanted: Vec<_> = events.iter().map(|event| self.wanting(event)).collect();
        let (node, mut answers) = (&*self.node, Vec::new());
        let mut is_open = vec![true; events.len()];
        for (index, event) in events.iter().enumerate() {
            let admitted = node
                .extensions
                .visibility
                .admits_answer(node, event, Some(node.clock.now()));
            match admitted.await {
                Err(AdmissionError::Refused(reason)) => {
                    answers.push((index, Handled::Refused(reason.into())));
                    is_open[index] = false;
                }
                other => other?,
            }
        }
        for handler in [None].into_iter().chain((0..self.list.len()).map(Some)) {
            let indexes: Vec<_> = (0..events.len())
                .filter(|index| is_open[*index] && wanted[*index] == handler)
                .collect();
            for part in indexes.chunks(handler.map_or(usize::MAX, |handler| self.batch(handler))) {
                let own = part
                    .iter()
                    .map(|index| node.mark_reply(Arc::clone(&events[*index])));
                let handled = match handler {
                    None => turn
                        .insert_verified(own.collect())
                        .await?
                        .into_iter()
                        .map(Handled::Inserted)
                        .collect(),
                    Some(handler) => {
                        let incoming: Vec<_> = own.map(|event| Incoming { event, client: None }).collect();
                        self.handle(handler, turn, &incoming).await?
                    }
                };
                answers.extend(part.iter().copied().zip(handled));
            }
        }
        answers.sort_by_key(|(index, _)| *index);
        Ok(answers.into_iter().map(|(_, answer)| answer).collect())
    }
}

/// The event that a handler's error blames, if it is one of so many.
pub(crate) fn blamed(error: &HandlerError, events: usize) -> Option<&Refused> {
    error
        .downcast_ref::<Refused>()
        .filter(|refused| refused.index < events)
}
