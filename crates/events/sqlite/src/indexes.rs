//! Adds optional indexes, and builds them from the newest event back to the oldest (STORE-I01). The tag index
//! of an older version is built again in the same way (STORE-K09).
//!
//! An optional index is a further set of rows in the tag index. New events get those rows at once, and a backfill adds
//! them for older events, one slice at a time. [`IndexStates::unbuilt`] counts down to 0 meanwhile.

use std::{mem, time::Duration};

use esker_db_sqlite::{Error, Savepoint, Snapshot, rusqlite::Connection};
use esker_events_api::{Indexes, indexes::IndexStates};
use esker_nostr::Canonical;

use crate::{
    SqliteStore, damage,
    keys::Secret,
    tag_index::{
        Row,
        rows::TagRows,
        shards::{SHARDS, Shards, shard_of},
        unpacked,
    },
    view::newest_offset,
};

/// The number of shards of the tag index that one write flushes.
const SHARDS_PER_FLUSH: usize = 4;
/// The approximate number of rows that one read derives, or one write adds or deletes.
const SLICE_ROWS: usize = 8_000;

/// Reads the store's optional indexes, and the progress of their backfills.
pub(crate) fn read(sql: &Connection) -> Result<IndexStates, Error> {
    let mut statement = sql.prepare_cached("SELECT indexes FROM esker_event_store")?;
    Ok(statement.query_row([], |row| Ok(IndexStates::parse(row.get_ref(0)?.as_str()?)))?)
}

fn write(sql: &Connection, states: &IndexStates) -> Result<(), Error> {
    sql.prepare_cached("UPDATE esker_event_store SET indexes = ?1")?
        .execute([states.to_string()])?;
    Ok(())
}

/// Returns the states with the `wanted` indexes added, or `None` if nothing would change. A new index's backfill starts
/// at the newest event.
fn changed_states(sql: &Connection, wanted: &Indexes) -> Result<Option<IndexStates>, Error> {
    let states = read(sql)?;
    Ok(Some(states.with(wanted, newest_offset(sql)?)).filter(|next| *next != states))
}

impl SqliteStore {
    /// Records the wanted indexes in the store, without building them.
    pub(crate) async fn choose_indexes(&self, wanted: Indexes) -> Result<(), Error> {
        // Most opens change nothing, and must not wait for the disk.
        let asked = wanted.clone();
        let read_states = move |snapshot: &mut Snapshot<'_>| changed_states(snapshot.connection(), &asked);
        if self.database.read(Duration::MAX, read_states).await?.is_none() {
            return Ok(());
        }

        let change = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            changed_states(sql, &wanted)?.map_or(Ok(()), |states| write(sql, &states))
        };
        self.database.write(change).await
    }

    /// Runs the backfill to its end, in short transactions.
    pub(crate) async fn complete_indexes(&self) -> Result<(), Error> {
        let read_states = |snapshot: &mut Snapshot<'_>| {
            Ok::<_, Error>((read(snapshot.connection())?, Shards::read(snapshot.connection())?))
        };
        let mut total = 0;
        let mut logged_tenths = None;
        loop {
            let (states, shards) = self.database.read(Duration::MAX, read_states).await?;

            // Log the progress whenever it reaches another tenth.
            total = total.max(states.unbuilt());
            let tenths = (total - states.unbuilt()).saturating_mul(10).checked_div(total);
            if let Some(tenths) = tenths.filter(|tenths| logged_tenths.replace(*tenths) != Some(*tenths)) {
                tracing::info!(percent = tenths * 10, "building the tag index");
            }

            if shards.least() < states.unbuilt() {
                // Flush first. Each shard is complete in the file up to some `seq`, and must have no row there above
                // it. `shards.least()` is the lowest such `seq`, so the backfill can write only once that has reached
                // `unbuilt`. `usize::MAX` sets no limit on the rows of a flush.
                let shared = self.shared.clone();
                let flush = move |savepoint: &mut Savepoint<'_>| {
                    shared.flush(savepoint, SHARDS_PER_FLUSH, usize::MAX)
                };
                self.database.write(flush).await?;
            } else if states.unbuilt() > 0 {
                self.build_slice(states).await?;
            } else {
                // The backfill is done, so empty the plain (*unpacked*) table in which an older version kept the index.
                let delete =
                    |savepoint: &mut Savepoint<'_>| unpacked::delete_some(savepoint.connection(), SLICE_ROWS);
                while shards.has_unpacked && self.database.write(delete).await? {}
                return Ok(());
            }
        }
    }

    /// Adds the missing rows of the newest unbuilt events. After an interruption, some rows are written
    /// twice, which is harmless.
    async fn build_slice(&self, states: IndexStates) -> Result<(), Error> {
        let secret = self.shared.secret;
        let mut missing = MissingRows {
            shards: vec![Vec::new(); SHARDS],
            rows: 0,
            after: states.unbuilt(),
            states,
        };

        // Each shard gets a new segment, so collect enough rows to avoid tiny segments: at least a quarter of the rows
        // that may wait in memory for a flush.
        while missing.after > 0 && missing.rows < SLICE_ROWS.max(self.shared.waiting_tag_rows / 4) {
            let derive = move |snapshot: &mut Snapshot<'_>| missing.derive(snapshot.connection(), secret);
            missing = self.database.read(Duration::MAX, derive).await?;
        }

        // Write whole shards, about `SLICE_ROWS` rows at a time. Each `merge` is one transaction, in which `add_all`
        // stores the rows as new segments. The last one also records the progress.
        let mut rows = Vec::new();
        while let Some(mut shard) = missing.shards.pop() {
            rows.append(&mut shard);
            if rows.len() >= SLICE_ROWS {
                let rows = mem::take(&mut rows);
                self.merge(move |compactor, _| compactor.add_all(rows)).await?;
            }
        }

        self.merge(move |compactor, sql| {
            compactor.add_all(rows)?;
            // Record that the events above `missing.after` are built, unless another process has added an index or
            // built more of one meanwhile.
            if read(sql)? == missing.states {
                write(sql, &missing.states.built_after(missing.after))?;
            }
            Ok(())
        })
        .await
    }
}

/// The rows that the tag index lacks for one slice: the events above `after`, up to `states.unbuilt()`.
struct MissingRows {
    /// The states when the slice began.
    states: IndexStates,
    /// The `seq` at which `derive` continues downwards, or 0 if no event is left.
    after: i64,
    /// The missing rows of each shard.
    shards: Vec<Vec<Row>>,
    /// The number of rows derived so far, including those that the index already has.
    rows: usize,
}

impl MissingRows {
    /// Derives the missing rows of the next older events, and moves `after` below them. It skips damaged events.
    fn derive(mut self, sql: &Connection, secret: Secret) -> Result<Self, Error> {
        let mut statement = sql.prepare_cached(
            "SELECT json, checksum, seq FROM esker_events WHERE seq <= ?1 ORDER BY seq DESC",
        )?;
        let mut events = statement.query([self.after])?;

        // The states once the backfill is done.
        let complete = self.states.built_after(0);
        let enough = self.rows + SLICE_ROWS;
        while self.rows < enough {
            let Some(row) = events.next()? else {
                self.after = 0;
                break;
            };
            let seq = row.get(2)?;
            let (json, is_intact) = damage::read(row);
            if !is_intact {
                continue;
            }

            let event = Canonical::new(json);
            let rows_with = |states| TagRows::of(&event, seq, secret, states);

            // The missing rows are those that the event needs under the complete states, less those that it has under
            // the present ones. `existing` is `None` if an older version may have written the rows, so all count as
            // missing.
            let existing = self.states.has_marks(seq).then(|| rows_with(&self.states));
            let needed = rows_with(&complete);
            let is_missing = |row: &Row| {
                existing
                    .as_ref()
                    .is_none_or(|existing| existing.tags.binary_search(&(row.tag, row.mark)).is_err())
            };
            for row in needed.rows().filter(is_missing) {
                self.shards[shard_of(row.tag)].push(row);
            }

            self.after = seq - 1;
            self.rows += needed.tags.len();
        }
        Ok(self)
    }
}
