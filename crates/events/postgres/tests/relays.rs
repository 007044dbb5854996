//! Several relays on one database: they race, and each hears of the others' commits.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use esker_events_api::{EventStore, Options, Outcome, Rejection};
use esker_events_postgres::{DatabaseOptions, PostgresStore};
use esker_events_suite::world::{Log, Seen};
use esker_nostr::{Event, EventFields, Filter, Keys};
use esker_testing::{
    postgres::{Database, Pooler},
    thorough::scaled,
};

/// A store of its own, as each relay has one.
async fn relay(url: &str) -> (Arc<dyn EventStore>, Arc<Log>) {
    let store = PostgresStore::open(url, Options::default(), DatabaseOptions::default());
    let store: Arc<dyn EventStore> = Arc::new(store.await.unwrap());
    let log = Log::of(&store);
    (store, log)
}

fn event(author: u64, kind: u16, at: i64, tags: &[[&str; 2]]) -> Arc<Event> {
    let tags: Vec<_> = tags.iter().map(|tag| tag.to_vec()).collect();
    Arc::new(Keys::from_seed(author).sign(kind, at, &tags, ""))
}

/// The rounds of each race.
fn races() -> i64 {
    scaled(20, 60)
}

async fn everything(store: &Arc<dyn EventStore>) -> usize {
    store.query(Arc::from([Filter::default()])).await.unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w11_observers_hear_of_the_commits_of_all_relays_once_and_in_order() {
    let database = Database::new();
    two_relays_hear_of_each_other(&database.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn store_w11_a_transaction_pooler_may_stand_before_the_database() {
    let database = Database::new();
    let pooler = Pooler::start(&database);
    two_relays_hear_of_each_other(&pooler.url()).await;
}

async fn two_relays_hear_of_each_other(url: &str) {
    const EACH: i64 = 150;
    let one = relay(url).await;
    let two = relay(url).await;
    let write = |store: Arc<dyn EventStore>, author| async move {
        for at in 0..EACH {
            assert_eq!(store.insert(event(author, 1, at, &[])).await, Outcome::Stored);
        }
    };
    tokio::join!(write(one.0.clone(), 1), write(two.0.clone(), 2));
    // Nothing follows that would make a relay look at the log: the other's wake is enough.
    let total = usize::try_from(2 * EACH).unwrap();
    let [first, second] = [one.1.wait(total), two.1.wait(total)];
    assert_eq!(first.len(), total);
    assert_eq!(first, second);
    let offsets: Vec<i64> = first
        .iter()
        .map(|seen| match seen {
            Seen::Accepted(_, Some(offset)) => *offset,
            other => panic!("{other:?}"),
        })
        .collect();
    assert!(offsets.is_sorted_by(|a, b| a < b), "{offsets:?}");
    assert_eq!(everything(&one.0).await, total);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_w01_relays_that_race_leave_one_version() {
    let database = Database::new();
    let relays = [
        relay(&database.url()).await.0,
        relay(&database.url()).await.0,
        relay(&database.url()).await.0,
    ];
    for at in 0..races() {
        // Each relay offers its own version of this second, and the lowest id wins.
        let versions = ["a", "b", "c"].map(|tag| event(1, 30_000, at, &[["d", "x"], ["t", tag]]));
        let offer = |relay: usize| relays[relay].insert(versions[relay].clone());
        tokio::join!(offer(0), offer(1), offer(2));
        let winner = versions.iter().min_by_key(|version| version.id()).unwrap();
        for relay in &relays {
            let left = relay.query(Arc::from([Filter::default()])).await.unwrap();
            assert_eq!(left, [winner.json().clone()], "round {at}");
        }
    }
    assert_eq!(relays[0].stats().await.unwrap().events, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_d04_a_deletion_and_its_event_race_and_the_event_loses() {
    let database = Database::new();
    let one = relay(&database.url()).await.0;
    let two = relay(&database.url()).await.0;
    for at in 0..races() {
        let note = event(1, 1, at, &[]);
        let deletion = event(1, 5, at, &[["e", &note.id().to_string()]]);
        let (stored, deleted) = tokio::join!(one.insert(note.clone()), two.insert(deletion));
        assert!(
            matches!(stored, Outcome::Stored | Outcome::Rejected(Rejection::Deleted)),
            "{stored:?}"
        );
        assert_eq!(deleted, Outcome::Stored);
        assert_eq!(one.contains(vec![note.id()]).await.unwrap(), [false]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_d07_a_request_to_vanish_and_an_event_race_and_the_event_loses() {
    let database = Database::new();
    let one = relay(&database.url()).await.0;
    let two = relay(&database.url()).await.0;
    for author in 1..=races().unsigned_abs() {
        let vanish = event(author, 62, 100, &[["relay", "ALL_RELAYS"]]);
        tokio::join!(one.insert(vanish.clone()), two.insert(event(author, 1, 99, &[])));
        let left = one.query(Arc::from([Filter::default().authors([vanish.pubkey()])]));
        assert_eq!(left.await.unwrap(), [vanish.json().clone()], "round {author}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_l03_a_position_commits_with_the_callers_transaction_or_not_at_all() {
    let database = Database::new();
    let store = PostgresStore::open(&database.url(), Options::default(), DatabaseOptions::default())
        .await
        .unwrap();
    store.insert(event(1, 1, 1, &[])).await;
    let end = store.log().end().await.unwrap();
    let saved = async || store.log().position_of("bot".into()).await.unwrap();
    for commits in [false, true] {
        let mut transaction = store.database().begin().await.unwrap();
        PostgresStore::save_position_in(&mut transaction, "bot", end)
            .await
            .unwrap();
        assert_eq!(saved().await, None);
        if commits {
            transaction.commit().await.unwrap();
        } else {
            transaction.rollback().await.unwrap();
        }
        assert_eq!(saved().await, commits.then_some(end));
    }
}
