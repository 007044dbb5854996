//! `esker bench tenants`: what one customer waits for in a store that many share.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use esker_coord_runtime::{
    Attempt, CancellationToken, JobQuery, NewJob, Queue, QueueOptions, Store, WorkOptions,
};
use esker_support::table;
use tokio::sync::Notify;

use crate::{
    Program,
    coord::{self, Figures, MeasuredStore},
    measure::Latencies,
};

/// Arguments of `bench tenants`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Each tenant has 100 jobs in three queues, and a listing returns 50 of them with their counts. Then a worker serves a tenant \
with a backlog, whose jobs take 10 ms and run two at a time, and other tenants' jobs are timed from their enqueue to their start.")]
pub(crate) struct TenantsArgs {
    /// Numbers of jobs in the store for the listings
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_values_t = [10_000, 1_000_000])]
    jobs: Vec<usize>,
    /// Jobs of the tenant with the backlog
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    backlog: usize,
    /// Seconds for each figure
    #[arg(long, value_name = "SECONDS", value_parser = crate::duration::seconds, default_value_t = 2.0)]
    seconds: f64,
    /// Write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

const JOBS_OF_TENANT: usize = 100;
const PAGE: i64 = 50;
const TENANT_LIMIT: i64 = 2;
const BATCH: usize = 1_000;
const BACKLOG_JOB_TIME: Duration = Duration::from_millis(10);

pub(crate) async fn run(program: &dyn Program, mut args: TenantsArgs) -> anyhow::Result<()> {
    let time = Duration::try_from_secs_f64(args.seconds).context("`--seconds` is too large")?;
    ensure!(
        args.jobs.iter().all(|jobs| *jobs >= JOBS_OF_TENANT),
        "`--jobs` must be at least {JOBS_OF_TENANT}"
    );
    let measured = MeasuredStore::open(program).await?;
    let mut figures = Figures::new(program, "jobs");

    let listed = Product::new(&measured.store)?;
    let mut tenants = 0;
    args.jobs.sort_unstable();
    for jobs in args.jobs {
        let name = format!("page and counts among {} jobs", table::number(jobs as u64));
        figures.begin(&name);
        // The tenants take turns, so that the jobs of each are scattered over the tables.
        let new = tenants..jobs / JOBS_OF_TENANT;
        tenants = new.end;
        listed.fill((0..JOBS_OF_TENANT).flat_map(|_| new.clone())).await?;
        figures.latency(&name, listed.time_listings(tenants, time).await?);
    }

    for backlog in [0, args.backlog] {
        let name = format!(
            "enqueue to start beside a backlog of {}",
            table::number(backlog as u64)
        );
        figures.begin(&name);
        let served = Product::new(&measured.store)?;
        served.fill(std::iter::repeat_n(0, backlog)).await?;
        figures.latency(&name, served.time_starts(time).await?);
    }

    figures.report(program, args.out.as_deref(), "tenants", &measured)?;
    measured.store.close().await;
    Ok(())
}

/// The queues of an app, whose tenants are numbered.
struct Product {
    store: Store,
    queues: Vec<Queue>,
    name: String,
}

impl Product {
    fn new(store: &Store) -> anyhow::Result<Self> {
        let name = coord::unique("tenants");
        let queue = |task| store.queue(&format!("{name}-{task}"), QueueOptions::default());
        Ok(Self {
            store: store.clone(),
            queues: ["csv", "pdf", "mail"]
                .into_iter()
                .map(queue)
                .collect::<Result<_, _>>()?,
            name,
        })
    }

    fn tenant(&self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    fn job(&self, tenant: usize) -> NewJob {
        NewJob::new(coord::payload(0)).tenant(self.tenant(tenant), TENANT_LIMIT)
    }

    /// Enqueues a job for each of these tenants.
    async fn fill(&self, mut tenants: impl Iterator<Item = usize>) -> anyhow::Result<()> {
        for queue in self.queues.iter().cycle() {
            let jobs: Vec<_> = tenants
                .by_ref()
                .take(BATCH)
                .map(|tenant| self.job(tenant))
                .collect();
            if jobs.is_empty() {
                break;
            }
            queue.enqueue_batch(jobs).await?;
        }
        Ok(())
    }

    async fn time_listings(&self, tenants: usize, time: Duration) -> anyhow::Result<Latencies> {
        let mut latencies = Latencies::default();
        let began = Instant::now();
        // A prime step visits the tenants in a scattered order.
        for number in (0..).step_by(7_919).take_while(|_| began.elapsed() < time) {
            let query = JobQuery::default()
                .tenant(&self.tenant(number % tenants))
                .limit(PAGE);
            let asked = Instant::now();
            let listing = self.store.jobs(query).await?;
            latencies.push(asked.elapsed());
            ensure!(
                listing.counts.ready == JOBS_OF_TENANT as u64,
                "a tenant's jobs were miscounted"
            );
        }
        Ok(latencies)
    }

    /// Times the jobs of the tenants after the first, one after the other, while a worker serves all queues.
    async fn time_starts(&self, time: Duration) -> anyhow::Result<Latencies> {
        let started = Notify::new();
        let stop = CancellationToken::new();
        let busy_tenant = Some(self.tenant(0));
        let handler = async |job: &Attempt| {
            if job.tenant == busy_tenant {
                tokio::time::sleep(BACKLOG_JOB_TIME).await;
            } else {
                started.notify_one();
            }
            Ok(())
        };
        let options = WorkOptions {
            concurrency: 8,
            ..WorkOptions::default()
        };
        let names: Vec<_> = self.queues.iter().map(Queue::name).collect();
        let working = self.store.work(&names, options, handler, stop.clone());

        let timing = async {
            let _stop = stop.drop_guard_ref();
            let mut latencies = Latencies::default();
            let began = Instant::now();
            for (tenant, queue) in (1..)
                .zip(self.queues.iter().cycle())
                .take_while(|_| began.elapsed() < time)
            {
                let enqueued = Instant::now();
                queue.enqueue(self.job(tenant)).await?;
                started.notified().await;
                latencies.push(enqueued.elapsed());
            }
            anyhow::Ok(latencies)
        };
        let (_, latencies) = tokio::try_join!(async { anyhow::Ok(working.await?) }, timing)?;
        Ok(latencies)
    }
}
