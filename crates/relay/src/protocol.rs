//! The Nostr protocol: the messages of each connection, and the state that all connections share.
//!
//! This file has the shared state, `Relay`. The module `connection` runs one WebSocket connection, and `session`
//! handles its messages. Incoming events go through `ingest` into the event store, and the dispatcher delivers each
//! committed event to the open subscriptions.

mod authentication;
pub(crate) mod connection;
pub(crate) mod fair_queue;
mod ingest;
mod query_permits;
mod reply;
mod repoll;
mod session;
pub(crate) mod slow_queries;
pub(crate) mod store_watch;

use std::sync::Arc;

use esker_events_api::Observing;
use esker_live::{Budget, Dispatcher, Options};
use tokio::sync::{Notify, watch};

use self::{ingest::Ingest, query_permits::QueryPermits, slow_queries::SlowQueries};
use crate::{
    error::Error,
    handlers::Handlers,
    limits::Limits,
    node::Node,
    policy::{Policies, ReadPolicy},
};

/// The phases of a relay, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The relay serves.
    Running,
    /// Connections answer the messages that they have read, then close.
    Draining,
    /// The remaining connections end at once.
    Ended,
}

/// What the connections of one relay share.
pub(crate) struct Relay {
    pub(crate) node: Arc<Node>,
    pub(crate) limits: Limits,
    pub(crate) dispatcher: Dispatcher,
    ingest: Ingest,
    #[cfg(feature = "media")]
    pub(crate) policies: Arc<Policies>,
    pub(crate) query_permits: Arc<QueryPermits>,
    read_policies: Vec<Arc<dyn ReadPolicy>>,
    pub(crate) slow_queries: SlowQueries,
    /// The current phase, which tasks await with `reached`.
    pub(crate) phase: watch::Sender<Phase>,
    /// Notified to close all connections when the store cannot be reached.
    cut_off: Notify,
    /// Passes the store's commits to the dispatcher until it is dropped.
    _observing: Observing,
}

impl Relay {
    /// Starts the dispatcher, and the threads of `Ingest`, which verify incoming events. They use the store on the
    /// current runtime.
    ///
    /// `memory` is the budget for all connections, which the relays of one process share.
    pub(crate) fn start(
        handlers: &Arc<Handlers>,
        policies: Arc<Policies>,
        read_policies: Vec<Arc<dyn ReadPolicy>>,
        memory: Arc<Budget>,
    ) -> Result<Arc<Self>, Error> {
        let node = Arc::clone(&handlers.node);
        let limits = node.settings().fixed.limits.clone();
        let options = Options {
            memory,
            search: node.store.has_search(),
            ..Options::default()
        };
        let dispatcher = Dispatcher::start(&options).map_err(Error::Thread)?;
        let observer = dispatcher.observer();

        Ok(Arc::new(Self {
            _observing: Observing::new(&node.store, move |changes| observer(changes)),
            #[cfg(feature = "media")]
            policies: Arc::clone(&policies),
            ingest: Ingest::start(&limits, policies, handlers)?,
            // With two permits for each of the store's readers, a reader finds its next query as soon as it is free.
            query_permits: QueryPermits::new(2 * node.store.readers()),
            node,
            limits,
            dispatcher,
            read_policies,
            slow_queries: SlowQueries::default(),
            phase: watch::Sender::new(Phase::Running),
            cut_off: Notify::new(),
        }))
    }

    /// Returns when the relay has reached this phase or a later one.
    pub(crate) async fn reached(&self, phase: Phase) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.phase.subscribe().wait_for(|now| *now >= phase).await;
    }

    /// Ends the remaining connections and the threads.
    pub(crate) fn end(&self) {
        self.phase.send_replace(Phase::Ended);
        self.ingest.close();
    }
}
