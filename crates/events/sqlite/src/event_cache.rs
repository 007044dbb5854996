//! A cache of the events that queries have read recently (STORE-F17).
//!
//! SQLite empties the page cache of each reader after every commit, so that one is of little use on a busy
//! relay. This cache outlasts commits, because it follows the removals in the change log, also those of other
//! processes.
//!
//! Each query reads one *snapshot* of the database, and queries on older and newer snapshots share the cache. Each
//! first calls `EventCache::at`, which evicts the events that were removed up to its snapshot. An older snapshot must
//! not put such an event back.

use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use esker_db_sqlite::{Error, rusqlite::Connection};
use esker_events_api::recent::{Recent, Stored};
use esker_nostr::EventId;

use crate::{keys::Key, log::removals_after};

/// After more removals than this, a query empties the cache instead of reading them.
const MOST_REMOVALS: usize = 2_000;

/// The cache of one open store.
pub(crate) struct EventCache {
    events: Recent,
    /// Locked for writing while removals are applied to `events`.
    log: RwLock<FollowedOffsets>,
}

/// How far the cache has applied the log's removals.
#[derive(Default)]
struct FollowedOffsets {
    /// The cache has no event that was removed up to this offset.
    to: i64,
    /// No removal that the cache has applied is above this offset. An older snapshot may still see a removed event, so
    /// it must not add to the cache.
    last_removal: i64,
}

/// The cache as one snapshot sees it.
#[derive(Clone, Copy)]
pub(crate) struct Cached<'c> {
    cache: &'c EventCache,
    /// The snapshot's newest offset.
    last: i64,
}

impl EventCache {
    pub(crate) fn new(events: Recent) -> Self {
        Self {
            events,
            log: RwLock::default(),
        }
    }

    /// Drops the events that were removed up to `last`, the newest offset of the snapshot that `sql` reads.
    /// Returns that snapshot's view of the cache.
    pub(crate) fn at(&self, sql: &Connection, last: i64) -> Result<Cached<'_>, Error> {
        let followed = self.followed().to;
        if followed < last {
            // `None` if there are too many removals, or the log has forgotten some.
            let removals = removals_after(sql, followed, MOST_REMOVALS)?;
            let mut log = self.log.write().unwrap_or_else(PoisonError::into_inner);
            match &removals {
                Some(ids) => ids.iter().for_each(|id| self.events.forget(*id)),
                None => self.events.clear(),
            }

            // If any event was or may have been removed, `last` serves as the offset of that removal.
            if removals.is_none_or(|ids| !ids.is_empty()) {
                log.last_removal = log.last_removal.max(last);
            }
            log.to = log.to.max(last);
        }
        Ok(Cached { cache: self, last })
    }

    fn followed(&self) -> RwLockReadGuard<'_, FollowedOffsets> {
        self.log.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cached<'_> {
    /// Returns the event with this key, if it is cached. The key must be that of an event in the snapshot.
    pub(crate) fn get(self, key: Key) -> Option<Stored> {
        self.cache.events.get(key)
    }

    /// Returns the key of the event with this id, if it is cached and was not stored after the snapshot.
    pub(crate) fn key_of(self, id: EventId) -> Option<Key> {
        self.cache.events.key_of(id).filter(|key| key.seq <= self.last)
    }

    /// Returns whether to call `keep` for an event that a scan has read together with its neighbours. A full cache
    /// wants such an event only at its second reading, so that one long scan does not evict everything else.
    pub(crate) fn wants_scanned(self, key: Key) -> bool {
        self.cache.events.wants_scanned(key)
    }

    /// Keeps an event that was read from the snapshot, unless it may have been removed since.
    pub(crate) fn keep(self, key: Key, stored: &Stored) {
        // Holding the lock keeps a removal from being applied between the test and the insert.
        let log = self.cache.followed();
        if self.last >= log.last_removal {
            self.cache.events.offer(key, stored);
        }
    }
}

#[cfg(test)]
mod tests {
    use esker_events_api::Reason;
    use esker_nostr::{EventFields, Keys};

    use super::*;
    use crate::log::{add_removal, forget_removals};

    /// A store whose only event has the offset 1.
    fn store() -> (Connection, EventId, Key, Stored) {
        let sql = crate::schema::in_memory();
        let insert = "INSERT INTO esker_events (kind, json) VALUES (1, x'00')";
        sql.execute(insert, []).unwrap();
        let event = Keys::from_seed(1).sign::<&str>(1, 1, &[], "");
        let stored = Stored {
            json: event.json().clone(),
            expires: None,
        };
        (sql, event.id(), Key::of(&event, 1), stored)
    }

    #[test]
    fn store_f17_an_older_snapshot_does_not_bring_a_removed_event_back() {
        let (sql, id, key, stored) = store();
        let cache = EventCache::new(Recent::new(1 << 20));
        let older = cache.at(&sql, 1).unwrap();
        older.keep(key, &stored);
        assert_eq!(older.key_of(id), Some(key));
        let removed = add_removal(&sql, (id, None), true, Reason::Erased, 0).unwrap();
        let newer = cache.at(&sql, removed).unwrap();
        older.keep(key, &stored);
        assert!(newer.get(key).is_none());
    }

    #[test]
    fn store_f17_removals_that_are_forgotten_or_too_many_empty_the_cache() {
        for (others, forgotten) in [(0, 1), (MOST_REMOVALS + 5, 0)] {
            let (sql, id, key, stored) = store();
            let cache = EventCache::new(Recent::new(1 << 20));
            cache.at(&sql, 1).unwrap().keep(key, &stored);
            for _ in 0..others {
                add_removal(&sql, (EventId([7; 32]), None), true, Reason::Erased, 0).unwrap();
            }
            let removed = add_removal(&sql, (id, None), true, Reason::Erased, 0).unwrap();
            forget_removals(&sql, 1, forgotten).unwrap();
            assert!(cache.at(&sql, removed).unwrap().get(key).is_none());
        }
    }
}
