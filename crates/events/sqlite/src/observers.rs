//! Tells the observers of every change once and in order, whichever process committed it (LIVE-13).
//!
//! A handle reports its own commits directly, unless the observers have yet to hear of an earlier commit of
//! another process. In that case, and whenever another process wakes it, a follower thread reads the changes
//! from the change log. The thread runs only while the store has observers (STORE-I04).
//!
//! Ephemeral events are not in the log. While other processes follow it, they pass through a small table
//! (`ephemeral.rs`).
//!
//! A *follower* is an open store that has a follower thread. Writers send wakes and ephemeral events only while another
//! follower is registered (`registration.rs`).

mod ephemeral;
mod registration;

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use esker_db_sqlite::{
    Channel, Database, Error, RESERVED, Savepoint, Snapshot, WakeReceiver, Watermark, WeakDatabase, block_on,
    is_writer_blocked,
};
use esker_events_api::{Change, Clock, Observer, PageLimits, damage::Damage};

pub(crate) use self::ephemeral::{forget_ephemeral, has_old_ephemeral};
use self::{
    ephemeral::{broadcast, ephemeral_after, newest_ephemeral},
    registration::has_other_followers,
};
use crate::{
    log::{self, Changes},
    view::newest_offset,
};

/// The time between two checks whether the registration must be renewed. One long timer would ignore a suspend.
const RENEWAL_CHECK: Duration = Duration::from_secs(5);

/// The time for which adding the first observer waits for the registration, if another transaction has the write lock.
const LOCK_TIMEOUT: Duration = Duration::from_millis(50);

/// The observers of one handle.
pub(crate) struct Observers {
    clock: Clock,
    /// The random number that identifies this handle's rows in the tables of followers and of ephemeral events.
    follower_id: i64,
    callbacks: RwLock<Vec<Observer>>,
    /// Locked while an observer is added or removed, which may start or stop the thread.
    changing: Mutex<()>,
    /// What the observers have been told. It stays locked while they are called, so that they receive the changes in
    /// order.
    state: Mutex<FollowerState>,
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
    reported_to: Option<i64>,
    /// The follower thread reads on until it has reported this offset.
    newest_own_commit: i64,
    /// The `number` of the last row that was read from the table of ephemeral events.
    last_ephemeral: i64,
    /// Grows when the last observer leaves, which ends the thread.
    generation: u64,
    /// The time at which this handle last registered, in unix seconds. The row outlives the observers, so that
    /// short-lived observers do not cost a write each.
    registered_at: Option<i64>,
}

/// What one snapshot has beyond the changes that were reported.
struct Unreported {
    logged: Changes,
    /// True if the offsets have jumped among these changes, as after a restore.
    has_jumped: bool,
    ephemeral: Vec<Change>,
    /// The new value of [`FollowerState::last_ephemeral`].
    last_ephemeral: i64,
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
            follower_id: RandomState::new().hash_one(()).cast_signed(),
            callbacks: RwLock::default(),
            changing: Mutex::default(),
            state: Mutex::default(),
            durable: Watermark::default(),
            damage,
        }
    }

    /// Adds an observer. With the first one, this handle begins to follow the log.
    pub(crate) fn add(self: &Arc<Self>, database: &Database, observer: Observer) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let is_following = self.state().reported_to.is_some();
        if !is_following
            && let Err(error) = self.start_following(database)
            && !matches!(error.downcast_ref(), Some(Error::Closed))
        {
            tracing::warn!(%error, "live subscribers get only the events that this process stores");
        }
        self.callbacks
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .push(observer);
    }

    /// Removes an observer. With the last one, this handle stops following the log.
    pub(crate) fn remove(&self, database: &Database, observer: &Observer) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.state();
        let mut list = self.callbacks.write().unwrap_or_else(PoisonError::into_inner);
        list.retain(|other| !Arc::ptr_eq(other, observer));

        // The wake makes the thread notice the new generation, and end.
        if list.is_empty() {
            state.reported_to = None;
            state.generation += 1;
            database.wake_here(&channel());
        }
    }

    fn state(&self) -> MutexGuard<'_, FollowerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls every observer, unless there are no changes.
    fn notify(&self, changes: &[Change]) {
        if !changes.is_empty() {
            self.call_observers(changes);
        }
    }

    /// An empty list tells the observers to read the log again themselves, which they must do after a jump or a failure
    /// of the handle.
    fn ask_observers_to_reread(&self) {
        self.call_observers(&[]);
    }

    fn call_observers(&self, changes: &[Change]) {
        for observer in self
            .callbacks
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
        {
            observer(changes);
        }
    }

    /// Tells of a write's changes after its commit: the observers of this handle, and the followers in other
    /// processes. Observers do not wait for the flush, so a subscriber may get an event before its publisher
    /// gets the `OK`.
    pub(crate) fn notify_after_commit(
        self: &Arc<Self>,
        savepoint: &mut Savepoint<'_>,
        changes: Vec<Change>,
    ) -> Result<(), Error> {
        if changes.is_empty() {
            return Ok(());
        }

        let now = self.clock.now();
        if has_other_followers(savepoint.connection(), self.follower_id, now)? {
            broadcast(savepoint.connection(), self.follower_id, now, &changes)?;
            savepoint.wake_others(&channel());
        }

        let observers = Arc::clone(self);
        savepoint.after_commit(move || observers.notify_of_own_commit(&changes));
        Ok(())
    }

    /// Tells the observers of the changes that one write of this handle has committed.
    fn notify_of_own_commit(&self, changes: &[Change]) {
        let mut state = self.state();
        let mut offsets = changes.iter().filter_map(Change::offset);
        // Ephemeral events have no offsets, so a write of only such events has no order to keep.
        let Some(first) = offsets.next() else {
            return self.notify(changes);
        };
        let last = offsets.next_back().unwrap_or(first);
        state.newest_own_commit = last;
        self.durable.commit(last);

        // Report directly if this handle does not follow the log, or if these changes are the very next ones.
        if state.reported_to.is_none_or(|offset| offset + 1 == first) {
            // The offset stays `None` if this handle does not follow the log.
            state.reported_to = state.reported_to.and(Some(last));
            return self.notify(changes);
        }

        // Another process committed in between, or the follower thread was quicker. That thread reports every change
        // that has an offset, so only the ephemeral events are left to report.
        let ephemeral = changes.iter().filter(|change| change.offset().is_none());
        self.notify(&ephemeral.cloned().collect::<Vec<_>>());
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

        let mut state = self.state();
        let generation = state.generation;
        let observers = Arc::clone(self);
        let weak = database.downgrade();

        // The thread drops `starting` once it has registered and read the log.
        let (starting, started) = mpsc::channel::<()>();
        thread::Builder::new()
            .name("esker-follower".to_owned())
            .spawn(move || {
                block_on(observers.register_and_read_log(&weak));
                drop(starting);
                block_on(observers.follow_wakes(&weak, wakes, generation));
            })?;
        state.reported_to = Some(offset);
        state.last_ephemeral = ephemeral;
        drop(state);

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
            if self.state().generation != generation {
                return;
            }
            // `None` means that the wait has timed out.
            if wake.is_some() || self.must_register() {
                self.register_and_read_log(database).await;
            }
        }

        // Readers that wait for changes then read again, and get the error (DB-24).
        if database.upgrade().is_some_and(|database| has_failed(&database)) {
            self.ask_observers_to_reread();
        }
    }

    /// Renews this handle's registration if that is due, and then reads the log. The order matters, because commits
    /// that precede the registration send no wake.
    async fn register_and_read_log(&self, database: &WeakDatabase) {
        let Some(database) = database.upgrade() else {
            return;
        };
        if self.must_register()
            && let Err(error) = self.register(&database).await
            && !matches!(error, Error::Closed | Error::ReadOnly)
        {
            tracing::warn!(%error, "live subscribers may miss ephemeral events of other processes");
        }

        if let Err(error) = self.notify_from_log(&database).await
            && !matches!(error, Error::Closed)
        {
            tracing::warn!(%error, "events from other processes will reach live subscribers late");
        }
    }

    /// Tells the observers of everything that was committed until now.
    async fn notify_from_log(&self, database: &Database) -> Result<(), Error> {
        loop {
            let (reported_to, after_ephemeral) = {
                let state = self.state();
                (state.reported_to, state.last_ephemeral)
            };
            let Some(after) = reported_to else { return Ok(()) };

            let follower = self.follower_id;
            let damage = Arc::clone(&self.damage);
            let read = move |snapshot: &mut Snapshot<'_>| {
                let sql = snapshot.connection();
                // The two offsets are those after which to read accepted events and removals.
                let logged = log::changes(sql, &damage, after, after, PageLimits::default())?;
                let has_jumped = log::has_jumped(sql, after, logged.up_to)?;
                let (ephemeral, last_ephemeral) = ephemeral_after(sql, after_ephemeral, follower)?;
                Ok::<_, Error>(Unreported {
                    logged,
                    has_jumped,
                    ephemeral,
                    last_ephemeral,
                })
            };
            let found = database.read(Duration::MAX, read).await?;

            let mut state = self.state();
            // The state was unlocked during the read, so another thread may have told of these changes, or of later ones.
            if (state.reported_to, state.last_ephemeral) != (reported_to, after_ephemeral) {
                continue;
            }

            state.reported_to = Some(found.logged.up_to);
            state.last_ephemeral = found.last_ephemeral;
            if found.has_jumped {
                self.ask_observers_to_reread();
            }
            self.notify(&found.logged.list);
            self.notify(&found.ephemeral);

            // This handle may have committed after the snapshot, and left those changes to this loop.
            if found.logged.is_end && state.newest_own_commit <= found.logged.up_to {
                return Ok(());
            }
        }
    }

    /// Tells the observers of everything that was committed, and other processes that this handle follows no
    /// more. If that fails, its row expires.
    pub(crate) async fn close(&self, database: &Database) {
        // The handle may be closed already.
        let _ = self.notify_from_log(database).await;
        self.unregister(database).await;
    }
}
