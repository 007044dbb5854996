//! Runs the store's operations inside a transaction that an application opened with its own SQLite driver (CJ-01,
//! CJ-02). Jobs, stream events and offsets then commit or roll back together with the application's own writes.
//!
//! So that any driver can run them, all statements take text parameters and return at most one text value. Structured
//! values travel as JSON, and bytes as hexadecimal text.
//!
//! Most writes are inserts into views, such as `esker_enqueue_job`, which the SQL files in `schema.rs` define.

use std::{borrow::Cow, ops::RangeInclusive};

use esker_coord_api::{
    BoxFuture, Budget, CheckedJob, CheckedSchedule, Claim, Clock, EngineEffects, Error, ForeignTransaction,
    Job, JobState, LocalName, Name, NewEvent, Payload, ReadFrom, Result, SavedOffset, StepCall, StepReply,
    StreamEvent,
    foreign::{StoredEvent, StoredJob, events_to_json, from_json, jobs_to_json, text_from_hex},
};
use esker_db_sqlite::Database;

use crate::{
    queues::{CANCEL, jobs::live_payload},
    schedules,
    streams::{SAVE, event_key},
    workflows::steps,
};

/// Selects the job `?1` of the queue `?2` as the JSON of a [`StoredJob`].
///
/// The macro's arguments are the job's payload, the columns that only its table has, and the table.
macro_rules! job {
    ($payload:expr, $own:literal, $table:literal) => {
        concat!(
            "SELECT json_object('id', id, 'payload', hex(",
            $payload,
            "), 'priority', priority, 'run_at', run_at, 'attempts', attempts, 'max_attempts', max_attempts, \
             'visibility_timeout_s', visibility_timeout_s, 'backoff_base_s', backoff_base_s, \
             'dead_letter_retention_s', dead_letter_retention_s, 'created_at', created_at, 'expires_at', expires_at, \
             'boundary', boundary, 'last_error', iif(last_error IS NULL, NULL, hex(last_error)), ",
            $own,
            ") FROM ",
            $table,
            " WHERE id = ?1 AND queue_id = (SELECT id FROM esker_queues WHERE name = ?2)"
        )
    };
}
const LIVE_JOB: &str = job!(
    live_payload!(),
    "'state', iif(worker IS NULL, 'pending', 'processing'), 'worker', iif(worker IS NULL, NULL, hex(worker)), \
     'claimed_at', claimed_at, 'claim_expires_at', claim_expires_at, 'trace_context', trace_context, \
     'tenant', (SELECT tenant FROM esker_job_keys WHERE job_id = id), \
     'serial_key', (SELECT serial_key FROM esker_job_keys WHERE job_id = id), \
     'unique_key', (SELECT ifnull(unique_key, former_key) FROM esker_job_keys WHERE job_id = id)",
    "esker_jobs"
);
const DEAD_JOB: &str = job!(
    "payload",
    "'state', 'dead', 'died_at', died_at, 'tenant', tenant, 'serial_key', serial_key, 'unique_key', unique_key",
    "esker_dead_jobs"
);

/// The store's operations within an application's transaction.
pub(crate) struct JoinedTransaction<'t> {
    /// Only tells whether the store is closed. All statements run in `transaction`.
    database: Database,
    clock: Clock,
    transaction: Box<dyn ForeignTransaction + 't>,
}

struct StreamHead {
    id: i64,
    newest_offset: i64,
}

impl<'t> JoinedTransaction<'t> {
    pub(crate) fn new(
        database: Database,
        clock: Clock,
        transaction: Box<dyn ForeignTransaction + 't>,
    ) -> Self {
        Self {
            database,
            clock,
            transaction,
        }
    }

    /// Runs a statement in the application's transaction, and returns its value if it has one.
    async fn query(&mut self, sql: &str, parameters: &[&str]) -> Result<Option<String>> {
        if self.database.is_closed() {
            return Err(Error::Closed);
        }
        let parameters: Vec<Option<&str>> = parameters.iter().copied().map(Some).collect();
        Ok(self.transaction.run(sql, &parameters).await?)
    }

    /// An application's transaction often begins without the write lock. Once it has read, SQLite no longer lets it wait
    /// for the lock, so this must come before a read.
    async fn take_write_lock(&mut self) -> Result<()> {
        /// A deletion that matches no row.
        const LOCK: &str = "DELETE FROM esker_wakes WHERE id = 0";

        self.query(LOCK, &[]).await.map(drop)
    }

    async fn find_stream(&mut self, stream: &Name) -> Result<Option<StreamHead>> {
        /// The id and the newest offset of a stream, as a JSON pair.
        const STREAM: &str = "SELECT json_array(id, last_offset) FROM esker_streams WHERE name = ?1";

        let Some(found) = self.query(STREAM, &[stream.as_str()]).await? else {
            return Ok(None);
        };
        let (id, newest_offset) = from_json(Some(found))?;
        Ok(Some(StreamHead { id, newest_offset }))
    }

    async fn saved_offset(&mut self, stream: &Name, consumer: &LocalName) -> Result<i64> {
        const SAVED_OFFSET: &str =
            "SELECT CAST(saved_offset AS TEXT) FROM esker_saved_offset WHERE stream = ?1 AND consumer = ?2";

        let saved = self
            .query(SAVED_OFFSET, &[stream.as_str(), consumer.as_str()])
            .await?;
        saved.map_or(Ok(0), |saved| from_json(Some(saved)))
    }
}

/// SQLite stores any text as it is.
fn without_escaping(text: &str) -> Cow<'_, str> {
    Cow::Borrowed(text)
}

/// Returns the `count` consecutive ids or offsets that end with `last`.
fn consecutive_up_to(count: usize, last: i64) -> RangeInclusive<i64> {
    let count = i64::try_from(count).unwrap_or(i64::MAX);
    last - count + 1..=last
}

impl EngineEffects for JoinedTransaction<'_> {
    fn enqueue(&mut self, queue: Name, jobs: Vec<CheckedJob>) -> BoxFuture<'_, Result<Vec<i64>>> {
        /// Enqueues the jobs of the JSON array `?2` in the queue `?1` at the time `?3`, in order. `key` is the index that
        /// `json_each` gives each element.
        const ENQUEUE: &str = "INSERT INTO esker_enqueue_job (queue, payload, priority, delay, run_at, expires_after, max_attempts, \
             visibility_timeout_s, backoff_base_s, dead_letter_retention_s, created_at, unique_key, on_repeat, serial_key, \
             serial_limit, trace_context, tenant, tenant_limit, attempts_per_step, idempotency_key, idempotency_ttl_s) \
             SELECT ?1, unhex(value ->> 'payload'), value ->> 'priority', value ->> 'delay', value ->> 'run_at', \
             value ->> 'expires_after', value ->> 'max_attempts', value ->> 'visibility_timeout_s', value ->> 'backoff_base_s', \
             value ->> 'dead_letter_retention_s', CAST(?3 AS INTEGER), value ->> 'unique_key', value ->> 'on_repeat', \
             value ->> 'serial_key', value ->> 'serial_limit', value ->> 'trace_context', \
             value ->> 'tenant', value ->> 'tenant_limit', value ->> 'attempts_per_step', \
             value ->> 'idempotency_key', value ->> 'idempotency_ttl_s' \
             FROM json_each(?2) ORDER BY key";

        /// The id that the last enqueued job has got.
        const NEWEST_JOB: &str = "SELECT CAST(id AS TEXT) FROM esker_newest_job";

        Box::pin(async move {
            // Only the last id of a statement can be read, and the others are derived from it, because new jobs get
            // consecutive ids. A job with a unique or idempotency key may be a duplicate, and then gets the existing
            // job's id. So it is sent alone.
            let is_new = |job: &CheckedJob| job.keys.unique().is_none() && job.extras.idempotency().is_none();
            let parts = jobs.chunk_by(|one, next| is_new(one) && is_new(next));

            let mut ids = Vec::with_capacity(jobs.len());
            for part in parts {
                let json = jobs_to_json(&queue, part);
                let now = self.clock.now().to_string();
                self.query(ENQUEUE, &[queue.as_str(), &json, &now]).await?;
                let last = from_json(self.query(NEWEST_JOB, &[]).await?)?;
                ids.extend(consecutive_up_to(part.len(), last));
            }
            Ok(ids)
        })
    }

    fn ack(&mut self, queue: Name, claims: Vec<Claim>) -> BoxFuture<'_, Result<Vec<bool>>> {
        /// Acknowledges the job `?1` of the queue `?2`. Returns a row only if the claim with the token `?3` and the
        /// worker `?4` is still valid at the time `?5`.
        const ACK: &str = "INSERT INTO esker_ack_job (id, token, acked_at) SELECT id, token, CAST(?5 AS INTEGER) FROM esker_jobs \
             WHERE id = ?1 AND queue_id = (SELECT id FROM esker_queues WHERE name = ?2) \
             AND token = ?3 AND worker = ?4 AND claim_expires_at >= CAST(?5 AS INTEGER) RETURNING 'done'";

        Box::pin(async move {
            let now = self.clock.now().to_string();
            let mut acked = Vec::with_capacity(claims.len());
            for claim in &claims {
                let [id, token] = [claim.id, claim.token].map(|number| number.to_string());
                let parameters = [&*id, queue.as_str(), &*token, claim.worker.as_str(), &now];
                acked.push(self.query(ACK, &parameters).await?.is_some());
            }
            Ok(acked)
        })
    }

    fn cancel(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<u64>> {
        const CANCELLED: &str = "SELECT CAST(jobs AS TEXT) FROM esker_cancelled_count";

        Box::pin(async move {
            let [id, now] = [id, self.clock.now()].map(|number| number.to_string());
            let keeps_children = "0";
            self.query(CANCEL, &[&id, queue.as_str(), keeps_children, &now])
                .await?;
            from_json(self.query(CANCELLED, &[]).await?)
        })
    }

    fn schedule(&mut self, schedule: CheckedSchedule) -> BoxFuture<'_, Result<Option<i64>>> {
        Box::pin(async move {
            self.take_write_lock().await?;
            let row = schedule.to_json(self.clock.now());
            // The name is in use by a schedule that this one may not replace.
            if self.query(schedules::IS_TAKEN, &[&row]).await?.is_some() {
                return Ok(None);
            }
            self.query(schedules::STORE, &[&row]).await?;
            from_json(self.query(schedules::NEXT_AT, &[schedule.name.as_str()]).await?)
        })
    }

    fn unschedule(&mut self, name: Name) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { Ok(self.query(schedules::REMOVE, &[name.as_str()]).await?.is_some()) })
    }

    fn publish(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<Vec<i64>>> {
        /// Appends the events of the JSON array `?2` to the stream `?1` at the time `?3`, in order.
        const PUBLISH: &str = "INSERT INTO esker_publish_event (stream, payload, key, created_at) \
             SELECT ?1, unhex(value ->> 'payload'), CAST(unhex(value ->> 'key') AS TEXT), CAST(?3 AS INTEGER) \
             FROM json_each(?2) ORDER BY key";

        Box::pin(async move {
            let json = events_to_json(&events, without_escaping);
            let now = self.clock.now().to_string();
            self.query(PUBLISH, &[stream.as_str(), &json, &now]).await?;
            let last = self
                .find_stream(&stream)
                .await?
                .map_or(0, |head| head.newest_offset);
            Ok(consecutive_up_to(events.len(), last).collect())
        })
    }

    fn publish_at_commit(&mut self, stream: Name, events: Vec<NewEvent>) -> BoxFuture<'_, Result<()>> {
        // No other write can publish before the commit, so the offsets can be assigned now.
        let published = self.publish(stream, events);
        Box::pin(async move { published.await.map(drop) })
    }

    fn notify(&mut self, channel: Name, _payload: Payload) -> BoxFuture<'_, Result<()>> {
        const NOTIFY: &str = "INSERT INTO esker_notify_listeners (channel) VALUES (?1)";

        // SQLite only wakes the listeners, and does not deliver the payload.
        Box::pin(async move { self.query(NOTIFY, &[channel.as_str()]).await.map(drop) })
    }

    /// Saves a consumer's offset, unless its current one is outside of `from`. Returns the offset that is saved
    /// afterwards, or `BeyondNewest` if the stream has not reached `offset`.
    fn save_offset(
        &mut self,
        stream: Name,
        consumer: LocalName,
        offset: i64,
        from: RangeInclusive<i64>,
    ) -> BoxFuture<'_, Result<SavedOffset>> {
        /// Registers a consumer at the offset 0.
        const BEGIN_CONSUMER: &str =
            "INSERT INTO esker_save_offset (stream, consumer, new_offset) VALUES (?1, ?2, 0)";

        Box::pin(async move {
            self.take_write_lock().await?;
            let found = self.find_stream(&stream).await?;
            let newest = found.as_ref().map_or(0, |head| head.newest_offset);
            if offset > newest {
                return Ok(SavedOffset::BeyondNewest(newest));
            }

            let Some(StreamHead { id, .. }) = found else {
                // A consumer can begin before the first event.
                self.query(BEGIN_CONSUMER, &[stream.as_str(), consumer.as_str()])
                    .await?;
                return Ok(SavedOffset::Now(0));
            };

            let [id, new, lowest, highest] =
                [id, offset.max(0), *from.start(), *from.end()].map(|number| number.to_string());
            self.query(SAVE, &[&id, consumer.as_str(), &new, &lowest, &highest])
                .await?;
            Ok(SavedOffset::Now(self.saved_offset(&stream, &consumer).await?))
        })
    }

    fn get_offset(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<i64>> {
        Box::pin(async move {
            self.take_write_lock().await?;
            self.saved_offset(&stream, &consumer).await
        })
    }

    fn consumer_version(&mut self, stream: Name, consumer: LocalName) -> BoxFuture<'_, Result<Option<i64>>> {
        const CONSUMER_VERSION: &str = "SELECT CAST(version AS TEXT) FROM esker_streams JOIN esker_consumers ON stream_id = id \
            WHERE name = ?1 AND consumer = ?2";

        Box::pin(async move {
            let found = self
                .query(CONSUMER_VERSION, &[stream.as_str(), consumer.as_str()])
                .await?;
            found.map(|version| from_json(Some(version))).transpose()
        })
    }

    fn get_job(&mut self, queue: Name, id: i64) -> BoxFuture<'_, Result<Option<Job>>> {
        Box::pin(async move {
            let id = id.to_string();
            for sql in [LIVE_JOB, DEAD_JOB] {
                let Some(found) = self.query(sql, &[&id, queue.as_str()]).await? else {
                    continue;
                };
                let mut stored: StoredJob = from_json(Some(found))?;
                stored.worker = stored.worker.as_deref().map(text_from_hex).transpose()?;
                stored.last_error = stored.last_error.as_deref().map(text_from_hex).transpose()?;
                return stored.into_job(&queue, parse_state).map(Some);
            }
            Ok(None)
        })
    }

    fn read(
        &mut self,
        stream: Name,
        from: ReadFrom,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<StreamEvent>>> {
        /// Reads up to `?3` events whose row keys are above `?1` and at most `?2`, as a JSON array.
        ///
        /// The innermost query lists their keys and sizes. The next adds `before`, the size of the earlier payloads. The
        /// outer one reads the events until that reaches `?4` bytes, so it returns at least one, and reads no payload
        /// beyond the limit.
        const READ: &str = "SELECT json_group_array(json_object('offset', stream_and_offset & 1099511627775, \
                 'created_at', created_at, 'key', iif(key IS NULL, NULL, hex(key)), 'payload', hex(payload)) \
                 ORDER BY stream_and_offset) \
             FROM (SELECT id, sum(bytes) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) - bytes AS before \
                 FROM (SELECT stream_and_offset AS id, length(payload) AS bytes FROM esker_stream_events \
                     WHERE stream_and_offset > CAST(?1 AS INTEGER) AND stream_and_offset <= CAST(?2 AS INTEGER) \
                     ORDER BY stream_and_offset LIMIT CAST(?3 AS INTEGER))) \
             JOIN esker_stream_events ON stream_and_offset = id WHERE before < CAST(?4 AS INTEGER)";

        Box::pin(async move {
            let after = match from {
                ReadFrom::After(offset) => offset,
                ReadFrom::Saved(consumer) => self.get_offset(stream.clone(), consumer).await?,
            };
            let Some(StreamHead { id, .. }) = self.find_stream(&stream).await? else {
                return Ok(Vec::new());
            };

            // The range of row keys. `event_key` clamps the offset, so `last` is the stream's highest possible key.
            let [after, last] = [event_key(id, after), event_key(id, i64::MAX)].map(|key| key.to_string());
            let [limit, bytes] = [limit, Budget::BYTES].map(|number| number.to_string());
            let events: Vec<StoredEvent> =
                from_json(self.query(READ, &[&after, &last, &limit, &bytes]).await?)?;

            let event = |event: StoredEvent| {
                let key = event.key.as_deref().map(text_from_hex).transpose()?;
                StoredEvent { key, ..event }.into_event(&stream)
            };
            events.into_iter().map(event).collect()
        })
    }

    fn step(&mut self, call: StepCall) -> BoxFuture<'_, Result<StepReply>> {
        Box::pin(async move {
            let json = call.to_json(self.clock.now());
            // An action on a job's step is a list of statements. The first that returns a row gives the reply.
            for statement in steps::statements(&call) {
                if let Some(answer) = self.query(statement, &[&json]).await? {
                    return StepReply::parse(Some(&answer));
                }
            }
            Ok(StepReply::Missing)
        })
    }
}

/// Parses the `state` that `LIVE_JOB` or `DEAD_JOB` has selected.
fn parse_state(state: &str) -> JobState {
    match state {
        "pending" => JobState::Pending,
        "processing" => JobState::Processing,
        _ => JobState::Dead,
    }
}
