//! Reads and writes the store's rows in the form that all engines share, to copy a store (CX-15).
//!
//! `table_sql.rs` builds the statements. A read passes the object's name and the two cells of the cursor. A write passes the name
//! and one array for each column.

use std::time::Duration;

use esker_coord_api::{
    BoxFuture, Cell, ColumnType, LaggingCounter, Name, ObjectKind, Result, Row, Table, Tables, channels,
};
use esker_db_postgres::{Database, Parameter, Planner};
use tokio_postgres::types::{ToSql, Type};

use super::table_sql::{delete_sql, insert_sql, select_sql};
use crate::{
    Error, PostgresEngine,
    text::{IndexKey, escape, unescape},
};

/// Finishes the copy of a queue: the commit settles its serial keys and tenants, and the next claim checks its sleeping jobs.
const SETTLE: &str = "WITH keys AS (INSERT INTO {schema}.changed_keys (queue, serial_key, serial_limit) \
        SELECT queue, serial_key, serial_limit FROM {schema}.jobs WHERE queue = $1 AND serial_key IS NOT NULL \
        UNION SELECT queue, serial_key, 1 FROM {schema}.dead_jobs WHERE queue = $1 AND holds_key \
        UNION SELECT queue, tenant, 0 FROM {schema}.jobs WHERE queue = $1 AND tenant IS NOT NULL) \
    INSERT INTO {schema}.unsettled_keys (queue, serial_key, serial_limit, job_id) \
    SELECT queue, '', 0, id FROM {schema}.jobs WHERE queue = $1 AND sleeps_on <> ''";

/// Advances all counters past the values that a restore or a fail-over may have lost, so that none is used twice.
///
/// `resumed` returns a job id above every lost one, and `rewind` makes the other counters skip ahead.
const JUMP: &str = "WITH marked AS (\
    INSERT INTO {schema}.job_id_marks (id) VALUES ({schema}.resumed({schema}.last_job_id()))) \
    SELECT {schema}.rewind()";

/// Finds the counters that are behind a value that is already in use.
const LAGGING_COUNTERS: &str = "SELECT * FROM {schema}.lagging_counters()";
/// Advances the lagging counters, and returns them.
const REPAIR_COUNTERS: &str = "SELECT * FROM {schema}.repair_counters()";

const REPLACE_SECRET: &str = "INSERT INTO {schema}.secrets (name, secret) VALUES ($1, $2) \
    ON CONFLICT (name) DO UPDATE SET secret = excluded.secret";

/// Finds one of the ids `$2` that a job of another queue has.
const TAKEN_ID: &str = "SELECT id FROM {schema}.jobs WHERE id = ANY ($2) AND queue <> $1 \
    UNION ALL SELECT id FROM {schema}.dead_jobs WHERE id = ANY ($2) AND queue <> $1 \
    UNION ALL SELECT id FROM {schema}.done_jobs WHERE id = ANY ($2) AND queue <> $1 LIMIT 1";

/// An owned parameter with its SQL type.
type OwnedParameter = (Box<dyn ToSql + Send + Sync>, Type);

/// Returns a statement's parameters: the object's name as `$1`, followed by `values`.
fn parameters<'p>(name: &'p String, values: &'p [OwnedParameter]) -> Vec<Parameter<'p>> {
    let values = values.iter().map(|(value, of)| (&**value as _, of.clone()));
    [(name as _, Type::TEXT)].into_iter().chain(values).collect()
}

/// The text of a cell for PostgreSQL. Free text may contain NUL, which PostgreSQL rejects, so it is escaped. Names
/// never contain NUL.
fn text(cell: &Cell, of: ColumnType) -> Option<String> {
    match cell {
        Cell::Text(text) if of == ColumnType::Text => Some(escape(text).into_owned()),
        Cell::Text(text) => Some(text.clone()),
        _ => None,
    }
}

/// Reads the page of `table` that follows the cursor `after`, for the object `name`.
async fn read(database: &Database, table: Table, name: String, after: [Cell; 2]) -> Result<Vec<Row>, Error> {
    let cursor = after.map(|cell| -> OwnedParameter {
        match cell.integer() {
            Some(number) => (Box::new(number), Type::INT8),
            None => (Box::new(text(&cell, ColumnType::Text)), Type::TEXT),
        }
    });

    let sql = select_sql(table);
    let parameters = parameters(&name, &cursor);
    let rows = database.read_planned(Planner::ByIndex, Duration::MAX, &sql, &parameters);

    let cells = |row: &tokio_postgres::Row| {
        let cell = |(index, of)| match of {
            ColumnType::Integer => row.get::<_, Option<_>>(index).map(Cell::Integer),
            ColumnType::Name => row.get::<_, Option<_>>(index).map(Cell::Text),
            ColumnType::Text => row.get::<_, Option<_>>(index).map(unescape).map(Cell::Text),
            ColumnType::Bytes => row.get::<_, Option<_>>(index).map(Cell::Bytes),
        };
        let cells = table.types().enumerate().map(cell);
        cells.map(|cell| cell.unwrap_or(Cell::Null)).collect()
    };
    Ok(rows.await?.iter().map(cells).collect())
}

/// Writes `rows` to `table` in one statement, for the object `name`.
async fn write(database: &Database, table: Table, name: String, rows: Vec<Row>) -> Result<(), Error> {
    let array = |(index, of): (usize, ColumnType)| -> OwnedParameter {
        let cells = rows.iter().map(|row| &row[index]);
        match of {
            ColumnType::Integer => (
                Box::new(cells.map(Cell::integer).collect::<Vec<_>>()),
                Type::INT8_ARRAY,
            ),
            ColumnType::Name | ColumnType::Text => (
                Box::new(cells.map(|cell| text(cell, of)).collect::<Vec<_>>()),
                Type::TEXT_ARRAY,
            ),
            ColumnType::Bytes => {
                let bytes = cells.map(|cell| (*cell != Cell::Null).then(|| cell.bytes().to_vec()));
                (Box::new(bytes.collect::<Vec<_>>()), Type::BYTEA_ARRAY)
            }
        }
    };
    let mut arrays: Vec<_> = table.types().enumerate().map(array).collect();

    // A consumer is stored under a key, which differs from its name if that is too long for an index.
    if table == Table::Consumers {
        let names = rows.iter().map(|row| String::from_utf8_lossy(row[0].bytes()));
        let keys: Vec<_> = names.map(|name| IndexKey::of(&name).key.into_owned()).collect();
        arrays.push((Box::new(keys), Type::TEXT_ARRAY));
    }

    database
        .write_waiting(&insert_sql(table), &parameters(&name, &arrays))
        .await?;
    Ok(())
}

impl Tables for PostgresEngine {
    fn names(&self, kind: ObjectKind) -> BoxFuture<'_, Result<Vec<String>>> {
        let sql = match kind {
            ObjectKind::Queue => {
                "SELECT name FROM {schema}.queues UNION SELECT queue FROM {schema}.queue_settings ORDER BY 1"
            }
            ObjectKind::Stream => "SELECT name FROM {schema}.streams ORDER BY 1",
            ObjectKind::Schedule => "SELECT name FROM {schema}.schedules ORDER BY 1",
        };
        self.run(move |database| async move {
            Ok(database
                .read(sql, &[])
                .await?
                .iter()
                .map(|row| row.get(0))
                .collect())
        })
    }

    fn read(&self, table: Table, name: String, after: [Cell; 2]) -> BoxFuture<'_, Result<Vec<Row>>> {
        self.run(move |database| async move { read(&database, table, name, after).await })
    }

    fn write(&self, table: Table, name: String, rows: Vec<Row>) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move { write(&database, table, name, rows).await })
    }

    fn taken_id(&self, queue: String, ids: Vec<i64>) -> BoxFuture<'_, Result<Option<i64>>> {
        self.run(move |database| async move {
            let parameters = [(&queue as _, Type::TEXT), (&ids as _, Type::INT8_ARRAY)];
            let rows = database.read(TAKEN_ID, &parameters).await?;
            Ok(rows.first().map(|row| row.get(0)))
        })
    }

    fn clear(&self, kind: ObjectKind, name: String) -> BoxFuture<'_, Result<()>> {
        let sql = delete_sql(kind);
        self.run(move |database| async move {
            database.write_waiting(&sql, &[(&name, Type::TEXT)]).await?;
            Ok(())
        })
    }

    fn jump(&self) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move {
            database.write_waiting(JUMP, &[]).await?;
            Ok(())
        })
    }

    fn check_counters(&self, repair: bool) -> BoxFuture<'_, Result<Vec<LaggingCounter>>> {
        self.run(move |database| async move {
            let rows = if repair {
                database.write_waiting(REPAIR_COUNTERS, &[]).await?
            } else {
                database.read(LAGGING_COUNTERS, &[]).await?
            };
            let counters = rows.iter().map(|row| LaggingCounter {
                name: row.get(0),
                stream: row.get(1),
                value: row.get(2),
                used: row.get(3),
            });
            Ok(counters.collect())
        })
    }

    fn replace_secret(&self, name: String, secret: Vec<u8>) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move {
            database
                .write(REPLACE_SECRET, &[(&name, Type::TEXT), (&secret, Type::BYTEA)])
                .await?;
            Ok(())
        })
    }

    fn settle(&self, queue: String) -> BoxFuture<'_, Result<()>> {
        self.run(move |database| async move {
            database.write_waiting(SETTLE, &[(&queue, Type::TEXT)]).await?;
            database.wake([channels::queue(&Name::trusted(queue))]);
            Ok(())
        })
    }
}
