//! The schema of the job store on PostgreSQL.
//!
//! To change a table, edit `schema/tables.sql`, and make the same change in the upgrade that leads from the last
//! release. A function only needs that upgrade to exist, and to drop it if its arguments or results have changed.
//!
//! Applications go on enqueuing during an upgrade (DB-69). A call that began before the commit continues in the old
//! bodies of its functions, so those must still work with the new tables and the functions that they call.

use esker_db_postgres::{DeferredIndex, Schema, WorkerRegistry};

/// The coordination tables, for a [`Database`](crate::Database) that other components share.
pub const SCHEMA: Schema = Schema {
    component: "coord",
    tables: include_str!("schema/tables.sql"),
    // A version without a script changed only functions.
    upgrades: &[
        include_str!("schema/upgrades/1_to_2.sql"),
        include_str!("schema/upgrades/2_to_3.sql"),
        include_str!("schema/upgrades/3_to_4.sql"),
        include_str!("schema/upgrades/4_to_5.sql"),
        include_str!("schema/upgrades/5_to_6.sql"),
        include_str!("schema/upgrades/6_to_7.sql"),
        include_str!("schema/upgrades/7_to_8.sql"),
        include_str!("schema/upgrades/8_to_9.sql"),
        include_str!("schema/upgrades/9_to_10.sql"),
        include_str!("schema/upgrades/10_to_11.sql"),
        include_str!("schema/upgrades/11_to_12.sql"),
        include_str!("schema/upgrades/12_to_13.sql"),
        "",
        include_str!("schema/upgrades/14_to_15.sql"),
        "",
        include_str!("schema/upgrades/16_to_17.sql"),
        include_str!("schema/upgrades/17_to_18.sql"),
        include_str!("schema/upgrades/18_to_19.sql"),
        include_str!("schema/upgrades/19_to_20.sql"),
    ],
    functions: concat!(
        include_str!("schema/functions.sql"),
        include_str!("queues/bookmarks.sql"),
        include_str!("queues/batch_claims.sql"),
        include_str!("queues/claims.sql"),
        include_str!("queues/acks.sql"),
        include_str!("streams/streams.sql"),
        include_str!("queues/key_locks.sql"),
        include_str!("streams/stream_locks.sql"),
        include_str!("streams/bulk.sql"),
        include_str!("admin/counters.sql"),
        include_str!("queues/serializable.sql"),
        include_str!("queues/keys.sql"),
        include_str!("queues/places.sql"),
        include_str!("queues/idempotency.sql"),
        include_str!("queues/declared.sql"),
        include_str!("queues/ended.sql"),
        include_str!("schema/plain.sql"),
        include_str!("streams/consumers.sql"),
        include_str!("transactions/lost_clients.sql"),
        include_str!("queues/repeats.sql"),
        include_str!("queues/bulk.sql"),
        include_str!("queues/journal.sql"),
        include_str!("queues/settings.sql"),
        include_str!("locks/line.sql"),
        include_str!("workflows/steps.sql"),
        include_str!("schedules/schedules.sql"),
        include_str!("worker/workers.sql"),
        include_str!("worker/maintenance.sql"),
        include_str!("admin/slices.sql"),
        include_str!("admin/details.sql"),
        include_str!("queues/reals.sql")
    ),
    indexes: &[
        DeferredIndex {
            name: "jobs_expiring",
            on: "jobs (queue, expires_at) WHERE expires_at IS NOT NULL",
        },
        DeferredIndex {
            name: "dead_jobs_retention",
            on: "dead_jobs (queue, delete_at) WHERE delete_at IS NOT NULL",
        },
        DeferredIndex {
            name: "dead_jobs_age",
            on: "dead_jobs (queue, died_at) WHERE delete_at IS NULL",
        },
        DeferredIndex {
            name: "stream_events_of_job",
            on: "stream_events (job_id, event_offset) WHERE job_id IS NOT NULL",
        },
        // The counts need it to tell expired claims from pending jobs.
        DeferredIndex {
            name: "jobs_expired_claims",
            on: "jobs (id, queue) WHERE state = 'expired_claim'",
        },
        // The row of every name stays, and an inspection lists only the held locks.
        DeferredIndex {
            name: "locks_held",
            on: "locks (expires_at) WHERE owner IS NOT NULL",
        },
        // For lists of jobs (CI-29).
        DeferredIndex {
            name: "jobs_by_tenant",
            on: "jobs (tenant, id) WHERE tenant IS NOT NULL AND id <> 0",
        },
        DeferredIndex {
            name: "jobs_by_unique_key",
            on: "jobs ((coalesce(unique_key, former_key)), id) WHERE coalesce(unique_key, former_key) IS NOT NULL",
        },
        DeferredIndex {
            name: "dead_jobs_by_tenant",
            on: "dead_jobs (((options::json ->> 'tenant') COLLATE \"C\"), id) WHERE (options::json ->> 'tenant') COLLATE \"C\" IS NOT NULL",
        },
        DeferredIndex {
            name: "dead_jobs_by_serial_key",
            on: "dead_jobs (serial_key, id) WHERE serial_key IS NOT NULL AND id <> 0",
        },
        DeferredIndex {
            name: "dead_jobs_by_unique_key",
            on: "dead_jobs (unique_key, id) WHERE unique_key IS NOT NULL AND id <> 0",
        },
        DeferredIndex {
            name: "done_jobs_by_tenant",
            on: "done_jobs (((options::json ->> 'tenant') COLLATE \"C\"), id) WHERE (options::json ->> 'tenant') COLLATE \"C\" IS NOT NULL",
        },
        DeferredIndex {
            name: "done_jobs_by_serial_key",
            on: "done_jobs (serial_key, id) WHERE serial_key IS NOT NULL AND id <> 0",
        },
        DeferredIndex {
            name: "done_jobs_by_unique_key",
            on: "done_jobs (unique_key, id) WHERE unique_key IS NOT NULL AND id <> 0",
        },
        DeferredIndex {
            name: "schedules_next",
            on: "schedules (next_at, name) WHERE NOT paused",
        },
        DeferredIndex {
            name: "schedules_of_queue",
            on: "schedules (queue, name)",
        },
        DeferredIndex {
            name: "schedules_declared",
            on: "schedules (name) WHERE options LIKE '%\"declared_by\":[%'",
        },
    ],
    unrecorded: Some(UNRECORDED),
    workers: Some(WorkerRegistry {
        since: 17,
        live: include_str!("schema/live_workers.sql"),
    }),
    upgrade_report: Some(include_str!("schema/upgrade_report.sql")),
};

/// Returns whether the schema `$1` has tables of version 1 from a build that did not record each component's version.
/// It looks for the column `jobs.lane` and the function `exact_clock`. That function was the last addition to version
/// 1, so tables of still older builds do not match.
const UNRECORDED: &str = "SELECT count(*) = 2 FROM pg_namespace n, LATERAL (\
    SELECT 1 FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid \
        WHERE c.relnamespace = n.oid AND c.relname = 'jobs' AND a.attname = 'lane' \
    UNION ALL SELECT 1 FROM pg_proc p WHERE p.pronamespace = n.oid AND p.proname = 'exact_clock') AS found \
    WHERE n.nspname = $1";
