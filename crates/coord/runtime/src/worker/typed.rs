//! `Worker`, which runs jobs with a typed handler for each task (CJ-27 to CJ-30).
//!
//! This file collects the handlers and erases their types. `typed/running.rs` runs them.

mod consumers;
mod context;
mod ending;
mod failures;
mod running;
mod signals;
mod workflow;

use std::{collections::BTreeMap, fmt, sync::Arc};

use futures_util::FutureExt as _;
use serde::Serialize;

use self::{consumers::ConsumerSetup, context::Shared, failures::ErrorHooks};
use super::{error::JobError, options::WorkOptions};
use crate::{BoxFuture, JobFailure, NewJob, Outbox, QueueOptions, Result, Store, Task};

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
/// Retries, cancellation and the renewal of claims work as in [`Queue::work`](crate::Queue::work). The tasks share the
/// worker's [slots](WorkOptions::concurrency), and the most urgent job goes first.
///
/// Mistakes in the setup, such as two handlers for one queue, are returned when the worker starts. It also logs
/// the error that ends it, or that it was dropped, and waits out an outage of the database (CJ-48).
#[must_use = "a worker does nothing until it is run"]
pub struct Worker<S = ()> {
    shared: Arc<Shared<S>>,
    options: WorkOptions,
    /// The handlers and the options of their tasks, by the names of their queues.
    handlers: BTreeMap<String, (Handler<S>, QueueOptions)>,
    consumers: Vec<ConsumerSetup>,
    middleware: Vec<Middleware<S>>,
    error_hooks: ErrorHooks,
    schedules: Vec<TaskSchedule>,
    /// The latest mistake in a builder method. Those methods cannot fail, so the worker returns it when it starts.
    setup_error: Option<String>,
}

/// A schedule that was registered with `Worker::schedule`, and that the worker stores when it starts.
struct TaskSchedule {
    name: String,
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
            error_hooks: ErrorHooks::default(),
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
    /// The handler's value is the job's result. [`Queue::outcome`](crate::Queue::outcome) returns it for a day, and a
    /// parent job gets it too.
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
    /// change with [`patched`](crate::Attempt::patched), and redrive the job.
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
        self.error_hooks.of_jobs.push(Arc::new(untyped));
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
}

impl<S> fmt::Debug for Worker<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("queues", &self.handlers.keys())
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}
