//! The end of an app's readers.

use std::sync::Arc;

use esker_events_api::{Change, Clock, EventStore, Options};
use esker_events_memory::MemoryStore;
use esker_live::LiveStore;

use crate::support::{all, event};

#[tokio::test]
async fn live_20_closing_the_store_ends_its_readers() {
    let store = Arc::new(MemoryStore::open(Options::default()));
    let live = LiveStore::new(store.clone(), Clock::system());
    let mut query = live.query(all()).await.unwrap();
    let mut subscriber = live.subscribe(all()).unwrap();
    store.insert(event(1)).await;
    query.next().await.unwrap();

    store.close().await;
    assert!(matches!(subscriber.next().await, Some(Ok(Change::Accepted(_)))));
    assert!(subscriber.next().await.is_none());
    assert_eq!(query.next().await.unwrap(), []);
}
