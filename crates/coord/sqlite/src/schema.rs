//! The schema of the job store on SQLite.
//!
//! `schema/tables.sql` has the tables. The other SQL files define views with triggers, which act as stored procedures:
//! docs/reference/sql.md describes those for users (CJ-04), and joined transactions write through them too (CJ-01).
//! Any program that opens the file must be able to parse them, so they use nothing that is newer than SQLite 3.37, and
//! their errors are fixed texts.
//!
//! To change a table, edit `tables.sql`, and make the same change in the upgrade that leads from the last release.
//! A view or a trigger only needs that upgrade to exist, and to drop the names that are gone.

#[cfg(test)]
mod query_plans;

use esker_db_sqlite::{Schema, WorkerRegistry};

/// The tables of the coordination store, for [`Database::open`](crate::Database::open).
pub const SCHEMA: Schema = Schema {
    component: "coord",
    tables: include_str!("schema/tables.sql"),
    views: concat!(
        include_str!("schema/names.sql"),
        include_str!("schema/jumps.sql"),
        include_str!("streams/publish.sql"),
        include_str!("streams/consumers.sql"),
        include_str!("queues/enqueue.sql"),
        include_str!("queues/idempotency.sql"),
        include_str!("queues/batches.sql"),
        include_str!("queues/keys.sql"),
        include_str!("queues/tenants.sql"),
        include_str!("queues/ack.sql"),
        include_str!("queues/status.sql"),
        include_str!("queues/changes.sql"),
        include_str!("queues/cancel.sql"),
        include_str!("workflows/steps.sql"),
        include_str!("schedules/schedules.sql"),
    ),
    optional_triggers: include_str!("queues/journal.sql"),
    // A version without a script changed only views.
    upgrades: &[
        include_str!("schema/upgrades/1_to_2.sql"),
        include_str!("schema/upgrades/2_to_3.sql"),
        include_str!("schema/upgrades/3_to_4.sql"),
        include_str!("schema/upgrades/4_to_5.sql"),
        "",
        include_str!("schema/upgrades/6_to_7.sql"),
        include_str!("schema/upgrades/7_to_8.sql"),
        "",
        include_str!("schema/upgrades/9_to_10.sql"),
        include_str!("schema/upgrades/10_to_11.sql"),
        include_str!("schema/upgrades/11_to_12.sql"),
        "",
        include_str!("schema/upgrades/13_to_14.sql"),
        include_str!("schema/upgrades/14_to_15.sql"),
        include_str!("schema/upgrades/15_to_16.sql"),
        include_str!("schema/upgrades/16_to_17.sql"),
    ],
    workers: Some(WorkerRegistry {
        since: 14,
        live: include_str!("schema/live_workers.sql"),
    }),
    upgrade_report: Some(include_str!("schema/upgrade_report.sql")),
};

/// Opens a database in memory with these tables, and with those that `esker_db_sqlite` keeps for itself.
#[cfg(test)]
pub(crate) fn in_memory() -> rusqlite::Connection {
    esker_db_sqlite::in_memory(&[SCHEMA]).unwrap()
}
