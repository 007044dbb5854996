//! `esker bench broadcast`: the rate of deliveries when every event matches every subscription.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use esker_events_api::Clock;
use esker_nostr::Keys;
use esker_support::{progress, table};
use serde_json::json;
use tokio::{sync::Notify, task::JoinSet};

use crate::{
    Program,
    client::{Reply, Socket},
    measure,
    relay::{Relay, Target},
};

/// Arguments of `bench broadcast`.
#[derive(Debug, clap::Args)]
pub(crate) struct BroadcastArgs {
    #[command(flatten)]
    target: Target,
    /// Number of connections, each with one subscription
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    connections: usize,
    /// Number of events, published as fast as the relay reads them
    #[arg(long, value_name = "N", default_value_t = 100)]
    messages: usize,
    /// Number of characters in each event
    #[arg(long, value_name = "N", default_value_t = 20)]
    characters: usize,
    /// Let the relay compress what it sends
    #[arg(long)]
    deflate: bool,
}

/// The number of deliveries so far, and the signal that all have arrived.
struct Deliveries {
    count: AtomicU64,
    expected: u64,
    complete: Notify,
}

/// The time limit for all deliveries.
const TIMEOUT: Duration = Duration::from_mins(5);

pub(crate) async fn run(program: &dyn Program, args: BroadcastArgs) -> anyhow::Result<()> {
    ensure!(
        args.connections > 0 && args.messages > 0,
        "`--connections` and `--messages` must be greater than 0"
    );

    // Raise the relay's limit so that it admits all subscribers, the publisher and a few spare connections.
    let settings = [format!(
        "limits.connections={}",
        args.connections.max(20_000) + 10
    )];
    let relay = Relay::start(program, &args.target, &settings, None).await?;
    let author = Keys::from_seed(u64::MAX);

    let bar = progress::count(Some(args.connections as u64), program.json());
    bar.set_message("subscribing");
    let deliveries = Arc::new(Deliveries {
        count: AtomicU64::new(0),
        expected: args.connections as u64 * args.messages as u64,
        complete: Notify::new(),
    });
    let request = format!(
        "[\"REQ\",\"s\",{{\"authors\":[\"{}\"],\"kinds\":[1],\"limit\":0}}]",
        author.public()
    );

    let mut listeners = JoinSet::new();
    for _ in 0..args.connections {
        let mut socket = if args.deflate {
            let socket = Socket::connect_compressed(&relay.url).await?;
            socket.context("the relay does not compress")?
        } else {
            Socket::connect(&relay.url).await?
        };
        socket.send(&[request.as_bytes()]).await?;
        socket.read_to_eose().await?;
        listeners.spawn(count(socket, args.deflate, Arc::clone(&deliveries)));
        bar.inc(1);
    }
    bar.finish_and_clear();

    let now = Clock::system().now();
    let events: Vec<_> = (0..args.messages)
        .map(|message| {
            // Each repetition has at least 10 characters. The text is never cut below 10, so that it keeps a number.
            let length = args.characters.max(10);
            let text = format!("message {message} ").repeat(length.div_ceil(10));
            author.sign::<&str>(1, now, &[], &text[..length])
        })
        .collect();

    let mut publisher = Socket::connect(&relay.url).await?;
    let before = relay.usage();
    let began = Instant::now();
    for event in &events {
        publisher.queue(&[b"[\"EVENT\",", event.json(), b"]"]);
    }
    publisher.flush().await?;
    tokio::time::timeout(TIMEOUT, deliveries.complete.notified())
        .await
        .context("some events did not reach all subscribers")?;

    let time = began.elapsed();
    let cpu = relay.cpu_us_since(before);
    listeners.abort_all();
    relay.stop().await?;

    let figures = json!({
        "bench": "broadcast",
        "url": args.target.url,
        "connections": args.connections,
        "messages": args.messages,
        "seconds": measure::round(time.as_secs_f64()),
        "deliveries_per_second": measure::rate(deliveries.expected, time),
        "relay_cpu_us_per_delivery": cpu.map(|cpu| measure::per(cpu, deliveries.expected)),
    });

    let mut rows = table::new(["", "figure"]);
    rows.add_row(["deliveries".to_owned(), table::number(deliveries.expected)]);
    rows.add_row(["seconds", &figures["seconds"].to_string()]);
    rows.add_row(["deliveries/s", &figures["deliveries_per_second"].to_string()]);
    if cpu.is_some() {
        rows.add_row([
            "relay CPU per delivery, us",
            &figures["relay_cpu_us_per_delivery"].to_string(),
        ]);
    }
    measure::report(program, args.target.out.as_deref(), &figures, &rows)
}

/// Counts the events that a connection receives, until the measurement ends.
async fn count(mut socket: Socket, is_deflated: bool, deliveries: Arc<Deliveries>) -> anyhow::Result<()> {
    loop {
        // This socket does not inflate messages. After `EOSE` the relay sends only events, so each compressed message
        // counts as one.
        let is_event = |message: &[u8]| is_deflated || Reply::of(message) == Reply::Event;
        let mut events = u64::from(is_event(socket.next().await?));
        while let Some(message) = socket.try_next()? {
            events += u64::from(is_event(message));
        }
        if deliveries.count.fetch_add(events, Ordering::Relaxed) + events == deliveries.expected {
            deliveries.complete.notify_one();
        }
    }
}
