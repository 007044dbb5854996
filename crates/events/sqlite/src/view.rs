//! A reader's snapshot of the store, and the events in it that an operation, such as a query, sees.
//!
//! An operation finds [`Key`]s in an index, and [`View::event`] turns each into the event's JSON.
//!
//! An index row may lead to an event that the operation must skip:
//!
//! - A *removed* event keeps its rows in the tag index for a while, and a bitmap marks its `seq`.
//! - A [vanished](Vanishing) event is hidden by its author's request, but is not deleted yet.
//! - An *expired* event has passed its expiration time.
//! - A *damaged* event fails its checksum or cannot be read. It is noted in `Damage`.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeMap,
};

use bytes::Bytes;
use esker_db_sqlite::{
    Error,
    rusqlite::{CachedStatement, Connection, OptionalExtension, Row},
};
use esker_events_api::{
    Options,
    admission::is_expired,
    audience::{Half, Reach},
    damage::Damage,
    recent::Stored,
};
use esker_nostr::{Canonical, EventFields as _, EventId};

use crate::{
    audiences, damage,
    event_cache::{Cached, EventCache},
    keys::{Key, Secret},
    maintenance,
    read_ahead::ReadAhead,
    tag_index::{Memtable, NewestRows, heads::Heads, removed::Removed, segments::Segments, shards::Shards},
    vanishing::Vanishing,
};

/// Reads one event by its offset.
pub(crate) const EVENT: &str = "SELECT json, checksum, expires FROM esker_events WHERE seq = ?1";

/// Once this many reads have found no event, an operation checks the bitmap of removed events before each further read,
/// which is then cheaper.
const MISSES_BEFORE_BITMAP: u32 = 8;

/// The most expired events that [`View::list_expired`] lists.
const MOST_EXPIRED: usize = 10_000;

/// The most bytes of events that `View::prefetched` takes. Further events are read again when they are needed.
const MAX_PREFETCHED_BYTES: usize = 1 << 20;

/// The events that an operation sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The events that queries return: expired ones may be hidden (STORE-W05).
    Visible,
    /// All stored events, expired ones too.
    Stored,
    /// All events that are still in the file, vanished ones too.
    Present,
}

/// One operation's access to a snapshot, the memtable and the caches.
pub(crate) struct View<'c> {
    pub(crate) sql: &'c Connection,
    pub(crate) secret: Secret,
    memtable: &'c Memtable,
    /// The event cache as of this snapshot. `None` unless the scope is `Visible`.
    cached: Option<Cached<'c>>,
    /// Whether the operation may do slow work: fill the memtable from the file, or exceed the time limit for a page of
    /// results. False for a short read on the caller's thread, which must not be blocked.
    pub(crate) may_run_long: bool,
    /// For each filter, the index halves and rooms that it searches.
    pub(crate) reach: &'c [Reach],
    /// Whether the store assigns audiences. `None` until that was read.
    has_audiences: Cell<Option<bool>>,
    pub(crate) newest_offset: i64,
    /// Events that expire at this time or before are hidden.
    expired_by: Option<i64>,
    /// Hides the vanished events, unless the scope includes them.
    vanishing: Vanishing,
    /// The tag index in the file, whose state is read on first use.
    segments: OnceCell<Segments<'c>>,
    /// The number of reads so far that have found no event.
    misses: Cell<u32>,
    /// The bitmap of removed events.
    removed: RefCell<Removed<'c>>,
    /// Reads an event together with its neighbours in the file, and buffers those.
    read_ahead: RefCell<ReadAhead>,
    /// The events that were already read while the query was planned, by their `seq`.
    prefetched: RefCell<BTreeMap<i64, Stored>>,
    prefetched_bytes: Cell<usize>,
}

impl<'c> View<'c> {
    pub(crate) fn new(
        sql: &'c Connection,
        memtable: &'c Memtable,
        event_cache: &'c EventCache,
        secret: Secret,
        scope: Scope,
        options: &Options,
    ) -> Result<Self, Error> {
        let newest_offset = newest_offset(sql)?;
        let cached = (scope == Scope::Visible).then(|| event_cache.at(sql, newest_offset));

        Ok(Self {
            sql,
            secret,
            memtable,
            cached: cached.transpose()?,
            may_run_long: true,
            reach: &[],
            has_audiences: Cell::new(None),
            newest_offset,
            expired_by: (scope == Scope::Visible && options.hide_expired).then(|| options.clock.now()),
            vanishing: match scope {
                Scope::Visible | Scope::Stored => Vanishing::read(sql)?,
                Scope::Present => Vanishing { any: false },
            },
            segments: OnceCell::new(),
            misses: Cell::new(0),
            removed: RefCell::new(Removed::new(sql, newest_offset)),
            read_ahead: RefCell::default(),
            prefetched: RefCell::default(),
            prefetched_bytes: Cell::new(0),
        })
    }

    /// Keeps the intact event of a row that begins with the columns of [`EVENT`], so that
    /// [`event`](Self::event) need not read it again.
    pub(crate) fn keep_prefetched(&self, seq: i64, row: &Row<'_>, json: &[u8]) {
        let bytes = self.prefetched_bytes.get() + json.len();
        let is_cached = self.known_key(Canonical::new(json).id()).is_some();
        if bytes <= MAX_PREFETCHED_BYTES && !is_cached {
            self.prefetched_bytes.set(bytes);
            self.prefetched.borrow_mut().insert(seq, stored(row, json));
        }
    }

    /// Returns the JSON of the event with this key, or `None` if the operation must skip it.
    ///
    /// It tries the event cache, the prefetched events, the read-ahead, and at last a read of the one row.
    /// `statement` is [`EVENT`], and `reads` counts the events that come from the file. `upcoming` has the offsets of
    /// the events that will probably be needed next.
    pub(crate) fn event(
        &self,
        key: Key,
        upcoming: impl Iterator<Item = i64>,
        statement: &mut CachedStatement<'_>,
        reads: &mut u64,
    ) -> Result<Option<Bytes>, Error> {
        if let Some(stored) = self.cached.and_then(|cached| cached.get(key)) {
            return Ok(self.sees(key, &stored)?.then_some(stored.json));
        }
        if self.is_known_as_removed(key)? {
            return Ok(None);
        }

        let mut stored = self.prefetched.borrow_mut().remove(&key.seq);
        let mut is_from_read_ahead = false;
        if stored.is_none() {
            *reads += 1;
            let scanned = self.read_ahead.borrow_mut().take(self.sql, key.seq, upcoming)?;
            // The event must have the key that was asked for, in case a damaged offset has led to another event.
            stored = scanned.filter(|stored| Key::of(&Canonical::new(&stored.json), key.seq) == key);
            is_from_read_ahead = stored.is_some();
        }
        if stored.is_none() {
            stored = self.read_event(key, statement)?;
        }

        let Some(stored) = stored else { return Ok(None) };
        if !self.sees(key, &stored)? {
            return Ok(None);
        }

        // Events from the read-ahead are cheap to read again, so the cache takes only some of them.
        if let Some(cached) = self
            .cached
            .filter(|cached| !is_from_read_ahead || cached.wants_scanned(key))
        {
            // The cache gets the event's own key, so that a removal evicts it even if the index row is
            // damaged.
            cached.keep(Key::of(&Canonical::new(&stored.json), key.seq), &stored);
        }
        Ok(Some(stored.json))
    }

    /// Reads one event from the file, and notes it if it is damaged or lost.
    fn read_event(&self, key: Key, statement: &mut CachedStatement<'_>) -> Result<Option<Stored>, Error> {
        let mut rows = statement.query([key.seq])?;
        let row = match rows.next().map_err(Error::from) {
            Ok(Some(row)) => row,
            // A missing row is normal for a removed event, whose index rows outlive it. For any other event of this
            // snapshot, it is damage. `&[]` says that nothing of the event could be read.
            Ok(None) => {
                self.misses.set(self.misses.get().saturating_add(1));
                if key.seq <= self.newest_offset && !self.is_removed(key)? {
                    self.damage().note(key.seq, &[]);
                }
                return Ok(None);
            }
            Err(error) if error.is_damage() => {
                self.damage().note(key.seq, &[]);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        Ok(damage::intact(row, key.seq, self.damage()).map(|json| stored(row, json)))
    }

    /// The halves of the indexes that a filter with this reach scans.
    pub(crate) fn halves(&self, reach: &Reach) -> Result<&'static [Half], Error> {
        reach.halves(|| {
            let known = self.has_audiences.get();
            let has_audiences = known.map_or_else(|| audiences::are_assigned(self.sql), Ok)?;
            self.has_audiences.set(Some(has_audiences));
            Ok(has_audiences)
        })
    }

    /// Returns the `seq` of each event that is hidden as expired, in ascending order. Returns `None` if there are too
    /// many, or if vanished events are hidden too. The caller must then check each event.
    pub(crate) fn list_expired(&self) -> Result<Option<Vec<i64>>, Error> {
        let expired = self
            .expired_by
            .map(|now| maintenance::expired(self.sql, now, MOST_EXPIRED + 1));
        let mut hidden = expired.transpose()?.unwrap_or_default();
        hidden.sort_unstable();
        Ok((!self.vanishing.any && hidden.len() <= MOST_EXPIRED).then_some(hidden))
    }

    pub(crate) fn is_removed(&self, key: Key) -> Result<bool, Error> {
        self.removed.borrow_mut().has(key.seq)
    }

    /// Returns `true` for a removed event, but checks only after [`MISSES_BEFORE_BITMAP`] reads have found no event.
    pub(crate) fn is_known_as_removed(&self, key: Key) -> Result<bool, Error> {
        Ok(self.misses.get() >= MISSES_BEFORE_BITMAP && self.is_removed(key)?)
    }

    /// Returns `false` for an expired or vanished event that this operation's scope hides.
    fn sees(&self, key: Key, Stored { json, expires }: &Stored) -> Result<bool, Error> {
        let has_expired = self.expired_by.is_some_and(|now| is_expired(*expires, now));
        Ok(!has_expired && !self.vanishing.hides(self.sql, key.seq, Canonical::new(json))?)
    }

    /// Returns an event's key if the event cache has it.
    pub(crate) fn known_key(&self, id: EventId) -> Option<Key> {
        self.cached?.key_of(id)
    }

    /// Returns `true` if the tag index lacks its newest rows, as after an open or another process's write.
    pub(crate) fn is_memtable_behind(&self) -> bool {
        self.memtable.is_behind(self.newest_offset)
    }

    /// Collects the memtable's rows with these tags and kinds. Returns `false` if the snapshot is too old for
    /// the memtable, or if the memtable is behind and this thread may not fill it.
    pub(crate) fn gather_from_memtable(
        &self,
        tags: &[i64],
        kinds: Option<&[u16]>,
        newest: &mut NewestRows,
    ) -> Result<bool, Error> {
        if !self.may_run_long && self.is_memtable_behind() {
            return Ok(false);
        }

        // Add the rows that the memtable lacks, by deriving them from the stored events.
        self.memtable.catch_up(self.sql, self.newest_offset)?;
        Ok(self
            .memtable
            .gather(self.newest_offset, self.shards()?, tags, kinds, newest))
    }

    /// The tag index in the file. Its state is read once.
    pub(crate) fn segments(&self) -> Result<&Segments<'c>, Error> {
        if self.segments.get().is_none() {
            // This cannot fail: the cell is empty, and only one thread uses it.
            let _ = self
                .segments
                .set(Segments::read(self.sql, &self.memtable.segments)?);
        }
        Ok(self.segments.get().expect("it was just set"))
    }

    pub(crate) fn shards(&self) -> Result<&Shards, Error> {
        Ok(&self.segments()?.shards)
    }

    pub(crate) fn damage(&self) -> &Damage {
        self.memtable.damage()
    }

    pub(crate) fn heads(&self) -> &Heads {
        &self.memtable.heads
    }
}

/// Copies the intact event of a row that begins with the columns of [`EVENT`].
pub(crate) fn stored(row: &Row<'_>, json: &[u8]) -> Stored {
    Stored {
        json: Bytes::copy_from_slice(json),
        // If the column is unreadable, the time comes from the event's JSON.
        expires: row.get(2).unwrap_or_else(|_| Canonical::new(json).expiration()),
    }
}

/// The highest `seq` ever used, even if that event is gone.
pub(crate) fn newest_offset(sql: &Connection) -> Result<i64, Error> {
    let newest = sql
        .prepare_cached("SELECT seq FROM sqlite_sequence WHERE name = 'esker_events'")?
        .query_row([], |row| row.get(0))
        .optional()?;
    Ok(newest.unwrap_or(0))
}
