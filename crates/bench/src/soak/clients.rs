//! The well-behaved clients of `esker bench soak`, and the ledger of the events that they have published and received.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, bail};
use esker_events_api::Clock;
use esker_nostr::Keys;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{sync::watch, time::sleep};

use super::ARRIVAL_TIMEOUT;
use crate::{
    client::{Reply, Socket, event_key},
    hostile::note,
};

/// The queries that clients send all the time.
const QUERIES: [&str; 4] = [
    r#"{"limit":500}"#,
    r#"{"kinds":[1],"limit":20}"#,
    r#"{"kinds":[0,3],"limit":100}"#,
    r##"{"#t":["topic1"]}"##,
];
const QUERY_PAUSE: Duration = Duration::from_millis(50);

/// A client that must receive every accepted event exactly once.
#[derive(Clone, Copy)]
pub(super) enum Reader {
    StableFollower,
    RestartedFollower,
    Subscriber,
}

/// The events that clients have seen, by the beginning of their ids.
#[derive(Default)]
pub(super) struct EventLedger {
    pub(super) accepted: Mutex<HashSet<u64>>,
    /// How often each event has arrived at each [`Reader`].
    received: [Mutex<HashMap<u64, u32>>; 3],
    pub(super) queries: AtomicU64,
    pub(super) stop_writers: AtomicBool,
}

impl EventLedger {
    /// The number of accepted events that have not arrived yet, summed over the three readers.
    pub(super) fn missing(&self) -> usize {
        let accepted = self.accepted.lock();
        let missing = |received: &Mutex<HashMap<u64, u32>>| {
            let received = received.lock();
            accepted
                .iter()
                .filter(|event| !received.contains_key(event))
                .count()
        };
        self.received.iter().map(missing).sum()
    }

    /// The number of events that have arrived more than once, summed over the three readers.
    pub(super) fn doubled(&self) -> usize {
        let doubled = |received: &Mutex<HashMap<u64, u32>>| {
            received.lock().values().filter(|times| **times > 1).count()
        };
        self.received.iter().map(doubled).sum()
    }

    /// Counts the arrival of an event at a reader.
    fn record(&self, reader: Reader, event: &Value) -> anyhow::Result<()> {
        let key = event_key(event.to_string().as_bytes()).context("an event without an id")?;
        *self.received[reader as usize].lock().entry(key).or_default() += 1;
        Ok(())
    }
}

/// Publishes events one after the other. An event without an answer is sent again.
pub(super) async fn write(url: watch::Receiver<String>, ledger: Arc<EventLedger>, pause: Duration) {
    let author = Keys::from_seed(fastrand::u64(..));
    let mut number = 0;
    while !ledger.stop_writers.load(Ordering::Relaxed) {
        number += 1;
        let event = note(&author, Clock::system().now(), number);
        let key = event_key(event.json()).expect("an event has an id");
        while publish(&url, event.json(), pause).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
        ledger.accepted.lock().insert(key);
    }
}

/// Publishes an event on a new connection, so that the relay also keeps accepting connections.
async fn publish(url: &watch::Receiver<String>, event: &[u8], pause: Duration) -> anyhow::Result<()> {
    let url = url.borrow().clone();
    let mut socket = Socket::connect(&url).await?;
    socket.send(&[b"[\"EVENT\",", event, b"]"]).await?;
    let answer = tokio::time::timeout(ARRIVAL_TIMEOUT, socket.next()).await??;
    if !matches!(Reply::of(answer), Reply::Ok { accepted: true, .. }) {
        bail!("{}", String::from_utf8_lossy(answer));
    }
    sleep(pause).await;
    Ok(())
}

/// Follows the changes of a relay, and continues where it was after a lost connection.
pub(super) async fn follow(url: watch::Receiver<String>, ledger: Arc<EventLedger>, follower: Reader) {
    let mut last_offset = 0;
    loop {
        let _ = follow_on_one_connection(&url, &ledger, follower, &mut last_offset).await;
        sleep(Duration::from_millis(50)).await;
    }
}

/// Reads the change log on one connection until that fails. `last_offset` keeps the last offset for the next connection.
async fn follow_on_one_connection(
    url: &watch::Receiver<String>,
    ledger: &EventLedger,
    follower: Reader,
    last_offset: &mut u64,
) -> anyhow::Result<()> {
    let url = url.borrow().clone();
    let mut socket = Socket::connect(&url).await?;
    let request = format!("[\"CHANGES\",\"s\",{{\"since\":{last_offset},\"kinds\":[1],\"live\":true}}]");
    socket.send(&[request.as_bytes()]).await?;
    loop {
        let message: Value = serde_json::from_slice(socket.next().await?)?;
        // An event arrives as `["CHANGES", subscription, "EVENT", offset, event]`.
        if let Some(offset) = message[3].as_u64() {
            *last_offset = offset;
        }
        if message[2] == "EVENT" {
            ledger.record(follower, &message[4])?;
        }
    }
}

/// Reads the next message of the subscription. If its connection is lost, all later events count as missing.
pub(super) async fn read_subscription(socket: &mut Socket, ledger: &EventLedger) -> anyhow::Result<()> {
    let message: Value = serde_json::from_slice(socket.next().await?)?;
    match message[0].as_str() {
        Some("EVENT") => ledger.record(Reader::Subscriber, &message[2]),
        _ => Ok(()),
    }
}

/// Opens and closes subscriptions, and connects again if the relay was killed.
pub(super) async fn query(url: watch::Receiver<String>, ledger: Arc<EventLedger>) {
    loop {
        let _ = query_on_one_connection(&url, &ledger).await;
        sleep(QUERY_PAUSE).await;
    }
}

/// Sends the `QUERIES` in turn on one connection, until that fails.
async fn query_on_one_connection(url: &watch::Receiver<String>, ledger: &EventLedger) -> anyhow::Result<()> {
    let url = url.borrow().clone();
    let mut socket = Socket::connect(&url).await?;
    for filter in QUERIES.iter().cycle() {
        let request = format!("[\"REQ\",\"q\",{filter}]");
        socket.send(&[request.as_bytes()]).await?;
        socket.read_to_eose().await?;
        socket.send(&[br#"["CLOSE","q"]"#]).await?;
        ledger.queries.fetch_add(1, Ordering::Relaxed);
        sleep(QUERY_PAUSE).await;
    }
    Ok(())
}
