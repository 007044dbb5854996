//! Tells the observers of every change once and in order, whichever process committed it (LIVE-13).
//!
//! A handle reports its own commits directly, unless the observers have yet to hear of an earlier commit of
//! another process. In that case, and whenever another process wakes it, a follower thread reads the changes
//! from the change log. The thread runs only while the store has observers (STORE-I04).
//!
//! Ephemeral events are not in the log. While other processes follow it, they pass through a small table
//! (LIVE-14).
//!
//! An *observer* is a callback, and a *handle* is one open store. An *offset* is a position in the change log. Offsets
//! are consecutive, except that they *jump* ahead after a restore, past the values that lost commits may have used. A
//! *wake* is a hint to read the log again, and carries no data.
//!
//! A *follower* is a handle that runs the follower thread. It *registers* with a row in `esker_event_followers`, which
//! expires unless it is renewed. Writers send wakes and ephemeral events only while another handle has such a row.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use esker_db_sqlite::{
    Channel, Database, Error, RESERVED, Savepoint, Snapshot, WakeReceiver, Watermark, WeakDatabase, block_on,
    is_writer_blocked,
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

/// The time for which a follower's row is valid. The follower renews the row after half of that time.
const REGISTRATION_LIFETIME: Duration = Duration::from_hours(1);

/// The time between two checks whether the row must be renewed. One long timer would ignore a suspend.
const RENEWAL_CHECK: Duration = Duration::from_secs(5);

/// The time for which adding the first observer waits for the registration, if another transaction has the write lock.
const LOCK_TIMEOUT: Duration = Duration::from_millis(50);

/// The seconds for which an ephemeral event stays in its table. Followers read it within milliseconds.
const EPHEMERAL_KEPT: i64 = 10;

/// The observers of one handle.
pub(crate) struct Observers {
    clock: Clock,
    /// The random number that identifies this handle's rows in the tables of followers and of ephemeral events.
    follower: i64,
    /// The callbacks.
    list: RwLock<Vec<Observer>>,
    /// Locked while an observer is added or removed, which may start or stop the thread.
    changing: Mutex<()>,
    /// What the observers have been told. It stays locked while they are called, so that they receive the changes in
    /// order.
    known: Mutex<FollowerState>,
    /// Tracks up to which offset the commits are on the disk. Only such offsets may be given to readers who save them
    /// (STORE-L08).
    pub(crate) durable: Watermark,
    /// Records the damaged events that a read of the log skips.
    damage: Arc<Damage>,
}

/// How far the observers were informed, and the state of the follower thread.
#[derive(Default)]
struct FollowerState {
    /// The offset of the last reported change. `None` if this handle does not follow the log.
    offset: Option<i64>,
    /// The newest offset that this handle has committed. The follower thread reads on until it has reported that
    /// offset.
    committed: i64,
    /// The `number` of the last row that was read from the table of ephemeral events.
    ephemeral: i64,
    /// Grows when the last observer leaves, which ends the thread.
    generation: u64,
    /// The time at which this handle last registered, in unix seconds. The row outlives the observers, so that
    /// short-lived observers do not cost a write each.
    registered_at: Option<i64>,
}

/// The channel on which writers wake the followers.
fn channel() -> Channel {
    Channel::new(format!("{RESERVED}events"))
}

/// Returns `true` if the handle reports a problem with its files, and was not merely closed.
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
            changing: Mutex::default(),
            known: Mutex::default(),
            durable: Watermark::default(),
            damage,
        }
    }

    /// Adds an observer. With the first one, this handle begins to follow the log.
    pub(crate) fn add(self: &Arc<Self>, database: &Database, observer: Observer) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let is_following = self.known().offset.is_some();
        if !is_following
            && let Err(error) = self.start_following(database)
            && !matches!(error.downcast_ref(), Some(Error::Closed))
        {
            tracing::warn!(%error, "live subscribers get only the events that this process stores");
        }
        self.push(observer);
    }

    fn push(&self, observer: Observer) {
        self.list
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .push(observer);
    }

    /// Removes an observer. With the last one, this handle stops following the log.
    pub(crate) fn remove(&self, database: &Database, observer: &Observer) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = self.known();
        let mut list = self.list.write().unwrap_or_else(PoisonError::into_inner);
        list.retain(|other| !Arc::ptr_eq(other, observer));

        // The wake makes the thread notice the new generation, and end.
        if list.is_empty() {
            known.offset = None;
            known.generation += 1;
            database.wake_here(&channel());
        }
    }

    fn known(&self) -> MutexGuard<'_, FollowerState> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls every observer, unless there are no changes.
    fn call(&self, changes: &[Change]) {
        if !changes.is_empty() {
            self.call_with(changes);
        }
    }

    /// Calls every observer. An empty list tells them to read the log again themselves, which they must do after a jump
    /// or a failure of the handle.
    fn call_with(&self, changes: &[Change]) {
        for observer in self.list.read().unwrap_or_else(PoisonError::into_inner).iter() {
            observer(changes);
        }
    }

    /// Tells of a write's changes after its commit: the observers of this handle, and the followers in other
    /// processes. Observers do not wait for the flush, so a subscriber may get an event before its publisher
    /// gets the `OK`.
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
        // Ephemeral events have no offsets, so a write of only such events has no order to keep.
        let Some(first) = offsets.next() else {
            return self.call(changes);
        };
        let last = offsets.next_back().unwrap_or(first);
        known.committed = last;
        self.durable.commit(last);

        // Report directly if this handle does not follow the log, or if these changes are the very next ones.
        if known.offset.is_none_or(|offset| offset + 1 == first) {
            // The offset stays `None` if this handle does not follow the log.
            known.offset = known.offset.and(Some(last));
            return self.call(changes);
        }

        // Another process committed in between, or the follower thread was quicker. That thread reports every change
        // that has an offset, so only the ephemeral events are left to report.
        let ephemeral = changes.iter().filter(|change| change.offset().is_none());
        self.call(&ephemeral.cloned().collect::<Vec<_>>());
    }

    /// Follows the log on a thread of its own, until the last observer leaves or the handle is closed.
    fn start_following(self: &Arc<Self>, database: &Database) -> Result<(), Box<dyn std::error::Error>> {
        // Listen before reading the end of the log, so that no later commit goes unnoticed.
        let wakes = block_on(database.listen(channel()))?;
        let read_ends = |snapshot: &mut Snapshot<'_>| {
            let sql = snapshot.connection();
            Ok::<_, Error>((newest_offset(sql)?, newest_ephemeral(sql)?))
        };
        let (offset, ephemeral) = block_on(database.read(Duration::MAX, read_ends))?;

        let mut known = self.known();
        let generation = known.generation;
        let observers = Arc::clone(self);
        let weak = database.downgrade();

        // The thread drops `starting` once it has registered and read the log.
        let (starting, started) = mpsc::channel::<()>();
        thread::Builder::new()
            .name("esker-follower".to_owned())
            .spawn(move || {
                block_on(observers.catch_up(&weak));
                drop(starting);
                block_on(observers.follow_wakes(&weak, wakes, generation));
            })?;
        known.offset = Some(offset);
        known.ephemeral = ephemeral;
        drop(known);

        // Wait for the registration, because other processes hand over their ephemeral events only after it. Give up if
        // another transaction blocks the write: stored events are in the log, and so reach the observers anyway.
        while started.recv_timeout(LOCK_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            if is_writer_blocked(database) {
                break;
            }
        }
        Ok(())
    }

    /// The follower thread's loop: reads the log after each wake, and renews the registration. It ends when the
    /// generation changes, or when the handle closes or fails.
    async fn follow_wakes(&self, database: &WeakDatabase, mut wakes: WakeReceiver, generation: u64) {
        while let Ok(wake) = wakes.recv_timeout(RENEWAL_CHECK).await {
            if self.known().generation != generation {
                return;
            }
            // `None` means that the wait has timed out.
            if wake.is_some() || self.must_register() {
                self.catch_up(database).await;
            }
        }

        // Readers that wait for changes then read again, and get the error (DB-24).
        if database.upgrade().is_some_and(|database| has_failed(&database)) {
            self.call_with(&[]);
        }
    }

    /// Renews this handle's row if that is due, and then reads the log. The order matters, because commits that precede
    /// the row send no wake.
    async fn catch_up(&self, database: &WeakDatabase) {
        let Some(database) = database.upgrade() else {
            return;
        };
        if self.must_register()
            && let Err(error) = self.register(&database).await
            && !matches!(error, Error::Closed | Error::ReadOnly)
        {
            tracing::warn!(%error, "live subscribers may miss ephemeral events of other processes");
        }

        if let Err(error) = self.tell_next(&database).await
            && !matches!(error, Error::Closed)
        {
            tracing::warn!(%error, "events from other processes will reach live subscribers late");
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

            let follower = self.follower;
            let damage = Arc::clone(&self.damage);
            let read = move |snapshot: &mut Snapshot<'_>| {
                let sql = snapshot.connection();
                // The two offsets are those after which to read accepted events and removals.
                let changes = log::changes(sql, &damage, after, after, PageLimits::default())?;
                let has_jumped = log::has_jumped(sql, after, changes.up_to)?;
                Ok::<_, Error>((changes, has_jumped, ephemeral_after(sql, ephemeral, follower)?))
            };
            let (next, has_jumped, (ephemerals, newest)) = database.read(Duration::MAX, read).await?;
            let Changes {
                list: changes,
                up_to,
                is_end,
            } = next;

            let mut known = self.known();
            // The state was unlocked during the read.
            if (known.offset, known.ephemeral) != (offset, ephemeral) {
                // Another thread has told of these changes, or of later ones.
                continue;
            }

            known.offset = Some(up_to);
            known.ephemeral = newest;
            if has_jumped {
                self.call_with(&[]);
            }
            self.call(&changes);
            self.call(&ephemerals);

            // This handle may have committed after the snapshot, and left those changes to this loop.
            if is_end && known.committed <= up_to {
                return Ok(());
            }
        }
    }

    /// Returns `true` if this handle has no row yet, or half of the row's lifetime has passed.
    fn must_register(&self) -> bool {
        let registered_at = self.known().registered_at;
        let lifetime = REGISTRATION_LIFETIME.as_secs().cast_signed();
        registered_at.is_none_or(|time| self.clock.now().saturating_sub(time) >= lifetime / 2)
    }

    /// Tells other processes that this handle follows the log.
    async fn register(&self, database: &Database) -> Result<(), Error> {
        let follower = self.follower;
        let now = self.clock.now();
        let until = now.saturating_add(REGISTRATION_LIFETIME.as_secs().cast_signed());
        let write_row = move |savepoint: &mut Savepoint<'_>| {
            let sql = savepoint.connection();
            sql.execute("DELETE FROM esker_event_followers WHERE until <= ?1", [now])?;
            let register = "INSERT OR REPLACE INTO esker_event_followers (follower, until) VALUES (?1, ?2)";
            sql.execute(register, [follower, until])?;
            Ok::<_, Error>(())
        };

        database.write(write_row).await?;
        self.known().registered_at = Some(now);
        Ok(())
    }

    /// Tells the observers of everything that was committed, and other processes that this handle follows no
    /// more. If that fails, its row expires.
    pub(crate) async fn end(&self, database: &Database) {
        // The handle may be closed already.
        let _ = self.tell_next(database).await;
        if self.known().registered_at.is_none() {
            return;
        }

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

/// Returns `true` if a handle other than `follower` has an unexpired registration.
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

/// Returns `true` if an ephemeral event is older than [`EPHEMERAL_KEPT`].
pub(crate) fn has_old_ephemeral(sql: &Connection, now: i64) -> Result<bool, Error> {
    let oldest = "SELECT time FROM esker_ephemeral_events ORDER BY number LIMIT 1";
    let oldest: Option<i64> = sql
        .prepare_cached(oldest)?
        .query_one([], |row| row.get(0))
        .optional()?;
    Ok(oldest.is_some_and(|time| time < now.saturating_sub(EPHEMERAL_KEPT)))
}

/// Deletes the ephemeral events that are older than [`EPHEMERAL_KEPT`]. They are the table's first rows, so the
/// scan stops at the first newer one.
pub(crate) fn forget_ephemeral(sql: &Connection, now: i64) -> Result<(), Error> {
    // If no row is new enough, the bound is `i64::MAX`, which deletes all rows.
    let forget = "DELETE FROM esker_ephemeral_events WHERE number < coalesce(\
        (SELECT number FROM esker_ephemeral_events WHERE time >= ?1 ORDER BY number LIMIT 1), 9223372036854775807)";
    sql.prepare_cached(forget)?
        .execute([now.saturating_sub(EPHEMERAL_KEPT)])?;
    Ok(())
}

/// Returns the highest `number` that the table of ephemeral events has assigned, even if that row was deleted.
fn newest_ephemeral(sql: &Connection) -> Result<i64, Error> {
    let newest = "SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name = 'esker_ephemeral_events'";
    Ok(sql.prepare_cached(newest)?.query_one([], |row| row.get(0))?)
}

/// Returns the intact ephemeral events that handles other than `follower` have written after the row `after`, and the
/// number of the last row that was read.
fn ephemeral_after(sql: &Connection, after: i64, follower: i64) -> Result<(Vec<Change>, i64), Error> {
    let next = "SELECT number, follower, json FROM esker_ephemeral_events WHERE number > ?1 ORDER BY number";
    let mut statement = sql.prepare_cached(next)?;
    let mut rows = statement.query([after])?;

    let mut changes = Vec::new();
    let mut newest = after;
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
