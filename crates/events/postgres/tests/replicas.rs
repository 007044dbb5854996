//! Queries on real standbys that lag, stop, or belong to another store (STORE-K11).

#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use esker_events_api::{Check, EventStore, Options};
use esker_events_postgres::{DatabaseOptions, PostgresStore};
use esker_nostr::{Event, EventFields as _, Filter, Keys};
use esker_testing::{poll_while, postgres::Server};
use tokio::time::sleep;

const MOMENT: Duration = Duration::from_millis(20);

async fn open(url: &str, cached_bytes: u64) -> PostgresStore {
    let options = Options {
        cached_bytes,
        ..Options::default()
    };
    PostgresStore::open(url, options, DatabaseOptions::default())
        .await
        .unwrap()
}

/// Notes that another relay writes, each with a topic of its own.
struct Notes {
    writer: PostgresStore,
    stored: Vec<Arc<Event>>,
    topic: i64,
}

impl Notes {
    async fn new(url: &str) -> Self {
        Self {
            writer: open(url, 0).await,
            stored: Vec::new(),
            topic: 0,
        }
    }

    async fn add(&mut self) {
        self.topic += 1;
        let note =
            Arc::new(Keys::from_seed(1).sign(1, self.topic, &[vec!["t", &self.topic.to_string()]], ""));
        self.writer
            .insert_together(vec![Arc::clone(&note)])
            .await
            .unwrap();
        self.stored.insert(0, note);
    }

    /// Asserts that a relay finds them all, and returns whether a replica has helped.
    async fn are_found(&self, relay: &PostgresStore) -> bool {
        let before = relay.replica_reads();
        let notes = Filter::default().kinds([1]);
        let expected: Vec<_> = self.stored.iter().map(|note| note.json().clone()).collect();
        let topics = notes
            .clone()
            .tag('t', (0..=self.topic).map(|topic| topic.to_string()));
        for filter in [
            topics,
            notes.clone().authors([Keys::from_seed(1).public()]),
            notes,
        ] {
            assert_eq!(relay.query([filter].into()).await.unwrap(), expected);
        }
        relay.replica_reads() > before
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn store_k11_a_replica_is_used_only_while_it_has_every_commit() {
    let primary = Server::start();
    let mut notes = Notes::new(&primary.admin()).await;
    let standby = primary.standby();
    for cached_bytes in [0, 64 << 20] {
        let relay = open(&primary.admin(), cached_bytes).await;
        relay.add_replica(standby.admin());
        notes.add().await;
        poll_while!(!notes.are_found(&relay).await, sleep(MOMENT).await);
        // Each query races with the standby for the newest commit.
        for _ in 0..20 {
            notes.add().await;
            notes.are_found(&relay).await;
        }

        for adds in [true, false] {
            standby.ask("SELECT pg_wal_replay_pause()");
            poll_while!(standby.ask("SELECT pg_get_wal_replay_pause_state()") != "paused");
            if adds {
                notes.add().await;
            } else {
                let removed = Filter::default().ids([notes.stored.remove(0).id()]);
                notes.writer.delete([removed].into()).await.unwrap();
            }
            assert!(!notes.are_found(&relay).await);
            standby.ask("SELECT pg_wal_replay_resume()");
            poll_while!(!notes.are_found(&relay).await, sleep(MOMENT).await);
        }

        standby.stop("immediate");
        assert!(!notes.are_found(&relay).await);
        standby.start_again();
        poll_while!(!notes.are_found(&relay).await, sleep(MOMENT).await);
        relay.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_k11_a_replica_that_lacks_a_repair_is_not_used() {
    let primary = Server::start();
    let mut notes = Notes::new(&primary.admin()).await;
    let standby = primary.standby();
    let relay = open(&primary.admin(), 64 << 20).await;
    relay.add_replica(standby.admin());
    notes.add().await;
    poll_while!(!notes.are_found(&relay).await, sleep(MOMENT).await);
    primary.ask("DELETE FROM esker.event_tags");
    standby.catch_up_with(&primary);
    standby.ask("SELECT pg_wal_replay_pause()");
    poll_while!(standby.ask("SELECT pg_get_wal_replay_pause_state()") != "paused");
    let repair = Check {
        repair: true,
        signatures: false,
    };
    notes.writer.check(repair, &mut |_| {}).await.unwrap();
    assert!(!notes.are_found(&relay).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_k11_a_replica_with_the_commits_that_a_fail_over_lost_is_not_used() {
    let primary = Server::start();
    let mut notes = Notes::new(&primary.admin()).await;
    let promoted = primary.standby();
    let ahead = primary.standby();
    let url = Server::url_of_primary(&[&primary, &promoted]);
    let relay = open(&url, 0).await;
    relay.add_replica(ahead.admin());
    notes.add().await;
    promoted.catch_up_with(&primary);
    promoted.stop("fast");
    notes.add().await;
    poll_while!(!notes.are_found(&relay).await, sleep(MOMENT).await);
    primary.fail_over_to(&promoted);
    notes.stored.remove(0);
    poll_while!(relay.stats().await.is_err(), sleep(MOMENT).await);
    assert!(!notes.are_found(&relay).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_k11_the_server_of_another_store_is_never_used() {
    let primary = Server::start();
    let other = Server::start();
    let mut notes = Notes::new(&primary.admin()).await;
    let mut others = Notes::new(&other.admin()).await;
    let standby = primary.standby();
    let relay = open(&primary.admin(), 0).await;
    others.topic = 100;
    for _ in 0..5 {
        others.add().await;
    }
    notes.add().await;
    for url in [
        other.admin(),
        "postgres://postgres@127.0.0.1:1/none".to_owned(),
        standby.admin(),
    ] {
        relay.add_replica(url);
    }
    for _ in 0..20 {
        poll_while!(!notes.are_found(&relay).await, sleep(MOMENT).await);
    }
}
