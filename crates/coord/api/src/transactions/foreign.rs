//! Transactions that an application has opened with its own driver (CJ-01).
//!
//! An *adapter* wraps one driver, such as sqlx, as a [`ForeignTransaction`], through which the engine runs its statements.
//!
//! All parameters and results are text, so that an adapter needs only a few lines. Jobs and events are passed as JSON,
//! with hex-encoded payloads. This module has the JSON forms that engines pass to their statements (`JobToStore`,
//! `EventToStore`, `ClaimToEnd`) and read back (`StoredJob`, `StoredEvent`, `StoredOffset`).

use std::{borrow::Cow, error};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    BoxFuture, CheckedJob, Claim, Error, Job, JobState, LocalName, Name, NewEvent, Outcome, Payload,
    QueueOptions, Result, SavedOffset, StreamEvent, queues::job_options::JobOptions,
};

/// A transaction that an application has opened with its own driver.
///
/// The adapters for sqlx, diesel, diesel-async, sea-orm and tokio-postgres implement it. An application does not use it
/// directly, but passes its transaction to the adapter's method `join`.
pub trait ForeignTransaction: Send {
    /// The kind of database: `sqlite` or `postgres`.
    fn database(&self) -> &'static str;

    /// Runs a statement and returns the text in the first column of its first row, or `None` if there is no row or the value
    /// is null. All parameters are text or null.
    ///
    /// Parameters are numbered: `?1` on SQLite, `$1` on Postgres.
    fn run<'a>(
        &'a mut self,
        sql: &'a str,
        parameters: &'a [Option<&'a str>],
    ) -> BoxFuture<'a, Result<Option<String>, ForeignError>>;
}

/// An error from the application's driver.
#[derive(Debug)]
pub struct ForeignError {
    /// The driver's error.
    pub source: Box<dyn error::Error + Send + Sync>,
    /// The Postgres SQLSTATE or the SQLite result code, if the driver provides it.
    pub code: Option<String>,
}

impl From<ForeignError> for Error {
    fn from(ForeignError { source, code }: ForeignError) -> Self {
        match code.as_deref() {
            // PostgreSQL's `deadlock_detected` and `serialization_failure`, and SQLite's `SQLITE_BUSY_SNAPSHOT`.
            Some("40P01" | "40001" | "517") => Self::Conflict(source),
            _ => Self::database(source, Outcome::Aborted),
        }
    }
}

/// A new job in JSON.
#[derive(Serialize)]
struct JobToStore {
    /// In hexadecimal.
    payload: String,
    #[serde(flatten)]
    named: JobOptions,
    /// The text of the column `options`.
    options: Option<String>,
}

/// New jobs as a JSON array. Its objects have the names of the arguments in SQL (CJ-04).
pub fn jobs_to_json(queue: &Name, jobs: &[CheckedJob]) -> String {
    let job = |job: &CheckedJob| JobToStore {
        payload: const_hex::encode(job.payload.as_bytes()),
        named: job.given(queue),
        options: job.given_extras(queue),
    };
    json(&jobs.iter().map(job).collect::<Vec<_>>())
}

/// A new stream event in JSON. Both fields are hex-encoded.
#[derive(Serialize)]
struct EventToStore {
    key: Option<String>,
    payload: String,
}

/// New events as a JSON array, with hex-encoded keys and payloads. `escape` encodes a key as the database stores it.
pub fn events_to_json(events: &[NewEvent], escape: impl Fn(&str) -> Cow<'_, str>) -> String {
    let event = |event: &NewEvent| EventToStore {
        key: event.key().map(|key| const_hex::encode(escape(key).as_bytes())),
        payload: const_hex::encode(event.payload().as_bytes()),
    };
    json(&events.iter().map(event).collect::<Vec<_>>())
}

/// A claim to acknowledge, in JSON.
#[derive(Serialize)]
struct ClaimToEnd {
    id: i64,
    token: i64,
    worker: String,
}

/// Claims as a JSON array, with hex-encoded worker names. `escape` encodes a name as the database stores it.
pub fn claims_to_json(claims: &[Claim], escape: impl Fn(&str) -> Cow<'_, str>) -> String {
    let claim = |claim: &Claim| ClaimToEnd {
        id: claim.id,
        token: claim.token,
        worker: const_hex::encode(escape(claim.worker.as_str()).as_bytes()),
    };
    json(&claims.iter().map(claim).collect::<Vec<_>>())
}

fn json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("numbers and text can be encoded")
}

/// Decodes the JSON that a statement has returned. A missing result is an error.
pub fn from_json<T: DeserializeOwned>(answer: Option<String>) -> Result<T> {
    let malformed = |error: Box<dyn error::Error + Send + Sync>| Error::database(error, Outcome::Aborted);
    let text = answer.ok_or_else(|| malformed("the database returned no result".into()))?;
    serde_json::from_str(&text).map_err(|error| malformed(error.into()))
}

/// A stored job in JSON. A field that the job's table lacks gets its default.
#[derive(Default, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of `Job`")]
#[serde(default)]
pub struct StoredJob {
    pub id: i64,
    pub state: String,
    pub payload: String,
    pub priority: i64,
    pub run_at: i64,
    pub attempts: i64,
    pub max_attempts: i64,
    pub visibility_timeout_s: i64,
    pub backoff_base_s: i64,
    pub dead_letter_retention_s: Option<i64>,
    pub worker: Option<String>,
    pub claimed_at: Option<i64>,
    pub claim_expires_at: Option<i64>,
    pub created_at: i64,
    pub expires_at: Option<i64>,
    pub boundary: Option<i64>,
    pub last_error: Option<String>,
    pub died_at: Option<i64>,
    pub trace_context: Option<String>,
    pub tenant: Option<String>,
    pub serial_key: Option<String>,
    pub unique_key: Option<String>,
}

impl StoredJob {
    /// Converts it to a job of this queue. `state` parses the database's name of a state.
    pub fn into_job(self, queue: &Name, state: impl FnOnce(&str) -> JobState) -> Result<Job> {
        Ok(Job {
            id: self.id,
            queue: queue.clone(),
            state: state(&self.state),
            payload: payload(&self.payload)?,
            priority: self.priority,
            run_at: self.run_at,
            attempts: self.attempts,
            options: QueueOptions {
                visibility_timeout_s: self.visibility_timeout_s,
                max_attempts: self.max_attempts,
                backoff_base_s: self.backoff_base_s,
                dead_letter_retention_s: self.dead_letter_retention_s,
            },
            worker: self.worker.map(LocalName::trusted),
            claimed_at: self.claimed_at,
            claim_expires_at: self.claim_expires_at,
            created_at: self.created_at,
            expires_at: self.expires_at,
            boundary: self.boundary,
            last_error: self.last_error,
            died_at: self.died_at,
            trace_context: self.trace_context,
            tenant: self.tenant,
            serial_key: self.serial_key,
            unique_key: self.unique_key,
        })
    }
}

/// A stored event in JSON.
#[derive(Deserialize)]
#[expect(missing_docs, reason = "the fields are those of `StreamEvent`")]
pub struct StoredEvent {
    pub offset: i64,
    pub created_at: i64,
    pub key: Option<String>,
    pub payload: String,
}

impl StoredEvent {
    /// Converts it to an event of this stream.
    pub fn into_event(self, stream: &Name) -> Result<StreamEvent> {
        Ok(StreamEvent {
            offset: self.offset,
            stream: stream.clone(),
            key: self.key,
            payload: payload(&self.payload)?,
            created_at: self.created_at,
        })
    }
}

/// Decodes a hex-encoded payload.
fn payload(digits: &str) -> Result<Payload> {
    bytes(digits).map(Payload::new)
}

/// Decodes text in hexadecimal digits.
pub fn text_from_hex(digits: &str) -> Result<String> {
    String::from_utf8(bytes(digits)?).map_err(|error| Error::database(error, Outcome::Aborted))
}

fn bytes(digits: &str) -> Result<Vec<u8>> {
    const_hex::decode(digits).map_err(|error| Error::database(error.to_string(), Outcome::Aborted))
}

/// The JSON result of saving a consumer's position in a stream. `newest` is the offset of the stream's newest event,
/// and `saved` is the consumer's offset after the statement, if it has one.
#[derive(Deserialize)]
#[expect(missing_docs, reason = "the type's documentation names them")]
pub struct StoredOffset {
    pub newest: i64,
    pub saved: Option<i64>,
}

impl StoredOffset {
    /// Interprets this as the result of saving `offset`, which is refused if it is beyond the newest event.
    pub fn answer(self, offset: i64) -> SavedOffset {
        if offset > self.newest {
            SavedOffset::BeyondNewest(self.newest)
        } else {
            SavedOffset::Now(self.saved.unwrap_or(0))
        }
    }
}
