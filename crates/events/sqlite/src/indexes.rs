//! Adds optional indexes, and builds them from the newest event back to the oldest (STORE-I01).

use std::time::Duration;

use esker_db_sqlite::{Error, Savepoint, Snapshot, rusqlite::Connection};
use esker_events_api::{Indexes, indexes::IndexStates};
use esker_nostr::Canonical;

use crate::{
    SqliteStore,
    columns::blob,
    rows,
    tag_index::{rows::TagRows, slices::Slices},
    view::newest_offset,
    writing::{EventWriter, SLICE},
};

/// The slices of the tag index that one step flushes.
const FLUSHES: usize = 4;
/// The steps after which the new rows are packed, so that their table stays small.
const UNPACKED_STEPS: u32 = 200;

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
        let look = |snapshot: &mut Snapshot<'_>| read(snapshot.connection());
        for step in 0_u32.. {
            if step.is_multiple_of(UNPACKED_STEPS) {
                self.pack_tag_rows().await?;
            }
            if self.database.read(Duration::MAX, look).await?.unbuilt() == 0 {
                break;
            }
            let writer = self.writer.clone();
            self.database
                .write(move |savepoint: &mut Savepoint<'_>| writer.build_step(savepoint))
                .await?;
        }
        self.pack_tag_rows().await
    }
}

impl EventWriter {
    fn build_step(&self, savepoint: &mut Savepoint<'_>) -> Result<(), Error> {
        let before = read(savepoint.connection())?;
        // The file has no row above the mark of its slice.
        if Slices::read(savepoint.connection())?.least() < before.unbuilt() {
            return self.flush(savepoint, FLUSHES, usize::MAX);
        }
        let (sql, complete) = (savepoint.connection(), before.built_after(0));
        let mut statement = sql.prepare_cached(
            "SELECT seq, json FROM esker_events WHERE seq <= ?1 ORDER BY seq DESC LIMIT ?2",
        )?;
        let mut events = statement.query((before.unbuilt(), SLICE))?;
        let (mut added, mut built_after) = (Vec::new(), 0);
        while let Some(row) = events.next()? {
            let (seq, event) = (row.get(0)?, Canonical::new(blob(row, 1)?));
            let [had, needs] =
                [&before, &complete].map(|states| TagRows::of(&event, seq, self.secret, states));
            added
                .extend(rows::of_tags(&needs).filter(|row| had.tags.binary_search(&row.columns[0]).is_err()));
            built_after = seq - 1;
        }
        added.sort_unstable_by_key(|row| row.columns[0]);
        added.iter().try_for_each(|row| rows::insert(sql, row))?;
        write(sql, &before.built_after(built_after))
    }
}
