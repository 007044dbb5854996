//! Live queries: their events are always those that the store would give (LIVE-16).

use std::sync::Arc;

use esker_events_api::{EventStore, Filters, Options as StoreOptions};
use esker_events_memory::MemoryStore;
use esker_live::{Dispatcher, LiveQuery, Options, Update};
use esker_nostr::{Event, EventFields, EventId, Filter, Keys};
use esker_testing::random::Random;

use crate::support::now;

/// A store whose dispatcher observes it.
fn observed() -> (Arc<dyn EventStore>, Dispatcher) {
    let store: Arc<dyn EventStore> = Arc::new(MemoryStore::open(StoreOptions::default()));
    let dispatcher = Dispatcher::start(&Options::default()).unwrap();
    store.observe(dispatcher.observer());
    (store, dispatcher)
}

fn filters(texts: &[&str]) -> Filters {
    texts
        .iter()
        .map(|text| Filter::parse(text.as_bytes()).unwrap())
        .collect()
}

fn ids(events: &[Arc<Event>]) -> Vec<EventId> {
    events.iter().map(|event| event.id()).collect()
}

/// Applies everything that waits, and checks each update against the events.
async fn catch_up(query: &mut LiveQuery, shown: &mut Vec<Option<EventId>>) {
    loop {
        // Otherwise the runtime pretends that nothing waits after a number of answers.
        tokio::task::yield_now().await;
        let Some(updates) = now(query.next()) else { return };
        for update in updates.unwrap() {
            match update {
                Update::Inserted(index) => shown.insert(index, None),
                Update::Removed(index) => drop(shown.remove(index)),
                Update::Reset => *shown = vec![None; query.events().len()],
            }
        }
        let events = ids(query.events());
        assert_eq!(shown.len(), events.len());
        for (shown, event) in shown.iter_mut().zip(&events) {
            assert_eq!(
                *shown.get_or_insert(*event),
                *event,
                "an update named another index"
            );
        }
    }
}

#[tokio::test]
async fn live_16_a_live_query_gives_what_the_store_would() {
    let cases = [
        &[r#"{"kinds":[1],"limit":3}"#][..],
        &[r#"{"kinds":[1]}"#],
        &[r#"{"kinds":[1],"limit":2}"#, r##"{"#t":["x"],"limit":4}"##],
        &[r#"{"limit":1}"#, r#"{"kinds":[30000]}"#],
        &[r#"{"kinds":[1],"since":4,"until":9,"limit":2}"#],
        &[r#"{"limit":0}"#],
    ];
    for (seed, texts) in (1..).zip(cases) {
        let (store, dispatcher) = observed();
        let mut random = Random::new(seed);
        let mut change = async |number: u64| {
            let author = Keys::from_seed(1 + random.below(2) as u64);
            let at = i64::try_from(random.below(12)).unwrap();
            let tags = [vec!["t", "x"], vec!["d", "a"]];
            let tags = &tags[..random.below(3)];
            if random.below(3) > 0 {
                let kind = [1, 1, 7, 30_000][random.below(4)];
                store
                    .insert(Arc::new(author.sign(kind, at, tags, &number.to_string())))
                    .await;
            } else {
                let text = format!(r#"{{"until":{at},"limit":1}}"#);
                store.delete(filters(&[&text])).await.unwrap();
            }
        };
        for number in 0..10 {
            change(number).await;
        }
        let wanted = filters(texts);
        let mut query = LiveQuery::open(store.clone(), &dispatcher, wanted.clone())
            .await
            .unwrap();
        let mut shown = vec![None; query.events().len()];
        for number in 10..300 {
            change(number).await;
            if number % 3 == 0 {
                dispatcher.flush();
                catch_up(&mut query, &mut shown).await;
                let stored = store.query(wanted.clone()).await.unwrap();
                let found: Vec<_> = query.events().iter().map(|event| event.json().clone()).collect();
                assert_eq!(found, stored, "{texts:?} after change {number}");
            }
        }
    }
}

#[tokio::test]
async fn live_16_a_live_query_that_lags_begins_again() {
    let (store, dispatcher) = observed();
    let mut query = LiveQuery::open(store.clone(), &dispatcher, filters(&["{}"]))
        .await
        .unwrap();
    let author = Keys::from_seed(1);
    let notes = (0..5000).map(|at| Arc::new(author.unsigned(1, at, &[] as &[Vec<&str>], "")));
    store.insert_batch(notes.collect()).await;
    dispatcher.flush();
    let mut shown = Vec::new();
    catch_up(&mut query, &mut shown).await;
    assert_eq!(query.events().len(), 5000);
    drop(dispatcher);
    assert_eq!(query.next().await.unwrap(), [], "nothing follows");
}

#[tokio::test]
async fn live_16_a_live_query_cannot_search() {
    let (store, dispatcher) = observed();
    let refused = LiveQuery::open(store, &dispatcher, filters(&[r#"{"search":"word"}"#])).await;
    assert!(
        refused
            .err()
            .unwrap()
            .to_string()
            .contains("do not support search")
    );
}
