//! Reads and writes SQLite's queues, streams and schedules as rows in the form that all engines share, so that `esker
//! copy` can move a store between engines, such as SQLite and PostgreSQL (CX-15).
//!
//! A `Table` is a logical table, which may span several SQLite tables. `Table::columns` lists its columns. An *object*
//! is the queue, stream or schedule to which rows belong. The copy clears an object, writes its rows, and then
//! *settles* a queue: it decides which waiting jobs can go on.
//!
//! A copy must add nothing to a queue's journal. `tables/statements.rs` has the SQL.

mod statements;

use esker_coord_api::{
    BoxFuture, Cell, LaggingCounter, Name, ObjectKind, PAGE_BYTES, PAGE_ROWS, Result, Row, Table, Tables,
    channels,
};
use esker_db_sqlite::jump;
use rusqlite::{
    Connection, OptionalExtension, Statement,
    types::{Null, ValueRef},
};

use self::statements::{SETTLE, TAKEN_ID, deletes, expand, inserts, select};
use super::counters;
use crate::{Error, SqliteEngine, queues::journal, streams::MAX_OFFSET};

/// A statement whose named parameters are bound from a slice of values, such as a row.
struct NamedStatement<'c> {
    statement: Statement<'c>,
    /// For each parameter of the statement, the index of its value in that slice.
    positions: Vec<usize>,
}

impl<'c> NamedStatement<'c> {
    /// Prepares a statement whose values have these `names`. Any other parameter is `:object`. It gets the position
    /// `usize::MAX`, for which `bind` finds no value and uses the object's name.
    fn new(conn: &'c Connection, sql: &str, names: &[&str]) -> rusqlite::Result<Self> {
        let statement = conn.prepare(sql)?;
        let position = |index| {
            // `get(1..)` drops the colon of `:name`.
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
    let mut prepared = NamedStatement::new(conn, &sql, &["first", "second"])?;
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

    // The journal's triggers are created only when first needed: here, if a row has `keeps_journal` or `in_journal`
    // set.
    let flag = columns.iter().position(|name| name.ends_with("_journal"));
    if flag.is_some_and(|flag| rows.iter().any(|row| row[flag] == Cell::Integer(1))) {
        journal::add_triggers(conn)?;
    }

    for template in inserts(table) {
        let mut prepared = NamedStatement::new(conn, &expand(template, &columns.join(", ")), &columns)?;
        for row in rows {
            prepared.bind(object, row)?.raw_execute()?;
        }
    }
    Ok(())
}

/// Runs statements whose only parameters are `:object` and `:now`.
fn execute_each(conn: &Connection, templates: &[&str], object: &str, now: i64) -> Result<(), Error> {
    for template in templates {
        let mut prepared = NamedStatement::new(conn, &expand(template, ""), &["now"])?;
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

    /// Returns one of `ids` that a job of another queue already has, if any.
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
        self.write_at(move |tx, now| execute_each(tx.connection(), deletes(kind), &name, now))
    }

    fn settle(&self, queue: String) -> BoxFuture<'_, Result<()>> {
        self.write_at(move |tx, now| {
            execute_each(tx.connection(), &SETTLE, &queue, now)?;
            tx.wake(&channels::queue(&Name::trusted(queue)));
            Ok(())
        })
    }

    /// Advances all counters, such as job ids and offsets, past the values that a restore may have lost, so that no
    /// value is handed out twice.
    fn jump(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(jump(self.database()).await.map_err(Error::from)?) })
    }

    /// Returns the counters that are below a value in use, and with `repair` moves them forward.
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
