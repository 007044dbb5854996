//! After a restore or a merge, signs the lists and notices again by which clients find their rooms (RELAY-166).

use std::{collections::HashSet, sync::Arc};

use esker_events_api::{Pager, Query, Refused};
use esker_nostr::{Event, EventFields as _, Filter, PublicKey};

use super::{Room, RoomDraft, Rooms};
use crate::{community::lists::tag, kinds::PUT_USER, node::Node, services::ServiceError, tags::values};

/// The number of rooms in one turn, and of notices in one commit.
const AT_ONCE: usize = 100;

/// Signs the missing and outdated lists and notices. `went_back` is true if the store was restored to an
/// earlier state. Clients may then have newer lists, so all lists get a new date.
pub(super) async fn republish(node: &Node, went_back: bool) -> Result<(), ServiceError> {
    let mut rooms = node.part::<Rooms>().all();
    rooms.retain(|(_, room)| !room.about.is_deleted && !room.is_damaged);

    for part in rooms.chunks(AT_ONCE) {
        let mut turn = node.begin_short().await?;
        let mut draft = RoomDraft::begin(node, &mut turn).await?;
        for (id, _) in part {
            draft.touch(id);
            if went_back {
                draft.renew_lists(id);
            }
        }
        draft.finish(&mut turn).await?;
        turn.commit().await?;
    }

    // Announcing the ids first tells the hooks that these notices are not new.
    for (id, room) in &rooms {
        let notices = missing_notices(node, id, room).await?;
        for part in notices.chunks(AT_ONCE) {
            let ids: Vec<_> = part.iter().map(|notice| notice.id()).collect();
            node.announce_restoring(&ids).await?;
            Refused::check(&node.store.insert_batch(part.to_vec()).await)?;
        }
    }
    Ok(node.finish_restoring().await?)
}

/// Signs a notice (kind 9000) for each member whose latest one is gone. Without it, a client concludes that
/// its user is not a member.
async fn missing_notices(node: &Node, id: &str, room: &Room) -> Result<Vec<Arc<Event>>, ServiceError> {
    // The keys whose latest notice is still stored.
    let mut confirmed: HashSet<PublicKey> = HashSet::new();
    let mut pager = Pager::unbudgeted(Query::new([Filter::default().kinds([PUT_USER]).tag('h', [id])]));
    while let Some(page) = pager.page(&*node.store).await? {
        for notice in page.events.into_iter().flat_map(Event::from_canonical) {
            let is_latest = |key: &PublicKey| {
                room.people
                    .get(key)
                    .is_some_and(|person| person.last_notice_at <= notice.created_at())
            };
            confirmed.extend(
                values(&notice, "p")
                    .filter_map(PublicKey::from_hex)
                    .filter(is_latest),
            );
        }
    }

    // Each other member gets a notice with the original date, so an unchanged notice has its original id.
    let keys = node.signer().await?.keys();
    let mut notices = Vec::new();
    for (key, person) in room.members().filter(|(key, _)| !confirmed.contains(*key)) {
        let member = [tag(["p", &key.to_string()]), person.roles.clone()].concat();
        let notice = keys.sign(PUT_USER, person.last_notice_at, &[tag(["h", id]), member], "");
        // A notice that a moderator has deleted, or that a ban hides, is not brought back.
        if !room.deleted_events.contains(&notice.id()) && node.settings().ban_hiding(&notice).is_none() {
            notices.push(Arc::new(notice));
        }
    }
    Ok(notices)
}
