//! The tables that index events by their tags and by the targets of their deletion requests. Inserts,
//! removals and checks all derive an event's rows here, so that they agree.
//!
//! `event_tags` has a row for each indexed tag of an event. `event_requests` has a row for each event or address
//! (*target*) that a deletion request names. Tags, authors and targets are stored as 64-bit keys. `id_order` is made
//! from an id's first 8 bytes, and `seq` is the event's offset in the change log. A `number` parameter is an index into
//! `TABLES`.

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

/// A subquery for the events whose `id_order` is `p.value`. Four indexes have this column, and while the
/// table is small they all look equally good to Postgres. The `ORDER BY` selects the right one, and the array
/// keeps Postgres from optimising it away.
pub(crate) const WITH_ID: &str =
    "(SELECT * FROM {schema}.events WHERE id_order = ANY (ARRAY[p.value]) ORDER BY id_order OFFSET 0)";

/// A subquery for the events whose `address` is `p.value`. `OFFSET` keeps out the conditions that would suit
/// other indexes.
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

/// A check value that tells apart authors whose index keys collide.
pub(crate) fn mark(author: PublicKey, secret: Secret) -> i32 {
    secret.author_mark(author).into()
}

/// The bytes of an id that its key lacks.
pub(crate) fn id_rest(event: &Event) -> Vec<u8> {
    event.id().0[8..].to_vec()
}

/// The keys of the tags that have rows. Those of a replaceable event are in its [list](crate::lists).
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
    /// Returns a subquery for those of the rows that belong to this table, and the names of its columns.
    fn unnest(
        &self,
        number: usize,
        rows: &[IndexRow],
        parameters: &mut Parameters<'_>,
    ) -> Option<(String, String)> {
        let mut own = rows.iter().filter(|row| row.table == number).peekable();
        own.peek()?;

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

/// The parts of a statement that delete the rows. Each row's `ctid` is found through the index, and stays
/// valid because this transaction holds the write lock.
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

/// A statement that gives those of a table's rows that are missing; `None` if there are none of this table.
pub(crate) fn missing(number: usize, rows: &[IndexRow], parameters: &mut Parameters<'_>) -> Option<String> {
    let table = &TABLES[number];
    let (rows, names) = table.unnest(number, rows, parameters)?;
    let equal = table.equal();
    let table = table.name;
    Some(format!(
        "SELECT r.* FROM {rows} AS r ({names}) WHERE NOT EXISTS (SELECT FROM {{schema}}.{table} x WHERE {equal})"
    ))
}

/// A statement that gives a table's next rows in the order of its index.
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

/// The names of the tables.
pub(crate) const fn name(table: usize) -> &'static str {
    TABLES[table].name
}
