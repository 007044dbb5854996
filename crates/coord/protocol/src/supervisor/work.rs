//! Runs a dispatcher for each pool, and the program's consumers. Their handlers forward each run to a process (WORK-11).

use std::{collections::HashMap, sync::Arc};

use esker_coord_runtime::{
    Attempt, Consumer, ConsumerStop, JobError, Observers, Queue, Remote, WorkOptions, dispatch,
};
use futures_util::future::try_join_all;
use tokio::task::coop::unconstrained;
use tokio_util::sync::CancellationToken;

use super::Supervisor;
use crate::{
    consumers::BatchForwarder,
    failures::{ReportSender, WorkerObserver},
    link::{Link, OnHang},
    messages::Hello,
    options::{QueueKind, QueueSpec, duration},
    process_pool::ProcessPool,
    run::Forwarder,
};

impl Supervisor<'_> {
    /// Runs the dispatchers and the consumers until the stop.
    pub(super) async fn work_on(
        &self,
        hello: &Hello,
        queues: &[(&QueueSpec, Queue)],
        consumers: &[(&QueueSpec, Consumer)],
        pools: &[ProcessPool],
        reports: ReportSender,
    ) -> anyhow::Result<()> {
        let reports = hello.failures.then_some(&reports);
        // The dispatchers share a name, by which the registry lists them as one worker (CI-12).
        let name = WorkOptions::default().worker;
        let workers = pools
            .iter()
            .filter(|pool| queues.iter().any(|(spec, _)| pool.serves(spec)))
            .map(|pool| self.dispatch(&name, pool, queues, reports));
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
        name: &str,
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
            worker: name.to_owned(),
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

    /// Decides what happens to a process that ignores the cancellation of a run. Esker never kills the app's own
    /// process, or one whose other threads run jobs.
    fn on_hang(&self, kind: QueueKind) -> OnHang {
        if self.is_in_parent() || kind == QueueKind::Threaded {
            OnHang::Wait
        } else {
            OnHang::Kill
        }
    }
}
