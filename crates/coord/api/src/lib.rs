//! Internal to Esker. Applications use `esker-coord`.
//!
//! The coordination contract: durable streams, queues, locks, wakes and schedules on any engine.
//!
//! A [`Store`] offers all of them, and a [`Transaction`] commits their changes together with the caller's own writes.
//! This crate decides names, options, back-off and the times of schedules in plain functions. An [`Engine`] only
//! stores.
//!
//! The crate needs no runtime and no driver (CX-01). Such ids refer to the rules in `docs/contracts/coordination.md`.
//!
//! # Code map
//!
//! Each mechanism has a file for its handle and values, such as `queue.rs`, `stream.rs` and `lock.rs`.
//!
//! - `engine.rs`: the trait that engines implement. `derived_calls.rs`: the calls that they all share.
//! - `effects.rs`: changes that commit with a transaction. `foreign.rs`: transactions of other libraries.
//! - `work.rs`: workers. `lease.rs` renews claims and locks, and `work/presence.rs` lists the live workers.
//! - `work/dispatcher.rs` runs the jobs of many queues. `work/claim_loop.rs` claims them, in the order that `work/claim_planner.rs` decides, with
//!   the calls of `exchange.rs`.
//! - `settings.rs`: queue settings, and the limiter (`Gate`) that decides how many jobs a claim gets.
//! - `steps.rs`: the engines' side of steps. `work/steps.rs`: the handlers' side, and `work/sequencer.rs`: their order.
//! - `extras.rs`: the options that share one column. `details.rs` and `repair.rs`: what operators see and do.
//! - `slices.rs`: redrives, purges, sweeps and trims that let other writers in.
//! - `scheduler.rs` runs schedules. `spec.rs` and `cron.rs` compute their due times.
//! - `declarations.rs`: the settings and schedules in an app's code. `owners.rs`: which apps have declared them.
//! - `rewind.rs`: what a clock that is set back leaves behind. `tables.rs`: the rows that a copy moves between engines.

mod backoff;
mod budget;
pub mod channels;
mod claim_end;
mod counters;
mod cron;
mod debug;
mod declarations;
mod deprecated;
mod derived_calls;
mod details;
mod effects;
mod engine;
mod error;
mod exchange;
mod extras;
pub mod foreign;
mod idempotency;
mod inspect;
mod job;
mod job_keys;
mod journal;
pub mod last_error;
mod lease;
mod listing;
mod lock;
mod name;
mod new_job;
mod old_snapshot;
mod options;
mod outbox;
mod owners;
mod payload;
mod queue;
mod repair;
mod replay_notes;
mod retry_warning;
mod rewind;
mod schedule;
mod scheduler;
mod serialize;
mod settings;
mod signals;
mod slices;
mod spec;
mod step_attempts;
mod steps;
mod store;
mod stream;
mod tables;
mod task;
#[cfg(feature = "opentelemetry")]
mod telemetry;
#[cfg(feature = "tower")]
mod tower;
mod transaction;
mod wait;
mod work;

pub use backoff::backoff;
pub use budget::Budget;
#[expect(deprecated, reason = "older programs import these")]
pub use deprecated::{
    Cursor, EnqueueOptions, FiringRoom, MOST_REPLAYED, MOST_SETTLED, NewSchedule, Settlement, claim_order,
    extent, has_lapsed, settles, spent_error,
};
pub use effects::Effects;
pub use engine::{Engine, EngineEffects, EngineTransaction, Firing, LockAttempt, NextTime, SavedOffset};
pub use error::{Error, Result, with_sources};
pub use esker_db_api::{
    BoxFuture, Channel, Clock, Closed, Outcome, RECONNECTED, Wake, WakeHub, WakeReceiver, sleep,
};
pub use foreign::{ForeignError, ForeignTransaction};
pub use inspect::{
    ConsumerInspection, Inspection, LockInspection, QueueInspection, ScheduleInspection, StreamInspection,
};
pub use job::{
    Claim, Claimed, Job, JobState, MAX_EXPIRED_PER_CLAIM, claim_sort_key, death_reason, is_claim_expired,
    is_claimable, is_suspect, last_attempt_error,
};
pub use job_keys::{JobKeys, Repeat};
pub use journal::{ChangedTo, JobChange, JobOutcome};
#[doc(hidden)]
pub use last_error::{EXPIRED, FAILED, MAX_ATTEMPTS};
pub use listing::{JobPage, Phase};
pub use lock::Lock;
pub use name::{LocalName, Name};
pub use new_job::{CheckedJob, NewJob, Start};
pub use options::{QueueOptions, clamp_limit};
pub use outbox::Outbox;
pub use payload::Payload;
pub use queue::{DeadPage, JobHandle, Queue};
pub use schedule::{CheckedSchedule, MAX_FIRED, Schedule};
pub use scheduler::SchedulerOptions;
pub use settings::{Controls, Gate, MAX_TURNS_PER_CLAIM, QueueSettings, Rate, SettingsChange};
pub use slices::BulkOperation;
pub use spec::{CatchUp, MAX_REPLAYED, Spec};
use steps::Timer;
pub use steps::{Child, Joined, MAX_STEP_BYTES, Step, StepAction, StepCall, StepReply};
pub use store::Store;
pub use stream::{EventReceiver, NewEvent, ReadFrom, Stream, StreamEvent};
pub use task::{Task, Tasks};
pub use tokio_util::sync::CancellationToken;
#[cfg(feature = "tower")]
pub use tower::serve;
pub use transaction::Transaction;
pub use work::{
    Attempt, JobError, WorkOptions, WorkReport,
    worker::{FailureCause, JobContext, JobFailure, Next, StepError, StepOptions, Worker, WorkflowContext},
};

/// Parts that the engines and the relay share with this crate. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        claim_end::{ClaimEnd, Crash},
        counters::{LaggingCounter, check_counters},
        declarations::{Declarations, QueueDeclaration, Undeclared, override_warnings},
        details::{
            ACTIVITY_MINUTES, Activity, ActivityByQueue, FoundJobs, JobCount, JobDetails, JobFacts, JobList,
            JobScan, MAX_FOUND, MAX_SCANNED, Parent, Reason, engine_of, queue_reasons,
        },
        exchange::{Admission, ClaimReply, ClaimRequest, Exchange, ExchangeReply, QueuePoll, RiskyJob},
        extras::{FullJob, JobExtras, settings_from_options, settings_to_options},
        idempotency::MIN_KEY_CHECK_INTERVAL_S,
        old_snapshot::{HeldSnapshot, old_snapshot},
        owners::{Owners, Setting, SettingOwners, SettingsEdit},
        repair::StepReset,
        replay_notes::replay_warning,
        retry_warning::{MAX_CHECKED_JOBS, RetryWarning, RetryWarnings},
        rewind::{CLOCK_TOLERANCE, cut_lease, is_ahead, rewind_schedule},
        scheduler::fire_due_schedules,
        signals::numbered,
        slices::engine::{BulkAction, ItemSize, JobSlice, SliceCounts, SliceEngine},
        step_attempts::{AttemptFailure, ErrorRecord, StepHistory, redrive_note},
        steps::Timer,
        tables::{Cell, ColumnType, ObjectKind, PAGE_BYTES, PAGE_ROWS, Row, Table, Tables},
        work::{
            decline::decline,
            dispatcher::{Execution, Placement, dispatch},
            executors::{Executor, ExecutorId, ExecutorSlot, Executors},
            isolation::DispatcherGroup,
            maintenance::{MAX_PRUNED, next_pruning},
            presence::{LiveWorker, WORKER_TTL_S, is_unserved, live_workers},
            remote::{FailureObserver, Remote},
            result::{RESULT_STEP, store_result},
            workflow::{StepAttempt, StepOutcome, StepPolicy, WorkflowRun},
        },
    };

    /// Returns the engine behind a store.
    pub fn engine(store: &crate::Store) -> &dyn crate::Engine {
        &*store.0
    }

    /// Returns the queue for workers that start a process for each job, and isolate nothing (CJ-21).
    pub fn without_isolation(mut queue: crate::Queue) -> crate::Queue {
        queue.isolates = false;
        queue
    }
}
