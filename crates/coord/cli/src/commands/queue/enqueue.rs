//! `esker queue enqueue`.

use esker_coord::Queue;
use esker_coord_runtime::JobOptions;
use esker_db_api::parse_seconds;
use esker_support::time::parse_time;

use crate::{job_options::JobFlags, output, payloads::Payloads};

#[derive(Debug, clap::Args)]
#[command(override_usage = "esker queue enqueue [OPTIONS] <QUEUE> <PAYLOAD|--lines>")]
pub(crate) struct EnqueueArgs {
    /// The queue
    pub(super) queue: String,
    #[command(flatten)]
    payloads: Payloads,
    /// The time until the job is ready, such as 90 (seconds) or 5m
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds::<i64>)]
    delay: Option<i64>,
    /// Time at which the job is ready: Unix seconds, or a date such as 2027-03-01T09:00+01:00 (UTC by default)
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "delay")]
    run_at: Option<i64>,
    /// Skip the job if another with this key waits for a worker, and print that job's id
    #[arg(
        long,
        visible_alias = "unique-key",
        value_name = "KEY",
        conflicts_with = "lines"
    )]
    unique: Option<String>,
    /// Skip the job if another had this key, even one that is done, and print that job's id
    #[arg(long, value_name = "KEY", conflicts_with_all = ["lines", "unique"])]
    idempotency_key: Option<String>,
    /// How long the idempotency key is remembered after the job is done [default: 1d]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds::<i64>, requires = "idempotency_key")]
    idempotency_ttl: Option<i64>,
    /// Run jobs with this key in order
    #[arg(long, value_name = "KEY")]
    serial: Option<String>,
    /// The number of jobs with the serial key that may run at the same time [default: 1]
    #[arg(long, value_name = "N", requires = "serial")]
    serial_limit: Option<i64>,
    #[command(flatten)]
    flags: JobFlags,
}

impl EnqueueArgs {
    pub(crate) fn options(&self) -> JobOptions {
        JobOptions {
            delay: self.delay,
            run_at: self.run_at,
            unique_key: self.unique.clone(),
            idempotency_key: self.idempotency_key.clone(),
            idempotency_ttl_s: self.idempotency_ttl,
            serial_key: self.serial.clone(),
            serial_limit: self.serial_limit,
            ..self.flags.options()
        }
    }
}

pub(super) async fn enqueue(queue: &Queue, args: EnqueueArgs) -> anyhow::Result<()> {
    let options = args.options();
    let mut batches = args.payloads.read();
    while let Some(batch) = batches.recv().await {
        let jobs = batch?.into_iter().map(|payload| options.job(payload));
        for id in queue.enqueue_batch(jobs.collect::<Result<Vec<_>, _>>()?).await? {
            output::line(id)?;
        }
    }
    Ok(())
}
