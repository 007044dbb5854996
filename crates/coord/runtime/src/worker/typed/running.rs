//! Runs a [`Worker`]: stores what its code declares, and then runs the dispatcher, the scheduler and the consumers.

use std::{future::pending, pin::pin, sync::Arc};

use esker_db_api::Backoff;
use futures_util::{
    FutureExt as _,
    future::{Either, join_all, join3, select},
};
use tokio_util::sync::CancellationToken;

use super::{
    JobContext, Next, RunFuture, Worker, ending::log_ending, failures::FailureReporter, signals::StopSignals,
};
use crate::{
    AppCode, Attempt, BoxFuture, ConsumerStop, Declarations, Error, Execution, JobOptions, Observers, Queue,
    Result, SettingsChange, WorkReport, dispatch, fire_due_schedules, worker::report::RunOutcome,
};

impl<S: Send + Sync + 'static> Worker<S> {
    /// Runs jobs until the process gets Ctrl-C or SIGTERM. Running handlers then have the
    /// [grace period](crate::WorkOptions::grace) to finish, and a second signal ends it early.
    ///
    /// From this call on, those signals no longer end the process by themselves. If the worker is only one
    /// part of your program, use [`run_until`](Self::run_until).
    pub async fn run(self) -> Result<WorkReport> {
        log_ending(self.run_until_signal()).await
    }

    async fn run_until_signal(self) -> Result<WorkReport> {
        let mut signals = StopSignals::listen()
            .map_err(|error| Error::option("the worker", format!("it cannot listen for signals: {error}")))?;
        let stop = CancellationToken::new();
        let grace_expired = CancellationToken::new();

        let stopping = async {
            signals.next().await;
            stop.cancel();

            signals.next().await;
            grace_expired.cancel();
        };
        alongside(self.work(&stop, grace_expired.clone()), stopping).await
    }

    /// Runs jobs until `shutdown` resolves. Running handlers then have the
    /// [grace period](crate::WorkOptions::grace) to finish, and the remaining jobs are released.
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<WorkReport> {
        let stop = CancellationToken::new();
        let stopping = async {
            shutdown.await;
            stop.cancel();
        };
        log_ending(alongside(self.work(&stop, CancellationToken::new()), stopping)).await
    }

    /// Fires the schedules that are due, and runs one job at a time until none is ready (CJ-30). Consumers get
    /// all their events, or stop at the one that fails.
    ///
    /// This is meant for tests with a manual [`Clock`](crate::Clock). Middleware and error hooks run too.
    /// The first call stores the schedules, so make it before you advance the clock.
    pub async fn run_ready(&self) -> Result<WorkReport> {
        let (mut queues, _) = self.set_up().await?;
        fire_due_schedules(&self.shared.store).await?;

        let failures = FailureReporter::new(self.error_hooks.clone());
        let observers = failures.observers();
        let mut consumers = self.consumers(&failures)?;
        let mut report = WorkReport::default();

        // Each round runs one job of each queue, and then the consumers. A queue or consumer that is not pushed back
        // takes no part in later rounds.
        loop {
            let claimed_before = report.claimed;
            for queue in std::mem::take(&mut queues) {
                let outcome = self.run_one(&queue, &observers).await?;
                if let Some(outcome) = outcome {
                    report.count(outcome);
                }
                failures.wait_for_hooks().await;

                // A job that its handler has released would be ready again forever.
                if outcome != Some(RunOutcome::Released) {
                    queues.push(queue);
                }
            }

            let mut batches = 0;
            for (consumer, handler) in std::mem::take(&mut consumers) {
                let ready = consumer.run_ready(&handler).await?;
                batches += ready.batches;
                failures.wait_for_hooks().await;

                // A consumer is stuck if it has stopped at a failing event, which would fail again in each round.
                if !ready.is_stuck {
                    consumers.push((consumer, handler));
                }
            }

            if report.claimed == claimed_before && batches == 0 {
                return Ok(report);
            }
        }
    }

    /// Claims and runs one job of the queue, and tells `observers` if it fails. Returns `None` if no job is ready.
    fn run_one<'a>(
        &'a self,
        queue: &'a Queue,
        observers: &'a Observers,
    ) -> BoxFuture<'a, Result<Option<RunOutcome>>> {
        let route = self.router();
        let handler = move |job: &Attempt| route(job);
        Box::pin(queue.work_one(&self.options.worker, observers, handler))
    }

    /// Checks the setup, stores what the code declares, and returns the queues.
    async fn set_up(&self) -> Result<(Vec<Queue>, Declarations)> {
        self.options.check()?;
        if let Some(reason) = &self.setup_error {
            return Err(Error::option("the worker", reason.clone()));
        }
        if self.handlers.is_empty() && self.consumers.is_empty() {
            return Err(Error::option(
                "the worker",
                "it needs at least one task or workflow",
            ));
        }

        let store = &self.shared.store;
        let mut queues = Vec::new();
        let mut code = AppCode::default();
        for (name, (_, options)) in &self.handlers {
            // Unlike `Store::queue`, this also accepts the name of an outbox's queue.
            let queue = store.inspected_queue(name)?;
            let job_options = JobOptions::of_queue(*options);
            code.add_queue(queue.clone(), SettingsChange::new(), job_options)?;
            queues.push(queue);
        }
        for schedule in &self.schedules {
            let queue = store.queue(schedule.queue, schedule.options)?;
            code.add_schedule(&queue, &schedule.name, &schedule.spec, schedule.job.clone())?;
        }
        Ok((queues, Declarations::store(store, None, code).await?))
    }

    /// Repeats the setup while the database fails.
    async fn set_up_when_available(&self) -> Result<(Vec<Queue>, Declarations)> {
        let mut backoff = Backoff::default();
        loop {
            match self.set_up().await {
                Err(error) if error.is_transient() => tracing::warn!(
                    error = error.report(),
                    "could not store the worker's options and schedules; retrying"
                ),
                result => return result,
            }
            backoff.wait().await;
        }
    }

    /// Runs the dispatcher, the scheduler and the consumers until `stop` is cancelled. Cancelling `grace_expired` then
    /// ends the grace period of the running handlers early.
    fn work<'a>(
        &'a self,
        stop: &'a CancellationToken,
        grace_expired: CancellationToken,
    ) -> BoxFuture<'a, Result<WorkReport>> {
        Box::pin(async move {
            let failures = FailureReporter::new(self.error_hooks.clone());
            let consumers = self.consumers(&failures)?;
            let Some((queues, declarations)) = stop
                .run_until_cancelled(self.set_up_when_available())
                .await
                .transpose()?
            else {
                return Ok(WorkReport::default());
            };

            // Each of the three parts holds a guard that cancels `stop` when the part ends, so an error in one part
            // stops the other two.
            let until = ConsumerStop {
                stop: stop.clone(),
                grace: self.options.grace,
                grace_expired: grace_expired.clone(),
            };
            let consuming = join_all(consumers.iter().map(|(consumer, handler)| {
                let guard = stop.drop_guard_ref();
                consumer.run(handler, &until).inspect(|_| drop(guard))
            }));
            let dispatching = async {
                if queues.is_empty() {
                    return Ok(WorkReport::default());
                }
                let _stop = stop.drop_guard_ref();
                self.dispatch(queues, &failures, stop.clone(), grace_expired)
                    .await
            };
            let scheduling = async {
                let _stop = stop.drop_guard_ref();
                declarations.run_schedules(stop).await
            };
            let (report, scheduled, consumed) = join3(dispatching, scheduling, consuming).await;

            failures.wait_for_hooks().await;

            consumed
                .into_iter()
                .collect::<Result<()>>()
                .and(scheduled)
                .and(report)
        })
    }

    /// Runs the dispatcher on these queues, and spawns each job's handler as a tokio task.
    fn dispatch(
        &self,
        queues: Vec<Queue>,
        failures: &Arc<FailureReporter>,
        stop: CancellationToken,
        grace_expired: CancellationToken,
    ) -> BoxFuture<'_, Result<WorkReport>> {
        let queues = queues
            .into_iter()
            .map(|queue| (queue, self.options.prefetch))
            .collect();
        let execution = Execution::in_tasks(grace_expired).observed_by(failures.observers());
        let route = self.router();
        let handler = move |job: &Attempt| job.shared().run_as_task(route(job));
        Box::pin(dispatch(queues, self.options.clone(), execution, handler, stop))
    }

    /// Returns a function that wraps a job's handler in the middleware. None of the app's code runs before
    /// the first poll of its result.
    fn router(&self) -> impl Fn(&Attempt) -> RunFuture + use<S> {
        let shared = Arc::clone(&self.shared);
        let handlers = self.handlers.clone();
        let all_middleware = self.middleware.clone();

        move |job| {
            let context = JobContext::new(job.shared(), Arc::clone(&shared));

            let (handler, _) = &handlers[job.queue.as_str()];
            let mut running = handler(context.clone());
            for middleware in all_middleware.iter().rev().cloned() {
                let context = context.clone();
                running = Box::pin(async move { middleware(context, Next(running)).await });
            }
            running
        }
    }
}

/// Runs `work` to its end, and `other` for at most as long.
async fn alongside<T>(work: BoxFuture<'_, T>, other: impl Future<Output = ()>) -> T {
    let other = async {
        other.await;
        pending().await
    };
    match select(pin!(other), work).await {
        Either::Left((result, _)) | Either::Right((result, _)) => result,
    }
}
