//! The measurements of event stores. A contender implements [`Store`] and calls [`run`].

mod corpus;

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Result, bail, ensure};
use clap::Parser as _;
use serde_json::json;

pub use corpus::marker;
use corpus::{Corpus, Query};

const BATCH: usize = 2_000;
const SINGLE_INSERTS: usize = 200;
const DUPLICATES: usize = 5_000;
const QUERIES: usize = 100;

/// A measured event store. Events and filters arrive as JSON.
#[expect(async_fn_in_trait, reason = "no future moves to another thread")]
pub trait Store: Sized {
    /// The library's own filter.
    type Filter;

    /// Opens or creates the store in a folder.
    async fn open(folder: &str) -> Result<Self>;

    /// Parses, verifies and stores new events. Returns when they are flushed.
    async fn insert(&self, events: &[String]) -> Result<()>;

    /// Offers stored events again, one at a time.
    async fn insert_duplicates(&self, events: &[String]) -> Result<()>;

    /// Parses a filter. This is not timed.
    fn filter(json: &str) -> Result<Self::Filter>;

    /// Reads the matching events as the library's own type, and returns their ids.
    async fn query(&self, filter: &Self::Filter) -> Result<Vec<[u8; 32]>>;

    /// Closes the store.
    async fn close(self) {}
}

#[derive(clap::Parser)]
struct Args {
    /// `fill` creates the store, and `client` measures one round on it
    #[arg(long)]
    measure: String,
    /// The folder of the store
    #[arg(long)]
    store: String,
    /// The number of events before the first round
    #[arg(long)]
    events: usize,
    /// The number of earlier rounds on this store
    #[arg(long)]
    round: usize,
}

impl Args {
    fn shared_folder(&self) -> PathBuf {
        Path::new(&self.store).join("..")
    }
}

/// Does the measurement of the command line, and prints its figures as JSON lines.
pub fn run<S: Store>() -> Result<()> {
    let args = Args::parse();
    ensure!(
        args.events >= DUPLICATES,
        "--events must be at least {DUPLICATES}"
    );

    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    match args.measure.as_str() {
        "fill" => runtime.block_on(fill::<S>(&args)),
        "client" => runtime.block_on(round::<S>(&args)),
        other => bail!("there is no measurement `{other}`"),
    }
}

async fn fill<S: Store>(args: &Args) -> Result<()> {
    let corpus = Corpus::generate(args.events);
    fs::create_dir(&args.store)?;
    let store = S::open(&args.store).await?;
    for batch in corpus
        .signed(0..args.events, &args.shared_folder())?
        .chunks(BATCH)
    {
        store.insert(batch).await?;
    }
    store.close().await;

    let mut bytes = 0;
    for file in fs::read_dir(&args.store)? {
        bytes += file?.metadata()?.blocks() * 512;
    }
    figure("disk", "MiB", bytes as f64 / f64::from(1 << 20));
    Ok(())
}

async fn round<S: Store>(args: &Args) -> Result<()> {
    let stored = args.events + args.round * (BATCH + SINGLE_INSERTS);
    let corpus = Corpus::generate(stored + BATCH + SINGLE_INSERTS);
    let profile = corpus.queries("profile", 1, stored);

    // The system may have dropped the files from its cache while the other contenders ran.
    for file in fs::read_dir(&args.store)? {
        io::copy(&mut fs::File::open(file?.path())?, &mut io::sink())?;
    }

    let began = Instant::now();
    let store = S::open(&args.store).await?;
    let opening = micros(began);
    figure("open", "µs", opening + time_query(&store, &profile[0]).await?);

    for shape in ["feed", "profile", "id", "thread"] {
        let mut first = Vec::new();
        let mut again = Vec::new();
        for query in corpus.queries(shape, QUERIES, stored) {
            first.push(time_query(&store, &query).await?);
            again.push(time_query(&store, &query).await?);
        }
        figure(&format!("{shape}-first"), "µs", median(first));
        figure(&format!("{shape}-again"), "µs", median(again));
    }

    let mut duplicates = corpus.signed(stored - DUPLICATES..stored, &args.shared_folder())?;
    fastrand::Rng::with_seed(1).shuffle(&mut duplicates);
    let began = Instant::now();
    store.insert_duplicates(&duplicates).await?;
    figure("duplicate", "µs", micros(began) / DUPLICATES as f64);

    let new = corpus.signed(stored..stored + BATCH + SINGLE_INSERTS, &args.shared_folder())?;
    let (batch, singles) = new.split_at(BATCH);
    for (name, events, size) in [("insert-batch", batch, BATCH), ("insert-1", singles, 1)] {
        let began = Instant::now();
        for chunk in events.chunks(size) {
            store.insert(chunk).await?;
        }
        figure(name, "µs", micros(began) / events.len() as f64);
    }

    store.close().await;
    Ok(())
}

/// Returns the time of a query, or an error if its result is wrong.
async fn time_query<S: Store>(store: &S, query: &Query) -> Result<f64> {
    let filter = S::filter(&query.filter)?;
    let began = Instant::now();
    let mut ids = store.query(&filter).await?;
    let time = micros(began);

    ids.sort_unstable();
    ensure!(
        ids == query.expected,
        "the {} events found are not the {} that match {:.200}",
        ids.len(),
        query.expected.len(),
        query.filter
    );
    Ok(time)
}

fn micros(began: Instant) -> f64 {
    began.elapsed().as_secs_f64() * 1e6
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

fn figure(name: &str, unit: &str, value: f64) {
    println!("{}", json!({"figure": name, "unit": unit, "value": value}));
}
