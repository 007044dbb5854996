//! The rows of the store in the form that all engines share (CX-15).
//!
//! A statement names the columns of its table as `:column`, and the queue, stream or schedule as `:object`.
//!
//! Copying a store between engines reads and writes these rows. A `Table` is a logical table with fixed columns,
//! which may span several SQLite tables. An *object* is the queue, stream or schedule to which rows belong. The copy
//! clears an object, writes its rows, and then *settles* a queue: it decides which waiting jobs can go on.
//!
//! The statements are templates, in which `expand` replaces the names in braces. An event's key is its stream's id
//! shifted left by 40 bits, plus its offset. A unary `+` before a column keeps SQLite from using an index for it, so
//! that the rows are read in the order of their ids. An insert into a view, such as `esker_settle_key`, calls that
//! view's trigger like a procedure.

use esker_coord_api::{
    BoxFuture, Name, Result, channels,
    internal::{Cell, LaggingCounter, ObjectKind, PAGE_BYTES, PAGE_ROWS, Row, Table, Tables},
};
use esker_db_sqlite::internal::jump;
use rusqlite::{
    Connection, OptionalExtension, Statement,
    types::{Null, ValueRef},
};

use super::counters;
use crate::{
    Error, SqliteEngine,
    queues::{jobs::MAX_INLINE_BYTES, journal},
    streams::MAX_OFFSET,
};

const QUEUE: &str = "(SELECT id FROM esker_queues WHERE name = :object)";
const STREAM: &str = "(SELECT id FROM esker_streams WHERE name = :object)";
/// The condition that a row's `job_id` is a live, dead or done job of the queue.
const IN_QUEUE: &str = "(EXISTS (SELECT 1 FROM esker_jobs WHERE id = job_id AND queue_id = {queue}) \
    OR EXISTS (SELECT 1 FROM esker_dead_jobs WHERE id = job_id AND queue_id = {queue}) \
    OR EXISTS (SELECT 1 FROM esker_done_jobs WHERE id = job_id AND queue_id = {queue}))";

/// The columns that live and dead jobs have in the same place.
const JOB: &str = "id, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s, \
    dead_letter_retention_s, created_at, expires_at, boundary";

/// The statement that reads the rows after the cursor `:first`, `:second`, in order.
fn select(table: Table) -> &'static str {
    match table {
        // `gate` is JSON with the queue's settings and the state of its limits. The last column has the settings
        // without a column of their own. `isolate` is null only for a queue without a gate.
        Table::Queue => {
            "SELECT ifnull(keeps_journal, 0), ifnull(gate ->> '$.settings.paused', 0), gate ->> '$.settings.concurrency', \
                gate ->> '$.settings.rate.jobs', gate ->> '$.settings.rate.seconds', ifnull(gate ->> '$.settings.fair', 0), \
                iif(gate IS NULL, NULL, ifnull(gate ->> '$.settings.isolate', 1)), ifnull(gate ->> '$.slot_second', 0), \
                ifnull(gate ->> '$.slot_part', 0), ifnull(gate ->> '$.round', 0), nullif(json_remove(json_patch('{}', \
                gate -> '$.settings'), '$.paused', '$.concurrency', '$.rate', '$.fair', '$.isolate'), '{}') \
             FROM esker_queues LEFT JOIN esker_queue_settings ON queue_id = id WHERE name = :object"
        }
        // The shared form has a state `tenant_waiting`, which SQLite stores as `waiting` with the flag
        // `tenant_waits`.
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
            "SELECT {columns} FROM esker_jobs WHERE id > :first AND +queue_id = {queue} AND crash IS NOT NULL \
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
fn inserts(table: Table) -> &'static [&'static str] {
    match table {
        Table::Queue => &[
            "INSERT INTO esker_queues (name, keeps_journal) VALUES (:object, nullif(:keeps_journal, 0)) \
             ON CONFLICT DO UPDATE SET keeps_journal = excluded.keeps_journal",
            "INSERT OR REPLACE INTO esker_queue_settings SELECT {queue}, json_object('settings', json_patch(json_object( \
                'paused', json(iif(:paused, 'true', 'false')), 'concurrency', :concurrency, \
                'rate', json(iif(:rate_jobs IS NULL, NULL, json_object('jobs', :rate_jobs, 'seconds', :rate_seconds))), \
                'fair', json(iif(:fair, 'true', 'false')), 'isolate', json(iif(:isolate, 'true', 'false'))), ifnull(:options, '{}')), \
                'slot_second', :slot_second, 'slot_part', :slot_part, 'round', :round) WHERE :isolate IS NOT NULL",
        ],
        // The job enters its journal afterwards, so that the trigger for new jobs stays silent.
        Table::Jobs => &[
            "INSERT INTO esker_jobs (queue_id, {job}, last_error, payload, state, token, claimed_at, claim_expires_at, worker, \
                trace_context, turn, sleeps_on, options) \
             VALUES ({queue}, {:job}, :last_error, iif(length(:payload) <= {inline}, :payload, NULL), \
                iif(:state = 'tenant_waiting', 'waiting', :state), :token, \
                :claimed_at, :claim_expires_at, :worker, :trace_context, :turn, :sleeps_on, :options)",
            "UPDATE esker_jobs SET in_journal = :in_journal WHERE id = :id AND :in_journal",
            "INSERT INTO esker_job_payloads SELECT :id, :payload WHERE length(:payload) > {inline}",
            "INSERT INTO esker_job_keys (job_id, queue_id, unique_key, key_until_done, serial_key, serial_limit, run_at, waits, \
                former_key, has_turn, tenant, tenant_limit, tenant_waits) \
             SELECT :id, {queue}, :unique_key, :key_until_done, :serial_key, :serial_limit, :run_at, :state = 'waiting', \
                :former_key, :turn <> 0, :options ->> 'tenant', :options ->> 'tenant_limit', \
                iif(:options ->> 'tenant' IS NULL OR :state = 'waiting', NULL, :state = 'tenant_waiting') \
             WHERE coalesce(:unique_key, :serial_key, :former_key, :options ->> 'tenant') IS NOT NULL",
        ],
        Table::DeadJobs => {
            &["INSERT INTO esker_dead_jobs (queue_id, {columns}) VALUES ({queue}, {:columns})"]
        }
        Table::DoneJobs => {
            &["INSERT INTO esker_done_jobs (queue_id, {columns}) VALUES ({queue}, {:columns})"]
        }
        Table::Steps => &["INSERT INTO esker_job_steps ({columns}) VALUES ({:columns})"],
        Table::Children => &["INSERT INTO esker_job_children ({columns}) VALUES ({:columns})"],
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
        Table::JobIds => &["UPDATE esker_job_ids SET last_id = :last_id WHERE last_id < :last_id"],
        Table::Fences => &[
            "INSERT INTO esker_locks (name, fence, expires_at) VALUES (:name, :fence, 0) \
            ON CONFLICT DO UPDATE SET fence = excluded.fence, owner = NULL WHERE fence < excluded.fence",
        ],
        Table::Secrets => &["INSERT OR IGNORE INTO esker_secrets VALUES ({:columns})"],
    }
}

/// The statements that delete an object's rows. The row with its name stays, because other handles know its id.
fn deletes(kind: ObjectKind) -> &'static [&'static str] {
    match kind {
        ObjectKind::Queue => &[
            "DELETE FROM esker_job_steps WHERE {in_queue}",
            "DELETE FROM esker_job_children WHERE {in_queue}",
            "DELETE FROM esker_job_reports WHERE {in_queue} OR job_id NOT IN (SELECT id FROM esker_job_progress)",
            "DELETE FROM esker_job_payloads WHERE {in_queue}",
            // This update, and that of `in_journal`, keep the triggers from reacting to the deletions.
            "UPDATE esker_job_keys SET tenant_waits = NULL WHERE queue_id = {queue} AND tenant_waits IS NOT NULL",
            "DELETE FROM esker_job_keys WHERE queue_id = {queue}",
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

/// Gives the free slots of serial keys and tenants to waiting jobs, and wakes the sleeping jobs whose steps have
/// values.
const SETTLE: [&str; 3] = [
    "INSERT INTO esker_settle_key SELECT DISTINCT queue_id, serial_key, serial_limit FROM esker_job_keys \
     WHERE queue_id = {queue} AND serial_key IS NOT NULL",
    "INSERT INTO esker_settle_tenant SELECT DISTINCT queue_id, tenant FROM esker_job_keys \
     WHERE queue_id = {queue} AND tenant_waits IS NOT NULL",
    "INSERT INTO esker_wake_job SELECT id, name, :now FROM esker_jobs JOIN esker_job_steps ON job_id = id \
     WHERE queue_id = {queue} AND sleeps_on <> ''",
];

/// Selects the id if a job of another queue has it.
const TAKEN_ID: &str = "SELECT id FROM esker_jobs WHERE id = :id AND queue_id IS NOT {queue} \
    UNION ALL SELECT id FROM esker_dead_jobs WHERE id = :id AND queue_id IS NOT {queue} \
    UNION ALL SELECT id FROM esker_done_jobs WHERE id = :id AND queue_id IS NOT {queue}";

/// Fills in the parts in braces.
fn expand(template: &str, columns: &str) -> String {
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

/// A statement, and the position of each of its parameters among some values.
struct Prepared<'c> {
    statement: Statement<'c>,
    positions: Vec<usize>,
}

impl<'c> Prepared<'c> {
    /// Prepares a statement whose values have these `names`. Any other parameter is `:object`. It gets the position
    /// `usize::MAX`, for which `bind` finds no value and uses the object's name.
    fn new(conn: &'c Connection, sql: &str, names: &[&str]) -> rusqlite::Result<Self> {
        let statement = conn.prepare(sql)?;
        let position = |index| {
            let wanted = statement.parameter_name(index).and_then(|name| name.get(1..));
            names
                .iter()
                .position(|name| Some(*name) == wanted)
                .unwrap_or(usize::MAX)
        };
        let positions = (1..=statement.parameter_count()).map(position).collect();
        Ok(Self { statement, positions })
    }

    fn bind(&mut self, object: &str, values: &[Cell]) -> rusqlite::Result<&mut Statement<'c>> {
        for (index, position) in (1..).zip(&self.positions) {
            match values.get(*position) {
                None => self.statement.raw_bind_parameter(index, object),
                Some(Cell::Null) => self.statement.raw_bind_parameter(index, Null),
                Some(Cell::Integer(number)) => self.statement.raw_bind_parameter(index, *number),
                Some(Cell::Text(text)) => self.statement.raw_bind_parameter(index, &**text),
                Some(Cell::Bytes(bytes)) => self.statement.raw_bind_parameter(index, &**bytes),
            }?;
        }
        Ok(&mut self.statement)
    }
}

/// Converts a value. No column has floating-point numbers.
fn cell(value: ValueRef<'_>) -> Cell {
    match value {
        ValueRef::Null | ValueRef::Real(_) => Cell::Null,
        ValueRef::Integer(number) => Cell::Integer(number),
        ValueRef::Text(text) => Cell::Text(String::from_utf8_lossy(text).into_owned()),
        ValueRef::Blob(bytes) => Cell::Bytes(bytes.to_vec()),
    }
}

/// Reads one page of an object's rows, after the cursor.
fn read(conn: &Connection, table: Table, object: &str, after: &[Cell; 2]) -> Result<Vec<Row>, Error> {
    let columns: Vec<_> = table.columns().collect();
    let sql = expand(select(table), &columns.join(", "));
    let mut prepared = Prepared::new(conn, &sql, &["first", "second"])?;
    let mut rows = prepared.bind(object, after)?.raw_query();

    let mut page = Vec::new();
    let mut bytes = 0;
    while page.len() < PAGE_ROWS
        && bytes < PAGE_BYTES
        && let Some(row) = rows.next()?
    {
        let cells = (0..columns.len()).map(|index| row.get_ref(index).map(cell));
        let row: Row = cells.collect::<Result<_, _>>()?;
        bytes += row.iter().map(|cell| cell.bytes().len()).sum::<usize>();
        page.push(row);
    }
    Ok(page)
}

fn write(conn: &Connection, table: Table, object: &str, rows: &[Row]) -> Result<(), Error> {
    let columns: Vec<_> = table.columns().collect();

    // A journal needs its triggers, which a store gets only when it first keeps one.
    let flag = columns.iter().position(|name| name.ends_with("_journal"));
    if flag.is_some_and(|flag| rows.iter().any(|row| row[flag] == Cell::Integer(1))) {
        journal::add_triggers(conn)?;
    }

    for template in inserts(table) {
        let mut prepared = Prepared::new(conn, &expand(template, &columns.join(", ")), &columns)?;
        for row in rows {
            prepared.bind(object, row)?.raw_execute()?;
        }
    }
    Ok(())
}

/// Runs statements whose only parameters are `:object` and `:now`.
fn run_each(conn: &Connection, templates: &[&str], object: &str, now: i64) -> Result<(), Error> {
    for template in templates {
        let mut prepared = Prepared::new(conn, &expand(template, ""), &["now"])?;
        prepared.bind(object, &[Cell::Integer(now)])?.raw_execute()?;
    }
    Ok(())
}

impl Tables for SqliteEngine {
    fn names(&self, kind: ObjectKind) -> BoxFuture<'_, Result<Vec<String>>> {
        let sql = format!("SELECT name FROM esker_{}s ORDER BY name", kind.name());
        self.read_at(move |snapshot, _| {
            let mut statement = snapshot.connection().prepare(&sql)?;
            let names = statement.query_map([], |row| row.get(0))?;
            Ok(names.collect::<Result<_, _>>()?)
        })
    }

    fn read(&self, table: Table, name: String, after: [Cell; 2]) -> BoxFuture<'_, Result<Vec<Row>>> {
        self.read_at(move |snapshot, _| read(snapshot.connection(), table, &name, &after))
    }

    fn write(&self, table: Table, name: String, rows: Vec<Row>) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| write(tx.connection(), table, &name, &rows))
    }

    fn taken_id(&self, queue: String, ids: Vec<i64>) -> BoxFuture<'_, Result<Option<i64>>> {
        self.read_at(move |snapshot, _| {
            let mut statement = snapshot.connection().prepare(&expand(TAKEN_ID, ""))?;
            let taken = |id| {
                statement
                    .query_row((id, &queue), |row| row.get(0))
                    .optional()
                    .transpose()
            };
            Ok(ids.into_iter().find_map(taken).transpose()?)
        })
    }

    fn clear(&self, kind: ObjectKind, name: String) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| run_each(tx.connection(), deletes(kind), &name, now))
    }

    fn settle(&self, queue: String) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| {
            run_each(tx.connection(), &SETTLE, &queue, now)?;
            tx.wake(&channels::queue(&Name::trusted(queue)));
            Ok(())
        })
    }

    fn jump(&self) -> BoxFuture<'_, Result<()>> {
        // Moves all counters past the values that a restore may have lost.
        Box::pin(async { Ok(jump(self.database()).await.map_err(Error::from)?) })
    }

    fn check_counters(&self, repair: bool) -> BoxFuture<'_, Result<Vec<LaggingCounter>>> {
        if repair {
            self.write_at(|tx, _| counters::repair(tx.connection()))
        } else {
            self.read_at(|snapshot, _| counters::lagging(snapshot.connection()))
        }
    }

    fn replace_secret(&self, name: String, secret: Vec<u8>) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, _| {
            tx.connection().execute(
                "INSERT OR REPLACE INTO esker_secrets VALUES (?1, ?2)",
                (name, secret),
            )?;
            Ok(())
        })
    }

    fn max_offset(&self) -> i64 {
        MAX_OFFSET
    }
}
