//! The PostgreSQL side of the store's consistency check. `esker_events_api::check` drives the check, and uses this
//! implementation of `Tables` to read and repair the events and the index tables.
//!
//! The check derives the rows that each event should have from its JSON, and compares them with the stored rows:
//!
//! 1. `events` and `rows` read everything in snapshots, which block nobody. A difference is only a suspicion, because a
//!    write may have come between two snapshots.
//! 2. `incomplete` and `stray` examine each suspect again in one transaction, and repair it if asked to.
//!
//! Besides its index rows, each event has an [*own row*](own_row), which stands for its derived columns in `events`.

mod own_row;

use std::{collections::HashMap, sync::Arc};

use esker_db_postgres::{Error as DatabaseError, OpenTransaction};
use esker_events_api::{
    BatchFacts, Check, Error,
    check::{Examined, Incomplete, IndexRow, Tables, forbidden},
    indexes::IndexStates,
    sums::SpanStart,
    vanish,
};
use esker_nostr::{Event, EventFields as _, kind};
use tokio_postgres::{Row, types::Type};

use self::own_row::{COLUMNS, EventRow, OWN_ROWS, WITH_LISTS};
use super::{begin, end, snapshot};
use crate::{
    parameters::{Parameters, with},
    rows,
    shared::SharedState,
    store::error,
    sums,
    writing::{facts, stored::intact},
};

const NEWEST_OFFSET: &str = "SELECT last_offset FROM {schema}.event_log";

/// The events after the offset `$1`, at most 250 and about 4 MiB. `before` is the size of the earlier ones.
const NEXT_EVENTS: &str = "SELECT * FROM (SELECT *, sum(octet_length(json)) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) \
    - octet_length(json) AS before FROM (SELECT * FROM {schema}.events WHERE seq > $1 ORDER BY seq LIMIT 250) e) e \
    WHERE before < 4194304";

/// Those of the offsets `$1` whose events were set aside.
const SET_ASIDE: &str = "SELECT seq FROM {schema}.damaged_events WHERE seq = ANY ($1)";

/// The tables during one check.
pub(super) struct CheckedTables<'w> {
    pub(super) shared: &'w SharedState,
}

impl Tables for CheckedTables<'_> {
    const NAMES: &'static [&'static str] = &[rows::name(0), rows::name(1), "events"];

    async fn newest(&self) -> Result<i64, Error> {
        let rows = self
            .shared
            .database
            .read(NEWEST_OFFSET, &[])
            .await
            .map_err(error)?;
        Ok(rows.first().map_or(0, |row| row.get(0)))
    }

    async fn events(&self, after: i64, check: Check) -> Result<Vec<Examined>, Error> {
        self.examine(after, check).await.map_err(error)
    }

    async fn rows(&self, table: usize, after: Option<IndexRow>) -> Result<Vec<IndexRow>, Error> {
        if table == OWN_ROWS {
            // The own rows were read with the events.
            return Ok(Vec::new());
        }
        let read = async {
            let mut parameters = Parameters::default();
            let next = rows::next(table, after, &mut parameters);
            let mut snapshot = snapshot(self.shared).await?;
            let found = snapshot.query(&next, &parameters.list()).await?;
            snapshot.rollback().await?;
            Ok(found.iter().map(|row| rows::read(table, row)).collect())
        };
        read.await.map_err(error)
    }

    async fn incomplete(&self, seqs: Vec<i64>, repair: bool) -> Result<Vec<Incomplete>, Error> {
        self.find_incomplete(&seqs, repair).await.map_err(error)
    }

    async fn stray(&self, rows: Vec<IndexRow>, repair: bool) -> Result<Vec<IndexRow>, Error> {
        self.find_stray(rows, repair).await.map_err(error)
    }

    async fn sums(&self, start: SpanStart, repair: bool) -> Result<(Vec<String>, Option<SpanStart>), Error> {
        let check = async {
            let mut transaction = begin(self.shared, repair).await?;
            let checked = sums::check(&mut transaction, start, repair).await?;
            end(transaction, repair).await?;
            Ok(checked)
        };
        check.await.map_err(error)
    }
}

impl CheckedTables<'_> {
    /// The rows that an event should have in the index tables. A request to vanish has a row among the requests only if
    /// this relay has honoured it.
    fn expected_index_rows(
        &self,
        indexes: &IndexStates,
        event: &Event,
        seq: i64,
        is_honoured_vanish: bool,
    ) -> Vec<IndexRow> {
        rows::of(event, seq, (self.shared.secret, indexes), is_honoured_vanish)
    }

    /// Reads the next events after an offset, with the rows that each should have. It also reports an event that should
    /// not be stored at all, because a stored request or a newer version forbids it.
    async fn examine(&self, after: i64, check: Check) -> Result<Vec<Examined>, DatabaseError> {
        let SharedState { options, secret, .. } = self.shared;
        let mut snapshot = snapshot(self.shared).await?;
        let indexes = crate::indexes::read(&mut snapshot).await?;
        let next = format!("SELECT {COLUMNS} FROM ({NEXT_EVENTS}) e {WITH_LISTS} ORDER BY e.seq");
        let found = snapshot.query(&next, &[(&after, Type::INT8)]).await?;
        let mut examined: Vec<_> = found
            .iter()
            .map(|row| {
                Examined::new(
                    EventRow::read(row).own_row(*secret),
                    // Missing or damaged JSON becomes empty, so the `Examined` has no `event`.
                    intact(row, &self.shared.damage).unwrap_or_default(),
                    check,
                )
            })
            .collect();

        let events: Vec<_> = examined
            .iter()
            .filter_map(|examined| examined.event.clone())
            .map(Arc::new)
            .collect();
        // Admission decides from these events, the *facts*, whether an event is forbidden.
        let mut stored = facts::fetch(&mut snapshot, &events, self.shared, None)
            .await?
            .stored;
        snapshot.rollback().await?;

        // The sort makes the choice between two stored versions of one address the same in each batch.
        stored.sort_unstable_by_key(|(seq, _)| *seq);
        let mut facts = BatchFacts::new(stored.into_iter().map(|(_, event)| event), options);
        for examined in &mut examined {
            if let Some(event) = &examined.event {
                let is_honoured = vanish::honours(event, &options.relay_urls);
                let mut rows = self.expected_index_rows(&indexes, event, examined.seq, is_honoured);
                rows.push(own_row::expected(event, examined.seq, *secret));
                examined.rows = Some(rows);
                let Ok(forbidden) = forbidden(event, &mut facts);
                examined.forbid(forbidden);
            }
        }
        Ok(examined)
    }

    /// Returns each of these events that is stored and intact, with the rows that it lacks. A wrong own row counts as
    /// lacking. With `repair`, it also writes those rows.
    async fn find_incomplete(&self, seqs: &[i64], repair: bool) -> Result<Vec<Incomplete>, DatabaseError> {
        let mut transaction = begin(self.shared, repair).await?;
        let indexes = crate::indexes::read(&mut transaction).await?;

        let mut incomplete = Vec::new();
        let mut needed = Vec::new();
        for (stored_own, event) in read_events(&mut transaction, seqs, self.shared)
            .await?
            .into_values()
        {
            // The relay may have had another URL when a request to vanish arrived. So its row is required only if the
            // request names all relays.
            let is_honoured = vanish::names_all_relays(&event);
            needed.extend(self.expected_index_rows(&indexes, &event, stored_own.seq, is_honoured));

            let expected_own = own_row::expected(&event, stored_own.seq, self.shared.secret);
            let corrected_own = (expected_own != stored_own).then_some(expected_own);
            if repair && let Some(own) = &corrected_own {
                own_row::repair(&mut transaction, own, &event, self.shared.secret).await?;
            }
            incomplete.push(Incomplete {
                seq: stored_own.seq,
                id: event.id(),
                missing: corrected_own.into_iter().collect(),
            });
        }

        let missing = missing_rows(&mut transaction, &needed).await?;
        if repair {
            let mut parameters = Parameters::default();
            let parts = rows::insert(&missing, &mut parameters);
            execute_parts(&mut transaction, &parts, &parameters).await?;
        }
        end(transaction, repair).await?;

        for event in &mut incomplete {
            event
                .missing
                .extend(missing.iter().filter(|row| row.seq == event.seq));
        }
        Ok(incomplete)
    }

    /// Returns those of the rows that no event needs, and with `repair` deletes them.
    async fn find_stray(
        &self,
        mut rows: Vec<IndexRow>,
        repair: bool,
    ) -> Result<Vec<IndexRow>, DatabaseError> {
        let mut transaction = begin(self.shared, repair).await?;
        let indexes = crate::indexes::read(&mut transaction).await?;
        let seqs: Vec<_> = rows.iter().map(|row| row.seq).collect();
        let stored = read_events(&mut transaction, &seqs, self.shared).await?;

        // The rows that each stored event needs. The steps below drop from `rows` all that are not stray.
        let mut needed: HashMap<i64, Vec<IndexRow>> = HashMap::new();
        for (seq, (_, event)) in &stored {
            // Any request to vanish may have been honoured under an earlier URL, so its row is never stray.
            let is_honoured = event.kind() == kind::VANISH;
            needed.insert(*seq, self.expected_index_rows(&indexes, event, *seq, is_honoured));
        }

        // A row may have been removed with its event since the snapshot.
        let gone = missing_rows(&mut transaction, &rows).await?;
        rows.retain(|row| !gone.contains(row));

        // A damaged request that was set aside keeps its rows, so that the events that it deleted cannot be stored
        // again.
        let aside = transaction.query(SET_ASIDE, &[(&seqs, Type::INT8_ARRAY)]).await?;
        rows.retain(|row| {
            row.table != rows::REQUESTS || aside.iter().all(|aside| aside.get::<_, i64>(0) != row.seq)
        });

        // A row without an event is stray. Any other row uses up one match in `needed`, so a duplicate is stray too.
        rows.retain(|row| {
            let Some(needed) = needed.get_mut(&row.seq) else {
                return true;
            };
            let found = needed.iter().position(|needed| needed == row);
            found.map(|found| needed.swap_remove(found)).is_none()
        });

        if repair {
            let mut parameters = Parameters::default();
            let parts = rows::delete(&rows, &mut parameters);
            execute_parts(&mut transaction, &parts, &parameters).await?;
        }
        end(transaction, repair).await?;
        Ok(rows)
    }
}

/// Reads the events with these offsets, each with its stored own row, by `seq`. Damaged events are left out.
async fn read_events(
    transaction: &mut OpenTransaction,
    seqs: &[i64],
    SharedState { secret, damage, .. }: &SharedState,
) -> Result<HashMap<i64, (IndexRow, Event)>, DatabaseError> {
    let stored = format!("SELECT {COLUMNS} FROM {{schema}}.events e {WITH_LISTS} WHERE e.seq = ANY ($1)");
    let rows = transaction.query(&stored, &[(&seqs, Type::INT8_ARRAY)]).await?;
    let event = |row: &Row| {
        let columns = EventRow::read(row);
        let own_row = columns.own_row(*secret);
        let event = Event::from_canonical(intact(row, damage)?).ok()?;
        Some((columns.seq, (own_row, event)))
    };
    Ok(rows.iter().filter_map(event).collect())
}

/// Those of the rows that the tables do not have.
async fn missing_rows(
    transaction: &mut OpenTransaction,
    rows: &[IndexRow],
) -> Result<Vec<IndexRow>, DatabaseError> {
    let mut missing = Vec::new();
    for table in 0..OWN_ROWS {
        let mut parameters = Parameters::default();
        if let Some(sql) = rows::missing(table, rows, &mut parameters) {
            let found = transaction.query(&sql, &parameters.list()).await?;
            missing.extend(found.iter().map(|row| rows::read(table, row)));
        }
    }
    Ok(missing)
}

/// Runs data-changing statements together as one `WITH` statement, if there are any.
async fn execute_parts(
    transaction: &mut OpenTransaction,
    parts: &[String],
    parameters: &Parameters<'_>,
) -> Result<(), DatabaseError> {
    if parts.is_empty() {
        return Ok(());
    }
    let sql = format!("{} SELECT", with(parts));
    transaction.query(&sql, &parameters.list()).await.map(drop)
}
