//! Keeps downloaded events from gaining readers in the local store (RELAY-154, 155, 194).
//!
//! A connection that has authenticated may receive what the other relay hides from others. So a second connection asks
//! for the same events as a stranger. Those that it does not get are protected in one of three ways:
//!
//! - A reply without its parent is [marked](held::mark), so that the store holds it.
//! - A deletion request is stored in the private room of its targets, or else [sealed](audience::sealed).
//! - Any other event is declined if it is *exposed*: the local store would not keep it from the same readers.
//!
//! A batch goes through three phases. [`Suspects`] lists the events that could gain readers here. [`RelayChecks`] clears
//! those that the other relay does not keep private. [`BatchProtector`] protects the rest.
//!
//! A store that limits its readers exposes only the events of private rooms. The module `source` tells those from the
//! other events of a relay that hides everything.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use esker_events_api::{
    Error as StoreError, EventStore,
    audience::{self, held},
};
use esker_nostr::{Event, EventFields as _, EventId, Keys, PublicKey, kind};
use tokio::sync::Mutex;

use crate::{
    ancestry::{Ancestry, ExposureTest},
    availability::{Availability, Unserved},
    deletions,
    options::Options,
    peer::Peer,
    receiver::BatchResult,
    side_reader::SideReader,
    source::{SourceInspector, room_events::RoomSighting},
};

/// The key in `Status::declined` of the events that would gain readers.
pub const DECLINED_AS_PRIVATE: &str = "private";
/// The key in `Status::declined` of the ephemeral events of rooms.
pub(crate) const DECLINED_AS_EPHEMERAL: &str = "ephemeral";
/// The reason for declining an ephemeral event, with the remedies. The health report does not warn of it,
/// because it also applies to public rooms.
const EPHEMERAL_REASON: &str = "ephemeral: cannot check whether a room's ephemeral event is public; \
    a mirror with `auth = false` and no `key_file` copies the public ones, and one with `include_private = true` copies all";
const PRIVATE_REASON: &str =
    "private: the other relay hides this event from strangers, and more people could read it here";
/// What the operator of a mirror can do about events that were declined as private.
pub const PRIVATE_REMEDY: &str = "to keep them private, set `policy.readers = \"allowed\"` if the other relay is closed, \
    and bring each of its rooms here with `esker room move-in`; to copy them anyway, set `include_private = true` for the mirror; \
    to stop fetching them, set `auth = false` and no `key_file`";

/// The replies that a store holds if their parents are missing, and the events that it declines.
#[derive(Clone, Default)]
pub struct HoldCriteria {
    /// Holds the replies that name a parent of a kind that rooms use.
    pub by_kind: bool,
    /// Holds the replies that the relay does not serve to a stranger.
    pub by_source: bool,
    /// `None` declines nothing.
    pub exposure: Option<Exposure>,
    /// The unrestricted store, in which to find ancestors and the targets of deletions. It is needed if the
    /// synchronisation's own store shows only public events.
    pub whole_store: Option<Arc<dyn EventStore>>,
}

/// Says who could read an event in the local store.
#[derive(Clone)]
pub struct Exposure {
    /// True unless a room keeps the event to its members.
    pub beyond_room: ExposureTest,
    /// True if anybody could read it.
    pub to_strangers: ExposureTest,
}

/// Returns the criteria that are in force.
pub type HoldRule = Arc<dyn Fn() -> HoldCriteria + Send + Sync>;

/// The extra connections to the other relay. Each opens on demand.
struct RelayChecks {
    as_stranger: Availability,
    /// Tells a hidden event from one that the relay has removed since it sent it.
    with_key: Availability,
    /// `None` without a `DocumentFetcher`.
    inspector: Option<SourceInspector>,
    /// The key of the main connection. Outside rooms, its holder may publish what it has signed.
    own_key: Option<PublicKey>,
}

/// What the checks keep from one batch to the next.
#[derive(Default)]
pub(crate) struct HoldState {
    /// Records whether the relay has sent any event of a room.
    pub(crate) sighting: RoomSighting,
    /// `None` until the main connection has authenticated, because whatever it receives until then is public.
    checks: Option<Arc<Mutex<RelayChecks>>>,
}

/// Decides which events of one batch are stored, held or declined. The default stores all events unchanged.
#[derive(Default)]
pub(crate) struct BatchProtector {
    criteria: HoldCriteria,
    checks: Option<Arc<Mutex<RelayChecks>>>,
}

/// The events of a batch that need protection unless a check clears them. An event can have one risk of each sort.
#[derive(Default)]
struct Suspects {
    room_risks: HashMap<EventId, RoomRisk>,
    stranger_risks: HashMap<EventId, StrangerRisk>,
}

/// The event may belong to a private room, and could be read outside that room here.
#[derive(Clone, Copy)]
enum RoomRisk {
    /// It is a reply that may lack its parent. Holding it would protect it.
    Orphan,
    /// Holding it would not protect it.
    Exposed,
}

/// The other relay may hide the event from strangers, and anybody could read it here.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StrangerRisk {
    /// The connection's own key has signed it. That alone only gets it counted (RELAY-283).
    Own,
    /// Another key has signed it.
    Foreign,
    /// It was `Foreign`, but the relay no longer serves it to anybody.
    Removed,
}

impl HoldState {
    /// Returns the protector for the next batch, with the criteria that are in force at this moment. It sets up the
    /// checks once the main connection has authenticated.
    pub(crate) fn prepare_protector(&mut self, options: &Options, peer: &Peer) -> BatchProtector {
        let Some(rule) = &options.hold_rule else {
            return BatchProtector::default();
        };
        let criteria = rule();

        if self.checks.is_none() && peer.has_used_keys {
            let clock = || options.clock.clone();
            let inspector = |fetch| SourceInspector::beside(peer, clock(), fetch, self.sighting.clone());
            self.checks = Some(Arc::new(Mutex::new(RelayChecks {
                as_stranger: Availability::new(SideReader::stranger(peer, clock())),
                with_key: Availability::new(SideReader::authenticated(peer, clock())),
                inspector: options.fetch_document.clone().map(inspector),
                own_key: peer.keys.as_ref().map(Keys::public),
            })));
        }

        let needs_checks = criteria.by_source || criteria.exposure.is_some();
        BatchProtector {
            criteria,
            checks: self.checks.clone().filter(|_| needs_checks),
        }
    }
}

impl BatchProtector {
    /// Returns `true` if `protect` may delete events from the store. Earlier batches must then be committed first, so that
    /// it finds their events.
    pub(crate) fn applies_deletions(&self) -> bool {
        self.checks.is_some() && self.criteria.exposure.is_some()
    }

    /// Returns the events to store, with a mark on those that the store must hold. Records the others in `result`.
    pub(crate) async fn protect(
        self,
        store: &dyn EventStore,
        mut events: Vec<Arc<Event>>,
        result: &mut BatchResult,
    ) -> Result<Vec<Arc<Event>>, StoreError> {
        if self.criteria.by_kind {
            events = events.into_iter().map(held::mark_by_kind).collect();
        }
        let Some(checks) = self.checks else {
            return Ok(events);
        };
        let mut checks = checks.lock().await;

        let mut suspects = Suspects {
            room_risks: orphans(store, &events).await?,
            ..Suspects::default()
        };
        let whole_store = self.criteria.whole_store.as_deref().unwrap_or(store);
        if let Some(exposure) = &self.criteria.exposure {
            let ancestry = Ancestry::load(whole_store, &events, &exposure.beyond_room).await?;
            for event in &mut events {
                suspects.assess(event, &ancestry, exposure, checks.own_key);
            }
        }
        let checked = Box::pin(checks.clear_suspects(whole_store, &events, &mut suspects)).await;

        let mut kept = Vec::with_capacity(events.len());
        let mut deletion_requests = Vec::new();
        for event in events {
            let id = event.id();
            let room_risk = suspects.room_risks.get(&id).copied();
            let stranger_risk = suspects.stranger_risks.get(&id).copied();
            if room_risk.is_none() && matches!(stranger_risk, None | Some(StrangerRisk::Own)) {
                result.published.extend(stranger_risk.is_some().then_some(id));
                kept.push(event);
                continue;
            }

            let is_deletion = event.kind() == kind::DELETION;
            deletion_requests.extend(is_deletion.then(|| Arc::clone(&event)));
            match &checked {
                // With this prefix, the event is fetched again later.
                Err(check) => result
                    .declined
                    .push(format!("error: cannot check whether the other relay {check}")),
                Ok(()) if is_deletion => match deletions::sealed_for(whole_store, &event) {
                    Some(sealed) => kept.push(sealed),
                    None => result.unsealed_deletions += 1,
                },
                Ok(()) => match (stranger_risk, room_risk) {
                    (Some(StrangerRisk::Removed), _) => result.removed_meanwhile += 1,
                    (None | Some(StrangerRisk::Own), _) if kind::is_ephemeral(event.kind()) => {
                        result.declined.push(EPHEMERAL_REASON.to_owned());
                    }
                    (None | Some(StrangerRisk::Own), Some(RoomRisk::Orphan)) if self.criteria.by_source => {
                        kept.push(held::mark(event));
                    }
                    _ => result.declined.push(PRIVATE_REASON.to_owned()),
                },
            }
        }

        // A request that is sealed or not stored must still delete its targets.
        for request in deletion_requests {
            deletions::apply(whole_store, &request, &mut kept).await?;
        }
        Ok(kept)
    }
}

impl Suspects {
    /// Records the risks of an event. A deletion request first gets its targets' private room, if any.
    fn assess(
        &mut self,
        event: &mut Arc<Event>,
        ancestry: &Ancestry,
        exposure: &Exposure,
        own_key: Option<PublicKey>,
    ) {
        let id = event.id();
        let is_outside_rooms = ancestry.is_outside_rooms(id);
        if is_outside_rooms {
            self.room_risks.remove(&id);
        }
        let was_moved = move_into_room(event, ancestry, &exposure.beyond_room);
        if !was_moved && ancestry.exposes(event, &exposure.beyond_room) {
            self.room_risks.insert(id, RoomRisk::Exposed);
        }

        // Any other event is a reply whose parent a room or a hold protects.
        let is_unprotected = is_outside_rooms || self.room_risks.contains_key(&id);
        if !is_unprotected || event.kind() == kind::VANISH || !(exposure.to_strangers)(event) {
            return;
        }
        if Some(event.pubkey()) != own_key {
            self.stranger_risks.insert(id, StrangerRisk::Foreign);
        } else if !kind::is_ephemeral(event.kind()) {
            self.stranger_risks.insert(id, StrangerRisk::Own);
        }
    }

    fn ids(&self) -> HashSet<EventId> {
        self.room_risks
            .keys()
            .chain(self.stranger_risks.keys())
            .copied()
            .collect()
    }

    /// Clears all events but these.
    fn keep_only(&mut self, ids: &HashSet<EventId>) {
        self.room_risks.retain(|id, _| ids.contains(id));
        self.stranger_risks.retain(|id, _| ids.contains(id));
    }
}

impl RelayChecks {
    /// Removes the suspects that need no protection. An error ends the sentence "cannot check whether the other relay …".
    async fn clear_suspects(
        &mut self,
        store: &dyn EventStore,
        events: &[Arc<Event>],
        suspects: &mut Suspects,
    ) -> Result<(), String> {
        // An event that a stranger gets is public already.
        let mut unserved = Unserved::of(suspects.ids());
        let served = self.as_stranger.check(events, &mut unserved).await;
        let mut checked = served.map_err(|reason| format!("serves this event to strangers: {reason}"));
        suspects.keep_only(&unserved.ids);

        // The relay may hide everything from strangers, and not only its rooms.
        if let Some(inspector) = self
            .inspector
            .as_mut()
            .filter(|_| !suspects.room_risks.is_empty())
        {
            let mut of_rooms: HashSet<_> = suspects.room_risks.keys().copied().collect();
            let inspected = Box::pin(inspector.remove_ordinary(store, events, &mut of_rooms)).await;
            suspects.room_risks.retain(|id, _| of_rooms.contains(id));
            checked = checked.and(inspected.map_err(|error| format!("has this event from a room: {error}")));
        }
        checked?;

        self.revise_stranger_risks(events, &unserved, suspects).await;
        Ok(())
    }

    /// Revises the `Foreign` events that the relay may have left out for another reason than a limit on its readers. Those
    /// of rooms and the ephemeral ones lose that risk. The others become `Removed` if the key does not get them either.
    async fn revise_stranger_risks(
        &mut self,
        events: &[Arc<Event>],
        unserved: &Unserved,
        suspects: &mut Suspects,
    ) {
        let mut removed = Unserved::default();
        for event in events {
            let id = event.id();
            let is_foreign = suspects.stranger_risks.get(&id) == Some(&StrangerRisk::Foreign);
            if !is_foreign || unserved.refused_kinds.contains(&event.kind()) {
                continue;
            }
            if suspects.room_risks.contains_key(&id) || kind::is_ephemeral(event.kind()) {
                suspects.stranger_risks.remove(&id);
            } else {
                removed.ids.insert(id);
            }
        }
        if self.with_key.check(events, &mut removed).await.is_ok() && removed.refused_kinds.is_empty() {
            for id in removed.ids {
                suspects.stranger_risks.insert(id, StrangerRisk::Removed);
            }
        }
    }
}

/// If the event is a deletion request whose targets are all in one private room, assigns it to that room and returns
/// `true`.
fn move_into_room(event: &mut Arc<Event>, ancestry: &Ancestry, is_exposed: &ExposureTest) -> bool {
    if event.kind() == kind::DELETION
        && let Some(room) = ancestry.room_of_targets(event)
    {
        // The request was not stored before, and is not a reply that arrived before its parent.
        let in_room = event.with_audience(room, None, false);
        if !is_exposed(&in_room) {
            *event = Arc::new(in_room);
            return true;
        }
    }
    false
}

/// Returns the replies that have neither a room nor a mark, and that may lack a parent in the store. A
/// parent that is named by its address is not looked up, and counts as missing.
async fn orphans(
    store: &dyn EventStore,
    events: &[Arc<Event>],
) -> Result<HashMap<EventId, RoomRisk>, StoreError> {
    let mut orphans = HashMap::new();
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
            orphans.insert(event.id(), RoomRisk::Orphan);
        }
    }

    if !parents.is_empty() {
        let are_stored = store.contains(parents).await?;
        for (reply, is_stored) in replies.into_iter().zip(are_stored) {
            orphans.extend((!is_stored).then_some((reply, RoomRisk::Orphan)));
        }
    }
    Ok(orphans)
}
