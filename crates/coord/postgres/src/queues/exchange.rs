//! Claims, and the acknowledgements that share their statement (CQ-20).
//!
//! Concurrent [`Exchange`]s run as one batch, in a single statement. Their claim requests are flattened into [`Requests`], and each
//! row of the result names the request that it belongs to. A request stops at the [`RiskyJob`] that its [`Admission`] excludes.
//! A job is risky if it is on its last attempt, and above all if it is a suspect, which must run alone.
//! While an old snapshot blocks the vacuum, the statement also takes and returns [`Bookmarks`].

use std::{borrow::Cow, sync::Arc};

use esker_coord_api::{
    Admission, ClaimReply, Claimed, Exchange, ExchangeReply, MAX_EXPIRED_PER_CLAIM, Name, RiskyJob,
};
use esker_db_postgres::{Call, Database, Error as DatabaseError};
use tokio_postgres::{Row, types::Type};

use super::{
    acks::{GroupedAcks, index_of},
    bookmarks::{Bookmarks, SnapshotWatch},
    job,
    quiet_queues::QuietQueues,
};
use crate::{single_row, streams::MAX_BYTES, text::escape};

/// Acknowledges before it claims, so that the finished jobs no longer count against concurrency limits.
///
/// Requests and acknowledgements are numbered from 1. The column [`REQUEST`] says what a row means:
/// - [`ACK_ROW`]: a valid acknowledgement, whose position is in [`RANK`].
/// - [`DEAD_ROW`]: a job that has expired or used all attempts, for the claim request whose number is in [`RANK`].
/// - 1 or more: a job for the claim request with that number. `RANK`, `RUN_AT` and `ID` give the order of those jobs.
/// - [`BOOKMARK_ROW`]: a new bookmark, in `STATE`, for the queue of the request whose number is in `RANK`.
///
/// The subquery around `cardinality` hides an empty list of acknowledgements from the planner. Otherwise a plan without
/// that branch looks cheaper than the generic one, and the server plans each claim of an idle worker again.
const EXCHANGE: &str = "SELECT -1, a, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, \
    NULL, NULL, NULL FROM {schema}.ack($1, $2, $3, $4, $5, $6) a WHERE (SELECT cardinality($3) > 0) \
    UNION ALL SELECT * FROM {schema}.claim_many($1, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17)";

// The positions of columns in the rows of `EXCHANGE`.
const REQUEST: usize = 0;
const RANK: usize = 1;
const FIRST_JOB_COLUMN: usize = RANK + 1;
const ID: usize = 2;
const STATE: usize = 3;
const RUN_AT: usize = 6;
const VISIBILITY_TIMEOUT: usize = 9;

// The values of `REQUEST` that are not the number of a request.
const DEAD_ROW: i32 = 0;
const ACK_ROW: i32 = -1;
const BOOKMARK_ROW: i32 = -2;

/// One caller's exchange.
pub(crate) struct ExchangeCall {
    pub(crate) exchange: Exchange,
    /// For each request, the size from which it makes a batch claim, or `None` if it never does.
    pub(crate) min_batch_sizes: Vec<Option<i32>>,
    /// All calls of a store share this watch, so a batch uses that of its first call.
    pub(crate) snapshots: Arc<SnapshotWatch>,
    pub(crate) quiet_queues: Arc<QuietQueues>,
}

impl Call for ExchangeCall {
    type Answer = ExchangeReply;

    /// Only one batch runs at a time. A claim has a high fixed cost, so larger batches are worth their wait.
    const IN_FLIGHT: usize = 1;

    /// The number of requested jobs, which counts against the size limit of a batch.
    fn weight(&self) -> usize {
        self.exchange.claims.iter().map(|request| request.count).sum()
    }

    /// Runs a batch, and returns a reply for each call. A batch that finds no job writes nothing, so that nothing is
    /// flushed.
    async fn run(database: &Database, calls: &[&Self]) -> Result<Vec<ExchangeReply>, DatabaseError> {
        let mut replies: Vec<ExchangeReply> = calls.iter().map(|call| call.exchange.empty_reply()).collect();
        let wanted = calls
            .iter()
            .map(|call| call.weight())
            .fold(0, usize::saturating_add);
        let bookmarks = calls[0].snapshots.bookmarks(database, wanted).await;

        // A lone request that expects one job first tries a cheaper statement.
        if let [call] = calls
            && bookmarks.is_none()
            && call.min_batch_sizes == [None]
            && let Some(claimed) = call.claim_single(database).await?
        {
            database.note_dead_rows("jobs", 1);
            replies[0].claims[0].jobs.push(claimed);
            return Ok(replies);
        }

        let requests = Requests::new(calls);
        let acks = calls
            .iter()
            .flat_map(|call| &call.exchange.acks)
            .map(|(queue, claim)| (queue, claim));
        let acks = GroupedAcks::new(database.now(), acks);
        let mut rows = requests.send(database, &acks, bookmarks.as_deref()).await?;
        database.note_dead_rows("jobs", rows.len() as u64);

        let ack_rows = rows.extract_if(.., |row| row.get::<_, i32>(REQUEST) == ACK_ROW);
        let mut acked = acks.acked(ack_rows.map(|row| row.get(RANK))).into_iter();
        for (call, reply) in calls.iter().zip(&mut replies) {
            reply.acked.extend(acked.by_ref().take(call.exchange.acks.len()));
        }
        requests.distribute_jobs(rows, calls, &mut replies);

        for (call, reply) in calls.iter().zip(&replies) {
            call.quiet_queues.note_reply(&call.exchange, reply);
        }
        Ok(replies)
    }
}

impl ExchangeCall {
    /// Tries the cheaper statement, if the exchange only asks for one job, or only for jobs of a quiet queue. That
    /// statement never takes a suspect, but it cannot apply a minimum priority or exclude other last attempts. `None`
    /// means that the full statement must run.
    async fn claim_single(&self, database: &Database) -> Result<Option<Claimed>, DatabaseError> {
        let Exchange {
            acks,
            claims,
            worker,
            token,
        } = &self.exchange;
        let ([request], []) = (&claims[..], &acks[..]) else {
            return Ok(None);
        };

        let expects_one =
            request.count == 1 || request.count > 1 && self.quiet_queues.contains(&request.queue);
        let takes_any = request.min_priority == i64::MIN && request.admission != Admission::NoLastAttempts;
        if expects_one && takes_any {
            single_row::claim(database, request, worker, *token).await
        } else {
            Ok(None)
        }
    }
}

/// Adds a row of the function `claim_many` to the reply of its request.
///
/// Three states mark the risky job. `suspect` and `last_attempt` stand for a job that was not claimed, and `alone` is
/// a suspect that was claimed.
fn add_to_reply(row: &Row, queue: &Name, token: i64, reply: &mut ClaimReply) {
    let state: &str = row.get(STATE);
    let is_claimed = !matches!(state, "suspect" | "last_attempt");
    if is_claimed {
        reply.jobs.push(Claimed {
            job: job::read(row, FIRST_JOB_COLUMN, queue),
            token,
        });
    }

    if !is_claimed || state == "alone" {
        reply.risky = Some(RiskyJob {
            is_suspect: state != "last_attempt",
            is_claimed,
            visibility_timeout_s: row.get(VISIBILITY_TIMEOUT),
        });
    }
}

/// The position of a request's call in the batch, and of the request among that call's claims.
#[derive(Clone, Copy)]
struct RequestPosition {
    call: usize,
    claim: usize,
}

/// The claim requests of a batch as parameters. They are sorted by queue, so that the requests for one queue
/// share an index search.
#[derive(Default)]
struct Requests<'a> {
    /// Each field has one entry for each request, in the same order.
    positions: Vec<RequestPosition>,
    queues: Vec<&'a str>,
    workers: Vec<Cow<'a, str>>,
    tokens: Vec<i64>,
    counts: Vec<i64>,
    /// Whether each request ends with the first suspect that it claims.
    isolates: Vec<bool>,
    min_priorities: Vec<i64>,
    /// The highest risk that each request accepts. An ordinary job has the risk 0, a last attempt 1, and a suspect 2.
    max_risks: Vec<i32>,
    min_batch_sizes: Vec<Option<i32>>,
}

impl<'a> Requests<'a> {
    fn new(calls: &[&'a ExchangeCall]) -> Self {
        let mut all = Self::default();
        for (position, call) in calls.iter().enumerate() {
            all.positions
                .extend((0..call.exchange.claims.len()).map(|claim| RequestPosition {
                    call: position,
                    claim,
                }));
        }
        all.positions
            .sort_by_key(|&RequestPosition { call, claim }| &calls[call].exchange.claims[claim].queue);

        for &RequestPosition { call, claim } in &all.positions {
            let exchange = &calls[call].exchange;
            let request = &exchange.claims[claim];
            all.queues.push(request.queue.as_str());
            all.workers.push(escape(exchange.worker.as_str()));
            all.tokens.push(exchange.token);
            all.counts.push(i64::try_from(request.count).unwrap_or(i64::MAX));
            all.isolates.push(request.admission == Admission::UpToSuspect);
            all.min_batch_sizes.push(calls[call].min_batch_sizes[claim]);
            all.min_priorities.push(request.min_priority);
            all.max_risks.push(match request.admission {
                Admission::NoLastAttempts => 0,
                Admission::NoSuspects => 1,
                Admission::UpToSuspect | Admission::All => 2,
            });
        }
        all
    }

    /// Adds each claimed or dead job to the reply of the request that it belongs to.
    fn distribute_jobs(&self, mut rows: Vec<Row>, calls: &[&ExchangeCall], replies: &mut [ExchangeReply]) {
        rows.sort_by_cached_key(|row| [RANK, RUN_AT, ID].map(|column| row.get::<_, Option<i64>>(column)));
        for row in &rows {
            let request = row.get::<_, i32>(REQUEST);
            let is_dead = request == DEAD_ROW;
            let number: i64 = if is_dead { row.get(RANK) } else { request.into() };
            let RequestPosition { call, claim } = self.positions[index_of(number)];

            let exchange = &calls[call].exchange;
            let queue = &exchange.claims[claim].queue;
            let reply = &mut replies[call].claims[claim];
            if is_dead {
                reply.dead.push(job::read(row, FIRST_JOB_COLUMN, queue));
            } else {
                add_to_reply(row, queue, exchange.token, reply);
            }
        }
    }

    /// Runs [`EXCHANGE`]. It stores the new bookmarks, and returns the other rows.
    async fn send(
        &self,
        database: &Database,
        acks: &GroupedAcks<'_>,
        bookmarks: Option<&Bookmarks>,
    ) -> Result<Vec<Row>, DatabaseError> {
        let max_expired = i64::try_from(MAX_EXPIRED_PER_CLAIM).expect("the limit is small");
        let known = bookmarks.map(|bookmarks| bookmarks.get(&self.queues));

        let mut parameters = acks.parameters();
        parameters.extend([
            (&self.queues as _, Type::TEXT_ARRAY),
            (&self.workers as _, Type::TEXT_ARRAY),
            (&self.tokens as _, Type::INT8_ARRAY),
            (&self.counts as _, Type::INT8_ARRAY),
            (&max_expired as _, Type::INT8),
            (&MAX_BYTES as _, Type::INT8),
            (&self.isolates as _, Type::BOOL_ARRAY),
            (&self.min_priorities as _, Type::INT8_ARRAY),
            (&self.max_risks as _, Type::INT4_ARRAY),
            (&known as _, Type::TEXT_ARRAY),
            (&self.min_batch_sizes as _, Type::INT4_ARRAY),
        ]);
        let mut rows = database.write(EXCHANGE, &parameters).await?;

        if let Some(bookmarks) = bookmarks {
            for row in rows.extract_if(.., |row| row.get::<_, i32>(REQUEST) == BOOKMARK_ROW) {
                bookmarks.set(self.queues[index_of(row.get(RANK))], row.get(STATE));
            }
        }
        Ok(rows)
    }
}
