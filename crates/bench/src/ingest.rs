//! `esker bench ingest`: publishes a corpus over several connections, each with several unanswered events.
//!
//! A thread reads the corpus in blocks of lines, and each connection takes the next block when it
//! needs one. The *window* is the most events that a connection has sent without having received
//! their `OK`.

use std::{
    collections::{BTreeMap, HashMap},
    io::{BufRead as _, BufReader},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use esker_nostr::Event;
use esker_support::{lines, progress, table};
use serde_json::json;
use tokio::{
    sync::{Mutex, mpsc},
    task::JoinSet,
};

use crate::{
    Program,
    client::{self, Reply, Socket},
    corpus::{self, Source},
    measure::{self, Latencies},
    relay::{Relay, Target, Usage},
};

/// Arguments of `bench ingest`.
#[derive(Debug, clap::Args)]
pub(crate) struct IngestArgs {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    source: Source,
    /// Number of connections
    #[arg(long, value_name = "N", default_value_t = 8)]
    connections: usize,
    /// Events that one connection sends before it waits for an OK
    #[arg(long, value_name = "N", default_value_t = 100)]
    window: usize,
    /// Insert into a store in this process instead, without sockets and signature checks
    #[arg(long, conflicts_with = "url")]
    direct: bool,
}

/// The replies to one connection, or to all.
#[derive(Default)]
pub(crate) struct ReplyTotals {
    pub(crate) accepted: u64,
    /// The number of refused events for each prefix of the reason, such as `invalid`.
    refused: BTreeMap<String, u64>,
    latencies: Latencies,
}

struct Measurement {
    totals: ReplyTotals,
    time: Duration,
    /// `None` unless this program has started a relay.
    relay_cpu_us: Option<u64>,
    relay_usage: Option<Usage>,
}

/// Blocks of lines of the corpus, which the connections share.
pub(crate) type Lines = Arc<Mutex<mpsc::Receiver<Vec<Bytes>>>>;

pub(crate) async fn run(program: &dyn Program, args: IngestArgs) -> anyhow::Result<()> {
    ensure!(
        args.connections > 0 && args.window > 0,
        "`--connections` and `--window` must be greater than 0"
    );
    let (corpus, _folder) = corpus::provide(program, &args.source)?;
    let verification_rate = verification_alone(&corpus)?;
    let (lines, bar) = read(&corpus, program.json())?;

    let measurement = if args.direct {
        let began = Instant::now();
        let totals = insert_directly(program, &args, lines).await?;
        Measurement {
            totals,
            time: began.elapsed(),
            relay_cpu_us: None,
            relay_usage: None,
        }
    } else {
        let relay = Relay::start(program, &args.target, &[], None).await?;
        let before = relay.usage();
        let began = Instant::now();
        let totals = over_sockets(&relay.url, args.connections, args.window, lines).await?;
        let measurement = Measurement {
            totals,
            time: began.elapsed(),
            relay_cpu_us: relay.cpu_us_since(before),
            relay_usage: relay.usage(),
        };
        relay.stop().await?;
        measurement
    };
    bar.finish_and_clear();
    report(program, &args, measurement, verification_rate)
}

fn report(
    program: &dyn Program,
    args: &IngestArgs,
    measurement: Measurement,
    verification_rate: f64,
) -> anyhow::Result<()> {
    let Measurement {
        mut totals,
        time,
        relay_cpu_us,
        relay_usage,
    } = measurement;
    let refused: u64 = totals.refused.values().sum();
    let answered = totals.accepted + refused;
    let figures = json!({
        "bench": "ingest",
        "url": args.target.url,
        "direct": args.direct,
        "connections": args.connections,
        "window": args.window,
        "accepted": totals.accepted,
        "refused": totals.refused,
        "seconds": measure::round(time.as_secs_f64()),
        "ok_per_second": measure::rate(answered, time),
        "verification_alone_per_second": verification_rate,
        "latency_ms": {
            "p50": totals.latencies.percentile(50.0),
            "p99": totals.latencies.percentile(99.0),
            "max": totals.latencies.percentile(100.0),
        },
        "relay_cpu_us_per_event": relay_cpu_us.map(|cpu| measure::per(cpu, answered)),
        "relay_memory": relay_usage,
    });

    let mut rows = table::new(["", "figure"]);
    rows.add_row(["accepted".to_owned(), table::number(totals.accepted)]);
    for (reason, count) in &totals.refused {
        rows.add_row([format!("refused, {reason}"), table::number(*count)]);
    }
    rows.add_row(["seconds", &figures["seconds"].to_string()]);
    rows.add_row(["OK/s", &figures["ok_per_second"].to_string()]);
    rows.add_row([
        "verification alone, events/s",
        &figures["verification_alone_per_second"].to_string(),
    ]);
    for name in ["p50", "p99", "max"] {
        rows.add_row([
            format!("latency {name}, ms"),
            figures["latency_ms"][name].to_string(),
        ]);
    }
    if let Some(usage) = relay_usage {
        rows.add_row([
            "relay CPU per event, us",
            &figures["relay_cpu_us_per_event"].to_string(),
        ]);
        rows.add_row(["relay resident".to_owned(), table::bytes(usage.resident)]);
        rows.add_row(["relay anonymous".to_owned(), table::bytes(usage.anonymous)]);
    }
    measure::report(program, args.target.out.as_deref(), &figures, &rows)
}

/// The events per second that all cores could parse and verify if they did nothing else.
fn verification_alone(corpus: &Path) -> anyhow::Result<f64> {
    let sample: Vec<Vec<u8>> = BufReader::new(lines::open(corpus, |raw| raw)?)
        .split(b'\n')
        .take(2_000)
        .collect::<Result<_, _>>()?;
    let began = Instant::now();
    for line in &sample {
        let _ = Event::parse(line).map(|event| event.verify());
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    Ok(measure::rate(sample.len() as u64 * cores, began.elapsed()))
}

/// Starts a thread that reads the corpus in blocks of lines.
fn read(corpus: &Path, json: bool) -> anyhow::Result<(Lines, indicatif::ProgressBar)> {
    let bar = progress::bytes(corpus.metadata().map(|data| data.len()).ok(), json);
    let counted = bar.clone();
    let input = lines::open(corpus, move |raw| counted.wrap_read(raw))
        .with_context(|| format!("cannot read {}", corpus.display()))?;
    let lines = BufReader::with_capacity(1 << 20, input).split(b'\n');
    Ok((feed(lines.map_while(Result::ok).map(Bytes::from))?, bar))
}

/// Starts a thread that produces the lines, and passes them on in blocks.
pub(crate) fn feed(mut lines: impl Iterator<Item = Bytes> + Send + 'static) -> anyhow::Result<Lines> {
    let (sender, receiver) = mpsc::channel(16);
    std::thread::Builder::new().name("feed".into()).spawn(move || {
        loop {
            let block: Vec<Bytes> = lines.by_ref().take(64).collect();
            if block.is_empty() || sender.blocking_send(block).is_err() {
                break;
            }
        }
    })?;
    Ok(Arc::new(Mutex::new(receiver)))
}

/// Publishes lines on several connections, and adds up the replies.
pub(crate) async fn over_sockets(
    url: &str,
    connections: usize,
    window: usize,
    lines: Lines,
) -> anyhow::Result<ReplyTotals> {
    let mut tasks = JoinSet::new();
    for _ in 0..connections {
        let socket = Socket::connect(url).await?;
        tasks.spawn(publish(socket, Arc::clone(&lines), window));
    }
    add_up(tasks).await
}

async fn add_up(mut tasks: JoinSet<anyhow::Result<ReplyTotals>>) -> anyhow::Result<ReplyTotals> {
    let mut all = ReplyTotals::default();
    while let Some(totals) = tasks.join_next().await {
        let totals = totals??;
        all.accepted += totals.accepted;
        all.latencies.extend(totals.latencies);
        for (reason, count) in totals.refused {
            *all.refused.entry(reason).or_default() += count;
        }
    }
    Ok(all)
}

/// Publishes lines on one connection until there are none. At most `window` events are unanswered at a time.
pub(crate) async fn publish(mut socket: Socket, lines: Lines, window: usize) -> anyhow::Result<ReplyTotals> {
    let mut totals = ReplyTotals::default();
    // The time at which each unanswered event was queued, by the first 64 bits of its id.
    let mut unanswered: HashMap<u64, Instant> = HashMap::with_capacity(window);
    let mut block = Vec::<Bytes>::new().into_iter();
    let mut has_read_all_lines = false;

    loop {
        while unanswered.len() < window && !has_read_all_lines {
            if let Some(line) = block.next() {
                let Some(key) = client::event_key(&line) else {
                    continue;
                };
                // A second copy of an unanswered event would get an OK that cannot be told apart.
                if unanswered.insert(key, Instant::now()).is_none() {
                    socket.queue(&[b"[\"EVENT\",", &line, b"]"]);
                }
            } else if let Some(next) = lines.lock().await.recv().await {
                block = next.into_iter();
            } else {
                has_read_all_lines = true;
            }
        }

        if unanswered.is_empty() {
            return Ok(totals);
        }

        // Wait for one reply, and take all others that have arrived with it.
        socket.flush().await?;
        totals.record_reply(socket.answer("OK").await?, &mut unanswered);
        while let Some(message) = socket.try_next()? {
            totals.record_reply(message, &mut unanswered);
        }
    }
}

impl ReplyTotals {
    /// Counts an `OK` and its latency, and removes its event from `unanswered`. Ignores other messages.
    fn record_reply(&mut self, message: &[u8], unanswered: &mut HashMap<u64, Instant>) {
        let Reply::Ok { id, accepted } = Reply::of(message) else {
            return;
        };
        let Some(began) = client::key(id).and_then(|key| unanswered.remove(&key)) else {
            return;
        };
        self.latencies.push(began.elapsed());
        if accepted {
            self.accepted += 1;
        } else {
            // `["OK",<id>,false,"prefix: text"]`
            let text = client::after(message, b"false")
                .and_then(|rest| client::after(rest, b"\""))
                .unwrap_or_default();
            self.count_refusal(&String::from_utf8_lossy(text));
        }
    }

    /// Counts a refusal under the prefix of its reason.
    fn count_refusal(&mut self, reason: &str) {
        let prefix = reason.split([':', '"']).next().unwrap_or_default();
        *self.refused.entry(prefix.to_owned()).or_default() += 1;
    }
}

/// Inserts into a store in this process with `connections` times `window` callers, each one event at a time.
async fn insert_directly(
    program: &dyn Program,
    args: &IngestArgs,
    lines: Lines,
) -> anyhow::Result<ReplyTotals> {
    let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
    let events = program.open_events(&folder.path().join("bench.db")).await?;

    let mut tasks = JoinSet::new();
    for _ in 0..args.connections * args.window {
        let events = Arc::clone(&events);
        let lines = Arc::clone(&lines);
        tasks.spawn(async move {
            let mut totals = ReplyTotals::default();
            loop {
                let block = lines.lock().await.recv().await;
                let Some(block) = block else { return Ok(totals) };
                for line in block {
                    let Ok(event) = Event::parse(&line) else { continue };
                    let began = Instant::now();
                    let (accepted, text) = events.insert(Arc::new(event)).await.reply();
                    totals.latencies.push(began.elapsed());
                    if accepted {
                        totals.accepted += 1;
                    } else {
                        totals.count_refusal(&text);
                    }
                }
            }
        });
    }

    let totals = add_up(tasks).await?;
    events.close().await;
    Ok(totals)
}
