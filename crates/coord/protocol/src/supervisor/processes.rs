//! Plans a worker's pools of processes, and keeps each of those processes running (WORK-04).

use std::{sync::Arc, time::Duration};

use esker_coord_runtime::{DispatcherGroup, Execution, JobError, Placement};
use esker_support::text::printable;
use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::CancellationToken;

use super::Supervisor;
use crate::{
    link::Link,
    messages::Hello,
    options::{QueueKind, QueueSpec},
    process::Process,
    process_pool::ProcessPool,
};

/// The worker gives up when a process has failed to start this many times in a row.
const MAX_FAILED_STARTS: u32 = 5;

/// The default number of processes for blocking queues. Other kinds of queues have one.
const BLOCKING_PROCESSES: usize = 4;

impl Supervisor<'_> {
    /// Returns a pool for each kind of queue that is served, and the pools of the consumers.
    pub(super) fn pools_for(&self, hello: &Hello, specs: &[&QueueSpec]) -> anyhow::Result<Vec<ProcessPool>> {
        if let Some(spec) = specs
            .iter()
            .find(|spec| self.is_in_parent() && spec.kind() != QueueKind::Shared)
        {
            anyhow::bail!(
                "the queue `{}` needs processes of its own, so it cannot run in the app's process",
                printable(&spec.name)
            );
        }

        // Consumers get pools of their own. With `Launch::Parent` there is only one process, so they stay among
        // `specs` and share its pool.
        let (consumers, specs): (Vec<&QueueSpec>, Vec<_>) = specs
            .iter()
            .partition(|spec| spec.consumer.is_some() && !self.is_in_parent());

        // The dispatchers of all pools belong to one worker.
        let group = Arc::<DispatcherGroup>::default();
        Ok([QueueKind::Shared, QueueKind::Blocking, QueueKind::Threaded]
            .into_iter()
            .filter(|kind| specs.iter().any(|spec| spec.kind() == *kind))
            .map(|kind| self.pool_for(kind, hello, &group))
            .chain(ProcessPool::for_consumers(consumers))
            .collect())
    }

    fn pool_for(&self, kind: QueueKind, hello: &Hello, group: &Arc<DispatcherGroup>) -> ProcessPool {
        let default_processes = if kind == QueueKind::Blocking {
            BLOCKING_PROCESSES
        } else {
            1
        };
        let jobs_per_process = match kind {
            QueueKind::Shared => hello.capacity,
            QueueKind::Blocking => 1,
            QueueKind::Threaded => hello.threads.map_or(hello.capacity, u16::from),
        };
        let placement = match jobs_per_process {
            _ if self.is_in_parent() => Placement::ParentProcess,
            1 => Placement::SingleJobProcesses,
            _ => Placement::SharedProcesses,
        };

        let processes = self.processes.unwrap_or(default_processes);
        let execution = Execution::in_processes(placement, Arc::clone(group));
        ProcessPool::new(kind, processes, jobs_per_process.into(), execution)
    }

    /// Runs a job, or delivers a report, in a process of its own.
    pub(super) async fn run_in_extra_process(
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
    pub(super) async fn keep_running<'s>(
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

    /// Logs the end of a process, unless the shutdown has asked for it.
    fn log_exit(&self, how: &str, shutdown: &CancellationToken) {
        if !shutdown.is_cancelled() {
            tracing::warn!(program = %self.launch, how, "a process has ended");
        }
    }
}
