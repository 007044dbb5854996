//! The quarantine: events that were taken out of the store and can be put back (STORE-Q01 to Q04).
//!
//! A relay moves the events of a ban, or of a removal that may be a mistake, into the quarantine, so that an operator
//! can undo it. The events of one such removal form a *case*. The relay records the ban or removal as a numbered
//! *change* of its settings, and gives the case the same number. Requests to delete or vanish apply to quarantined
//! events too.
//!
//! The trait also covers two other maintenance tasks: moving damaged events out of the store, and carrying over the
//! requests to vanish that another store has [honoured](crate::vanish::honours).

use std::sync::Arc;

use bytes::Bytes;
use esker_nostr::{Event, EventFields, EventId, PublicKey, kind};
use sha2::{Digest, Sha256};

use crate::{
    Address, BoxFuture, Check, Effects, Error, PageLimits, Part, Reporter, Targets,
    check::found,
    damage,
    versions::{self, VersionRule},
};

/// The events that were taken out of a store and can be put back. No query finds them, and they cause no other event to
/// be refused: the store accepts an older version of a quarantined replaceable event, for example.
///
/// Each event belongs to one case, a number that the caller chooses. Each method that changes something is one
/// commit, so pass a few hundred events at a time.
///
/// The case [`versions::CASE`] has old versions. [`cases`](Self::cases), [`find`](Self::find) and
/// [`has_events_of`](Self::has_events_of) leave it out, because its events must never be restored.
pub trait Quarantine: Send + Sync {
    /// Moves the stored events with these ids into a case, and returns how many it moved (STORE-Q01). Deletion requests and
    /// requests to vanish stay in the store.
    fn hold(&self, case: i64, ids: Vec<EventId>) -> BoxFuture<'_, Result<u64, Error>>;

    /// Adds the events of another store's quarantine to a case.
    fn put(&self, case: i64, events: Vec<Arc<Event>>) -> BoxFuture<'_, Result<(), Error>>;

    /// Takes the events with these ids out of their cases, and returns how many reached the destination (STORE-Q02).
    fn release(&self, ids: Vec<EventId>, to: Destination) -> BoxFuture<'_, Result<u64, Error>>;

    /// Returns the cases that have events, in order.
    fn cases(&self) -> BoxFuture<'_, Result<Vec<Case>, Error>>;

    /// Returns the number of events in one case.
    fn size(&self, case: i64) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let found = self.cases().await?.into_iter().find(|held| held.number == case);
            Ok(found.map_or(0, |held| held.events))
        })
    }

    /// Returns the events in the store that expire by `until` and that [`hold`](Self::hold) would take, the earliest
    /// first (STORE-Q05). A relay that doubts its clock moves them into a case, instead of letting them be deleted.
    fn expired(&self, until: i64, limit: u16) -> BoxFuture<'_, Result<Vec<EventId>, Error>>;

    /// Reads the events of a case after a [cursor](Held::cursor), or from the start with 0. The result is empty at
    /// the end. Only the event and byte limits apply.
    fn read(&self, case: i64, after: i64, limits: PageLimits) -> BoxFuture<'_, Result<Vec<Held>, Error>>;

    /// Returns the events with these ids or addresses.
    fn find(&self, targets: Targets) -> BoxFuture<'_, Result<Vec<Held>, Error>>;

    /// Returns `true` if the quarantine has an event of this [owner](Event::owner) whose `created_at` is at most
    /// `until`.
    fn has_events_of(&self, owner: PublicKey, until: i64) -> BoxFuture<'_, Result<bool, Error>>;

    /// Makes this handle keep the old versions that a rule selects, for as long as the caller holds the rule (STORE-Q06).
    fn keep_versions(&self, rule: &Arc<VersionRule>);

    /// Returns the old versions of an author's events, in no particular order.
    fn versions(&self, author: PublicKey) -> BoxFuture<'_, Result<Vec<Held>, Error>>;

    /// Returns the damaged events that this handle's reads and checks have skipped, and that are still in the store: the offset and
    /// the first bytes of each (STORE-K12).
    fn damaged(&self) -> BoxFuture<'_, Result<Vec<(i64, Bytes)>, Error>>;

    /// Moves the damaged events among these offsets to a table of their own, and returns how many it moved. A damaged
    /// request to delete or vanish keeps blocking the events that it named. Run a check with repairs afterwards, to
    /// remove the index rows of the moved events (STORE-K13).
    fn set_aside(&self, offsets: Vec<i64>) -> BoxFuture<'_, Result<u64, Error>>;

    /// Returns the offsets of the requests to vanish that the store has honoured, and that therefore block their
    /// authors' events. The store has recorded them, so the result does not depend on the relay's present URL.
    fn honoured_requests(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>>;

    /// Lets the request to vanish at this offset block its author's events, whichever relay it names. It deletes nothing.
    fn honour_request(
        &self,
        offset: i64,
        author: PublicKey,
        created_at: i64,
    ) -> BoxFuture<'_, Result<(), Error>>;
}

/// Where released events go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Destination {
    /// Back into the store, through the ordinary rules. An event that they refuse is dropped.
    Store,
    /// Into another case.
    Case(i64),
    /// Nowhere: they are deleted.
    Nowhere,
}

/// A case and its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Case {
    /// The number of the case.
    pub number: i64,
    /// The number of its events.
    pub events: u64,
}

impl Case {
    /// Describes a case.
    pub fn new(number: i64, events: u64) -> Self {
        Self { number, events }
    }
}

/// An event in the quarantine.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Held {
    /// Its position in its case, for [`Quarantine::read`].
    pub cursor: i64,
    /// Its id.
    pub id: EventId,
    /// Its canonical JSON.
    pub json: Bytes,
    /// The canonical JSON together with the event's audience, if it has one.
    stored: Bytes,
}

impl Held {
    /// Describes an event. The argument `json` is its stored form, which may include the room that it belongs to. The
    /// field `json` gets only the canonical JSON.
    pub fn new(cursor: i64, id: EventId, json: Bytes) -> Self {
        Self {
            cursor,
            id,
            json: Event::without_audience(json.clone()),
            stored: json,
        }
    }

    /// The event, unless its JSON is damaged.
    pub fn event(&self) -> Option<Event> {
        // `None` says that no checksum is at hand, so `is_intact` recomputes the event's id instead.
        let is_intact = damage::is_intact(&self.json, None);
        Event::from_canonical(self.stored.clone())
            .ok()
            .filter(|_| is_intact)
    }
}

/// Returns `true` if the quarantine accepts an event. Deletion requests and requests to vanish stay in the store, which
/// would otherwise accept the events that they block.
pub fn takes(event: &impl EventFields) -> bool {
    !matches!(event.kind(), kind::DELETION | kind::VANISH)
}

/// The key under which the events at an address are found. Unlike an address, it has a fixed length.
pub fn address_key(address: &Address) -> [u8; 32] {
    let digest = Sha256::new()
        .chain_update(address.kind.to_be_bytes())
        .chain_update(address.pubkey.0)
        .chain_update(address.identifier.as_bytes());
    digest.finalize().into()
}

/// Selects the events that one target of a deletion request removes from the quarantine (STORE-Q03). An event must
/// match all three fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Withdrawn {
    /// The event's id, or its [`address_key`].
    pub key: [u8; 32],
    /// The author of the request, who must be the event's owner.
    pub owner: PublicKey,
    /// The cut-off: an event is removed only if its `created_at` is at most this.
    pub until: i64,
}

/// Lists the events to remove from the quarantine when a deletion request is stored with these effects.
pub fn withdrawn(request: &Event, effects: &Effects) -> impl Iterator<Item = Withdrawn> {
    let owner = request.pubkey();
    let until = request.created_at();
    // An event that is named by id is deleted whatever its time. An address loses its versions up to the request's
    // time.
    let ids = effects.deleted.ids.iter().map(|id| (id.0, i64::MAX));
    let addresses = effects.deleted.addresses.iter();
    ids.chain(addresses.map(move |address| (address_key(address), until)))
        .map(move |(key, until)| Withdrawn { key, owner, until })
}

/// Returns the numbers of all cases that have events, and that of the old versions.
pub async fn all_cases(quarantine: &dyn Quarantine) -> Result<Vec<i64>, Error> {
    let numbers = quarantine.cases().await?.into_iter().map(|case| case.number);
    Ok(numbers.chain([versions::CASE]).collect())
}

/// Reports the events that could not be restored as they are (STORE-Q04).
pub async fn check(quarantine: &dyn Quarantine, check: Check, report: Reporter<'_>) -> Result<(), Error> {
    for case in all_cases(quarantine).await? {
        let mut after = 0;
        while let page @ [.., last] = &*quarantine.read(case, after, PageLimits::default()).await? {
            after = last.cursor;
            let is_damaged = |held: &&Held| {
                !Event::parse(&held.json)
                    .is_ok_and(|event| event.id() == held.id && (!check.signatures || event.verify().is_ok()))
            };

            for Held { id, .. } in page.iter().filter(is_damaged) {
                if case == versions::CASE {
                    if check.repair {
                        quarantine.release(vec![*id], Destination::Nowhere).await?;
                    }
                    let text = format!("the old version {id} is damaged; a repair deletes it");
                    found(report, Part::Events, text, check.repair);
                } else {
                    // Operators know a case by the change that has its number.
                    let text = format!(
                        "event {id} in the quarantine is damaged; `esker purge {case}` deletes it with the other \
                         events of change {case}"
                    );
                    // `false` reports the problem as not repaired.
                    found(report, Part::Events, text, false);
                }
            }
        }
    }
    Ok(())
}
