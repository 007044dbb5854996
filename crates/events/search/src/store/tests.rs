//! The timing of an index. Its tasks run on the test's paused clock, and not in the background.

use esker_events_api::Options;
use esker_events_memory::MemoryStore;
use esker_nostr::Keys;
use tokio::time::{Instant, sleep};

use super::*;

fn note(time: i64) -> Arc<Event> {
    Arc::new(Keys::from_seed(1).unsigned::<&str>(1, time, &[], "word"))
}

/// A store whose index is in memory, and the task that writes it. Nothing reads the newest events.
async fn with_folder_task(mode: IndexerMode, budget: Duration) -> (SearchStore, Arc<Indexer>) {
    let store: Arc<dyn EventStore> = Arc::new(MemoryStore::open(Options::default()));
    let (indexer, writer) = Indexer::open(Arc::clone(&store), None, mode).await.unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(Arc::clone(&indexer).keep_folder(writer));

    let running = RunningIndexer {
        indexer: Arc::clone(&indexer),
        tasks: Mutex::new(tasks),
    };
    let store = SearchStore {
        mode,
        running: OnceCell::from(running),
        ..SearchStore::new(store, None, budget)
    };
    (store, indexer)
}

/// Lets some seconds pass, and returns the number of events in the index.
async fn indexed_after(indexer: &Indexer, seconds: u64) -> u64 {
    sleep(Duration::from_secs(seconds)).await;
    indexer.folder().last_commit().unwrap().0.num_docs()
}

#[tokio::test(start_paused = true)]
async fn store_s09_a_clients_index_follows_each_way_of_inserting() {
    let (store, indexer) = with_folder_task(IndexerMode::Client, Duration::MAX).await;
    assert_eq!(indexed_after(&indexer, 5).await, 0);

    store.insert(note(1)).await;
    assert_eq!(indexed_after(&indexer, 5).await, 1);
    store.insert_batch(vec![note(2)]).await;
    assert_eq!(indexed_after(&indexer, 5).await, 2);
    store.insert_together(vec![note(3)]).await.unwrap();
    assert_eq!(indexed_after(&indexer, 5).await, 3);
}

#[tokio::test(start_paused = true)]
async fn store_s09_a_clients_index_looks_for_other_commits_every_thirty_seconds() {
    let (store, indexer) = with_folder_task(IndexerMode::Client, Duration::MAX).await;
    assert_eq!(indexed_after(&indexer, 5).await, 0);

    // Like another process, this insert bypasses the wrapper.
    store.store.insert(note(1)).await;
    assert_eq!(indexed_after(&indexer, 24).await, 0);
    assert_eq!(indexed_after(&indexer, 4).await, 1);
}

#[tokio::test(start_paused = true)]
async fn store_s10_a_search_waits_for_exactly_its_budget() {
    let budget = Duration::from_secs(7);
    let (store, _) = with_folder_task(IndexerMode::Server, budget).await;

    let began = Instant::now();
    let found = store.query([Filter::default().search("word")].into()).await;
    assert!(matches!(found, Err(Error::SearchNotReady)));
    assert_eq!(began.elapsed(), budget);
}
