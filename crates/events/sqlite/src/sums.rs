//! Keeps sums of event ids in the table `esker_event_sums`, and answers reconciliations from them (STORE-N02).
//!
//! A *reconciliation* (NIP-77) finds the differences between two sets of events by comparing fingerprints of ranges,
//! and a fingerprint comes from the sum of the ids. The events, ordered by time and id, are therefore cut into *runs*
//! of about 750 (`RUN`). Each run has a row with its count and sum. A second count and sum cover only the `PRIVATE`
//! kinds (encrypted messages), so that an answer can leave those out. The events of rooms (NIP-29 groups) are in no
//! run.
//!
//! A run reaches from its start to the start of the next. The first run is never deleted, so an empty table means that
//! the sums are not built yet. Each write changes the rows of the runs that it touches. An answer reads all rows, some
//! 60 bytes each, and the ids of only those runs that the other side's ranges divide.
//!
//! An `Item` is an event's time and id. A `RunStart` is a position in the same order: a time and an `id_prefix`, the
//! id's first 64 bits. The indexes of events store an id as `id_order`, which is that prefix with all bits inverted,
//! and `id_rest`, the remaining bytes.

use std::time::Duration;

use esker_db_sqlite::{
    Database, Error as DatabaseError, Savepoint, Snapshot,
    rusqlite::{Connection, OptionalExtension, Row, params},
};
use esker_events_api::{
    Error, Progress, Reconcile,
    sums::{self, FIRST, PRIVATE, RUN_MAX, RunEvents, RunStart, RunSum, SumChanges, cut_run},
};
use esker_nostr::{
    Canonical, EventFields,
    negentropy::{Answer, Item, NegentropyError, RUN, Set, Step, Sum},
};

use crate::{
    SqliteStore,
    columns::blob,
    queries::{StopReason, Take, execute, index_scan::Cost},
    store::error,
    vanishing::UnfinishedVanish,
    view::{Scope, View},
    writing::{EventWriter, remove::fetch},
};

/// The run that contains a position.
const RUN_AT: &str = "SELECT time, id_prefix, events, total, private_events, private_total FROM esker_event_sums \
    WHERE (time, id_prefix) <= (?1, ?2) ORDER BY time DESC, id_prefix DESC LIMIT 1";
/// The start of the first run after a position.
const NEXT_START: &str = "SELECT time, id_prefix FROM esker_event_sums \
    WHERE (time, id_prefix) > (?1, ?2) ORDER BY time, id_prefix LIMIT 1";
const PUT: &str = "INSERT OR REPLACE INTO esker_event_sums \
    (time, id_prefix, events, total, private_events, private_total) VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
const DELETE: &str = "DELETE FROM esker_event_sums WHERE time = ?1 AND id_prefix = ?2";
/// At most `?3` runs, from a position on.
const RUNS_FROM: &str = "SELECT time, id_prefix, events, total, private_events, private_total FROM esker_event_sums \
    WHERE (time, id_prefix) >= (?1, ?2) ORDER BY time, id_prefix LIMIT ?3";
const ALL_RUNS: &str = "SELECT time, id_prefix, events, total, private_events, private_total FROM esker_event_sums ORDER BY time, id_prefix";

/// The ids from the position (`?1`, `?2`) up to, but not including, (`?3`, `?4`), in no order. Each position is a time
/// and an `id_order`, which is larger for lower ids, so its comparisons are reversed. The three parts are the rest of
/// the first second, the seconds in between, and the beginning of the last second.
const IDS: &str = "SELECT time, id_order, id_rest FROM esker_events_by_time WHERE time = ?1 AND id_order <= ?2 \
    UNION ALL SELECT time, id_order, id_rest FROM esker_events_by_time WHERE time > ?1 AND time < ?3 \
    UNION ALL SELECT time, id_order, id_rest FROM esker_events_by_time WHERE time = ?3 AND id_order > ?4";
/// Like `IDS`, for two bounds in the same second. `time <= ?3` only keeps the parameters the same.
const IDS_OF_A_SECOND: &str = "SELECT time, id_order, id_rest FROM esker_events_by_time WHERE time = ?1 AND id_order <= ?2 AND id_order > ?4 AND time <= ?3";

/// The ids of a kind between two times. `CROSS JOIN` makes SQLite scan the index by kind, and look up each match in the
/// index by time.
pub(crate) const OF_KIND: &str = "SELECT t.time, t.id_order, t.id_rest FROM esker_events_by_kind k \
    CROSS JOIN esker_events_by_time t USING (time, id_order, seq) WHERE k.kind = ?1 AND k.time BETWEEN ?2 AND ?3";

/// Adds a write's changes to the sums. The write's index rows must be up to date, because cutting a large run
/// reads them.
pub(crate) fn write(sql: &Connection, changes: &SumChanges) -> Result<(), DatabaseError> {
    let mut changes = changes.iter().peekable();
    while let Some((key, change)) = changes.next() {
        let Some((start, sum)) = sql
            .prepare_cached(RUN_AT)?
            .query_row(params![key.time, key.id_prefix], read_run)
            .optional()?
        else {
            // The sums are not built yet.
            return Ok(());
        };
        let next = sql
            .prepare_cached(NEXT_START)?
            .query_row(params![start.time, start.id_prefix], read_start)
            .optional()?;
        let end = next.unwrap_or(Item::END.into());

        // The changes are sorted, so all those of this run are applied together.
        let mut sum = sum + change;
        while let Some((_, change)) = changes.next_if(|(key, _)| *key < end) {
            sum = sum + change;
        }

        // Cut a run that has grown too large, and delete an empty one unless it is the first. The newest run, which has
        // no `next`, is cut into full runs and a remainder, because new events arrive at its end.
        if sum.all.count > RUN_MAX {
            for run in cut_run(start, read_events(sql, start, end)?, next.is_none()) {
                put(sql, run)?;
            }
        } else if sum.all.count == 0 && start != Item::START.into() {
            sql.prepare_cached(DELETE)?
                .execute(params![start.time, start.id_prefix])?;
        } else {
            put(sql, (start, sum))?;
        }
    }
    Ok(())
}

/// Merges adjacent runs that fit into one, as they do after losing many events.
pub(crate) fn join(sql: &Connection) -> Result<(), DatabaseError> {
    let runs: Result<Vec<_>, _> = sql.prepare(ALL_RUNS)?.query_map([], read_run)?.collect();
    let (grown, gone) = sums::join(runs?);
    for start in gone {
        sql.prepare_cached(DELETE)?
            .execute(params![start.time, start.id_prefix])?;
    }
    grown.into_iter().try_for_each(|run| put(sql, run))
}

/// The number of runs that one call of [`check`] covers.
const RUNS_PER_CHECK: usize = 20;

/// Compares a page of runs with their events, beginning at `start`. With `repair`, it rewrites the wrong
/// ones. Returns the problems, and the start of the next page.
pub(crate) fn check(
    sql: &Connection,
    start: RunStart,
    repair: bool,
) -> Result<(Vec<String>, Option<RunStart>), DatabaseError> {
    let mut statement = sql.prepare_cached(RUNS_FROM)?;
    // One extra run is read. Its start ends this page's last run, and begins the next page.
    let limit = i64::try_from(RUNS_PER_CHECK + 1).unwrap_or(i64::MAX);
    let found = statement.query_map(params![start.time, start.id_prefix, limit], read_run)?;
    let mut runs: Vec<_> = found.collect::<Result<_, _>>()?;
    let next = (runs.len() > RUNS_PER_CHECK).then(|| runs.remove(RUNS_PER_CHECK).0);
    // A missing first run is checked as an empty one, so that a repair can restore it.
    if start == FIRST && runs.first().is_none_or(|(first, _)| *first != FIRST) {
        runs.insert(0, (FIRST, RunSum::default()));
    }

    let mut problems = Vec::new();
    for (index, (start, sum)) in runs.iter().enumerate() {
        let end = runs.get(index + 1).map(|(start, _)| *start).or(next);
        let mut events = read_events(sql, *start, end.unwrap_or(Item::END.into()))?;
        let Some(problem) = sums::problem(*start, sum, &mut events) else {
            continue;
        };
        problems.push(problem);
        if repair {
            for run in cut_run(*start, events, end.is_none()) {
                put(sql, run)?;
            }
        }
    }
    Ok((problems, next))
}

/// Builds the sums of a file that has none, because an older version wrote it.
pub(crate) async fn ensure_built(database: &Database) -> Result<(), DatabaseError> {
    let found = database.read(Duration::MAX, |snapshot: &mut Snapshot<'_>| {
        is_built(snapshot.connection())
    });
    match found.await {
        Ok(false) => {}
        // The store must still open, so that its events can be rescued.
        Err(error) if error.is_damage() => return Ok(()),
        // The sums exist, or the read has failed for another reason.
        built => return built.map(drop),
    }

    let built = database.write(|savepoint: &mut Savepoint<'_>| build(savepoint.connection()));
    match built.await {
        // The next process that opens the file for writing builds the sums.
        Err(DatabaseError::ReadOnly) => Ok(()),
        other => other,
    }
}

/// Computes all runs from the index by time.
fn build(sql: &Connection) -> Result<(), DatabaseError> {
    // Another process may have done it in the meantime.
    if is_built(sql)? {
        return Ok(());
    }

    // The events are read in chunks of about 100 runs, to limit memory use. A chunk never splits a second.
    let mut chunk_end =
        sql.prepare("SELECT time FROM esker_events_by_time WHERE time > ?1 ORDER BY time LIMIT 1 OFFSET ?2")?;
    let chunk_events = i64::try_from(100 * RUN).unwrap_or(i64::MAX);
    let mut start = Item::START;
    while start < Item::END {
        let end = chunk_end
            .query_row(params![start.time, chunk_events], |row| row.get(0))
            .optional()?;
        let end = end.map_or(Item::END, Item::at);
        // `true` cuts full runs and a remainder, rather than runs of equal size.
        for run in cut_run(start.into(), read_events(sql, start.into(), end.into())?, true) {
            put(sql, run)?;
        }
        start = end;
    }
    Ok(())
}

fn is_built(sql: &Connection) -> Result<bool, DatabaseError> {
    let is_built = "SELECT EXISTS (SELECT 1 FROM esker_event_sums)";
    Ok(sql.query_row(is_built, [], |row| row.get(0))?)
}

/// Inserts or replaces the row of a run.
fn put(sql: &Connection, (start, RunSum { all, private }): (RunStart, RunSum)) -> Result<(), DatabaseError> {
    sql.prepare_cached(PUT)?.execute(params![
        start.time,
        start.id_prefix,
        all.count,
        all.total(),
        private.count,
        private.total()
    ])?;
    Ok(())
}

fn read_start(row: &Row<'_>) -> Result<RunStart, esker_db_sqlite::rusqlite::Error> {
    Ok(RunStart {
        time: row.get(0)?,
        id_prefix: row.get(1)?,
    })
}

fn read_run(row: &Row<'_>) -> Result<(RunStart, RunSum), esker_db_sqlite::rusqlite::Error> {
    let sum = RunSum {
        all: Sum::from_parts(row.get(2)?, &row.get(3)?),
        private: Sum::from_parts(row.get(4)?, &row.get(5)?),
    };
    Ok((read_start(row)?, sum))
}

/// Reads the events from `start` up to, but not including, `end`.
fn read_events(sql: &Connection, start: RunStart, end: RunStart) -> Result<RunEvents, DatabaseError> {
    let statement = if start.time == end.time {
        IDS_OF_A_SECOND
    } else {
        IDS
    };
    let mut statement = sql.prepare_cached(statement)?;
    // `id_order` is the id's prefix with all bits inverted.
    let mut rows = statement.query(params![start.time, !start.id_prefix, end.time, !end.id_prefix])?;

    let mut events = RunEvents::default();
    while let Some(row) = rows.next()? {
        events.all.push(read_item(row)?);
    }
    for kind in PRIVATE {
        collect_kind(sql, kind, (start.time, end.time), &mut events.private)?;
    }
    Ok(events)
}

/// Adds the events of a kind between two times, both included.
fn collect_kind(
    sql: &Connection,
    kind: u16,
    (since, until): (i64, i64),
    items: &mut Vec<Item>,
) -> Result<(), DatabaseError> {
    let mut statement = sql.prepare_cached(OF_KIND)?;
    let mut rows = statement.query(params![kind, since, until])?;
    while let Some(row) = rows.next()? {
        items.push(read_item(row)?);
    }
    Ok(())
}

/// Reads a row with the columns `time`, `id_order` and `id_rest`.
fn read_item(row: &Row<'_>) -> Result<Item, DatabaseError> {
    Ok(Item {
        time: row.get(0)?,
        id: sums::id(row.get(1)?, blob(row, 2)?),
    })
}

impl SqliteStore {
    /// Answers a message of a reconciliation from one snapshot. `step` has the message, the time range and the kinds to
    /// leave out. `room_items` are events of rooms, which the sums lack, to include in the set.
    pub(crate) async fn answer(&self, step: Reconcile, room_items: Vec<Item>) -> Result<Answer, Error> {
        let writer = self.writer.clone();
        let budget = writer.options.query_budget;
        let answer = self.database.read(budget, move |snapshot: &mut Snapshot<'_>| {
            loop {
                let sql = snapshot.connection();
                if !is_built(sql)? {
                    return Ok(None);
                }
                let Some(hidden) = hidden_items(sql, &writer, &step)? else {
                    // This snapshot is too old to list the hidden events, so try again with a newer one.
                    snapshot.refresh()?;
                    continue;
                };
                return answer(sql, &step, hidden, room_items).map(Some);
            }
        });

        match answer.await.map_err(error)? {
            Some(answer) => Ok(answer?),
            None => Err(Error::Engine(
                "the file has no reconciliation sums yet; open it once for writing, for example with `esker \
                 serve`"
                    .into(),
            )),
        }
    }
}

/// Computes the answer from the sums, and loads a run's ids only if the step needs them. The `hidden` events are taken
/// out of the set, and the `room_items` are added.
///
/// The outer error is the database's, and the inner one is the reconciliation protocol's.
fn answer(
    sql: &Connection,
    step: &Reconcile,
    hidden: Vec<Item>,
    room_items: Vec<Item>,
) -> Result<Result<Answer, NegentropyError>, DatabaseError> {
    let mut statement = sql.prepare_cached(ALL_RUNS)?;
    let runs: Vec<_> = statement.query_map([], read_run)?.collect::<Result<_, _>>()?;
    // `step.sum` subtracts the sum of the private kinds if the step leaves those out.
    let sums = runs
        .into_iter()
        .map(|(start, sum)| (start.into(), step.sum(&sum)));
    let mut set = Set::of_sums(sums, hidden)
        .with(room_items)
        .within(step.since, step.until);

    loop {
        match step.step(&set) {
            Ok(Step::Done(answer)) => return Ok(Ok(answer)),
            Ok(Step::Load(runs)) => {
                for run in runs {
                    let (start, end) = set.bounds(run);
                    set.load(run, step.items(read_events(sql, start.into(), end.into())?));
                }
            }
            Err(error) => return Ok(Err(error)),
        }
    }
}

/// Lists the events that the sums contain but an answer must leave out:
///
/// - those of the kinds in `step.without`;
/// - expired events that are not deleted yet, if queries hide them (STORE-W05);
/// - those of an unfinished request to vanish (NIP-62), which hides its events at once and deletes their rows later
///   (STORE-D07).
///
/// Returns `None` if the snapshot is too old for the *memtable*, which holds the tag index's newest rows in memory.
fn hidden_items(
    sql: &Connection,
    writer: &EventWriter,
    step: &Reconcile,
) -> Result<Option<Vec<Item>>, DatabaseError> {
    let mut hidden = Vec::new();
    let range = (step.since.unwrap_or(0).max(0), step.until.unwrap_or(i64::MAX));
    // `step.counts` is false for the private kinds if `step.sum` has subtracted them already. They must not be taken
    // out twice.
    for kind in step.without.iter().filter(|kind| step.counts(**kind)) {
        collect_kind(sql, *kind, range, &mut hidden)?;
    }

    // An event with an audience belongs to a room, and is in no sum.
    let mut hide = |event: &Canonical<'_>| {
        if step.counts(event.kind()) && event.audience().is_none() {
            hidden.push(Item::of(event));
        }
    };
    if writer.options.hide_expired {
        let mut expired = sql.prepare_cached("SELECT seq FROM esker_events_by_expiry WHERE expires <= ?1")?;
        let mut rows = expired.query([writer.options.clock.now()])?;
        while let Some(row) = rows.next()? {
            if let Some(json) = fetch(sql, row.get(0)?)? {
                hide(&Canonical::new(&json));
            }
        }
    }

    // Run each request's query, and hide the matches that the request removes. `Scope::Present` includes the vanished
    // events that still have rows, and `as_of` excludes the events that were stored after the request.
    for request in UnfinishedVanish::all(sql)? {
        let query = request.query();
        let mut progress = Progress {
            as_of: query.as_of,
            ..Progress::new(query.filters)
        };
        let view = View::new(
            sql,
            &writer.memtable,
            &writer.event_cache,
            writer.secret,
            Scope::Present,
            &writer.options,
        )?;
        let cost = &mut Cost::default();
        // `execute` passes each match to a pair of an accumulator and a function. This function needs neither the
        // accumulator nor the event's sequence number.
        let take = |(): &mut (), _, json: bytes::Bytes| {
            let event = Canonical::new(&json);
            if request.removes(event) {
                hide(&event);
            }
            Take::More
        };

        // The query has no time limit, so it never has suspended scans to resume (`None`).
        if execute(
            &view,
            &mut progress,
            &mut None,
            Duration::MAX,
            cost,
            &mut ((), take),
        )? == StopReason::Stale
        {
            return Ok(None);
        }
    }
    Ok(Some(hidden))
}
