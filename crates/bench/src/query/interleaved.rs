//! Sends one kind of query to relays in interleaved rounds, so that a change in the machine's speed affects all alike.
//!
//! The measurement of a [`Shape`] has three phases: each filter once, repeated filters on one
//! connection, and repeated filters on many. Each phase is split into rounds, and every relay runs
//! a round before any relay runs the next.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use tokio::task::JoinSet;

use super::{Figures, QueryArgs};
use crate::{
    client::{Reply, Socket},
    measure::{self, Latencies},
    shapes::{Request, Shape},
};

const ROUNDS_PER_PHASE: u32 = 8;

/// Measures each relay, until its first error. `time` is the duration of each of the two timed phases, per relay.
pub(super) async fn measure(
    urls: &[&String],
    shape: &Arc<Shape>,
    args: &QueryArgs,
    time: Duration,
) -> Vec<anyhow::Result<Figures>> {
    let mut relays: Vec<_> = urls
        .iter()
        .map(|url| Ok(RelayMeasurement::new(url, shape, args.browser)))
        .collect();

    // The first rounds send each filter once, so that all timed rounds find warm caches.
    let firsts = shape
        .filters
        .chunks(shape.filters.len().div_ceil(ROUNDS_PER_PHASE as usize).max(1));
    // Each timed round ends at a cumulative time, so a round that overruns shortens the next.
    let ends = (1..=ROUNDS_PER_PHASE).map(|number| time / ROUNDS_PER_PHASE * number);

    for round in firsts
        .map(QueryRound::First)
        .chain(ends.clone().map(QueryRound::Alone))
        .chain(ends.map(|end| QueryRound::Together {
            end,
            connections: args.connections,
        }))
    {
        for relay in &mut relays {
            if let Ok(measurement) = relay
                && let Err(error) = measurement.run(round).await
            {
                *relay = Err(error);
            }
        }
    }

    relays
        .into_iter()
        .map(|relay| relay.map(RelayMeasurement::figures))
        .collect()
}

/// Opens a connection, which offers compression if it stands for a browser.
pub(super) async fn connect(url: &str, is_browser: bool) -> anyhow::Result<Socket> {
    if is_browser {
        Socket::connect_as_browser(url).await
    } else {
        Socket::connect(url).await
    }
}

/// The queries that each relay receives in one round.
#[derive(Clone, Copy)]
enum QueryRound<'s> {
    /// Each of these filters, for the first time.
    First(&'s [String]),
    /// Queries on one connection, until all such rounds add up to this time.
    Alone(Duration),
    /// Like `Alone`, but on this number of concurrent connections.
    Together { end: Duration, connections: usize },
}

/// One relay's connections and results.
struct RelayMeasurement {
    url: String,
    shape: Arc<Shape>,
    is_browser: bool,
    first_phase_wire_bytes: u64,
    sockets: Vec<Socket>,
    /// Shared by all connections.
    next_filter: Arc<AtomicUsize>,
    first: QueryTotals,
    alone: QueryTotals,
    together: QueryTotals,
}

impl RelayMeasurement {
    fn new(url: &str, shape: &Arc<Shape>, is_browser: bool) -> Self {
        Self {
            url: url.to_owned(),
            shape: Arc::clone(shape),
            is_browser,
            first_phase_wire_bytes: 0,
            sockets: Vec::new(),
            next_filter: Arc::default(),
            first: QueryTotals::default(),
            alone: QueryTotals::default(),
            together: QueryTotals::default(),
        }
    }

    async fn run(&mut self, round: QueryRound<'_>) -> anyhow::Result<()> {
        let connections = if let QueryRound::Together { connections, .. } = round {
            connections
        } else {
            1
        };
        while self.sockets.len() < connections {
            self.sockets.push(connect(&self.url, self.is_browser).await?);
        }

        let (total, end) = match round {
            QueryRound::First(filters) => {
                for filter in filters {
                    self.first.ask(&mut self.sockets[0], &self.shape, filter).await?;
                }
                self.first_phase_wire_bytes = self.sockets[0].received;
                return Ok(());
            }
            QueryRound::Alone(end) => (&mut self.alone, end),
            QueryRound::Together { end, .. } => (&mut self.together, end),
        };
        // Skip the round if earlier ones have used up its time.
        let Some(time) = end.checked_sub(total.total_round_time) else {
            return Ok(());
        };

        let began = Instant::now();
        let mut tasks = JoinSet::new();
        for mut socket in self.sockets.drain(..) {
            let shape = Arc::clone(&self.shape);
            let next_filter = Arc::clone(&self.next_filter);
            tasks.spawn(async move {
                let mut tally = QueryTotals::default();
                // Each connection sends at least one query, even if the time is already up.
                while tally.queries == 0 || began.elapsed() < time {
                    let filter =
                        &shape.filters[next_filter.fetch_add(1, Ordering::Relaxed) % shape.filters.len()];
                    tally.ask(&mut socket, &shape, filter).await?;
                }
                anyhow::Ok((socket, tally))
            });
        }

        while let Some(done) = tasks.join_next().await {
            let (socket, tally) = done??;
            self.sockets.push(socket);
            total.latencies.extend(tally.latencies);
            total.queries += tally.queries;
            total.events += tally.events;
            total.uncompressed_bytes += tally.uncompressed_bytes;
        }
        total.total_round_time += began.elapsed();
        Ok(())
    }

    fn figures(self) -> Figures {
        let Self {
            mut first,
            mut alone,
            together,
            first_phase_wire_bytes,
            ..
        } = self;
        Figures {
            events: measure::per(alone.events, alone.queries),
            kib: measure::per(alone.uncompressed_bytes / 1024, alone.queries),
            wire_kib: measure::per(first_phase_wire_bytes, first.queries * 1024),
            first_p50_ms: first.latencies.percentile(50.0),
            p50_ms: alone.latencies.percentile(50.0),
            p99_ms: alone.latencies.percentile(99.0),
            queries_per_second: measure::rate(together.queries, together.total_round_time),
        }
    }
}

/// The results of one connection, or of all.
#[derive(Default)]
pub(super) struct QueryTotals {
    pub(super) latencies: Latencies,
    pub(super) queries: u64,
    pub(super) events: u64,
    uncompressed_bytes: u64,
    total_round_time: Duration,
}

/// A Negentropy message with a wrong fingerprint of all events. The relay answers with the fingerprints of subranges.
const WRONG_FINGERPRINT: &str = "6100000100000000000000000000000000000000";

impl QueryTotals {
    /// Sends a filter in the shape's type of request, awaits the answer, and adds it to the totals.
    pub(super) async fn ask(
        &mut self,
        socket: &mut Socket,
        shape: &Shape,
        filter: &str,
    ) -> anyhow::Result<()> {
        match shape.request {
            Request::Events => self.query(socket, filter).await,
            Request::Count => self.count(socket, filter).await,
            Request::Reconciliation => self.reconcile(socket, filter).await,
            Request::Changes => self.changes(socket, filter).await,
        }
    }

    /// Sends a COUNT, and adds its answer to the number of events.
    async fn count(&mut self, socket: &mut Socket, filter: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        socket
            .send(&[b"[\"COUNT\",\"q\",", filter.as_bytes(), b"]"])
            .await?;
        let answer = socket.answer("answer to a COUNT").await?;
        self.latencies.push(began.elapsed());
        let count = serde_json::from_slice::<Value>(answer)
            .ok()
            .and_then(|answer| answer[2]["count"].as_u64());
        self.events +=
            count.with_context(|| format!("the relay answered with {}", String::from_utf8_lossy(answer)))?;
        self.queries += 1;
        Ok(())
    }

    /// Begins a reconciliation and awaits the first answer.
    async fn reconcile(&mut self, socket: &mut Socket, filter: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        let message = format!("[\"NEG-OPEN\",\"q\",{filter},\"{WRONG_FINGERPRINT}\"]");
        socket.send(&[message.as_bytes()]).await?;
        let answer = socket.answer("NEG-MSG").await?;
        ensure!(
            answer.starts_with(b"[\"NEG-MSG\""),
            "the relay answered a NEG-OPEN with {}",
            String::from_utf8_lossy(answer)
        );
        self.uncompressed_bytes += answer.len() as u64;
        self.latencies.push(began.elapsed());
        self.queries += 1;
        socket.queue(&[b"[\"NEG-CLOSE\",\"q\"]"]);
        Ok(())
    }

    /// Sends a `CHANGES`, which reads the relay's change log, and awaits its `EOSE`. The filter must match no event.
    async fn changes(&mut self, socket: &mut Socket, filter: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        socket
            .send(&[b"[\"CHANGES\",\"q\",", filter.as_bytes(), b"]"])
            .await?;
        let answer = socket.answer("EOSE").await?;
        ensure!(
            answer.starts_with(b"[\"CHANGES\",\"q\",\"EOSE\""),
            "the relay answered a CHANGES with {}",
            String::from_utf8_lossy(answer)
        );
        self.latencies.push(began.elapsed());
        self.queries += 1;
        Ok(())
    }

    /// Sends a REQ and reads up to its EOSE. The CLOSE is sent with the next REQ.
    async fn query(&mut self, socket: &mut Socket, filter: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        socket
            .send(&[b"[\"REQ\",\"q\",", filter.as_bytes(), b"]"])
            .await?;
        loop {
            let message = socket.answer("EOSE").await?;
            self.uncompressed_bytes += message.len() as u64;
            match Reply::of(message) {
                Reply::Event => self.events += 1,
                Reply::Eose => break,
                _ => bail!(
                    "the relay answered a REQ with {}",
                    String::from_utf8_lossy(message)
                ),
            }
        }
        self.latencies.push(began.elapsed());
        self.queries += 1;
        socket.queue(&[b"[\"CLOSE\",\"q\"]"]);
        Ok(())
    }
}
