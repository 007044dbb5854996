//! Opens an app's live queries and subscribers, and observes the store only while there are any (STORE-I04).

use std::sync::{Arc, Mutex, PoisonError, Weak};

use esker_events_api::{Clock, Error, EventStore, Filters, Observing};
use futures_util::FutureExt as _;

use crate::{
    Dispatcher, LiveQuery, Options, Subscriber,
    change_feed::{AttachedDispatcher, ChangeFeed},
    observer::Delivery,
};

/// A store with the dispatcher that its live queries and subscribers share.
pub struct LiveStore {
    store: Arc<dyn EventStore>,
    clock: Clock,
    /// The feeds own the dispatcher, so its thread ends when the last feed is dropped.
    dispatcher: Mutex<Weak<AttachedDispatcher>>,
}

impl LiveStore {
    /// Wraps a store without touching it. The clock decides when events expire.
    pub fn new(store: Arc<dyn EventStore>, clock: Clock) -> Self {
        Self {
            store,
            clock,
            dispatcher: Mutex::default(),
        }
    }

    /// Opens a live query.
    pub async fn query(&self, filters: Filters) -> Result<LiveQuery, Error> {
        let feed = self.feed(filters, Delivery::Batches)?;
        LiveQuery::on(Arc::clone(&self.store), feed, self.clock.clone()).await
    }

    /// Subscribes to the matching changes.
    pub fn subscribe(&self, filters: Filters) -> Result<Subscriber, Error> {
        self.feed(filters, Delivery::Changes).map(Subscriber::new)
    }

    fn feed(&self, filters: Filters, delivery: Delivery) -> Result<ChangeFeed, Error> {
        if self.store.closed().now_or_never().is_some() {
            return Err(Error::Closed);
        }
        let attached = self.attach()?;
        Ok(ChangeFeed::new(&*self.store, &attached.dispatcher, filters, delivery).owning(attached))
    }

    /// Returns the running dispatcher, or starts one.
    fn attach(&self) -> Result<Arc<AttachedDispatcher>, Error> {
        let mut running = self.dispatcher.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(attached) = running.upgrade() {
            return Ok(attached);
        }

        let options = Options {
            search: self.store.has_search(),
            ..Options::default()
        };
        let dispatcher = Dispatcher::start(&options).map_err(|error| Error::Engine(Box::new(error)))?;
        let observer = dispatcher.observer();
        let attached = Arc::new(AttachedDispatcher {
            _observing: Observing::new(&self.store, move |changes| observer(changes)),
            dispatcher,
        });
        *running = Arc::downgrade(&attached);
        Ok(attached)
    }
}
