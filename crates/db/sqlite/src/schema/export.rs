//! The migration as one SQL script, which can run without a handle.

use esker_db_api::WorkerRegistry;
use rusqlite::Connection;

use super::{Schema, VERSION_TABLE, outdated};
use crate::{Error, history, wakes};

/// Returns the SQL that brings this file up to date, for an application's own migrations (DB-29). It is empty if there
/// is nothing to do.
pub fn script(conn: &Connection, schemas: &[Schema]) -> Result<String, Error> {
    let schemas = [&[wakes::SCHEMA, history::SCHEMA], schemas].concat();
    let mut statements = Vec::new();
    for component in outdated(conn, &schemas)? {
        statements.extend(component.live_workers().map(fail_unless_empty));
        statements.extend(component.scripts(conn)?.into_iter().map(|script| script.sql));
    }

    if !statements.is_empty() {
        statements.insert(0, format!("{VERSION_TABLE};"));
    }
    Ok(statements.join("\n"))
}

/// Statements that fail if the query finds a live worker. Outside a trigger, only a constraint can raise an error.
fn fail_unless_empty(live_workers: &str) -> String {
    let refusal = WorkerRegistry::REFUSAL;
    format!(
        "CREATE TEMP TABLE esker_upgrade (workers CONSTRAINT \"{refusal}: see esker_workers\" CHECK (workers = 0));\n\
         INSERT INTO esker_upgrade SELECT count(*) FROM (\n{live_workers});\nDROP TABLE esker_upgrade;"
    )
}

/// Opens a database in memory with the tables of these components, for tests of single statements.
pub fn in_memory(schemas: &[Schema]) -> Result<Connection, Error> {
    let conn = Connection::open_in_memory()?;
    conn.execute_batch(&script(&conn, schemas)?)?;
    Ok(conn)
}
