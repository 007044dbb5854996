//! `esker bench wake`: the latency of a wake in another process, and the processor time of idle listeners.
//!
//! For the latency, this program starts itself with `--listen`. That process prints the time of
//! each wake, on a clock that both processes share.

use std::{io::Write as _, path::PathBuf, process::Stdio, time::Duration};

use anyhow::{Context as _, ensure};
use esker_coord_runtime::{Payload, Store};
use esker_support::{progress, table};
use serde_json::{Map, Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::ChildStdout,
};

use crate::{
    Program,
    coord::{self, MeasuredStore},
    measure::{self, Latencies},
    relay,
    system::{now, processor_time},
};

/// Arguments of `bench wake`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The latency is the time from a notification to the wake in another process; notifications are sent one by one, with \
pauses. The idle process has listeners and nothing to do.")]
pub(crate) struct WakeArgs {
    /// Number of notifications
    #[arg(long, value_name = "N", default_value_t = 500)]
    messages: usize,
    /// Listeners of the idle process
    #[arg(long, value_name = "N", default_value_t = 100)]
    listeners: usize,
    /// Seconds for which it is idle
    #[arg(long, value_name = "SECONDS", value_parser = crate::duration::seconds, default_value_t = 5.0)]
    seconds: f64,
    /// Write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Be the other process: listen to this channel and print the time of each wake
    #[arg(long, value_name = "CHANNEL", hide = true)]
    listen: Option<String>,
}

/// The pauses between notifications. Neither is a multiple of the other, or of the interval at which a store polls.
const PAUSES: [Duration; 2] = [Duration::from_micros(5_300), Duration::from_micros(8_700)];
const WAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn run(program: &dyn Program, args: WakeArgs) -> anyhow::Result<()> {
    let time = Duration::try_from_secs_f64(args.seconds).context("`--seconds` is out of range")?;
    let measured = MeasuredStore::open(program).await?;
    if let Some(channel) = args.listen {
        return listen(&measured.store, &channel).await;
    }

    ensure!(
        args.messages > 0 && args.listeners > 0 && args.seconds > 0.0,
        "at least one notification, one listener and some time are needed"
    );

    let bar = progress::count(None, program.json());
    bar.set_message("idling");
    let (idle, counted) = idle(&measured.store, args.listeners, time).await?;
    bar.set_message("waking");
    let mut latencies = wake(program, &measured, args.messages).await?;
    bar.finish_and_clear();

    let mut figures = json!({
        "bench": "wake",
        "engine": measured.store.kind(),
        "messages": args.messages,
        "p50_ms": latencies.percentile(50.0),
        "p90_ms": latencies.percentile(90.0),
        "p99_ms": latencies.percentile(99.0),
        "listeners": args.listeners,
        "idle_percent_of_a_core": idle,
    });

    let mut rows = table::new(["", "figure"]);
    for (name, figure) in [
        ("wake of another process, p50, ms", "p50_ms"),
        ("p90, ms", "p90_ms"),
        ("p99, ms", "p99_ms"),
        ("listeners of the idle process", "listeners"),
        (
            "processor time of the idle process, % of a core",
            "idle_percent_of_a_core",
        ),
    ] {
        rows.add_row([name.to_owned(), figures[figure].to_string()]);
    }
    for (name, figure) in &counted {
        rows.add_row([
            format!("{} while idle, per second", name.replace('_', " ")),
            figure.to_string(),
        ]);
    }

    figures["idle_per_second"] = Value::Object(counted);
    measure::report(program, args.out.as_deref(), &figures, &rows)?;
    measured.store.close().await;
    Ok(())
}

/// The other process: prints the time of each wake until it is killed.
async fn listen(store: &Store, channel: &str) -> anyhow::Result<()> {
    let mut receiver = store.listen(channel).await?;
    let mut output = std::io::stdout();
    writeln!(output, "ready")?;
    while receiver.recv().await.is_some() {
        writeln!(output, "{}", now().as_nanos())?;
        output.flush()?;
    }
    Ok(())
}

/// The time from each notification to its wake in another process.
async fn wake(program: &dyn Program, measured: &MeasuredStore, messages: usize) -> anyhow::Result<Latencies> {
    let channel = coord::unique("wake");
    let mut command = relay::command(program)?;
    command.args(["bench", "wake", "--listen", &channel, "--store", &measured.url]);
    relay::add_user_settings(&mut command, program);

    let mut process = command
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start the listening process")?;

    let output = process.stdout.take().expect("it is piped");
    let mut lines = BufReader::new(output).lines();
    let ready = line(&mut lines).await?;
    ensure!(ready == "ready", "the listening process printed {ready:?}");

    let mut latencies = Latencies::default();
    for number in 0..messages {
        tokio::time::sleep(PAUSES[number % PAUSES.len()]).await;
        let called = now();
        measured.store.notify(&channel, Payload::default()).await?;
        // A wake may be repeated: one from before the call belongs to an earlier notification.
        let woken = loop {
            let woken = Duration::from_nanos(line(&mut lines).await?.parse()?);
            if woken >= called {
                break woken;
            }
        };
        latencies.push(woken.saturating_sub(called));
    }

    process.kill().await?;
    Ok(latencies)
}

async fn line(lines: &mut Lines<BufReader<ChildStdout>>) -> anyhow::Result<String> {
    tokio::time::timeout(WAKE_TIMEOUT, lines.next_line())
        .await
        .context("a wake is missing")??
        .context("the listening process has ended")
}

/// The processor time of this process while its listeners wait, in percent of a core, and the operations of its store per
/// second.
async fn idle(store: &Store, listeners: usize, time: Duration) -> anyhow::Result<(f64, Map<String, Value>)> {
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..listeners {
        let mut receiver = store.listen(&coord::unique("idle")).await?;
        tasks.spawn(async move { while receiver.recv().await.is_some() {} });
    }

    // Work left over from opening the store does not count.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let began = now();
    let used = processor_time()?;
    let before = store.counters();
    tokio::time::sleep(time).await;
    let idled = now().saturating_sub(began);
    let after = store.counters();

    let share = processor_time()?.saturating_sub(used).as_secs_f64() / idled.as_secs_f64();
    // The store's counters are running totals of its operations, by name, and always in the same order.
    let counted = before.iter().zip(after).map(|((name, before), (_, after))| {
        let rate = measure::rate(after - before, idled);
        ((*name).to_owned(), json!(rate))
    });
    Ok((measure::round(share * 100.0), counted.collect()))
}
