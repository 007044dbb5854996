//! Checks the structure of a database file, which may also hold an application's own tables (DB-19).
//!
//! Those tables may use a collation, function or tokenizer that only the application has. SQLite refuses to check a
//! table without that code. A stand-in would give other results, so such a table is skipped, with a warning.

use rusqlite::{Connection, ErrorCode};

/// The tables to check. Checking `sqlite_schema` covers the free pages too. Virtual tables are left out, because they
/// keep their data in ordinary tables.
const TABLES: &str = "SELECT 'sqlite_schema' \
    UNION ALL SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0";

const QUICK_CHECK: &str = "SELECT quick_check FROM pragma_quick_check(?1) WHERE quick_check <> 'ok'";
const FULL_CHECK: &str =
    "SELECT integrity_check FROM pragma_integrity_check(?1) WHERE integrity_check <> 'ok'";

/// Returns `true` if a check or a rebuild failed because an application's code is missing. SQLite reports that with
/// its generic error code, whereas damage, locks and faults of the system have their own codes.
pub(crate) fn needs_application(error: &rusqlite::Error) -> bool {
    matches!(error, rusqlite::Error::SqlInputError { .. })
        || error.sqlite_error_code() == Some(ErrorCode::Unknown)
}

/// The first problem of the file, if it has one. If a quick check of the whole file needs an application's code, the
/// tables are checked one by one.
pub(crate) fn check_file(conn: &Connection) -> rusqlite::Result<Option<String>> {
    match conn.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0)) {
        Ok(problem) => Ok((problem != "ok").then_some(problem)),
        Err(error) if needs_application(&error) => check_tables(conn),
        Err(error) => Err(error),
    }
}

/// The first problem of any table or index.
pub(crate) fn check_tables(conn: &Connection) -> rusqlite::Result<Option<String>> {
    for table in texts(conn, TABLES, [])? {
        if let Some(problem) = check_table(conn, &table)?.into_iter().next() {
            return Ok(Some(problem));
        }
    }
    Ok(None)
}

/// The problems of a table and its indexes.
pub(crate) fn check_table(conn: &Connection, table: &str) -> rusqlite::Result<Vec<String>> {
    // Only the slower check compares the indexes with the rows. An app's tables may be of any size.
    let check = if table.starts_with("esker_") {
        FULL_CHECK
    } else {
        QUICK_CHECK
    };

    match texts(conn, check, [table]) {
        Err(cause) if needs_application(&cause) => {
            tracing::warn!(
                table,
                %cause,
                "this table was not checked for damage, because that needs your application's own code; \
                 run `PRAGMA quick_check` there"
            );
            Ok(Vec::new())
        }
        // Some damage ends the check itself.
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseCorrupt) => {
            Ok(vec![format!("{table}: {error}")])
        }
        checked => checked,
    }
}

/// Runs a query, and returns the text in the first column of each row.
fn texts(conn: &Connection, sql: &str, parameters: impl rusqlite::Params) -> rusqlite::Result<Vec<String>> {
    conn.prepare(sql)?
        .query_map(parameters, |row| row.get(0))?
        .collect()
}
