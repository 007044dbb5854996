//! Internal to Esker. Applications use `esker-coord`.
//!
//! The coordination contract: its values and errors, the decisions that all engines share, and the [`Engine`] that stores them.
//! The crate has no database driver (CX-01) and no runtime. The handles and the workers are in `esker-coord-runtime`.
//!
//! Each subject of the contract has a folder, and the runtime and the engines use the same names. Ids such as `CX-01` refer to the
//! rules in `docs/contracts/coordination.md`.
//!
//! An *engine* implements the store on one kind of database. Times and durations of type `i64` are in seconds, and times count
//! from the Unix epoch. A job is *live* while it is scheduled, ready or running, and *pending* while it is live and unclaimed. An
//! *acknowledgement* marks a claimed job as done, and a *redrive* makes a dead job pending again. [`Step`] explains workflows.

mod admin;
mod budget;
mod engine;
mod error;
mod json;
mod locks;
mod name;
mod payload;
mod queues;
mod schedules;
mod streams;
mod transactions;
mod wakes;
mod worker;
mod workflows;

pub use admin::{
    activity::{ACTIVITY_MINUTES, Activity, ActivityByQueue},
    counters::LaggingCounter,
    details::{JobDetails, JobFacts, Parent},
    engine::{AdminEngine, JobCounting},
    inspect::{
        BlockedKeys, ConsumerInspection, Inspection, LockInspection, QueueInspection, ScheduleInspection,
        StreamInspection,
    },
    job_lists::{FoundJobs, JobCount, JobList, JobScan, MAX_FOUND, MAX_SCANNED},
    old_snapshot::HeldSnapshot,
    rewind::{CLOCK_TOLERANCE, cut_lease, is_ahead, rewind_schedule},
    slices::{BulkAction, ItemSize, JobSlice, SliceCounts, SliceEngine},
    tables::{Cell, ColumnType, ObjectKind, PAGE_BYTES, PAGE_ROWS, Row, Table, Tables},
    wait_reasons::Reason,
};
pub use budget::Budget;
pub use engine::{Engine, NextTime};
pub use error::{Error, Result, with_sources};
pub use esker_db_api::{
    BoxFuture, Channel, Clock, Closed, Outcome, RECONNECTED, Wake, WakeHub, WakeReceiver, sleep,
};
pub use json::to_exact_json;
pub use locks::engine::{
    LockAttempt, LockEngine, LockReply, LockRequest, MAX_PRUNED_WAITERS, MAX_WAITERS_AHEAD, WAITER_TTL_S,
    lock_channel,
};
pub use name::{LocalName, Name, OUTBOX_PREFIX};
pub use payload::Payload;
#[cfg(feature = "opentelemetry")]
pub use queues::telemetry;
pub use queues::{
    absence::{AbsenceReason, REMEMBERED_IDS},
    backoff::backoff,
    checked_job::{CheckedJob, JobExtras},
    claim_end::{ClaimEnd, Crash},
    declared::ExplicitOptions,
    engine::QueueEngine,
    exchange::{ClaimReply, ClaimRequest, Exchange, ExchangeReply},
    gate::{Gate, MAX_TURNS_PER_CLAIM},
    idempotency::MIN_KEY_CHECK_INTERVAL_S,
    isolation::{Admission, RiskyJob, is_spared},
    job::{
        Claim, Claimed, DeathCheck, Job, JobState, MAX_EXPIRED_PER_CLAIM, claim_sort_key, death_reason,
        is_claim_expired, is_claimable, is_suspect, last_attempt_error,
    },
    job_keys::{JobKeys, Repeat},
    job_options::JobOptions,
    journal::{ChangedTo, JobChange},
    keyed::{Enqueued, KeyKind},
    last_error,
    listing::{DeadPage, JobPage, Phase},
    new_job::{NewJob, Start},
    options::{QueueOptions, ceil_seconds, clamp_limit, positive, renewable},
    owners::{Owners, Setting, SettingOwners, SettingsEdit, UNNAMED, add_owner},
    poll::{MAX_UNUSED_PLACES, QueuePoll},
    query::{JobCounts, JobListing, JobQuery, JobTable, ListedJob},
    settings::{Controls, QueueSettings, Rate, SettingsChange},
    settings_column::{settings_from_options, settings_to_options},
};
pub use schedules::{
    engine::{Firing, ScheduleEngine},
    query::{ScheduleQuery, StoredSchedule},
    schedule::{CheckedSchedule, MAX_FIRED, ScheduleOptions},
    spec::{CatchUp, MAX_REPLAYED, Spec},
};
pub use streams::{
    engine::{
        ConsumerChange, ConsumerDeletion, FIRST_CONSUMER_VERSION, SavedOffset, StoredConsumer, StoredFailure,
        StreamEngine,
    },
    event::{NewEvent, ReadFrom, StreamEvent, events_to_read},
    offset_advance::OffsetAdvance,
    status::{ConsumerFailure, ConsumerQuery, ConsumerStatus, MAX_LISTED_CONSUMERS},
};
pub use transactions::{
    effects::Effects,
    engine::{EngineEffects, EngineTransaction, TransactionEngine},
    foreign::{self, ForeignError, ForeignTransaction},
    transaction::Transaction,
};
pub use wakes::{channels, engine::WakeEngine};
pub use worker::{
    declined_job::{
        DECLINED_PREFIX, DeclinedJob, MAX_DECLINE_DELAY_S, MAX_DECLINED, WorkerWait, first_line, parse_end,
        refusal_text,
    },
    engine::{DEFAULT_KEEP_DONE_S, MAX_PRUNED, WORKER_TTL_S, WorkerEngine, next_pruning},
};
pub use workflows::{
    engine::WorkflowEngine,
    replay_notes::{
        CHANGE_NOTE, COMPENSATION_NOTE, LOCKS_EXEMPTION_NOTE, RESULT_STEP, decode_patch, missing_patch_note,
        patch_note, replay_warning,
    },
    step_attempts::{
        AttemptNote, ErrorRecord, FailedAttempt, MAX_NAME_BYTES, attempt_name, backoff_name, redrive_note,
    },
    step_call::{StepAction, StepCall, StepReply},
    step_history::{AttemptFailure, StepHistory},
    step_reset::StepReset,
    steps::{Child, Joined, MAX_STEP_BYTES, Step, Timer, encode, numbered, numbered_name, timeout_of},
};
