//! An exact copy of a stored event skips the writer, but never changes an outcome.

use std::sync::Arc;

use esker_db_sqlite::rusqlite::Connection;
use esker_events::{Error, Event, EventFields as _, Events, Keys, NO_TAGS, Options, Outcome, Rejection};
use esker_events_api::Clock;
use esker_events_sqlite::{Settings, SqliteStore};
use esker_testing::poll_while;

use crate::support::{TempStore, note, now, open};

/// A store with `note(1)`, whose copies skip the writer.
async fn with_note(store: &TempStore, options: Options) -> (Events, SqliteStore) {
    // A copy needs a free reader, and background work may hold one.
    let mut settings = Settings::small();
    settings.database.readers = 2;
    settings.background_removal = false;
    let engine = SqliteStore::open(&store.path, options, settings).unwrap();
    let events = Events::on(Arc::new(engine.clone())).unwrap();
    assert_eq!(events.insert(note(1)).await.unwrap(), Outcome::Stored);

    let writes = engine.database().stats().writes;
    assert_eq!(events.insert(note(1)).await.unwrap(), Outcome::Duplicate);
    assert_eq!(engine.database().stats().writes, writes);
    (events, engine)
}

fn deletion() -> Event {
    Keys::from_seed(1).sign(5, 2, &[vec!["e", &note(1).id().to_string()]], "")
}

#[tokio::test]
async fn store_w15_a_stored_id_with_a_forged_signature_is_invalid() {
    let store = TempStore::new();
    let (events, _) = with_note(&store, Options::default()).await;

    let forged = Keys::from_seed(1).unsigned(1, 1, NO_TAGS, "glacier");
    assert_eq!(forged.id(), note(1).id());
    assert!(matches!(events.insert(forged).await, Err(Error::Invalid(_))));

    events.close().await;
    assert!(matches!(events.insert(note(1)).await, Err(Error::Store(_))));
    let results = events.insert_batch([note(2)]).await;
    assert!(matches!(results[..], [Err(Error::Store(_))]), "{results:?}");
}

#[tokio::test]
async fn store_w15_a_copy_does_not_overtake_a_pending_deletion() {
    let store = TempStore::new();
    let (events, _) = with_note(&store, Options::default()).await;

    let blocker = Connection::open(&store.path).unwrap();
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert!(now(events.insert(deletion())).is_none());
    let mut copy = Box::pin(events.insert(note(1)));
    assert!(now(&mut copy).is_none());

    drop(blocker);
    assert_eq!(copy.await.unwrap(), Outcome::Rejected(Rejection::Deleted));
}

#[tokio::test]
async fn store_w15_a_copy_does_not_overtake_a_pending_group() {
    let store = TempStore::new();
    let (events, _) = with_note(&store, Options::default()).await;

    let blocker = Connection::open(&store.path).unwrap();
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    assert!(now(events.insert_together([deletion()])).is_none());
    assert!(!events.store().is_known_duplicate(&note(1)));
}

#[tokio::test]
async fn store_w15_a_copy_is_not_verified_once_an_insert_of_this_handle_has_followed_the_event() {
    let store = TempStore::new();
    // With the feature `search`, another store wraps this one.
    let events = esker_events::open(&format!("{}&readers=8", store.url))
        .await
        .unwrap();
    events.insert(note(1)).await.unwrap();

    // Only a copy that skips the verification can pass with this signature.
    let unsigned = Keys::from_seed(1).unsigned(1, 2, NO_TAGS, "");
    let other = open(&store.url).await;
    other.store().insert(Arc::new(unsigned.clone())).await;
    assert!(matches!(
        events.insert(unsigned.clone()).await,
        Err(Error::Invalid(_))
    ));

    events.insert_together([note(3)]).await.unwrap();
    // The search index may be using every reader that is open.
    poll_while!(events.insert(unsigned.clone()).await.ok() != Some(Outcome::Duplicate));
    events.close().await;
}

#[tokio::test]
async fn store_w15_a_copy_of_an_event_that_another_handle_deleted_is_rejected() {
    let store = TempStore::new();
    let (events, _) = with_note(&store, Options::default()).await;

    open(&store.url).await.insert(deletion()).await.unwrap();
    assert_eq!(
        events.insert(note(1)).await.unwrap(),
        Outcome::Rejected(Rejection::Deleted)
    );
}

#[tokio::test]
async fn store_w15_a_copy_of_an_expired_or_vanished_event_is_rejected_before_the_sweep() {
    let store = TempStore::new();
    let clock = Clock::manual(99);
    let options = Options {
        clock: clock.clone(),
        ..Options::default()
    };
    let (events, _) = with_note(&store, options).await;
    let author = Keys::from_seed(1);

    let expiring = author.sign(1, 1, &[vec!["expiration", "100"]], "");
    events.insert(expiring.clone()).await.unwrap();
    assert_eq!(events.insert(expiring.clone()).await.unwrap(), Outcome::Duplicate);
    clock.set(100);
    assert_eq!(
        events.insert(expiring).await.unwrap(),
        Outcome::Rejected(Rejection::Expired)
    );

    events
        .insert(author.sign(62, 2, &[vec!["relay", "ALL_RELAYS"]], ""))
        .await
        .unwrap();
    assert_eq!(
        events.insert(note(1)).await.unwrap(),
        Outcome::Rejected(Rejection::Vanished)
    );
}
