//! The end of an app's readers, on a store that does not report its own end.

use std::sync::Arc;

use esker_events_api::{
    BoxFuture, Change, ChangeLog, Clock, Error, EventStore, Filters, Observer, Options, Outcome, Page,
    Position, Query, Refused, Stats,
};
use esker_events_memory::MemoryStore;
use esker_live::internal::LiveStore;
use esker_nostr::{Event, EventId, PublicKey};

use crate::support::{all, event};

/// Forwards only the required methods, so its [`EventStore::closed`] never resolves.
struct MinimalWrapper(MemoryStore);

impl EventStore for MinimalWrapper {
    fn insert_batch(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Vec<Outcome>> {
        self.0.insert_batch(events)
    }
    fn insert_together(&self, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Refused>> {
        self.0.insert_together(events)
    }
    fn contains(&self, ids: Vec<EventId>) -> BoxFuture<'_, Result<Vec<bool>, Error>> {
        self.0.contains(ids)
    }
    fn page(&self, query: Query) -> BoxFuture<'_, Result<Page, Error>> {
        self.0.page(query)
    }
    fn count(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        self.0.count(filters)
    }
    fn snapshot(&self, filters: Filters, max: usize) -> BoxFuture<'_, Result<Vec<Position>, Error>> {
        self.0.snapshot(filters, max)
    }
    fn delete(&self, filters: Filters) -> BoxFuture<'_, Result<u64, Error>> {
        self.0.delete(filters)
    }
    fn delete_expired(&self) -> BoxFuture<'_, Result<u64, Error>> {
        self.0.delete_expired()
    }
    fn authors_missing_outbox(&self) -> BoxFuture<'_, Result<Vec<PublicKey>, Error>> {
        self.0.authors_missing_outbox()
    }
    fn stats(&self) -> BoxFuture<'_, Result<Stats, Error>> {
        self.0.stats()
    }
    fn observe(&self, observer: Observer) {
        self.0.observe(observer);
    }
    fn log(&self) -> &dyn ChangeLog {
        self.0.log()
    }
    fn close(&self) -> BoxFuture<'_, ()> {
        self.0.close()
    }
}

#[tokio::test]
async fn live_20_closing_the_handle_ends_the_readers_of_any_store() {
    let store = Arc::new(MinimalWrapper(MemoryStore::open(Options::default())));
    let live = LiveStore::new(store.clone(), Clock::system());
    let mut query = live.query(all()).await.unwrap();
    let mut subscriber = live.subscribe(all()).unwrap();
    store.insert(event(1)).await;
    query.next().await.unwrap();

    live.close().await;
    assert!(matches!(subscriber.next().await, Some(Ok(Change::Accepted(_)))));
    assert!(subscriber.next().await.is_none());
    assert_eq!(query.next().await.unwrap(), []);
}
