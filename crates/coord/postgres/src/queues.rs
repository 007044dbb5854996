//! Queues: enqueues, and operations on single jobs (CQ-*).
//!
//! [`Enqueue`] uses group commit: the database handle collects concurrent calls, and runs them as
//! one statement. A call that an open transaction blocks moves to a separate queue, its lane, so that it does
//! not delay the others. Claims are in `exchange.rs`.
//!
//! A *claim* is a worker's exclusive, temporary hold on a job, and its *token* is a number that identifies it. A job is
//! *live* while it is pending or claimed, and *dead* once it has failed permanently or expired. A *unique key* or an
//! *idempotency key* makes a repeated enqueue return the existing job. Such a key is *held* while another open
//! transaction has locked it.
//!
//! `channels::queue` wakes the workers that wait for jobs, and `channels::taken` makes workers check whether they
//! have lost a claimed job. `note_dead_rows` counts obsolete row versions for the vacuum, and has nothing to do with
//! dead jobs.
//!
//! In the statements, `{schema}` stands for the store's schema. `database.now()` is the time of a test's clock, or
//! `None`, for which the SQL function `clock` reads the server's time. `with_claim` passes the time, queue, job id,
//! token and worker as `$1` to `$5`.

pub(crate) mod acks;
pub(crate) mod batch_claims;
pub(crate) mod bookmarks;
pub(crate) mod ended;
mod engine;
pub(crate) mod exchange;
pub(crate) mod job;
pub(crate) mod places;
pub(crate) mod results;
pub(crate) mod settings;

use std::{borrow::Cow, collections::BTreeSet, time::Duration};

use esker_coord_api::{
    CheckedJob, Claim, ClaimEnd, Crash, Enqueued, JobExtras, JobState, KeyKind, Name, NextTime, channels,
};
use esker_db_postgres::{Call, Database, Error as DatabaseError, Parameter};
use tokio_postgres::{Row, types::Type};

use self::job::{NewJobs, dead_columns, live_columns, one, with_claim};
use crate::{Error, single_row, streams::BYTES_PER_ITEM, text::escape};

/// The jobs that one caller enqueues.
pub(crate) struct Enqueue {
    pub(crate) queue: Name,
    pub(crate) jobs: Vec<CheckedJob>,
}

impl Call for Enqueue {
    type Answer = Vec<Enqueued>;

    /// One batch commits while the next is written.
    const IN_FLIGHT: usize = 2;

    /// The call's share of a batch: 1 for each job, and 1 for every `BYTES_PER_ITEM` bytes of payload.
    fn weight(&self) -> usize {
        let bytes: usize = self.jobs.iter().map(|job| job.payload.as_bytes().len()).sum();
        self.jobs.len() + bytes / BYTES_PER_ITEM
    }

    /// Stores the jobs of all calls with one statement, which waits if a key is held.
    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<Vec<Enqueued>>, DatabaseError> {
        let jobs = Self::jobs(database, calls);
        // Only a call with a key can have to wait for a transaction. Such waits must not use up the pool.
        let rows = if calls.iter().any(|call| call.lane().is_some()) {
            database.write_waiting(NewJobs::SQL, &jobs.parameters()).await?
        } else {
            database.write(NewJobs::SQL, &jobs.parameters()).await?
        };
        Ok(Self::answers(database, calls, one(&rows)?, &rows[0]))
    }

    /// Runs the calls without waiting. If a transaction holds a unique key or an idempotency key, the calls with such
    /// keys get `None`, which sends them to their lanes.
    async fn run_unless_held(
        database: &Database,
        calls: &[&Self],
    ) -> Result<Vec<Option<Vec<Enqueued>>>, DatabaseError> {
        // A single job first tries a cheaper statement, which returns `None` unless it can store the job.
        if let [call] = calls
            && let [job] = &call.jobs[..]
            && let Some(id) = single_row::enqueue(database, &call.queue, job).await?
        {
            database.wake([channels::queue(&call.queue)]);
            return Ok(vec![Some(vec![Enqueued::new(id, false)])]);
        }

        let jobs = Self::jobs(database, calls);
        let statement = if calls.iter().any(|call| call.idempotency_key().is_some()) {
            NewJobs::ONCE_UNLESS_HELD
        } else {
            NewJobs::UNLESS_HELD
        };
        let rows = database.write(statement, &jobs.parameters()).await?;
        // The ids are null if a key is held. Nothing was stored then.
        if let Some(ids) = one::<Option<Vec<i64>>>(&rows)? {
            return Ok(Self::answers(database, calls, ids, &rows[0])
                .into_iter()
                .map(Some)
                .collect());
        }

        // A transaction holds one of the keys. The calls without keys cannot be blocked, so they run now.
        let is_free = |call: &&Self| call.lane().is_none();
        let free: Vec<&Self> = calls.iter().copied().filter(is_free).collect();
        let mut answers = match &free[..] {
            [] => Vec::new(),
            free => Self::run(database, free).await?,
        }
        .into_iter();
        let answer = |call| is_free(call).then(|| answers.next()).flatten();
        Ok(calls.iter().map(answer).collect())
    }

    /// Names the call's lane after its first key. A call without keys cannot be blocked, and has no lane. The name
    /// includes the queue, because the same key in two queues does not conflict.
    fn lane(&self) -> Option<Cow<'_, str>> {
        let unique_key = self.jobs.iter().find_map(|job| job.keys.unique_key.as_deref());
        let key = unique_key.or_else(|| self.idempotency_key())?;
        Some(format!("{}\n{key}", self.queue.as_str()).into())
    }
}

impl Enqueue {
    /// The first idempotency key among the jobs.
    fn idempotency_key(&self) -> Option<&str> {
        self.jobs
            .iter()
            .find_map(|job| job.extras.idempotency_key.as_deref())
    }

    /// Collects the jobs of all calls as the parameters of one statement.
    fn jobs<'a>(database: &Database, calls: &[&'a Self]) -> NewJobs<'a> {
        let mut jobs = NewJobs::new(database.now());
        for call in calls {
            call.jobs.iter().for_each(|job| jobs.push(&call.queue, job));
        }
        jobs
    }

    /// Wakes the queues, and gives each call its ids. The statement's row says which of them are repeats.
    fn answers(database: &Database, calls: &[&Self], ids: Vec<i64>, row: &Row) -> Vec<Vec<Enqueued>> {
        // A repeat is a job that was answered with an existing job's id. The flags are null if there is none.
        let repeats: Option<Vec<bool>> = row.get(1);
        let repeats = repeats.into_iter().flatten().chain(std::iter::repeat(false));
        let mut ids = ids
            .into_iter()
            .zip(repeats)
            .map(|(id, is_repeat)| Enqueued::new(id, is_repeat));

        let queues: BTreeSet<&Name> = calls.iter().map(|call| &call.queue).collect();
        database.wake(queues.into_iter().map(channels::queue));
        let answer = |call: &&Self| ids.by_ref().take(call.jobs.len()).collect();
        calls.iter().map(answer).collect()
    }
}

const UNIQUE_KEY_HOLDER: &str = "SELECT id FROM {schema}.jobs WHERE queue = $1 AND unique_key = $2";
/// An idempotency key is remembered after its job has ended, until `due_at`.
const IDEMPOTENCY_KEY_HOLDER: &str = "SELECT job_id FROM {schema}.idempotency_keys \
    WHERE queue = $1 AND idempotency_key = $2 AND (NOT has_ended OR due_at > {schema}.clock($3))";

/// Returns the id of the job that has a key (CJ-41).
pub(crate) async fn find_by_key(
    database: &Database,
    queue: &Name,
    kind: KeyKind,
    key: &str,
) -> Result<Option<i64>, Error> {
    let parameters = [
        (&queue.as_str() as _, Type::TEXT),
        (&key as _, Type::TEXT),
        (&database.now() as _, Type::INT8),
    ];
    let rows = match kind {
        KeyKind::Unique => database.read(UNIQUE_KEY_HOLDER, &parameters[..2]).await?,
        KeyKind::Idempotency => database.read(IDEMPOTENCY_KEY_HOLDER, &parameters).await?,
    };
    Ok(rows.first().map(|row| row.get(0)))
}

/// Returns whether the job is pending again, or null if the claim is not valid.
const END: &str = "SELECT {schema}.end_claim($1, $2, $3, $4, $5, $6, $7, $8, $9)";

/// Ends a claim, and returns the job's new state if the claim was valid. `crash` is stored with the job if the attempt has crashed. The
/// queue's listeners are woken if the job is pending again.
pub(crate) async fn end(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    end: ClaimEnd,
    crash: Option<Crash>,
) -> Result<Option<JobState>, Error> {
    let (verb, error, delay) = match end {
        ClaimEnd::Retry { error, delay } => ("retry", error, Some(delay)),
        ClaimEnd::Fail(error) => ("fail", error, None),
        ClaimEnd::Release => ("release", None, None),
        ClaimEnd::Snooze(delay) => ("snooze", None, Some(delay)),
        ClaimEnd::Decline { reason, delay } => ("snooze", Some(reason), Some(delay)),
    };

    let error = error.as_deref().map(escape);
    let more = [
        (&verb as _, Type::TEXT),
        (&error as _, Type::TEXT),
        (&delay as _, Type::INT8),
        (&crash.map(Crash::as_str) as _, Type::TEXT),
    ];
    let rows = with_claim(database, END, queue, claim, &more).await?;

    let pending: Option<bool> = one(&rows)?;
    if pending.is_some() {
        database.note_dead_rows("jobs", 1);
    }
    if pending == Some(true) {
        database.wake([channels::queue(queue)]);
    }
    Ok(pending.map(|is_pending| {
        if is_pending {
            JobState::Pending
        } else {
            JobState::Dead
        }
    }))
}

/// The state `final_attempt` makes the job dead if its claim expires.
const SET_ATTEMPTS: &str = "UPDATE {schema}.jobs j SET attempts = $6, claim_expires_at = {schema}.deadline(j), \
        state = CASE WHEN $6 < max_attempts THEN 'processing' ELSE 'final_attempt' END \
    WHERE id = $3 AND {schema}.is_held(j, $2, $4, $5, {schema}.clock($1))";

/// Sets the number of attempts that a claimed job has used (CJ-21).
pub(crate) async fn set_attempts(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    attempts: i64,
) -> Result<(), Error> {
    with_claim(database, SET_ATTEMPTS, queue, claim, &[(&attempts, Type::INT8)]).await?;
    Ok(())
}

const ADD_OPTIONS: &str = "UPDATE {schema}.jobs j SET options = coalesce(options, '{}')::jsonb || $6::jsonb \
    WHERE id = $3 AND {schema}.is_held(j, $2, $4, $5, {schema}.clock($1)) \
        AND (options IS NULL OR options::jsonb || $6::jsonb <> options::jsonb)";

/// Merges options into those of a claimed job. Writes nothing if the job already has them.
pub(crate) async fn add_options(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    options: &JobExtras,
) -> Result<(), Error> {
    let Some(json) = options.to_json() else {
        return Ok(());
    };

    with_claim(database, ADD_OPTIONS, queue, claim, &[(&json, Type::TEXT)]).await?;
    Ok(())
}

/// Returns whether the new deadline is earlier than the old one, or null if the claim is not valid.
const HEARTBEAT: &str = "SELECT {schema}.heartbeat($1, $2, $3, $4, $5, $6)";

/// Sets a claim's deadline to `extend` seconds from now. Returns `false` if the claim is not valid.
pub(crate) async fn heartbeat(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    extend: i64,
) -> Result<bool, Error> {
    let rows = with_claim(database, HEARTBEAT, queue, claim, &[(&extend, Type::INT8)]).await?;
    let Some(is_earlier) = one(&rows)? else {
        return Ok(false);
    };

    database.note_dead_rows("jobs", 1);
    // Listeners that wait for the old deadline would wait too long.
    if is_earlier {
        database.wake([channels::queue(queue)]);
    }
    Ok(true)
}

/// Returns whether the job was claimed, or null if there is no such live job.
const CANCEL: &str = "SELECT {schema}.cancel($1, $2)";

/// Deletes a pending or claimed job, and returns whether the queue had it.
pub(crate) async fn cancel(database: &Database, queue: &Name, id: i64) -> Result<bool, Error> {
    let rows = database
        .write(CANCEL, &[(&queue.as_str(), Type::TEXT), (&id, Type::INT8)])
        .await?;

    let was_claimed: Option<bool> = one(&rows)?;
    database.note_dead_rows("jobs", u64::from(was_claimed.is_some()));
    if was_claimed == Some(true) {
        database.wake([channels::taken(queue)]);
    }
    Ok(was_claimed.is_some())
}

const WAS_CANCELLED: &str = "SELECT 1 FROM {schema}.cancelled_claims WHERE job_id = $1 AND token = $2";

/// Returns whether a job was cancelled under this claim.
pub(crate) async fn was_cancelled(database: &Database, claim: &Claim) -> Result<bool, Error> {
    let rows = database
        .read(
            WAS_CANCELLED,
            &[(&claim.id, Type::INT8), (&claim.token, Type::INT8)],
        )
        .await?;
    Ok(!rows.is_empty())
}

/// A *journal* is a stream that records every state change of a queue's jobs.
const KEEP_JOURNAL: &str = "SELECT {schema}.keep_journal($1, $2)";

/// Turns the queue's journal on or off for new jobs.
pub(crate) async fn keep_journal(database: &Database, queue: &Name, keep: bool) -> Result<(), Error> {
    database
        .write(
            KEEP_JOURNAL,
            &[(&queue.as_str(), Type::TEXT), (&keep, Type::BOOL)],
        )
        .await?;
    Ok(())
}

const REPORT_PROGRESS: &str = "SELECT {schema}.report_progress($1, $2, $3, $4, $5, $6::text::json)";

/// Stores the JSON `report` as a claimed job's progress. Returns whether the claim is valid.
pub(crate) async fn report(
    database: &Database,
    queue: &Name,
    claim: &Claim,
    report: &str,
) -> Result<bool, Error> {
    let rows = with_claim(database, REPORT_PROGRESS, queue, claim, &[(&report, Type::TEXT)]).await?;
    Ok(one(&rows)?)
}

/// Finds the job with the id `$2` in the queue `$1`, whether it is live or dead.
pub(crate) const GET: &str = concat!(
    "SELECT ",
    live_columns!(),
    " FROM {schema}.live_job($2) j WHERE j.queue = $1 UNION ALL SELECT ",
    dead_columns!(),
    " FROM {schema}.dead_job($2) d WHERE d.queue = $1"
);

const SWEEP: &str = "SELECT {schema}.sweep($1, $2)";

/// Moves the queue's expired jobs to the dead ones, and deletes dead jobs past their retention. Returns the number
/// of jobs that have died.
pub(crate) async fn sweep(database: &Database, queue: &Name) -> Result<u64, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
    ];
    let died = count(database, SWEEP, &parameters).await?;
    database.note_dead_rows("jobs", died);
    if died > 0 {
        database.wake([channels::taken(queue)]);
    }
    Ok(died)
}

const NEXT_READY: &str = "SELECT ready_at, wait_ms FROM {schema}.next_ready($1, $2)";

/// The time at which a claim next finds a job.
pub(crate) async fn next_ready(database: &Database, queue: &Name) -> Result<Option<NextTime>, Error> {
    let rows = database
        .read(
            NEXT_READY,
            &[(&database.now(), Type::INT8), (&queue.as_str(), Type::TEXT)],
        )
        .await?;
    Ok(rows.first().and_then(|row| next_time(row.get(0), row.get(1))))
}

/// Combines a time from the database's clock with the wait until then. A negative wait becomes zero.
pub(crate) fn next_time(at: Option<i64>, wait_ms: Option<i64>) -> Option<NextTime> {
    let wait = Duration::from_millis(u64::try_from(wait_ms?).unwrap_or(0));
    Some(NextTime { at: at?, wait })
}

const REDRIVE: &str = "SELECT {schema}.redrive($1, $2, NULL)";

/// Makes all dead jobs of the queue pending again.
pub(crate) async fn redrive_all(database: &Database, queue: &Name) -> Result<u64, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
    ];
    // The statement waits for a transaction that has enqueued a job with the same unique key.
    let moved = one::<i64>(&database.write_waiting(REDRIVE, &parameters).await?)?.unsigned_abs();
    if moved > 0 {
        database.wake([channels::queue(queue)]);
    }
    Ok(moved)
}

/// `forget_steps` deletes the saved workflow steps of the deleted jobs.
const PURGE: &str = "WITH purged AS (DELETE FROM {schema}.dead_jobs WHERE queue = $1 RETURNING id) \
    SELECT count(*), {schema}.forget_jobs(array_agg(id)) FROM purged";

/// Deletes all dead jobs of the queue.
pub(crate) async fn purge(database: &Database, queue: &Name) -> Result<u64, Error> {
    count(database, PURGE, &[(&queue.as_str(), Type::TEXT)]).await
}

const DELETE_DEAD: &str = "WITH deleted AS (DELETE FROM {schema}.dead_jobs WHERE queue = $1 AND id = $2 RETURNING id) \
    SELECT count(*), {schema}.forget_jobs(array_agg(id)) FROM deleted";

/// Deletes one dead job, and returns whether the queue had it.
pub(crate) async fn delete_dead(database: &Database, queue: &Name, id: i64) -> Result<bool, Error> {
    let deleted = count(
        database,
        DELETE_DEAD,
        &[(&queue.as_str(), Type::TEXT), (&id, Type::INT8)],
    )
    .await?;
    Ok(deleted > 0)
}

/// Runs a statement that returns the number of rows that it changed.
async fn count(database: &Database, template: &str, parameters: &[Parameter<'_>]) -> Result<u64, Error> {
    let rows = database.write(template, parameters).await?;
    Ok(u64::try_from(one::<i64>(&rows)?).unwrap_or(0))
}
