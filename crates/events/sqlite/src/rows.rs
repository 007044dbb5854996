//! The index tables, and the rows that an event has in them. Inserts, removals and checks all derive the rows
//! here, so they agree.
//!
//! The index of tags is a separate structure (see `tag_index.rs`). The table `esker_unpacked_tag_rows` holds only the
//! tag rows that an older version wrote, and `of` derives none for it.
//!
//! An [`IndexRow`] is a row of any of these tables. The columns `time` and `id_order` are those of the event's [`Key`].
//! `author`, `address` and `target` are [lookup keys](keys), the last of an id or an address that a deletion request
//! names.

use std::sync::LazyLock;

use esker_db_sqlite::{
    Error,
    rusqlite::{CachedStatement, Connection, Row},
};
use esker_events_api::{Address, check::IndexRow};
use esker_nostr::{Event, EventFields, EventId};

use crate::{
    columns::blob,
    keys::{self, Key, Secret},
};

/// An index table. Every row has the event's `seq` beside these columns.
struct Table {
    name: &'static str,
    columns: &'static [&'static str],
    /// The columns of the primary key, in its order.
    key: &'static [&'static str],
}

const fn table(name: &'static str, columns: &'static [&'static str], key: &'static [&'static str]) -> Table {
    Table { name, columns, key }
}

/// The column with the last 24 bytes of an id. They are three numbers in an [`IndexRow`].
const ID_REST: &str = "id_rest";

const TABLES: [Table; 7] = [
    table(
        "esker_events_by_time",
        &["time", "id_order", ID_REST],
        &["time", "id_order", "seq"],
    ),
    table(
        "esker_events_by_kind",
        &["kind", "time", "id_order", "author"],
        &["kind", "time", "id_order", "seq"],
    ),
    table(
        "esker_unpacked_tag_rows",
        &["tag", "kind", "time", "id_order"],
        &["tag", "kind", "time", "id_order", "seq"],
    ),
    table("esker_events_by_address", &["address"], &["address", "seq"]),
    table("esker_events_by_expiry", &["expires"], &["expires", "seq"]),
    table("esker_deletions", &["target"], &["target", "seq"]),
    table("esker_vanishes", &["author"], &["author", "seq"]),
];

// The positions of the tables in `TABLES`.
const BY_TIME: usize = 0;
const BY_KIND: usize = 1;
pub(crate) const BY_TAG: usize = 2;
const BY_ADDRESS: usize = 3;
const BY_EXPIRY: usize = 4;
pub(crate) const DELETIONS: usize = 5;
pub(crate) const VANISHES: usize = 6;

/// The names of the tables.
pub(crate) const NAMES: [&str; TABLES.len()] = {
    let mut names = [""; TABLES.len()];
    let mut table = 0;
    while table < TABLES.len() {
        names[table] = TABLES[table].name;
        table += 1;
    }
    names
};

/// The SQL statements of a table. Their parameters are the columns, followed by the `seq`.
struct Statements {
    insert: String,
    delete: String,
    /// Tests whether a row exists.
    find: String,
    /// Reads the page of rows after a key.
    next: String,
}

static STATEMENTS: LazyLock<[Statements; TABLES.len()]> =
    LazyLock::new(|| TABLES.each_ref().map(Statements::of));

/// The most rows that [`next`] returns.
const PAGE_ROWS: usize = 5_000;

impl Statements {
    fn of(table: &Table) -> Self {
        let Table { name, columns, key } = table;
        let all = [columns, &["seq"][..]].concat();
        // A column has the same parameter number in all four statements.
        let parameter = |column: &&str| {
            let index = all.iter().position(|other| other == column);
            format!("?{}", index.map_or(0, |index| index + 1))
        };
        // For two columns, `parameters` gives `?1, ?2`, and `equal` gives `a = ?1 AND b = ?2`.
        let parameters = |columns: &[&str]| columns.iter().map(parameter).collect::<Vec<_>>().join(", ");
        let equal = |columns: &[&str]| {
            let equal = columns
                .iter()
                .map(|column| format!("{column} = {}", parameter(column)));
            equal.collect::<Vec<_>>().join(" AND ")
        };

        let names = all.join(", ");
        let keys = key.join(", ");
        Self {
            insert: format!(
                "INSERT OR REPLACE INTO {name} ({names}) VALUES ({})",
                parameters(&all)
            ),
            delete: format!("DELETE FROM {name} WHERE {}", equal(key)),
            find: format!("SELECT EXISTS (SELECT 1 FROM {name} WHERE {})", equal(&all)),
            next: format!(
                "SELECT {names} FROM {name} WHERE ({keys}) > ({}) ORDER BY {keys} LIMIT {PAGE_ROWS}",
                parameters(key)
            ),
        }
    }
}

/// The rows of an event in all tables but the tag index. Only a request to vanish (NIP-62) that applies to this store has
/// a row in `esker_vanishes`.
pub(crate) fn of(event: &Event, seq: i64, secret: Secret, has_vanish_row: bool) -> Vec<IndexRow> {
    let Key { time, id_order, .. } = Key::of(event, seq);
    let kind = i64::from(event.kind());
    let author = keys::author(event.pubkey());
    let [first, second, third] = id_rest(event.id());

    let mut rows = Vec::with_capacity(TABLES.len());
    rows.push(IndexRow::new(
        BY_TIME,
        seq,
        [time, id_order, first, second, third],
    ));
    rows.push(IndexRow::new(BY_KIND, seq, [kind, time, id_order, author]));
    rows.extend(Address::of(event).map(|address| IndexRow::new(BY_ADDRESS, seq, [secret.address(&address)])));
    rows.extend(
        event
            .expiration()
            .map(|expires| IndexRow::new(BY_EXPIRY, seq, [expires])),
    );
    rows.extend(
        secret
            .targets(event)
            .into_iter()
            .map(|target| IndexRow::new(DELETIONS, seq, [target])),
    );
    if has_vanish_row {
        rows.push(IndexRow::new(VANISHES, seq, [author]));
    }
    rows
}

/// The last 24 bytes of an id as numbers.
fn id_rest(id: EventId) -> [i64; 3] {
    let (numbers, _) = id.0[8..].as_chunks::<8>();
    [0, 1, 2].map(|index| i64::from_be_bytes(numbers[index]))
}

pub(crate) fn insert(sql: &Connection, row: &IndexRow) -> Result<(), Error> {
    bind_row(sql, &STATEMENTS[row.table].insert, row)?.raw_execute()?;
    Ok(())
}

pub(crate) fn delete(sql: &Connection, row: &IndexRow) -> Result<(), Error> {
    bind_row(sql, &STATEMENTS[row.table].delete, row)?.raw_execute()?;
    Ok(())
}

pub(crate) fn exists(sql: &Connection, row: &IndexRow) -> Result<bool, Error> {
    let mut statement = bind_row(sql, &STATEMENTS[row.table].find, row)?;
    let mut found = statement.raw_query();
    Ok(match found.next()? {
        Some(row) => row.get(0)?,
        None => false,
    })
}

/// Returns the page of a table's rows that follows `after` in the order of its primary key, or else the first page.
pub(crate) fn next(sql: &Connection, table: usize, after: Option<IndexRow>) -> Result<Vec<IndexRow>, Error> {
    let after = after.unwrap_or(IndexRow::new(table, i64::MIN, [i64::MIN; 7]));
    let mut statement = bind_row(sql, &STATEMENTS[table].next, &after)?;
    let mut found = statement.raw_query();
    let mut rows = Vec::new();
    while let Some(row) = found.next()? {
        rows.push(read_row(row, table)?);
    }
    Ok(rows)
}

/// Decodes a result row that has the table's columns, followed by the `seq`.
fn read_row(row: &Row<'_>, table: usize) -> Result<IndexRow, Error> {
    let names = TABLES[table].columns;
    let mut columns = [0; 7];
    // The position in `columns`. It runs ahead of `index` after the blob `ID_REST`, which fills three positions.
    let mut next = 0;
    for (index, name) in names.iter().enumerate() {
        if *name == ID_REST {
            let (numbers, _) = blob(row, index)?.as_chunks::<8>();
            for (column, number) in columns[next..].iter_mut().zip(numbers) {
                *column = i64::from_be_bytes(*number);
            }
            next += 3;
        } else {
            columns[next] = row.get(index)?;
            next += 1;
        }
    }
    Ok(IndexRow {
        table,
        seq: row.get(names.len())?,
        columns,
    })
}

/// Prepares a statement, and binds the row's columns and `seq` to it.
fn bind_row<'c>(sql: &'c Connection, statement: &str, row: &IndexRow) -> Result<CachedStatement<'c>, Error> {
    let mut statement = sql.prepare_cached(statement)?;
    let mut columns = &row.columns[..];
    let names = TABLES[row.table].columns;
    for (index, name) in (1..).zip(names) {
        let length = if *name == ID_REST { 3 } else { 1 };
        let (value, rest) = columns.split_at(length);
        columns = rest;
        if *name == ID_REST {
            let bytes: Vec<u8> = value.iter().flat_map(|number| number.to_be_bytes()).collect();
            statement.raw_bind_parameter(index, bytes)?;
        } else {
            statement.raw_bind_parameter(index, value[0])?;
        }
    }
    statement.raw_bind_parameter(names.len() + 1, row.seq)?;
    Ok(statement)
}
