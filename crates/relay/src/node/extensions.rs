//! The traits through which the relay's core calls its optional features, without depending on their types.
//!
//! Each feature, such as rooms or uploaded files, implements [`Part`] for the state that it stores. The core calls all
//! parts at a start, in a check, and in these operations on two stores:
//!
//! - A *copy* moves the relay to another store ([`Transfer`]).
//! - A *restore* replaces the store with a backup, and a *merge* adds the events of another store ([`Restore`]).
//!
//! Two features have a trait of their own besides: the rooms have [`VisibilityRule`], and the invites [`Membership`].

use std::{any::Any, collections::HashMap, sync::Arc};

use esker_db_api::BoxFuture;
use esker_events_api::vanish;
use esker_nostr::{Event, EventFields as _, EventId, PublicKey};

use super::{Membership, Node, Restore, Transfer, VisibilityRule};
use crate::{
    error::Error,
    finding::Finding,
    settings::{Change, Subject, Target},
};

/// What operators see of an uploaded file. It is banned like an event, with its hash as the id.
#[derive(Debug, Clone)]
pub(crate) struct FileFacts {
    pub(crate) hash: EventId,
    pub(crate) media_type: String,
    pub(crate) size: u64,
    /// The keys that have uploaded it.
    pub(crate) owners: Vec<PublicKey>,
    /// The time of its first upload.
    pub(crate) uploaded_at: i64,
    /// True if it is banned, or all its owners are.
    pub(crate) is_hidden: bool,
}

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

/// The keys that have *vanished*, each with the time of its request to delete all its data (NIP-62).
pub(crate) type Vanished = HashMap<PublicKey, i64>;

/// The seconds by which a client's clock may be behind, so that its request to vanish seems older than its membership.
const VANISH_SKEW: i64 = 300;

/// True if a request to vanish ends a membership: the key had joined before the request. A membership that begins in
/// the future was dated by a wrong clock, so it ends too.
pub(crate) fn ends_membership(requested_at: i64, joined_at: i64, now: i64) -> bool {
    joined_at <= requested_at.saturating_add(VANISH_SKEW) || joined_at > now.saturating_add(VANISH_SKEW)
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
    /// them as new. A last call with no ids says that no more follow.
    fn restoring<'n>(&'n self, _node: &'n Node, _ids: &'n [EventId]) -> PartFuture<'n> {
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

    /// The number of uploaded files that a ban hides, that its end brings back, or that its purge deletes.
    pub(crate) async fn count_files(&self, change: &Change) -> Result<u64, esker_events_api::Error> {
        // A ban names its target itself. A purge has only the ban's case as its entry.
        let purged = change
            .entry
            .parse()
            .ok()
            .filter(|_| change.subject == Subject::Quarantine);
        let purged = purged.and_then(|case| Some(self.settings().stored.bans.get(&case)?.target));
        let Some(target) = Target::of(change).or(purged) else {
            return Ok(0);
        };

        let mut files = 0;
        for part in &self.extensions.parts {
            files += part.count_files(self, target).await?;
        }
        Ok(files)
    }

    /// Describes the uploaded file with this hash, even a hidden one.
    pub(crate) async fn describe_file(
        &self,
        hash: EventId,
    ) -> Result<Option<FileFacts>, esker_events_api::Error> {
        for part in &self.extensions.parts {
            if let Some(file) = part.describe_file(self, hash).await? {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    /// The keys that these requests make vanish from this relay.
    pub(crate) fn vanished_by<'e>(&self, requests: impl Iterator<Item = &'e Event>) -> Vanished {
        // A request counts only if it is addressed to this relay or to all relays. A key's latest request applies.
        let urls = self.settings().rules.info.all_urls();
        let mut vanished = Vanished::new();
        for request in requests.filter(|request| vanish::honours(request, &urls)) {
            let until = vanished.entry(request.pubkey()).or_insert(i64::MIN);
            *until = request.created_at().max(*until);
        }
        vanished
    }

    /// The part of the state that has this type.
    pub(crate) fn part<P: Part>(&self) -> &P {
        let mut parts = self.extensions.parts.iter();
        let found = parts.find_map(|part| (&**part as &dyn Any).downcast_ref());
        found.expect("the list of parts has each one")
    }
}
