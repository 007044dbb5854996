//! The steps of jobs (CP-*). The function `step` of `steps.sql` does the work.

use esker_coord_api::{Joined, Name, Payload, Step, StepAction, StepCall};
use esker_db_postgres::{Database, Parameter};
use tokio_postgres::{Row, types::Type};

use crate::{Error, job::one, streams::MAX_BYTES, text::escape};

/// A call as the parameters of its statement. They are text, so that they suit joined transactions too.
pub(crate) struct Act(pub(crate) [Option<String>; 8]);

impl Act {
    pub(crate) const SQL: &'static str =
        "SELECT {schema}.step($1::bigint, $2, $3, $4::bigint, $5, $6::bigint, $7, $8)";

    pub(crate) fn new(now: Option<i64>, call: &StepCall) -> esker_coord_api::Result<Self> {
        let (verb, argument) = match &call.action {
            StepAction::Read => ("read", None),
            StepAction::Save(_, value) => ("save", Some(const_hex::encode(value.as_bytes()))),
            StepAction::Spawn(_) => ("spawn", None),
            StepAction::Adopt(ids) => (
                "adopt",
                Some(format!(
                    "{{{}}}",
                    ids.iter().map(i64::to_string).collect::<Vec<_>>().join(",")
                )),
            ),
            StepAction::Signal(value) => ("signal", Some(const_hex::encode(value.as_bytes()))),
            StepAction::Wait(_, seconds) => ("wait", Some(seconds.to_string())),
            StepAction::Sleep(_) => ("sleep", None),
            _ => return Err(call.unknown()),
        };
        Ok(Self([
            now.map(|now| now.to_string()),
            Some(verb.to_owned()),
            Some(call.queue.to_string()),
            Some(call.job.to_string()),
            Some(call.name.to_string()),
            call.claim().map(|claim| claim.token.to_string()),
            call.claim()
                .map(|claim| escape(claim.worker.as_str()).into_owned()),
            argument,
        ]))
    }

    pub(crate) fn parameters(&self) -> [Parameter<'_>; 8] {
        self.0.each_ref().map(|text| (text as _, Type::TEXT))
    }

    /// Runs the call by itself. A write may wait for a transaction that has written the step.
    pub(crate) async fn run(self, database: Database, reads: bool) -> Result<Option<String>, Error> {
        let rows = if reads {
            database.read(Self::SQL, &self.parameters()).await?
        } else {
            database.write_waiting(Self::SQL, &self.parameters()).await?
        };
        Ok(one(&rows)?)
    }
}

const PAGE: &str = "SELECT s.name, s.created_at, s.value, s.deadline, s.has_children, c.* FROM (SELECT *, \
        sum(coalesce(octet_length(value), 0)) OVER (ORDER BY name ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS before \
        FROM {schema}.job_steps WHERE job_id = $2 AND name > $3 AND {schema}.is_in_queue($2, $1)) s, \
    {schema}.children($2, s.name) c WHERE coalesce(s.before, 0) < $4 ORDER BY s.name";

/// The steps of a job whose names come after this one.
pub(crate) async fn page(
    database: &Database,
    queue: &Name,
    job: i64,
    after: &str,
) -> Result<Vec<Step>, Error> {
    let parameters = [
        (&queue.as_str() as _, Type::TEXT),
        (&job as _, Type::INT8),
        (&after as _, Type::TEXT),
        (&MAX_BYTES as _, Type::INT8),
    ];
    Ok(database.read(PAGE, &parameters).await?.iter().map(read).collect())
}

fn read(row: &Row) -> Step {
    let mut step = Step::default();
    let count = |column| row.get::<_, i64>(column).unsigned_abs();
    (step.name, step.created_at, step.deadline) = (row.get(0), row.get(1), row.get(3));
    step.value = row.get::<_, Option<Vec<u8>>>(2).map(Payload::from);
    step.children = row
        .get::<_, bool>(4)
        .then(|| (Joined::new(count(5), count(6), count(7)), count(8)));
    step
}
