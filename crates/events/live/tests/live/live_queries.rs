//! Live queries: their events are always those that the store would give (LIVE-16).

use std::sync::Arc;

use esker_events_api::{Clock, EventStore, Filters, LogPage, Options as StoreOptions, PageLimits};
use esker_events_memory::MemoryStore;
use esker_live::{Dispatcher, LiveQuery, Options, Update};
use esker_nostr::{Event, EventFields, EventId, Filter, Keys};
use esker_testing::random::Random;

use crate::support::{all, event, kind_event, now};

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
fn catch_up(query: &mut LiveQuery, shown: &mut Vec<Option<EventId>>) {
    // With its budget, the runtime would pretend that nothing waits after a number of changes.
    while let Some(updates) = now(tokio::task::coop::unconstrained(query.next())) {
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
                catch_up(&mut query, &mut shown);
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
    catch_up(&mut query, &mut shown);
    assert_eq!(query.events().len(), 5000);
    drop(dispatcher);
    assert_eq!(query.next().await.unwrap(), [], "nothing follows");
}

#[tokio::test]
async fn live_16_a_live_query_cannot_search() {
    let (store, dispatcher) = observed();
    let search = r#"{"search":"word"}"#;
    for texts in [&[search][..], &["{}", search]] {
        let refused = LiveQuery::open(store.clone(), &dispatcher, filters(texts)).await;
        assert!(refused.unwrap_err().to_string().contains("do not support search"));
    }
}

#[tokio::test]
async fn live_16_each_commit_is_one_step_with_its_removals_and_the_events_that_move_up() {
    let (store, dispatcher) = observed();
    store.insert_batch(vec![event(1), kind_event(0, 2)]).await;
    let newest = filters(&[r#"{"limit":1}"#]);
    let mut query = LiveQuery::open(store.clone(), &dispatcher, newest).await.unwrap();

    store.insert(kind_event(0, 3)).await;
    store.insert(event(4)).await;
    store.delete(filters(&[r#"{"since":2}"#])).await.unwrap();
    dispatcher.flush();
    for (updates, shown) in [
        ([Update::Removed(0), Update::Inserted(0)], kind_event(0, 3)),
        ([Update::Inserted(0), Update::Removed(1)], event(4)),
        ([Update::Removed(0), Update::Inserted(0)], event(1)),
    ] {
        assert_eq!(query.next().await.unwrap(), updates);
        assert_eq!(query.events(), [shown]);
    }
}

#[tokio::test]
async fn live_16_a_page_of_the_log_that_is_no_whole_commit_is_not_shown() {
    let full_page = PageLimits::default().events;
    let ends_after_a_removal = (vec![kind_event(0, 2)], 1);
    let omits_an_event = (vec![kind_event(3, 1), event(1), kind_event(3, 2)], 1);
    let is_full = ((0..=full_page).map(event).collect(), full_page);

    for (commit, events) in [ends_after_a_removal, omits_an_event, is_full] {
        // The test feeds the dispatcher from the log, as a store does with the commits of another process.
        let store: Arc<dyn EventStore> = Arc::new(MemoryStore::open(StoreOptions::default()));
        let dispatcher = Dispatcher::start(&Options::default()).unwrap();
        store.insert(kind_event(0, 1)).await;
        let mut query = LiveQuery::open(store.clone(), &dispatcher, all()).await.unwrap();

        let before = store.log().end().await.unwrap();
        store.insert_batch(commit).await;
        let limits = PageLimits {
            events,
            ..PageLimits::default()
        };
        let Ok(LogPage::Changes { changes, .. }) = store.log().changes(Some(before), limits).await else {
            panic!("the log cannot be read");
        };
        dispatcher.observer()(&changes);

        query.next().await.unwrap();
        let shown: Vec<_> = query.events().iter().map(|event| event.json().clone()).collect();
        assert_eq!(shown, store.query(all()).await.unwrap());
    }
}

#[tokio::test]
async fn live_21_the_stream_begins_with_the_current_result_and_merges_waiting_changes() {
    fn shareable<T: Send + Sync + Unpin + std::fmt::Debug>(handle: T) -> T {
        handle
    }
    let (store, dispatcher) = observed();
    let query = LiveQuery::open(store.clone(), &dispatcher, all()).await.unwrap();
    let mut results = shareable(shareable(query).into_stream());
    assert_eq!(results.next().await.unwrap().unwrap(), []);
    assert!(now(results.next()).is_none());

    for number in 0..200 {
        store.insert(event(number)).await;
    }
    store.close().await;
    dispatcher.flush();
    assert_eq!(results.next().await.unwrap().unwrap().len(), 200);
    assert!(results.next().await.is_none());
}

#[tokio::test]
async fn live_21_the_first_result_includes_the_changes_since_the_query_was_opened() {
    let (store, dispatcher) = observed();
    store.insert(event(1)).await;
    let query = LiveQuery::open(store.clone(), &dispatcher, all()).await.unwrap();
    store.insert(event(2)).await;
    store.insert(event(3)).await;
    dispatcher.flush();

    let mut results = query.into_stream();
    assert_eq!(results.next().await.unwrap().unwrap(), [3, 2, 1].map(event));
    assert!(now(results.next()).is_none());
}

#[tokio::test]
async fn live_16_a_gap_is_not_filled_from_a_later_state_than_the_rest_of_the_result() {
    let (store, dispatcher) = observed();
    store.insert_batch((0..4).map(event).collect()).await;
    let newest = filters(&[r#"{"limit":2}"#]);
    let mut query = LiveQuery::open(store.clone(), &dispatcher, newest).await.unwrap();

    // The query for the first gap finds event 0, which never was next to event 2.
    store.delete(filters(&[r#"{"since":3}"#])).await.unwrap();
    store.delete(filters(&[r#"{"since":1}"#])).await.unwrap();
    query.next().await.unwrap();
    assert_eq!(query.events(), [event(0)]);
}

#[tokio::test]
async fn live_16_a_gap_is_filled_without_showing_a_part_of_a_later_commit() {
    let (store, dispatcher) = observed();
    store.insert_batch((0..2).map(event).collect()).await;
    let wanted = filters(&[r#"{"kinds":[1],"limit":1}"#, r#"{"kinds":[7]}"#]);
    let mut query = LiveQuery::open(store.clone(), &dispatcher, wanted).await.unwrap();

    // The later commit is longer than a page of the log.
    let reactions = PageLimits::default().events + 1;
    store.delete(filters(&[r#"{"since":1}"#])).await.unwrap();
    store
        .insert_batch((0..reactions).map(|n| kind_event(7, n)).collect())
        .await;
    query.next().await.unwrap();
    assert_eq!(query.events().len(), reactions + 1);
}

#[tokio::test]
async fn live_16_an_ephemeral_event_is_in_no_result() {
    let (store, dispatcher) = observed();
    let mut query = LiveQuery::open(store.clone(), &dispatcher, all()).await.unwrap();
    store.insert_batch(vec![kind_event(20_001, 2), event(1)]).await;
    assert_eq!(query.next().await.unwrap(), [Update::Inserted(0)]);
    assert_eq!(query.events(), [event(1)]);
}

#[tokio::test]
async fn live_16_a_reload_replaces_the_result_of_each_filter_and_then_follows_whole_commits() {
    // The dispatcher does not observe the store at first, so the query misses some changes.
    let store: Arc<dyn EventStore> = Arc::new(MemoryStore::open(StoreOptions::default()));
    let dispatcher = Dispatcher::start(&Options::default()).unwrap();
    store
        .insert_batch(vec![event(8), kind_event(0, 1), kind_event(7, 9)])
        .await;
    let wanted = filters(&[r#"{"kinds":[1],"limit":1}"#, r#"{"kinds":[0,7]}"#]);
    let mut query = LiveQuery::open(store.clone(), &dispatcher, wanted).await.unwrap();
    store.delete(filters(&[r#"{"since":8}"#])).await.unwrap();
    store.insert_batch(vec![event(2), event(3)]).await;

    // An empty batch signals a fail-over.
    dispatcher.observer()(&[]);
    assert_eq!(query.next().await.unwrap(), [Update::Reset]);
    assert_eq!(query.events(), [event(3), kind_event(0, 1)]);

    store.observe(dispatcher.observer());
    store.insert(kind_event(0, 4)).await;
    assert_eq!(
        query.next().await.unwrap(),
        [Update::Removed(1), Update::Inserted(0)]
    );
}

#[tokio::test]
async fn live_16_an_old_event_of_the_same_commit_does_not_take_the_place_of_the_next_match() {
    let (store, dispatcher) = observed();
    store.insert_batch(vec![event(3), event(5)]).await;
    let newest = filters(&[r#"{"kinds":[1],"limit":1}"#]);
    let mut query = LiveQuery::open(store.clone(), &dispatcher, newest).await.unwrap();

    let deletion = Keys::from_seed(1).sign(5, 6, &[vec!["e", &event(5).id().to_string()]], "");
    store.insert_batch(vec![Arc::new(deletion), event(1)]).await;
    query.next().await.unwrap();
    assert_eq!(query.events(), [event(3)]);
}

#[tokio::test]
async fn live_16_a_query_reloads_if_the_log_has_forgotten_the_removals_that_it_needs() {
    let clock = Clock::manual(0);
    let options = StoreOptions {
        clock: clock.clone(),
        ..StoreOptions::default()
    };
    let store: Arc<dyn EventStore> = Arc::new(MemoryStore::open(options));
    let dispatcher = Dispatcher::start(&Options::default()).unwrap();
    store.observe(dispatcher.observer());
    store.insert_batch((0..4).map(event).collect()).await;
    let newest = filters(&[r#"{"limit":2}"#]);
    let mut query = LiveQuery::open(store.clone(), &dispatcher, newest).await.unwrap();

    store.delete(filters(&[r#"{"since":3}"#])).await.unwrap();
    store.delete(filters(&[r#"{"since":1}"#])).await.unwrap();
    clock.advance(365 * 86_400);
    store.delete_expired().await.unwrap();
    assert_eq!(query.next().await.unwrap(), [Update::Reset]);
    assert_eq!(query.events(), [event(0)]);
}
