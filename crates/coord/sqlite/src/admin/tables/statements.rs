//! The statements that read, write and delete each [`Table`] of a copy.
//!
//! They are templates, in which [`expand`] replaces the names in braces. The parameter `:object` is the object's name,
//! and any other `:name` in an insert is the row's value in the column of that name. A unary `+` makes SQLite read the
//! rows in the order of their ids.

use esker_coord_api::{ObjectKind, Table};

use crate::{queues::jobs::MAX_INLINE_BYTES, streams::MAX_OFFSET};

/// The id of the queue that is being copied.
const QUEUE: &str = "(SELECT id FROM esker_queues WHERE name = :object)";
/// The id of the stream that is being copied.
const STREAM: &str = "(SELECT id FROM esker_streams WHERE name = :object)";
/// The condition that a row's `job_id` is a live, dead or done job of the queue.
const IN_QUEUE: &str = "(EXISTS (SELECT 1 FROM esker_jobs WHERE id = job_id AND queue_id = {queue}) \
    OR EXISTS (SELECT 1 FROM esker_dead_jobs WHERE id = job_id AND queue_id = {queue}) \
    OR EXISTS (SELECT 1 FROM esker_done_jobs WHERE id = job_id AND queue_id = {queue}))";

/// The first columns of `Table::Jobs`, which `esker_jobs` has under the same names.
const JOB: &str = "id, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s, \
    dead_letter_retention_s, created_at, expires_at, boundary";

/// The statement that reads a table's rows in order, with the columns of `Table::columns`.
///
/// It continues after a cursor: `:first` is the first column of the last row read, and only `Steps` needs `:second`.
pub(super) fn select(table: Table) -> &'static str {
    match table {
        // `gate` is JSON with the queue's settings and the state of its limits: `slot_second` and `slot_part` say when
        // the rate limit allows the next claim, and `round` counts the rounds of a fair queue. The last column,
        // `options`, has the settings without a column of their own. A null `isolate` marks a queue without a gate.
        Table::Queue => {
            "SELECT ifnull(keeps_journal, 0), ifnull(gate ->> '$.settings.paused', 0), gate ->> '$.settings.concurrency', \
                gate ->> '$.settings.rate.jobs', gate ->> '$.settings.rate.seconds', ifnull(gate ->> '$.settings.fair', 0), \
                iif(gate IS NULL, NULL, ifnull(gate ->> '$.settings.isolate', 1)), ifnull(gate ->> '$.slot_second', 0), \
                ifnull(gate ->> '$.slot_part', 0), ifnull(gate ->> '$.round', 0), nullif(json_remove(json_patch('{}', \
                gate -> '$.settings'), '$.paused', '$.concurrency', '$.rate', '$.fair', '$.isolate'), '{}') \
             FROM esker_queues LEFT JOIN esker_queue_settings ON queue_id = id WHERE name = :object"
        }
        // The subquery `j` has the leading columns, and fetches a large payload from its separate table. The shared
        // form has a state `tenant_waiting`, which SQLite stores as `waiting` with the flag `tenant_waits`.
        Table::Jobs => {
            "SELECT j.*, unique_key, key_until_done, serial_key, serial_limit, in_journal, \
                iif(tenant_waits, 'tenant_waiting', state), token, claimed_at, \
                claim_expires_at, worker, trace_context, turn, sleeps_on, former_key, options \
             FROM (SELECT {job}, last_error, ifnull(payload, (SELECT payload FROM esker_job_payloads WHERE job_id = id)) \
                FROM esker_jobs WHERE id > :first AND +queue_id = {queue}) j \
             CROSS JOIN esker_jobs USING (id) LEFT JOIN esker_job_keys ON job_id = id ORDER BY j.id"
        }
        Table::DeadJobs => {
            "SELECT {columns} FROM esker_dead_jobs WHERE queue_id = {queue} AND id > :first ORDER BY id"
        }
        Table::DoneJobs => {
            "SELECT {columns} FROM esker_done_jobs WHERE +queue_id = {queue} AND id > :first ORDER BY id"
        }
        Table::Steps => {
            "SELECT {columns} FROM esker_job_steps WHERE (job_id, name) > (:first, :second) AND {in_queue} \
             ORDER BY job_id, name"
        }
        Table::Children => {
            "SELECT {columns} FROM esker_job_children WHERE child_id > :first AND {in_queue} ORDER BY child_id"
        }
        Table::Reports => {
            "SELECT {columns} FROM esker_job_reports WHERE job_id > :first AND {in_queue} ORDER BY job_id"
        }
        Table::Crashes => {
            "SELECT {columns} FROM esker_jobs WHERE id > :first AND +queue_id = {queue} AND crash <> 'ahead' \
             ORDER BY id"
        }
        Table::IdempotencyKeys => {
            "SELECT {columns} FROM esker_idempotency_keys WHERE queue_id = {queue} \
             AND idempotency_key > :first ORDER BY idempotency_key"
        }
        Table::Stream => "SELECT last_offset FROM esker_streams WHERE name = :object",
        Table::Events => {
            "SELECT stream_and_offset & {mask}, created_at, key, payload, job_id FROM esker_stream_events \
             WHERE stream_and_offset > ({stream} << 40) + :first AND stream_and_offset <= ({stream} << 40) + {mask} \
             ORDER BY stream_and_offset"
        }
        Table::Consumers => {
            "SELECT {columns} FROM esker_consumers WHERE stream_id = {stream} AND consumer > :first ORDER BY consumer"
        }
        Table::StreamDeletion => "SELECT 1 FROM esker_deleted_streams WHERE stream_id = {stream}",
        Table::Schedule => "SELECT {columns} FROM esker_schedules WHERE name = :object",
        Table::JobIds => "SELECT last_id FROM esker_job_ids",
        Table::Fences => "SELECT {columns} FROM esker_locks WHERE name > :first ORDER BY name",
        Table::Secrets => "SELECT {columns} FROM esker_secrets WHERE name > :first ORDER BY name",
    }
}

/// The statements that write one row.
pub(super) fn inserts(table: Table) -> &'static [&'static str] {
    match table {
        // The second statement rebuilds the JSON of `gate`, unless a null `isolate` says that the queue has none.
        Table::Queue => &[
            "INSERT INTO esker_queues (name, keeps_journal) VALUES (:object, nullif(:keeps_journal, 0)) \
             ON CONFLICT DO UPDATE SET keeps_journal = excluded.keeps_journal",
            "INSERT OR REPLACE INTO esker_queue_settings SELECT {queue}, json_object('settings', json_patch(json_object( \
                'paused', json(iif(:paused, 'true', 'false')), 'concurrency', :concurrency, \
                'rate', json(iif(:rate_jobs IS NULL, NULL, json_object('jobs', :rate_jobs, 'seconds', :rate_seconds))), \
                'fair', json(iif(:fair, 'true', 'false')), 'isolate', json(iif(:isolate, 'true', 'false'))), ifnull(:options, '{}')), \
                'slot_second', :slot_second, 'slot_part', :slot_part, 'round', :round) WHERE :isolate IS NOT NULL",
        ],
        // The job is inserted without `in_journal`, which is set afterwards, so that the journal's trigger does not
        // record it as new. A large payload goes to its own table. Only a job with a key or a tenant has a row in
        // `esker_job_keys`. There, `former_key` is a unique key that the job gave up when it started, and `has_turn`
        // says that the job has a round (`turn`) in a fair queue.
        Table::Jobs => &[
            "INSERT INTO esker_jobs (queue_id, {job}, last_error, payload, state, token, claimed_at, claim_expires_at, worker, \
                trace_context, turn, sleeps_on, options) \
             VALUES ({queue}, {:job}, :last_error, iif(length(:payload) <= {inline}, :payload, NULL), \
                iif(:state = 'tenant_waiting', 'waiting', :state), :token, \
                :claimed_at, :claim_expires_at, :worker, :trace_context, :turn, :sleeps_on, :options)",
            "UPDATE esker_jobs SET in_journal = :in_journal WHERE id = :id AND :in_journal",
            "INSERT INTO esker_job_payloads SELECT :id, :payload WHERE length(:payload) > {inline}",
            "INSERT INTO esker_job_keys (job_id, queue_id, unique_key, key_until_done, serial_key, serial_limit, run_at, waits, \
                former_key, has_turn, tenant, tenant_limit, tenant_waits, key_space) \
             SELECT :id, {queue}, :unique_key, :key_until_done, :serial_key, :serial_limit, :run_at, :state = 'waiting', \
                :former_key, :turn > 0, :options ->> 'tenant', :options ->> 'tenant_limit', \
                iif(:options ->> 'tenant' IS NULL OR :state = 'waiting', NULL, :state = 'tenant_waiting'), key_space \
             FROM esker_queues WHERE name = :object AND coalesce(:unique_key, :serial_key, :former_key, :options ->> 'tenant') IS NOT NULL",
        ],
        Table::DeadJobs => &[
            "INSERT INTO esker_dead_jobs (queue_id, tenant, {columns}) VALUES ({queue}, :options ->> 'tenant', {:columns})",
        ],
        Table::DoneJobs => &[
            "INSERT INTO esker_done_jobs (queue_id, tenant, {columns}) VALUES ({queue}, :options ->> 'tenant', {:columns})",
        ],
        Table::Steps => &["INSERT INTO esker_job_steps ({columns}) VALUES ({:columns})"],
        Table::Children => &["INSERT INTO esker_job_children ({columns}) VALUES ({:columns})"],
        // A report is a job's progress. The random column is the order in which a trigger sweeps the reports of jobs
        // that are gone.
        Table::Reports => &["INSERT INTO esker_job_reports VALUES (:job_id, random(), :progress)"],
        Table::IdempotencyKeys => &["INSERT INTO esker_idempotency_keys VALUES ({queue}, {:columns})"],
        Table::Crashes => &["UPDATE esker_jobs SET crash = :crash WHERE id = :id"],
        Table::Stream => &[
            "INSERT INTO esker_streams (name, last_offset) VALUES (:object, :last_offset) \
            ON CONFLICT DO UPDATE SET last_offset = excluded.last_offset",
        ],
        Table::Events => &["INSERT OR REPLACE INTO esker_stream_events \
            VALUES (({stream} << 40) + :event_offset, :created_at, :key, :payload, :job_id)"],
        Table::Consumers => &["INSERT INTO esker_consumers VALUES ({stream}, {:columns})"],
        Table::StreamDeletion => &["INSERT OR IGNORE INTO esker_deleted_streams VALUES ({stream})"],
        Table::Schedule => &["INSERT INTO esker_schedules (name, {columns}) VALUES (:object, {:columns})"],
        Table::JobIds => &[
            "UPDATE esker_job_ids SET last_id = :last_id, unknown_up_to = :last_id WHERE last_id < :last_id",
        ],
        // A fence only grows. Raising it also takes the lock from its owner.
        Table::Fences => &[
            "INSERT INTO esker_locks (name, fence, expires_at) VALUES (:name, :fence, 0) \
            ON CONFLICT DO UPDATE SET fence = excluded.fence, owner = NULL WHERE fence < excluded.fence",
        ],
        Table::Secrets => &["INSERT OR IGNORE INTO esker_secrets VALUES ({:columns})"],
    }
}

/// The statements that delete an object's rows. The row that maps a queue's or stream's name to its id stays, because
/// other users of the database may have cached that id.
pub(super) fn deletes(kind: ObjectKind) -> &'static [&'static str] {
    match kind {
        ObjectKind::Queue => &[
            "DELETE FROM esker_job_steps WHERE {in_queue}",
            "DELETE FROM esker_job_children WHERE {in_queue}",
            // This also deletes the leftover reports of jobs that no longer exist.
            "DELETE FROM esker_job_reports WHERE {in_queue} OR job_id NOT IN (SELECT id FROM esker_job_progress)",
            "DELETE FROM esker_job_payloads WHERE {in_queue}",
            // The jobs leave their lines together, so that their places go straight to other queues.
            "UPDATE esker_job_keys SET waits = 2, tenant_waits = NULL WHERE queue_id = {queue}",
            "INSERT INTO esker_settle_key SELECT DISTINCT key_space, serial_key, serial_limit FROM esker_job_keys \
             WHERE queue_id = {queue} AND serial_key IS NOT NULL",
            "INSERT INTO esker_settle_tenant SELECT DISTINCT key_space, tenant, tenant_limit FROM esker_job_keys \
             WHERE queue_id = {queue} AND tenant IS NOT NULL",
            "DELETE FROM esker_job_keys WHERE queue_id = {queue}",
            // This keeps the journal's trigger from reacting to the deletions.
            "UPDATE esker_jobs SET in_journal = NULL WHERE in_journal AND queue_id = {queue}",
            "DELETE FROM esker_jobs WHERE queue_id = {queue}",
            "DELETE FROM esker_dead_jobs WHERE queue_id = {queue}",
            "DELETE FROM esker_done_jobs WHERE queue_id = {queue}",
            "DELETE FROM esker_idempotency_keys WHERE queue_id = {queue}",
            "DELETE FROM esker_queue_settings WHERE queue_id = {queue}",
        ],
        ObjectKind::Stream => &[
            "DELETE FROM esker_stream_events WHERE stream_and_offset BETWEEN {stream} << 40 AND ({stream} << 40) + {mask}",
            "DELETE FROM esker_consumers WHERE stream_id = {stream}",
            "DELETE FROM esker_consumer_failures WHERE stream_id = {stream}",
            "DELETE FROM esker_deleted_streams WHERE stream_id = {stream}",
        ],
        ObjectKind::Schedule => &["DELETE FROM esker_schedules WHERE name = :object"],
    }
}

/// Gives the free places of serial keys and tenants to waiting jobs, and wakes the sleeping jobs whose steps have
/// values.
pub(super) const SETTLE: [&str; 3] = [
    "INSERT INTO esker_settle_key SELECT key_space, serial_key, serial_limit FROM esker_job_keys \
     WHERE queue_id = {queue} AND serial_key IS NOT NULL UNION SELECT key_space, serial_key, 1 \
     FROM esker_dead_jobs JOIN esker_queues q ON q.id = queue_id WHERE name = :object AND holds_key",
    "INSERT INTO esker_settle_tenant SELECT DISTINCT key_space, tenant, tenant_limit FROM esker_job_keys \
     WHERE queue_id = {queue} AND tenant_waits IS NOT NULL",
    "INSERT INTO esker_wake_job SELECT id, name, :now FROM esker_jobs JOIN esker_job_steps ON job_id = id \
     WHERE queue_id = {queue} AND sleeps_on <> ''",
];

/// Selects the id if a job of another queue has it.
pub(super) const TAKEN_ID: &str = "SELECT id FROM esker_jobs WHERE id = :id AND queue_id IS NOT {queue} \
    UNION ALL SELECT id FROM esker_dead_jobs WHERE id = :id AND queue_id IS NOT {queue} \
    UNION ALL SELECT id FROM esker_done_jobs WHERE id = :id AND queue_id IS NOT {queue}";

/// Fills in the names in braces. `columns` is the table's comma-separated column list. A colon turns a list into
/// parameters: if `{columns}` is `a, b`, then `{:columns}` is `:a, :b`.
///
/// `{mask}` selects the offset's bits of `stream_and_offset`. `{inline}` is the size of the largest payload that is
/// kept in its job's row.
pub(super) fn expand(template: &str, columns: &str) -> String {
    let as_parameters = |columns: &str| format!(":{}", columns.replace(", ", ", :"));
    template
        .replace("{in_queue}", IN_QUEUE)
        .replace("{queue}", QUEUE)
        .replace("{stream}", STREAM)
        .replace("{job}", JOB)
        .replace("{:job}", &as_parameters(JOB))
        .replace("{columns}", columns)
        .replace("{:columns}", &as_parameters(columns))
        .replace("{mask}", &MAX_OFFSET.to_string())
        .replace("{inline}", &MAX_INLINE_BYTES.to_string())
}
