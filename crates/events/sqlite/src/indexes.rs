//! Adds optional indexes, and builds them from the newest event back to the oldest (STORE-I01). The tag index of an older version is
//! built again in the same way (STORE-K09).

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

/// The shards of the tag index that one write flushes.
const FLUSHES: usize = 4;
/// The rows that one read derives, or one write adds or deletes, about.
const ROWS: usize = 8_000;

pub(crate) fn read(sql: &Connection) -> Result<IndexStates, Error> {
    let mut statement = sql.prepare_cached("SELECT indexes FROM esker_event_store")?;
    Ok(statement.query_row([], |row| Ok(IndexStates::parse(row.get_ref(0)?.as_str()?)))?)
}

fn write(sql: &Connection, states: &IndexStates) -> Result<(), Error> {
    sql.prepare_cached("UPDATE esker_event_store SET indexes = ?1")?
        .execute([states.to_string()])?;
    Ok(())
}

/// The states with these indexes, unless the store has them already.
fn changed(sql: &Connection, wanted: &Indexes) -> Result<Option<IndexStates>, Error> {
    let states = read(sql)?;
    Ok(Some(states.with(wanted, newest_offset(sql)?)).filter(|next| *next != states))
}

impl SqliteStore {
    pub(crate) async fn choose_indexes(&self, wanted: Indexes) -> Result<(), Error> {
        // Most opens change nothing, and must not wait for the disk.
        let asked = wanted.clone();
        let look = move |snapshot: &mut Snapshot<'_>| changed(snapshot.connection(), &asked);
        if self.database.read(Duration::MAX, look).await?.is_none() {
            return Ok(());
        }
        let change = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            changed(sql, &wanted)?.map_or(Ok(()), |states| write(sql, &states))
        };
        self.database.write(change).await
    }

    pub(crate) async fn complete_indexes(&self) -> Result<(), Error> {
        let look = |snapshot: &mut Snapshot<'_>| {
            Ok::<_, Error>((read(snapshot.connection())?, Shards::read(snapshot.connection())?))
        };
        let (mut most, mut tenths) = (0, None);
        loop {
            let (states, shards) = self.database.read(Duration::MAX, look).await?;
            most = most.max(states.unbuilt());
            let done = (most - states.unbuilt()).saturating_mul(10).checked_div(most);
            if let Some(done) = done.filter(|done| tenths.replace(*done) != Some(*done)) {
                tracing::info!(percent = done * 10, "building the tag index");
            }
            if shards.least() < states.unbuilt() {
                // The file has no row above the `seq` to which its shard is complete.
                let writer = self.writer.clone();
                let flush = move |savepoint: &mut Savepoint<'_>| writer.flush(savepoint, FLUSHES, usize::MAX);
                self.database.write(flush).await?;
            } else if states.unbuilt() > 0 {
                self.build_some(states).await?;
            } else {
                let delete =
                    |savepoint: &mut Savepoint<'_>| unpacked::delete_some(savepoint.connection(), ROWS);
                while shards.has_unpacked && self.database.write(delete).await? {}
                return Ok(());
            }
        }
    }

    /// Adds the rows of the newest events that lack some. An interruption leaves rows that are written again, which does no harm.
    async fn build_some(&self, states: IndexStates) -> Result<(), Error> {
        let secret = self.writer.secret;
        let mut lacking = Lacking {
            shards: vec![Vec::new(); SHARDS],
            rows: 0,
            after: states.unbuilt(),
            states,
        };
        // Each shard gets a run, so they should not be tiny.
        while lacking.after > 0 && lacking.rows < ROWS.max(self.writer.waiting_tag_rows / 4) {
            let derive = move |snapshot: &mut Snapshot<'_>| lacking.derive(snapshot.connection(), secret);
            lacking = self.database.read(Duration::MAX, derive).await?;
        }
        let mut rows = Vec::new();
        while let Some(mut shard) = lacking.shards.pop() {
            rows.append(&mut shard);
            if rows.len() >= ROWS {
                let rows = mem::take(&mut rows);
                self.merge(move |compactor, _| compactor.add_all(rows)).await?;
            }
        }
        self.merge(move |compactor, sql| {
            compactor.add_all(rows)?;
            // Another process may have added an index, or come further.
            if read(sql)? == lacking.states {
                write(sql, &lacking.states.built_after(lacking.after))?;
            }
            Ok(())
        })
        .await
    }
}

/// The rows that the events after a `seq` lack.
struct Lacking {
    states: IndexStates,
    after: i64,
    shards: Vec<Vec<Row>>,
    /// The number of all rows of those events.
    rows: usize,
}

impl Lacking {
    /// Adds those of some older events.
    fn derive(mut self, sql: &Connection, secret: Secret) -> Result<Self, Error> {
        let mut statement = sql.prepare_cached(
            "SELECT json, checksum, seq FROM esker_events WHERE seq <= ?1 ORDER BY seq DESC",
        )?;
        let mut events = statement.query([self.after])?;
        let (complete, enough) = (self.states.built_after(0), self.rows + ROWS);
        while self.rows < enough {
            let Some(row) = events.next()? else {
                self.after = 0;
                break;
            };
            let (seq, (json, is_intact)) = (row.get(2)?, damage::read(row));
            if !is_intact {
                continue;
            }
            let event = Canonical::new(json);
            let of = |states| TagRows::of(&event, seq, secret, states);
            let (had, needs) = (
                self.states.has_marks(seq).then(|| of(&self.states)),
                of(&complete),
            );
            let lacks = |row: &Row| {
                had.as_ref()
                    .is_none_or(|had| had.tags.binary_search(&(row.tag, row.mark)).is_err())
            };
            for row in needs.rows().filter(lacks) {
                self.shards[shard_of(row.tag)].push(row);
            }
            (self.after, self.rows) = (seq - 1, self.rows + needs.tags.len());
        }
        Ok(self)
    }
}
