//! Live queries and subscribers, as an app uses them.

use std::sync::Arc;

use esker_db_api::block_on;
use esker_events::{
    Event, EventFields as _, Events, Filter, Keys, NO_TAGS, Update,
    api::{Change, Clock},
};
use esker_testing::postgres::Database;

use crate::support::{TempStore, note, now, open, without_search};

async fn assert_readers_end_with_the_store(url: &str) {
    let events = open(url).await;
    let mut list = events.live([Filter::default()]).await.unwrap();
    let mut results = events.live([Filter::default()]).await.unwrap().into_stream();
    let mut subscriber = events.subscribe([Filter::default()]).await.unwrap();

    // The readers outlive the handle that has opened them.
    let store = Arc::clone(events.store());
    drop(events);
    store.insert(Arc::new(note(1))).await;
    assert_eq!(list.next().await.unwrap(), [Update::Inserted(0)]);
    while results.next().await.unwrap().unwrap().is_empty() {}

    let (updates, result, ()) = tokio::join!(list.next(), results.next(), store.close());
    assert_eq!(updates.unwrap(), []);
    assert!(result.is_none());
    assert!(matches!(subscriber.next().await, Some(Ok(Change::Accepted(_)))));
    assert!(subscriber.next().await.is_none());

    let closed = Events::on(store).unwrap();
    assert!(closed.subscribe([Filter::default()]).await.is_err());
}

#[tokio::test]
async fn live_20_readers_work_until_the_store_is_closed() {
    assert_readers_end_with_the_store("memory:").await;
    assert_readers_end_with_the_store(&TempStore::new().url).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn live_20_readers_work_until_the_store_is_closed_on_postgres() {
    assert_readers_end_with_the_store(&Database::new().url()).await;
}

#[tokio::test]
async fn live_16_a_reload_completes_although_every_call_is_cancelled() {
    let store = TempStore::new();
    let events = open(&store.url).await;
    let mut list = events.live([Filter::default().limit(600)]).await.unwrap();
    let mut subscriber = events.subscribe([Filter::default().since(4_199)]).await.unwrap();

    let author = Keys::from_seed(1);
    let notes = (0..4_200).map(|time| Arc::new(author.unsigned(1, time, NO_TAGS, "")));
    events.store().insert_batch(notes.collect()).await;
    // The last note was dispatched, so the list's buffer has overflowed.
    subscriber.next().await.unwrap().unwrap();

    // Like a GUI's thread, this one has no runtime that could complete the reads.
    let polling = std::thread::spawn(move || {
        let mut updates = None;
        esker_testing::poll_while!(updates.is_none(), updates = now(list.next()));
        assert_eq!(updates.unwrap().unwrap(), [Update::Reset]);

        let stored = block_on(events.query([Filter::default().limit(600)])).unwrap();
        assert!(list.events().iter().map(AsRef::as_ref).eq(&stored));
    });
    polling.join().unwrap();
}

#[tokio::test]
async fn live_21_an_event_leaves_the_results_at_its_expiration_and_an_older_one_moves_up() {
    for hide_expired in [true, false] {
        let clock = Clock::manual(100);
        let mut settings = without_search();
        settings.options.clock = clock.clone();
        settings.options.hide_expired = hide_expired;
        let events = esker_events::open_with("memory:", settings).await.unwrap();

        let expiring = |time| Keys::from_seed(1).sign(1, time, &[vec!["expiration", "110"]], "");
        events.insert_batch((2..10).map(expiring).chain([note(1)])).await;
        let mut results = events
            .live([Filter::default().limit(1)])
            .await
            .unwrap()
            .into_stream();
        assert_eq!(results.next().await.unwrap().unwrap(), [Arc::new(expiring(9))]);

        clock.set(109);
        assert!(now(results.next()).is_none());
        let (result, ()) = tokio::join!(results.next(), async { clock.set(110) });
        assert_eq!(result.unwrap().unwrap(), [Arc::new(note(1))]);
    }
}

fn accepted(change: Change) -> Event {
    match change {
        Change::Accepted(accepted) => Event::clone(&accepted.event),
        Change::Removed(removal) => panic!("expected an event, not {removal:?}"),
    }
}

#[tokio::test]
async fn live_22_a_subscriber_gets_the_matching_changes_of_all_handles_with_ephemeral_events() {
    let store = TempStore::new();
    let own = open(&store.url).await;
    let other = open(&store.url).await;
    let author = Keys::from_seed(1);

    for (time, writer) in [(1, &own), (2, &other)] {
        writer.insert(note(time + 10)).await.unwrap();
        let mut subscriber = own
            .subscribe([Filter::default().kinds([1, 20_001]).limit(1)])
            .await
            .unwrap();

        writer.insert(author.sign(7, time, NO_TAGS, "+")).await.unwrap();
        for event in [author.sign(20_001, time, NO_TAGS, "typing"), note(time)] {
            writer.insert(event.clone()).await.unwrap();
            assert_eq!(accepted(subscriber.next().await.unwrap().unwrap()), event);
        }

        let id = note(time).id();
        writer.delete([Filter::default().ids([id])]).await.unwrap();
        let change = subscriber.next().await.unwrap().unwrap();
        assert!(matches!(change, Change::Removed(removal) if removal.id == id));
    }
}

#[tokio::test]
async fn live_22_a_subscriber_that_falls_behind_is_told_and_continues() {
    let events = open("memory:").await;
    let mut slow = events.subscribe([Filter::default()]).await.unwrap();
    let mut notes = events.subscribe([Filter::default().kinds([1])]).await.unwrap();

    let typing = Arc::new(Keys::from_seed(1).sign(20_001, 1, NO_TAGS, ""));
    events.store().insert_batch(vec![typing; 4_097]).await;
    events.insert(note(1)).await.unwrap();
    notes.next().await.unwrap().unwrap();

    for _ in 0..4_096 {
        slow.next().await.unwrap().unwrap();
    }
    assert!(slow.next().await.unwrap().is_err());
    events.insert(note(2)).await.unwrap();
    assert_eq!(accepted(slow.next().await.unwrap().unwrap()), note(2));
}

#[tokio::test]
async fn live_13_a_handle_renews_its_registration_while_other_handles_keep_waking_it() {
    let store = TempStore::new();
    let clock = Clock::manual(0);
    let mut settings = without_search();
    settings.options.clock = clock.clone();
    let own = esker_events::open_with(&store.url, settings.clone())
        .await
        .unwrap();
    let other = esker_events::open_with(&store.url, settings).await.unwrap();
    let mut subscriber = own.subscribe([Filter::default()]).await.unwrap();

    // A registration lasts an hour. Ephemeral events reach only registered handles.
    for time in 0..12 {
        clock.advance(10 * 60);
        let typing = Keys::from_seed(1).sign(20_001, time, NO_TAGS, "");
        other.insert(typing.clone()).await.unwrap();
        assert_eq!(accepted(subscriber.next().await.unwrap().unwrap()), typing);
    }
}
