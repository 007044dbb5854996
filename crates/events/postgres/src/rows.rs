//! The tables that index events by their tags and by the targets of their deletion requests. This file derives an
//! event's rows, and builds the SQL for them. Inserts, removals and the store's consistency check all use it, so that
//! they agree.
//!
//! `event_tags` has a row for each indexed tag of an event. `event_requests` has a row for each event or address
//! (*target*) that a deletion request names. An [`IndexRow`] is a row of either table. Tags, authors and targets are
//! stored as [lookup keys](keys).

use esker_events_api::{
    check::IndexRow,
    indexes::IndexStates,
    keys::{self, Key, Secret},
};
use esker_nostr::{Event, EventFields, PublicKey, kind};
use tokio_postgres::Row;

use crate::parameters::{Parameters, rows_of};

/// The target of a vanish request: everything that its author owns.
pub(crate) const EVERYTHING: i64 = 0;

/// A subquery for the events whose `id_order` is `p.value`, a column of the enclosing query.
///
/// Four indexes have `id_order`, and while the table is small they all look equally good to Postgres. The `ORDER BY`
/// selects the right one. With a plain `=` instead of the array, Postgres would drop the `ORDER BY` as redundant.
pub(crate) const WITH_ID: &str =
    "(SELECT * FROM {schema}.events WHERE id_order = ANY (ARRAY[p.value]) ORDER BY id_order OFFSET 0)";

/// A subquery for the events whose `address` is `p.value`. `OFFSET 0` keeps Postgres from pushing the enclosing query's
/// conditions into it, which could make it choose another index.
pub(crate) const AT_ADDRESS: &str = "(SELECT * FROM {schema}.events WHERE address = p.value OFFSET 0)";

/// A query for the `seq` and the first bytes of the events whose `id_order` is among `$1`.
///
/// The first 100 bytes of the JSON include the whole id.
pub(crate) fn with_ids() -> String {
    format!(
        "SELECT x.seq, substring(x.json FOR 100) FROM unnest($1) p (value) CROSS JOIN LATERAL {WITH_ID} x"
    )
}

/// An index table, with its columns in the order of its index. The last one is the event's `seq`.
pub(crate) struct Table {
    name: &'static str,
    columns: &'static [&'static str],
}

/// The index tables, in the order of [`IndexRow::table`].
pub(crate) const TABLES: [Table; 2] = [
    Table {
        name: "event_tags",
        columns: &["tag", "kind", "time", "id_order", "seq"],
    },
    Table {
        name: "event_requests",
        columns: &["author", "target", "time", "seq"],
    },
];

/// The index of `event_requests` in `TABLES`. That of `event_tags` is 0.
pub(crate) const REQUESTS: usize = 1;

/// The column `mark` of `events`: a short hash of the whole public key, which tells apart authors whose keys collide.
pub(crate) fn mark(author: PublicKey, secret: Secret) -> i32 {
    secret.author_mark(author).into()
}

/// The column `id_rest` of `events`: the 24 bytes of the id that `id_order` lacks.
pub(crate) fn id_rest(event: &Event) -> Vec<u8> {
    event.id().0[8..].to_vec()
}

/// The keys of an event's single-letter tags, for `event_tags`. A replaceable event has none there, because its tags
/// are stored together in one [list](crate::lists).
pub(crate) fn tags(event: &Event, secret: Secret) -> Vec<i64> {
    if kind::is_replaceable(event.kind()) {
        Vec::new()
    } else {
        secret.tags(event)
    }
}

/// Returns the index rows of an event. `indexes` tells which tags with long names are indexed. `is_honoured` is true
/// for a request to vanish (NIP-62) that applies to this relay, which gets a row with the target `EVERYTHING`.
pub(crate) fn of(
    event: &Event,
    seq: i64,
    (secret, indexes): (Secret, &IndexStates),
    is_honoured: bool,
) -> Vec<IndexRow> {
    let Key { time, id_order, .. } = Key::of(event, seq);
    let of_kind = event.kind().into();
    let author = keys::author(event.pubkey());

    let mut rows: Vec<_> = tags(event, secret)
        .into_iter()
        .chain(indexes.long_keys(secret, event, seq))
        .map(|tag| IndexRow::new(0, seq, [tag, of_kind, time, id_order]))
        .collect();

    let targets = secret
        .targets(event)
        .into_iter()
        .chain(is_honoured.then_some(EVERYTHING));
    rows.extend(targets.map(|target| IndexRow::new(REQUESTS, seq, [author, target, event.created_at()])));
    rows
}

impl Table {
    /// Returns a subquery that yields those of `rows` that belong to this table, and the names of its columns. `number`
    /// is this table's number. Returns `None` if no row belongs to it.
    fn unnest(
        &self,
        number: usize,
        rows: &[IndexRow],
        parameters: &mut Parameters<'_>,
    ) -> Option<(String, String)> {
        let mut own = rows.iter().filter(|row| row.table == number).peekable();
        own.peek()?;

        // Transpose the rows, so that each column is bound as one array.
        let last = self.columns.len() - 1;
        let mut columns = vec![Vec::new(); last + 1];
        for row in own {
            for (column, value) in columns.iter_mut().zip(&row.columns[..last]) {
                column.push(*value);
            }
            columns[last].push(row.seq);
        }

        let columns: Vec<_> = columns
            .into_iter()
            .map(|column| parameters.bigints(column))
            .collect();
        Some((rows_of(&columns), self.columns.join(", ")))
    }

    /// The SQL condition that the table's row `x` equals the given row `r` in every column.
    fn equal(&self) -> String {
        let equal = self.columns.iter().map(|name| format!("x.{name} = r.{name}"));
        equal.collect::<Vec<_>>().join(" AND ")
    }
}

/// Builds one `INSERT` for each table that has some of the rows. The caller combines them in one statement.
pub(crate) fn insert(rows: &[IndexRow], parameters: &mut Parameters<'_>) -> Vec<String> {
    let insert = |(number, table): (usize, &Table)| {
        let (rows, names) = table.unnest(number, rows, parameters)?;
        let table = table.name;
        Some(format!(
            "INSERT INTO {{schema}}.{table} ({names}) SELECT * FROM {rows} r"
        ))
    };
    TABLES.iter().enumerate().filter_map(insert).collect()
}

/// Builds one `DELETE` for each table that has some of the rows, like `insert`. Each row's `ctid` (its physical
/// address) is found through the index, and stays valid because the caller's transaction holds the write lock.
/// `LIMIT 1` deletes only one copy of a duplicated row.
pub(crate) fn delete(rows: &[IndexRow], parameters: &mut Parameters<'_>) -> Vec<String> {
    let delete = |(number, table): (usize, &Table)| {
        let (rows, names) = table.unnest(number, rows, parameters)?;
        let equal = table.equal();
        let table = table.name;
        Some(format!(
            "DELETE FROM {{schema}}.{table} WHERE ctid = ANY (ARRAY (SELECT found.ctid FROM {rows} AS r ({names}) \
             CROSS JOIN LATERAL (SELECT x.ctid FROM {{schema}}.{table} x WHERE {equal} LIMIT 1) found))"
        ))
    };
    TABLES.iter().enumerate().filter_map(delete).collect()
}

/// Builds a query for those of `rows` that the table `number` should have but lacks. Returns `None` if none of `rows`
/// is for that table.
pub(crate) fn missing(number: usize, rows: &[IndexRow], parameters: &mut Parameters<'_>) -> Option<String> {
    let table = &TABLES[number];
    let (rows, names) = table.unnest(number, rows, parameters)?;
    let equal = table.equal();
    let table = table.name;
    Some(format!(
        "SELECT r.* FROM {rows} AS r ({names}) WHERE NOT EXISTS (SELECT FROM {{schema}}.{table} x WHERE {equal})"
    ))
}

/// Builds a query for the page of the table `number` that follows the row `after`, in the order of its index. With
/// `None`, the page is the first one.
pub(crate) fn next(number: usize, after: Option<IndexRow>, parameters: &mut Parameters<'_>) -> String {
    let Table { name, columns } = &TABLES[number];
    let after = after.unwrap_or(IndexRow::new(number, i64::MIN, [i64::MIN; 7]));
    let values = after.columns[..columns.len() - 1].iter().chain([&after.seq]);
    let values: Vec<_> = values.map(|value| parameters.bigint(*value)).collect();
    let values = values.join(", ");
    let names = columns.join(", ");
    format!("SELECT {names} FROM {{schema}}.{name} WHERE ({names}) > ({values}) ORDER BY {names} LIMIT 5000")
}

/// Decodes a row of [`missing`] or [`next`]. In the table, the kind is an `int` and not a `bigint`.
pub(crate) fn read(number: usize, row: &Row) -> IndexRow {
    let last = TABLES[number].columns.len() - 1;
    let value = |column| {
        row.try_get(column)
            .unwrap_or_else(|_| i64::from(row.get::<_, i32>(column)))
    };
    let mut read = IndexRow::new(number, value(last), []);
    for (index, column) in read.columns[..last].iter_mut().enumerate() {
        *column = value(index);
    }
    read
}

/// The name of the table with this number.
pub(crate) const fn name(table: usize) -> &'static str {
    TABLES[table].name
}
