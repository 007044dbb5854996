//! Faults of the database.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use esker_events_api::{EventStore, Options, Outcome};
use esker_events_postgres::{DatabaseOptions, PostgresStore};
use esker_events_suite::world::{Log, Seen};
use esker_nostr::{Event, EventFields, Filter, Keys};
use esker_testing::postgres::Database;

fn event(kind: u16, at: i64, tags: &[Vec<String>]) -> Arc<Event> {
    Arc::new(Keys::from_seed(1).sign(kind, at, tags, ""))
}

async fn open(database: &Database) -> Arc<dyn EventStore> {
    let url = database.url();
    let store = PostgresStore::open(&url, Options::default(), DatabaseOptions::default());
    Arc::new(store.await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w08_an_event_that_the_database_refuses_does_not_affect_the_others() {
    let database = Database::new();
    let store = open(&database).await;
    let log = Log::of(&store);
    let client = database.client().await;
    // The event itself is written before its tag is refused.
    let refuse = "ALTER TABLE esker.event_tags ADD CHECK (kind <> 7)";
    client.batch_execute(refuse).await.unwrap();
    let tag = || vec!["t".to_owned(), "x".to_owned()];
    let (note, refused, other) = (event(1, 1, &[tag()]), event(7, 2, &[tag()]), event(1, 3, &[]));
    let delete = event(5, 4, &[vec!["e".to_owned(), note.id().to_string()]]);
    let batch = [&note, &refused, &note, &other, &delete].map(Arc::clone);
    let outcomes = store.insert_batch(batch.to_vec()).await;
    assert!(
        matches!(
            outcomes[..],
            [
                Outcome::Stored,
                Outcome::Failed(_),
                Outcome::Duplicate,
                Outcome::Stored,
                Outcome::Stored
            ]
        ),
        "{outcomes:?}"
    );
    let left = store.query(Arc::from([Filter::default()])).await.unwrap();
    assert_eq!(left, [delete.json().clone(), other.json().clone()]);
    let seen = log.wait(4);
    let ids: Vec<_> = seen
        .iter()
        .map(|seen| match seen {
            Seen::Accepted(id, Some(_)) => (*id, true),
            Seen::Accepted(id, None) | Seen::Removed(id) => (*id, false),
        })
        .collect();
    assert_eq!(
        ids,
        [
            (note.id(), true),
            (other.id(), true),
            (note.id(), false),
            (delete.id(), true)
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w09_after_lost_connections_the_store_goes_on() {
    let database = Database::new();
    let store = open(&database).await;
    let log = Log::of(&store);
    let mut stored = 0;
    for at in 0..40 {
        let note = event(1, at, &[]);
        if at % 10 == 5 {
            let (outcome, ()) = tokio::join!(store.insert(note.clone()), database.cut_connections());
            assert!(
                matches!(outcome, Outcome::Stored | Outcome::Failed(_)),
                "{outcome:?}"
            );
        }
        // A retry tells whether the first try was committed.
        let mut outcome = store.insert(note.clone()).await;
        while let Outcome::Failed(_) = outcome {
            outcome = store.insert(note.clone()).await;
        }
        assert!(
            matches!(outcome, Outcome::Stored | Outcome::Duplicate),
            "{outcome:?}"
        );
        stored += 1;
    }
    // Observers also hear of an event whose commit got no answer.
    let seen = log.wait(stored);
    assert_eq!(seen.len(), stored);
    assert_eq!(store.count(Arc::from([Filter::default()])).await.unwrap(), 40);
}
