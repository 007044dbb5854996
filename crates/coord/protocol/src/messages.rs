//! The messages of the protocol. Values pass through as text, so that large numbers stay exact.

use std::num::NonZeroU16;

use esker_coord_api::Payload;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::{
    consumers::{AdvanceOffset, Seek},
    enqueue::{Batch, SingleJob},
    failures::FailedMessage,
    managing::{Find, Listing, NewSchedule},
    options::{JobOptions, QueueSpec},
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
    Step {
        call: u64,
        name: String,
        max_attempts: Option<i64>,
        backoff_base_s: Option<f64>,
        #[serde(default)]
        fail_on_crash: bool,
    },
    StepFailed {
        call: u64,
        error: Json,
        delay: Option<f64>,
        #[serde(default)]
        permanent: bool,
    },
    Save {
        call: u64,
        value: Json,
    },
    Abandon {
        call: u64,
    },
    Saved {
        call: u64,
        name: String,
    },
    Patched {
        call: u64,
        name: String,
    },
    RetirePatch {
        call: u64,
        name: String,
    },
    Sleep {
        call: u64,
        name: String,
        seconds: f64,
    },
    Wait {
        call: u64,
        name: String,
        seconds: f64,
    },
    Receive {
        call: u64,
        name: String,
        seconds: f64,
    },
    Spawn {
        call: u64,
        name: String,
        queue: String,
        payloads: Vec<Json>,
        #[serde(default)]
        options: Box<JobOptions>,
    },
    Join {
        call: u64,
        name: String,
        seconds: Option<f64>,
    },
    Children {
        call: u64,
        name: String,
    },
    Report {
        call: u64,
        value: Json,
    },
    Drop {
        call: u64,
    },
    Idle {
        seen: u64,
        #[serde(default)]
        awake: bool,
        #[serde(default)]
        blocked: bool,
    },
    Stuck {
        stack: String,
    },
    Timeout {
        seconds: f64,
    },
    Workflow {
        #[serde(default)]
        strict_replay: bool,
    },
    AckInSql {},
    SaveInSql {},
    ResultWaitBegan {
        queue: String,
        id: i64,
    },
    ResultWaitEnded {
        queue: String,
        id: i64,
    },
    Done {
        result: Option<Json>,
        result_error: Option<String>,
    },
    Retry {
        error: String,
        delay: Option<f64>,
        step: Option<String>,
    },
    Fail {
        error: String,
        step: Option<String>,
    },
    Decline {
        error: String,
        seconds: f64,
        #[serde(default)]
        permanent: bool,
    },
    Snooze {
        delay: f64,
    },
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
    Hello(Json),
    Enqueue(SingleJob),
    EnqueueJobs(Batch),
    EnqueueOrFind(SingleJob),
    Find(Find),
    Jobs(Listing),
    Pause {
        queue: String,
    },
    Resume {
        queue: String,
    },
    Redrive {
        queue: String,
        id: i64,
    },
    RedriveAll {
        queue: String,
    },
    Schedule(NewSchedule),
    Unschedule {
        name: String,
    },
    Status {
        queue: String,
        id: i64,
        /// The answer has the progress only on request, because version 0.1.1 of the Python package rejects new fields.
        #[serde(default)]
        progress: bool,
        #[serde(default)]
        payload: bool,
    },
    Cancel {
        queue: String,
        id: i64,
        #[serde(default)]
        children: bool,
    },
    Signal {
        queue: String,
        id: i64,
        name: String,
        value: Json,
    },
    Send {
        queue: String,
        id: i64,
        name: String,
        value: Json,
    },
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
    Seek(Seek),
    Rewind {
        stream: String,
        consumer: String,
    },
    Skip {
        stream: String,
        consumer: String,
        offset: i64,
    },
    Trim {
        stream: String,
        offset: i64,
    },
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
    Lock {
        name: String,
        ttl: f64,
        seconds: Option<f64>,
    },
    Close {},
    AdvanceOffset(AdvanceOffset),
    Retire {},
    RemoveUndeclared {
        app: Option<String>,
        queues: Vec<QueueSpec>,
    },
    RunReady {
        #[serde(default)]
        failures: bool,
        app: Option<String>,
        queues: Vec<QueueSpec>,
    },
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
    /// The number of the request.
    #[serde(skip)]
    pub(super) tag: u64,
    /// The name under which the app's settings and schedules are recorded.
    pub(super) app: Option<String>,
    /// The number of non-blocking jobs that the process runs at once.
    pub(super) capacity: u16,
    /// The number of jobs of threaded queues that the process runs at once.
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

/// One attempt of a workflow's step.
#[derive(Serialize)]
pub(super) struct AttemptFields<'a> {
    pub(super) attempt: i64,
    pub(super) max_attempts: i64,
    /// The name under which the step's value is saved.
    pub(super) name: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CancelReason {
    Sleep,
    Timeout,
    Ended,
}

/// A message to the program.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outgoing<'a> {
    Job {
        id: i64,
        queue: &'a str,
        token: String,
        attempt: i64,
        max_attempts: i64,
        created_at: i64,
        boundary: Option<i64>,
        trace_context: Option<&'a str>,
        payload: Json,
    },
    Run {
        call: u64,
        #[serde(flatten)]
        attempt: Option<AttemptFields<'a>>,
    },
    Answer {
        call: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        value: Option<Json>,
    },
    #[serde(rename = "answer")]
    StepError {
        call: u64,
        error: Json,
    },
    Failed(&'a FailedMessage),
    Cancel {
        reason: CancelReason,
    },
    Stopping {},
    Ok {
        value: Json,
    },
    Error {
        text: String,
    },
}
