//! Starts the processes of `esker worker`, replaces them, and gives them jobs (WORK-01, WORK-04).
//!
//! The first process says in its `hello` which queues the program has. From that list, the supervisor plans a
//! [`ProcessPool`] for each kind of queue and for the consumers. `supervisor/processes.rs` keeps the pools full, and
//! `supervisor/work.rs` gives them their jobs and batches.
//!
//! A worker stops in this order:
//!
//! 1. `stop` is cancelled. No further job is claimed, and no process is replaced.
//! 2. The running jobs finish, or are released after the grace period.
//! 3. The last failures are reported to the processes.
//! 4. `shutdown` is cancelled, which tells the processes to exit.
//!
//! With [`Launch::Parent`], the app has started Esker, and its own process is the only one.

mod processes;
mod work;

use std::{sync::Arc, time::Duration};

use esker_coord_runtime::Store;
use esker_dashboard::internal::Metrics;
use esker_support::text::printable;
use futures_util::{
    StreamExt as _,
    future::{LocalBoxFuture, join_all, select_all},
    stream::poll_fn,
};
use tokio::{
    sync::{Semaphore, mpsc},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::{
    consumers::consumers_of,
    failures::{FailureReport, ReportSender},
    filter::{QueueFilter, short_name},
    link::Link,
    process::{Launch, Process},
    process_pool::ProcessPool,
    setup::declare,
};

/// The time in which the last failures must be reported at a stop.
const LAST_REPORTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the processes of a worker running, and passes on the jobs that the dispatchers give them.
pub struct Supervisor<'a> {
    /// The store of the queues.
    pub store: &'a Store,
    /// Counts the runs.
    pub metrics: &'a Metrics,
    /// The way to start the processes.
    pub launch: Launch<'a>,
    /// Selects among the program's queues.
    pub filter: QueueFilter<'a>,
    /// The number of processes for each kind of queue, or `None` for the default of each kind.
    pub processes: Option<usize>,
    /// The time in which running jobs may finish at a stop.
    pub grace: Duration,
    /// Cancelled when no more jobs are to be claimed.
    pub stop: &'a CancellationToken,
    /// Is called when the worker can take the jobs of all its queues.
    pub on_working: &'a dyn Fn(),
}

impl Supervisor<'_> {
    /// Works on the queues that the program names, until the stop.
    ///
    /// The future is boxed so that it is compiled with this crate's optimisation level, not the caller's.
    #[inline(never)]
    pub fn work(&self) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(self.keep_working())
    }

    /// Starts the first process, and then runs four futures together: `keeping` keeps the pools full, `working` works
    /// on the queues, `retiring` waits for replaced processes to end, and `reporting` delivers the reports.
    async fn keep_working(&self) -> anyhow::Result<()> {
        let shutdown = CancellationToken::new();
        let starting = Process::start(self.launch, self.store, &shutdown);
        let Some((first, hello)) = self.stop.run_until_cancelled(starting).await.transpose()? else {
            return Ok(());
        };

        let specs = self.filter.select(&hello.queues)?;
        let pools = self.pools_for(&hello, &specs)?;

        // Keep each pool full, with one *keeper* for each of its processes. The first keeper takes over the first
        // process, and the others start their own.
        let parent = self.is_in_parent().then(|| Arc::clone(&first.link));
        let mut first = Some(first);
        let (retire, retiring) = mpsc::unbounded_channel();
        let keepers = pools
            .iter()
            .flat_map(|pool| std::iter::repeat_n(pool, pool.processes))
            .map(|pool| self.keep_running(pool, first.take(), retire.clone(), &shutdown));
        let keeping = join_all(keepers);
        // `retiring` ends when all senders are gone, so only the keepers may have one.
        drop(retire);
        let retiring = for_each_received(retiring, async |process: Process<'_>| drop(process.ended().await));

        let (report_sender, reports) = ReportSender::channel();
        // This token is cancelled when `working` ends, which starts the time limit for the last reports.
        let work_has_ended = CancellationToken::new();
        let working = async {
            let _work_has_ended = work_has_ended.drop_guard_ref();
            let consumers = consumers_of(self.store, specs.iter().copied())?;
            // Store the settings and schedules of all the program's queues, but work only on the selected ones.
            let (mut queues, declarations) = declare(self.store, hello.app.as_deref(), &hello.queues).await?;
            queues.retain(|(spec, _)| specs.iter().any(|selected| selected.name == spec.name));
            // The answer to its `hello` tells a parent that its queues are set up.
            if let Some(parent) = parent {
                parent.welcome(&hello);
            }

            let names: Vec<_> = specs
                .iter()
                .map(|spec| format!("`{}`", printable(short_name(spec))))
                .collect();
            eprintln!("working on {}", names.join(", "));
            let scheduling = async { Ok(declarations.run_schedules(self.stop).await?) };
            let working = self.work_on(&hello, &queues, &consumers, &pools, report_sender);
            tokio::try_join!(working, scheduling).map(drop)
        };

        // The processes must outlive the reports, so the end of this future begins the shutdown.
        let reporting = async {
            let _shutdown = shutdown.drop_guard_ref();
            let extra_processes = Semaphore::new(1);
            let deliver = async |report: FailureReport| self.deliver(report, &pools, &extra_processes).await;
            tokio::select! {
                () = for_each_received(reports, deliver) => {}
                () = async { work_has_ended.cancelled().await; sleep(LAST_REPORTS_TIMEOUT).await } => {}
            }
        };

        let (kept, worked, (), ()) = tokio::join!(keeping, working, retiring, reporting);
        kept.into_iter().chain([worked]).collect()
    }

    /// Delivers a report. If a process of the pools dies with it, a job may be the cause, so the last attempt is in a
    /// process without jobs (WORK-16). No other follows, because the app's hook may be what kills the processes.
    async fn deliver(&self, mut report: FailureReport, pools: &[ProcessPool], extra_processes: &Semaphore) {
        if report.deliver(self.any_process(pools)).await || self.is_in_parent() {
            return;
        }

        let _permit = extra_processes.acquire().await;
        if !self.stop.is_cancelled() {
            let send = async |link: &Arc<Link>| {
                report.deliver_to(link).await;
                Ok(())
            };
            let _not_started = Box::pin(self.run_in_extra_process(send)).await;
        }
    }

    /// Waits for a process that takes jobs. Does not wait after the stop, because no further process starts then.
    async fn any_process(&self, pools: &[ProcessPool]) -> Option<Arc<Link>> {
        tokio::select! {
            biased;
            (link, ..) = select_all(pools.iter().map(|pool| Box::pin(pool.any_process()))) => Some(link),
            () = self.stop.cancelled() => None,
        }
    }

    fn is_in_parent(&self) -> bool {
        matches!(self.launch, Launch::Parent)
    }
}

/// Handles all values concurrently, until the senders are gone.
async fn for_each_received<T>(mut values: mpsc::UnboundedReceiver<T>, handle: impl AsyncFn(T)) {
    poll_fn(|cx| values.poll_recv(cx))
        .for_each_concurrent(None, |value| handle(value))
        .await;
}
