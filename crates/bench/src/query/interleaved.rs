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

use tokio::task::JoinSet;

use super::{Figures, QueryArgs, requests::QueryTotals};
use crate::{client::Socket, measure, shapes::Shape};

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

/// The sum of a phase's rounds so far.
#[derive(Default)]
struct TimedPhase {
    totals: QueryTotals,
    time: Duration,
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
    alone: TimedPhase,
    together: TimedPhase,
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
            alone: TimedPhase::default(),
            together: TimedPhase::default(),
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

        let (phase, end) = match round {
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
        let Some(time) = end.checked_sub(phase.time) else {
            return Ok(());
        };

        let began = Instant::now();
        let mut tasks = JoinSet::new();
        for mut socket in self.sockets.drain(..) {
            let shape = Arc::clone(&self.shape);
            let next_filter = Arc::clone(&self.next_filter);
            tasks.spawn(async move {
                let mut totals = QueryTotals::default();
                // Each connection sends at least one query, even if the time is already up.
                while totals.queries == 0 || began.elapsed() < time {
                    let filter =
                        &shape.filters[next_filter.fetch_add(1, Ordering::Relaxed) % shape.filters.len()];
                    totals.ask(&mut socket, &shape, filter).await?;
                }
                anyhow::Ok((socket, totals))
            });
        }

        while let Some(done) = tasks.join_next().await {
            let (socket, totals) = done??;
            self.sockets.push(socket);
            phase.totals.merge(totals);
        }
        phase.time += began.elapsed();
        Ok(())
    }

    fn figures(self) -> Figures {
        let Self {
            mut first,
            alone: TimedPhase {
                totals: mut alone, ..
            },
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
            queries_per_second: measure::rate(together.totals.queries, together.time),
        }
    }
}
