//! Tells the observers of every change once and in order, whichever process committed it (LIVE-13).
//!
//! A store tells its observers of its own commits directly, unless other processes have committed before. It then leaves the
//! stored events and removals to a thread that reads them from the change log, and so does that thread after a wake.
//!
//! Ephemeral events are not in the log. While other processes follow it, they pass through a small table (LIVE-14).

use std::{
    hash::{BuildHasher, RandomState},
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
    thread,
    time::Duration,
};

use bytes::Bytes;
use esker_db_sqlite::{
    Channel, Database, Error, RESERVED, Savepoint, Snapshot, WakeReceiver, WeakDatabase, block_on,
    internal::Watermark,
    rusqlite::{Connection, OptionalExtension},
};
use esker_events_api::{
    Accepted, Change, Clock, Observer, PageLimits,
    damage::{Damage, is_intact},
};
use esker_nostr::{EventFields, kind};

use crate::{
    columns::blob,
    log::{self, Changes},
    view::newest_offset,
    writing::remove::parse_stored,
};

/// The time for which other processes believe that a follower runs. It renews its row after half of it.
const FOLLOWS: Duration = Duration::from_hours(1);

/// The seconds for which an ephemeral event stays in its table. Followers read it within milliseconds.
const EPHEMERAL_KEPT: i64 = 10;

/// The observers of one handle.
pub(crate) struct Observers {
    clock: Clock,
    /// The number by which the handles on a file tell each other's rows apart.
    follower: i64,
    list: RwLock<Vec<Observer>>,
    /// Locked while they are told of changes, so that they hear of them in order.
    known: Mutex<Known>,
    /// The offsets that may be given to readers who save them (STORE-L08).
    pub(crate) durable: Watermark,
    damage: Arc<Damage>,
}

/// The changes that the observers were told of.
#[derive(Default)]
struct Known {
    /// They were told of the changes up to this offset. `None` if this handle does not follow the log.
    offset: Option<i64>,
    /// The newest offset that this handle has committed.
    committed: i64,
    /// The newest ephemeral event of another process.
    ephemeral: i64,
    /// True once a thread follows the log.
    has_thread: bool,
}

fn channel() -> Channel {
    Channel::new(format!("{RESERVED}events"))
}

fn has_failed(database: &Database) -> bool {
    database
        .check_files()
        .is_err_and(|error| !matches!(error, Error::Closed))
}

impl Observers {
    pub(crate) fn new(clock: Clock, damage: Arc<Damage>) -> Self {
        Self {
            clock,
            follower: RandomState::new().hash_one(()).cast_signed(),
            list: RwLock::default(),
            known: Mutex::default(),
            durable: Watermark::default(),
            damage,
        }
    }

    /// Adds an observer between two commits. With the first one, this handle begins to follow the log.
    pub(crate) fn add(self: &Arc<Self>, database: &Database, observer: Observer) {
        if self.known().has_thread {
            return self.push(observer);
        }
        let observers = Arc::clone(self);
        let added = observer.clone();
        let begin = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            observers.register(sql)?;
            let (offset, ephemeral) = (newest_offset(sql)?, newest_ephemeral(sql)?);
            savepoint.after_commit(move || {
                let mut known = observers.known();
                if known.offset.is_none() {
                    (known.offset, known.ephemeral) = (Some(offset), ephemeral);
                }
                observers.push(added);
            });
            Ok::<_, Error>(())
        };
        let followed = block_on(async {
            // The wakes of later commits are heard, so the observers miss none after the offset that is read here.
            let wakes = database.listen(channel()).await?;
            database.write(begin).await?;
            self.follow(database, wakes);
            Ok::<_, Error>(())
        });
        if let Err(error) = followed {
            if !matches!(error, Error::Closed | Error::ReadOnly) {
                tracing::warn!(%error, "live subscribers get only the events that this process stores");
            }
            self.push(observer);
        }
    }

    fn push(&self, observer: Observer) {
        self.list
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .push(observer);
    }

    pub(crate) fn remove(&self, observer: &Observer) {
        let mut list = self.list.write().unwrap_or_else(PoisonError::into_inner);
        list.retain(|other| !Arc::ptr_eq(other, observer));
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn call(&self, changes: &[Change]) {
        if !changes.is_empty() {
            self.call_with(changes);
        }
    }

    /// Without changes, this tells of a jump.
    fn call_with(&self, changes: &[Change]) {
        for observer in self.list.read().unwrap_or_else(PoisonError::into_inner).iter() {
            observer(changes);
        }
    }

    /// Tells of a write's changes after its commit: the observers of this handle, and the followers in other processes.
    pub(crate) fn tell_after_commit(
        self: &Arc<Self>,
        savepoint: &mut Savepoint<'_>,
        changes: Vec<Change>,
    ) -> Result<(), Error> {
        if changes.is_empty() {
            return Ok(());
        }
        let now = self.clock.now();
        if has_others(savepoint.connection(), self.follower, now)? {
            broadcast(savepoint.connection(), self.follower, now, &changes)?;
            savepoint.wake_others(&channel());
        }
        let observers = Arc::clone(self);
        savepoint.after_commit(move || observers.committed(&changes));
        Ok(())
    }

    /// Tells the observers of the changes that one write of this handle has committed.
    fn committed(&self, changes: &[Change]) {
        let mut known = self.known();
        let mut offsets = changes.iter().filter_map(Change::offset);
        let Some(first) = offsets.next() else {
            return self.call(changes);
        };
        let last = offsets.next_back().unwrap_or(first);
        known.committed = last;
        self.durable.commit(last);
        if known.offset.is_none_or(|offset| offset + 1 == first) {
            known.offset = known.offset.and(Some(last));
            return self.call(changes);
        }
        // Others committed before, or the thread was quicker. It tells of everything that has an offset.
        let ephemeral = changes.iter().filter(|change| change.offset().is_none());
        self.call(&ephemeral.cloned().collect::<Vec<_>>());
    }

    /// Follows the log on a thread of its own, until the handle is closed or dropped.
    fn follow(self: &Arc<Self>, database: &Database, wakes: WakeReceiver) {
        if mem::replace(&mut self.known().has_thread, true) {
            return;
        }
        let (observers, database) = (Arc::clone(self), database.downgrade());
        let thread = thread::Builder::new().name("esker-follower".to_owned());
        if let Err(error) = thread.spawn(move || block_on(observers.follow_wakes(&database, wakes))) {
            tracing::warn!(
                %error,
                "cannot start a thread; live subscribers get only the events that this process stores"
            );
        }
    }

    async fn follow_wakes(self: &Arc<Self>, database: &WeakDatabase, mut wakes: WakeReceiver) {
        loop {
            match wakes.recv_timeout(FOLLOWS / 2).await {
                Ok(Some(_)) => {}
                Ok(None) => self.stay_registered(database).await,
                // Readers that wait for changes then read again, and get the error (DB-24).
                Err(_) if database.upgrade().is_some_and(|database| has_failed(&database)) => {
                    return self.call_with(&[]);
                }
                Err(_) => return,
            }
            if let Some(database) = database.upgrade()
                && let Err(error) = self.tell_next(&database).await
            {
                if matches!(error, Error::Closed) {
                    return;
                }
                tracing::warn!(%error, "events from other processes will reach live subscribers late");
            }
        }
    }

    /// Tells the observers of everything that was committed until now.
    async fn tell_next(&self, database: &Database) -> Result<(), Error> {
        loop {
            let (offset, ephemeral) = {
                let known = self.known();
                (known.offset, known.ephemeral)
            };
            let Some(after) = offset else { return Ok(()) };
            let (follower, damage) = (self.follower, Arc::clone(&self.damage));
            let read = move |snapshot: &mut Snapshot<'_>| {
                let sql = snapshot.connection();
                let changes = log::changes(sql, &damage, after, after, PageLimits::default())?;
                let has_jumped = log::has_jumped(sql, after, changes.up_to)?;
                Ok::<_, Error>((changes, has_jumped, ephemeral_after(sql, ephemeral, follower)?))
            };
            let (next, has_jumped, (broadcast, newest)) = database.read(Duration::MAX, read).await?;
            let Changes {
                list: changes,
                up_to,
                is_end,
            } = next;
            let mut known = self.known();
            if (known.offset, known.ephemeral) != (offset, ephemeral) {
                // Another thread has told of these changes, or of later ones.
                continue;
            }
            (known.offset, known.ephemeral) = (Some(up_to), newest);
            if has_jumped {
                self.call_with(&[]);
            }
            self.call(&changes);
            self.call(&broadcast);
            if is_end && known.committed <= up_to {
                return Ok(());
            }
        }
    }

    async fn stay_registered(self: &Arc<Self>, database: &WeakDatabase) {
        let Some(database) = database.upgrade() else {
            return;
        };
        let observers = Arc::clone(self);
        let register = move |savepoint: &mut Savepoint<'_>| observers.register(savepoint.connection());
        if let Err(error) = database.write(register).await {
            tracing::warn!(%error, "live subscribers may miss ephemeral events of other processes");
        }
    }

    /// Tells other processes that this handle follows the log.
    fn register(&self, sql: &Connection) -> Result<(), Error> {
        let now = self.clock.now();
        let until = now.saturating_add(FOLLOWS.as_secs().cast_signed());
        sql.execute("DELETE FROM esker_event_followers WHERE until <= ?1", [now])?;
        let register = "INSERT OR REPLACE INTO esker_event_followers (follower, until) VALUES (?1, ?2)";
        sql.execute(register, [self.follower, until])?;
        Ok(())
    }

    /// Tells the observers of everything that was committed, and other processes that this handle follows no more. If that
    /// fails, its row expires.
    pub(crate) async fn end(&self, database: &Database) {
        if !self.known().has_thread {
            return;
        }
        // The handle may be closed already.
        let _ = self.tell_next(database).await;
        let follower = self.follower;
        let unregister = move |savepoint: &mut Savepoint<'_>| {
            let forget = "DELETE FROM esker_event_followers WHERE follower = ?1";
            savepoint.connection().execute(forget, [follower])?;
            Ok::<_, Error>(())
        };
        if let Err(error) = database.write(unregister).await {
            tracing::debug!(%error, "other processes write for this one for another hour");
        }
    }
}

/// True if another handle follows the log.
fn has_others(sql: &Connection, follower: i64, now: i64) -> Result<bool, Error> {
    let others = "SELECT EXISTS (SELECT 1 FROM esker_event_followers WHERE follower <> ?1 AND until > ?2)";
    Ok(sql
        .prepare_cached(others)?
        .query_one([follower, now], |row| row.get(0))?)
}

/// Hands ephemeral events to the followers in other processes.
fn broadcast(sql: &Connection, follower: i64, now: i64, changes: &[Change]) -> Result<(), Error> {
    let ephemeral = changes.iter().filter_map(|change| match change {
        Change::Accepted(Accepted { event, .. }) if kind::is_ephemeral(event.kind()) => Some(event),
        _ => None,
    });
    let add = "INSERT INTO esker_ephemeral_events (follower, time, json) VALUES (?1, ?2, ?3)";
    let mut any = false;
    for event in ephemeral {
        sql.prepare_cached(add)?
            .execute((follower, now, &event.json()[..]))?;
        any = true;
    }
    if any { forget_ephemeral(sql, now) } else { Ok(()) }
}

/// True if there are ephemeral events that every follower has read.
pub(crate) fn has_old_ephemeral(sql: &Connection, now: i64) -> Result<bool, Error> {
    let oldest = "SELECT time FROM esker_ephemeral_events ORDER BY number LIMIT 1";
    let oldest: Option<i64> = sql
        .prepare_cached(oldest)?
        .query_one([], |row| row.get(0))
        .optional()?;
    Ok(oldest.is_some_and(|time| time < now.saturating_sub(EPHEMERAL_KEPT)))
}

/// Deletes the ephemeral events that every follower has read. They are the first ones, so no others are looked at.
pub(crate) fn forget_ephemeral(sql: &Connection, now: i64) -> Result<(), Error> {
    let forget = "DELETE FROM esker_ephemeral_events WHERE number < coalesce(\
        (SELECT number FROM esker_ephemeral_events WHERE time >= ?1 ORDER BY number LIMIT 1), 9223372036854775807)";
    sql.prepare_cached(forget)?
        .execute([now.saturating_sub(EPHEMERAL_KEPT)])?;
    Ok(())
}

fn newest_ephemeral(sql: &Connection) -> Result<i64, Error> {
    let newest = "SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name = 'esker_ephemeral_events'";
    Ok(sql.prepare_cached(newest)?.query_one([], |row| row.get(0))?)
}

/// The ephemeral events of other handles, and the number of the newest.
fn ephemeral_after(sql: &Connection, after: i64, follower: i64) -> Result<(Vec<Change>, i64), Error> {
    let next = "SELECT number, follower, json FROM esker_ephemeral_events WHERE number > ?1 ORDER BY number";
    let mut statement = sql.prepare_cached(next)?;
    let mut rows = statement.query([after])?;
    let (mut changes, mut newest) = (Vec::new(), after);
    while let Some(row) = rows.next()? {
        newest = row.get(0)?;
        if row.get::<_, i64>(1)? != follower && is_intact(blob(row, 2)?, None) {
            let event = parse_stored(Bytes::copy_from_slice(blob(row, 2)?))?;
            changes.push(Change::Accepted(Accepted {
                offset: None,
                event: event.into(),
            }));
        }
    }
    Ok((changes, newest))
}
