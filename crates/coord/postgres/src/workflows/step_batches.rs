//! Batches the two database calls that nearly every attempt of a workflow job makes: saving the result of a step, and
//! loading the saved steps (CP-08).
//!
//! The batch's statement handles only the usual case: a new result, or a job without steps. Any other call moves to its lane, and
//! gets the general statement of `steps.rs`.

use std::borrow::Cow;

use esker_coord_api::{Claim, Name, Payload, RESULT_STEP, Step, StepAction, StepCall};
use esker_db_postgres::{Call, Database, Error};
use tokio_postgres::types::Type;

use super::{steps, steps::StepStatement};
use crate::{
    queues::{acks::ClaimArrays, job::first_value},
    streams::BYTES_PER_ITEM,
};

/// A call that saves the result of a step, before the job's handler continues with that result.
pub(crate) struct SaveStep {
    now: Option<i64>,
    queue: Name,
    /// The step is saved only while this is valid.
    claim: Claim,
    name: Name,
    result: Payload,
    /// The position of this result among those that the handler gets. A replay returns them in the same order.
    /// `None` for the result of the job itself, which comes after all steps.
    order: Option<i64>,
}

/// Saves many steps, and returns the *ranks* (positions in the batch, from 1) of those that it has stored.
const SAVE: &str = "SELECT {schema}.save_steps($1, $2, $3, $4, $5, $6, $7, $8)";

impl SaveStep {
    /// Converts a call that saves a step of the claimed job, has an order, and returns the result to the handler
    /// (`delivers_value`), or that saves the job's result. Returns `None` for any other call, which cannot be batched.
    pub(crate) fn of(now: Option<i64>, call: &StepCall) -> Option<Self> {
        let StepAction::Save(claim, result) = &call.action else {
            return None;
        };
        let is_usual = match call.order {
            Some(_) => call.delivers_value,
            None => !call.delivers_value && call.name.as_str() == RESULT_STEP,
        };
        (is_usual && call.job == claim.id).then(|| Self {
            now,
            queue: call.queue.clone(),
            claim: claim.clone(),
            name: call.name.clone(),
            result: result.clone(),
            order: call.order,
        })
    }

    /// The general statement for this call, which may wait for a transaction that has written the step.
    fn statement(&self) -> StepStatement {
        let save = StepAction::Save(self.claim.clone(), self.result.clone());
        let mut call = StepCall::new(self.queue.clone(), self.claim.id, self.name.clone(), save);
        call.order = self.order;
        call.delivers_value = self.order.is_some();
        StepStatement::new(self.now, &call)
    }
}

impl Call for SaveStep {
    /// The reply as the SQL function encodes it, such as `stored`. The caller parses it into a
    /// [`StepReply`](esker_coord_api::StepReply).
    type Answer = Option<String>;

    /// One batch runs at a time, so batches grow large. That pays, because a statement costs as much as ten steps.
    const IN_FLIGHT: usize = 1;

    fn weight(&self) -> usize {
        1 + self.result.as_bytes().len() / BYTES_PER_ITEM
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<Self::Answer>, Error> {
        let mut replies = Vec::new();
        for call in calls {
            let statement = call.statement();
            let rows = database
                .write_waiting(StepStatement::SQL, &statement.parameters())
                .await?;
            replies.push(first_value(&rows)?);
        }
        Ok(replies)
    }

    async fn run_unless_held(
        database: &Database,
        calls: &[&Self],
    ) -> Result<Vec<Option<Self::Answer>>, Error> {
        // The statement has one time for all calls: the latest of a test's clock, or `None` outside tests.
        let now = calls.iter().map(|call| call.now).max().flatten();
        let claims = ClaimArrays::new(now, calls.iter().map(|call| (&call.queue, &call.claim)));
        let names: Vec<_> = calls.iter().map(|call| call.name.as_str()).collect();
        let results: Vec<_> = calls.iter().map(|call| call.result.as_bytes()).collect();
        let orders: Vec<_> = calls.iter().map(|call| call.order).collect();
        let step_parameters = [
            (&names as _, Type::TEXT_ARRAY),
            (&results as _, Type::BYTEA_ARRAY),
            (&orders as _, Type::INT8_ARRAY),
        ];
        let rows = database
            .write(SAVE, &[&claims.parameters()[..], &step_parameters].concat())
            .await?;

        // A call that the statement did not store gets `None`, and so moves to its lane.
        let stored: Vec<i64> = first_value::<Option<_>>(&rows)?.unwrap_or_default();
        let reply = |(rank, _)| stored.contains(&rank).then(|| Some("stored".to_owned()));
        Ok((1..).zip(calls).map(reply).collect())
    }

    fn lane(&self) -> Option<Cow<'_, str>> {
        Some(format!("{} {}", self.claim.id, self.name).into())
    }
}

/// A call that reads a page of a job's steps. Its answer is `None` if the job is gone. Most jobs have no steps when
/// they begin.
pub(crate) struct LoadSteps {
    pub(crate) queue: Name,
    pub(crate) job: i64,
    /// The page begins after the step with this name.
    pub(crate) after: String,
}

/// Returns those of the job ids `$1` that need the general statement: the jobs that have steps, and those that are gone
/// (and so have no queue).
const WITH_STEPS: &str = "SELECT {schema}.jobs_with_steps($1) \
    || ARRAY(SELECT job FROM unnest($1) job WHERE {schema}.queue_of(job) IS NULL)";

impl Call for LoadSteps {
    type Answer = Option<Vec<Step>>;

    const IN_FLIGHT: usize = 1;

    fn weight(&self) -> usize {
        1
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<Self::Answer>, Error> {
        let mut pages = Vec::new();
        for call in calls {
            pages.push(steps::page(database, &call.queue, call.job, &call.after).await?);
        }
        Ok(pages)
    }

    /// Each job that has steps goes to its lane, so that all are read at the same time.
    async fn run_unless_held(
        database: &Database,
        calls: &[&Self],
    ) -> Result<Vec<Option<Self::Answer>>, Error> {
        // For a single job, asking first whether it has steps would save no statement.
        if calls.len() == 1 {
            return Ok(Self::run(database, calls).await?.into_iter().map(Some).collect());
        }

        let jobs: Vec<_> = calls.iter().map(|call| call.job).collect();
        let rows = database.read(WITH_STEPS, &[(&jobs, Type::INT8_ARRAY)]).await?;
        let with_steps: Vec<i64> = first_value(&rows)?;
        // A job without steps gets an empty page at once. The others get the outer `None`, and move to their lanes.
        Ok(jobs
            .iter()
            .map(|job| (!with_steps.contains(job)).then(|| Some(Vec::new())))
            .collect())
    }

    fn lane(&self) -> Option<Cow<'_, str>> {
        Some(self.job.to_string().into())
    }
}
