//! Looks up the facts that admission needs, one by one (see `esker_events_api::facts`).
//!
//! Index keys can collide, so each lookup reads the events to confirm. Addresses and requests have index tables of
//! their own. Ids and tags are in the tag index, whose rows have an event's [indexed
//! time](esker_events_api::audience::indexed_time).
//!
//! A [vanished](Vanishing) event does not count as stored: `fetch` still returns it, but `Vanishing::stored` does not.
//! Neither returns a damaged event.

use bytes::Bytes;
use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, params},
};
use esker_events_api::{
    Address, Effects, Facts, Position, admission::position, audience::created_at, deletion::Targets,
};
use esker_nostr::{Canonical, Event, EventFields, EventId, PublicKey};

use crate::{
    damage,
    keys::{self, Secret},
    tag_index::{Memtable, Row, segments::Segments},
    vanishing::Vanishing,
    writing::{
        added::Added,
        remove::{fetch, parse_stored},
    },
};

/// Answers admission's questions from the database file, as one connection sees it.
pub(crate) struct FileFacts<'c> {
    pub(crate) sql: &'c Connection,
    pub(crate) segments: &'c Segments<'c>,
    pub(crate) secret: Secret,
    /// Hides the vanished events. Its `any` is true while some of them may still have rows.
    pub(crate) vanishing: Vanishing,
    /// With `added`, it has the rows of the tag index that no segment has yet.
    pub(crate) memtable: &'c Memtable,
    pub(crate) added: &'c Added,
    /// The `seq` and the event that `Facts::version` has found last. The new event usually replaces that version next,
    /// so it is kept to avoid a second read.
    pub(crate) cached_version: Option<(i64, Event)>,
}

impl FileFacts<'_> {
    /// The `seq` of the events under a key of an index table.
    fn indexed(&self, statement: &str, key: i64) -> Result<Vec<i64>, Error> {
        let mut statement = self.sql.prepare_cached(statement)?;
        let found = statement
            .query_map(params![key], |row| row.get(0))?
            .collect::<Result<_, _>>()?;
        Ok(found)
    }

    /// Returns the `seq`s of the events that may have this id, possibly with repeats. Events whose indexed time is
    /// before `since` may be missing.
    fn with_id(&self, id: EventId, since: i64) -> Result<Vec<i64>, Error> {
        self.with_key(keys::id(id), since)
    }

    /// Returns the `seq`s under a key of the tag index, from the indexed time `since` on. Keys can collide,
    /// so the caller must check the events.
    pub(crate) fn with_key(&self, key: i64, since: i64) -> Result<Vec<i64>, Error> {
        let Self { memtable, added, .. } = *self;
        let mut seqs = memtable.seqs(key);
        let mut rows = self.segments.cursor(Row::first_of(key), key, since)?;
        while let Some(row) = rows.next()? {
            seqs.extend((row.key.time >= since).then_some(row.key.seq));
        }
        seqs.extend(added.seqs(key));

        Ok(seqs)
    }

    /// Returns `false` if no event has a tag with this key. It reads at most one row.
    pub(crate) fn may_have_key(&self, key: i64) -> Result<bool, Error> {
        let Self { memtable, added, .. } = *self;
        if !added.seqs(key).is_empty() || !memtable.seqs(key).is_empty() {
            return Ok(true);
        }
        let mut rows = self.segments.cursor(Row::first_of(key), key, i64::MIN)?;
        Ok(rows.next()?.is_some())
    }

    /// The events that may have this address.
    pub(crate) fn at_address(&self, address: &Address) -> Result<Vec<i64>, Error> {
        self.indexed(
            "SELECT seq FROM esker_events_by_address WHERE address = ?1",
            self.secret.address(address),
        )
    }

    /// The `seq` of the stored event with this id.
    pub(crate) fn find(&self, id: EventId) -> Result<Option<i64>, Error> {
        self.find_since(id, i64::MIN)
    }

    /// Returns the JSON of the event with this id, even if it has vanished.
    ///
    /// A reply inherits the room of its parent, even of a removed one. The change log remembers the rooms of removed
    /// events, but it learns of a vanished event only when the rows are deleted. Until then, the room must be read from
    /// the event itself.
    pub(crate) fn json_of(&self, id: EventId) -> Result<Option<Bytes>, Error> {
        for seq in self.with_id(id, i64::MIN)? {
            if let Some(json) = fetch(self.sql, seq)?.filter(|json| Canonical::new(json).id() == id) {
                return Ok(Some(json));
            }
        }
        Ok(None)
    }

    /// Returns a lower bound for the indexed time of a stored copy of this event. If the store assigns events to rooms
    /// (`has_audiences`), that time may be shifted down, so there is no bound.
    fn earliest(&self, event: &Event) -> i64 {
        if self.added.has_audiences.get() {
            i64::MIN
        } else {
            event.created_at()
        }
    }

    /// Like `find`, but may miss an event whose indexed time is before `since`.
    fn find_since(&self, id: EventId, since: i64) -> Result<Option<i64>, Error> {
        for seq in self.with_id(id, since)? {
            if self
                .vanishing
                .stored(self.sql, seq)?
                .is_some_and(|json| Canonical::new(&json).id() == id)
            {
                return Ok(Some(seq));
            }
        }
        Ok(None)
    }

    /// If the event at `seq` is a damaged request of this author, to delete or to vanish, returns its `created_at` from
    /// its index rows. The events that such a request has removed must still be rejected (STORE-K13).
    fn unreadable_at(&self, seq: i64, author: PublicKey) -> Result<Option<i64>, Error> {
        if fetch(self.sql, seq)?.is_some() {
            return Ok(None);
        }
        let request = damage::request(self.sql, seq)?;
        Ok(request
            .filter(|(by, _)| *by == keys::author(author))
            .map(|(_, time)| created_at(time)))
    }

    /// Returns the event at `seq`, even if it has vanished. If that event is in `cached_version`, it is moved out.
    pub(crate) fn event(&mut self, seq: i64) -> Result<Option<Event>, Error> {
        match self.cached_version.take_if(|(known, _)| *known == seq) {
            Some((_, event)) => Ok(Some(event)),
            None => fetch(self.sql, seq)?.map(parse_stored).transpose(),
        }
    }

    /// Returns the `seq`s of the events that storing `event` may remove, sorted and without repeats. `effects` has what
    /// admission has decided: the version that the event replaces, and the events that it deletes. The events that a
    /// request to vanish removes are not included.
    pub(crate) fn removable(&self, event: &Event, effects: &Effects) -> Result<Vec<i64>, Error> {
        let mut seqs = Vec::new();
        // An event that has vanished may still have rows with the new event's id or address.
        if self.vanishing.any {
            seqs.extend(self.with_id(event.id(), self.earliest(event))?);
            if let Some(address) = Address::of(event) {
                seqs.extend(self.at_address(&address)?);
            }
        }

        if effects.replaced.is_some() {
            seqs.extend(self.cached_version.as_ref().map(|(seq, _)| *seq));
        }
        for id in &effects.deleted.ids {
            seqs.extend(self.with_id(*id, i64::MIN)?);
        }
        for address in &effects.deleted.addresses {
            seqs.extend(self.at_address(address)?);
        }

        seqs.sort_unstable();
        seqs.dedup();
        Ok(seqs)
    }
}

impl Facts for FileFacts<'_> {
    type Error = Error;

    fn is_stored(&mut self, event: &Event) -> Result<bool, Error> {
        // An event with the same id has the same `created_at`, so segments with only older rows can be skipped.
        Ok(self.find_since(event.id(), self.earliest(event))?.is_some())
    }

    fn vanished_at(&mut self, author: PublicKey) -> Result<Option<i64>, Error> {
        let mut newest = None;
        for seq in self.indexed(
            "SELECT seq FROM esker_vanishes WHERE author = ?1",
            keys::author(author),
        )? {
            let Some(json) = self.vanishing.stored(self.sql, seq)? else {
                newest = newest.max(self.unreadable_at(seq, author)?);
                continue;
            };
            let request = Canonical::new(&json);
            if request.pubkey() == author {
                newest = newest.max(Some(request.created_at()));
            }
        }
        Ok(newest)
    }

    fn deleted_at(
        &mut self,
        author: PublicKey,
        id: EventId,
        address: Option<&Address>,
    ) -> Result<Option<i64>, Error> {
        let mut newest = None;
        let targets = [
            Some(self.secret.deleted_id(id)),
            address.map(|address| self.secret.deleted_address(address)),
        ];

        for target in targets.into_iter().flatten() {
            for seq in self.indexed("SELECT seq FROM esker_deletions WHERE target = ?1", target)? {
                let Some(json) = self.vanishing.stored(self.sql, seq)? else {
                    newest = newest.max(self.unreadable_at(seq, author)?);
                    continue;
                };
                let request = parse_stored(json)?;
                if request.pubkey() == author && Targets::of(&request).name(id, address) {
                    newest = newest.max(Some(request.created_at()));
                }
            }
        }
        Ok(newest)
    }

    /// Also keeps the event in `cached_version`.
    fn version(&mut self, address: &Address) -> Result<Option<Position>, Error> {
        for seq in self.at_address(address)? {
            if let Some(json) = self.vanishing.stored(self.sql, seq)? {
                let version = parse_stored(json)?;
                if Address::of(&version).as_ref() == Some(address) {
                    let (_, version) = self.cached_version.insert((seq, version));
                    return Ok(Some(position(version)));
                }
            }
        }
        Ok(None)
    }
}
