//! The actions of the relay's operators in rooms, from the console or a terminal (RELAY-114).
//!
//! Each action is one write turn, in which the relay signs the events that a room's admin would send.

use std::sync::Arc;

use esker_events_api::Error;
use esker_nostr::{Event, Filter, PublicKey, hex};

use super::{
    Edit, Flag, Rank, Room, RoomDraft, Rooms, Standing, deletion, handler,
    permissions::ID_BYTES,
    room::{ADMIN, Description, MODERATOR, Participant},
};
use crate::{
    community::lists::{Tags, tag},
    handlers::Handled,
    identity::random,
    kinds::{DELETE_EVENT, DELETE_ROOM, PUT_USER, REMOVE_USER},
    node::{ChangeError, Node, insert_own},
};

const NO_ROOM: &str = "the relay has no such room; `esker room list` shows the ids";

fn invalid(reason: impl Into<String>) -> ChangeError {
    ChangeError::Invalid(reason.into())
}

/// Returns a room after reading the records that any of the relay's processes has stored. Fails if it does not exist.
async fn room(node: &Node, id: &str) -> Result<Arc<Room>, ChangeError> {
    node.part::<Rooms>().read(node).await?;
    node.part::<Rooms>().get(id).ok_or_else(|| invalid(NO_ROOM))
}

/// Signs an event for the room `id` with the relay's key, and handles it as if one of the room's admins had sent it.
async fn act_as_admin(node: &Node, id: &str, kind: u16, mut tags: Tags) -> Result<(), ChangeError> {
    tags.insert(0, tag(["h", id]));
    let event = node
        .own_signer()
        .await?
        .keys()
        .sign(kind, node.clock.now(), &tags, "");

    let mut turn = node.begin_short().await?;
    match handler::handle_own(node, &mut turn, event)
        .await
        .map_err(Error::Engine)?
    {
        // An operator does not need the refusal's prefix, such as `restricted:`.
        Handled::Refused(reason) => Err(invalid(
            reason.split_once(": ").map_or(&*reason, |(_, text)| text),
        )),
        _ => Ok(turn.commit().await?),
    }
}

/// Returns a room that is not deleted.
pub(crate) async fn live_room(node: &Node, id: &str) -> Result<Arc<Room>, ChangeError> {
    Some(room(node, id).await?)
        .filter(|room| !room.about.is_deleted)
        .ok_or_else(|| invalid(NO_ROOM))
}

/// Adds a member to a room, or changes a member's role. `role` is `member`, `moderator` or `admin`. Without it, a member
/// keeps their role. Returns `false` if there was nothing to do (RELAY-267).
pub(crate) async fn add_member(
    node: &Node,
    id: &str,
    key: PublicKey,
    role: Option<&str>,
) -> Result<bool, ChangeError> {
    let rank = live_room(node, id).await?.rank(&key);
    let wanted = match role {
        None => rank.max(Rank::Member),
        Some("member") => Rank::Member,
        Some(MODERATOR) => Rank::Moderator,
        Some(ADMIN) => Rank::Admin,
        Some(_) => {
            return Err(invalid(
                "a role in a room must be `member`, `moderator` or `admin`",
            ));
        }
    };
    if rank == wanted {
        return Ok(false);
    }

    let mut person = tag(["p", &key.to_string()]);
    person.extend(role.filter(|_| wanted > Rank::Member).map(str::to_owned));
    change_member(node, id, PUT_USER, person).await.map(|()| true)
}

/// Removes a member from a room. Returns `false` if the key is not a member (RELAY-267).
pub(crate) async fn remove_member(node: &Node, id: &str, key: PublicKey) -> Result<bool, ChangeError> {
    if live_room(node, id).await?.rank(&key) < Rank::Member {
        return Ok(false);
    }
    change_member(node, id, REMOVE_USER, tag(["p", &key.to_string()]))
        .await
        .map(|()| true)
}

async fn change_member(node: &Node, id: &str, kind: u16, person: Vec<String>) -> Result<(), ChangeError> {
    // Without a nonce, the same change within one second would be a duplicate event.
    let nonce = tag(["nonce", &hex::encode(&random::<8>())]);
    act_as_admin(node, id, kind, vec![person, nonce]).await
}

/// Returns the valid invites of a room, each with its code, the newest first.
pub(crate) async fn invites(node: &Node, id: &str) -> Result<Vec<(String, Event)>, ChangeError> {
    let room = live_room(node, id).await?;
    let filter = Filter::default().ids(room.invites.keys().copied());
    let stored = node.store.query([filter].into()).await?;
    let settings = node.settings();
    let events = stored.into_iter().flat_map(Event::from_canonical);
    let in_force = events.filter(|event| handler::is_in_force(&settings, event, node.clock.now()));
    Ok(in_force
        .filter_map(|event| Some((room.valid_code_of(&event)?.clone(), event)))
        .collect())
}

/// Revokes every invite with a code, including one that is hidden by a ban and could come back.
pub(crate) async fn revoke(node: &Node, id: &str, code: &str) -> Result<(), ChangeError> {
    let room = room(node, id).await?;
    let invites = room.invites.iter().filter(|(_, known)| *known == code);
    let tags: Tags = invites.map(|(id, _)| tag(["e", &id.to_string()])).collect();
    if tags.is_empty() {
        return Err(invalid("the room has no such code"));
    }

    // An event that changes a room has a size limit, which a thousand ids would exceed. So each deletion names at most
    // 500.
    for tags in tags.chunks(500) {
        act_as_admin(node, id, DELETE_EVENT, tags.to_vec()).await?;
    }
    Ok(())
}

/// Deletes and purges a room, so that it no longer counts towards `rooms.max`. If the room's admin has already deleted
/// it, this only exempts it from that limit, and the deletion can still be undone.
pub(crate) async fn delete(node: &Node, id: &str) -> Result<(), ChangeError> {
    if !room(node, id).await?.about.is_deleted {
        act_as_admin(node, id, DELETE_ROOM, Tags::new()).await?;
        return deletion::finalize(node, id, None).await.map(drop);
    }

    let mut turn = node.begin_short().await?;
    let mut draft = RoomDraft::begin(node, &mut turn).await?;
    // Check again within the turn, because another writer may have changed the room.
    let mut about = draft.get(id).unwrap_or_default().about.clone();
    if !about.is_deleted {
        return Err(invalid("the room was brought back meanwhile"));
    }
    if std::mem::replace(&mut about.is_exempt_from_limit, true) {
        return Err(invalid("the room is already deleted"));
    }

    insert_own(
        &mut turn,
        vec![draft.sign_record(vec![(id.to_owned(), Edit::About(about))])],
    )
    .await?;
    Ok(turn.commit().await?)
}

/// Checks that `adopt` can make the room `id`: no room has this id, but stored events name it.
pub(crate) async fn check_orphaned(node: &Node, id: &str) -> Result<(), ChangeError> {
    if !node.settings().rules.has_rooms {
        return Err(invalid("this relay hosts no rooms; set `rooms.enabled = true`"));
    }

    node.part::<Rooms>().read(node).await?;
    if node.part::<Rooms>().get(id).is_some() {
        return Err(invalid(
            "a room has this id, or had it before it was deleted; `esker room undelete` undoes a recent deletion",
        ));
    }

    let filter = Filter::default().tag('h', [id]).limit(1);
    if !(1..=ID_BYTES).contains(&id.len()) || node.store.query([filter].into()).await?.is_empty() {
        return Err(invalid("no stored event names this room in an `h` tag"));
    }
    Ok(())
}

/// Adopts *orphaned* events, which name a room that does not exist, by making that room. `admin` is its only member.
///
/// Unless `is_public` is set, the room is private, restricted and closed: only members read and write, and joining
/// needs a code.
pub(crate) async fn adopt(
    node: &Node,
    id: &str,
    admin: PublicKey,
    is_public: bool,
) -> Result<(), ChangeError> {
    let mut turn = node.begin_short().await?;
    check_orphaned(node, id).await?;
    let mut draft = RoomDraft::begin(node, &mut turn).await?;

    let flags = [Flag::Private, Flag::Restricted, Flag::Closed]
        .into_iter()
        .filter(|_| !is_public);
    let flags = flags.map(|flag| tag([Flag::NAMES[flag as usize]]));
    let about = Description {
        metadata: [tag(["name", id])].into_iter().chain(flags).collect(),
        adopted_at: Some(draft.now),
        ..Description::default()
    };
    let person = Participant {
        standing: Standing::Member,
        roles: vec![ADMIN.into()],
        last_notice_at: draft.now,
        ended: None,
    };

    let edits = [Edit::About(about), Edit::Person(admin.to_string(), person)];
    let edits = edits
        .into_iter()
        .chain(super::adoption::erasures(node, id, admin).await?);
    let edits: Vec<_> = edits.map(|edit| (id.to_owned(), edit)).collect();
    let record = draft.sign_record(edits.clone());
    let notices = draft.sign_notices(&edits, &record);

    insert_own(&mut turn, [vec![record], notices].concat()).await?;
    draft.finish(&mut turn).await?;
    Ok(turn.commit().await?)
}
