//! The schema of the event store on SQLite.
//!
//! To change a table, edit `schema/tables.sql`, and make the same change in the upgrade that leads from the last release.

use esker_db_sqlite::Schema;

/// The event store's tables, for a [`Database`](esker_db_sqlite::Database) that other components share.
pub const SCHEMA: Schema = Schema {
    views: include_str!("schema/triggers.sql"),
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
        include_str!("schema/upgrades/13_to_14.sql"),
        include_str!("schema/upgrades/14_to_15.sql"),
    ],
    ..Schema::new("events", include_str!("schema/tables.sql"))
};

/// Opens an in-memory database with these tables, and those that `esker_db_sqlite` itself needs.
#[cfg(test)]
pub(crate) fn in_memory() -> esker_db_sqlite::rusqlite::Connection {
    esker_db_sqlite::in_memory(&[SCHEMA]).unwrap()
}
