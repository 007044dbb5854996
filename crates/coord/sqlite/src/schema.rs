//! The SQLite tables of the coordination store, which has streams, job queues, locks and schedules.
//!
//! A new store runs `TABLES`. An older store runs the entries of `SCHEMA.upgrades` from its version on, the first of
//! which leads from version 1 to 2. Both ways must give the same schema, which `schema/current.sql` shows.
//!
//! The SQL files outside `schema/upgrades/` mostly define views with triggers, which act as stored procedures.
//!
//! The tables use these terms:
//!
//! - A *stream* is a log of events, each at an *offset*. A *consumer* saves the offset that it has reached, and a
//!   *trim* deletes old events.
//! - A queue's *journal* is a stream that records each state change of its jobs.
//! - A *claim* is a worker's expiring hold on a job. A *dead* job has failed permanently.
//! - A *unique key* keeps a job from being enqueued twice. If it stops a new job, `standing_id` is the existing one.
//! - Jobs with the same *serial key* run in order, and those of one *tenant* share a concurrency limit.
//! - A job's *boundary* is the due time for which a schedule has enqueued it.
//! - A lock's *fence* is its fencing token.

#[cfg(test)]
mod query_plans;

use esker_db_sqlite::Schema;

/// The upgrade to version 12, which also creates views. It is a macro because `concat!` accepts no constants.
///
/// A view's file has only its current form, which may need the current tables. An upgrade that changes a view
/// therefore moves that view's file from this list into its own entry of `SCHEMA.upgrades`.
macro_rules! to_version_12 {
    () => {
        concat!(
            include_str!("schema/upgrades/11_to_12.sql"),
            include_str!("queues/keys.sql"),
            include_str!("queues/tenants.sql"),
            include_str!("schema/plain.sql"),
            include_str!("queues/ack.sql"),
            include_str!("workflows/steps.sql"),
            include_str!("queues/changes.sql")
        )
    };
}

macro_rules! to_version_16 {
    () => {
        concat!(
            include_str!("schema/upgrades/15_to_16_consumers.sql"),
            include_str!("schema/upgrades/15_to_16_locks.sql"),
            include_str!("schema/upgrades/15_to_16_publish_events.sql")
        )
    };
}

/// The tables of the coordination store, for [`Database::open`](crate::Database::open).
pub const SCHEMA: Schema = Schema {
    component: "coord",
    tables: TABLES,
    upgrades: &[
        include_str!("schema/upgrades/1_to_2.sql"),
        include_str!("schema/upgrades/2_to_3.sql"),
        include_str!("schema/upgrades/3_to_4.sql"),
        concat!(
            include_str!("schema/upgrades/4_to_5.sql"),
            include_str!("queues/key_table.sql")
        ),
        // Version 6 only changed a view, and the upgrade to version 12 creates the views anew.
        "",
        concat!(
            include_str!("schema/secrets.sql"),
            include_str!("schema/upgrades/6_to_7.sql")
        ),
        include_str!("schema/upgrades/7_to_8.sql"),
        // Version 9 only changed a view too.
        "",
        include_str!("schema/upgrades/9_to_10.sql"),
        include_str!("schema/upgrades/10_to_11.sql"),
        to_version_12!(),
        include_str!("schema/upgrades/12_to_13.sql"),
        include_str!("schema/upgrades/13_to_14.sql"),
        concat!(
            include_str!("schema/upgrades/14_to_15.sql"),
            include_str!("queues/enqueue.sql"),
            include_str!("queues/idempotency.sql")
        ),
        to_version_16!(),
    ],
};

/// The SQL that creates a new store at the current version.
///
/// Other tables refer to a queue or a stream by its integer id, which is shorter than the name.
///
/// Every job pays for the indexes of its table, so they are few and small:
///
/// - `esker_jobs_claimable` has the jobs without a current claim, in the order in which workers claim them. It is
///   created in `7_to_8.sql`.
/// - `esker_jobs_claimed` has the jobs with a claim, even an expired one, by the claim's deadline. Jobs with the same
///   deadline are in the order in which workers claim them.
/// - `esker_jobs_expiring` has the jobs with an expiry.
///
/// Dead jobs have a table of their own, so that claims do not meet them. Large payloads have one too, so that a claim
/// rewrites a small row.
///
/// A new store also runs the upgrades at the end of this text, so later columns are explained in `schema/upgrades/`.
const TABLES: &str = concat!(
    "
    CREATE TABLE esker_streams (
        id INTEGER PRIMARY KEY,
        name TEXT NOT NULL UNIQUE,
        -- The newest offset ever assigned. Trims do not change it (CS-03).
        last_offset INTEGER NOT NULL DEFAULT 0
    ) STRICT;
    CREATE TABLE esker_stream_events (
        -- The stream's id in the bits from 40 up, the event's offset in the 40 bits below.
        stream_and_offset INTEGER PRIMARY KEY,
        created_at INTEGER NOT NULL,
        key TEXT,
        payload BLOB NOT NULL,
        -- The job, if this is a change in the journal of its queue.
        job_id INTEGER
    ) STRICT;
    CREATE TABLE esker_consumers (
        stream_id INTEGER NOT NULL,
        consumer TEXT NOT NULL,
        saved_offset INTEGER NOT NULL,
        PRIMARY KEY (stream_id, consumer)
    ) STRICT, WITHOUT ROWID;

    CREATE TABLE esker_queues (
        id INTEGER PRIMARY KEY,
        name TEXT NOT NULL UNIQUE,
        -- 1 if new jobs are in the queue's journal.
        keeps_journal INTEGER
    ) STRICT;
    -- One row with the newest id ever assigned to a job, so that no id is used twice.
    CREATE TABLE esker_job_ids (
        last_id INTEGER NOT NULL,
        -- The job that kept its unique key from the last one that was enqueued in SQL.
        standing_id INTEGER
    ) STRICT;
    INSERT INTO esker_job_ids VALUES (0, NULL);
    CREATE TABLE esker_jobs (
        id INTEGER PRIMARY KEY,
        queue_id INTEGER NOT NULL,
        priority INTEGER NOT NULL,
        run_at INTEGER NOT NULL,
        attempts INTEGER NOT NULL,
        -- These four are the claim. They are null while the job is pending. An expired claim stays until the next.
        claim_expires_at INTEGER,
        claimed_at INTEGER,
        token INTEGER,
        worker TEXT,
        max_attempts INTEGER NOT NULL,
        visibility_timeout_s INTEGER NOT NULL,
        backoff_base_s INTEGER NOT NULL,
        dead_letter_retention_s INTEGER,
        created_at INTEGER NOT NULL,
        expires_at INTEGER,
        boundary INTEGER,
        last_error TEXT,
        -- pending, processing, final_attempt, expired_claim, or waiting for others with the serial key or the tenant.
        state TEXT NOT NULL DEFAULT 'pending',
        -- Null if the payload is in esker_job_payloads.
        payload BLOB,
        in_journal INTEGER,
        trace_context TEXT
    ) STRICT;
    CREATE INDEX esker_jobs_claimed ON esker_jobs (queue_id, state, claim_expires_at, priority DESC, run_at)
        WHERE claim_expires_at IS NOT NULL;
    CREATE INDEX esker_jobs_expiring ON esker_jobs (queue_id, state, expires_at) WHERE expires_at IS NOT NULL;
    CREATE TABLE esker_job_payloads (
        job_id INTEGER PRIMARY KEY,
        payload BLOB NOT NULL
    ) STRICT;
    CREATE TABLE esker_dead_jobs (
        id INTEGER PRIMARY KEY,
        queue_id INTEGER NOT NULL,
        priority INTEGER NOT NULL,
        run_at INTEGER NOT NULL,
        attempts INTEGER NOT NULL,
        max_attempts INTEGER NOT NULL,
        visibility_timeout_s INTEGER NOT NULL,
        backoff_base_s INTEGER NOT NULL,
        dead_letter_retention_s INTEGER,
        created_at INTEGER NOT NULL,
        expires_at INTEGER,
        boundary INTEGER,
        last_error TEXT NOT NULL,
        died_at INTEGER NOT NULL,
        -- The end of the retention.
        delete_at INTEGER,
        payload BLOB NOT NULL,
        serial_key TEXT,
        serial_limit INTEGER,
        in_journal INTEGER
    ) STRICT;
    CREATE INDEX esker_dead_jobs_queue ON esker_dead_jobs (queue_id);
    CREATE INDEX esker_dead_jobs_retention ON esker_dead_jobs (queue_id, delete_at) WHERE delete_at IS NOT NULL;

    CREATE TABLE esker_locks (
        name TEXT PRIMARY KEY NOT NULL,
        -- The newest fence. The row stays after a release, so that the fence only grows (CL-03).
        fence INTEGER NOT NULL,
        owner TEXT,
        expires_at INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX esker_locks_held ON esker_locks (expires_at) WHERE owner IS NOT NULL;

    CREATE TABLE esker_schedules (
        id INTEGER PRIMARY KEY,
        name TEXT NOT NULL UNIQUE,
        spec TEXT NOT NULL,
        next_at INTEGER NOT NULL,
        queue TEXT NOT NULL,
        priority INTEGER NOT NULL,
        expires_s INTEGER,
        max_attempts INTEGER NOT NULL,
        visibility_timeout_s INTEGER NOT NULL,
        backoff_base_s INTEGER NOT NULL,
        dead_letter_retention_s INTEGER,
        payload BLOB NOT NULL,
        -- The keys of the jobs, as JSON.
        keys TEXT
    ) STRICT;
    CREATE INDEX esker_schedules_next ON esker_schedules (next_at);
",
    include_str!("queues/key_table.sql"),
    include_str!("schema/secrets.sql"),
    include_str!("schema/upgrades/7_to_8.sql"),
    include_str!("schema/upgrades/9_to_10.sql"),
    include_str!("schema/upgrades/10_to_11.sql"),
    to_version_12!(),
    include_str!("schema/upgrades/12_to_13.sql"),
    include_str!("schema/upgrades/13_to_14.sql"),
    include_str!("schema/upgrades/14_to_15.sql"), include_str!("queues/enqueue.sql"), include_str!("queues/idempotency.sql"),
    to_version_16!()
);

/// Opens a database in memory with these tables, and with those that `esker_db_sqlite` keeps for itself.
#[cfg(test)]
pub(crate) fn in_memory() -> rusqlite::Connection {
    use esker_db_sqlite::internal;

    let conn = rusqlite::Connection::open_in_memory().unwrap();
    for schema in [internal::WAKES, internal::HISTORY, SCHEMA] {
        conn.execute_batch(schema.tables).unwrap();
    }
    conn
}
