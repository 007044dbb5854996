//! `esker queue work`: runs a program for each job (CJ-23).

use std::{
    collections::HashSet,
    ffi::OsString,
    io::{self, Write as _},
    pin::pin,
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use esker_coord::{Attempt, CancellationToken, JobError, Store, WorkOptions};
use futures_util::{FutureExt as _, future::join};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, ChildStderr, Command},
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};

use crate::{
    config::OF_JOB, context::Context, coordination, exit::Exit, interrupt::delay_exit, output, store::Access,
};

/// The exit codes of `sysexits.h` for bad data, and for "try again later".
const FAIL: i32 = 65;
const SNOOZE: i32 = 75;

/// The bytes at the end of standard error that become the job's error.
const ERROR_BYTES: usize = 2000;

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
period. A job that a stop interrupts is given back.

Examples:
  esker queue work mails --concurrency 4 --timeout 60 --exec ./send.py
  esker queue work thumbnails --exec sh -c 'jq -r .path | xargs ./resize'")]
pub(super) struct Work {
    /// The queue
    queue: String,
    /// The number of programs that this worker runs at the same time
    #[arg(long, value_name = "N", default_value_t = 1)]
    concurrency: usize,
    /// Seconds after which a program is stopped, and its job retried
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    timeout: Option<u64>,
    /// Seconds from SIGTERM to SIGKILL
    #[arg(long, value_name = "SECONDS", default_value_t = WorkOptions::default().grace.as_secs())]
    grace: u64,
    /// The program acknowledges the job in its own transaction, with `ack_job` in SQL
    #[arg(long)]
    ack_in_sql: bool,
    /// The program and its arguments; this option comes last
    #[arg(long, value_name = "PROGRAM", required = true, num_args = 1.., allow_hyphen_values = true)]
    exec: Vec<OsString>,
}

/// The process groups of the programs that run.
type Groups = Arc<Mutex<HashSet<Pid>>>;

/// Runs the command.
pub(super) async fn run(context: &Context, args: Work) -> anyhow::Result<Exit> {
    let groups = Groups::default();
    let all = groups.clone();
    context
        .interrupt
        .before_exit(move || all.lock().iter().for_each(|group| send(*group, Signal::KILL)));
    let worker = Worker {
        args,
        groups,
        stop: context.interrupt.token(),
        cannot_start: Mutex::default(),
    };
    stop_at_hangup(worker.stop.clone())?;
    coordination::run_when_available(context, Access::Announce, async |store| {
        worker.run(store, context.json).await
    })
    .await?;
    Ok(Exit::Done)
}

/// A closed terminal does not reach the programs, which have groups of their own. Under `nohup`, the worker goes on.
fn stop_at_hangup(stop: CancellationToken) -> io::Result<()> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    if ignored.is_some_and(|signals| signals & 1 == 0) {
        let mut hangups = signal(SignalKind::hangup())?;
        tokio::spawn(async move {
            hangups.recv().await;
            stop.cancel();
        });
    }
    Ok(())
}

struct Worker {
    args: Work,
    groups: Groups,
    stop: CancellationToken,
    cannot_start: Mutex<Option<io::Error>>,
}

impl Worker {
    async fn run(&self, store: &Store, json: bool) -> anyhow::Result<Exit> {
        let Work {
            queue,
            concurrency,
            grace,
            exec,
            ..
        } = &self.args;
        let options = WorkOptions {
            concurrency: *concurrency,
            grace: Duration::from_secs(*grace),
            ..WorkOptions::default()
        };
        let queue = store.inspected_queue(queue)?;
        if !json {
            eprintln!("working on `{}`", output::printable(queue.name()));
        }
        let report = queue
            .work(options, async |job| self.handle(job).await, self.stop.clone())
            .await?;
        if let Some(error) = self.cannot_start.lock().take() {
            return Err(error).with_context(|| format!("cannot start `{}`", exec[0].display()));
        }
        if json {
            output::line(json!(report))?;
        } else {
            let esker_coord::WorkReport {
                acked,
                retried,
                failed,
                released,
                lost,
                ..
            } = report;
            let _hung_up = writeln!(
                io::stderr(),
                "{acked} done, {retried} to be retried, {failed} dead, {released} given back, {lost} lost"
            );
        }
        Ok(Exit::Done)
    }

    async fn handle(&self, job: &Attempt) -> Result<(), JobError> {
        let start = || {
            let child = self.start(job)?;
            let group = Group::of(&child, &self.groups);
            Ok((child, group))
        };
        let (mut child, group) = delay_exit(start).map_err(|error| {
            *self.cannot_start.lock() = Some(error);
            self.stop.cancel();
            JobError::release()
        })?;
        if self.args.ack_in_sql {
            job.leave_ack_to_sql();
        }
        let (input, errors) = (child.stdin.take(), child.stderr.take());
        let feed = async {
            // The program need not read its input.
            if let Some(mut input) = input {
                let _unread = input.write_all(job.payload.as_bytes()).await;
            }
        };
        let mut pipes = pin!(join(feed, pass_on(errors)).map(|((), end)| end).shared());
        let mut ending = pin!(
            futures_util::future::select(
                Box::pin(job.stopping().cancelled()),
                Box::pin(job.cancellation().cancelled())
            )
            .fuse()
        );
        let mut reading = pipes.clone().fuse();
        // The worker's own timeout would replace the job's error, and lose the program's standard error.
        let limit = self.args.timeout.map_or(Duration::MAX, Duration::from_secs);
        let mut overdue = pin!(sleep(limit).fuse());
        let mut grace_over = pin!(sleep(limit.saturating_add(Duration::from_secs(self.args.grace))).fuse());
        let mut has_timed_out = false;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status?,
                _ = &mut ending => send(group.id, Signal::TERM),
                () = &mut overdue => {
                    has_timed_out = true;
                    send(group.id, Signal::TERM);
                }
                () = &mut grace_over, if has_timed_out => send(group.id, Signal::KILL),
                _ = &mut reading => {}
            }
        };
        // Children that it leaves behind would keep the pipe open, and so does one that has left the group.
        drop(group);
        let end = timeout(Duration::from_secs(1), &mut pipes)
            .await
            .unwrap_or_default();
        if has_timed_out {
            let colon = if end.is_empty() { "" } else { ": " };
            return Err(JobError::retry(format!("timed out{colon}{end}")));
        }
        verdict(job, status, &end)
    }

    fn start(&self, job: &Attempt) -> io::Result<Child> {
        let values = [job.id, job.attempts, job.token()].map(|number| number.to_string());
        let mut command = Command::new(&self.args.exec[0]);
        command
            .args(&self.args.exec[1..])
            .envs(OF_JOB.into_iter().zip(values));
        command
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
    }
}

fn verdict(job: &Attempt, status: ExitStatus, errors: &str) -> Result<(), JobError> {
    let error = if errors.is_empty() {
        status.to_string()
    } else {
        errors.to_owned()
    };
    match status.code() {
        Some(0) => Ok(()),
        Some(FAIL) => Err(JobError::fail(error)),
        Some(SNOOZE) => Err(JobError::snooze(job.options.backoff_base_s)),
        _ if job.stopping().is_cancelled() => Err(JobError::release()),
        _ => Err(JobError::retry(error)),
    }
}

/// Copies a program's standard error to this process's, and returns its end.
async fn pass_on(errors: Option<ChildStderr>) -> String {
    let (Some(mut errors), mut end, mut chunk) = (errors, Vec::new(), vec![0; 8192]) else {
        return String::new();
    };
    while let Ok(read @ 1..) = errors.read(&mut chunk).await {
        let _closed = io::stderr().write_all(&chunk[..read]);
        end.extend_from_slice(&chunk[..read]);
        end.drain(..end.len().saturating_sub(ERROR_BYTES));
    }
    let (mark, text) = (
        if end.len() == ERROR_BYTES { "…" } else { "" },
        String::from_utf8_lossy(&end),
    );
    // The cut may have split a letter.
    format!(
        "{mark}{}",
        text.trim_start_matches(char::REPLACEMENT_CHARACTER).trim()
    )
}

/// A program with the processes that it starts. Dropping this kills them.
struct Group<'g> {
    id: Pid,
    all: &'g Groups,
}

impl<'g> Group<'g> {
    fn of(child: &Child, all: &'g Groups) -> Self {
        let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let id = id.expect("a child that was not waited for has an id");
        all.lock().insert(id);
        Self { id, all }
    }
}

impl Drop for Group<'_> {
    fn drop(&mut self) {
        self.all.lock().remove(&self.id);
        send(self.id, Signal::KILL);
    }
}

fn send(group: Pid, signal: Signal) {
    let _ended = kill_process_group(group, signal);
}
