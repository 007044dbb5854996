//! Vanish requests whose events still have rows (STORE-D07).
//!
//! A request removes its author's older events at once, however many they are: it commits with one row of
//! `esker_vanishing`, and from then on every result leaves out the events that this row covers. Their own
//! rows are removed afterwards, slice by slice (`removal.rs`). A process that is killed meanwhile leaves the
//! row, and the next one goes on.

use bytes::Bytes;
use esker_db_sqlite::{
    Error,
    rusqlite::{Connection, params},
};
use esker_events_api::{Query, vanish};
use esker_nostr::{Canonical, EventFields, Filter, PublicKey, TagCondition, kind};

use crate::writing::remove::fetch;

/// Tells which events are removed although they still have rows. Without an unfinished request, that costs
/// nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Vanishing {
    /// True if a request is unfinished.
    pub(crate) any: bool,
}

impl Vanishing {
    /// Looks for unfinished requests.
    pub(crate) fn read(sql: &Connection) -> Result<Self, Error> {
        let any = sql
            .prepare_cached("SELECT EXISTS (SELECT 1 FROM esker_vanishing)")?
            .query_row([], |row| row.get(0))?;
        Ok(Self { any })
    }

    /// True if an unfinished request has removed this event.
    pub(crate) fn hides(self, sql: &Connection, seq: i64, event: Canonical<'_>) -> Result<bool, Error> {
        if !self.any {
            return Ok(false);
        }

        let owner = event.owner();
        let mut requests =
            sql.prepare_cached("SELECT before FROM esker_vanishing WHERE owner = ?1 AND seq > ?2")?;
        let mut requests = requests.query(params![owner.0, seq])?;
        while let Some(request) = requests.next()? {
            if vanish::removes((owner, request.get(0)?), owner, event.created_at()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The JSON of a stored event. An event that has vanished is not stored, even if it still has rows.
    pub(crate) fn stored(self, sql: &Connection, seq: i64) -> Result<Option<Bytes>, Error> {
        let Some(json) = fetch(sql, seq)? else {
            return Ok(None);
        };
        let hidden = self.hides(sql, seq, Canonical::new(&json))?;
        Ok((!hidden).then_some(json))
    }
}

/// A request to vanish whose row in `esker_vanishing` still exists.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnfinishedVanish {
    pub(crate) owner: PublicKey,
    /// The request's own sequence number. Events that are accepted after it stay.
    pub(crate) seq: i64,
    /// The request's `created_at`.
    pub(crate) before: i64,
}

impl UnfinishedVanish {
    /// All unfinished requests.
    pub(crate) fn all(sql: &Connection) -> Result<Vec<Self>, Error> {
        let mut statement = sql.prepare_cached("SELECT owner, seq, before FROM esker_vanishing")?;
        let mut rows = statement.query([])?;
        let mut all = Vec::new();
        while let Some(row) = rows.next()? {
            all.push(Self {
                owner: PublicKey(row.get(0)?),
                seq: row.get(1)?,
                before: row.get(2)?,
            });
        }
        Ok(all)
    }

    /// Records a new request. It replaces the owner's older requests that remove no more than it does.
    pub(crate) fn add(&self, sql: &Connection) -> Result<(), Error> {
        sql.prepare_cached("DELETE FROM esker_vanishing WHERE owner = ?1 AND before <= ?2")?
            .execute(params![self.owner.0, self.before])?;
        sql.prepare_cached("INSERT INTO esker_vanishing (owner, seq, before) VALUES (?1, ?2, ?3)")?
            .execute(params![self.owner.0, self.seq, self.before])?;
        Ok(())
    }

    /// Forgets the request, because none of its events has a row any more.
    pub(crate) fn finish(&self, sql: &Connection) -> Result<(), Error> {
        sql.prepare_cached("DELETE FROM esker_vanishing WHERE owner = ?1 AND seq = ?2")?
            .execute(params![self.owner.0, self.seq])?;
        Ok(())
    }

    /// A query for the events that the owner signed, and the gift wraps that name the owner (STORE-W06), among those
    /// accepted before the request. It may find more than the request removes, so check each result with `removes`.
    pub(crate) fn query(&self) -> Query {
        let signed = Filter {
            authors: Some([self.owner].into_iter().collect()),
            until: Some(self.before),
            ..Filter::default()
        };
        let wraps = Filter {
            kinds: Some([kind::GIFT_WRAP].into_iter().collect()),
            tags: vec![TagCondition {
                name: 'p',
                values: [self.owner.to_string().into_boxed_str()].into_iter().collect(),
            }],
            until: Some(self.before),
            ..Filter::default()
        };
        Query {
            as_of: Some(self.seq - 1),
            ..Query::new([signed, wraps])
        }
    }

    /// True if the request removes this event, which its [`query`](Self::query) found.
    pub(crate) fn removes(&self, event: Canonical<'_>) -> bool {
        vanish::removes((self.owner, self.before), event.owner(), event.created_at())
    }
}
