//! `esker bench hostile`: the latency of a well-behaved client while others attack the relay from the same address.
//!
//! Each attack (`attack.rs`) runs in turn, while the well-behaved client (`visitor.rs`) times its own operations. The
//! first row has no attack, and is the baseline.

pub(crate) mod attack;
pub(crate) mod ban;
mod visitor;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use clap::ValueEnum as _;
use esker_events_api::Clock;
use esker_nostr::Keys;
use esker_support::{progress, table};
use serde_json::{Value, json};
use tokio::{sync::oneshot, task::JoinSet};

pub(crate) use self::attack::{Attack, PreparedAttack, note};
use self::visitor::ClientLatencies;
use crate::{
    Program,
    client::{self, Socket},
    ingest,
    measure::{self, Latencies},
    relay::{Relay, Target},
};

/// Arguments of `bench hostile`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each row shows one attack, after a row without any. Times are in milliseconds: p50 / p99 / max of the well-behaved \
client's EVENT to OK, REQ to EOSE, WebSocket handshake, and GET /healthz. `failed` counts its operations without a result \
within ten seconds. Without --url, the last column has the relay's memory before, at the peak and after, in MiB. The last row \
then has the time from SIGTERM until the relay accepts no more connections, during REQs of everything.

The relay first gets the events of one author, which the last attack makes vanish.

Examples:
  esker bench hostile
  esker bench hostile --attack unread --connections 1500 --seconds 15
  esker bench hostile --url ws://127.0.0.1:7777")]
pub(crate) struct HostileArgs {
    #[command(flatten)]
    target: Target,
    /// The attacks to run [default: all]
    #[arg(long, value_name = "ATTACK", value_delimiter = ',')]
    attack: Vec<Attack>,
    /// Attacking connections
    #[arg(long, value_name = "N", default_value_t = 8)]
    connections: usize,
    /// Seconds for each attack. The relay has a quarter of this time to recover
    #[arg(long, value_name = "SECONDS", value_parser = crate::duration::seconds, default_value_t = 4.0)]
    seconds: f64,
    /// Number of events that the relay has before the attacks
    #[arg(long, value_name = "N", default_value_t = 30_000)]
    events: usize,
}

const ATTACK_BEFORE_SIGTERM: Duration = Duration::from_millis(500);

const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(program: &dyn Program, args: HostileArgs) -> anyhow::Result<()> {
    ensure!(
        args.connections > 0 && args.seconds > 0.0 && args.events > 0,
        "`--connections`, `--seconds` and `--events` must be greater than 0"
    );
    let time = Duration::try_from_secs_f64(args.seconds).context("`--seconds` is too large")?;
    let attacks = if args.attack.is_empty() {
        Attack::value_variants().to_vec()
    } else {
        args.attack
    };

    let relay = Relay::start(program, &args.target, &[], None).await?;
    let author = Keys::from_seed(fastrand::u64(..));
    let bar = progress::count(Some(attacks.len() as u64 + 1), program.json());
    bar.set_message("publishing events");
    publish(&relay.url, &author, args.events).await?;
    let has_health_page = client::get(&relay.url, "/healthz").await? == 200;

    let mut figures = Vec::new();
    let mut rows = table::new([
        "",
        "publish",
        "query",
        "connect",
        "healthz",
        "failed",
        "memory, MiB",
    ]);
    for attack in std::iter::once(None).chain(attacks.into_iter().map(Some)) {
        let name = attack.map_or("idle", Attack::title);
        bar.set_message(name);
        // `None` is the baseline. `PreparedAttack::new` returns `None` for an attack that needs compression, if the
        // relay has none.
        let prepared = match attack {
            None => None,
            Some(attack) => match PreparedAttack::new(attack, &author, &relay.url).await? {
                None => {
                    rows.add_row([name, "the relay does not support compression"]);
                    continue;
                }
                prepared => prepared,
            },
        };

        let row = AttackFigures::measure(&relay, has_health_page, prepared, args.connections, time).await?;
        rows.add_row(row.cells(name));
        figures.push(row.to_json(name));
        bar.inc(1);
    }

    let sigterm_ms = time_shutdown(relay, &author, args.connections).await?;
    if let Some(sigterm_ms) = sigterm_ms {
        rows.add_row(["SIGTERM", &format!("{sigterm_ms:.1}")]);
    }
    bar.finish_and_clear();

    let figures = json!({
        "bench": "hostile",
        "url": args.target.url,
        "connections": args.connections,
        "seconds": args.seconds,
        "events": args.events,
        "attacks": figures,
        "sigterm_ms": sigterm_ms,
    });
    measure::report(program, args.target.out.as_deref(), &figures, &rows)
}

/// Ends a relay that this program started, during an attack. Returns the milliseconds from the signal until it accepts no
/// more connections.
async fn time_shutdown(relay: Relay, author: &Keys, connections: usize) -> anyhow::Result<Option<f64>> {
    if !relay.is_own() {
        return Ok(None);
    }
    let attack = PreparedAttack::new(Attack::Req, author, &relay.url).await?;
    let mut attackers = start_attackers(&relay, attack, connections);
    tokio::time::sleep(ATTACK_BEFORE_SIGTERM).await;

    let signalled = Instant::now();
    relay.terminate()?;
    while Socket::connect(&relay.url).await.is_ok() {}
    let time = signalled.elapsed();
    attackers.shutdown().await;
    relay.ended().await?;
    Ok(Some(measure::round(time.as_secs_f64() * 1e3)))
}

/// Runs an attack, if there is one, on this many connections.
fn start_attackers(relay: &Relay, attack: Option<PreparedAttack>, connections: usize) -> JoinSet<()> {
    let copies = std::iter::repeat_n(attack.map(Arc::new), connections).flatten();
    copies.map(|copy| attack::run(relay.url.clone(), copy)).collect()
}

/// Publishes notes of one author over several connections.
async fn publish(url: &str, author: &Keys, events: usize) -> anyhow::Result<()> {
    const CONNECTIONS: usize = 4;
    const WINDOW: usize = 100;
    let author = author.clone();
    let now = Clock::system().now();
    let notes = (0..events).map(move |number| note(&author, now, number).json().clone());
    let lines = ingest::feed(notes)?;
    let accepted = ingest::over_sockets(url, CONNECTIONS, WINDOW, lines)
        .await?
        .accepted;
    ensure!(
        accepted == events as u64,
        "the relay accepted {accepted} of the {events} events that the attacks need"
    );
    Ok(())
}

/// The figures of one attack.
struct AttackFigures {
    observed: ClientLatencies,
    memory: Option<Memory>,
}

/// The relay's anonymous memory, in bytes.
#[derive(Clone, Copy, serde::Serialize)]
struct Memory {
    before: u64,
    peak: u64,
    after: u64,
}

impl AttackFigures {
    /// Attacks for some time, then lets the relay recover.
    async fn measure(
        relay: &Relay,
        has_health_page: bool,
        attack: Option<PreparedAttack>,
        connections: usize,
        time: Duration,
    ) -> anyhow::Result<Self> {
        let before = anonymous_memory(relay);
        let mut attackers = start_attackers(relay, attack, connections);
        let mut peak = before;

        let end = Instant::now() + time;
        let mut visit = visit(relay.url.clone(), has_health_page, move || Instant::now() < end)?;
        let observed = loop {
            tokio::select! {
                observed = &mut visit => break observed.context("the well-behaved client panicked")??,
                () = tokio::time::sleep(MEMORY_SAMPLE_INTERVAL) => peak = peak.max(anonymous_memory(relay)),
            }
        };

        attackers.shutdown().await;
        // Work that the attack has left in the relay's queues must not delay the client of the next row.
        let _ = tokio::time::timeout(client::ANSWER_TIMEOUT, Socket::connect(&relay.url)).await;
        tokio::time::sleep(time / 4).await;

        let after = anonymous_memory(relay);
        let memory =
            before
                .zip(peak)
                .zip(after)
                .map(|((before, peak), after)| Memory { before, peak, after });
        Ok(Self { observed, memory })
    }

    /// The attack's row of the table, with the memory in MiB.
    fn cells(&self, name: &str) -> Vec<String> {
        let observed = &self.observed;
        let memory = self.memory.map_or("-".into(), |memory| {
            [memory.before, memory.peak, memory.after]
                .map(|bytes| (bytes >> 20).to_string())
                .join(" / ")
        });
        vec![
            name.to_owned(),
            percentiles_cell(&observed.publish),
            percentiles_cell(&observed.query),
            percentiles_cell(&observed.connect),
            percentiles_cell(&observed.health),
            observed.failed.to_string(),
            memory,
        ]
    }

    fn to_json(&self, name: &str) -> Value {
        let observed = &self.observed;
        json!({
            "attack": name,
            "publish_ms": percentiles_json(&observed.publish),
            "query_ms": percentiles_json(&observed.query),
            "connect_ms": percentiles_json(&observed.connect),
            "healthz_ms": percentiles_json(&observed.health),
            "failed": observed.failed,
            "relay_memory": self.memory,
        })
    }
}

/// `None` unless this program has started the relay.
fn anonymous_memory(relay: &Relay) -> Option<u64> {
    relay.usage().map(|usage| usage.anonymous)
}

/// Runs the well-behaved client while `goes_on` returns `true`, and returns a receiver for its latencies. The client
/// has a thread of its own, so that the attackers do not delay it within this process.
fn visit(
    url: String,
    has_health_page: bool,
    goes_on: impl Fn() -> bool + Send + 'static,
) -> anyhow::Result<oneshot::Receiver<anyhow::Result<ClientLatencies>>> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("visitor".into())
        .spawn(move || {
            let observed = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .context("cannot start the runtime")
                .map(|runtime| runtime.block_on(visitor::visit(&url, has_health_page, &goes_on)));
            // The receiver is gone if the measurement was interrupted.
            let _ = sender.send(observed);
        })?;
    Ok(receiver)
}

const PERCENTILES: [(&str, f64); 3] = [("p50", 50.0), ("p99", 99.0), ("max", 100.0)];

/// The percentiles, or `null` without a latency.
fn percentiles_json(latencies: &Latencies) -> Value {
    if latencies.is_empty() {
        return Value::Null;
    }
    let mut latencies = latencies.clone();
    PERCENTILES
        .iter()
        .map(|(name, percent)| ((*name).to_owned(), latencies.percentile(*percent).into()))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

/// The percentiles as a cell of the table.
fn percentiles_cell(latencies: &Latencies) -> String {
    if latencies.is_empty() {
        return "-".into();
    }
    let mut latencies = latencies.clone();
    PERCENTILES
        .map(|(_, percent)| match latencies.percentile(percent) {
            short @ ..10.0 => format!("{short:.1}"),
            long => format!("{long:.0}"),
        })
        .join(" / ")
}
