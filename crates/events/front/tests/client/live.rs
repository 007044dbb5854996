//! Live queries and subscribers, as an app uses them.

use std::sync::Arc;

use esker_db_api::block_on;
use esker_db_sqlite::rusqlite::Connection;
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
async fn live_20_a_subscriber_outlives_other_readers_and_gets_each_change_before_the_end() {
    let store = TempStore::new();
    // With the feature `search`, another store wraps this one.
    let events = esker_events::open(&store.url).await.unwrap();
    let other = open(&store.url).await;
    let list = events.live([Filter::default()]).await.unwrap();
    let mut subscriber = events.subscribe([Filter::default()]).await.unwrap();

    // A second handle on the same store has its own observer.
    let second = Events::on(Arc::clone(events.store())).unwrap();
    drop((list, second.subscribe([Filter::default()]).await.unwrap()));

    for (time, writer) in [(1, &events), (2, &other), (3, &other)] {
        writer.insert(note(time)).await.unwrap();
    }
    second.close().await;
    for time in 1..=3 {
        assert_eq!(accepted(subscriber.next().await.unwrap().unwrap()), note(time));
    }
    assert!(subscriber.next().await.is_none());
    assert!(events.live([Filter::default()]).await.is_err());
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
        let preset = without_search().options(|options| {
            options.clock = clock.clone();
            options.hide_expired = hide_expired;
        });
        let events = preset.open("memory:").await.unwrap();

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

#[tokio::test]
async fn live_21_each_event_of_each_filter_leaves_at_its_own_second() {
    let clock = Clock::manual(100);
    let preset = without_search().options(|options| {
        options.clock = clock.clone();
        options.hide_expired = false;
    });
    let events = preset.open("memory:").await.unwrap();
    let expiring = |kind, time, expiration: i64| {
        Keys::from_seed(1).sign(kind, time, &[vec!["expiration", &expiration.to_string()]], "")
    };

    // The order of expiration is not that of the result, and some events expire in consecutive seconds.
    let stored = [
        (1, 1, 130),
        (7, 2, 102),
        (1, 3, 101),
        (1, 4, 120),
        (7, 5, 120),
        (1, 6, 140),
    ];
    events
        .insert_batch(stored.map(|(kind, time, expiration)| expiring(kind, time, expiration)))
        .await;
    clock.set(101);
    let filters = [1, 7].map(|kind| Filter::default().kinds([kind]));
    let mut results = events.live(filters).await.unwrap().into_stream();
    let times =
        |result: Vec<Arc<Event>>| -> Vec<_> { result.iter().map(|event| event.created_at()).collect() };
    assert_eq!(times(results.next().await.unwrap().unwrap()), [6, 5, 4, 2, 1]);

    // A new event joins the order of expiration.
    events.insert(expiring(1, 7, 119)).await.unwrap();
    assert_eq!(times(results.next().await.unwrap().unwrap()), [7, 6, 5, 4, 2, 1]);

    for (second, left) in [
        (102, &[7, 6, 5, 4, 1][..]),
        (119, &[6, 5, 4, 1]),
        (120, &[6, 1]),
        // A reader that is late gets one result for both expirations.
        (140, &[]),
    ] {
        if second <= 120 {
            clock.set(second - 1);
            assert!(now(results.next()).is_none(), "before {second}");
        }
        clock.set(second);
        let result = now(results.next()).expect("the result is ready at that second");
        assert_eq!(times(result.unwrap().unwrap()), left);
    }

    // A new event may expire before all others.
    for (time, expiration) in [(8, 160), (9, 150)] {
        events.insert(expiring(1, time, expiration)).await.unwrap();
        assert_eq!(times(results.next().await.unwrap().unwrap())[0], time);
    }
    clock.set(150);
    assert_eq!(times(now(results.next()).unwrap().unwrap().unwrap()), [8]);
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

    let typing = Arc::new(typing(1));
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
async fn live_22_a_subscriber_keeps_its_filters_and_its_buffer_after_a_gap() {
    let events = without_search().index_tag("title");
    let events = events.open("memory:").await.unwrap();
    let titled = Filter::default().long_tag("title", ["Dune"]);
    let filters = [Filter::default().kinds([20_001]), titled];
    let mut slow = events.subscribe(filters).await.unwrap();
    let mut notes = events.subscribe([Filter::default().kinds([1])]).await.unwrap();
    let typing = Arc::new(typing(1));

    for (time, changes) in [(1, 4_097), (2, 4_096), (3, 4_097)] {
        events
            .store()
            .insert_batch(vec![Arc::clone(&typing); changes])
            .await;
        // Once this note has been dispatched, so has the batch.
        events.insert(note(time)).await.unwrap();
        notes.next().await.unwrap().unwrap();

        for _ in 0..4_096 {
            assert_eq!(accepted(slow.next().await.unwrap().unwrap()).kind(), 20_001);
        }
        if changes > 4_096 {
            assert!(slow.next().await.unwrap().is_err());
        }
    }

    let book = Keys::from_seed(1).sign(9, 1, &[vec!["title", "Dune"]], "");
    events.insert_batch([note(4), book.clone()]).await;
    events.close().await;
    assert_eq!(accepted(slow.next().await.unwrap().unwrap()), book);
}

fn typing(time: i64) -> Event {
    Keys::from_seed(1).sign(20_001, time, NO_TAGS, "")
}

async fn assert_ephemeral_events_reach_each_handle(url: &str) {
    let mut subscribers = Vec::new();
    for _ in 0..2 {
        subscribers.push(open(url).await.subscribe([Filter::default()]).await.unwrap());
    }
    let writer = open(url).await;
    writer.insert_batch([1, 2, 3].map(typing)).await;
    writer.insert(typing(4)).await.unwrap();

    for mut subscriber in subscribers {
        for time in 1..=4 {
            assert_eq!(accepted(subscriber.next().await.unwrap().unwrap()), typing(time));
        }
    }
}

#[tokio::test]
async fn live_14_each_ephemeral_event_of_a_batch_reaches_each_handle_that_listens() {
    assert_ephemeral_events_reach_each_handle(&TempStore::new().url).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn live_14_each_ephemeral_event_of_a_batch_reaches_each_handle_that_listens_on_postgres() {
    assert_ephemeral_events_reach_each_handle(&Database::new().url()).await;
}

#[tokio::test]
async fn live_14_a_subscriber_that_starts_under_a_write_lock_registers_after_it() {
    let store = TempStore::new();
    let other = open(&store.url).await;
    let own = open(&format!("{}&busy_timeout_ms=86400000", store.url)).await;

    // This event is still in the table, because a third handle listens.
    let third = open(&store.url).await;
    let _listener = third.subscribe([Filter::default()]).await.unwrap();
    other.insert(typing(0)).await.unwrap();

    let blocker = Connection::open(&store.path).unwrap();
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    let mut subscriber = own.subscribe([Filter::default()]).await.unwrap();
    blocker.execute_batch("ROLLBACK").unwrap();

    // This write waits behind the registration.
    own.insert(note(1)).await.unwrap();
    other.insert(typing(2)).await.unwrap();
    own.close().await;
    for event in [note(1), typing(2)] {
        assert_eq!(accepted(subscriber.next().await.unwrap().unwrap()), event);
    }
}

#[tokio::test]
async fn live_13_a_handle_renews_its_registration_while_other_handles_keep_waking_it() {
    let store = TempStore::new();
    let clock = Clock::manual(0);
    let preset = without_search().options(|options| {
        options.clock = clock.clone();
    });
    let own = preset.clone().open(&store.url).await.unwrap();
    let other = preset.open(&store.url).await.unwrap();
    let mut subscriber = own.subscribe([Filter::default()]).await.unwrap();

    // A registration lasts an hour. Ephemeral events reach only registered handles.
    for time in 0..12 {
        clock.advance(10 * 60);
        let typing = typing(time);
        other.insert(typing.clone()).await.unwrap();
        assert_eq!(accepted(subscriber.next().await.unwrap().unwrap()), typing);
    }
}
