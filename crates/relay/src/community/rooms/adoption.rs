//! Applies the moderators' stored deletions (kind 9005) to a room that is adopted (RELAY-282).

use std::collections::{BTreeMap, HashMap};

use esker_events_api::{Error, Pager, Query};
use esker_nostr::{Event, EventFields as _, EventId, Filter, PublicKey};

use super::{Edit, RoomImport, VALUES_AT_ONCE, events::with_audiences, room_of};
use crate::{
    kinds::{DELETE_EVENT, PUT_USER},
    node::Node,
    settings::Operator,
    tags::values,
};

/// Returns the edits for the deletions of `admin`, of the keys to which `admin` has given a role, and of the relay's admins.
pub(super) async fn erasures(node: &Node, id: &str, admin: PublicKey) -> Result<Vec<Edit>, Error> {
    let events = events_of(node, id, &[PUT_USER, DELETE_EVENT]).await?;
    let import = RoomImport {
        origin: admin,
        events: &events,
    };
    let moderators = import.moderators();
    let settings = node.snapshot();
    let counts = |key| moderators.contains(&key) || settings.is_admin(Operator::Key(key));
    let targets = targets_of(events.iter().filter(|event| counts(event.pubkey())));
    let edits = targets.keys().map(|target| Edit::Erase(target.to_string()));
    within_room(node, id, edits.collect()).await
}

/// Drops the edits that would erase a stored event outside the room, which no moderator may do.
pub(crate) async fn within_room(node: &Node, id: &str, mut edits: Vec<Edit>) -> Result<Vec<Edit>, Error> {
    let target_of = |edit: &Edit| match edit {
        Edit::Erase(target) => EventId::from_hex(target),
        _ => None,
    };
    let is_inside = stored_in_room(node, id, edits.iter().filter_map(target_of).collect()).await?;
    edits.retain(|edit| target_of(edit).is_none_or(|target| is_inside.get(&target) != Some(&false)));
    Ok(edits)
}

/// Returns the events that a room still has although a stored deletion names them, each with that deletion's author.
pub(crate) async fn unapplied(node: &Node, id: &str) -> Result<BTreeMap<EventId, PublicKey>, Error> {
    let mut targets = targets_of(events_of(node, id, &[DELETE_EVENT]).await?.iter());
    let is_inside = stored_in_room(node, id, targets.keys().copied().collect()).await?;
    targets.retain(|target, _| is_inside.get(target) == Some(&true));
    Ok(targets)
}

async fn events_of(node: &Node, id: &str, kinds: &[u16]) -> Result<Vec<Event>, Error> {
    let filter = Filter::default().kinds(kinds.iter().copied()).tag('h', [id]);
    let mut pager = Pager::unbudgeted(Query::new([filter]));
    let mut events = Vec::new();
    while let Some(page) = pager.page(&*node.store).await? {
        events.extend(page.events.into_iter().flat_map(Event::from_canonical));
    }
    Ok(events)
}

/// Maps each id that the deletions among these events name to the author of one such deletion.
fn targets_of<'e>(events: impl Iterator<Item = &'e Event>) -> BTreeMap<EventId, PublicKey> {
    let mut targets = BTreeMap::new();
    for deletion in events.filter(|event| event.kind() == DELETE_EVENT) {
        let ids = values(deletion, "e").filter_map(EventId::from_hex);
        targets.extend(ids.map(|target| (target, deletion.pubkey())));
    }
    targets
}

/// Says for each stored target whether it belongs to the room `id`.
async fn stored_in_room(
    node: &Node,
    id: &str,
    targets: Vec<EventId>,
) -> Result<HashMap<EventId, bool>, Error> {
    let mut is_inside = HashMap::new();
    for part in targets.chunks(VALUES_AT_ONCE) {
        let stored = with_audiences(&*node.store, Filter::default().ids(part.to_vec())).await?;
        is_inside.extend(
            stored
                .iter()
                .map(|event| (event.id(), room_of(event) == Some(id))),
        );
    }
    Ok(is_inside)
}
