//! `esker bench fanout`: the latency of an event that matches one of many subscriptions.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use esker_events_api::Clock;
use esker_nostr::{EventFields as _, Keys};
use esker_support::{progress, table};
use serde_json::json;
use tokio::{sync::mpsc, task::JoinSet};

use crate::{
    Program,
    client::{self, Reply, Socket},
    measure::{self, Latencies},
    random::Random,
    relay::{Relay, Target, Usage},
};

/// Arguments of `bench fanout`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Without --url, it also shows the relay's memory per connection and per subscription.")]
pub(crate) struct FanoutArgs {
    #[command(flatten)]
    target: Target,
    /// Number of subscriptions, each to one author
    #[arg(long, value_name = "N", default_value_t = 5_000)]
    subscriptions: usize,
    /// Connections that share them
    #[arg(long, value_name = "N", default_value_t = 100)]
    connections: usize,
    /// Number of events, published one after the other
    #[arg(long, value_name = "N", default_value_t = 500)]
    messages: usize,
}

/// The first 64 bits of an event's id, and the time at which a connection received the event.
type Delivery = (u64, Instant);

pub(crate) async fn run(program: &dyn Program, args: FanoutArgs) -> anyhow::Result<()> {
    ensure!(
        args.connections > 0 && args.subscriptions > 0,
        "`--connections` and `--subscriptions` must be greater than 0"
    );

    let per_connection = args.subscriptions.div_ceil(args.connections);
    // Raise the relay's limits as far as needed, with 4 KiB for each subscription and a few spare
    // connections. The lower bounds keep a small measurement from tightening the limits.
    let settings = [
        format!("limits.subscriptions={}", per_connection.max(300)),
        format!(
            "limits.subscription_bytes={}",
            (per_connection * 4096).max(4 << 20)
        ),
        format!("limits.connections={}", args.connections.max(20_000) + 10),
    ];
    let relay = Relay::start(program, &args.target, &settings, None).await?;
    let at_start = relay.usage();

    let bar = progress::count(Some(args.subscriptions as u64), program.json());
    bar.set_message("subscribing");
    let mut sockets = Vec::new();
    for _ in 0..args.connections {
        sockets.push(Socket::connect(&relay.url).await?);
    }
    let connected = relay.usage();

    let authors: Vec<Keys> = (0..args.subscriptions as u64)
        .map(|seed| Keys::from_seed(FIRST_AUTHOR_SEED + seed))
        .collect();
    for (socket, authors) in sockets.iter_mut().zip(authors.chunks(per_connection)) {
        for (number, author) in authors.iter().enumerate() {
            let request = format!(
                "[\"REQ\",\"s{number}\",{{\"authors\":[\"{}\"],\"kinds\":[1],\"limit\":0}}]",
                author.public()
            );
            socket.queue(&[request.as_bytes()]);
        }
        socket.flush().await?;
        for _ in authors {
            socket.read_to_eose().await?;
            bar.inc(1);
        }
    }
    let subscribed = relay.usage();
    bar.finish_and_clear();

    let (deliveries, delivered) = mpsc::channel(1024);
    let mut listeners = JoinSet::new();
    for socket in sockets {
        listeners.spawn(listen(socket, deliveries.clone()));
    }

    let mut latencies = publish(&relay.url, &authors, args.messages, delivered).await?;
    listeners.abort_all();
    relay.stop().await?;

    // The growth of the relay's resident memory between two samples, in bytes per connection or subscription.
    let memory = |from: Option<Usage>, to: Option<Usage>, count: usize| {
        let (from, to) = from.zip(to)?;
        Some(measure::per(
            to.resident.saturating_sub(from.resident),
            count as u64,
        ))
    };

    let figures = json!({
        "bench": "fanout",
        "url": args.target.url,
        "subscriptions": args.subscriptions,
        "connections": args.connections,
        "messages": args.messages,
        "mean_ms": latencies.mean(),
        "p50_ms": latencies.percentile(50.0),
        "p99_ms": latencies.percentile(99.0),
        "p999_ms": latencies.percentile(99.9),
        "bytes_per_connection": memory(at_start, connected, args.connections),
        "bytes_per_subscription": memory(connected, subscribed, args.subscriptions),
    });

    let mut rows = table::new(["", "figure"]);
    rows.add_row([
        "subscriptions".to_owned(),
        table::number(args.subscriptions as u64),
    ]);
    for (name, figure) in [
        ("mean, ms", "mean_ms"),
        ("p50, ms", "p50_ms"),
        ("p99, ms", "p99_ms"),
        ("p99.9, ms", "p999_ms"),
        ("bytes per connection", "bytes_per_connection"),
        ("bytes per subscription", "bytes_per_subscription"),
    ] {
        if !figures[figure].is_null() {
            rows.add_row([name.to_owned(), figures[figure].to_string()]);
        }
    }
    measure::report(program, args.target.out.as_deref(), &figures, &rows)
}

/// Publishes events of random authors one after the other, and times each until its subscriber receives it.
async fn publish(
    url: &str,
    authors: &[Keys],
    messages: usize,
    mut delivered: mpsc::Receiver<Delivery>,
) -> anyhow::Result<Latencies> {
    let mut publisher = Socket::connect(url).await?;
    let mut latencies = Latencies::default();
    // A fixed, arbitrary seed always gives the same order of authors.
    let mut random = Random::at(2, 2);
    let now = Clock::system().now();

    for message in 0..messages {
        let author = &authors[random.below(authors.len())];
        let event = author.sign::<&str>(1, now, &[], &format!("message {message}"));
        let key = client::key(event.id().to_string().as_bytes());

        let began = Instant::now();
        publisher.send(&[b"[\"EVENT\",", event.json(), b"]"]).await?;
        loop {
            let (seen, at) = tokio::time::timeout(client::ANSWER_TIMEOUT, delivered.recv())
                .await
                .context("an event did not reach its subscriber")?
                .context("a subscriber was disconnected")?;
            if Some(seen) == key {
                latencies.push(at - began);
                break;
            }
        }

        // Waits for the OK, too, so that the relay is idle when the next event comes.
        while !matches!(Reply::of(publisher.next().await?), Reply::Ok { .. }) {}
    }
    Ok(latencies)
}

/// The first seed of the authors' keys, which no corpus uses.
const FIRST_AUTHOR_SEED: u64 = 1 << 60;

/// Reports the events that a connection receives, until the measurement ends.
async fn listen(mut socket: Socket, deliveries: mpsc::Sender<Delivery>) -> anyhow::Result<()> {
    loop {
        let message = socket.next().await?;
        let at = Instant::now();
        if Reply::of(message) == Reply::Event
            && let Some(key) = client::event_key(message)
            && deliveries.send((key, at)).await.is_err()
        {
            return Ok(());
        }
    }
}
