//! Encodes the actions on a [`Step`] for SQL, and reads steps and children in pages (CP-*). The function `step` of `steps.sql` does
//! the work.

use esker_coord_api::{Child, Joined, Name, Payload, Step, StepAction, StepCall, Timer};
use esker_db_postgres::{Database, Parameter};
use tokio_postgres::{Row, types::Type};

use crate::{Error, queues::job::first_value, streams::MAX_BYTES, text::escape};

/// An action on a step, as the parameters of the SQL function `step`. They are all text, so that the statement can
/// also run in a transaction that an application has opened with its own driver.
pub(crate) struct StepStatement(pub(crate) [Option<String>; 11]);

impl StepStatement {
    pub(crate) const SQL: &'static str = "SELECT {schema}.step($1::bigint, $2, $3, $4::bigint, $5, $6::bigint, $7, $8, $9::bigint, $10::boolean, $11)";

    /// Encodes a call. Values are sent as hex.
    pub(crate) fn new(now: Option<i64>, call: &StepCall) -> Self {
        let (verb, argument) = match &call.action {
            StepAction::Read => ("read", None),
            StepAction::Save(_, value) => ("save", Some(const_hex::encode(value.as_bytes()))),
            StepAction::Spawn(_) => ("spawn", None),
            StepAction::Adopt(ids) => {
                let ids: Vec<_> = ids.iter().map(i64::to_string).collect();
                // The ids of the new children form an array literal, such as `{7,8}`.
                ("adopt", Some(format!("{{{}}}", ids.join(","))))
            }
            StepAction::Signal(value) => ("signal", Some(const_hex::encode(value.as_bytes()))),
            StepAction::Wait(_, seconds) => ("wait", Some(seconds.to_string())),
            // The argument lists the steps that can end the sleep, one in each line.
            StepAction::Sleep(_) => ("sleep", Some(call.sleeps_on())),
            StepAction::Send(value) => ("send", Some(const_hex::encode(value.as_bytes()))),
            StepAction::Reopen(_) => ("reopen", None),
            StepAction::MarkUnreadable(_) => ("mark_unreadable", None),
        };

        Self([
            now.map(|now| now.to_string()),
            Some(verb.to_owned()),
            Some(call.queue.to_string()),
            Some(call.job.to_string()),
            Some(call.name.to_string()),
            call.claim().map(|claim| claim.token.to_string()),
            call.claim()
                .map(|claim| escape(claim.worker.as_str()).into_owned()),
            argument,
            call.order.map(|order| order.to_string()),
            Some(call.delivers_value.to_string()),
            call.timer.map(|timer| timer.as_str().to_owned()),
        ])
    }

    pub(crate) fn parameters(&self) -> [Parameter<'_>; 11] {
        self.0.each_ref().map(|text| (text as _, Type::TEXT))
    }

    /// Runs the call as a statement of its own, and returns the text of a `StepReply`. `reads` is `true` if the action
    /// changes nothing. A write may wait for another transaction that has written the step.
    pub(crate) async fn run(self, database: Database, reads: bool) -> Result<Option<String>, Error> {
        let rows = if reads {
            database.read(Self::SQL, &self.parameters()).await?
        } else {
            database.write_waiting(Self::SQL, &self.parameters()).await?
        };
        Ok(first_value(&rows)?)
    }
}

/// Reads the steps of the job `$2` in the queue `$1` whose names come after `$3`, up to `$4` bytes of values. `c.*` is
/// four counts of the step's children.
///
/// The subquery `job` has one row if the job exists. So a job without further steps gives one row of nulls, and a job
/// that is gone gives no row.
///
/// `before` is the size of the values of all earlier rows, so a page has at least one step, however large.
const PAGE: &str = "SELECT page.* FROM (SELECT WHERE {schema}.is_in_queue($2, $1)) job LEFT JOIN ( \
    SELECT s.name, s.created_at, s.value, s.deadline, s.has_children, c.*, s.answered_at, \
    s.begin_order, s.answer_order, s.signal_order, s.timer, s.is_unreadable FROM (SELECT *, \
        sum(coalesce(octet_length(value), 0)) OVER (ORDER BY name ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS before \
        FROM {schema}.job_steps WHERE job_id = $2 AND name > $3) s, \
    {schema}.children($2, s.name) c WHERE coalesce(s.before, 0) < $4) page ON true ORDER BY page.name";

/// The steps of a job whose names come after this one, or `None` if the job is gone.
pub(crate) async fn page(
    database: &Database,
    queue: &Name,
    job: i64,
    after: &str,
) -> Result<Option<Vec<Step>>, esker_db_postgres::Error> {
    let parameters = [
        (&queue.as_str() as _, Type::TEXT),
        (&job as _, Type::INT8),
        (&after as _, Type::TEXT),
        (&MAX_BYTES as _, Type::INT8),
    ];
    let rows = database.read(PAGE, &parameters).await?;
    Ok((!rows.is_empty()).then(|| rows.iter().filter_map(read).collect()))
}

/// Reads a row of `PAGE`. Returns `None` for the row of nulls that stands for an empty page.
fn read(row: &Row) -> Option<Step> {
    let mut step = Step::default();
    step.name = row.get::<_, Option<String>>(0)?;
    step.created_at = row.get(1);
    step.value = row.get::<_, Option<Vec<u8>>>(2).map(Payload::from);
    step.deadline = row.get(3);

    let has_children: bool = row.get(4);
    let [done, dead, cancelled, live] = [5, 6, 7, 8];
    let count = |column| row.get::<_, i64>(column).unsigned_abs();
    step.children = has_children.then(|| {
        (
            Joined::new(count(done), count(dead), count(cancelled)),
            count(live),
        )
    });

    step.answered_at = row.get(9);
    step.begin_order = row.get(10);
    step.answer_order = row.get(11);
    step.signal_order = row.get(12);
    step.timer = Timer::named(row.get(13));
    step.is_unreadable = row.get(14);
    Some(step)
}

/// Reads the children of the step `$3` of the job `$2` in the queue `$1`: up to `$5` after the id `$4`, and up to `$6`
/// bytes of results, counted as in `PAGE`. `ended` is a child's final state, or null. The `+ 0` keeps the planner from
/// scanning the children of all jobs in the order of their ids.
const CHILDREN: &str = "SELECT c.child_id, {schema}.queue_of(c.child_id), c.ended, c.result FROM (SELECT *, \
        sum(coalesce(octet_length(result), 0)) OVER (ORDER BY child_id ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS before \
        FROM (SELECT * FROM {schema}.job_children WHERE job_id = $2 AND name = $3 AND child_id > $4 AND {schema}.is_in_queue($2, $1) \
            ORDER BY child_id + 0 LIMIT $5) page) c WHERE coalesce(c.before, 0) < $6 ORDER BY c.child_id";

/// Returns up to `limit` of the child jobs that a step has spawned, with ids greater than `after`, in order.
pub(crate) async fn children(
    database: &Database,
    queue: &Name,
    (job, step): (i64, &Name),
    after: i64,
    limit: usize,
) -> Result<Vec<Child>, Error> {
    let parameters = [
        (&queue.as_str() as _, Type::TEXT),
        (&job as _, Type::INT8),
        (&step.as_str() as _, Type::TEXT),
        (&after as _, Type::INT8),
        (&i64::try_from(limit).unwrap_or(i64::MAX) as _, Type::INT8),
        (&MAX_BYTES as _, Type::INT8),
    ];
    let rows = database.read(CHILDREN, &parameters).await?;
    Ok(rows
        .iter()
        .map(|row| Child::stored(row.get(0), row.get(1), row.get(2), row.get(3)))
        .collect())
}
