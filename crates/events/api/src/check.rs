//! Checks whether everything that a store keeps agrees with its events (STORE-K06).
//!
//! Looking up every index row would be slow, so the check keeps a *balance* of four bytes for each event:
//!
//! 1. It reads the events, and adds the hashes of the rows that each should have.
//! 2. It reads the index tables, and subtracts the hashes of the rows that they have.
//! 3. Only for an event whose balance is not zero does it compare the rows themselves.
//!
//! In a healthy store, each table is read once, in its own order. The check uses many short transactions, and other
//! writes continue between them. So step 3 confirms each difference in a single transaction before it is reported.
//!
//! `RowBalance` holds the balances. Its method `needs` adds rows, and `has_all` subtracts them. `different` lists the
//! events whose balance is not zero, and `ignore` keeps an event out of that list.
//!
//! Each *engine* (a store's implementation) provides its tables through `Tables`. An event's *offset*, or sequence
//! number (`seq`), is its position in the change log. A *stray* or *extra* row is an index row that no stored event
//! should have. For reconciliations (NIP-77), a store keeps the *sum* of the ids of each *run* of consecutive events,
//! and those sums are checked last.

mod event;
mod row_balance;

use esker_nostr::EventId;

pub use self::event::{Examined, forbidden};
use self::row_balance::RowBalance;
use crate::{
    Error, Reason,
    sums::{FIRST, RunStart},
};

/// The extent of a check.
#[derive(Debug, Clone, Copy)]
pub struct Check {
    /// Repairs everything that can be derived from the events.
    pub repair: bool,
    /// Checks the signature of every event, which takes most of the time.
    pub signatures: bool,
}

/// The parts of a store that a check compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    /// The file of the database.
    File,
    /// The events: their JSON, ids and signatures.
    Events,
    /// The rules: no event is stored that a newer version, or a stored request such as a deletion, excludes.
    Rules,
    /// The index tables.
    Index,
    /// The sums of ids for reconciliations.
    Sums,
    /// The number and size of the events of each kind.
    Figures,
    /// The change log.
    Log,
    /// The search index.
    Search,
}

impl Part {
    /// The part's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Events => "events",
            Self::Rules => "rules",
            Self::Index => "index",
            Self::Sums => "sums",
            Self::Figures => "figures",
            Self::Log => "log",
            Self::Search => "search",
        }
    }
}

/// A disagreement that a check found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The part that is wrong.
    pub part: Part,
    /// A sentence for the operator.
    pub text: String,
    /// True if the check has repaired it.
    pub is_mended: bool,
}

/// A message of a check to its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckReport {
    /// The check has come this far with a part.
    Progress {
        /// The part.
        part: Part,
        /// The number of rows, pages or offsets that were read.
        done: u64,
        /// The estimated total.
        total: u64,
    },
    /// Something is wrong.
    Found(Finding),
}

/// The receiver of a check's messages.
pub type Reporter<'r> = &'r mut (dyn FnMut(CheckReport) + Send);

/// Reports a disagreement.
pub fn found(report: Reporter<'_>, part: Part, text: impl Into<String>, is_mended: bool) {
    report(CheckReport::Found(Finding {
        part,
        text: text.into(),
        is_mended,
    }));
}

/// The problem of a removal in the change log, if it has one. A removal names an event that was accepted before it.
///
/// `has_offset_of_event` says that an event has the removal's own offset. `is_stored_before` says that the removed
/// event is still stored, at an earlier offset.
pub fn removal_problem(
    id: &[u8],
    reason: &str,
    has_offset_of_event: bool,
    is_stored_before: bool,
) -> Option<&'static str> {
    if id.len() != 32 {
        Some("has an incomplete id")
    } else if Reason::named(reason).is_none() {
        Some("has an unknown reason")
    } else if has_offset_of_event {
        Some("has the offset of an event")
    } else {
        is_stored_before.then_some("refers to an event that is still stored")
    }
}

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
    fn extra(
        &self,
        rows: Vec<IndexRow>,
        repair: bool,
    ) -> impl Future<Output = Result<Vec<IndexRow>, Error>> + Send;

    /// Compares some sums for reconciliations with the events, from the run that begins at `start`. `repair`
    /// rewrites the wrong sums. Returns the problems, and the beginning of the next run.
    fn sums(
        &self,
        start: RunStart,
        repair: bool,
    ) -> impl Future<Output = Result<(Vec<String>, Option<RunStart>), Error>> + Send;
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

/// The number of events that are compared row by row at once.
const AT_ONCE: usize = 100;

/// Checks every event, and compares the index tables and the sums with the events. Events that are accepted meanwhile
/// are left out.
pub async fn compare<T: Tables>(tables: &T, check: Check, report: Reporter<'_>) -> Result<(), Error> {
    let last = tables.newest().await?;
    let mut balance = RowBalance::new(last);
    read_events(tables, check, last, &mut balance, report).await?;
    tables.prepare().await?;
    read_index(tables, check.repair, &mut balance, report).await?;

    // Step 3: look for missing rows first. A balance that they do not explain shows stray rows.
    let mut after = 0;
    loop {
        let different = balance.different(after, AT_ONCE);
        let Some(end) = different.last() else { break };
        after = *end;

        let stored = tables.incomplete(different.clone(), check.repair).await?;
        for event in &stored {
            if !event.missing.is_empty() {
                found(report, Part::Index, missing::<T>(event), check.repair);
            }
            // Count the missing rows as present, so that only stray rows remain in the balance.
            balance.has_all(&event.missing);
        }

        // An event that step 1 has seen (`is_known`), and that is gone, was removed meanwhile with its rows. Its
        // balance means nothing.
        for seq in different {
            if balance.is_known(seq) && !stored.iter().any(|event| event.seq == seq) {
                balance.ignore(seq);
            }
        }
    }

    // Ask for the first balance that is still not zero. If there is one, stray rows exist.
    if !balance.different(0, 1).is_empty() {
        find_extra(tables, check.repair, &balance, report).await?;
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
                found(report, part, problem, false);
            }
            match event.rows {
                Some(rows) => {
                    // `know` notes that the event is stored. `event.own` is its row in the table of events, as
                    // stored. `rows` includes the correct form of that row, so subtracting `own` checks it too.
                    balance.know(event.seq);
                    balance.needs(&rows);
                    balance.has_all([&event.own]);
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
        balance.has_all(&rows);

        // A row beyond the last event is stray, unless its event was accepted after the check began.
        rows.retain(|row| row.seq > balance.last());
        report_extra(tables, repair, rows, report).await?;
        report(CheckReport::Progress {
            part: Part::Index,
            done: done.min(total),
            total,
        });
    }
    Ok(())
}

/// Reads the index tables again, and reports the stray rows of each offset whose balance is still not zero.
async fn find_extra<T: Tables>(
    tables: &T,
    repair: bool,
    balance: &RowBalance,
    report: Reporter<'_>,
) -> Result<(), Error> {
    let mut cursor = IndexCursor::default();
    while let Some(mut rows) = cursor.next(tables).await? {
        rows.retain(|row| balance.differs(row.seq) && tables.compares(row));
        report_extra(tables, repair, rows, report).await?;
    }
    Ok(())
}

/// Compares the sums with the events, some runs at a time. It reads first, and writes only to repair a wrong sum.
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
async fn report_extra<T: Tables>(
    tables: &T,
    repair: bool,
    rows: Vec<IndexRow>,
    report: Reporter<'_>,
) -> Result<(), Error> {
    if rows.is_empty() {
        return Ok(());
    }
    for row in tables.extra(rows, repair).await? {
        let name = T::NAMES[row.table];
        let text = format!("{name} has a stray row for event {}", row.seq);
        found(report, Part::Index, text, repair);
    }
    Ok(())
}

/// Describes an event that lacks rows, with the names of their tables.
fn missing<T: Tables>(event: &Incomplete) -> String {
    let mut names: Vec<_> = event.missing.iter().map(|row| T::NAMES[row.table]).collect();
    names.dedup();
    format!("event {} is missing rows in {}", event.id, names.join(", "))
}
