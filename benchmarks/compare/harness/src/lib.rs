//! The workloads, the clock and the output of every contender. Figures are printed as JSON lines.
//!
//! A contender is a small program that implements [`Contender`] and calls [`run`]. Each process does one measurement on a
//! new store.

mod callers;
mod clock;
mod library;
mod queue;
mod stream;
mod wake;

use std::{future::Future, time::Duration};

pub use anyhow::Result;
use clap::Parser as _;
pub use library::{INSERT_ORDER, JobLibrary, ORDERS, handled};
pub use serde_json::Value;
use serde_json::json;

/// The kind of concurrent callers that suits a contender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    /// Tasks of one runtime.
    Tasks,
    /// A thread each, as the calls block.
    Threads,
}

/// The store to measure, and the options to use.
#[derive(Debug, Clone, clap::Args)]
pub struct Target {
    /// The path of a new SQLite file, or the `postgres://` URL of an empty database
    #[arg(long)]
    pub store: String,
    /// The name of a set of options
    #[arg(long, default_value = "default")]
    pub variant: String,
}

impl Target {
    /// Returns `true` for a store on Postgres.
    pub fn is_postgres(&self) -> bool {
        self.store.starts_with("postgres")
    }
}

/// A measured store with one queue, one stream, and channels. Clones share it.
pub trait Contender: Clone + Send + Sync + 'static {
    /// The kind of its callers.
    const CALLERS: Callers;
    /// A claimed job.
    type Job: Send;
    /// A receiver of wakes.
    type Listener: Listener + 'static;

    /// Opens the store, or creates it.
    fn open(target: Target) -> impl Future<Output = Result<Self>> + Send;

    /// Stores a job.
    fn enqueue(&self, payload: Value) -> impl Future<Output = Result<()>> + Send;

    /// Stores many jobs in one transaction.
    fn enqueue_batch(&self, payloads: Vec<Value>) -> impl Future<Output = Result<()>> + Send;

    /// Claims at most `n` jobs.
    fn claim(&self, worker: String, n: i64) -> impl Future<Output = Result<Vec<Self::Job>>> + Send;

    /// Acknowledges the jobs of one claim. Returns the number of jobs whose claim was still valid.
    fn ack(&self, worker: String, jobs: Vec<Self::Job>) -> impl Future<Output = Result<usize>> + Send;

    /// Appends an event.
    fn publish(&self, payload: Value) -> impl Future<Output = Result<()>> + Send;

    /// Appends many events in one transaction.
    fn publish_batch(&self, payloads: Vec<Value>) -> impl Future<Output = Result<()>> + Send;

    /// Reads events after an offset. Returns their number and the offset of the last one.
    fn read(&self, after: i64, limit: i64) -> impl Future<Output = Result<(usize, i64)>> + Send;

    /// Wakes all listeners of the channel.
    fn notify(&self, channel: String) -> impl Future<Output = Result<()>> + Send;

    /// Listens to the channel.
    fn listen(&self, channel: String) -> impl Future<Output = Result<Self::Listener>> + Send;

    /// Enqueues many jobs before a measurement, in the fastest way.
    fn fill_queue(&self, payloads: Vec<Value>) -> impl Future<Output = Result<()>> + Send {
        self.enqueue_batch(payloads)
    }

    /// Publishes many events before a measurement, in the fastest way.
    fn fill_stream(&self, payloads: Vec<Value>) -> impl Future<Output = Result<()>> + Send {
        self.publish_batch(payloads)
    }
}

/// A receiver of wakes.
pub trait Listener: Send {
    /// Resolves at the next wake.
    fn wake(&mut self) -> impl Future<Output = Result<()>> + Send;
}

#[derive(Debug, clap::Parser)]
struct Args {
    #[command(flatten)]
    target: Target,
    /// The measurement
    #[arg(long)]
    measure: String,
    /// Seconds for a rate
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Be the other process of a measurement: listen, and print the time of each wake
    #[arg(long)]
    listen: bool,
}

impl Args {
    /// The name of the measurement, and the rest of it behind the first `-`.
    fn family(&self) -> (&str, &str) {
        self.measure.split_once('-').unwrap_or((&self.measure, ""))
    }
}

/// Does the measurement of the command line, and prints its figures.
pub fn run<C: Contender>() -> Result<()> {
    measure(async |args: Args, time| {
        let contender = C::open(args.target.clone()).await?;
        if args.listen {
            return wake::print_wakes(&contender).await;
        }
        match args.family() {
            ("enqueue", how) => queue::enqueue(&contender, how, time).await,
            ("claim", how) => queue::claim(&contender, how, time).await,
            ("depth", waiting) => queue::depth(&contender, waiting.parse()?, time).await,
            ("publish", how) => stream::publish(&contender, how, time).await,
            ("read", _) => stream::read(&contender, time).await,
            ("wake", _) => wake::across_processes(&contender, &args.target, time).await,
            ("idle", _) => wake::idle(&contender, time).await,
            _ => anyhow::bail!("there is no measurement `{}`", args.measure),
        }
    })
}

/// Does the measurement of the command line with a job library, and prints its figures.
pub fn run_library<L: JobLibrary>() -> Result<()> {
    measure(async |args: Args, time| {
        let library = L::open(args.target.clone()).await?;
        if args.listen {
            return library.work(library::IDLE_WORKERS).await;
        }
        match args.family() {
            ("enqueue", callers) => library::enqueue(&library, callers.parse()?, time).await,
            ("order", callers) => library::order(&library, callers.parse()?, time).await,
            ("work", workers) => library::work(&library, workers.parse()?, time).await,
            ("start", _) => library::start(&library, &args.target, time).await,
            ("idle", _) => library::idle(&library, &args.target, time).await,
            _ => anyhow::bail!("there is no measurement `{}`", args.measure),
        }
    })
}

fn measure(work: impl AsyncFnOnce(Args, Duration) -> Result<()>) -> Result<()> {
    let args = Args::parse();
    let time = Duration::try_from_secs_f64(args.seconds)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(work(args, time))?;
    // Threads that wait for a wake would never end.
    std::process::exit(0);
}

/// Prints a figure.
fn figure(name: &str, unit: &str, value: f64) {
    println!("{}", json!({"figure": name, "unit": unit, "value": value}));
}

/// A payload of about 190 bytes of JSON.
fn payload(number: u64) -> Value {
    json!({
        "id": number,
        "to": "alice@example.com",
        "subject": "your order is on its way",
        "text": "We have handed it to the carrier today. It will be with you in two or three days, and you can follow it.",
    })
}

/// Several payloads.
fn payloads(count: usize) -> Vec<Value> {
    (0..count as u64).map(payload).collect()
}
