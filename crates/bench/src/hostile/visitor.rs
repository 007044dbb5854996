//! The well-behaved client: it publishes, queries and connects at an ordinary rate, and times each operation.
//!
//! `esker bench hostile` and `esker bench ban` run it to see how much their load slows down an ordinary user.

use std::time::{Duration, Instant};

use anyhow::ensure;
use esker_events_api::Clock;
use esker_nostr::{Event, Keys};
use tokio::time::{sleep, timeout};

use super::attack::note;
use crate::{
    client::{self, Reply, Socket},
    measure::Latencies,
};

/// The time limit for an operation. After it, the operation has failed.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two events.
const TALK_PAUSE: Duration = Duration::from_millis(10);
/// The time between two connections.
const CONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The latencies of the client's operations.
#[derive(Default)]
pub(super) struct ClientLatencies {
    /// EVENT to OK.
    pub(super) publish: Latencies,
    /// REQ to EOSE.
    pub(super) query: Latencies,
    /// The connection and the WebSocket handshake.
    pub(super) connect: Latencies,
    /// GET /healthz on a new connection; empty if the relay has no such page.
    pub(super) health: Latencies,
    /// Operations without a result.
    pub(super) failed: u64,
}

/// Uses the relay as long as `goes_on` returns `true`.
pub(super) async fn visit(url: &str, has_health_page: bool, goes_on: &dyn Fn() -> bool) -> ClientLatencies {
    let (mut talk, connect) = tokio::join!(talk(url, goes_on), connect(url, has_health_page, goes_on));
    talk.connect.extend(connect.connect);
    talk.health = connect.health;
    talk.failed += connect.failed;
    talk
}

/// Alternately publishes and queries on one connection, and connects again after a failure.
async fn talk(url: &str, goes_on: &dyn Fn() -> bool) -> ClientLatencies {
    let mut observed = ClientLatencies::default();
    let author = Keys::from_seed(fastrand::u64(..));
    let mut connected = None;
    let mut number = 0;
    while goes_on() {
        let event = note(&author, Clock::system().now(), number);
        number += 1;
        connected = observed.exchange(url, connected, &author, &event).await;
        sleep(TALK_PAUSE).await;
    }
    observed
}

/// Opens a WebSocket and requests `/healthz`, again and again.
async fn connect(url: &str, has_health_page: bool, goes_on: &dyn Fn() -> bool) -> ClientLatencies {
    let mut observed = ClientLatencies::default();
    let failed = &mut observed.failed;
    while goes_on() {
        timed(&mut observed.connect, failed, Socket::connect(url)).await;
        if has_health_page {
            timed(&mut observed.health, failed, client::get(url, "/healthz")).await;
        }
        sleep(CONNECT_PAUSE).await;
    }
    observed
}

impl ClientLatencies {
    /// Publishes one event and queries it. Returns the connection if both succeeded.
    async fn exchange(
        &mut self,
        url: &str,
        connected: Option<Socket>,
        author: &Keys,
        event: &Event,
    ) -> Option<Socket> {
        let failed = &mut self.failed;
        let mut socket = match connected {
            Some(socket) => socket,
            None => timed(&mut self.connect, failed, Socket::connect(url)).await?,
        };
        timed(&mut self.publish, failed, publish(&mut socket, event)).await?;
        timed(&mut self.query, failed, query(&mut socket, author)).await?;
        Some(socket)
    }
}

/// Waits for an operation and adds its latency. An operation that times out counts as failed, with the time limit as
/// its latency. One that returns an error counts as failed, without a latency.
async fn timed<T>(
    latencies: &mut Latencies,
    failed: &mut u64,
    operation: impl Future<Output = anyhow::Result<T>>,
) -> Option<T> {
    let began = Instant::now();
    let result = timeout(TIMEOUT, operation).await;
    if !matches!(result, Ok(Err(_))) {
        latencies.push(began.elapsed());
    }
    let result = result.ok().and_then(Result::ok);
    *failed += u64::from(result.is_none());
    result
}

async fn publish(socket: &mut Socket, event: &Event) -> anyhow::Result<()> {
    socket.send(&[b"[\"EVENT\",", event.json(), b"]"]).await?;
    loop {
        let message = socket.next().await?;
        if let Reply::Ok { accepted, .. } = Reply::of(message) {
            ensure!(accepted, "{}", String::from_utf8_lossy(message));
            return Ok(());
        }
    }
}

/// Asks for the newest events of an author, then ends the subscription.
async fn query(socket: &mut Socket, author: &Keys) -> anyhow::Result<()> {
    let author = author.public();
    let request = format!(r#"["REQ","own",{{"authors":["{author}"],"limit":10}}]"#);
    socket.send(&[request.as_bytes()]).await?;
    socket.read_to_eose().await?;
    socket.send(&[b"[\"CLOSE\",\"own\"]"]).await
}
