//! Wakes between the processes that share a file (CW-01, CW-05, CW-07).
//!
//! The writer adds a row to `esker_wakes` for each channel that a transaction wakes, and the watchers of other
//! processes read the new rows (`watcher.rs`). A handle's own listeners are woken directly, through its `WakeHub`.

use std::collections::HashSet;

use esker_db_api::{Channel, WakeHub};
use rusqlite::{Connection, params};

use crate::Schema;

/// The table of wakes, which every store has.
///
/// At every 256th insert, its trigger deletes all but the newest 1024 rows (CW-07), also for other programs' inserts. A
/// watcher that is further behind assumes that every channel was woken.
pub const SCHEMA: Schema = Schema {
    views: "CREATE TRIGGER esker_wakes_prune AFTER INSERT ON esker_wakes WHEN NEW.id % 256 = 0
        BEGIN DELETE FROM esker_wakes WHERE id <= NEW.id - 1024; END;",
    upgrades: &[""],
    ..Schema::new(
        "wakes",
        "CREATE TABLE esker_wakes (
            id INTEGER PRIMARY KEY,
            -- The handle that wrote the row. Its own watcher skips it.
            origin INTEGER NOT NULL,
            channel TEXT NOT NULL
        ) STRICT;",
    )
};

/// An id is never used twice, because the newest row is never deleted.
const INSERT: &str = "INSERT INTO esker_wakes (origin, channel) VALUES (?1, ?2)";
const NEWEST: &str = "SELECT ifnull(max(id), 0) FROM esker_wakes";
const SINCE: &str = "SELECT id, origin, channel FROM esker_wakes WHERE id > ?1 ORDER BY id";

/// The listeners that a wake is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Listeners {
    All,
    /// Only the listeners of other handles.
    Others,
}

/// The channels that a transaction wakes, each once.
#[derive(Default)]
pub(crate) struct Wakes {
    /// The wakes in the order in which they were added, so that a rollback can drop the newest.
    order: Vec<(Channel, Listeners)>,
    /// The same wakes, for finding duplicates.
    known: HashSet<(Channel, Listeners)>,
}

impl Wakes {
    /// Adds a wake, unless it is a duplicate. The existing entry is older, so a rollback that drops it would drop the
    /// duplicate too.
    pub(crate) fn push(&mut self, channel: &Channel, listeners: Listeners) {
        let wake = (channel.clone(), listeners);
        if self.known.insert(wake.clone()) {
            self.order.push(wake);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Keeps only the first `len` wakes, when a savepoint is rolled back.
    pub(crate) fn truncate(&mut self, len: usize) {
        for wake in self.order.drain(len.min(self.order.len())..) {
            self.known.remove(&wake);
        }
    }

    /// Writes a row for each channel, and returns the id of the last, or 0.
    pub(crate) fn write(&self, conn: &Connection, origin: i64) -> rusqlite::Result<i64> {
        if self.order.is_empty() {
            return Ok(0);
        }

        let mut insert = conn.prepare_cached(INSERT)?;
        for (channel, _) in &self.order {
            insert.execute(params![origin, channel.as_str()])?;
        }
        Ok(conn.last_insert_rowid())
    }

    /// Wakes this handle's own listeners, except for the wakes that are only for other handles.
    pub(crate) fn send(&self, hub: &WakeHub) {
        for (channel, listeners) in &self.order {
            if *listeners == Listeners::All {
                hub.wake(channel);
            }
        }
    }
}

/// The wakes that a watcher has not read yet.
pub(crate) struct UnreadWakes {
    /// The id of the newest row.
    pub(crate) newest: i64,
    /// The channels that other handles woke, each with the id of its row.
    pub(crate) channels: Vec<(i64, Channel)>,
    /// Some rows were deleted before they were read.
    pub(crate) incomplete: bool,
}

/// The id of the newest row, 0 if there is none.
pub(crate) fn newest(conn: &Connection) -> rusqlite::Result<i64> {
    conn.prepare_cached(NEWEST)?.query_one([], |row| row.get(0))
}

/// Reads the rows after the id `last`, except those with the origin `own`.
pub(crate) fn since(conn: &Connection, last: i64, own: i64) -> rusqlite::Result<UnreadWakes> {
    let mut statement = conn.prepare_cached(SINCE)?;
    let mut rows = statement.query([last])?;
    let mut unread = UnreadWakes {
        newest: last,
        channels: Vec::new(),
        incomplete: false,
    };

    while let Some(row) = rows.next()? {
        let id: i64 = row.get(0)?;
        // Ids are consecutive, so a gap means that rows were pruned.
        unread.incomplete |= id != unread.newest + 1;
        unread.newest = id;
        if row.get::<_, i64>(1)? != own {
            unread.channels.push((id, Channel::new(row.get::<_, String>(2)?)));
        }
    }
    Ok(unread)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(n: usize) -> Channel {
        Channel::new(n.to_string())
    }

    #[test]
    fn cw_07_the_table_stays_small_and_ids_grow() {
        let conn = crate::in_memory(&[]).unwrap();
        let mut most = 0;
        for commit in 1..2000 {
            let mut wakes = Wakes::default();
            for n in 0..3 {
                wakes.push(&channel(n), Listeners::All);
                wakes.push(&channel(0), Listeners::All);
            }
            wakes.write(&conn, 7).unwrap();
            let (rows, newest): (i64, i64) = conn
                .query_row("SELECT count(*), max(id) FROM esker_wakes", [], |row| {
                    Ok((row.get(0)?, row.get(1)?))
                })
                .unwrap();
            assert_eq!(newest, commit * 3);
            most = most.max(rows);
            assert!(rows >= newest.min(1024));
        }
        assert!(most <= 1024 + 256 + 3, "{most}");
    }

    #[test]
    fn cw_07_rows_are_deleted_and_read_by_their_key() {
        let conn = crate::in_memory(&[]).unwrap();
        for statement in ["DELETE FROM esker_wakes WHERE id <= ?1", SINCE] {
            let explain = format!("EXPLAIN QUERY PLAN {statement}");
            let plan: String = conn.query_row(&explain, [0], |row| row.get(3)).unwrap();
            assert!(
                plan.starts_with("SEARCH esker_wakes USING INTEGER PRIMARY KEY"),
                "{plan}"
            );
        }
    }

    #[test]
    fn cw_01_a_channel_that_was_undone_can_be_added_again() {
        let mut wakes = Wakes::default();
        let wake = |n| (channel(n), Listeners::All);
        wakes.push(&channel(1), Listeners::All);
        let len = wakes.len();
        wakes.push(&channel(1), Listeners::All);
        wakes.push(&channel(2), Listeners::All);
        wakes.truncate(len);
        assert_eq!(wakes.order, [wake(1)]);
        wakes.push(&channel(2), Listeners::All);
        assert_eq!(wakes.order, [wake(1), wake(2)]);
    }
}
