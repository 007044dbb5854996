//! Compares a store's index tables and sums with its events.
//!
//! Looking up every index row would be slow, so the check keeps a *balance* of four bytes for each event:
//!
//! 1. It reads the events, and adds the hashes of the rows that each should have.
//! 2. It reads the index tables, and subtracts the hashes of the rows that they have.
//! 3. Only for an event whose balance is not zero does it look up the rows, to find the *missing* ones.
//! 4. If those do not explain a balance, it reads the tables again for *stray* rows, which belong to no event.
//!
//! In a healthy store, each table is read once, in its own order. The check uses many short transactions, and other
//! writes continue between them. So steps 3 and 4 confirm each difference in a single transaction.

use esker_nostr::EventId;

use super::{Check, CheckReport, Examined, Part, Reporter, found, row_balance::RowBalance};
use crate::{
    Error,
    sums::{FIRST, SpanStart},
};

/// A row of an index table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct IndexRow {
    /// The number of the table among [`Tables::NAMES`].
    pub table: usize,
    /// The event's sequence number.
    pub seq: i64,
    /// The other columns, and zeros after the last.
    pub columns: [i64; 7],
}

impl IndexRow {
    /// A row with these columns beside the event's sequence number.
    pub fn new<const N: usize>(table: usize, seq: i64, columns: [i64; N]) -> Self {
        let mut all = [0; 7];
        all[..N].copy_from_slice(&columns);
        Self {
            table,
            seq,
            columns: all,
        }
    }
}

/// A stored event whose rows do not agree with it.
#[derive(Debug)]
pub struct Incomplete {
    /// The event's sequence number.
    pub seq: i64,
    /// The event.
    pub id: EventId,
    /// The rows that it lacks.
    pub missing: Vec<IndexRow>,
}

/// The tables of an engine, as [`compare`] reads and repairs them. Each call is one short transaction.
pub trait Tables: Send + Sync {
    /// The names of the index tables.
    const NAMES: &'static [&'static str];

    /// The newest offset.
    fn newest(&self) -> impl Future<Output = Result<i64, Error>> + Send;

    /// Reads the next stored events after a sequence number, in order. The result is empty only at the end.
    fn events(&self, after: i64, check: Check) -> impl Future<Output = Result<Vec<Examined>, Error>> + Send;

    /// Prepares the reading of the index tables, after the events were read.
    fn prepare(&self) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Returns `false` for a row that may appear or disappear at any time, and so cannot be compared.
    fn compares(&self, _row: &IndexRow) -> bool {
        true
    }

    /// Reads the next rows of a table, in its order. The result is empty only at the end.
    fn rows(
        &self,
        table: usize,
        after: Option<IndexRow>,
    ) -> impl Future<Output = Result<Vec<IndexRow>, Error>> + Send;

    /// Returns each of these events that is still stored, with the rows that it lacks. `repair` adds those rows.
    fn incomplete(
        &self,
        seqs: Vec<i64>,
        repair: bool,
    ) -> impl Future<Output = Result<Vec<Incomplete>, Error>> + Send;

    /// Returns each of these rows that still exists and belongs to no stored event. `repair` deletes those rows.
    fn stray(
        &self,
        rows: Vec<IndexRow>,
        repair: bool,
    ) -> impl Future<Output = Result<Vec<IndexRow>, Error>> + Send;

    /// Compares some sums for reconciliations with the events, from the span that begins at `start`. `repair`
    /// rewrites the wrong sums. Returns the problems, and the beginning of the next span.
    fn sums(
        &self,
        start: SpanStart,
        repair: bool,
    ) -> impl Future<Output = Result<(Vec<String>, Option<SpanStart>), Error>> + Send;
}

/// Reads the index tables one after the other, a page at a time.
#[derive(Default)]
struct IndexCursor {
    table: usize,
    after: Option<IndexRow>,
}

impl IndexCursor {
    /// The next rows, or `None` at the end.
    async fn next<T: Tables>(&mut self, tables: &T) -> Result<Option<Vec<IndexRow>>, Error> {
        while self.table < T::NAMES.len() {
            let rows = tables.rows(self.table, self.after).await?;
            self.after = rows.last().copied();
            if self.after.is_some() {
                return Ok(Some(rows));
            }
            self.table += 1;
        }
        Ok(None)
    }
}

const EVENTS_COMPARED_AT_ONCE: usize = 100;

/// Checks every event, and compares the index tables and the sums with the events. Events that are accepted meanwhile
/// are left out.
pub async fn compare<T: Tables>(tables: &T, check: Check, report: Reporter<'_>) -> Result<(), Error> {
    let last = tables.newest().await?;
    let mut balance = RowBalance::new(last);
    read_events(tables, check, last, &mut balance, report).await?;
    tables.prepare().await?;
    read_index(tables, check.repair, &mut balance, report).await?;
    find_incomplete(tables, check.repair, &mut balance, report).await?;
    if balance.has_difference() {
        find_stray(tables, check.repair, &balance, report).await?;
    }
    compare_sums(tables, check.repair, report).await
}

/// Step 1: reports the problems of each event up to the offset `last`, and adds the rows that it should have to the
/// balance.
async fn read_events<T: Tables>(
    tables: &T,
    check: Check,
    last: i64,
    balance: &mut RowBalance,
    report: Reporter<'_>,
) -> Result<(), Error> {
    let mut after = 0;
    while after < last {
        let events = tables.events(after, check).await?;
        let Some(end) = events.last() else { break };
        after = end.seq;

        for event in events.into_iter().filter(|event| event.seq <= last) {
            for (part, problem) in event.problems {
                let is_repaired = false;
                found(report, part, problem, is_repaired);
            }
            match event.rows {
                Some(rows) => {
                    balance.mark_stored(event.seq);
                    balance.add_expected(&rows);
                    // `rows` includes the correct form of the event's own row, so this checks that row too.
                    balance.subtract_found([&event.stored_row]);
                }
                // The JSON is damaged, so the event's rows are unknown.
                None => balance.ignore(event.seq),
            }
        }

        report(CheckReport::Progress {
            part: Part::Events,
            done: after.min(last).unsigned_abs(),
            total: last.unsigned_abs(),
        });
    }
    Ok(())
}

/// Step 2: subtracts the rows of all index tables from the balance.
async fn read_index<T: Tables>(
    tables: &T,
    repair: bool,
    balance: &mut RowBalance,
    report: Reporter<'_>,
) -> Result<(), Error> {
    let total = balance.rows();
    let mut done = 0;
    let mut cursor = IndexCursor::default();
    while let Some(mut rows) = cursor.next(tables).await? {
        done += rows.len() as u64;
        rows.retain(|row| tables.compares(row));
        balance.subtract_found(&rows);

        // A row beyond the last event is stray, unless its event was accepted after the check began.
        rows.retain(|row| row.seq > balance.last());
        report_stray(tables, repair, rows, report).await?;
        report(CheckReport::Progress {
            part: Part::Index,
            done: done.min(total),
            total,
        });
    }
    Ok(())
}

/// Step 3: reports the rows that the events with a balance other than zero lack.
async fn find_incomplete<T: Tables>(
    tables: &T,
    repair: bool,
    balance: &mut RowBalance,
    report: Reporter<'_>,
) -> Result<(), Error> {
    let mut after = 0;
    loop {
        let different = balance.different(after, EVENTS_COMPARED_AT_ONCE);
        let Some(end) = different.last() else { break };
        after = *end;

        let stored = tables.incomplete(different.clone(), repair).await?;
        for event in &stored {
            if !event.missing.is_empty() {
                found(report, Part::Index, describe_incomplete::<T>(event), repair);
            }
            // Count the missing rows as present, so that only stray rows remain in the balance.
            balance.subtract_found(&event.missing);
        }

        // An event that step 1 has seen, and that is gone, was removed meanwhile with its rows. Its balance means
        // nothing.
        for seq in different {
            if balance.is_marked_stored(seq) && !stored.iter().any(|event| event.seq == seq) {
                balance.ignore(seq);
            }
        }
    }
    Ok(())
}

/// Step 4: reads the index tables again, and reports the stray rows of each offset whose balance is still not zero.
async fn find_stray<T: Tables>(
    tables: &T,
    repair: bool,
    balance: &RowBalance,
    report: Reporter<'_>,
) -> Result<(), Error> {
    let mut cursor = IndexCursor::default();
    while let Some(mut rows) = cursor.next(tables).await? {
        rows.retain(|row| balance.differs(row.seq) && tables.compares(row));
        report_stray(tables, repair, rows, report).await?;
    }
    Ok(())
}

/// Compares the sums with the events, some spans at a time. It reads first, and writes only to repair a wrong sum.
async fn compare_sums<T: Tables>(tables: &T, repair: bool, report: Reporter<'_>) -> Result<(), Error> {
    let mut next = Some(FIRST);
    while let Some(start) = next {
        let (problems, rest) = tables.sums(start, false).await?;
        if repair && !problems.is_empty() {
            // The repair compares the sums again, because other writes may have committed since the read.
            tables.sums(start, true).await?;
        }
        for problem in problems {
            found(report, Part::Sums, problem, repair);
        }

        next = rest;
        // The progress of this part is not counted.
        report(CheckReport::Progress {
            part: Part::Sums,
            done: 0,
            total: 0,
        });
    }
    Ok(())
}

/// Reports the rows among these that belong to no stored event.
async fn report_stray<T: Tables>(
    tables: &T,
    repair: bool,
    rows: Vec<IndexRow>,
    report: Reporter<'_>,
) -> Result<(), Error> {
    if rows.is_empty() {
        return Ok(());
    }
    for row in tables.stray(rows, repair).await? {
        let name = T::NAMES[row.table];
        let text = format!("{name} has a stray row for event {}", row.seq);
        found(report, Part::Index, text, repair);
    }
    Ok(())
}

fn describe_incomplete<T: Tables>(event: &Incomplete) -> String {
    let mut names: Vec<_> = event.missing.iter().map(|row| T::NAMES[row.table]).collect();
    names.dedup();
    format!("event {} is missing rows in {}", event.id, names.join(", "))
}
