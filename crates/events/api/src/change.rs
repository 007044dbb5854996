//! The changes of a store: what it accepted and what it removed, in one order.

use std::sync::Arc;

use bytes::Bytes;
use esker_nostr::{Event, EventId};

/// An accepted event with its offset.
#[derive(Debug, Clone)]
pub struct Accepted {
    /// The event's offset, also called its sequence number. Offsets increase in commit order and are never reused.
    /// This is `None` for an ephemeral event, which is not stored and never appears in a query's result.
    pub offset: Option<i64>,
    /// The event.
    pub event: Arc<Event>,
}

/// An event that was removed from the store.
#[derive(Debug, Clone)]
pub struct Removal {
    /// The offset of this removal. Removals and accepted events share one counter.
    pub offset: i64,
    /// The event's id.
    pub id: EventId,
    /// Why the event was removed.
    pub reason: Reason,
    /// The event's canonical JSON, if the removal was made through this instance of the store. Other instances, such
    /// as those of other processes, learn of it from the change log, which does not keep the JSON.
    pub event: Option<Bytes>,
}

/// Why an event was removed from the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Reason {
    /// A newer version replaced it at the same address (STORE-W01, W02).
    Replaced,
    /// A deletion request named it (STORE-D01, D02).
    Deleted,
    /// Its owner asked to vanish (STORE-D07).
    Vanished,
    /// It expired (STORE-W05).
    Expired,
    /// [`delete`](crate::EventStore::delete) removed it (STORE-D08).
    Erased,
}

impl Reason {
    const ALL: [Self; 5] = [
        Self::Replaced,
        Self::Deleted,
        Self::Vanished,
        Self::Expired,
        Self::Erased,
    ];

    /// The reason's name, as it is stored.
    pub fn name(self) -> &'static str {
        match self {
            Self::Replaced => "replaced",
            Self::Deleted => "deleted",
            Self::Vanished => "vanished",
            Self::Expired => "expired",
            Self::Erased => "erased",
        }
    }

    /// Looks up a reason by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }
}

/// One change in a commit.
///
/// The removals that an event causes come before that event, in no particular order, so an observer never holds two
/// versions of one address. Only the removals caused by a vanish request may follow in later commits, and they
/// still come before any event that reuses the id or address of a removed event.
#[derive(Debug, Clone)]
pub enum Change {
    /// An event was accepted.
    Accepted(Accepted),
    /// An event was removed from the store. Each removal is reported once.
    Removed(Removal),
}

impl Change {
    /// The change's offset. An ephemeral event has none.
    pub fn offset(&self) -> Option<i64> {
        match self {
            Self::Accepted(accepted) => accepted.offset,
            Self::Removed(removal) => Some(removal.offset),
        }
    }

    /// The size of the event's JSON in bytes, if the change carries it.
    pub fn json_bytes(&self) -> usize {
        match self {
            Self::Accepted(accepted) => accepted.event.json().len(),
            Self::Removed(removal) => removal.event.as_ref().map_or(0, Bytes::len),
        }
    }
}

/// A callback that receives the changes of each commit, in commit order; see [`crate::EventStore::observe`].
pub type Observer = Arc<dyn Fn(&[Change]) + Send + Sync>;
