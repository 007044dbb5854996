//! `esker worker`: feeds jobs to long-lived processes that speak the worker protocol.
//!
//! This module only passes the arguments to the `Supervisor`, which starts the processes and gives them their jobs.
//! `WorkerService` opens the store, and serves the metrics and health probes.

use std::{ffi::OsString, net::SocketAddr};

use esker_coord::WorkOptions;
use esker_db_api::parse_seconds;

use crate::{context::Context, exit::Exit};

/// Arguments of `worker`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The packages for Python and Node run this command for you. The program names its queues, and gets their jobs over a \
socket on its standard input; docs/reference/protocol.md has the messages. Esker claims and renews the jobs, runs the \
schedules, and replaces processes that die or hang.

Example:
  esker worker --store app.db --processes 8 --exec ruby jobs.rb")]
pub struct Worker {
    /// Work only on this queue of the program; repeat it for more
    #[arg(long, value_name = "NAME")]
    queue: Vec<String>,
    /// Do not work on this queue of the program; repeat it for more
    #[arg(long, value_name = "NAME")]
    exclude_queue: Vec<String>,
    /// The number of processes for each kind of queue [default: 4 for blocking queues, 1 for others]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    processes: Option<u16>,
    /// The time in which running jobs may finish at a stop
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds::<u64>, default_value_t = WorkOptions::default().grace.as_secs())]
    grace: u64,
    /// Serve /metrics for Prometheus, /healthz and /readyz on this address and port
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<SocketAddr>,
    /// Stop when standard input ends, for a parent that may be killed
    #[arg(long)]
    stop_with_input: bool,
    /// Give the program its socket as the descriptor in `ESKER_WORKER_FD`, instead of standard input
    #[arg(long)]
    socket_fd: bool,
    /// Start no program, and give the jobs to the parent process over standard input and output
    #[arg(long, conflicts_with_all = ["exec", "processes", "socket_fd", "stop_with_input"])]
    parent: bool,
    /// The program and its arguments; this option comes last
    #[arg(long, value_name = "PROGRAM", required_unless_present = "parent", num_args = 1.., allow_hyphen_values = true)]
    exec: Vec<OsString>,
}

/// Runs the command.
#[cfg(unix)]
pub(crate) async fn run(context: Context, args: Worker) -> anyhow::Result<Exit> {
    use std::{io, time::Duration};

    use esker_coord::Store;
    use esker_dashboard::internal::Metrics;
    use esker_protocol::{Launch, QueueFilter, Supervisor};

    use crate::{interrupt::stop_at_hangup, worker_service::WorkerService};

    crate::hints::warn_of_swallowed_store(&args.exec);
    let stop = context.interrupt.token();
    stop_at_hangup(stop.clone())?;

    // Standard input ends when the parent is gone. The thread then drops the guard, which stops the worker.
    if args.stop_with_input {
        let guard = stop.clone().drop_guard();
        std::thread::spawn(move || (io::copy(&mut io::stdin(), &mut io::sink()), drop(guard)));
    }

    let service = WorkerService::new(stop.clone());
    let work = async |store: &Store, metrics: &Metrics| {
        let supervisor = Supervisor {
            store,
            metrics,
            launch: if args.parent {
                Launch::Parent
            } else {
                Launch::Exec {
                    command: &args.exec,
                    socket_fd: args.socket_fd,
                }
            },
            filter: QueueFilter {
                only: &args.queue,
                except: &args.exclude_queue,
            },
            processes: args.processes.map(usize::from),
            grace: Duration::from_secs(args.grace),
            stop: &stop,
            on_working: &|| service.set_working(),
        };
        supervisor.work().await.map(|()| Exit::Done)
    };
    service.run(&context, args.metrics, work).await
}

/// Refuses to run the command.
#[cfg(not(unix))]
#[expect(clippy::unused_async, reason = "it stands in for the real one")]
pub(crate) async fn run(_: Context, _: Worker) -> anyhow::Result<Exit> {
    anyhow::bail!("`esker worker` needs Linux or macOS; on Windows, use WSL, or `esker queue work`")
}
