//! Enqueues jobs, publishes events and saves offsets in a transaction that an application has opened with its own
//! PostgreSQL driver (CJ-01, CJ-02). These effects commit or roll back with the application's own writes.
//!
//! The statements call the functions of `schema/plain.sql`, which assign offsets and wake listeners at the commit.
//! So that any driver can run them, all statements take text and return at most one text value. Numbers are therefore
//! passed as decimal text, bytes as hex, and lists as JSON.
//!
//! Free text is escaped on its way in and unescaped on its way out, because PostgreSQL rejects NUL. A consumer's name may
//! be too long for an index. Its rows are therefore found by its [`IndexKey`].
//!
//! The SQL function `watch_client` makes the server end the transaction if the client's host dies, so that its locks on jobs and
//! consumers are freed (CJ-61).

use std::ops::RangeInclusive;

use esker_coord_api::{
    BoxFuture, CheckedJob, CheckedSchedule, Claim, EngineEffects, Error, ForeignTransaction, Job, LocalName,
    Name, NewEvent, Payload, ReadFrom, Result, SavedOffset, StepCall, StepReply, StreamEvent, channels,
    foreign::{
        StoredEvent, StoredJob, StoredOffset, claims_to_json, events_to_json, from_json, jobs_to_json,
    },
};
use esker_db_postgres::Database;

use crate::{
    Error as EngineError,
    queues::{self, job},
    schedules, single_row,
    streams::MAX_BYTES,
    streams::consumers::LOCK_VERSION,
    text::{IndexKey, escape, unescape},
    workflows::steps::StepStatement,
};

/// Appends a `FROM` clause that decodes the JSON events in `$3` into the arrays `e.keys` and `e.payloads`.
macro_rules! with_events {
    ($select:literal) => {
        concat!(
            $select,
            " FROM (SELECT array_agg(convert_from(decode(e.key, 'hex'), 'UTF8')) AS keys, \
                array_agg(decode(e.payload, 'hex')) AS payloads \
            FROM json_to_recordset($3::json) AS e (key text, payload text)) e"
        )
    };
}

/// Builds the query for the job `$2` of the queue `$1`. It wraps the store's usual query, names that one's columns, and
/// returns them as the JSON of a [`StoredJob`].
fn get_job_sql() -> String {
    format!(
        "SELECT row_to_json(j)::text FROM (SELECT j.id, j.state, encode(j.payload, 'hex') AS payload, j.priority, j.run_at, \
            j.attempts, j.max_attempts, j.visibility_timeout_s, j.backoff_base_s, j.dead_letter_retention_s, j.worker, \
            j.claimed_at, j.claim_expires_at, j.created_at, j.expires_at, j.boundary, j.last_error, j.died_at, j.trace_context, \
            j.tenant, j.serial_key, j.unique_key \
        FROM ({}) AS j (id, state, payload, priority, run_at, attempts, max_attempts, visibility_timeout_s, \
            backoff_base_s, dead_letter_retention_s, worker, claimed_at, claim_expires_at, created_at, expires_at, boundary, \
            last_error, died_at, trace_context, tenant, serial_key, unique_key)) j",
        queues::GET.replace("$2", "$2::bigint")
    )
}

/// Runs the store's effects in an application's transaction. The application commits it.
pub(crate) struct JoinedTransaction<'t> {
    database: Database,
    transaction: Box<dyn ForeignTransaction + 't>,
}

impl<'t> JoinedTransaction<'t> {
    pub(crate) fn new(database: Database, transaction: Box<dyn ForeignTransaction + 't>) -> Self {
        Self {
            database,
            transaction,
        }
    }

    /// Fills the schema's name into a statement, runs it in the transaction, and returns its one value.
    async fn query(&mut self, template: &str, parameters: &[Option<&str>]) -> Result<Option<String>> {
        if self.database.is_closed() {
            return Err(Error::Closed);
        }
        let sql = self.database.sql(template);
        Ok(self.transaction.run(&sql, parameters).await?)
    }

    /// The time of a test's clock, as a parameter. Without one, the statement reads the server's clock.
    fn test_time(&self) -> Option<String> {
        self.database.now().map(|now| now.to_string())
    }

    /// Stores a job without times, keys or further options, by a simpler statement with the same result as
    /// `enqueue_any`. Returns `None` if its queue does not exist yet, or declares such options.
    async fn enqueue_plain(
        &mut self,
        queue: &Name,
        job: &CheckedJob,
        notifies: bool,
    ) -> Result<Option<String>> {
        let parameters = single_row::joined_parameters(self.test_time(), queue, job, notifies);
        let parameters = parameters.each_ref().map(Option::as_deref);
        self.query(single_row::ENQUEUE_JOINED, &parameters).await
    }

    /// Stores any jobs. Returns a JSON array of their ids, followed by the id of the transaction.
    async fn enqueue_any(
        &mut self,
        queue: &Name,
        jobs: &[CheckedJob],
        notifies: bool,
    ) -> Result<Option<String>> {
        /// Enqueues the JSON jobs `$3` in the queue `$2` at the time `$1`, and notifies the workers if `$4` is true.
        const ENQUEUE: &str = "SELECT array_to_json({schema}.enqueue_json($1::bigint, $2, $3::json, $4::boolean) \
            || pg_current_xact_id()::text::bigint)::text";

        let now = self.test_time();
        let jobs = jobs_to_json(queue, jobs);
        let notifies = notifies.to_string();
        let parameters = [now.as_deref(), Some(queue.as_str()), Some(&jobs), Some(&notifies)];
        self.query(ENQUEUE, &parameters).await
    }

    /// Runs a statement of `with_events!`, which appends the events `$3` to the stream `$2` at the time `$1`.
    async fn publish_with(
        &mut self,
        template: &str,
        stream: &Name,
        events: &[NewEvent],
    ) -> Result<Option<String>> {
        let now = self.test_time();
        let events = events_to_json(events, escape);
        let parameters = [now.as_deref(), Some(stream.as_str()), Some(&events)];
        self.query(template, &parameters).await
    }
}

impl EngineEffects for JoinedTransaction<'_> {
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        Box::pin(async move {
            // Commits that send `NOTIFY` slow each other down, so under load this one does not.
            let notifies = self.database.should_notify();
            let mut stored = match &jobs[..] {
                [job] if single_row::is_plain(job) => self.enqueue_plain(&queue, job, notifies).await?,
                _ => None,
            };
            if stored.is_none() {
                stored = self.enqueue_any(&queue, &jobs, notifies).await?;
            }

            let mut ids: Vec<i64> = from_json(stored)?;
            let transaction_id = ids.pop();
            // If the commit does not notify, the handle wakes the workers once the transaction has ended.
            if !notifies && let Some(transaction_id) = transaction_id {
                self.database.wake_after(transaction_id, channels::queue(&queue));
            }
            Ok(ids)
        })
    }

    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        /// Turns the JSON claims `$3` of the queue `$2` into one array for each field, and acknowledges them at the time
        /// `$1`. Returns the positions of the valid ones, counted from 1. `watch_acknowledger` passes the ids through, so
        /// that the client is watched before the jobs are locked.
        const ACK: &str = "SELECT coalesce(json_agg(a.rank), '[]')::text FROM (SELECT array_agg($2) AS queues, \
                array_agg(c.id) AS ids, array_agg(c.token) AS tokens, \
                array_agg(convert_from(decode(c.worker, 'hex'), 'UTF8')) AS workers \
                FROM json_to_recordset($3::json) AS c (id bigint, token bigint, worker text)) c, \
            {schema}.ack($1::bigint, c.queues, {schema}.watch_acknowledger(c.ids), c.tokens, c.workers) AS a (rank)";

        Box::pin(async move {
            let now = self.test_time();
            let json = claims_to_json(&claims, escape);
            let parameters = [now.as_deref(), Some(queue.as_str()), Some(&json)];
            let valid_positions: Vec<usize> = from_json(self.query(ACK, &parameters).await?)?;
            Ok((1..=claims.len())
                .map(|position| valid_positions.contains(&position))
                .collect())
        })
    }

    fn cancel(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        /// Returns the number of cancelled jobs.
        const CANCEL: &str = "SELECT {schema}.cancel_job($1::bigint, $2)::text";

        Box::pin(async move {
            from_json(
                self.query(CANCEL, &[Some(&id.to_string()), Some(queue.as_str())])
                    .await?,
            )
        })
    }

    fn schedule(&mut self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        Box::pin(async move {
            let test_time = self.test_time();
            let now = from_json(self.query(schedules::NOW, &[test_time.as_deref()]).await?)?;
            from_json(
                self.query(schedules::STORE, &[Some(&schedule.to_json(now))])
                    .await?,
            )
        })
    }

    fn unschedule(&mut self, name: Name) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { from_json(self.query(schedules::REMOVE, &[Some(name.as_str())]).await?) })
    }

    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        /// Returns the events' offsets. Other publishers wait until the transaction ends.
        const PUBLISH: &str = with_events!(
            "SELECT array_to_json({schema}.publish_events($1::bigint, $2, e.keys, e.payloads))::text"
        );

        Box::pin(async move { from_json(self.publish_with(PUBLISH, &stream, &events).await?) })
    }

    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>> {
        /// The commit assigns the offsets, so other publishers need not wait.
        const PUBLISH_AT_COMMIT: &str = with_events!(
            "SELECT {schema}.publish_events_at_commit($1::bigint, $2, e.keys, e.payloads)::text"
        );

        Box::pin(async move {
            let published = self.publish_with(PUBLISH_AT_COMMIT, &stream, &events);
            published.await.map(drop)
        })
    }

    fn notify(&mut self, channel: Name, payload: Payload) -> BoxFuture<'_, Result<()>> {
        const NOTIFY: &str = "SELECT pg_notify($1, $2)::text";

        Box::pin(async move {
            let channel = channels::notify(&channel);
            let calls = self.database.notifications(&channel, payload.as_bytes());
            // One notification may need several calls of `pg_notify`.
            for [channel, payload] in calls.map_err(EngineError::from)? {
                self.query(NOTIFY, &[Some(&channel), Some(&payload)]).await?;
            }
            Ok(())
        })
    }

    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        /// Saves the offset `$4` for a consumer of the stream `$1`, if its previous offset is between `$5` and `$6`.
        /// `$2` and `$3` are the consumer's `IndexKey`.
        const SAVE_OFFSET: &str = "SELECT row_to_json(s)::text \
            FROM {schema}.save_consumer($1, $2, $3, $4::bigint, $5::bigint, $6::bigint) s";

        Box::pin(async move {
            let IndexKey { key, long_name } = IndexKey::of(consumer.as_str());
            let [new, lowest, highest] =
                [offset, *from.start(), *from.end()].map(|number| number.to_string());
            let parameters = [
                Some(stream.as_str()),
                Some(&key),
                long_name.as_deref(),
                Some(&new),
                Some(&lowest),
                Some(&highest),
            ];
            let stored: StoredOffset = from_json(self.query(SAVE_OFFSET, &parameters).await?)?;
            Ok(stored.answer(offset))
        })
    }

    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        /// Returns the saved offset of the consumer with the name `$2` and the key `$3` in the stream `$1`, and locks it
        /// until the transaction ends.
        const GET_OFFSET: &str = "SELECT {schema}.lock_offset($1, $2, $3)::text FROM {schema}.watch_client()";

        Box::pin(async move {
            let escaped = escape(consumer.as_str());
            let key = IndexKey::of(consumer.as_str()).key;
            let parameters = [Some(stream.as_str()), Some(&escaped), Some(&key)];
            from_json(self.query(GET_OFFSET, &parameters).await?)
        })
    }

    fn consumer_version(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<i64>>> {
        Box::pin(async move {
            let key = IndexKey::of(consumer.as_str()).key;
            let found = self
                .query(LOCK_VERSION, &[Some(stream.as_str()), Some(&key)])
                .await?;
            found.map(|version| from_json(Some(version))).transpose()
        })
    }

    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        Box::pin(async move {
            let found = self
                .query(&get_job_sql(), &[Some(queue.as_str()), Some(&id.to_string())])
                .await?;
            let Some(found) = found else { return Ok(None) };

            let mut stored: StoredJob = from_json(Some(found))?;
            stored.worker = stored.worker.map(unescape);
            stored.last_error = stored.last_error.map(unescape);
            stored.into_job(&queue, job::state).map(Some)
        })
    }

    fn read(
        &mut self,
        stream: Name,
        from: ReadFrom,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        /// Reads the stream `$1`, including this transaction's own events. It starts after the offset `$2`, or after the
        /// saved offset of the consumer with the name `$3` and the key `$4`. `$5` limits the events, and `$6` their bytes.
        const READ: &str = "SELECT coalesce(json_agg(json_build_object('offset', e.event_offset, 'created_at', e.created_at, \
                'key', e.key, 'payload', encode(e.payload, 'hex'))), '[]')::text \
            FROM {schema}.read_own($1, $2::bigint, $3, $4, $5::bigint, $6::bigint) e";

        Box::pin(async move {
            let (after, consumer) = match &from {
                ReadFrom::After(offset) => (*offset, None),
                ReadFrom::Saved(consumer) => (0, Some(consumer.as_str())),
            };
            let escaped = consumer.map(escape);
            let key = consumer.map(|name| IndexKey::of(name).key);
            let limit = i64::try_from(limit).unwrap_or(i64::MAX);
            let [after, limit, bytes] = [after, limit, MAX_BYTES].map(|number| number.to_string());
            let parameters = [
                Some(stream.as_str()),
                Some(&after),
                escaped.as_deref(),
                key.as_deref(),
                Some(&limit),
                Some(&bytes),
            ];

            let events: Vec<StoredEvent> = from_json(self.query(READ, &parameters).await?)?;
            let event = |event: StoredEvent| {
                let key = event.key.map(unescape);
                StoredEvent { key, ..event }.into_event(&stream)
            };
            events.into_iter().map(event).collect()
        })
    }

    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            let StepStatement(parameters) = StepStatement::new(self.database.now(), &call);
            // An operation with a claim locks its job, so the server must notice if this client disappears.
            let watch = call.claim().map_or("", |_| " FROM {schema}.watch_client()");
            let sql = [StepStatement::SQL, watch].concat();

            let reply = self
                .query(&sql, &parameters.each_ref().map(Option::as_deref))
                .await?;
            StepReply::parse(reply.as_deref())
        })
    }
}
