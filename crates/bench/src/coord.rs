//! Shared parts of the measurements of a coordination store: the store, concurrent callers, and the table of figures.
//!
//! `bench queue`, `tenants`, `stream` and `wake` use them.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use comfy_table::Table;
use esker_coord_runtime::{Payload, Store};
use esker_support::{format::counted, progress, table};
use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::{
    Program,
    measure::{self, Latencies},
};

/// The options of every measurement of a store.
#[derive(Debug, clap::Args)]
pub(crate) struct LoadArgs {
    /// Seconds for each rate
    #[arg(long, value_name = "SECONDS", value_parser = crate::duration::seconds, default_value_t = 2.0)]
    seconds: f64,
    /// Concurrent callers
    #[arg(long, value_name = "N", default_value_t = 64)]
    callers: usize,
    /// Jobs or events in a batch, and events in one read
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(crate) batch: usize,
    /// Write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
}

impl LoadArgs {
    /// The time for each rate. Refuses options with which nothing could be measured.
    pub(crate) fn time(&self) -> anyhow::Result<Duration> {
        ensure!(
            self.callers > 0 && self.batch > 0 && self.seconds > 0.0,
            "`--callers`, `--batch` and `--seconds` must be greater than 0"
        );
        Duration::try_from_secs_f64(self.seconds).context("`--seconds` is too large")
    }
}

/// The measured store.
pub(crate) struct MeasuredStore {
    pub(crate) store: Store,
    /// Its URL or path, for another process.
    pub(crate) url: String,
    // Deleted with this value.
    _folder: Option<tempfile::TempDir>,
}

impl MeasuredStore {
    /// The store that the user names, or a new SQLite file in a temporary folder.
    pub(crate) async fn open(program: &dyn Program) -> anyhow::Result<Self> {
        let (url, folder) = crate::relay::choose_store(program)?;
        Ok(Self {
            store: program.open_coordination(&url).await?,
            url,
            _folder: folder,
        })
    }
}

/// A name that no other measurement has, so that jobs and events of earlier ones do not matter.
pub(crate) fn unique(what: &str) -> String {
    let nanoseconds = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    format!("bench-{what}-{nanoseconds:x}")
}

/// About 250 bytes of JSON.
pub(crate) fn payload(number: u64) -> Payload {
    const TEXT: &str = "We have handed your order to the carrier today. It will be with you in two or three days, and you can \
                        follow its way with the number that is at the end of this message.";
    format!("{{\"id\":{number},\"to\":\"alice@example.com\",\"subject\":\"your order\",\"text\":\"{TEXT}\"}}")
        .into()
}

/// Divides a number of items into batches of at most `limit`.
pub(crate) fn batch_sizes(count: usize, limit: usize) -> impl Iterator<Item = usize> {
    (0..count).step_by(limit).map(move |done| limit.min(count - done))
}

/// The result of a measurement: the number of jobs or events, the time that they took, and the latency of each call.
pub(crate) struct Throughput {
    done: u64,
    time: Duration,
    latencies: Latencies,
}

impl Throughput {
    /// Work that was not repeated, so that it has no latencies.
    pub(crate) fn of(done: u64, time: Duration) -> Self {
        Self {
            done,
            time,
            latencies: Latencies::default(),
        }
    }
}

/// Runs concurrent callers that repeat `work` until the time is over or `work` returns 0. Each call of `work` returns
/// the number of jobs or events that it has handled. Its argument is the caller's index.
pub(crate) async fn repeat<W, F>(callers: usize, time: Duration, work: W) -> anyhow::Result<Throughput>
where
    W: Fn(usize) -> F + Clone + Send + 'static,
    F: Future<Output = anyhow::Result<usize>> + Send + 'static,
{
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for caller in 0..callers {
        let work = work.clone();
        tasks.spawn(async move {
            let mut done = 0;
            let mut latencies = Latencies::default();
            while began.elapsed() < time {
                let called = Instant::now();
                match work(caller).await? {
                    0 => break,
                    more => done += more as u64,
                }
                latencies.push(called.elapsed());
            }
            anyhow::Ok((done, latencies))
        });
    }

    let mut done = 0;
    let mut latencies = Latencies::default();
    while let Some(result) = tasks.join_next().await {
        let (more, others) = result??;
        done += more;
        latencies.extend(others);
    }

    Ok(Throughput {
        done,
        time: began.elapsed(),
        latencies,
    })
}

/// The figures of a measurement, as a table and as JSON.
pub(crate) struct Figures {
    rows: Table,
    /// The rows of the table, as JSON.
    values: Vec<Value>,
    bar: ProgressBar,
}

impl Figures {
    /// An empty table. `unit` is what the rates count, such as `jobs`.
    pub(crate) fn new(program: &dyn Program, unit: &str) -> Self {
        Self {
            rows: table::new(["", &format!("{unit}/s"), "p50 ms", "p99 ms"]),
            values: Vec::new(),
            bar: progress::count(None, program.json()),
        }
    }

    /// Shows the next measurement on the progress bar.
    pub(crate) fn begin(&self, name: &str) {
        self.bar.set_message(name.to_owned());
    }

    /// Adds the rate of some work, and the latency of its calls.
    pub(crate) fn rate(&mut self, name: &str, mut work: Throughput) {
        let rate = measure::rate(work.done, work.time);
        self.add(name, Some(rate), &mut work.latencies);
    }

    /// Adds latencies without a rate.
    pub(crate) fn latency(&mut self, name: &str, mut latencies: Latencies) {
        self.add(name, None, &mut latencies);
    }

    fn add(&mut self, name: &str, rate: Option<f64>, latencies: &mut Latencies) {
        let p50 = latencies.percentile(50.0);
        let p99 = latencies.percentile(99.0);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a rate is positive and far from the largest number"
        )]
        let shown = rate.map_or_else(String::new, |rate| table::number(rate.round() as u64));

        self.rows
            .add_row([name.to_owned(), shown, p50.to_string(), p99.to_string()]);
        self.values
            .push(json!({"name": name, "per_second": rate, "p50_ms": p50, "p99_ms": p99}));
        self.bar.inc(1);
    }

    /// Measures writes: one by one by a single caller and by all callers, then in batches. `write` writes a number of jobs
    /// or events to its target; each figure has a new target.
    pub(crate) async fn writes<T, F>(
        &mut self,
        verb: &str,
        load: &LoadArgs,
        new_target: impl Fn() -> anyhow::Result<T>,
        write: impl Fn(T, usize) -> F + Clone + Send + 'static,
    ) -> anyhow::Result<()>
    where
        T: Clone + Send + 'static,
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let time = load.time()?;
        let batch = table::number(load.batch as u64);

        for (name, callers, count) in [
            (format!("{verb}, 1 caller"), 1, 1),
            (
                format!("{verb}, {}", counted(load.callers as u64, "caller")),
                load.callers,
                1,
            ),
            (format!("{verb} {batch} at a time"), 1, load.batch),
        ] {
            self.begin(&name);
            let target = new_target()?;
            let write = write.clone();
            let work = repeat(callers, time, move |_| {
                let written = write(target.clone(), count);
                async move { written.await.map(|()| count) }
            });
            self.rate(&name, work.await?);
        }
        Ok(())
    }

    /// Prints the figures, and writes them to the file of `--out`. `bench` is the name of the subcommand.
    pub(crate) fn report(
        self,
        program: &dyn Program,
        out: Option<&Path>,
        bench: &str,
        measured: &MeasuredStore,
    ) -> anyhow::Result<()> {
        self.bar.finish_and_clear();
        let figures = json!({"bench": bench, "engine": measured.store.kind(), "figures": self.values});
        measure::report(program, out, &figures, &self.rows)
    }
}
