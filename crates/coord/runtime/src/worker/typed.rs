//! `Worker`, which runs jobs with a typed handler for each task (CJ-27 to CJ-30).
//!
//! A *task* is a Rust type that is the payload of one queue's jobs. A *run* is one execution of a job's handler, during
//! which the worker holds a *claim*: an expiring, exclusive right to the job. The *dispatcher* claims jobs, runs them
//! in a limited number of *slots*, and stores their outcomes. `Worker` collects the handlers, erases their types, and
//! runs the dispatcher alongside the stream consumers and the scheduler.
//!
//! A *workflow* is a handler made of *steps*, whose results are saved. Each run starts it from the top, and *replays*
//! the saved steps instead of repeating their work. A job is *dead* once it has failed permanently, and a *redrive* makes
//! it pending again. To *release* a job is to give it back to its queue without counting the attempt.

mod consumers;
mod context;
mod ending;
mod failures;
mod signals;
mod workflow;

use std::{collections::BTreeMap, fmt, future::pending, pin::pin, sync::Arc};

use esker_db_api::Backoff;
use futures_util::{
    FutureExt as _,
    future::{Either, join_all, join3, select},
};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use self::{
    consumers::ConsumerSetup,
    context::Shared,
    ending::log_ending,
    failures::{ErrorHooks, FailureReporter},
    signals::StopSignals,
};
use super::{
    attempt::Attempt,
    consumer::ConsumerStop,
    dispatcher::{Execution, dispatch},
    error::JobError,
    options::WorkOptions,
    outcomes::Observers,
    report::{RunOutcome, WorkReport},
};
use crate::{
    AppCode, BoxFuture, Declarations, Error, JobFailure, JobOptions, NewJob, Outbox, Queue, QueueOptions,
    Result, SettingsChange, Store, Task, schedules::scheduler::fire_due_schedules,
};

pub use self::{
    consumers::BatchContext,
    context::{JobContext, Next},
    workflow::{StepOptions, WorkflowContext},
};

type RunFuture = BoxFuture<'static, Result<(), JobError>>;
/// A handler without its task's type: it decodes the job's payload itself.
type Handler<S> = Arc<dyn Fn(JobContext<S>) -> RunFuture + Send + Sync>;
type Middleware<S> = Arc<dyn Fn(JobContext<S>, Next) -> RunFuture + Send + Sync>;

/// Runs the jobs of several [`Task`]s, each job as a tokio task of its own (CJ-27). It also runs
/// [consumers](Self::consumer) of streams and [outboxes](Self::outbox).
///
/// This is the recommended way to run jobs.
///
/// ```no_run
/// # use esker_coord_runtime::{JobContext, JobError, Result, Store, Task, Worker};
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct SendMail {
///     to: String,
/// }
///
/// impl Task for SendMail {
///     const QUEUE: &'static str = "mails";
/// }
///
/// async fn send(mail: SendMail, _: JobContext) -> Result<(), JobError> {
///     println!("to {}", mail.to);
///     Ok(())
/// }
///
/// # async fn work(store: Store) -> Result<()> {
/// Worker::new(&store).task(send).run().await?;
/// # Ok(())
/// # }
/// ```
///
/// Retries, cancellation and the renewal of claims work as in [`Queue::work`]. The tasks share the worker's
/// [slots](WorkOptions::concurrency), and the most urgent job goes first.
///
/// Mistakes in the setup, such as two handlers for one queue, are returned when the worker starts. It also logs
/// the error that ends it, or that it was dropped, and waits out an outage of the database (CJ-48).
#[must_use = "a worker does nothing until it is run"]
pub struct Worker<S = ()> {
    /// The store and the app's state, which every handler gets.
    shared: Arc<Shared<S>>,
    options: WorkOptions,
    /// The handlers and the options of their tasks, by the names of their queues.
    handlers: BTreeMap<String, (Handler<S>, QueueOptions)>,
    consumers: Vec<ConsumerSetup>,
    middleware: Vec<Middleware<S>>,
    /// The callbacks for failed jobs and consumers.
    hooks: ErrorHooks,
    schedules: Vec<TaskSchedule>,
    /// The latest mistake in a builder method. Those methods cannot fail, so the worker returns it when it starts.
    setup_error: Option<String>,
}

/// A schedule that was registered with `Worker::schedule`, and that the worker stores when it starts.
struct TaskSchedule {
    name: String,
    /// When the schedule is due, in the syntax of `Store::schedule`.
    spec: String,
    queue: &'static str,
    options: QueueOptions,
    job: NewJob,
}

impl Worker {
    /// Creates a worker without tasks.
    pub fn new(store: &Store) -> Self {
        Self::with_state(store, ())
    }
}

impl<S: Send + Sync + 'static> Worker<S> {
    /// Creates a worker whose handlers share a value, such as a connection pool. They get it from
    /// [`JobContext::state`].
    pub fn with_state(store: &Store, state: S) -> Self {
        let store = store.clone();
        Self {
            shared: Arc::new(Shared { store, state }),
            options: WorkOptions::default(),
            handlers: BTreeMap::new(),
            consumers: Vec::new(),
            middleware: Vec::new(),
            hooks: ErrorHooks::default(),
            schedules: Vec::new(),
            setup_error: None,
        }
    }

    /// Sets the worker's name, number of slots, prefetch and grace period.
    pub fn options(mut self, options: WorkOptions) -> Self {
        self.options = options;
        self
    }

    /// Registers the handler of a task. The type of its first argument selects the queue.
    ///
    /// The handler's value is the job's result. [`Queue::outcome`] returns it for a day, and a parent job gets it too.
    ///
    /// The worker declares the task's [options](Task::options) at its start, so that they apply whoever enqueues (CQ-27).
    pub fn task<T, R, F>(self, handler: impl Fn(T, JobContext<S>) -> F + Send + Sync + 'static) -> Self
    where
        T: Task + 'static,
        R: Serialize,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        let handler = Arc::new(handler);
        let untyped = move |job: JobContext<S>| {
            let handler = Arc::clone(&handler);
            async move {
                let running = handler(job.task()?, job.clone());

                // The result is kept in memory, and stored only if the middleware succeeds too.
                job.hold_result(&running.await?);
                Ok(())
            }
            .boxed()
        };
        self.add_handler(T::QUEUE, T::options(), Arc::new(untyped))
    }

    /// Registers the handler of an [outbox](Store::outbox)'s deliveries (CO-03). They share the worker's slots,
    /// middleware and error hooks with its tasks.
    pub fn outbox<F>(
        mut self,
        name: &str,
        handler: impl Fn(JobContext<S>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobError>> + Send + 'static,
    {
        let handler = Arc::new(handler);

        // The async block delays the call of the handler until the first poll, as `router` requires.
        let lazy = move |delivery| {
            let handler = Arc::clone(&handler);
            async move { handler(delivery).await }.boxed()
        };

        match Outbox::queue_name(name) {
            Ok(queue) => self.add_handler(queue.as_str(), QueueOptions::default(), Arc::new(lazy)),
            Err(error) => {
                self.setup_error = Some(format!("it cannot serve an outbox: {error}"));
                self
            }
        }
    }

    fn add_handler(mut self, queue: &str, options: QueueOptions, handler: Handler<S>) -> Self {
        if self
            .handlers
            .insert(queue.to_owned(), (handler, options))
            .is_some()
        {
            self.setup_error = Some(format!("the queue {queue:?} has two handlers"));
        }
        self
    }

    /// Like [`task`](Self::task), for a handler whose [steps](WorkflowContext::step) have options and typed errors.
    ///
    /// If the code no longer matches a job's saved steps, the job becomes dead before a new step runs (CP-18). Guard the
    /// change with [`patched`](Attempt::patched), and redrive the job.
    pub fn workflow<T, R, F>(
        self,
        handler: impl Fn(T, WorkflowContext<S>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        T: Task + 'static,
        R: Serialize + 'static,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        self.task(move |task: T, job| handler(task, WorkflowContext { job }))
    }

    /// The same as [`workflow`](Self::workflow), whose replay is strict too.
    pub fn strict_workflow<T, R, F>(
        self,
        handler: impl Fn(T, WorkflowContext<S>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        T: Task + 'static,
        R: Serialize + 'static,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        self.workflow(handler)
    }

    /// Wraps each run of a handler. The first middleware is the outermost.
    ///
    /// If a job is suspended in a wait, times out or is cancelled, its middleware is dropped with its handler.
    ///
    /// ```no_run
    /// # use esker_coord_runtime::Worker;
    /// # fn add(worker: Worker) -> Worker {
    /// worker.middleware(async |job, next| {
    ///     let began = std::time::Instant::now();
    ///     let result = next.run().await;
    ///     println!("{} took {:?}", job.queue, began.elapsed());
    ///     result
    /// })
    /// # }
    /// ```
    pub fn middleware<F>(
        mut self,
        middleware: impl Fn(JobContext<S>, Next) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), JobError>> + Send + 'static,
    {
        self.middleware
            .push(Arc::new(move |job, next| middleware(job, next).boxed()));
        self
    }

    /// Calls `hook` for each failed run, once the failure is stored. That includes panics and timeouts, and jobs
    /// that this worker finds dead because they or their last claims have expired (CJ-46).
    ///
    /// A hook runs as its own task. It can read the job and the worker's state, but the job's claim has ended.
    /// A stopping worker waits five seconds for it.
    pub fn on_error<F>(
        mut self,
        hook: impl Fn(JobFailure, JobContext<S>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let shared = Arc::clone(&self.shared);
        let untyped = move |failure, job| hook(failure, JobContext::new(job, Arc::clone(&shared))).boxed();
        self.hooks.of_jobs.push(Arc::new(untyped));
        self
    }

    /// Enqueues `task` each time that a [schedule](Store::schedule) is due, once across all workers.
    ///
    /// The worker stores the schedule when it starts. If you remove it from the code, it ends once a worker with the new code
    /// has started, and none with the old code is left (CD-06).
    #[expect(clippy::needless_pass_by_value, reason = "callers build the task in place")]
    pub fn schedule<T: Task>(mut self, name: &str, spec: &str, task: T) -> Self {
        if self.schedules.iter().any(|schedule| schedule.name == name) {
            self.setup_error = Some(format!("two schedules have the name {name:?}"));
        }

        match task.job() {
            Ok(job) => self.schedules.push(TaskSchedule {
                name: name.to_owned(),
                spec: spec.to_owned(),
                queue: T::QUEUE,
                options: T::options(),
                job,
            }),
            Err(error) => {
                self.setup_error = Some(format!(
                    "the schedule {name:?} has an invalid job: {}",
                    error.report()
                ));
            }
        }
        self
    }

    /// Runs jobs until the process gets Ctrl-C or SIGTERM. Running handlers then have the
    /// [grace period](WorkOptions::grace) to finish, and a second signal ends it early.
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
    /// [grace period](WorkOptions::grace) to finish, and the remaining jobs are released.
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

        let failures = FailureReporter::new(self.hooks.clone());
        let observers = failures.observers();
        let mut consumers = self.consumers(&failures)?;
        let mut report = WorkReport::default();

        // Each round runs one job of each queue, and then the consumers. A queue or consumer that is not pushed back
        // takes no part in later rounds. The loop ends after a round that has found no work.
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
            let failures = FailureReporter::new(self.hooks.clone());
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

            // Return the first error of the three parts, or else the dispatcher's report.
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
        let backlog = failures.backlog.clone();
        let handler = move |job: &Attempt| {
            let backlog = backlog.clone();
            let running = route(job);
            job.shared().run_as_task(Box::pin(async move {
                backlog.room().await;
                running.await
            }))
        };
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

impl<S> fmt::Debug for Worker<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("queues", &self.handlers.keys())
            .field("options", &self.options)
            .finish_non_exhaustive()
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
