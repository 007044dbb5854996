//! Starts the processes of `esker worker`, replaces them, and gives them jobs (WORK-01, WORK-04).
//!
//! The first process says in its `hello` which queues the program has. From that list, the supervisor plans a
//! [`ProcessPool`] for each kind of queue and for the consumers.
//!
//! A worker stops in this order:
//!
//! 1. `stop` is cancelled. No further job is claimed, and no process is replaced.
//! 2. The running jobs finish, or are released after the grace period.
//! 3. The last failures are reported to the processes.
//! 4. `shutdown` is cancelled, which tells the processes to exit.
//!
//! With [`Launch::Parent`], the app has started Esker, and its own process is the only one.

use std::{collections::HashMap, sync::Arc, time::Duration};

use esker_coord_runtime::{Attempt, JobError, Queue, Store, WorkOptions};
use esker_coord_runtime::{
    Consumer, ConsumerStop, DispatcherGroup, Execution, Observers, Placement, Remote, dispatch,
};
use esker_dashboard::internal::Metrics;
use esker_support::text::printable;
use futures_util::{
    StreamExt as _,
    future::{LocalBoxFuture, join_all, select_all, try_join_all},
    stream::poll_fn,
};
use tokio::{sync::mpsc, task::coop::unconstrained, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    consumers::{BatchForwarder, consumers_of},
    failures::{FailureReport, ReportSender, WorkerObserver},
    filter::{QueueFilter, short_name},
    link::{Link, OnHang},
    messages::Hello,
    options::{QueueKind, QueueSpec, duration},
    process::{Launch, Process},
    process_pool::ProcessPool,
    run::Forwarder,
    setup::declare,
};

/// The worker gives up when a process has failed to start this many times in a row.
const MAX_FAILED_STARTS: u32 = 5;

/// The default number of processes for blocking queues. Other kinds of queues have one.
const BLOCKING_PROCESSES: usize = 4;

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
        let has_worked = CancellationToken::new();
        let working = async {
            let _has_worked = has_worked.drop_guard_ref();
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
            let deliver = async |report: FailureReport| report.deliver(self.any_process(&pools)).await;
            tokio::select! {
                () = for_each_received(reports, deliver) => {}
                () = async { has_worked.cancelled().await; sleep(LAST_REPORTS_TIMEOUT).await } => {}
            }
        };

        let (kept, worked, (), ()) = tokio::join!(keeping, working, retiring, reporting);
        kept.into_iter().chain([worked]).collect()
    }

    /// Returns a pool for each kind of queue that is served, and the pools of the consumers.
    fn pools_for(&self, hello: &Hello, specs: &[&QueueSpec]) -> anyhow::Result<Vec<ProcessPool>> {
        if let Some(spec) = specs
            .iter()
            .find(|spec| self.is_in_parent() && spec.kind() != QueueKind::Shared)
        {
            anyhow::bail!(
                "the queue `{}` needs processes of its own, so it cannot run in the app's process",
                printable(&spec.name)
            );
        }

        let kinds = [
            (QueueKind::Shared, 1, hello.capacity),
            (QueueKind::Blocking, BLOCKING_PROCESSES, 1),
            (
                QueueKind::Threaded,
                1,
                hello.threads.map_or(hello.capacity, u16::from),
            ),
        ];

        // Consumers get pools of their own. With `Launch::Parent` there is only one process, so they stay among
        // `specs` and share its pool.
        let (consumers, specs): (Vec<&QueueSpec>, Vec<_>) = specs
            .iter()
            .partition(|spec| spec.consumer.is_some() && !self.is_in_parent());

        // The dispatchers of all pools belong to one worker.
        let group = Arc::<DispatcherGroup>::default();
        Ok(kinds
            .into_iter()
            .filter(|(kind, ..)| specs.iter().any(|spec| spec.kind() == *kind))
            .map(|(kind, default_processes, capacity)| {
                let placement = match capacity {
                    _ if self.is_in_parent() => Placement::ParentProcess,
                    1 => Placement::SingleJobProcesses,
                    _ => Placement::SharedProcesses,
                };
                let execution = Execution::in_processes(placement, Arc::clone(&group));
                ProcessPool::new(
                    kind,
                    self.processes.unwrap_or(default_processes),
                    capacity.into(),
                    execution,
                )
            })
            .chain(ProcessPool::for_consumers(consumers))
            .collect())
    }

    /// Runs the dispatchers, the consumers and the schedules until the stop.
    async fn work_on(
        &self,
        hello: &Hello,
        queues: &[(&QueueSpec, Queue)],
        consumers: &[(&QueueSpec, Consumer)],
        pools: &[ProcessPool],
        reports: ReportSender,
    ) -> anyhow::Result<()> {
        let reports = hello.failures.then_some(&reports);
        let workers = pools
            .iter()
            .filter(|pool| queues.iter().any(|(spec, _)| pool.serves(spec)))
            .map(|pool| self.dispatch(pool, queues, reports));
        let consuming = consumers
            .iter()
            .map(|(spec, consumer)| self.consume(spec, consumer, pools, reports));

        let announcing = async {
            for pool in pools {
                self.stop.run_until_cancelled(pool.any_process()).await;
            }
            (self.on_working)();
            Ok(())
        };

        tokio::try_join!(announcing, try_join_all(workers), try_join_all(consuming))?;
        Ok(())
    }

    /// Runs a consumer in a process of its pool.
    async fn consume(
        &self,
        spec: &QueueSpec,
        consumer: &Consumer,
        pools: &[ProcessPool],
        reports: Option<&ReportSender>,
    ) -> esker_coord_runtime::Result<()> {
        // With `Launch::Parent`, the only pool runs the consumers too.
        let pool = pools
            .iter()
            .find(|pool| pool.serves(spec) || self.is_in_parent())
            .expect("each has a pool");
        let any_process = async || pool.any_process().await;
        let batches = BatchForwarder::new(
            spec,
            any_process,
            reports,
            self.on_hang(spec.kind()),
            self.stop.clone(),
        );

        let until = ConsumerStop {
            stop: self.stop.clone(),
            grace: self.grace,
            grace_expired: CancellationToken::new(),
        };
        consumer.run(&batches, &until).await
    }

    /// Runs the jobs of one kind of queue in the slots of its pool (WORK-11).
    async fn dispatch(
        &self,
        pool: &ProcessPool,
        queues: &[(&QueueSpec, Queue)],
        reports: Option<&ReportSender>,
    ) -> esker_coord_runtime::Result<()> {
        let queues = queues.iter().filter(|(spec, _)| pool.serves(spec));
        let specs: HashMap<&str, _> = queues
            .clone()
            .map(|(spec, _)| (spec.name.as_str(), *spec))
            .collect();
        let forwarder = Forwarder {
            store: self.store,
            reports,
            on_hang: self.on_hang(pool.kind),
        };

        let handler = async |job: &Attempt| {
            if let Some(reports) = reports {
                reports.wait_for_room().await;
            }
            let spec = specs[job.queue.as_str()];
            let forward = async |link: &Arc<Link>| {
                if let Some(seconds) = spec.timeout {
                    job.set_timeout(duration(seconds));
                }
                forwarder.forward(spec, job, link).await
            };
            // If the process that the dispatcher has chosen takes no more jobs, the job is released. A job without a
            // slot must run alone, because a process has crashed during its previous attempt (CJ-21).
            match Remote::slot(job).map(|slot| slot.executor()) {
                Some(executor) => forward(&pool.process(executor).ok_or_else(JobError::release)?).await,
                None => Box::pin(self.run_in_extra_process(forward)).await,
            }
        };

        // If this dispatcher ends for any reason, the whole worker stops.
        let _stop = self.stop.drop_guard_ref();
        self.stop.run_until_cancelled(pool.wait_for_processes()).await;

        let served = queues.map(|(spec, queue)| (queue.clone(), spec.prefetch));
        let options = WorkOptions {
            concurrency: pool.size(),
            grace: self.grace,
            ..WorkOptions::default()
        };
        let observers = Observers {
            failures: reports.map(WorkerObserver::reporting_to),
            metrics: Some(Arc::new(self.metrics.clone())),
        };
        let dispatching = dispatch(
            served.collect(),
            options,
            pool.execution.take().observed_by(observers),
            handler,
            self.stop.clone(),
        );

        // All runs share this task. Without `unconstrained`, every ready run would be polled in vain each time tokio's
        // cooperative budget ran out. The task still yields, because each run waits for its process.
        unconstrained(dispatching).await.map(drop)
    }

    /// Runs a job in a process of its own.
    async fn run_in_extra_process(
        &self,
        forward: impl AsyncFnOnce(&Arc<Link>) -> Result<(), JobError>,
    ) -> Result<(), JobError> {
        let shutdown = CancellationToken::new();
        let mut process = match Process::start(self.launch, self.store, &shutdown).await {
            Ok((process, _)) => process,
            Err(error) => {
                self.log_exit(&format!("{error:#}"), &shutdown);
                // Pause, because the released job can be claimed again at once.
                sleep(Duration::from_secs(1)).await;
                return Err(JobError::release());
            }
        };

        let link = Arc::clone(&process.link);
        let result = process.during(forward(&link)).await;
        shutdown.cancel();
        process.ended().await;
        result
    }

    /// Keeps one process of a pool running. A process that asks to be replaced goes to `retire`, where it finishes its
    /// runs while its replacement starts. `next` is a process that has already started, if there is one.
    async fn keep_running<'s>(
        &'s self,
        pool: &ProcessPool,
        mut next: Option<Process<'s>>,
        retire: mpsc::UnboundedSender<Process<'s>>,
        shutdown: &'s CancellationToken,
    ) -> anyhow::Result<()> {
        let mut failed_starts = 0;
        loop {
            if let Some(mut process) = next.take() {
                failed_starts = 0;
                let link = Arc::clone(&process.link);
                // `serve` offers the process for jobs until it ends, hangs or asks to be replaced. `during` handles the
                // process's messages meanwhile.
                process.during(pool.serve(&link)).await;
                if link.is_retiring.is_cancelled() {
                    let _stopped = retire.send(process);
                } else {
                    self.log_exit(&process.ended().await, shutdown);
                }
            }

            // The app's own process cannot be replaced, so its end stops the worker.
            if self.is_in_parent() {
                self.stop.cancel();
            }
            if self.stop.is_cancelled() || shutdown.is_cancelled() {
                return Ok(());
            }

            match Process::start(self.launch, self.store, shutdown).await {
                Ok((process, _)) => next = Some(process),
                Err(error) if failed_starts + 1 == MAX_FAILED_STARTS => {
                    self.stop.cancel();
                    return Err(error);
                }
                Err(error) => {
                    failed_starts += 1;
                    self.log_exit(&format!("{error:#}"), shutdown);
                    // The pause grows quadratically, from 0.2 to 3.2 seconds.
                    shutdown
                        .run_until_cancelled(sleep(
                            Duration::from_millis(200) * failed_starts * failed_starts,
                        ))
                        .await;
                }
            }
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

    /// Decides what happens to a process that ignores the cancellation of a run. Esker never kills the app's own
    /// process, or one whose other threads run jobs.
    fn on_hang(&self, kind: QueueKind) -> OnHang {
        if self.is_in_parent() || kind == QueueKind::Threaded {
            OnHang::Wait
        } else {
            OnHang::Kill
        }
    }

    fn is_in_parent(&self) -> bool {
        matches!(self.launch, Launch::Parent)
    }

    /// Logs the end of a process, unless the shutdown has asked for it.
    fn log_exit(&self, how: &str, shutdown: &CancellationToken) {
        if !shutdown.is_cancelled() {
            tracing::warn!(program = %self.launch, how, "a process has ended");
        }
    }
}

/// Handles all values concurrently, until the senders are gone.
async fn for_each_received<T>(mut values: mpsc::UnboundedReceiver<T>, handle: impl AsyncFn(T)) {
    poll_fn(|cx| values.poll_recv(cx))
        .for_each_concurrent(None, |value| handle(value))
        .await;
}
