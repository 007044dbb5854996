//! The statements that store jobs, and their parameters.

use esker_coord_api::{CheckedJob, Name, Repeat, Start};
use esker_db_postgres::Parameter;
use tokio_postgres::types::Type;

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

/// Selects the ids that an enqueue returns, and then a flag for each that says whether it is a repeat: the id of an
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
    queue_names: Vec<&'a str>,
    /// The position of each job's queue in `queue_names`, counted from 1.
    queue_numbers: Vec<i32>,
    /// The seconds after which each job may start. A job has at most one of this and `run_ats`, an absolute time.
    delays: Vec<Option<i64>>,
    run_ats: Vec<Option<i64>>,
    priorities: Vec<Option<i64>>,
    /// The seconds after which each job expires.
    expiries: Vec<Option<i64>>,
    max_attempts: Vec<Option<i64>>,
    visibility_timeouts: Vec<Option<i64>>,
    backoff_bases: Vec<Option<i64>>,
    dead_letter_retentions: Vec<Option<i64>>,
    /// For a job of a schedule, the due time for which it was enqueued.
    boundaries: Vec<Option<i64>>,
    payloads: Vec<&'a [u8]>,
    /// This column and the following ones are `None` while no job has a value.
    unique_keys: Option<Vec<Option<&'a str>>>,
    on_repeats: Option<Vec<Option<&'a str>>>,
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
            .queue_names
            .iter()
            .position(|known| *known == name)
            .unwrap_or_else(|| {
                self.queue_names.push(name);
                self.queue_names.len() - 1
            });

        let before = self.queue_numbers.len();
        let given = job.given_numbers(queue);
        let unique = job.keys.unique();
        let serial = job.keys.serial();
        add_optional(&mut self.unique_keys, before, unique.map(|(key, _)| key));
        add_optional(&mut self.on_repeats, before, given.on_repeat.map(Repeat::as_str));
        add_optional(&mut self.serial_keys, before, serial.map(|(key, _)| key));
        add_optional(&mut self.serial_limits, before, given.serial_limit);
        add_optional(&mut self.trace_contexts, before, job.trace_context.as_deref());
        add_optional(&mut self.options, before, job.given_extras(queue));

        self.queue_numbers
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
        self.max_attempts.push(given.max_attempts);
        self.visibility_timeouts.push(given.visibility_timeout_s);
        self.backoff_bases.push(given.backoff_base_s);
        self.dead_letter_retentions
            .push(job.options.dead_letter_retention_s);
        self.boundaries.push(job.boundary);
        self.payloads.push(job.payload.as_bytes());
    }

    /// Returns the parameters `$1` to `$19` of the three statements.
    pub(crate) fn parameters(&self) -> [Parameter<'_>; 19] {
        [
            (&self.now, Type::INT8),
            (&self.queue_names, Type::TEXT_ARRAY),
            (&self.queue_numbers, Type::INT4_ARRAY),
            (&self.delays, Type::INT8_ARRAY),
            (&self.run_ats, Type::INT8_ARRAY),
            (&self.priorities, Type::INT8_ARRAY),
            (&self.expiries, Type::INT8_ARRAY),
            (&self.max_attempts, Type::INT8_ARRAY),
            (&self.visibility_timeouts, Type::INT8_ARRAY),
            (&self.backoff_bases, Type::INT8_ARRAY),
            (&self.dead_letter_retentions, Type::INT8_ARRAY),
            (&self.boundaries, Type::INT8_ARRAY),
            (&self.payloads, Type::BYTEA_ARRAY),
            (&self.unique_keys, Type::TEXT_ARRAY),
            (&self.on_repeats, Type::TEXT_ARRAY),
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
