//! Internal to Esker. Applications use `esker-coord`.
//!
//! The coordination contract: durable streams, queues, locks, wakes and schedules on any engine. A *wake* is a hint
//! that something has committed, and an *engine* is the implementation for one database, such as SQLite or PostgreSQL.
//!
//! A [`Store`] offers all of them, and a [`Transaction`] commits their changes together with the caller's own writes.
//! This crate decides names, options, back-off and the times of schedules in plain functions. An [`Engine`] only
//! stores.
//!
//! The crate has no database driver (CX-01), and needs tokio only for background tasks, such as a worker. Ids such as
//! `CX-01` refer to the rules in `docs/contracts/coordination.md`.
//!
//! # Code map
//!
//! Each subject of the contract has a folder, and the engines use the same names: `wakes`, `streams`, `queues`,
//! `locks`, `schedules`, `worker`, `workflows`, `transactions` and `admin`. The file of the same name, such as
//! `queues.rs`, describes the folder's modules.
//!
//! `engine.rs` has the public trait `Engine`. A subject's own `engine.rs` has a trait with further, internal methods.
//! `engine/full.rs` combines those traits into `Engine`, and `engine/fallback.rs` adapts an application's own
//! `Engine` to it.

mod admin;
mod budget;
mod debug;
mod engine;
mod error;
mod locks;
mod name;
mod payload;
mod queues;
mod schedules;
mod store;
mod streams;
mod transactions;
mod wakes;
mod worker;
mod workflows;

pub use admin::{
    inspect::{
        ConsumerInspection, Inspection, LockInspection, QueueInspection, ScheduleInspection, StreamInspection,
    },
    slices::BulkOperation,
};
pub use budget::Budget;
pub use engine::{Engine, NextTime};
pub use error::{Error, Result, with_sources};
pub use esker_db_api::{
    BoxFuture, Channel, Clock, Closed, Outcome, RECONNECTED, Wake, WakeHub, WakeReceiver, sleep,
};
pub use locks::{
    engine::LockAttempt,
    guard::{LockGuard, LockLost},
    lock::Lock,
};
pub use name::{LocalName, Name};
pub use payload::Payload;
pub use queues::{
    backoff::backoff,
    checked_job::CheckedJob,
    job::{
        Claim, Claimed, Job, JobState, MAX_EXPIRED_PER_CLAIM, claim_sort_key, death_reason, is_claim_expired,
        is_claimable, is_suspect, last_attempt_error,
    },
    job_keys::{JobKeys, Repeat},
    journal::{ChangedTo, JobChange, JobOutcome},
    keyed::Enqueued,
    last_error,
    listing::{JobPage, Phase},
    new_job::{NewJob, Start},
    options::{QueueOptions, clamp_limit},
    outbox::Outbox,
    queue::{DeadPage, JobHandle, Queue},
    settings::{Controls, Gate, MAX_TURNS_PER_CLAIM, QueueSettings, Rate, SettingsChange},
    task::{Task, Tasks},
};
pub use schedules::{
    engine::Firing,
    schedule::{CheckedSchedule, MAX_FIRED, Schedule},
    scheduler::SchedulerOptions,
    spec::{CatchUp, MAX_REPLAYED, Spec},
};
pub use store::Store;
pub use streams::{
    batch::EventBatch,
    engine::SavedOffset,
    receiver::EventReceiver,
    status::ConsumerFailure,
    stream::{NewEvent, ReadFrom, Stream, StreamEvent},
};
pub use tokio_util::sync::CancellationToken;
pub use transactions::{
    effects::Effects,
    engine::{EngineEffects, EngineTransaction},
    foreign,
    foreign::{ForeignError, ForeignTransaction},
    transaction::Transaction,
};
pub use wakes::channels;
#[cfg(feature = "tower")]
pub use worker::tower::serve;
pub use worker::{
    attempt::Attempt,
    consumer::options::ConsumerOptions,
    error::{FailureCause, JobError, JobFailure},
    options::WorkOptions,
    report::WorkReport,
    typed::{BatchContext, JobContext, Next, StepOptions, Worker, WorkflowContext},
};
pub use workflows::step_error::StepError;
use workflows::steps::Timer;
pub use workflows::steps::{Child, Joined, MAX_STEP_BYTES, Step, StepAction, StepCall, StepReply};

/// Parts that the engines and the relay share with this crate. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        admin::{
            counters::{LaggingCounter, check_counters},
            declarations::{Declarations, QueueDeclaration, Undeclared, override_warnings},
            details::{
                ACTIVITY_MINUTES, Activity, ActivityByQueue, FoundJobs, JobCount, JobDetails, JobFacts,
                JobList, JobScan, MAX_FOUND, MAX_SCANNED, Parent, Reason, engine_of, queue_reasons,
            },
            engine::AdminEngine,
            old_snapshot::{HeldSnapshot, old_snapshot},
            rewind::{CLOCK_TOLERANCE, cut_lease, is_ahead, rewind_schedule},
            slices::{
                Trim,
                engine::{BulkAction, ItemSize, JobSlice, SliceCounts, SliceEngine},
                prepare_trim,
            },
            tables::{Cell, ColumnType, ObjectKind, PAGE_BYTES, PAGE_ROWS, Row, Table, Tables},
        },
        locks::{
            engine::{
                LockEngine, LockReply, LockRequest, MAX_PRUNED_WAITERS, MAX_WAITERS_AHEAD, WAITER_TTL_S,
                lock_channel,
            },
            guard::{GuardRequest, leave_to_expire},
        },
        queues::{
            checked_job::JobExtras,
            claim_end::{ClaimEnd, Crash},
            engine::QueueEngine,
            exchange::{
                Admission, ClaimReply, ClaimRequest, Exchange, ExchangeReply, QueuePoll, RiskyJob, is_spared,
            },
            idempotency::MIN_KEY_CHECK_INTERVAL_S,
            job_options::JobOptions,
            keyed::KeyKind,
            outbox::queue_or_outbox,
            owners::{Owners, Setting, SettingOwners, SettingsEdit},
            settings_column::{settings_from_options, settings_to_options},
        },
        schedules::{engine::ScheduleEngine, schedule::ScheduleOptions, scheduler::fire_due_schedules},
        streams::{
            batch::{OffsetAdvance, advance_offset},
            engine::{ConsumerDeletion, StoredConsumer, StoredFailure, StreamEngine},
            feed::{EVENTS_PER_PAGE, has_subscriptions},
            receiver::{count_missed, failed_reads, next_buffered},
            status::{ConsumerQuery, ConsumerStatus, MAX_LISTED_CONSUMERS, slowest_consumers},
        },
        transactions::engine::TransactionEngine,
        wakes::engine::WakeEngine,
        worker::{
            attempt::{facts::FailureObserver, result_waits::ResultWait},
            consumer::{BatchHandler, Consumer, ConsumerStop, ReadyBatches, options::DEFAULT_BATCH_TIMEOUT},
            decline::{decline, worker_waits},
            declined_job::{DECLINED_PREFIX, DeclinedJob, MAX_DECLINE_DELAY_S, MAX_DECLINED, WorkerWait},
            dispatcher::{Execution, dispatch},
            engine::{MAX_PRUNED, WORKER_TTL_S, WorkerEngine, next_pruning},
            executors::{Executor, ExecutorId, ExecutorSlot, Executors},
            isolation::{DispatcherGroup, SimulatedProcess},
            outcomes::{JobMetrics, Measurement, Observers},
            presence::{LiveWorker, is_unserved, live_workers},
            remote::Remote,
            result::store_result,
            start::Placement,
            untyped::work_ready_observed,
        },
        workflows::{
            engine::WorkflowEngine,
            replay_notes::{RESULT_STEP, replay_warning},
            retries::{StepAttempt, StepOutcome, StepPolicy},
            retry_warning::{MAX_CHECKED_JOBS, RetryWarning, RetryWarnings},
            run_state::WorkflowRun,
            step_attempts::{AttemptFailure, ErrorRecord, StepHistory, redrive_note},
            step_reset::StepReset,
            steps::{Timer, numbered},
        },
    };

    /// Returns the engine behind a store.
    pub fn engine(store: &crate::Store) -> &dyn crate::Engine {
        &*store.0
    }

    /// Like [`Store::inspect`](crate::Store::inspect), at a cost that does not grow with the streams (CI-22).
    pub async fn inspect_without_streams(store: &crate::Store) -> crate::Result<crate::Inspection> {
        // `true` includes the job counts of the queues.
        store.0.outline(true).await
    }

    /// Turns off isolation for this handle of a queue. With isolation, a job that may have crashed its worker's process
    /// next runs alone (CJ-21). Workers that start a process for each job do not need that, because a crash cannot harm
    /// other jobs.
    pub fn without_isolation(mut queue: crate::Queue) -> crate::Queue {
        queue.isolates = false;
        queue
    }
}
