//! The messages between Esker and a program. `docs/reference/protocol.md` has the details.
//!
//! Each message is one line: a tag and a JSON object. Values pass through as text, so that large numbers stay exact.
//! Durations are in seconds.
//!
//! The program sends [`Request`]s, and [`RunMessage`]s about its runs. Some of the latter are calls: each has a new
//! number `call`, and gets one `answer`. Esker sends [`Outgoing`] messages.

use std::num::NonZeroU16;

use esker_coord_runtime::{JobOptions, Payload};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::{
    consumer_requests::{AdvanceOffset, PauseConsumer, Seek},
    enqueue::{Batch, SingleJob},
    failures::FailedMessage,
    managing::{Find, ListJobs, QueueJobs},
    options::QueueSpec,
    schedules::{ListSchedules, NewSchedule},
    status::Waiter,
    streams::{NewEvents, Read, Subscribe},
};

/// The version of the protocol.
pub(super) const VERSION: u32 = 1;

/// A JSON value.
pub(super) type Json = Box<RawValue>;

pub(super) fn to_json(value: &impl Serialize) -> Json {
    to_raw_value(value).expect("Esker's own values are JSON")
}

/// A payload as a part of a message, or `None` if it is not JSON.
pub(super) fn json_of(payload: &Payload) -> Option<Json> {
    payload.decode().ok()
}

/// A payload as a string, or `None` if it is not UTF-8. A program can read such a message even if its parser
/// refuses the payload.
pub(super) fn text_of(payload: &Payload) -> Option<String> {
    str::from_utf8(payload.as_bytes()).ok().map(str::to_owned)
}

/// A message of the program about one of its runs.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum RunMessage {
    /// Asks for a step's saved value. If there is none, Esker sends `run`, and the program does the work.
    Step {
        call: u64,
        name: String,
        max_attempts: Option<i64>,
        backoff_base_s: Option<f64>,
        /// The step fails permanently if the process dies during it while no other job runs there.
        #[serde(default)]
        fail_on_crash: bool,
        /// The call comes from the block of a lock, and not from a branch beside it.
        #[serde(default)]
        under_lock: bool,
    },
    /// The work of a step has failed. Esker saves the error. Unless it is `permanent` or the step has no
    /// attempt left, Esker retries the step after `delay` or the back-off.
    StepFailed {
        call: u64,
        error: Json,
        delay: Option<f64>,
        #[serde(default)]
        permanent: bool,
    },
    /// The work of a step has produced this value.
    Save { call: u64, value: Json },
    /// Asks for a step's saved value without running the step.
    Saved { call: u64, name: String },
    /// Asks whether to run the new code of a patch. The answer is false for a job that passed this point before the
    /// patch existed.
    Patched { call: u64, name: String },
    /// Takes the place of `Patched` in a handler from which the patch's old code was removed.
    RetirePatch { call: u64, name: String },
    /// Waits for a time, during which the job may be suspended.
    Sleep { call: u64, name: String, seconds: f64 },
    /// Waits for the value of a `signal` request, or for the timeout.
    Wait { call: u64, name: String, seconds: f64 },
    /// Waits for the next value of a `send` request, or for the timeout.
    Receive { call: u64, name: String, seconds: f64 },
    /// Enqueues child jobs, as the step `name`.
    Spawn {
        call: u64,
        name: String,
        queue: String,
        payloads: Vec<Json>,
        #[serde(default)]
        options: Box<JobOptions>,
    },
    /// Waits until the children of a step have ended.
    Join {
        call: u64,
        name: String,
        seconds: Option<f64>,
        /// Dead children are only counted, instead of being an error.
        #[serde(default)]
        allow_dead: bool,
    },
    /// Asks for the state and result of each child of a step.
    Children { call: u64, name: String },
    /// Stores the job's progress.
    Report { call: u64, value: Json },
    /// The handler no longer waits for this call.
    Drop { call: u64 },
    /// The handler has made all calls that it can make for now. Esker holds back the next answer until this message,
    /// so that every run of the job gets its answers in the same order.
    Idle {
        /// The number of `run` and `answer` messages to which the handler has reacted.
        seen: u64,
        /// The job must not be suspended yet.
        #[serde(default)]
        awake: bool,
        /// No call will follow before the next answer.
        #[serde(default)]
        blocked: bool,
    },
    /// Says where the handler was at its timeout.
    Stuck { stack: String },
    /// Sets the run's time limit.
    Timeout { seconds: f64 },
    /// Overrides the queue's `strict_replay` for this run.
    Workflow { strict_replay: Option<bool> },
    /// The handler has got a lock, outside of steps.
    Locked { name: String },
    /// The handler has released that lock.
    Unlocked { name: String },
    /// The handler is about to acknowledge the job in its own transaction.
    AckInSql {},
    /// The handler is about to save a step in its own transaction.
    SaveInSql {},
    /// The handler polls another job for its result. Esker fails a run if all running jobs do that.
    ResultWaitBegan { queue: String, id: i64 },
    /// The handler has stopped polling that job.
    ResultWaitEnded { queue: String, id: i64 },
    /// The job is done. `result_error` says why its result cannot be sent.
    Done {
        result: Option<Json>,
        result_error: Option<String>,
    },
    /// The attempt has failed. `step` names the step that the error is about.
    Retry {
        error: String,
        delay: Option<f64>,
        step: Option<String>,
    },
    /// The job has failed permanently.
    Fail { error: String, step: Option<String> },
    /// Leaves the job to another worker, without using an attempt. From `seconds` after the job's first decline, this
    /// acts as `Retry`, or as `Fail` if `permanent` is set.
    Decline {
        error: String,
        seconds: f64,
        #[serde(default)]
        permanent: bool,
    },
    /// Gives the job back until after a delay, without using an attempt.
    Snooze { delay: f64 },
    /// Gives the job back at once, without using an attempt.
    Release {},
}

impl RunMessage {
    /// Returns `true` if this is the last message of its run.
    pub(super) fn is_end(&self) -> bool {
        matches!(
            self,
            Self::Done { .. }
                | Self::Retry { .. }
                | Self::Fail { .. }
                | Self::Decline { .. }
                | Self::Snooze { .. }
                | Self::Release {}
        )
    }
}

/// A request of the program.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Request {
    /// Stays unparsed until `Hello::parse` has checked its version.
    Hello(Json),
    Enqueue(SingleJob),
    EnqueueJobs(Batch),
    /// Like `Enqueue`, but also tells whether an earlier job has the same key, in which case no job is stored.
    EnqueueOrFind(SingleJob),
    /// Asks for the id of the job with a unique key or an idempotency key.
    Find(Find),
    /// Asks for a page of a queue's jobs in one state.
    Jobs(QueueJobs),
    /// Asks for a page and the counts of the jobs that match a filter, in all queues.
    ListJobs(ListJobs),
    Pause {
        queue: String,
    },
    Resume {
        queue: String,
    },
    /// Makes a dead job pending again.
    Redrive {
        queue: String,
        id: i64,
        #[serde(default)]
        force: bool,
    },
    /// Asks how a job has ended.
    Outcome {
        queue: String,
        id: i64,
        waiter: Option<Waiter>,
    },
    DeleteDead {
        queue: String,
        id: i64,
    },
    RedriveAll {
        queue: String,
    },
    Schedule(NewSchedule),
    /// Validates a schedule that the program then stores in its own transaction.
    PrepareSchedule(NewSchedule),
    /// Asks for a page of the run-time schedules.
    ListSchedules(ListSchedules),
    GetSchedule {
        name: String,
    },
    PauseSchedule {
        name: String,
    },
    ResumeSchedule {
        name: String,
    },
    Unschedule {
        name: String,
    },
    /// Asks for a job's state, attempts, last error and result, and optionally its progress and payload.
    Status {
        queue: String,
        id: i64,
        #[serde(default)]
        progress: bool,
        #[serde(default)]
        payload: bool,
    },
    /// Cancels a job, and by default the child jobs that it has spawned.
    Cancel {
        queue: String,
        id: i64,
        children: Option<bool>,
    },
    /// Gives a value to a job's `wait` call.
    Signal {
        queue: String,
        id: i64,
        name: String,
        value: Json,
    },
    /// Adds a value for a job's `receive` calls.
    Send {
        queue: String,
        id: i64,
        name: String,
        value: Json,
    },
    /// Deletes a queue's jobs and idempotency keys, and optionally its schedules.
    Clear {
        queue: String,
        #[serde(default)]
        schedules: bool,
    },
    Publish {
        stream: String,
        payload: Json,
        key: Option<String>,
    },
    PublishEvents(NewEvents),
    Read(Read),
    Subscribe(Subscribe),
    /// Asks the subscription with the same tag for its next events.
    More {},
    SaveOffset {
        stream: String,
        consumer: String,
        offset: i64,
    },
    NewestOffset {
        stream: String,
    },
    SavedOffset {
        stream: String,
        consumer: String,
    },
    /// Moves a consumer to an offset.
    Seek(Seek),
    PauseConsumer(PauseConsumer),
    /// Moves a consumer back to the start of its stream.
    Rewind {
        stream: String,
        consumer: String,
    },
    /// Moves a consumer past the event at `offset`, if that is its next event.
    Skip {
        stream: String,
        consumer: String,
        offset: i64,
    },
    /// Deletes the events up to `offset`.
    Trim {
        stream: String,
        offset: i64,
    },
    /// Deletes the events that all consumers have handled.
    TrimConsumed {
        stream: String,
    },
    DeleteConsumer {
        stream: String,
        consumer: String,
    },
    DeleteStream {
        stream: String,
    },
    Notify {
        channel: String,
    },
    Listen {
        channel: String,
    },
    /// Holds a lock until `Close`. Esker renews it meanwhile, each time for `ttl`. `seconds` limits the wait for it.
    Lock {
        name: String,
        ttl: f64,
        seconds: Option<f64>,
    },
    /// Ends the open request with the same tag.
    Close {},
    /// Asks whether the answers to lines with the tag `d` are direct.
    Direct {},
    /// Moves a consumer to a new offset, and fails unless it is at the given old one.
    AdvanceOffset(AdvanceOffset),
    /// Asks Esker to replace this process once its runs have ended.
    Retire {},
    /// Removes the app's stored settings and schedules that `queues` lacks.
    RemoveUndeclared {
        app: Option<String>,
        queues: Vec<QueueSpec>,
    },
    /// For tests: runs jobs and batches until none is ready. `failures` asks for reports of failures.
    RunReady {
        #[serde(default)]
        failures: bool,
        app: Option<String>,
        queues: Vec<QueueSpec>,
    },
    /// For tests: moves the manual clock forward.
    Advance {
        seconds: f64,
    },
}

/// The first request of a worker's process.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Hello {
    #[serde(rename = "version")]
    _version: u32,
    /// The number in the request's tag.
    #[serde(skip)]
    pub(super) tag: u64,
    /// The name under which the app's settings and schedules are recorded.
    pub(super) app: Option<String>,
    /// The number of non-blocking jobs that the process runs at once.
    pub(super) capacity: u16,
    /// The same for the jobs of *threaded* queues, each of which takes a thread.
    pub(super) threads: Option<NonZeroU16>,
    /// Whether the process takes reports of failures.
    #[serde(default)]
    pub(super) failures: bool,
    pub(super) queues: Vec<QueueSpec>,
}

impl Hello {
    /// Reads the version first, because the other fields may differ between versions.
    pub(super) fn parse(tag: u64, body: &RawValue) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }

        let malformed = |error| format!("its `hello` is malformed: {error}");
        let Versioned { version } = serde_json::from_str(body.get()).map_err(malformed)?;
        if version != VERSION {
            return Err(format!(
                "it speaks version {version} of the protocol, and this Esker speaks version {VERSION}"
            ));
        }

        let hello: Self = serde_json::from_str(body.get()).map_err(malformed)?;
        if hello.queues.is_empty() || hello.capacity == 0 {
            return Err("its `hello` has no queues, or no capacity".to_owned());
        }
        Ok(Self { tag, ..hello })
    }
}

/// One attempt of a step.
#[derive(Serialize)]
pub(super) struct AttemptFields<'a> {
    pub(super) attempt: i64,
    pub(super) max_attempts: i64,
    /// The name under which the step's value is saved.
    pub(super) name: &'a str,
}

/// A job's tenant and keys. Those that it lacks are left out.
#[derive(Default, Serialize)]
pub(super) struct Keys<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tenant: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) serial_key: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) unique_key: Option<T>,
}

/// The reason for which Esker cancels a run.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CancelReason {
    /// The job is suspended, and will run again later.
    Sleep,
    Timeout,
    /// Any other reason, such as a cancelled job or a lost claim.
    Ended,
}

/// A message to the program.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outgoing<'a> {
    /// Begins a run.
    Job {
        id: i64,
        queue: &'a str,
        /// Identifies the claim. The program needs it to finish the job in an SQL transaction of its own.
        token: String,
        attempt: i64,
        max_attempts: i64,
        created_at: i64,
        /// The time at which the job's schedule was due, if a schedule has enqueued it.
        boundary: Option<i64>,
        trace_context: Option<String>,
        #[serde(flatten)]
        keys: Keys<&'a str>,
        payload: Json,
    },
    /// Tells the program to do the work of a step.
    Run {
        call: u64,
        #[serde(flatten)]
        attempt: AttemptFields<'a>,
    },
    /// The answer to a call.
    Answer {
        call: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        value: Option<Json>,
    },
    /// The answer for a step that has failed its last attempt, or for a join with dead children.
    #[serde(rename = "answer")]
    StepError { call: u64, error: Json },
    /// Reports a failure to the app's log and error hooks.
    Failed(&'a FailedMessage),
    /// Tells the program to end a run.
    Cancel { reason: CancelReason },
    /// The worker is stopping. Running handlers have a grace period in which to finish.
    Stopping {},
    /// A reply to a request that has succeeded.
    Ok { value: Json },
    /// A reply to a request that has failed.
    Error { text: String },
}
