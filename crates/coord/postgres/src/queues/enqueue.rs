//! Enqueues with group commit: concurrent calls store their jobs in one statement (CQ-09).
//!
//! A unique key or an idempotency key is *held* while another open transaction has locked it. A call with such a key moves to its
//! lane, so that it does not delay the others.

use std::{borrow::Cow, collections::BTreeSet};

use esker_coord_api::{CheckedJob, Enqueued, Name, channels};
use esker_db_postgres::{Call, Database, Error as DatabaseError};
use tokio_postgres::Row;

use super::{job::first_value, new_jobs::NewJobs};
use crate::{single_row, streams::BYTES_PER_ITEM};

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
        Ok(Self::wake_and_answer(
            database,
            calls,
            first_value(&rows)?,
            &rows[0],
        ))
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
        if let Some(ids) = first_value::<Option<Vec<i64>>>(&rows)? {
            return Ok(Self::wake_and_answer(database, calls, ids, &rows[0])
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
    fn wake_and_answer(database: &Database, calls: &[&Self], ids: Vec<i64>, row: &Row) -> Vec<Vec<Enqueued>> {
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
