//! `esker bench soak`: two relays on one store under mixed load, of which one is killed again and again.
//!
//! The stable relay runs all the time, and is watched for leaks of memory and files. The restarted
//! one gets a new port each time, so clients read their relay's URL from a `watch` channel.
//!
//! Three readers must each receive every accepted event exactly once. Two are *followers*, one for
//! each relay: they read its change log with `CHANGES`, and resume at their last offset after a
//! lost connection. The third is an ordinary subscription on the stable relay.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use esker_db_api::parse_seconds;
use esker_events_api::Clock;
use esker_nostr::Keys;
use esker_support::{progress, table};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{sync::watch, task::JoinSet, time::sleep};

use crate::{
    Program,
    client::{Reply, Socket, event_key},
    hostile::{Attack, PreparedAttack, attack, note},
    measure,
    relay::{Relay, Target},
};

/// Arguments of `bench soak`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Two relays share a new store, or the one that --store names. Clients publish to both, and others follow the changes of each, or have one \
subscription all the time. Meanwhile others query, send garbage and read nothing, and one relay is killed and started again.

It fails if an event is lost or comes twice, or if the memory or the files of the relay that stays grow.

Examples:
  esker bench soak --minutes 60
  esker bench soak --store postgres://app@db/scratch")]
pub(crate) struct SoakArgs {
    #[command(flatten)]
    target: Target,
    /// Duration of the load
    #[arg(long, value_name = "MINUTES", value_parser = crate::duration::minutes, default_value_t = 2.0)]
    minutes: f64,
    /// Number of events that are published per second, in all
    #[arg(long, value_name = "N", default_value_t = 200)]
    rate: u32,
    /// Seconds between two deaths of a relay
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds::<u64>, default_value_t = 15)]
    deaths: u64,
}

/// The number of publishing clients. Half of them use each relay.
const WRITERS: u32 = 4;

const CONTINUOUS_ATTACKS: [Attack; 2] = [Attack::Unread, Attack::Unfinished];

/// The attacks that would take all processor time. They come once a second.
const BURSTS: [Attack; 2] = [Attack::Malformed, Attack::Deflate];

/// The smallest memory budget that a relay accepts. Its caches are then full after minutes, and any later growth is a leak.
const SMALL_CACHES: &str = "memory_mib=128";

/// The queries that clients send all the time.
const QUERIES: [&str; 4] = [
    r#"{"limit":500}"#,
    r#"{"kinds":[1],"limit":20}"#,
    r#"{"kinds":[0,3],"limit":100}"#,
    r##"{"#t":["topic1"]}"##,
];
const QUERY_PAUSE: Duration = Duration::from_millis(50);

/// The time in which the last events must arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_mins(1);

/// The growth of memory between the first and the last third of the time that counts as noise, in bytes.
const MEMORY_NOISE: u64 = 64 << 20;
/// The same tolerance for the number of open files.
const FILES_NOISE: usize = 50;

/// The index of the subscription in [`EventLedger::received`].
const SUBSCRIBER: usize = 2;

/// The resources of the stable relay in one second.
struct Sample {
    /// Resident bytes, without mapped files.
    memory: u64,
    files: usize,
}

/// The events that clients have seen, by the beginning of their ids.
#[derive(Default)]
struct EventLedger {
    accepted: Mutex<HashSet<u64>>,
    /// How often each event has arrived at each reader. The followers come first, and then
    /// [`SUBSCRIBER`].
    received: [Mutex<HashMap<u64, u32>>; 3],
    queries: AtomicU64,
    stop_writers: AtomicBool,
}

impl EventLedger {
    /// The number of accepted events that have not arrived yet, summed over the three readers.
    fn missing(&self) -> usize {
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
    fn doubled(&self) -> usize {
        let doubled = |received: &Mutex<HashMap<u64, u32>>| {
            received.lock().values().filter(|times| **times > 1).count()
        };
        self.received.iter().map(doubled).sum()
    }

    /// Counts the arrival of an event at the reader with this index in `received`.
    fn record(&self, reader: usize, event: &Value) -> anyhow::Result<()> {
        let key = event_key(event.to_string().as_bytes()).context("an event without an id")?;
        *self.received[reader].lock().entry(key).or_default() += 1;
        Ok(())
    }
}

pub(crate) async fn run(program: &dyn Program, args: SoakArgs) -> anyhow::Result<()> {
    if args.target.url.is_some() {
        bail!("this measurement starts its own relays, because it kills one of them");
    }
    let time = Duration::try_from_secs_f64(args.minutes * 60.0).context("`--minutes` is too large")?;

    let stable = Relay::start(program, &args.target, &[SMALL_CACHES.to_owned()], None).await?;
    let restarted = stable.beside(program).await?;
    let urls = [
        watch::Sender::new(stable.url.clone()),
        watch::Sender::new(restarted.url.clone()),
    ];

    let ledger = Arc::new(EventLedger::default());
    let mut clients = JoinSet::new();
    for (follower, url) in urls.iter().enumerate() {
        clients.spawn(follow(url.subscribe(), Arc::clone(&ledger), follower));
        clients.spawn(query(url.subscribe(), Arc::clone(&ledger)));
    }

    let mut subscriber = Socket::connect(&stable.url).await?;
    let request = format!(
        "[\"REQ\",\"s\",{{\"kinds\":[1],\"since\":{}}}]",
        Clock::system().now()
    );
    subscriber.send(&[request.as_bytes()]).await?;
    let subscription = Arc::clone(&ledger);
    clients.spawn(async move { while read_subscription(&mut subscriber, &subscription).await.is_ok() {} });

    for writer in 0..WRITERS {
        let url = urls[writer as usize % 2].subscribe();
        let pause = Duration::from_secs(1) * WRITERS / args.rate.max(1);
        clients.spawn(write(url, Arc::clone(&ledger), pause));
    }

    let author = Keys::from_seed(fastrand::u64(..));
    for kind in CONTINUOUS_ATTACKS {
        if let Some(prepared) = PreparedAttack::new(kind, &author, &stable.url).await? {
            clients.spawn(attack::run(stable.url.clone(), Arc::new(prepared)));
        }
    }
    for kind in BURSTS {
        if let Some(prepared) = PreparedAttack::new(kind, &author, &stable.url).await? {
            clients.spawn(attack::each_second(stable.url.clone(), Arc::new(prepared)));
        }
    }

    let bar = progress::count(Some(time.as_secs()), program.json());
    let began = Instant::now();
    let mut restarted = restarted;
    let mut killed = 0;
    let mut samples = Vec::new();
    while began.elapsed() < time {
        sleep(Duration::from_secs(1)).await;
        bar.set_position(began.elapsed().as_secs());
        samples.extend(stable.usage().map(|usage| Sample {
            memory: usage.anonymous,
            files: stable.files(),
        }));
        if began.elapsed().as_secs() / args.deaths.max(1) > killed {
            killed += 1;
            restarted.kill().await?;
            restarted = stable.beside(program).await?;
            urls[1].send_replace(restarted.url.clone());
        }
    }
    bar.finish_and_clear();

    ledger.stop_writers.store(true, Ordering::Relaxed);
    let ended = Instant::now();
    // The writers first get the answers to their last events.
    sleep(Duration::from_secs(1)).await;
    while ledger.missing() > 0 && ended.elapsed() < ARRIVAL_TIMEOUT {
        sleep(Duration::from_millis(100)).await;
    }

    clients.abort_all();
    restarted.stop().await?;
    stable.stop().await?;
    report(program, &args, &ledger, killed, &samples)
}

/// Prints the figures, and fails if events were lost or repeated, or if the relay leaks.
fn report(
    program: &dyn Program,
    args: &SoakArgs,
    ledger: &EventLedger,
    killed: u64,
    samples: &[Sample],
) -> anyhow::Result<()> {
    let third = samples.len() / 3;
    let peak = |part: &[Sample]| {
        let memory = part.iter().map(|sample| sample.memory).max().unwrap_or_default();
        let files = part.iter().map(|sample| sample.files).max().unwrap_or_default();
        Sample { memory, files }
    };

    let first = peak(&samples[..third]);
    let last = peak(&samples[samples.len() - third..]);
    let missing = ledger.missing();
    let doubled = ledger.doubled();
    let accepted = ledger.accepted.lock().len();
    let queries = ledger.queries.load(Ordering::Relaxed);
    let grows = last.memory > first.memory + MEMORY_NOISE || last.files > first.files + FILES_NOISE;

    let figures: Value = json!({
        "bench": "soak",
        "minutes": args.minutes,
        "accepted": accepted,
        "lost": missing,
        "doubled": doubled,
        "queries": queries,
        "killed": killed,
        "memory_mib": [first.memory >> 20, last.memory >> 20],
        "memory_mib_by_minute": samples.chunks(60).map(|minute| peak(minute).memory >> 20).collect::<Vec<_>>(),
        "files": [first.files, last.files],
    });

    let mut rows = table::new(["", "figure"]);
    for (name, figure) in [
        ("events accepted", accepted.to_string()),
        ("lost", missing.to_string()),
        ("received twice", doubled.to_string()),
        ("queries answered", queries.to_string()),
        ("relays killed", killed.to_string()),
        (
            "memory in the first and the last third, MiB",
            format!("{}, {}", first.memory >> 20, last.memory >> 20),
        ),
        (
            "open files in the first and the last third",
            format!("{}, {}", first.files, last.files),
        ),
    ] {
        rows.add_row([name, &figure]);
    }
    measure::report(program, args.target.out.as_deref(), &figures, &rows)?;

    if missing + doubled > 0 || accepted == 0 {
        bail!("events were lost or came twice");
    }
    if queries == 0 {
        bail!("no query was answered");
    }
    if grows {
        bail!("the relay's memory or its open files have grown");
    }
    Ok(())
}

/// Publishes events one after the other. An event without an answer is sent again.
async fn write(url: watch::Receiver<String>, ledger: Arc<EventLedger>, pause: Duration) {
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
async fn follow(url: watch::Receiver<String>, ledger: Arc<EventLedger>, follower: usize) {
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
    follower: usize,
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
async fn read_subscription(socket: &mut Socket, ledger: &EventLedger) -> anyhow::Result<()> {
    let message: Value = serde_json::from_slice(socket.next().await?)?;
    match message[0].as_str() {
        Some("EVENT") => ledger.record(SUBSCRIBER, &message[2]),
        _ => Ok(()),
    }
}

/// Opens and closes subscriptions, and connects again if the relay was killed.
async fn query(url: watch::Receiver<String>, ledger: Arc<EventLedger>) {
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
        socket.eose().await?;
        socket.send(&[br#"["CLOSE","q"]"#]).await?;
        ledger.queries.fetch_add(1, Ordering::Relaxed);
        sleep(QUERY_PAUSE).await;
    }
    Ok(())
}
