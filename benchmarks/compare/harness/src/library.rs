//! Measurements of libraries that claim jobs themselves and run a handler for each.

use std::{
    future::Future,
    io::{BufRead as _, BufReader},
    thread,
    time::Duration,
};

use anyhow::{Context as _, ensure};

use crate::{Callers, Result, Target, Value, callers::rate, clock, figure, payload, payloads, wake};

/// Creates the application's own table. Each library does so when it opens its store.
pub const ORDERS: &str = "CREATE TABLE IF NOT EXISTS orders (item text NOT NULL)";
/// Inserts a row into the application's own table.
pub const INSERT_ORDER: &str = "INSERT INTO orders VALUES ('tea')";

/// Handlers that run at the same time while the workers are idle.
pub(crate) const IDLE_WORKERS: usize = 8;
/// Ready jobs at the start of a rate of work, and in one call that stores them.
const WAITING: usize = 30_000;
const BATCH: usize = 1_000;
/// The time that workers have to get going.
const WARM_UP: Duration = Duration::from_millis(300);
/// The least time for a count of the server's transactions, as a connection reports them late.
const IDLE: Duration = Duration::from_secs(10);
/// The member of a payload with the time of its enqueueing.
const SENT: &str = "sent";

/// A library with a queue in a database, and with workers. Clones share it.
pub trait JobLibrary: Clone + Send + Sync + 'static {
    /// Opens the store, or creates it.
    fn open(target: Target) -> impl Future<Output = Result<Self>> + Send;

    /// Stores a job.
    fn enqueue(&self, payload: Value) -> impl Future<Output = Result<()>> + Send;

    /// Executes [`INSERT_ORDER`] and stores a job in one transaction of the application.
    fn order(&self, payload: Value) -> impl Future<Output = Result<()>> + Send;

    /// Stores many jobs before a measurement, in the fastest way.
    fn fill(&self, payloads: Vec<Value>) -> impl Future<Output = Result<()>> + Send;

    /// Calls [`handled`] for each job, for this number of jobs at the same time, until the process ends.
    fn work(&self, workers: usize) -> impl Future<Output = Result<()>> + Send;

    /// The query that counts the jobs that are not finished.
    fn unfinished(&self) -> &'static str;

    /// Runs a query that returns one number.
    fn count(&self, query: &'static str) -> impl Future<Output = Result<i64>> + Send;
}

/// The handler's work: prints the time since the job was enqueued, if its payload tells.
pub fn handled(payload: &Value) {
    if let Some(sent) = payload[SENT].as_u64() {
        println!("{}", (clock::now() - Duration::from_nanos(sent)).as_nanos());
    }
}

/// The rate of storing jobs alone.
pub(crate) async fn enqueue<L: JobLibrary>(library: &L, callers: usize, time: Duration) -> Result<()> {
    let library = library.clone();
    let enqueue = move |caller| {
        let library = library.clone();
        async move { library.enqueue(payload(caller as u64)).await.map(|()| 1) }
    };
    let rate = rate(Callers::Tasks, callers, time, enqueue).await?;
    figure(&format!("enqueue-{callers}"), "jobs/s", rate);
    Ok(())
}

/// The rate of transactions of the application, each with a row of its own and a job.
pub(crate) async fn order<L: JobLibrary>(library: &L, callers: usize, time: Duration) -> Result<()> {
    let library = library.clone();
    let order = move |caller| {
        let library = library.clone();
        async move { library.order(payload(caller as u64)).await.map(|()| 1) }
    };
    let rate = rate(Callers::Tasks, callers, time, order).await?;
    figure(&format!("order-{callers}"), "jobs/s", rate);
    Ok(())
}

/// The rate of finished jobs, as the database shows them.
pub(crate) async fn work<L: JobLibrary>(library: &L, workers: usize, time: Duration) -> Result<()> {
    for _ in 0..WAITING / BATCH {
        library
            .fill(payloads(BATCH))
            .await
            .context("cannot fill the queue")?;
    }
    start_workers(library, workers);
    tokio::time::sleep(WARM_UP).await;
    let (before, began) = (library.count(library.unfinished()).await?, clock::now());
    let (mut left, mut passed) = (before, Duration::ZERO);
    while left > 0 && passed < time {
        tokio::time::sleep(Duration::from_millis(100)).await;
        left = library.count(library.unfinished()).await?;
        passed = clock::now() - began;
    }
    ensure!(before > 0, "{WAITING} jobs were not enough");
    let rate = (before - left) as f64 / passed.as_secs_f64();
    figure(&format!("work-{workers}"), "jobs/s", rate);
    Ok(())
}

/// The time from the beginning of an enqueueing to the handler in another process, whose workers are idle.
pub(crate) async fn start<L: JobLibrary>(library: &L, target: &Target, time: Duration) -> Result<()> {
    let mut child = wake::listening_process(target)?;
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut latencies = Vec::new();
    // The workers start during the first second.
    let began = clock::now() + Duration::from_secs(1);
    while clock::now() < began + time {
        let mut job = payload(0);
        let sent = clock::now();
        job[SENT] = u64::try_from(sent.as_nanos())?.into();
        library.enqueue(job).await?;
        let latency = lines.next().context("the other process ended")??.parse()?;
        if sent > began {
            latencies.push(Duration::from_nanos(latency));
        }
        // Long enough for everything to be idle again, and never in step with a timer.
        thread::sleep(Duration::from_micros(
            20_000 + 1_300 * (latencies.len() as u64 % 7),
        ));
    }
    child.kill()?;
    child.wait()?;
    for percent in [50, 90] {
        figure(
            &format!("start-p{percent}"),
            "ms",
            clock::percentile(&mut latencies, percent),
        );
    }
    Ok(())
}

/// The processor time of a process with idle workers, and the transactions that the server counts.
pub(crate) async fn idle<L: JobLibrary>(library: &L, target: &Target, time: Duration) -> Result<()> {
    const TRANSACTIONS: &str =
        "SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = current_database()";
    start_workers(library, IDLE_WORKERS);
    // Work left over from opening the store does not count.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let transactions = async || match target.is_postgres() {
        true => library.count(TRANSACTIONS).await,
        false => Ok(0),
    };
    let (before, began, used) = (transactions().await?, clock::now(), clock::processor());
    tokio::time::sleep(time.max(IDLE)).await;
    let (used, passed) = (clock::processor() - used, (clock::now() - began).as_secs_f64());
    figure(
        "idle-processor",
        "% of a core",
        used.as_secs_f64() / passed * 100.0,
    );
    if target.is_postgres() {
        // Without the first count.
        let counted = transactions().await? - before - 1;
        figure("idle-transactions", "per second", counted as f64 / passed);
    }
    Ok(())
}

fn start_workers<L: JobLibrary>(library: &L, workers: usize) {
    let library = library.clone();
    tokio::spawn(async move {
        if let Err(error) = library.work(workers).await {
            eprintln!("the workers ended: {error:#}");
            std::process::exit(1);
        }
    });
}
