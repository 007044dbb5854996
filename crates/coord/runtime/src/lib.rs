//! Internal to Esker. Applications use `esker-coord`.
//!
//! What runs on a coordination engine: the [`Store`] with its handles, the workers and the workflows. It exports all of
//! `esker-coord-api` too.
//!
//! Each subject has a folder, named as in the api. The file of the same name, such as `worker.rs`, describes its
//! modules. The handles need tokio only for background tasks, such as a worker.
//!
//! # Waiting
//!
//! A wake can be lost, so each loop that waits for one also polls at the engine's *safety interval*.
//!
//! # Workers
//!
//! - A worker has one or more *dispatchers*. Each claims the jobs of some queues, identifies those queues by their
//!   indexes, and runs the handlers in its [`Executors`]. A job is *prefetched* if it is claimed before a slot is free.
//! - An [`Attempt`] is the state of one run. Its claim expires after the job's *visibility timeout* unless it is
//!   renewed.
//! - To *acknowledge* a job is to record it as done. To *release* it is to give it back without counting the attempt.
//! - After the worker's *stop*, running handlers have a *grace period* to finish.
//! - Each worker that has a [`Consumer`] is one of its *replicas*. A handler *saves* a batch by moving the offset past
//!   it.
//!
//! # Workflows
//!
//! - [`Step`] explains replays, orders, notes and signals.
//! - A *call* is the handler's request for one step, and a *branch* is one of the handler's concurrent futures. The
//!   handler *reaches* a saved step by asking for it.
//! - The *sequencer* makes concurrent calls continue in the same order in every run: it gives a *permit* to one call at
//!   a time, lowest `Rank` first. When the handler only waits, the job *sleeps*: its run ends, and a later one replays
//!   it.

mod admin;
mod debug;
mod join_blocking;
mod locks;
mod queues;
mod schedules;
mod store;
mod streams;
mod wakes;
mod worker;
mod workflows;

pub use admin::{
    declarations::{AppCode, Declarations, Undeclared, override_warnings},
    findings::{
        RedriveObstacles, check_counters, job_reasons, old_snapshot, queue_reasons, redrive_obstacles,
    },
    progress::{FAILING_WINDOW_MINUTES, abandoned_job, is_failing, recent_error, retried_step},
    slices::{BulkOperation, Trim, prepare_trim, retain_jobs},
};
pub use esker_coord_api::*;
pub use locks::{
    guard::{GuardRequest, LockGuard, LockLost, leave_to_expire},
    lock::Lock,
};
pub use queues::{
    job_handle::JobHandle,
    outbox::Outbox,
    outcome::{JobOutcome, StoredOutcome, stored_outcome},
    queue::{Queue, engine_of, without_isolation},
    task::{Task, Tasks},
};
pub use schedules::{
    declared::run_all_schedules,
    listing::all_schedules,
    schedule::{Schedule, prepare_task_schedule, schedule_task},
    scheduler::{SchedulerOptions, fire_due_schedules},
};
pub use store::{Store, engine, inspect_without_streams};
pub use streams::{
    batch::{EventBatch, advance_offset},
    feed::{EVENTS_PER_PAGE, has_subscriptions},
    managing::slowest_consumers,
    receiver::{EventReceiver, count_missed, failed_reads, next_buffered},
    stream::Stream,
    stream::follow_after,
    versions::VersionStart,
};
pub use tokio_util::sync::CancellationToken;
#[cfg(feature = "tower")]
pub use worker::tower::serve;
pub use worker::{
    attempt::{Attempt, facts::FailureObserver, result_waits::ResultWait},
    byte_backlog::{BacklogEntry, ByteBacklog},
    consumer::{
        BatchHandler, Consumer, ConsumerStop, ReadyBatches,
        options::{ConsumerOptions, DEFAULT_BATCH_TIMEOUT},
    },
    decline::{decline, worker_waits},
    dispatcher::{Execution, dispatch},
    error::{FailureCause, JobError, JobFailure},
    executors::{Executor, ExecutorId, ExecutorSlot, Executors},
    hook_backlog::HookBacklog,
    isolation::{DispatcherGroup, SimulatedProcess},
    options::WorkOptions,
    outcomes::{JobMetrics, Measurement, Observers},
    presence::{LiveWorker, is_unserved, live_workers},
    remote::Remote,
    report::WorkReport,
    start::Placement,
    typed::{BatchContext, JobContext, Next, StepOptions, Worker, WorkflowContext},
    untyped::work_ready_observed,
};
pub use workflows::{
    calls::joins::JoinOptions,
    held_locks::LockHold,
    retries::{StepAttempt, StepOutcome, StepPolicy},
    retry_warning::RetryWarning,
    signals::parse_signal,
    step_error::StepError,
};
