//! Claims, the acknowledgements that share their statement, and polls of many queues (CQ-20).
//!
//! A *claim* is a worker's temporary hold on a job, and an *acknowledgement* ends it when the job is done. An
//! *exchange* is one call of a worker, which acknowledges finished jobs and has *requests* to claim new ones, each for
//! one queue. Its *token* identifies those claims. Concurrent exchanges run as one batch, in a single statement.
//!
//! A *suspect* is a job on its last attempt whose previous attempt ended in a crash of the worker. It runs alone, so
//! that a further crash can be blamed on it (CJ-21). A request's `Admission` says whether it may take suspects and
//! other last attempts. The job at which it stops for that reason is its *risky* job.
//!
//! While an old snapshot blocks the vacuum, the index entries of finished jobs pile up. A *bookmark* says where a
//! queue's live jobs begin in an index, so that a claim can skip those entries. `SnapshotWatch` detects such a
//! snapshot, and hands out bookmarks only then.
//!
//! In the statements, `{schema}` stands for the store's schema. `database.now()` is the time of a test's clock, or
//! `None`, for which the SQL function `clock` reads the server's time.

use std::{borrow::Cow, sync::Arc};

use esker_coord_api::{
    Admission, ClaimReply, ClaimRequest, Claimed, Crash, Exchange, ExchangeReply, LocalName,
    MAX_EXPIRED_PER_CLAIM, Name, QueuePoll, RiskyJob,
};
use esker_db_postgres::{Call, Database, Error as DatabaseError};
use tokio_postgres::{Row, types::Type};

use super::{
    acks::{GroupedAcks, index_of},
    bookmarks::{Bookmarks, SnapshotWatch},
    job, next_time,
};
use crate::{Error, single_row, streams::MAX_BYTES, text::escape};

/// Acknowledges before it claims, so that the finished jobs no longer count against concurrency limits.
///
/// Requests and acknowledgements are numbered from 1. The column [`REQUEST`] says what a row means:
/// - [`ACK_ROW`]: a valid acknowledgement, whose position is in [`RANK`].
/// - 0: a job that has expired or used all attempts, for the claim request whose number is in [`RANK`].
/// - 1 or more: a job for the claim request with that number. `RANK`, `RUN_AT` and `ID` give the order of those jobs.
/// - [`BOOKMARK_ROW`]: a new bookmark, in `STATE`, for the queue of the request whose number is in `RANK`.
///
/// The subquery around `cardinality` hides an empty list of acknowledgements from the planner. Otherwise a plan without
/// that branch looks cheaper than the generic one, and the server plans each claim of an idle worker again.
const EXCHANGE: &str = "SELECT -1, a, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, \
    NULL, NULL, NULL FROM {schema}.ack($1, $2, $3, $4, $5, $6) a WHERE (SELECT cardinality($3) > 0) \
    UNION ALL SELECT * FROM {schema}.claim_many($1, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17)";

// The positions of columns in the rows of `EXCHANGE`. The job's own columns follow `RANK`.
const REQUEST: usize = 0;
const RANK: usize = 1;
const ID: usize = 2;
const STATE: usize = 3;
const RUN_AT: usize = 6;
const VISIBILITY_TIMEOUT: usize = 9;

// The values of `REQUEST` in rows that are not about a job.
const ACK_ROW: i32 = -1;
const BOOKMARK_ROW: i32 = -2;

/// One caller's exchange.
pub(crate) struct ExchangeCall {
    pub(crate) exchange: Exchange,
    /// For each request, the size from which it makes a batch claim.
    pub(crate) min_batch_sizes: Vec<Option<i32>>,
    /// All calls of a store share this watch, so a batch uses that of its first call.
    pub(crate) snapshots: Arc<SnapshotWatch>,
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

        // A lone request for one job first tries a cheaper statement.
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
        // Each changed job leaves an obsolete row version. After many of them, the table is vacuumed.
        database.note_dead_rows("jobs", rows.len() as u64);

        let ack_rows = rows.extract_if(.., |row| row.get::<_, i32>(REQUEST) == ACK_ROW);
        let mut acked = acks.acked(ack_rows.map(|row| row.get(RANK))).into_iter();
        for (call, reply) in calls.iter().zip(&mut replies) {
            reply.acked.extend(acked.by_ref().take(call.exchange.acks.len()));
        }

        rows.sort_by_cached_key(|row| [RANK, RUN_AT, ID].map(|column| row.get::<_, Option<i64>>(column)));
        for row in &rows {
            match row.get::<_, i32>(REQUEST) {
                0 => {
                    let (call, claim) = requests.origins[index_of(row.get(RANK))];
                    let queue = &calls[call].exchange.claims[claim].queue;
                    replies[call].claims[claim]
                        .dead
                        .push(job::read(row, RANK + 1, queue));
                }
                request => {
                    let (call, claim) = requests.origins[index_of(request.into())];
                    let exchange = &calls[call].exchange;
                    read_row(
                        row,
                        &exchange.claims[claim].queue,
                        exchange.token,
                        &mut replies[call].claims[claim],
                    );
                }
            }
        }
        Ok(replies)
    }
}

impl ExchangeCall {
    /// Tries the cheaper statement, if the exchange only asks for one job. That statement never takes a suspect, but it
    /// cannot apply a minimum priority or exclude other last attempts. `None` means that the full statement must run.
    async fn claim_single(&self, database: &Database) -> Result<Option<Claimed>, DatabaseError> {
        let Exchange {
            acks,
            claims,
            worker,
            token,
        } = &self.exchange;
        match &claims[..] {
            [
                ClaimRequest {
                    queue,
                    count: 1,
                    min_priority: i64::MIN,
                    admission,
                },
            ] if acks.is_empty() && *admission != Admission::NoLastAttempts => {
                single_row::claim(database, queue, worker, *token).await
            }
            _ => Ok(None),
        }
    }
}

/// Adds a row of the function `claim_many` to the reply of its request.
///
/// Three states mark the risky job. `suspect` and `last_attempt` stand for a job that was not claimed, and `alone` is
/// a suspect that was claimed.
fn read_row(row: &Row, queue: &Name, token: i64, reply: &mut ClaimReply) {
    let state: &str = row.get(STATE);
    let is_claimed = !matches!(state, "suspect" | "last_attempt");
    if is_claimed {
        reply.jobs.push(Claimed {
            job: job::read(row, RANK + 1, queue),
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

/// The claim requests of a batch as parameters. They are sorted by queue, so that the requests for one queue
/// share an index search.
#[derive(Default)]
struct Requests<'a> {
    /// The position of each request's call, and its position in that call.
    origins: Vec<(usize, usize)>,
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
            all.origins
                .extend((0..call.exchange.claims.len()).map(|claim| (position, claim)));
        }
        all.origins
            .sort_by_key(|&(call, claim)| &calls[call].exchange.claims[claim].queue);

        for &(call, claim) in &all.origins {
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

/// Polls with this function, and adds `behind_tenant_from` for each queue without a ready job.
macro_rules! poll_with {
    ($function:literal) => {
        concat!(
            "SELECT t.*, p.* FROM {schema}.",
            $function,
            " WITH ORDINALITY p LEFT JOIN LATERAL (SELECT * FROM {schema}.behind_tenant_from($1, $2[p.ordinality]) \
                WHERE (p.wait_ms = 0 AND p.ready_at IS NOT NULL) IS NOT TRUE OFFSET 0) t ON true"
        )
    };
}
const POLL: &str = poll_with!("poll_queues($1, $2)");
const POLL_BOOKMARKS: &str = poll_with!("poll_bookmarks($1, $2, $3)");

/// Returns for each queue the highest priority of its ready jobs, or when to poll it again.
///
/// It claims nothing, but may write. Commits leave some work in the table `unsettled_keys`, such as unblocking the next
/// of several jobs that must run in order. The poll does that work, because it can make a job ready.
pub(crate) async fn poll(
    database: &Database,
    snapshots: &SnapshotWatch,
    queues: &[Name],
) -> Result<Vec<QueuePoll>, Error> {
    let queues: Vec<&str> = queues.iter().map(Name::as_str).collect();
    let rows = if let Some(bookmarks) = snapshots.bookmarks(database, 0).await {
        let parameters = [
            (&database.now() as _, Type::INT8),
            (&queues as _, Type::TEXT_ARRAY),
            (&bookmarks.get(&queues) as _, Type::TEXT_ARRAY),
        ];
        let rows = database.read(POLL_BOOKMARKS, &parameters).await?;
        for (queue, row) in queues.iter().zip(&rows) {
            bookmarks.set(queue, row.get("bookmark"));
        }
        rows
    } else {
        let parameters = [
            (&database.now() as _, Type::INT8),
            (&queues as _, Type::TEXT_ARRAY),
        ];
        database.read(POLL, &parameters).await?
    };

    let read = |row: &Row| {
        QueuePoll::new(next_time(row.get(2), row.get(3)), row.get(4))
            .or_behind_tenant(next_time(row.get(0), row.get(1)))
    };
    Ok(rows.iter().map(read).collect())
}

/// The three kinds of claims are searched apart, because each has an index of its own.
const CLAIMS_OF_CALL: &str = "SELECT id, crash FROM {schema}.jobs WHERE queue = $2 AND state = 'processing' \
        AND claim_expires_at >= (SELECT {schema}.clock($1)) AND token = $3 AND worker = $4 \
    UNION ALL SELECT id, crash FROM {schema}.jobs WHERE queue = $2 AND state = 'final_attempt' \
        AND claim_expires_at >= (SELECT {schema}.clock($1)) AND token = $3 AND worker = $4 \
    UNION ALL SELECT j.id, j.crash FROM {schema}.batch_claims b, {schema}.batch_jobs(b) j \
        WHERE b.queue = $2 AND b.token = $3 AND {schema}.is_held(j, $2, $3, $4, {schema}.clock($1))";

/// Returns the jobs that one call has claimed and still holds, each with its stored crash (CQ-03).
pub(crate) async fn find_claims(
    database: &Database,
    queue: &Name,
    worker: &LocalName,
    token: i64,
) -> Result<Vec<(i64, Option<Crash>)>, Error> {
    let parameters = [
        (&database.now() as _, Type::INT8),
        (&queue.as_str() as _, Type::TEXT),
        (&token as _, Type::INT8),
        (&escape(worker.as_str()) as _, Type::TEXT),
    ];
    let rows = database.read(CLAIMS_OF_CALL, &parameters).await?;

    let crash = |row: &Row| row.get::<_, Option<&str>>(1).and_then(Crash::named);
    Ok(rows.iter().map(|row| (row.get(0), crash(row))).collect())
}
