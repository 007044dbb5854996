//! Converts between jobs and SQL: reads a `Job` from a row, and builds the parameters of enqueues and of statements
//! about a *claim*, which is a worker's temporary hold on a job. The claim's *token* is a number that tells it from the
//! job's other claims.
//!
//! A *dead* job has failed permanently, and is in a table of its own. All other jobs are *live*. In SQL text, the
//! database handle replaces `{schema}` by the name of the store's schema. `escape` encodes NUL characters, which
//! PostgreSQL does not accept in text, and `unescape` restores them.
//!
//! A job can have three kinds of keys. A *unique key* or an *idempotency key* keeps a duplicate of the job from being
//! enqueued. Jobs with the same *serial key* run in order.

use esker_coord_api::{
    CheckedJob, Claim, Job, JobState, LocalName, Name, Payload, QueueOptions, Repeat, Start,
};
use esker_db_postgres::{Database, Error, Parameter};
use tokio_postgres::{
    Row,
    types::{FromSql, Type},
};

use crate::{
    record::Columns,
    text::{escape, unescape},
};

/// The columns that [`read`] needs, of a live job `j`. The `NULL` stands in for `died_at`.
macro_rules! live_columns {
    () => {
        "j.id, {schema}.state_of(j), j.payload, j.priority, j.run_at, j.attempts, \
         j.max_attempts, j.visibility_timeout_s, j.backoff_base_s, j.dead_letter_retention_s, j.worker, j.claimed_at, \
         {schema}.deadline(j), j.created_at, j.expires_at, j.boundary, j.last_error, NULL::bigint, j.trace_context, \
         j.tenant, j.serial_key, coalesce(j.unique_key, j.former_key)"
    };
}

/// The columns that [`read`] needs, of a dead job `d`. The `NULL`s stand in for the claim and the trace context.
macro_rules! dead_columns {
    () => {
        "d.id, 'dead', d.payload, d.priority, d.run_at, d.attempts, d.max_attempts, d.visibility_timeout_s, \
         d.backoff_base_s, d.dead_letter_retention_s, NULL::text, NULL::bigint, NULL::bigint, d.created_at, \
         d.expires_at, d.boundary, d.last_error, d.died_at, NULL::text, {schema}.tenant(d.options), d.serial_key, d.unique_key"
    };
}

/// The columns that [`read`] needs, of a done job `d`. It reads as dead, because `JobState` has no variant for it.
macro_rules! done_columns {
    () => {
        "d.id, 'dead', d.payload, d.priority, d.run_at, d.attempts, d.max_attempts, d.visibility_timeout_s, d.backoff_base_s, \
         NULL::bigint, NULL::text, NULL::bigint, NULL::bigint, d.created_at, NULL::bigint, NULL::bigint, d.last_error, NULL::bigint, \
         NULL::text, {schema}.tenant(d.options), d.serial_key, d.unique_key"
    };
}

/// A call of the named SQL function, which stores jobs. Its arguments are those of `NewJobs::parameters`.
macro_rules! enqueue {
    ($function:literal) => {
        concat!(
            "{schema}.",
            $function,
            "($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)"
        )
    };
}

pub(crate) use dead_columns;
pub(crate) use done_columns;
pub(crate) use live_columns;

/// Converts the `state` column to the public state. SQL has finer states, which `schema/tables.sql` explains. For
/// example, a `waiting` job is pending behind other jobs with its serial key.
pub(crate) fn state(name: &str) -> JobState {
    match name {
        "pending" | "waiting" | "tenant_waiting" => JobState::Pending,
        "dead" => JobState::Dead,
        // "processing", "final_attempt" or "expired_claim".
        _ => JobState::Processing,
    }
}

/// Reads a job from a row that has `live_columns!` or `dead_columns!`, starting at the column index `from`.
pub(crate) fn read(row: &impl Columns, from: usize, queue: &Name) -> Job {
    let text = |column| row.get::<Option<String>>(from + column).map(unescape);

    Job {
        id: row.get(from),
        queue: queue.clone(),
        state: state(row.get(from + 1)),
        payload: Payload::from(row.get::<Vec<u8>>(from + 2)),
        priority: row.get(from + 3),
        run_at: row.get(from + 4),
        attempts: row.get(from + 5),
        options: QueueOptions {
            max_attempts: row.get(from + 6),
            visibility_timeout_s: row.get(from + 7),
            backoff_base_s: row.get(from + 8),
            dead_letter_retention_s: row.get(from + 9),
        },
        worker: text(10).map(LocalName::trusted),
        claimed_at: row.get(from + 11),
        claim_expires_at: row.get(from + 12),
        created_at: row.get(from + 13),
        expires_at: row.get(from + 14),
        boundary: row.get(from + 15),
        last_error: text(16),
        died_at: row.get(from + 17),
        trace_context: row.get(from + 18),
        tenant: row.get(from + 19),
        serial_key: row.get(from + 20),
        unique_key: row.get(from + 21),
    }
}

/// Selects the ids that an enqueue returns, and then a flag for each that says whether it is a *repeat*: the id of an
/// existing job with the same unique or idempotency key (CJ-40). The flags are null if there is no repeat.
///
/// The enqueue leaves the flags in a setting of the transaction, where `noted_repeats` reads them. `OFFSET 0` keeps
/// PostgreSQL from flattening the subquery, so that the enqueue runs first.
macro_rules! with_repeats {
    ($($ids:expr),+) => {
        concat!("SELECT ids, {schema}.noted_repeats() FROM (SELECT ", $($ids,)+ " AS ids OFFSET 0) enqueued")
    };
}

/// The parameters of an enqueue: each column of the jobs as an array.
#[derive(Default)]
pub(crate) struct NewJobs<'a> {
    /// The time of the enqueue. `None` lets the statement read the database's clock.
    now: Option<i64>,
    /// The distinct queues of the batch.
    names: Vec<&'a str>,
    /// The position of each job's queue in `names`, counted from 1.
    queues: Vec<i32>,
    /// The seconds after which each job may start. A job has at most one of this and `run_ats`, an absolute time.
    delays: Vec<Option<i64>>,
    run_ats: Vec<Option<i64>>,
    priorities: Vec<Option<i64>>,
    /// The seconds after which each job expires.
    expiries: Vec<Option<i64>>,
    /// This column and the next three are the four fields of each job's `QueueOptions`.
    attempts: Vec<Option<i64>>,
    visibilities: Vec<Option<i64>>,
    backoffs: Vec<Option<i64>>,
    retentions: Vec<Option<i64>>,
    /// For a job of a schedule, the due time for which it was enqueued.
    boundaries: Vec<Option<i64>>,
    payloads: Vec<&'a [u8]>,
    /// This column and the following ones are `None` while no job has a value.
    unique_keys: Option<Vec<Option<&'a str>>>,
    /// What the enqueue of each job does if its unique key is taken (`on_repeat`).
    repeats: Option<Vec<Option<&'a str>>>,
    serial_keys: Option<Vec<Option<&'a str>>>,
    serial_limits: Option<Vec<Option<i64>>>,
    trace_contexts: Option<Vec<Option<&'a str>>>,
    /// Each job's further options (`extras`) as JSON, such as its tenant and its idempotency key.
    options: Option<Vec<Option<String>>>,
}

impl<'a> NewJobs<'a> {
    /// Stores the jobs. It waits if an open transaction holds one of their keys.
    pub(crate) const SQL: &'static str = with_repeats!(enqueue!("enqueue_once"));

    /// As [`SQL`](Self::SQL), but without a wait: the ids are null if another transaction has locked one of the unique
    /// keys. `$14` is `unique_keys`, and `try_keys` tries to lock them. This statement is for jobs without idempotency
    /// keys.
    pub(crate) const UNLESS_HELD: &'static str = with_repeats!(
        "CASE WHEN $14::text[] IS NULL OR {schema}.try_keys($2, $3, $14) THEN ",
        enqueue!("enqueue"),
        " END"
    );

    /// As [`UNLESS_HELD`](Self::UNLESS_HELD), for jobs of which some have idempotency keys.
    pub(crate) const ONCE_UNLESS_HELD: &'static str = with_repeats!(enqueue!("try_enqueue_once"));

    /// Starts an empty batch. `now` is the time of a test's clock, or of an earlier statement.
    pub(crate) fn new(now: Option<i64>) -> Self {
        Self {
            now,
            ..Self::default()
        }
    }

    /// Adds a job to the batch.
    pub(crate) fn push(&mut self, queue: &'a Name, job: &'a CheckedJob) {
        let name = queue.as_str();
        let index = self
            .names
            .iter()
            .position(|known| *known == name)
            .unwrap_or_else(|| {
                self.names.push(name);
                self.names.len() - 1
            });

        let before = self.queues.len();
        let given = job.given_numbers(queue);
        let unique = job.keys.unique();
        let serial = job.keys.serial();
        add_optional(&mut self.unique_keys, before, unique.map(|(key, _)| key));
        add_optional(&mut self.repeats, before, given.on_repeat.map(Repeat::as_str));
        add_optional(&mut self.serial_keys, before, serial.map(|(key, _)| key));
        add_optional(&mut self.serial_limits, before, given.serial_limit);
        add_optional(&mut self.trace_contexts, before, job.trace_context.as_deref());
        add_optional(&mut self.options, before, job.given_extras(queue));

        self.queues
            .push(i32::try_from(index + 1).expect("a batch is bounded"));
        let (delay, run_at) = match job.start {
            Start::Now => (None, None),
            Start::After(delay) => (Some(delay), None),
            Start::At(time) => (None, Some(time)),
        };
        self.delays.push(delay);
        self.run_ats.push(run_at);
        self.priorities.push(given.priority);
        self.expiries.push(job.expires_after);
        self.attempts.push(given.max_attempts);
        self.visibilities.push(given.visibility_timeout_s);
        self.backoffs.push(given.backoff_base_s);
        self.retentions.push(job.options.dead_letter_retention_s);
        self.boundaries.push(job.boundary);
        self.payloads.push(job.payload.as_bytes());
    }

    /// Returns the parameters `$1` to `$19` of the three statements.
    pub(crate) fn parameters(&self) -> [Parameter<'_>; 19] {
        [
            (&self.now, Type::INT8),
            (&self.names, Type::TEXT_ARRAY),
            (&self.queues, Type::INT4_ARRAY),
            (&self.delays, Type::INT8_ARRAY),
            (&self.run_ats, Type::INT8_ARRAY),
            (&self.priorities, Type::INT8_ARRAY),
            (&self.expiries, Type::INT8_ARRAY),
            (&self.attempts, Type::INT8_ARRAY),
            (&self.visibilities, Type::INT8_ARRAY),
            (&self.backoffs, Type::INT8_ARRAY),
            (&self.retentions, Type::INT8_ARRAY),
            (&self.boundaries, Type::INT8_ARRAY),
            (&self.payloads, Type::BYTEA_ARRAY),
            (&self.unique_keys, Type::TEXT_ARRAY),
            (&self.repeats, Type::TEXT_ARRAY),
            (&self.serial_keys, Type::TEXT_ARRAY),
            (&self.serial_limits, Type::INT8_ARRAY),
            (&self.trace_contexts, Type::TEXT_ARRAY),
            (&self.options, Type::TEXT_ARRAY),
        ]
    }
}

/// Adds a value of the next job, which follows `before` jobs. The column stays `None` until a job has a value.
fn add_optional<T: Clone>(column: &mut Option<Vec<Option<T>>>, before: usize, value: Option<T>) {
    if column.is_some() || value.is_some() {
        column.get_or_insert_with(|| vec![None; before]).push(value);
    }
}

/// Runs a statement about a claim. Its parameters are the time, the queue, the job, the token and the worker,
/// and then `more`.
pub(crate) async fn with_claim(
    database: &Database,
    template: &str,
    queue: &Name,
    claim: &Claim,
    more: &[Parameter<'_>],
) -> Result<Vec<Row>, Error> {
    let first = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&claim.id as _, Type::INT8),
        (&claim.token as _, Type::INT8),
        (&escape(claim.worker.as_str()) as _, Type::TEXT),
    ];
    database.write(template, &[&first, more].concat()).await
}

/// The first column of a result's first row. Fails with `Error::Lost` if there is no row.
pub(crate) fn one<'r, T: FromSql<'r>>(rows: &'r [Row]) -> Result<T, Error> {
    let row = rows.first().ok_or(Error::Lost)?;
    Ok(row.try_get(0)?)
}
