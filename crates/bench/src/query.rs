//! `esker bench query`: the time from REQ to EOSE for typical queries, sent by one connection and by several.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use esker_terminal::{output, progress, table};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::{
    Program,
    client::{Reply, Socket},
    corpus::{self, Source},
    holdings::Holdings,
    measure::{self, Latencies},
    relay::{Relay, Target},
    shapes::{self, Request, Shape},
};

/// Arguments of `bench query`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The queries are made from the corpus. The relay of --url and the store of --store must have its events already: use \
`bench ingest` or `import` first. Without both, the corpus is imported into a new store.")]
pub(crate) struct QueryArgs {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    source: Source,
    /// Concurrent connections
    #[arg(long, value_name = "N", default_value_t = 16)]
    connections: usize,
    /// Seconds for each kind of query, once alone and once concurrently
    #[arg(long, value_name = "SECONDS", default_value_t = 3.0)]
    seconds: f64,
    /// Measure searches too (NIP-50). The relay must have built its search index
    #[arg(long)]
    search: bool,
    /// Measure only the kinds of query that have this text in their name
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Another relay with the same events. It gets each kind of query right after the first
    #[arg(long, value_name = "ws://…")]
    peer: Option<String>,
}

/// The figures of one relay for one kind of query.
#[derive(serde::Serialize)]
struct Figures {
    events: f64,
    kib: f64,
    first_p50_ms: f64,
    p50_ms: f64,
    p99_ms: f64,
    queries_per_second: f64,
}

/// The results of one connection, or of all.
#[derive(Default)]
struct Tally {
    latencies: Latencies,
    queries: u64,
    events: u64,
    bytes: u64,
}

/// Runs the command.
pub(crate) async fn run(program: &dyn Program, args: QueryArgs) -> anyhow::Result<()> {
    ensure!(
        args.connections > 0 && args.seconds > 0.0,
        "`--connections` and `--seconds` must be greater than 0"
    );
    let (corpus, _folder) = corpus::provide(program, &args.source)?;
    let holdings = Holdings::read(&corpus)?;
    let mut shapes = shapes::of(&holdings, args.search);
    if args.target.url.is_none() {
        // Many other relays do not support these.
        shapes.extend(shapes::reconciliations(&holdings));
        shapes.push(shapes::changes());
    }
    if let Some(only) = &args.only {
        let names: Vec<_> = shapes.iter().map(|shape| shape.name).collect();
        shapes.retain(|shape| shape.name.contains(only));
        ensure!(
            !shapes.is_empty(),
            "no kind of query has {only:?} in its name; they are: {}",
            names.join("; ")
        );
    }
    let relay = Relay::start(program, &args.target, &[], Some(&corpus)).await?;
    let time = Duration::try_from_secs_f64(args.seconds).context("`--seconds` is too large")?;
    let bar = progress::count(Some(shapes.len() as u64), program.json());
    let (mut figures, mut skipped) = (Vec::new(), Vec::new());
    let mut rows = table::new(headings(&args));
    for shape in shapes {
        bar.set_message(shape.name);
        let (name, shape) = (shape.name, Arc::new(shape));
        let mut measured = Vec::new();
        // Few relays have a change log.
        let peer = args.peer.iter().filter(|_| shape.request != Request::Changes);
        for url in [&relay.url].into_iter().chain(peer) {
            match Figures::measure(url, &shape, args.connections, time).await {
                Ok(figures) => measured.push(figures),
                // Many relays do not count, and a large store may take too long.
                Err(error) if shape.request != Request::Events => {
                    let error = format!("{error:#}");
                    bar.suspend(|| eprintln!("not measured at {url}: {name}: {}", output::printable(&error)));
                    break;
                }
                Err(error) => return Err(error.context(format!("cannot measure {url}"))),
            }
        }
        bar.inc(1);
        let Some((own, peer)) = measured.split_first() else {
            skipped.push(name);
            continue;
        };
        rows.add_row(own.row(name, peer.first()));
        let mut own = serde_json::to_value(own)?;
        (own["shape"], own["peer"]) = (json!(name), json!(peer.first()));
        figures.push(own);
    }
    bar.finish_and_clear();
    let usage = relay.usage();
    relay.stop().await?;
    let figures = json!({
        "bench": "query", "url": args.target.url, "connections": args.connections, "shapes": figures,
        "not_measured": skipped, "relay_memory": usage,
    });
    measure::report(program, args.target.out.as_deref(), &figures, &rows)
}

fn headings(args: &QueryArgs) -> Vec<String> {
    let rate = format!("queries/s at {}", args.connections);
    let own = [
        "",
        "events",
        "KiB",
        "first time, p50 ms",
        "p50 ms",
        "p99 ms",
        &rate,
    ];
    let peer = ["peer: events", "first time", "p50 ms", "queries/s"];
    let peer = peer.into_iter().filter(|_| args.peer.is_some());
    own.into_iter().chain(peer).map(str::to_owned).collect()
}

impl Figures {
    async fn measure(
        url: &str,
        shape: &Arc<Shape>,
        connections: usize,
        time: Duration,
    ) -> anyhow::Result<Self> {
        // Each filter once, so that both measurements find the same caches.
        let mut first = ask_all(url, shape).await?;
        let mut alone = ask(url, shape, 1, time).await?.0;
        let (together, took) = ask(url, shape, connections, time).await?;
        Ok(Self {
            events: measure::per(alone.events, alone.queries),
            kib: measure::per(alone.bytes / 1024, alone.queries),
            first_p50_ms: first.percentile(50.0),
            p50_ms: alone.latencies.percentile(50.0),
            p99_ms: alone.latencies.percentile(99.0),
            queries_per_second: measure::rate(together.queries, took),
        })
    }

    /// The cells under the [`headings`].
    fn row(&self, name: &str, peer: Option<&Self>) -> Vec<String> {
        let own = [
            self.events,
            self.kib,
            self.first_p50_ms,
            self.p50_ms,
            self.p99_ms,
            self.queries_per_second,
        ];
        let peer = peer.map(|peer| {
            [
                peer.events,
                peer.first_p50_ms,
                peer.p50_ms,
                peer.queries_per_second,
            ]
        });
        let figures = own.into_iter().chain(peer.into_iter().flatten());
        [name.to_owned()]
            .into_iter()
            .chain(figures.map(|figure| figure.to_string()))
            .collect()
    }
}

/// Sends every filter of the shape once.
async fn ask_all(url: &str, shape: &Shape) -> anyhow::Result<Latencies> {
    let mut socket = Socket::connect(url).await?;
    let mut tally = Tally::default();
    for filter in &shape.filters {
        tally.ask(&mut socket, shape, filter).await?;
    }
    Ok(tally.latencies)
}

/// Sends the filters over concurrent connections. Returns the sum of their results and the time it took.
async fn ask(
    url: &str,
    shape: &Arc<Shape>,
    connections: usize,
    time: Duration,
) -> anyhow::Result<(Tally, Duration)> {
    let mut sockets = Vec::new();
    for _ in 0..connections {
        sockets.push(Socket::connect(url).await?);
    }
    let next = Arc::new(AtomicUsize::new(0));
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for mut socket in sockets {
        let (shape, next) = (Arc::clone(shape), Arc::clone(&next));
        tasks.spawn(async move {
            let mut tally = Tally::default();
            while began.elapsed() < time {
                let filter = &shape.filters[next.fetch_add(1, Ordering::Relaxed) % shape.filters.len()];
                tally.ask(&mut socket, &shape, filter).await?;
            }
            anyhow::Ok(tally)
        });
    }
    let mut all = Tally::default();
    while let Some(tally) = tasks.join_next().await {
        let tally = tally??;
        all.latencies.extend(tally.latencies);
        all.queries += tally.queries;
        all.events += tally.events;
        all.bytes += tally.bytes;
    }
    Ok((all, began.elapsed()))
}

/// A message with the fingerprint of all events, which is wrong. The relay answers with those of the parts.
const FINGERPRINT: &str = "6100000100000000000000000000000000000000";

impl Tally {
    async fn ask(&mut self, socket: &mut Socket, shape: &Shape, filter: &str) -> anyhow::Result<()> {
        match shape.request {
            Request::Events => self.query(socket, filter).await,
            Request::Count => self.count(socket, filter).await,
            Request::Reconciliation => self.reconcile(socket, filter).await,
            Request::Changes => self.changes(socket, filter).await,
        }
    }

    /// Sends a COUNT, and takes its answer for the number of events.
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
        let message = format!("[\"NEG-OPEN\",\"q\",{filter},\"{FINGERPRINT}\"]");
        socket.send(&[message.as_bytes()]).await?;
        let answer = socket.answer("NEG-MSG").await?;
        ensure!(
            answer.starts_with(b"[\"NEG-MSG\""),
            "the relay answered a NEG-OPEN with {}",
            String::from_utf8_lossy(answer)
        );
        self.bytes += answer.len() as u64;
        self.latencies.push(began.elapsed());
        self.queries += 1;
        socket.queue(&[b"[\"NEG-CLOSE\",\"q\"]"]);
        Ok(())
    }

    /// Sends a CHANGES that has no events, and awaits its end.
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
            self.bytes += message.len() as u64;
            match Reply::of(message) {
                Reply::Event => self.events += 1,
                Reply::Eose => break,
                _ => bail!(
                    "the relay answered {filter} with {}",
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
