//! Acknowledgements, and claims as the parameters of a statement (CQ-03).

use std::borrow::Cow;

use esker_coord_api::{Claim, Name};
use esker_db_postgres::{Call, Database, Error as DatabaseError, Parameter};
use tokio_postgres::{Row, types::Type};

use crate::{single_row, text::escape};

/// A statement for each group is cheaper than one join if the groups have this many jobs on average.
const MIN_JOBS_PER_GROUP: usize = 8;

/// The claims that one caller acknowledges.
pub(crate) struct Ack {
    pub(crate) queue: Name,
    pub(crate) claims: Vec<Claim>,
}

impl Call for Ack {
    /// For each claim, whether it was still valid, so that its job is done.
    type Answer = Vec<bool>;

    /// An acknowledgement has a high fixed cost, so larger batches are worth their wait.
    const IN_FLIGHT: usize = 1;

    fn weight(&self) -> usize {
        self.claims.len()
    }

    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<Vec<bool>>, DatabaseError> {
        if let [call] = calls
            && let [claim] = &call.claims[..]
        {
            let is_acked = single_row::ack(database, &call.queue, claim).await?;
            database.note_dead_rows("jobs", u64::from(is_acked));
            return Ok(vec![vec![is_acked]]);
        }

        let all = calls
            .iter()
            .flat_map(|call| call.claims.iter().map(|claim| (&call.queue, claim)));
        let acks = GroupedAcks::new(database.now(), all);
        let rows = database.write(GroupedAcks::ACK, &acks.parameters()).await?;
        database.note_dead_rows("jobs", rows.len() as u64);

        let mut acked = acks.acked(rows.iter().map(|row| row.get(0))).into_iter();
        Ok(calls
            .iter()
            .map(|call| acked.by_ref().take(call.claims.len()).collect())
            .collect())
    }
}

/// Claims as parameters of a statement.
pub(crate) struct ClaimArrays<'a> {
    now: Option<i64>,
    queues: Vec<&'a str>,
    ids: Vec<i64>,
    tokens: Vec<i64>,
    workers: Vec<Cow<'a, str>>,
}

impl<'a> ClaimArrays<'a> {
    /// Returns a row for each valid claim, with its position in the arrays, counted from 1.
    pub(crate) const ACK: &'static str = "SELECT * FROM {schema}.ack($1, $2, $3, $4, $5)";

    pub(crate) fn new(now: Option<i64>, claims: impl Iterator<Item = (&'a Name, &'a Claim)>) -> Self {
        let mut all = Self {
            now,
            queues: Vec::new(),
            ids: Vec::new(),
            tokens: Vec::new(),
            workers: Vec::new(),
        };
        for (queue, claim) in claims {
            all.queues.push(queue.as_str());
            all.ids.push(claim.id);
            all.tokens.push(claim.token);
            all.workers.push(escape(claim.worker.as_str()));
        }
        all
    }

    pub(crate) fn parameters(&self) -> [Parameter<'_>; 5] {
        [
            (&self.now, Type::INT8),
            (&self.queues, Type::TEXT_ARRAY),
            (&self.ids, Type::INT8_ARRAY),
            (&self.tokens, Type::INT8_ARRAY),
            (&self.workers, Type::TEXT_ARRAY),
        ]
    }

    /// For each claim, whether the statement [`ACK`](Self::ACK) found it valid.
    pub(crate) fn acked(&self, rows: &[Row]) -> Vec<bool> {
        let mut acked = vec![false; self.ids.len()];
        for row in rows {
            acked[index_of(row.get(0))] = true;
        }
        acked
    }
}

/// The arguments of the SQL function `ack`, which are grouped by their claims if that is cheaper.
///
/// Groups count their jobs in `batch_claims`, whose rows all workers change, so an app's transaction uses [`ClaimArrays`].
pub(crate) struct GroupedAcks<'a> {
    /// The ids ascend, so that all statements lock jobs in one order. With `counts`, the other columns have an
    /// element for each group.
    claims: ClaimArrays<'a>,
    counts: Option<Vec<i32>>,
    /// For each id, its index among the given claims.
    origins: Vec<usize>,
}

impl<'a> GroupedAcks<'a> {
    const ACK: &'static str = "SELECT * FROM {schema}.ack($1, $2, $3, $4, $5, $6)";

    pub(crate) fn new(now: Option<i64>, claims: impl Iterator<Item = (&'a Name, &'a Claim)>) -> Self {
        let mut numbered: Vec<_> = claims.enumerate().collect();
        numbered.sort_by_key(|(_, (_, claim))| claim.id);
        let (origins, sorted): (Vec<_>, Vec<_>) = numbered.into_iter().unzip();

        let group_key = |&(queue, claim): &(&'a Name, &'a Claim)| (claim.token, queue, &claim.worker);
        let groups: Vec<_> = sorted.chunk_by(|a, b| group_key(a) == group_key(b)).collect();
        if groups.len() > (sorted.len() / MIN_JOBS_PER_GROUP).max(1) {
            return Self {
                claims: ClaimArrays::new(now, sorted.into_iter()),
                counts: None,
                origins,
            };
        }

        let count = |group: &&[_]| i32::try_from(group.len()).expect("an array of PostgreSQL is shorter");
        Self {
            claims: ClaimArrays {
                ids: sorted.iter().map(|(_, claim)| claim.id).collect(),
                ..ClaimArrays::new(now, groups.iter().map(|group| group[0]))
            },
            counts: Some(groups.iter().map(count).collect()),
            origins,
        }
    }

    pub(crate) fn parameters(&self) -> Vec<Parameter<'_>> {
        let mut parameters = self.claims.parameters().to_vec();
        parameters.push((&self.counts, Type::INT4_ARRAY));
        parameters
    }

    /// For each given claim, whether `ack` has returned its position.
    pub(crate) fn acked(&self, positions: impl Iterator<Item = i64>) -> Vec<bool> {
        let mut acked = vec![false; self.origins.len()];
        for position in positions {
            acked[self.origins[index_of(position)]] = true;
        }
        acked
    }
}

/// Converts a position in an array of SQL.
pub(crate) fn index_of(position: i64) -> usize {
    usize::try_from(position - 1).expect("positions are counted from 1")
}
