//! The traits through which the relay's core calls its optional features, without depending on their types.
//!
//! Each feature, such as rooms or uploaded files, implements [`Part`] for the state that it stores. The core calls all
//! parts at a start, in a check, and in these operations on two stores:
//!
//! - A *copy* moves the relay to another store ([`Transfer`]).
//! - A *restore* replaces the store with a backup, and a *merge* adds the events of another store ([`Restore`]).
//!
//! Two features have a trait of their own besides: the rooms have [`VisibilityRule`], and the invites [`Membership`].

use std::{any::Any, sync::Arc};

use esker_db_api::BoxFuture;
use esker_nostr::{Event, EventId};

use super::{FileFacts, Membership, Node, Restore, Transfer, Vanished, VisibilityRule};
use crate::{error::Error, finding::Finding, settings::Target};

/// The features of a node.
#[derive(Clone)]
pub(crate) struct Extensions {
    /// The relay's state, in the order in which it is loaded and copied.
    pub(crate) parts: Vec<Arc<dyn Part>>,
    /// Hides events from some readers. The rooms implement it.
    pub(crate) visibility: Arc<dyn VisibilityRule>,
    /// Handles invites, and publishes the relay's members.
    pub(crate) membership: Arc<dyn Membership>,
}

/// Something named that a store keeps besides events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Item<'n> {
    /// A stream.
    Stream(&'n str),
    /// A queue.
    Queue(&'n str),
    /// A lock.
    Lock(&'n str),
    /// A secret.
    Secret(&'n str),
    /// A named binary value in the event store, such as the saved position of a reader (STORE-L06).
    Blob(&'n str),
}

/// A fault that a check has found.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Problem {
    /// What is wrong, and what to do.
    pub text: String,
    /// True if it was repaired.
    pub is_repaired: bool,
    /// True if the faulty data can be derived again from other data.
    pub is_derived: bool,
}

impl Problem {
    pub(crate) fn unrepaired(text: String) -> Self {
        Self {
            text,
            is_repaired: false,
            is_derived: false,
        }
    }
}

/// The boxed future that the methods of `Part` and `Copier` return.
pub(crate) type PartFuture<'w, T = ()> = BoxFuture<'w, Result<T, Box<dyn std::error::Error + Send + Sync>>>;

fn ready_default<T: Default + Send + 'static>() -> PartFuture<'static, T> {
    Box::pin(async { Ok(T::default()) })
}

/// The stored state of one feature (RELAY-100). A part overrides only the methods that concern it.
pub(crate) trait Part: Any + Send + Sync {
    /// Returns `true` if the part keeps its data in this item.
    fn owns(&self, item: Item<'_>) -> bool;

    /// Returns the `Copier` for a copy into another store. `None` if the part has nothing to copy.
    fn copier(&self) -> Option<Box<dyn Copier>>;

    /// Loads the part's current state from the store, including what other processes have written.
    fn load<'n>(&'n self, _node: &'n Node) -> BoxFuture<'n, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Finds the faults in its data, and repairs them if asked to.
    fn check<'n>(&'n self, _node: &'n Node, _repair: bool) -> PartFuture<'n, Vec<Problem>> {
        ready_default()
    }

    /// Removes its data about keys that have vanished. A second call does nothing.
    fn forget<'n>(&'n self, _node: &'n Node, _vanished: &'n Vanished) -> PartFuture<'n> {
        ready_default()
    }

    /// Counts the part's uploaded files that a ban of this author or event would hide.
    fn count_files<'n>(
        &'n self,
        _node: &'n Node,
        _target: Target,
    ) -> BoxFuture<'n, Result<u64, esker_events_api::Error>> {
        Box::pin(async { Ok(0) })
    }

    /// Describes the uploaded file with this hash, if the part has it.
    fn describe_file<'n>(
        &'n self,
        _node: &'n Node,
        _hash: EventId,
    ) -> BoxFuture<'n, Result<Option<FileFacts>, esker_events_api::Error>> {
        Box::pin(async { Ok(None) })
    }

    /// Its lines of the health report (RELAY-107).
    fn findings<'n>(&'n self, _node: &'n Node) -> PartFuture<'n, Vec<Finding>> {
        ready_default()
    }

    /// Returns `true` while the part denies some access because one of its records cannot be read.
    fn is_damaged(&self, _node: &Node) -> bool {
        false
    }

    /// Applies to the restored store the restrictions, such as bans, that were made after the backup. It reports the
    /// later changes that are lost (RELAY-104).
    fn carry_over<'n>(&'n self, _restore: &'n Restore) -> PartFuture<'n> {
        ready_default()
    }

    /// Reports the members and roles that only the replaced store or the source of a merge has. It grants them again if
    /// the operator has asked for that (RELAY-163).
    fn carry_grants<'n>(&'n self, _restore: &'n Restore) -> PartFuture<'n> {
        ready_default()
    }

    /// Adds the source's data other than events, such as uploaded files, in a merge. If the source belongs to another
    /// relay, the data is only counted (RELAY-161).
    fn merge<'n>(&'n self, _restore: &'n Restore, _is_same_relay: bool) -> PartFuture<'n> {
        ready_default()
    }

    /// Signs the lists and membership events that are missing or outdated after a merge or a restore (RELAY-166).
    /// `went_back` is true after a restore. Clients may then have newer lists than the store, so all lists get a new
    /// date.
    fn republish<'n>(&'n self, _node: &'n Node, _went_back: bool) -> PartFuture<'n> {
        ready_default()
    }

    /// Returns `false` if a merge must leave out this event of its source (RELAY-105).
    fn admits(&self, _event: &Event) -> bool {
        true
    }

    /// True for an event of a merge that more people could read in this store than in its source.
    fn exposes(&self, _source: &Node, _node: &Node, _event: &Event) -> bool {
        false
    }

    /// The kinds of events that the part signs with the relay's key, and cannot derive again from its state. When that
    /// key is replaced, the stored events of these kinds are signed again (RELAY-108).
    fn signed_kinds(&self) -> &'static [u16] {
        &[]
    }

    /// Announces events that are about to come back from the quarantine or a backup, so that the part does not treat
    /// them as new.
    fn restoring<'n>(&'n self, _node: &'n Node, _ids: &'n [EventId]) -> PartFuture<'n> {
        ready_default()
    }

    /// Runs when the events that [`restoring`](Self::restoring) has announced are stored, and no more follow.
    fn restoring_finished<'n>(&'n self, _node: &'n Node) -> PartFuture<'n> {
        ready_default()
    }
}

/// Copies one part. Each step can be repeated. It makes the destination equal to the source, or says why it cannot.
pub(crate) trait Copier: Send {
    /// Fails if the destination cannot become a copy. It writes nothing.
    fn check<'t>(&'t mut self, _transfer: &'t Transfer) -> PartFuture<'t> {
        ready_default()
    }

    /// Copies the data that the destination must have before it gets further events. It runs before each page of
    /// events.
    fn before_events<'t>(&'t mut self, _transfer: &'t Transfer) -> PartFuture<'t> {
        ready_default()
    }

    /// Copies the rest, once the events have caught up.
    fn after_events<'t>(&'t mut self, _transfer: &'t Transfer) -> PartFuture<'t> {
        ready_default()
    }
}

impl Node {
    /// True if an item belongs to the relay's state.
    pub(crate) fn owns(&self, item: Item<'_>) -> bool {
        // Items with these two prefixes belong to no part. The destination of a copy remembers in them what was copied.
        matches!(item, Item::Blob(name) if name.starts_with(Transfer::BLOBS))
            || matches!(item, Item::Secret(name) if name.starts_with(Transfer::SECRETS))
            || self.extensions.parts.iter().any(|part| part.owns(item))
    }

    /// The part of the state that has this type.
    pub(crate) fn part<P: Part>(&self) -> &P {
        let mut parts = self.extensions.parts.iter();
        let found = parts.find_map(|part| (&**part as &dyn Any).downcast_ref());
        found.expect("the list of parts has each one")
    }
}
