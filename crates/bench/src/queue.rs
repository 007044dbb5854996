//! `esker bench queue`: the rates of enqueuing and claiming, and the latency of a claim among many other jobs.
//!
//! The *depth* is the number of other jobs in the queue, which should not slow a claim down.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use anyhow::ensure;
use clap::ValueEnum;
use esker_coord_runtime::{
    Attempt, CancellationToken, NewJob, Queue, QueueOptions, SettingsChange, Start, WorkOptions,
};
use esker_support::{format::counted, table};

use crate::{
    Program,
    coord::{self, Figures, LoadArgs, MeasuredStore, Throughput},
    measure::Latencies,
};

/// Arguments of `bench queue`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Rates of claims count jobs that were claimed and acknowledged. Latencies are those of single claims, without the \
acknowledgement. A claim waits for the disk unless the store has `--set sqlite.durability=normal`.

The kinds of --among are ready, delayed, claimed, waiting, keyed, dead, tenant and asleep.")]
pub(crate) struct QueueArgs {
    #[command(flatten)]
    load: LoadArgs,
    /// Concurrent workers
    #[arg(long, value_name = "N", default_value_t = 16)]
    workers: usize,
    /// Ready jobs at the start of each rate of claims
    #[arg(long, value_name = "N", default_value_t = 50_000)]
    waiting: usize,
    /// Numbers of other jobs for the latency of claims
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_values_t = [1_000, 10_000, 100_000, 1_000_000])]
    depths: Vec<usize>,
    /// Measure only the latency among these kinds of other jobs [default: all but `asleep`, which take long to make]
    #[arg(
        long,
        value_name = "KIND,…",
        value_delimiter = ',',
        hide_possible_values = true
    )]
    among: Vec<OtherJobs>,
}

/// Gives a job its options. Serial keys span queues, so it also gets the name of its queue.
type SetOptions = fn(NewJob, &str) -> NewJob;

const JOBS_PER_CLAIM: [i64; 4] = [1, 8, 32, 128];
const MAX_TIMED_CLAIMS: usize = 1_000;
/// Longer than any measurement.
const DAY_SECS: i64 = 86_400;

/// The other jobs in the queue when a claim is timed.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum OtherJobs {
    // They can be claimed now.
    Ready,
    // They start in a day, and have a higher priority than the timed jobs.
    Delayed,
    // Another worker has claimed them.
    Claimed,
    // They wait for a serial key that a claimed job holds.
    Waiting,
    /// A tenth has the serial key of the timed jobs, and each other job has its own.
    Keyed,
    // They have expired, and were marked as dead.
    Dead,
    /// They are one tenant's in a fair queue, and each timed job is a new tenant's.
    Tenant,
    /// They sleep in a step.
    Asleep,
}

pub(crate) async fn run(program: &dyn Program, args: QueueArgs) -> anyhow::Result<()> {
    ensure!(args.workers > 0, "`--workers` must be greater than 0");
    let time = args.load.time()?;
    let measured = MeasuredStore::open(program).await?;
    let mut figures = Figures::new(program, "jobs");

    let mut kinds = args.among.clone();
    if kinds.is_empty() {
        measure_rates(&mut figures, &measured, &args, time).await?;
        kinds.extend_from_slice(OtherJobs::value_variants());
        kinds.retain(|kind| !matches!(kind, OtherJobs::Asleep));
    }

    let mut depths = args.depths;
    depths.sort_unstable();
    for others in kinds {
        let queue = create_queue(&measured)?;
        let mut present = 0;
        for &depth in &depths {
            let name = format!("claim 1 among {} {}", table::number(depth as u64), others.name());
            figures.begin(&name);
            others.add(&queue, depth.saturating_sub(present)).await?;
            present = depth;
            figures.latency(&name, time_claims(&queue, others, time).await?);
        }
    }

    figures.report(program, args.load.out.as_deref(), "queue", &measured)?;
    measured.store.close().await;
    Ok(())
}

/// Measures the rates of enqueuing, and of claiming with each of the `JOBS_PER_CLAIM`.
async fn measure_rates(
    figures: &mut Figures,
    measured: &MeasuredStore,
    args: &QueueArgs,
    time: Duration,
) -> anyhow::Result<()> {
    let new_queue = || create_queue(measured);
    let enqueue = |queue: Queue, count| async move {
        if count == 1 {
            queue.enqueue(coord::payload(0)).await?;
        } else {
            queue.enqueue_batch(jobs(count)).await?;
        }
        Ok(())
    };
    figures.writes("enqueue", &args.load, new_queue, enqueue).await?;

    for workers in [1, args.workers] {
        for jobs_per_claim in JOBS_PER_CLAIM {
            let name = format!(
                "claim {jobs_per_claim} and acknowledge, {}",
                counted(workers as u64, "worker")
            );
            figures.begin(&name);
            let queue = create_queue(measured)?;
            fill(&queue, args.waiting, |job, _| job).await?;
            figures.rate(
                &name,
                measure_claim_rate(&queue, workers, jobs_per_claim, time).await?,
            );
        }
    }
    Ok(())
}

/// Lets each worker claim and acknowledge jobs, until the time is over or the queue is empty.
async fn measure_claim_rate(
    queue: &Queue,
    workers: usize,
    jobs_per_claim: i64,
    time: Duration,
) -> anyhow::Result<Throughput> {
    let queue = queue.clone();
    coord::repeat(workers, time, move |worker| {
        let queue = queue.clone();
        async move {
            let jobs = queue
                .claim_batch(&format!("worker-{worker}"), jobs_per_claim)
                .await?;
            let acknowledged = queue.ack_batch(&jobs).await?;
            ensure!(
                acknowledged == jobs.len(),
                "only {acknowledged} of {} claims were still valid",
                jobs.len()
            );
            Ok(acknowledged)
        }
    })
    .await
}

/// Times claims of single jobs, without their acknowledgement.
async fn time_claims(queue: &Queue, others: OtherJobs, time: Duration) -> anyhow::Result<Latencies> {
    if matches!(others, OtherJobs::Tenant) {
        return time_tenants(queue, time).await;
    }

    // Add one job for each timed claim. If the other jobs are ready, the claims may take those instead, and the added
    // jobs then keep the depth constant.
    let is_keyed = matches!(others, OtherJobs::Keyed);
    fill(
        queue,
        MAX_TIMED_CLAIMS,
        if is_keyed { with_hot_key } else { |job, _| job },
    )
    .await?;

    let began = Instant::now();
    let mut latencies = Latencies::default();
    let mut claims = 0;
    while claims < MAX_TIMED_CLAIMS && began.elapsed() < time {
        let called = Instant::now();
        let job = queue.claim_one("worker").await?;
        latencies.push(called.elapsed());
        ensure!(
            match job {
                Some(job) => job.ack().await?,
                None => false,
            },
            "a ready job was not claimed"
        );
        claims += 1;
    }

    // Removes the jobs that were not timed, as they do not count as other jobs.
    if !matches!(others, OtherJobs::Ready | OtherJobs::Keyed) {
        while claims < MAX_TIMED_CLAIMS {
            let jobs = queue.claim_batch("worker", 128).await?;
            ensure!(!jobs.is_empty(), "ready jobs were not claimed");
            claims += queue.ack_batch(&jobs).await?;
        }
    }
    Ok(latencies)
}

/// Times the claims of new tenants' jobs. One job of the large tenant may come before each.
async fn time_tenants(queue: &Queue, time: Duration) -> anyhow::Result<Latencies> {
    queue.configure(SettingsChange::new().fair(true)).await?;
    let began = Instant::now();
    let mut latencies = Latencies::default();
    // Each new tenant takes up to two claims: one for its own job, and one for the large tenant's.
    for _ in (0..MAX_TIMED_CLAIMS / 2).take_while(|_| began.elapsed() < time) {
        let id = queue
            .enqueue(NewJob::new("new").serial(coord::unique("tenant"), 1))
            .await?;
        let mut has_started = false;
        for _ in 0..2 {
            let called = Instant::now();
            let Some(job) = queue.claim_one("worker").await? else {
                break;
            };
            latencies.push(called.elapsed());
            has_started |= job.ack().await? && job.job().id == id;
        }
        ensure!(has_started, "a new tenant's job did not start within one round");
    }
    Ok(latencies)
}

/// Runs `count` ready jobs, each of which goes to sleep.
async fn put_to_sleep(queue: &Queue, count: usize) -> anyhow::Result<()> {
    let stop = CancellationToken::new();
    let begun = AtomicUsize::new(0);
    let handler = async |job: &Attempt| {
        if begun.fetch_add(1, Relaxed) + 1 == count {
            stop.cancel();
        }
        job.sleep("rest", Duration::from_hours(24)).await
    };
    queue
        .work(
            WorkOptions {
                concurrency: 500,
                ..WorkOptions::default()
            },
            handler,
            stop.clone(),
        )
        .await?;
    Ok(())
}

impl OtherJobs {
    fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Delayed => "delayed at a higher priority",
            Self::Claimed => "claimed",
            Self::Waiting => "waiting for one key",
            Self::Keyed => "with keys, a tenth under a hot one",
            Self::Dead => "dead",
            Self::Tenant => "of another tenant",
            Self::Asleep => "asleep",
        }
    }

    /// Adds `count` jobs of this kind to the queue.
    async fn add(self, queue: &Queue, count: usize) -> anyhow::Result<()> {
        /// The largest number of jobs that one sweep handles.
        const SWEEP_LIMIT: usize = 10_000;

        let options: SetOptions = match self {
            Self::Ready | Self::Claimed => |job, _| job,
            Self::Delayed => |job, _| job.start(Start::After(DAY_SECS)).priority(1),
            Self::Waiting => with_hot_key,
            Self::Tenant => |job, queue| job.serial(format!("{queue} large"), 1),
            // The higher priority makes `put_to_sleep` run these jobs before any other ready job.
            Self::Asleep => |job, _| job.priority(1),
            Self::Keyed => |job, _| job.serial(coord::unique("key"), 1),
            Self::Dead => |job, _| job.expires_in(Duration::ZERO),
        };

        for size in coord::batch_sizes(count, SWEEP_LIMIT) {
            let hot = if matches!(self, Self::Keyed) { size / 10 } else { 0 };
            fill(queue, hot, with_hot_key).await?;
            fill(queue, size - hot, options).await?;

            match self {
                Self::Ready | Self::Delayed | Self::Keyed | Self::Tenant => {}
                Self::Asleep => Box::pin(put_to_sleep(queue, size)).await?,
                Self::Claimed => {
                    let mut claimed = 0;
                    while claimed < size {
                        let more = queue.claim_batch("elsewhere", 1_000).await?.len();
                        ensure!(more > 0, "ready jobs were not claimed");
                        claimed += more;
                    }
                }
                // The claimed job holds the key, so all others wait.
                Self::Waiting => {
                    queue.claim_one("elsewhere").await?;
                }
                Self::Dead => {
                    queue.sweep_expired().await?;
                }
            }
        }
        Ok(())
    }
}

/// Gives a job the *hot* serial key, which many jobs share and only one can hold, and a priority above the default.
fn with_hot_key(job: NewJob, queue: &str) -> NewJob {
    job.serial(format!("{queue} hot"), 1).priority(1)
}

/// A new queue, whose claims do not expire during the measurement.
fn create_queue(measured: &MeasuredStore) -> anyhow::Result<Queue> {
    let options = QueueOptions {
        visibility_timeout_s: DAY_SECS,
        ..QueueOptions::default()
    };
    Ok(measured.store.queue(&coord::unique("queue"), options)?)
}

/// Enqueues `count` jobs in batches, and applies `options` to each.
async fn fill(queue: &Queue, count: usize, options: SetOptions) -> anyhow::Result<()> {
    const BATCH: usize = 1_000;
    for size in coord::batch_sizes(count, BATCH) {
        queue
            .enqueue_batch(jobs(size).map(|job| options(job, queue.name())))
            .await?;
    }
    Ok(())
}

fn jobs(count: usize) -> impl Iterator<Item = NewJob> {
    (0..count as u64).map(|number| coord::payload(number).into())
}
