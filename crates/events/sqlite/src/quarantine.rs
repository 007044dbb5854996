//! The quarantine: one table that no query reads (STORE-Q01 to Q03).
//!
//! It has the events that a ban or a sudden removal has taken out of the store, by *case*, and each is a [`Held`].
//! A row's `cursor` is an increasing number that orders the events of a case.
//!
//! The [`Quarantine`] trait has two more tasks. It sets aside damaged events, and it lists and adds the honoured
//! requests to vanish, which have a row in `esker_vanishes`.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use esker_db_sqlite::{
    Error as DatabaseError, PageReserve, Priority, Savepoint,
    rusqlite::{Connection, Row, params},
};
use esker_events_api::{
    BoxFuture, Error, Outcome, PageLimits, Reason, Targets, keys,
    quarantine::{self, Case, Destination, Held, Quarantine, address_key},
    versions::VersionRule,
};
use esker_nostr::{Canonical, Event, EventFields as _, EventId, PublicKey};

use crate::{
    SqliteStore,
    columns::blob,
    damage,
    store::error,
    vanishing::Vanishing,
    view::Scope,
    writing::{quarantine_rows, remove::parse_stored},
};

/// Here and below, the case -1 is `versions::CASE`, which has the old versions of profiles and lists. The unary plus
/// keeps SQLite from using the index by case.
const CASES: &str = "SELECT case_number, count(*) FROM esker_quarantine WHERE +case_number <> -1 GROUP BY case_number ORDER BY case_number";
const HONOURED_REQUESTS: &str = "SELECT seq FROM esker_vanishes";
/// Puts the request to vanish at the offset `?2` in force, if that event is still stored.
const HONOUR_REQUEST: &str =
    "INSERT OR IGNORE INTO esker_vanishes (author, seq) SELECT ?1, seq FROM esker_events WHERE seq = ?2";
const CASE_SIZE: &str = "SELECT count(*) FROM esker_quarantine WHERE case_number = ?1";
/// The events in the store that expire by `?1` and may enter the quarantine. `CROSS JOIN` makes SQLite scan the table
/// of expiry times first.
const EXPIRED: &str = "SELECT json, checksum, seq FROM esker_events_by_expiry x CROSS JOIN esker_events USING (seq) \
    WHERE x.expires <= ?1 AND kind NOT IN (5, 62) ORDER BY x.expires, seq";
const READ_CASE: &str =
    "SELECT cursor, id, json FROM esker_quarantine WHERE case_number = ?1 AND cursor > ?2 ORDER BY cursor";
/// `?1` is an event's id, or the hash of its address (kind, author and `d` tag). Both have 32 bytes.
const FIND: &str =
    "SELECT cursor, id, json FROM esker_quarantine WHERE (id = ?1 OR address = ?1) AND +case_number <> -1";
const VERSIONS: &str = "SELECT cursor, id, json FROM esker_quarantine WHERE owner = ?1 AND +case_number = -1";
const DELETE_AND_RETURN: &str = "DELETE FROM esker_quarantine WHERE id = ?1 RETURNING cursor, id, json";
const HAS_EVENTS: &str =
    "SELECT EXISTS (SELECT 1 FROM esker_quarantine WHERE owner = ?1 AND time <= ?2 AND +case_number <> -1)";

/// Decodes a row with the columns `cursor`, `id` and `json`.
fn decode_held(row: &Row<'_>) -> Result<Held, DatabaseError> {
    let json = Bytes::copy_from_slice(blob(row, 2)?);
    Ok(Held::new(row.get(0)?, EventId(row.get(1)?), json))
}

/// Runs `FIND`, `VERSIONS` or `DELETE_AND_RETURN` for each key, and returns the rows in the order of their cursors,
/// without duplicates.
fn query_each_key(sql: &Connection, statement: &str, keys: &[[u8; 32]]) -> Result<Vec<Held>, DatabaseError> {
    let mut statement = sql.prepare_cached(statement)?;
    let mut found = BTreeMap::new();
    for key in keys {
        let mut rows = statement.query([key])?;
        while let Some(row) = rows.next()? {
            let held = decode_held(row)?;
            found.insert(held.cursor, held);
        }
    }
    Ok(found.into_values().collect())
}

/// The reason why a restoration is rolled back.
enum ReleaseFailure {
    /// The insert of an event has failed, for this reason.
    Insert(String),
    Database(DatabaseError),
}

impl From<DatabaseError> for ReleaseFailure {
    fn from(error: DatabaseError) -> Self {
        Self::Database(error)
    }
}

impl SqliteStore {
    /// Takes events out of the quarantine, and returns how many reached the destination.
    fn release_in(
        &self,
        savepoint: &mut Savepoint<'_>,
        ids: &[[u8; 32]],
        to: Destination,
    ) -> Result<u64, ReleaseFailure> {
        let taken = query_each_key(savepoint.connection(), DELETE_AND_RETURN, ids)?;
        // `Held::event` skips a row whose event is damaged.
        let events = || taken.iter().filter_map(Held::event);

        match to {
            Destination::Store => {
                let mut stored = 0;
                let events: Vec<_> = events().map(Arc::new).collect();
                // The store's ordinary rules apply, and an event that they refuse is dropped. `Urgent` lets the write
                // use some of the pages that a file with a size limit keeps in reserve.
                for outcome in self.insert_with_priority(savepoint, &events, Priority::Urgent)? {
                    match outcome {
                        Outcome::Failed(reason) => return Err(ReleaseFailure::Insert(reason)),
                        outcome => stored += u64::from(outcome == Outcome::Stored),
                    }
                }
                return Ok(stored);
            }
            Destination::Case(case) => {
                events().try_for_each(|event| quarantine_rows::put(savepoint.connection(), case, &event))?;
            }

            // `Destination::Nowhere`: `DELETE_AND_RETURN` has deleted the events already.
            _ => {}
        }
        Ok(taken.len() as u64)
    }
}

impl Quarantine for SqliteStore {
    fn hold(&self, case: i64, ids: Vec<EventId>) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let mut seqs: Vec<i64> = self
                .offsets(ids.into_iter(), Scope::Stored)
                .await?
                .into_values()
                .collect();
            seqs.sort_unstable();

            // The write needs a complete memtable. Filling it here keeps that work off the writer thread. The early
            // checkpoint keeps the WAL short, because writes wait for checkpoints.
            self.catch_up().await.map_err(error)?;
            self.database.checkpoint_early();

            let write = self.write(move |shared, savepoint| {
                let reserve = PageReserve::measure(savepoint)?;
                let sql = savepoint.connection();
                let vanishing = Vanishing::read(sql)?;

                let mut moved = Vec::new();
                for seq in seqs {
                    let event = vanishing.stored(sql, seq)?.map(parse_stored).transpose()?;

                    // `event` is `None` if it was removed or hidden meanwhile.
                    if let Some(event) = event.filter(quarantine::takes) {
                        quarantine_rows::put(sql, case, &event)?;
                        moved.push(seq);
                    }
                }

                let removed = shared.remove_slice(savepoint, &moved, Reason::Erased)?;
                reserve.check(savepoint, Priority::Urgent)?;
                Ok(removed)
            });
            write.await.map_err(error)
        })
    }

    fn put(&self, case: i64, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Error>> {
        let write = move |savepoint: &mut Savepoint<'_>| {
            let mut events = events.iter().filter(|event| quarantine::takes(&***event));
            events.try_for_each(|event| quarantine_rows::put(savepoint.connection(), case, event))
        };
        Box::pin(async move { self.database.write(write).await.map_err(error) })
    }

    fn release(&self, ids: Vec<EventId>, to: Destination) -> BoxFuture<'_, Result<u64, Error>> {
        let store = self.clone();
        let ids: Vec<_> = ids.iter().map(|id| id.0).collect();
        let write = move |savepoint: &mut Savepoint<'_>| store.release_in(savepoint, &ids, to);
        Box::pin(async move {
            self.database.checkpoint_early();
            self.database.write(write).await.map_err(|failure| match failure {
                ReleaseFailure::Insert(reason) => Error::Engine(reason.into()),
                ReleaseFailure::Database(failed) => error(failed),
            })
        })
    }

    fn cases(&self) -> BoxFuture<'_, Result<Vec<Case>, Error>> {
        self.read_snapshot(|sql| {
            let mut statement = sql.prepare_cached(CASES)?;
            let cases = statement.query_map([], |row| Ok(Case::new(row.get(0)?, row.get(1)?)))?;
            Ok(cases.collect::<Result<_, _>>()?)
        })
    }

    fn size(&self, case: i64) -> BoxFuture<'_, Result<u64, Error>> {
        self.read_snapshot(move |sql| {
            Ok(sql
                .prepare_cached(CASE_SIZE)?
                .query_one([case], |row| row.get(0))?)
        })
    }

    /// Skips damaged events, and records them.
    fn expired(&self, until: i64, limit: u16) -> BoxFuture<'_, Result<Vec<EventId>, Error>> {
        let memtable = Arc::clone(&self.shared.memtable);
        self.read_snapshot(move |sql| {
            let mut statement = sql.prepare_cached(EXPIRED)?;
            let mut rows = statement.query([until])?;
            let mut ids = Vec::new();
            while ids.len() < limit.into()
                && let Some(row) = rows.next()?
            {
                let json = damage::intact(row, row.get(2)?, memtable.damage());
                ids.extend(json.map(|json| Canonical::new(json).id()));
            }
            Ok(ids)
        })
    }

    fn read(&self, case: i64, after: i64, limits: PageLimits) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        self.read_snapshot(move |sql| {
            let mut statement = sql.prepare_cached(READ_CASE)?;
            let mut rows = statement.query([case, after])?;

            let mut page = Vec::new();
            let mut bytes = 0;
            while let Some(row) = rows.next()? {
                let held = decode_held(row)?;
                bytes += held.json.len();
                page.push(held);
                if page.len() >= limits.events || bytes >= limits.bytes {
                    break;
                }
            }
            Ok(page)
        })
    }

    fn find(&self, Targets { ids, addresses }: Targets) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        let keys: Vec<_> = ids
            .iter()
            .map(|id| id.0)
            .chain(addresses.iter().map(address_key))
            .collect();
        self.read_snapshot(move |sql| query_each_key(sql, FIND, &keys))
    }

    fn has_events_of(&self, owner: PublicKey, until: i64) -> BoxFuture<'_, Result<bool, Error>> {
        self.read_snapshot(move |sql| {
            let mut statement = sql.prepare_cached(HAS_EVENTS)?;
            Ok(statement.query_one(params![owner.0, until], |row| row.get(0))?)
        })
    }

    fn keep_versions(&self, rule: &Arc<VersionRule>) {
        self.shared.version_rules.add(rule);
    }

    fn versions(&self, author: PublicKey) -> BoxFuture<'_, Result<Vec<Held>, Error>> {
        self.read_snapshot(move |sql| query_each_key(sql, VERSIONS, &[author.0]))
    }

    /// The record of damaged events is kept in memory, with the memtable.
    fn damaged(&self) -> BoxFuture<'_, Result<Vec<(i64, Bytes)>, Error>> {
        Box::pin(async move {
            let damage = self.shared.memtable.damage();
            let offsets: Vec<i64> = damage.list().iter().map(|(offset, _)| *offset).collect();

            // Drop the recorded events that were set aside since, perhaps by another process.
            if !offsets.is_empty() {
                damage.forget(&self.read_snapshot(|sql| damage::aside(sql, offsets)).await?);
            }
            Ok(damage.list())
        })
    }

    fn honoured_requests(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>> {
        self.read_snapshot(|sql| {
            let mut statement = sql.prepare(HONOURED_REQUESTS)?;
            Ok(statement
                .query_map([], |row| row.get(0))?
                .collect::<Result<_, _>>()?)
        })
    }

    fn honour_request(&self, offset: i64, author: PublicKey, _: i64) -> BoxFuture<'_, Result<(), Error>> {
        let write = move |savepoint: &mut Savepoint<'_>| {
            savepoint
                .connection()
                .execute(HONOUR_REQUEST, [keys::author(author), offset])?;
            Ok::<_, DatabaseError>(())
        };
        Box::pin(async move { self.database.write(write).await.map_err(error) })
    }

    fn set_aside(&self, offsets: Vec<i64>) -> BoxFuture<'_, Result<u64, Error>> {
        let write = move |savepoint: &mut Savepoint<'_>| {
            let moved = offsets
                .iter()
                .map(|seq| damage::set_aside(savepoint.connection(), *seq));
            moved
                .map(|moved| moved.map(u64::from))
                .sum::<Result<u64, DatabaseError>>()
        };
        Box::pin(async move { self.database.write(write).await.map_err(error) })
    }
}
