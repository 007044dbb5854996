//! Maps each logical [`Table`] of a copy to this engine's tables (CX-15).
//!
//! `$1` is the name of the queue, stream or schedule. `JobIds`, `Fences` and `Secrets` belong to the whole store, and ignore it. A
//! read returns one page after the cursor in `$2` and `$3`. A write gets one array for each column, which become the rows `r`.
//!
//! This file fills in `{in_queue}` and `{columns}`.

use esker_coord_api::{ColumnType, ObjectKind, PAGE_BYTES, PAGE_ROWS, Table};

/// The condition that a row's `job_id` is a live, dead or done job of the queue `$1`.
const IN_QUEUE: &str = "(EXISTS (SELECT FROM {schema}.jobs j WHERE j.id = job_id AND j.queue = $1) \
    OR EXISTS (SELECT FROM {schema}.dead_jobs d WHERE d.id = job_id AND d.queue = $1) \
    OR EXISTS (SELECT FROM {schema}.done_jobs d WHERE d.id = job_id AND d.queue = $1))";

/// The columns of type `boolean`, which are 0 or 1 in the shared form.
const FLAGS: [&str; 10] = [
    "keeps_journal",
    "paused",
    "fair",
    "isolate",
    "key_until_done",
    "holds_key",
    "in_journal",
    "has_children",
    "has_ended",
    "is_unreadable",
];

/// The text after `FROM` that selects a table's rows after the cursor, in order.
fn source(table: Table) -> &'static str {
    match table {
        // A queue may have a row in `queues`, in `queue_settings`, or in both. The aggregate always yields one row to
        // join with, and the condition drops that row if neither table has the queue.
        Table::Queue => {
            "(SELECT coalesce(bool_or(keeps_journal), false) AS keeps_journal, count(*) FROM {schema}.queues WHERE name = $1) q \
             LEFT JOIN {schema}.queue_settings s ON queue = $1 WHERE count > 0 OR queue IS NOT NULL"
        }
        Table::Jobs => "{schema}.jobs j WHERE queue = $1 AND id > $2 ORDER BY id",
        Table::DeadJobs => "{schema}.dead_jobs WHERE queue = $1 AND id > $2 ORDER BY id",
        Table::DoneJobs => "{schema}.done_jobs WHERE queue = $1 AND id > $2 ORDER BY id",
        Table::Steps => {
            "{schema}.job_steps WHERE (job_id, name) > ($2, $3) AND {in_queue} ORDER BY job_id, name"
        }
        Table::Children => "{schema}.job_children WHERE child_id > $2 AND {in_queue} ORDER BY child_id",
        Table::Reports => "{schema}.job_reports WHERE job_id > $2 AND {in_queue} ORDER BY job_id",
        // The shared form keeps a job's record of worker crashes in a table of its own. In PostgreSQL it is a column.
        Table::Crashes => "{schema}.jobs WHERE queue = $1 AND id > $2 AND crash IS NOT NULL ORDER BY id",
        Table::IdempotencyKeys => {
            "{schema}.idempotency_keys WHERE queue = $1 AND idempotency_key > $2 ORDER BY idempotency_key"
        }
        Table::Stream => "{schema}.streams WHERE name = $1",
        Table::Events => {
            "{schema}.stream_events WHERE stream = $1 AND event_offset > $2 ORDER BY event_offset"
        }
        // If a consumer's name is too long for an index, `consumer` has a shorter key and `long_name` has the name.
        Table::Consumers => {
            "(SELECT coalesce(long_name, consumer) COLLATE \"C\" AS consumer, saved_offset, version, \
                paused::int::bigint AS paused FROM {schema}.consumers WHERE stream = $1) c WHERE consumer > $2 ORDER BY consumer"
        }
        Table::StreamDeletion => {
            "(SELECT 1::bigint AS is_deleted FROM {schema}.deleted_streams WHERE name = $1) d"
        }
        Table::Schedule => "{schema}.schedules WHERE name = $1",
        Table::JobIds => "(SELECT {schema}.last_job_id() AS last_id) s",
        Table::Fences => "{schema}.locks WHERE name > $2 ORDER BY name",
        Table::Secrets => "{schema}.secrets WHERE name > $2 ORDER BY name",
    }
}

/// Returns the SQL that writes the rows `r`. It follows `WITH r AS (…)`, so a leading comma adds to that `WITH`.
fn insert(table: Table) -> &'static str {
    match table {
        Table::Queue => {
            // This replaces the row in `queues`, and adds the row in `queue_settings`. A null in the setting `isolate`
            // means that the source had no row of settings.
            ", old AS (DELETE FROM {schema}.queues WHERE name = $1), \
             new AS (INSERT INTO {schema}.queues SELECT $1, nullif(keeps_journal, false) FROM r) \
             INSERT INTO {schema}.queue_settings SELECT $1, paused, concurrency, rate_jobs, rate_seconds, fair, isolate, \
                slot_second, slot_part, round, options FROM r WHERE isolate IS NOT NULL"
        }
        // `notes_end` makes the end of a job do extra work, such as cleaning up its steps and telling its parent.
        // Whether a job needs that depends on tables that are copied later, so it is set for every job.
        Table::Jobs => {
            "INSERT INTO {schema}.jobs (queue, notes_end, tenant, tenant_limit, {columns}) \
             SELECT $1, true, {schema}.tenant(options), {schema}.tenant_limit(options), * FROM r"
        }
        Table::DoneJobs => "INSERT INTO {schema}.done_jobs (queue, {columns}) SELECT $1, * FROM r",
        Table::DeadJobs => "INSERT INTO {schema}.dead_jobs (queue, {columns}) SELECT $1, * FROM r",
        Table::Steps => "INSERT INTO {schema}.job_steps ({columns}) SELECT * FROM r",
        Table::Children => "INSERT INTO {schema}.job_children ({columns}) SELECT * FROM r",
        Table::Reports => "INSERT INTO {schema}.job_reports ({columns}) SELECT * FROM r",
        Table::IdempotencyKeys => {
            "INSERT INTO {schema}.idempotency_keys (queue, {columns}) SELECT $1, * FROM r"
        }
        Table::Crashes => "UPDATE {schema}.jobs j SET crash = r.crash FROM r WHERE j.id = r.id",
        Table::Stream => {
            "INSERT INTO {schema}.streams (name, last_offset) SELECT $1, * FROM r \
             ON CONFLICT (name) DO UPDATE SET last_offset = excluded.last_offset"
        }
        Table::Events => {
            "INSERT INTO {schema}.stream_events (stream, {columns}) SELECT $1, * FROM r \
             ON CONFLICT (stream, event_offset) DO UPDATE SET key = excluded.key, payload = excluded.payload"
        }
        // `tables::write` passes the consumers' keys as an extra array, `$4`, which is not part of `r`.
        Table::Consumers => {
            "INSERT INTO {schema}.consumers (stream, consumer, long_name, saved_offset, version, paused) \
             SELECT $1, key, nullif(consumer, key), saved_offset, version, paused <> 0 \
             FROM unnest($2, $3, $4, $5, $6) AS c(consumer, saved_offset, version, paused, key)"
        }
        Table::StreamDeletion => {
            "INSERT INTO {schema}.deleted_streams SELECT $1 FROM r ON CONFLICT DO NOTHING"
        }
        Table::Schedule => "INSERT INTO {schema}.schedules (name, {columns}) SELECT $1, * FROM r",
        // A row in `job_id_marks` records that the ids up to it are used. A trigger then advances the id sequence.
        Table::JobIds => {
            "INSERT INTO {schema}.job_id_marks (id) SELECT last_id FROM r, {schema}.forget_ends(last_id) \
             WHERE last_id > {schema}.last_job_id()"
        }
        // Only the fence is copied, so the lock arrives without a holder. An existing fence is never lowered.
        Table::Fences => {
            "INSERT INTO {schema}.locks AS l (name, fence, expires_at) SELECT *, 0 FROM r \
             ON CONFLICT (name) DO UPDATE SET fence = excluded.fence, owner = NULL WHERE l.fence < excluded.fence"
        }
        Table::Secrets => "INSERT INTO {schema}.secrets SELECT * FROM r ON CONFLICT DO NOTHING",
    }
}

/// The statement that deletes an object's rows.
pub(super) fn delete_sql(kind: ObjectKind) -> String {
    let template = match kind {
        // `queue_of` is null for a job that is gone, so this also deletes the progress reports that have no job.
        ObjectKind::Queue => {
            "WITH steps AS (DELETE FROM {schema}.job_steps WHERE {in_queue}), \
             children AS (DELETE FROM {schema}.job_children WHERE {in_queue}), \
             reports AS (DELETE FROM {schema}.job_reports WHERE coalesce({schema}.queue_of(job_id), $1) = $1), \
             keys AS (DELETE FROM {schema}.idempotency_keys WHERE queue = $1), \
             live AS (DELETE FROM {schema}.jobs j WHERE queue = $1 \
                RETURNING CASE WHEN coalesce(serial_key, tenant) IS NOT NULL THEN {schema}.leave_key(j)::text END), \
             batches AS (DELETE FROM {schema}.batch_claims WHERE queue = $1), \
             dead AS (DELETE FROM {schema}.dead_jobs WHERE queue = $1), \
             done AS (DELETE FROM {schema}.done_jobs WHERE queue = $1) \
             DELETE FROM {schema}.queue_settings WHERE queue = $1"
        }
        ObjectKind::Stream => {
            "WITH events AS (DELETE FROM {schema}.stream_events WHERE stream = $1), \
             failures AS (DELETE FROM {schema}.consumer_failures WHERE stream = $1), \
             deletion AS (DELETE FROM {schema}.deleted_streams WHERE name = $1) \
             DELETE FROM {schema}.consumers WHERE stream = $1"
        }
        ObjectKind::Schedule => "DELETE FROM {schema}.schedules WHERE name = $1",
    };
    template.replace("{in_queue}", IN_QUEUE)
}

/// Calls `text` with each column's index and name, and joins the results with commas.
fn each_column(table: Table, text: impl Fn(usize, &str) -> String) -> String {
    let texts = table
        .columns()
        .enumerate()
        .map(|(index, column)| text(index, column));
    texts.collect::<Vec<_>>().join(", ")
}

/// Builds the query for one page of a table.
pub(super) fn select_sql(table: Table) -> String {
    let values = each_column(table, |_, column| {
        let cast = if FLAGS.contains(&column) {
            "::int::bigint"
        } else {
            ""
        };
        // A queue may have no row of settings. Its required columns then read as 0.
        let is_optional =
            ["concurrency", "rate_jobs", "rate_seconds", "isolate", "options"].contains(&column);
        match (table, column) {
            (Table::Queue, _) if !is_optional => format!("coalesce({column}{cast}, 0) AS {column}"),
            (Table::Jobs, "state") => "{schema}.state_of(j) AS state".to_owned(),
            (Table::Jobs, "claim_expires_at") => "{schema}.deadline(j) AS claim_expires_at".to_owned(),
            _ => format!("{column}{cast} AS {column}"),
        }
    });

    let rows = source(table).replace("{in_queue}", IN_QUEUE);
    let page = format!("SELECT {values} FROM {rows} LIMIT {PAGE_ROWS}");

    // If the table has a column of bytes, a page also ends with the row at which their total reaches `PAGE_BYTES`.
    let mut columns = table.columns().zip(table.types());
    match columns.find(|(_, of)| *of == ColumnType::Bytes) {
        None => page,
        Some((bytes, _)) => format!(
            "SELECT * FROM (SELECT *, sum(octet_length({bytes})) OVER (ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) \
             AS bytes_before FROM ({page}) page) summed WHERE coalesce(bytes_before, 0) < {PAGE_BYTES}"
        ),
    }
}

/// Builds the statement that writes rows. The columns' arrays begin at `$2`, after the object's name.
pub(super) fn insert_sql(table: Table) -> String {
    let columns = each_column(table, |_, column| column.to_owned());
    let arrays = each_column(table, |index, _| format!("${}", index + 2));
    let values = each_column(table, |_, column| {
        if FLAGS.contains(&column) {
            format!("{column} <> 0 AS {column}")
        } else {
            column.to_owned()
        }
    });
    let insert = insert(table).replace("{columns}", &columns);
    format!("WITH r AS (SELECT {values} FROM unnest({arrays}) AS u({columns})) {insert}")
}
