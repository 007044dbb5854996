//! Keeps events that are downloaded from another relay, and may belong to a private room, from becoming public in
//! the local store. A *room* is a NIP-29 group, and a *stranger* is a client that has not authenticated.
//!
//! A reply inherits the room of its parent, so a reply without its parent may be private. An event that may be private
//! is protected in one of two ways:
//!
//! - The store *holds* it: only its author can read it until the parent arrives (RELAY-154, 155). To *mark* a reply is
//!   to ask the store for that.
//! - It is *declined*, which means that it is not stored (RELAY-194). That is necessary if the event is *exposed*:
//!   strangers could read it in the local store even with the mark.
//!
//! Two checks show that an event needs no protection. A second connection, which never authenticates, finds the events
//! that the other relay serves to everybody. Of the remaining events, the module `source` finds those that cannot
//! belong to a room. An event that passes neither check is *unconfirmed*.
//!
//! A deletion request may name private events, and cannot be held. It is stored in the room of its targets if there is
//! one. If it stays unconfirmed instead, it deletes its targets without being stored.
//!
//! The entry point is `ReplyMarker::mark`, which a synchronisation calls for each downloaded batch.

use std::{collections::HashSet, sync::Arc, time::Duration};

use esker_events_api::{
    Error as StoreError, EventStore,
    audience::{self, held},
};
use esker_nostr::{Event, EventFields as _, EventId, Filter, kind};
use tokio::{sync::Mutex, time::Instant};

use crate::{
    ancestry::{Ancestry, ExposureTest, names_room},
    deletions,
    options::Options,
    peer::Peer,
    receiver::BatchResult,
    refusal::{RefusalCause, RelayRefusal},
    side_reader::{ReadError, SideReader},
    source::{SourceInspector, room_events::RoomSighting},
};

/// The most ids of one request.
const IDS_AT_ONCE: usize = 200;
/// After the anonymous connection has failed, its checks fail at once for this long, so that they do not delay other
/// events.
const COOL_DOWN: Duration = Duration::from_mins(1);

/// The key in `Status::declined` of the events that may belong to a private room.
pub const DECLINED_AS_PRIVATE: &str = "private";
/// The key in `Status::declined` of the ephemeral events of rooms.
pub(crate) const DECLINED_AS_EPHEMERAL: &str = "ephemeral";
/// The reason for declining an ephemeral event, with the remedies. The health report does not warn of it,
/// because it also applies to public rooms.
const EPHEMERAL_REASON: &str = "ephemeral: cannot check whether a room's ephemeral event is public; \
    a mirror with `auth = false` and no `key_file` copies the public ones, and one with `include_private = true` copies all";
/// What the operator of a mirror can do about events that were declined as private.
pub const PRIVATE_REMEDY: &str = "to keep them private, make their room private here \
    (if rooms are off, turn them on and run `esker room move-in` for every room, including the public ones), \
    or set `policy.readers = \"allowed\"`; to publish them, set `include_private = true` for the mirror; \
    to stop fetching them, set `auth = false` and no `key_file`";

/// The replies that a store holds if their parents are missing, and the events that it declines.
#[derive(Clone, Default)]
pub struct HoldCriteria {
    /// Holds the replies that name a parent of a kind that rooms use.
    pub by_kind: bool,
    /// Holds the replies that the relay does not serve anonymously.
    pub by_source: bool,
    /// Tests whether strangers could read an event in the local store. The events of rooms that pass this test are
    /// declined, and so are their replies, unless the other relay serves them anonymously. `None` declines nothing.
    pub is_exposed: Option<ExposureTest>,
    /// Checks deletion requests even if `is_exposed` is `None`. Strangers cannot read such a store, but its readers
    /// need not be members of every private room.
    pub checks_deletions: bool,
    /// The unrestricted store, in which to find ancestors and the targets of deletions. It is needed if the
    /// synchronisation's own store shows only public events.
    pub whole_store: Option<Arc<dyn EventStore>>,
}

/// Returns the criteria that are in force.
pub type HoldRule = Arc<dyn Fn() -> HoldCriteria + Send + Sync>;

/// What the checks keep from one batch to the next.
#[derive(Default)]
pub(crate) struct HoldState {
    /// Records whether the relay has sent any event of a room.
    pub(crate) sighting: RoomSighting,
    /// The anonymous connection. It is created once the main connection has authenticated.
    reader: Option<Arc<Mutex<AnonymousReader>>>,
    /// The check of the module `source`. It is created with `reader`, if there is a `DocumentFetcher`.
    inspector: Option<Arc<Mutex<SourceInspector>>>,
}

/// Decides which events of one batch are stored, held or declined. The default stores all events unchanged.
#[derive(Default)]
pub(crate) struct ReplyMarker {
    criteria: HoldCriteria,
    /// Runs the first check. `None` if the main connection has not authenticated, or if no criterion needs the checks.
    reader: Option<Arc<Mutex<AnonymousReader>>>,
    /// Runs the second check.
    inspector: Option<Arc<Mutex<SourceInspector>>>,
}

impl HoldState {
    /// Returns the marker for the next batch, with the criteria that are in force at this moment.
    pub(crate) fn marker(&mut self, options: &Options, peer: &Peer) -> ReplyMarker {
        let Some(rule) = &options.hold_rule else {
            return ReplyMarker::default();
        };
        let criteria = rule();

        // Until the main connection has authenticated, whatever it receives is public.
        if self.reader.is_none() && peer.has_used_keys {
            self.reader = Some(Arc::new(Mutex::new(AnonymousReader::beside(peer))));
            self.inspector = options.fetch_document.clone().map(|fetch| {
                let inspector =
                    SourceInspector::beside(peer, options.clock.clone(), fetch, self.sighting.clone());
                Arc::new(Mutex::new(inspector))
            });
        }

        let needs_reader = criteria.by_source || criteria.checks_deletions || criteria.is_exposed.is_some();
        let reader = self.reader.clone().filter(|_| needs_reader);
        ReplyMarker {
            criteria,
            reader,
            inspector: self.inspector.clone(),
        }
    }
}

impl ReplyMarker {
    /// Returns `true` if `mark` may delete events from the store. Earlier batches must then be committed first, so that
    /// it finds their events.
    pub(crate) fn applies_deletions(&self) -> bool {
        self.reader.is_some() && (self.criteria.checks_deletions || self.criteria.is_exposed.is_some())
    }

    /// Returns the events to store, with a mark on those that the store must hold. Records the others in `result`.
    pub(crate) async fn mark(
        self,
        store: &dyn EventStore,
        mut events: Vec<Arc<Event>>,
        result: &mut BatchResult,
    ) -> Result<Vec<Arc<Event>>, StoreError> {
        if self.criteria.by_kind {
            events = events.into_iter().map(held::mark_by_kind).collect();
        }
        let Some(reader) = self.reader else {
            return Ok(events);
        };

        // `unconfirmed` collects the events that may be private: the replies that lack a parent, and the exposed
        // events. The two checks then remove the ids that they find harmless.
        let mut unconfirmed = orphans(store, &events).await?;
        let store = self.criteria.whole_store.as_deref().unwrap_or(store);
        let mut exposed = HashSet::new();
        if let Some(is_exposed) = &self.criteria.is_exposed {
            // `Ancestry` follows each reply up its thread in the local store. A reply is harmless if all its ancestors
            // are known and outside rooms.
            let ancestry = Ancestry::load(store, &events, is_exposed).await?;
            unconfirmed.retain(|id| !ancestry.is_outside_rooms(*id));
            // A deletion request that moves into its private room is protected by that room.
            for event in &mut events {
                if !move_into_room(event, &ancestry, is_exposed) && ancestry.exposes(event, is_exposed) {
                    exposed.insert(event.id());
                }
            }
        } else if self.criteria.checks_deletions {
            // Strangers can read nothing, so only deletion requests can reach the wrong readers.
            exposed = Box::pin(move_deletions_into_rooms(store, &mut events)).await?;
        }
        unconfirmed.extend(exposed.iter().copied());

        // Run the two checks. If one cannot be completed, `checked` holds the end of the sentence "cannot check whether
        // the other relay …".
        let served = reader.lock().await.remove_public(&events, &mut unconfirmed).await;
        let mut checked = served.map_err(|reason| format!("serves this event anonymously: {reason}"));
        if let Some(inspector) = self.inspector.filter(|_| !unconfirmed.is_empty()) {
            let mut inspector = inspector.lock().await;
            let inspected = Box::pin(inspector.remove_ordinary(store, &events, &mut unconfirmed)).await;
            checked = checked.and(inspected.map_err(|error| format!("has this event from a room: {error}")));
        }

        // An unconfirmed event is stored only if holding protects it: the checks were completed, `by_source` is set,
        // and the event is neither a deletion request, ephemeral nor exposed. After a failed check, the prefix `error:`
        // causes the event to be fetched again later.
        let mut kept = Vec::with_capacity(events.len());
        let mut requests = Vec::new();
        for event in events {
            let is_request = event.kind() == kind::DELETION;
            if is_request && unconfirmed.contains(&event.id()) {
                requests.push(Arc::clone(&event));
            }
            match &checked {
                _ if !unconfirmed.contains(&event.id()) => kept.push(event),
                Ok(()) if is_request => result.private_deletions += 1,
                Ok(()) if kind::is_ephemeral(event.kind()) => result.declined.push(EPHEMERAL_REASON.to_owned()),
                Ok(()) if self.criteria.by_source && !exposed.contains(&event.id()) => {
                    kept.push(held::mark(event));
                }
                Ok(()) => result.declined.push(format!(
                    "{DECLINED_AS_PRIVATE}: the other relay hides this event from strangers, and it would be public here"
                )),
                Err(failed_check) => result.declined.push(format!(
                    "error: cannot check whether the other relay {failed_check}"
                )),
            }
        }

        // An unconfirmed deletion request is not stored, but it still deletes its targets.
        for request in requests {
            deletions::apply(store, &request, &mut kept).await?;
        }
        Ok(kept)
    }
}

/// If the event is a deletion request whose targets are all in one private room, assigns it to that room and returns
/// `true`.
fn move_into_room(event: &mut Arc<Event>, ancestry: &Ancestry, is_exposed: &ExposureTest) -> bool {
    if event.kind() == kind::DELETION
        && let Some(room) = ancestry.room_of_targets(event)
    {
        // The room becomes the request's *audience*, which limits its readers. `None` says that it was not stored
        // before, and `false` that it is not a reply that arrived before its parent.
        let in_room = event.with_audience(room, None, false);
        if !is_exposed(&in_room) {
            *event = Arc::new(in_room);
            return true;
        }
    }
    false
}

/// Puts deletion requests into their rooms, in a store that strangers cannot read. Returns the ids of the other
/// requests that may belong to a private room (RELAY-223).
async fn move_deletions_into_rooms(
    store: &dyn EventStore,
    events: &mut [Arc<Event>],
) -> Result<HashSet<EventId>, StoreError> {
    let mut doubtful = HashSet::new();
    // A request that names its room in an `h` tag needs no check.
    let is_untagged_request = |event: &Event| event.kind() == kind::DELETION && !names_room(event);
    if !events.iter().any(|event| is_untagged_request(event)) {
        return Ok(doubtful);
    }

    // Strangers can read nothing in this store.
    let is_exposed: ExposureTest = Arc::new(|_| false);
    let ancestry = Ancestry::load(store, events, &is_exposed).await?;
    for request in events.iter_mut().filter(|event| is_untagged_request(event)) {
        if !move_into_room(request, &ancestry, &is_exposed) && ancestry.exposes(request, &is_exposed) {
            doubtful.insert(request.id());
        }
    }
    Ok(doubtful)
}

/// Returns the ids of the replies that have neither a room nor a mark, and that may lack a parent in the store. A
/// parent that is named by its address is not looked up, and counts as missing.
async fn orphans(store: &dyn EventStore, events: &[Arc<Event>]) -> Result<HashSet<EventId>, StoreError> {
    let mut orphans = HashSet::new();
    let mut replies = Vec::new();
    let mut parents = Vec::new();
    for event in events {
        if event.room().is_some() || !audience::is_reply(event) {
            continue;
        }
        let targets = audience::targets([&**event]);
        if targets.addresses.is_empty() {
            parents.extend(targets.ids);
            // `replies[i]` is the reply that names `parents[i]`.
            replies.resize(parents.len(), event.id());
        } else {
            orphans.insert(event.id());
        }
    }

    if !parents.is_empty() {
        let are_stored = store.contains(parents).await?;
        for (reply, is_stored) in replies.into_iter().zip(are_stored) {
            orphans.extend((!is_stored).then_some(reply));
        }
    }
    Ok(orphans)
}

/// The relay as a client without a key sees it.
struct AnonymousReader {
    reader: SideReader,
    /// The most ids in one request. It is halved when the relay refuses a request as too large.
    ids_at_once: usize,
    /// The time at which a check last gave up, and the reason.
    failure: Option<(Instant, String)>,
}

impl AnonymousReader {
    /// Prepares a second connection to the relay of `authenticated`.
    fn beside(authenticated: &Peer) -> Self {
        Self {
            reader: SideReader::anonymous(authenticated),
            ids_at_once: IDS_AT_ONCE,
            failure: None,
        }
    }

    /// Asks the relay for the `events` whose ids are in `ids`, and removes the id of each event that it serves.
    async fn remove_public(
        &mut self,
        events: &[Arc<Event>],
        ids: &mut HashSet<EventId>,
    ) -> Result<(), String> {
        if let Some((failed_at, reason)) = &self.failure
            && failed_at.elapsed() < COOL_DOWN
        {
            return Err(reason.clone());
        }

        // `unasked` holds the events that are yet to be asked for, grouped by kind. After a refusal, `separates_kinds`
        // limits each request to one kind.
        let mut unasked = events.to_vec();
        unasked.sort_by_key(|event| event.kind());
        let mut separates_kinds = false;
        loop {
            unasked.retain(|event| ids.contains(&event.id()));
            if unasked.is_empty() {
                return Ok(());
            }

            let of_first_kind = unasked.partition_point(|event| event.kind() == unasked[0].kind());
            let candidates = if separates_kinds {
                of_first_kind
            } else {
                unasked.len()
            };
            let asked = candidates.min(self.ids_at_once);
            let before = ids.len();

            // Some relays refuse a filter without kinds.
            let filter = Filter::default()
                .ids(unasked[..asked].iter().map(|event| event.id()))
                .kinds(unasked[..asked].iter().map(|event| event.kind()));
            let mut confirm = |event: &Event| {
                ids.remove(&event.id());
            };
            match self.reader.read(&filter, &mut confirm).await {
                Ok(()) => {
                    // The relay may cap its answers, so only an empty one shows that the rest is hidden.
                    if ids.len() == before {
                        unasked.drain(..asked);
                    }
                }
                // One restricted kind can make a relay refuse a whole request.
                Err(ReadError::Refused(refusal)) if refusal.cause != RefusalCause::Size => {
                    // If the request had only one kind, the relay hides these events, and their ids stay in `ids`.
                    if asked <= of_first_kind {
                        unasked.drain(..asked);
                    }
                    separates_kinds = true;
                }
                // The request was too large.
                Err(ReadError::Refused(_)) if asked > 1 => self.ids_at_once = asked / 2,
                Err(
                    ReadError::Refused(RelayRefusal { text: reason, .. }) | ReadError::Unavailable(reason),
                ) => {
                    self.reader.disconnect();
                    self.failure = Some((Instant::now(), reason.clone()));
                    return Err(reason);
                }
            }
        }
    }
}
