//! `esker queue work`: runs a program for each job (CJ-23).
//!
//! This is an ordinary worker, whose handler starts the program and turns its exit code into the job's result.
//!
//! A *stop* is the worker's shutdown at a signal. It lets the programs drain, and then ends them. The claim's token lets a program
//! acknowledge its job itself, in SQL.

use std::{
    ffi::OsString,
    io::{self, Write as _},
    net::SocketAddr,
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use esker_coord::{Attempt, CancellationToken, JobError, Store, WorkOptions, WorkReport};
use esker_coord_runtime::{Execution, Observers, Remote, dispatch, run_all_schedules, without_isolation};
use esker_dashboard::internal::Metrics;
use esker_db_api::parse_seconds;
use esker_external::{EXIT_FAIL, EXIT_SNOOZE, Exchange, Program, Scope};
use parking_lot::Mutex;
use serde_json::json;
use tokio::{process::Command, time::sleep};

use crate::{
    JOB_VARIABLES, context::Context, exit::Exit, interrupt::stop_at_hangup, output,
    worker_service::WorkerService,
};

/// Arguments of `queue work`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The program runs once for each job, without a shell. It reads the payload from standard input, and finds \
ESKER_JOB_ID, ESKER_ATTEMPT and ESKER_TOKEN in its environment. Esker renews the claim meanwhile.

Its exit code decides about the job:
  0      done
  65     dead, without a retry
  75     runs again after the job's back-off base, without using an attempt
  other  retried, with the end of standard error as the job's error

On a stop, a cancellation or a timeout, the program and its children get SIGTERM, and SIGKILL after the grace \
period. A stop first lets the programs finish for the time of --drain, and gives back the jobs that it interrupts.

Examples:
  esker queue work mails --concurrency 4 --timeout 5m --exec ./send.py
  esker queue work thumbnails --exec sh -c 'jq -r .path | xargs ./resize'")]
pub(super) struct Work {
    /// The queue
    queue: String,
    /// The number of programs that this worker runs at the same time
    #[arg(long, value_name = "N", default_value_t = 1)]
    concurrency: usize,
    /// The time after which a program is stopped, and its job retried
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    timeout: Option<u64>,
    /// The time from SIGTERM to SIGKILL
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds::<u64>, default_value_t = WorkOptions::default().grace.as_secs())]
    grace: u64,
    /// At a stop, give running programs this long to finish before SIGTERM
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse_seconds::<u64>)]
    drain: u64,
    /// Serve /metrics for Prometheus, /healthz and /readyz on this address and port
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
    /// The program acknowledges the job in its own transaction, with `ack_job` in SQL
    #[arg(long)]
    ack_in_sql: bool,
    /// The program and its arguments; this option comes last
    #[arg(long, value_name = "PROGRAM", required = true, num_args = 1.., allow_hyphen_values = true)]
    exec: Vec<OsString>,
}

fn parse_timeout(text: &str) -> Result<u64, &'static str> {
    match parse_seconds(text)? {
        0 => Err("the timeout must be at least 1s"),
        seconds => Ok(seconds),
    }
}

/// Runs the command.
pub(super) async fn run(context: &Context, args: Work) -> anyhow::Result<Exit> {
    crate::hints::warn_of_swallowed_store(&args.exec);
    let worker = ExecWorker {
        args,
        stop: context.interrupt.token(),
        start_error: Mutex::default(),
    };
    stop_at_hangup(worker.stop.clone())?;

    let service = WorkerService::new(worker.stop.clone());
    let work = async |store: &Store, metrics: &Metrics| {
        service.set_working();
        worker.run(store, metrics, context.json).await
    };
    service.run(context, worker.args.metrics, work).await
}

/// The reason why a program is ended before it exits.
#[derive(PartialEq)]
enum EndCause {
    /// The worker is stopping, and the time of `--drain` is over.
    Drained,
    Cancelled,
    TimedOut,
}

/// The worker that starts the program of `--exec` for each job.
struct ExecWorker {
    args: Work,
    /// Cancelled to stop the worker.
    stop: CancellationToken,
    /// Set if the program could not be started, which stops the worker.
    start_error: Mutex<Option<io::Error>>,
}

impl ExecWorker {
    /// Works until the stop, and then prints the numbers of jobs by their results.
    async fn run(&self, store: &Store, metrics: &Metrics, json: bool) -> anyhow::Result<Exit> {
        let Work {
            queue,
            concurrency,
            grace,
            exec,
            ..
        } = &self.args;
        // At a stop, the worker must wait for a handler through both `--drain` and the grace period after SIGTERM.
        let options = WorkOptions {
            concurrency: *concurrency,
            grace: Duration::from_secs(grace.saturating_add(self.args.drain)),
            ..WorkOptions::default()
        };

        // After a crash, a worker usually runs the interrupted jobs alone, so that they cannot harm others (CJ-21).
        // A process for each job makes that needless.
        let queue = without_isolation(store.inspected_queue(queue)?);
        let handler = async |job: &Attempt| self.handle(job).await;
        let execution = Execution::default().observed_by(Observers {
            failures: None,
            metrics: Some(Arc::new(metrics.clone())),
        });

        if !json {
            eprintln!("working on `{}`", output::printable(queue.name()));
        }

        // If either the worker or the runner of schedules ends, it stops the other.
        let working = Box::pin(async {
            let _stop = self.stop.drop_guard_ref();
            let queues = vec![(queue, options.prefetch)];
            dispatch(queues, options, execution, handler, self.stop.clone()).await
        });
        let (report, scheduled) = tokio::join!(working, self.run_schedules(store));
        let report = report?;
        scheduled?;

        if let Some(error) = self.start_error.lock().take() {
            let program = exec[0].to_string_lossy();
            let hint = if program.contains(' ') {
                " (--exec uses no shell here, so leave out the quotes around the program and its arguments)"
            } else {
                ""
            };
            return Err(error).with_context(|| format!("cannot start `{program}`{hint}"));
        }

        print_report(report, json)?;
        Ok(Exit::Done)
    }

    /// Enqueues the jobs of the store's schedules until the stop.
    async fn run_schedules(&self, store: &Store) -> esker_coord::Result<()> {
        let _stop = self.stop.drop_guard_ref();
        run_all_schedules(store, &self.stop).await
    }

    /// Runs the program for one job, and returns the job's result.
    async fn handle(&self, job: &Attempt) -> Result<(), JobError> {
        let program = self.start(job).map_err(|error| {
            *self.start_error.lock() = Some(error);
            self.stop.cancel();
            JobError::release()
        })?;
        if self.args.ack_in_sql {
            // The worker then does not acknowledge the job itself.
            Remote::leave_ack_to_process(job);
        }

        // This handler times the program itself. With the worker's own timeout (`set_timeout`), the job's error would
        // lack the program's standard error.
        if self.args.timeout.is_some() {
            // The flag replaces the timeout of an outbox's delivery.
            job.set_timeout(Duration::MAX);
        }

        let exchange = Exchange {
            input: job.payload.as_bytes(),
            echo_errors: true,
            grace: Duration::from_secs(self.args.grace),
            ..Exchange::default()
        };
        let finished = program.finish(exchange, self.until_must_end(job)).await?;
        let errors = finished.errors;
        if finished.stopped == Some(EndCause::TimedOut) {
            let colon = if errors.is_empty() { "" } else { ": " };
            return Err(JobError::retry(format!("timed out{colon}{errors}")));
        }

        // During a stop, a failure only releases the job, because the stop may have caused it. It does count if the
        // program has failed by itself while it was allowed to drain. A program that a signal killed has no exit code.
        let has_exited_by_itself = finished.stopped.is_none() && finished.status.code().is_some();
        let has_drained = self.args.drain > 0 && has_exited_by_itself;
        let is_interrupted = job.stopping().is_cancelled() && !has_drained;
        verdict(job, finished.status, &errors, is_interrupted)
    }

    /// Resolves when the job's program must be ended.
    async fn until_must_end(&self, job: &Attempt) -> EndCause {
        let limit = self.args.timeout.map_or(Duration::MAX, Duration::from_secs);
        let stop_and_drain = async {
            job.stopping().cancelled().await;
            sleep(Duration::from_secs(self.args.drain)).await;
        };
        tokio::select! {
            () = stop_and_drain => EndCause::Drained,
            () = job.cancellation().cancelled() => EndCause::Cancelled,
            () = sleep(limit) => EndCause::TimedOut,
        }
    }

    /// Starts the program with the job's id, attempt number and claim token in its environment.
    fn start(&self, job: &Attempt) -> io::Result<Program> {
        let [id_variable, attempt_variable, token_variable] = JOB_VARIABLES;
        let mut command = Command::new(&self.args.exec[0]);
        command
            .args(&self.args.exec[1..])
            .env(id_variable, job.id.to_string())
            .env(attempt_variable, job.attempts.to_string())
            .env(token_variable, job.token().to_string())
            .stdin(Stdio::piped())
            .stderr(Stdio::piped());
        // `Contained` kills the program's children when it exits.
        Program::start(&mut command, Scope::Contained)
    }
}

fn print_report(report: WorkReport, json: bool) -> io::Result<()> {
    if json {
        return output::line(json!(report));
    }

    let WorkReport {
        acked,
        retried,
        failed,
        released,
        lost,
        ..
    } = report;

    // The terminal may be gone after SIGHUP, which must not fail the command.
    let _hung_up = writeln!(
        io::stderr(),
        "{acked} done, {retried} to be retried, {failed} dead, {released} given back, {lost} lost"
    );
    Ok(())
}

/// Turns the exit of a program into its job's result. `errors` is the end of its standard error.
///
/// `is_interrupted` is true if the worker's stop may have caused a failure.
fn verdict(job: &Attempt, status: ExitStatus, errors: &str, is_interrupted: bool) -> Result<(), JobError> {
    let error = if errors.is_empty() {
        status.to_string()
    } else {
        errors.to_owned()
    };
    match status.code() {
        Some(0) => Ok(()),
        Some(EXIT_FAIL) => Err(JobError::fail(error)),
        Some(EXIT_SNOOZE) => Err(JobError::snooze_for(Duration::from_secs(
            job.options.backoff_base_s.unsigned_abs(),
        ))),
        _ if is_interrupted => Err(JobError::release()),
        _ => Err(JobError::retry(error)),
    }
}
