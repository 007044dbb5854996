//! The changes of rooms that a restore must not undo (RELAY-104).

use esker_nostr::{EventFields as _, PublicKey};

use super::{Edit, Edits, Flag, Room, RoomDraft, Rooms, Standing, room::Participant};
use crate::{
    community::lists::tag,
    node::{Restore, insert_own},
    services::ServiceError,
};

/// The edits of one record.
const AT_ONCE: usize = 500;

pub(super) async fn carry_over(restore: &Restore) -> Result<(), ServiceError> {
    let (node, previous) = (&*restore.node, restore.previous.part::<Rooms>());
    let Some(last) = previous.last_record() else {
        return Ok(());
    };
    if node.store.contains(vec![last]).await? == [true] {
        return Ok(());
    }
    let mut edits = Edits::new();
    for (id, later) in previous.all() {
        match node.part::<Rooms>().get(&id) {
            Some(room) if !room.about.is_deleted => {
                edits.extend(
                    restrictions(restore, &room, &later)
                        .into_iter()
                        .map(|edit| (id.clone(), edit)),
                );
            }
            None if later.is_damaged => restore.lose_to_damage("damaged rooms", 1),
            None if !later.about.is_deleted => {
                edits.extend(creation(restore, &later).map(|edit| (id.clone(), edit)));
            }
            _ => {}
        }
    }
    for part in edits.chunks(AT_ONCE).map(<[_]>::to_vec) {
        let mut turn = node.begin().await?;
        let mut draft = RoomDraft::begin(node, &mut turn).await?;
        let record = draft.edit(part.clone());
        let notices = draft.confirm(&part, &record);
        // The store may have the very same notice.
        let mut are_stored = node
            .store
            .contains(notices.iter().map(|notice| notice.id()).collect())
            .await?
            .into_iter();
        let notices = notices.into_iter().filter(|_| are_stored.next() == Some(false));
        insert_own(&mut turn, [record].into_iter().chain(notices).collect()).await?;
        draft.finish(&mut turn).await?;
        turn.commit().await?;
    }
    restore.lose_to_damage(
        "unreadable changes of rooms",
        usize::try_from(previous.health().lost)?,
    );
    Ok(node.part::<Rooms>().read(node).await?)
}

/// Returns `true` if a room lets somebody read whom another state of it has shut out since.
pub(super) fn has_more_readers(room: &Room, other: &Room) -> bool {
    let is_shut_out = |(key, person): (&PublicKey, &Participant)| {
        let is_back = |own: &Participant| own.standing == Standing::Member && own.dated <= person.dated;
        person.standing != Standing::Member && room.people.get(key).is_some_and(is_back)
    };
    other.is(Flag::Private) && (!room.is(Flag::Private) || other.people.iter().any(is_shut_out))
}

/// The edits that make a later room again, so that nobody else can take its id. It is linked only to other such rooms.
fn creation<'r>(restore: &Restore, later: &'r Room) -> impl Iterator<Item = Edit> + use<'r> {
    restore.keep("new rooms, without their messages", 1);
    let (mut about, is_new) = (later.about.clone(), |id: &String| {
        restore.node.part::<Rooms>().get(id).is_none()
    });
    about.parent = about.parent.filter(is_new);
    about.children.retain(is_new);
    about.hidden_children.retain(is_new);
    let people = later
        .people
        .iter()
        .map(|(key, person)| Edit::Person(key.to_string(), person.clone()));
    let erased = later.erased.iter().map(|id| Edit::Erase(id.to_string()));
    [Edit::About(about)].into_iter().chain(people).chain(erased)
}

/// The edits after which a room permits no more than its later state.
fn restrictions(restore: &Restore, room: &Room, later: &Room) -> Vec<Edit> {
    let (mut edits, mut about) = (Vec::new(), room.about.clone());
    let flags: Vec<_> = later
        .flags()
        .filter(|flag| room.flags().all(|own| own != *flag))
        .collect();
    about.metadata.extend(flags.iter().map(|flag| tag([flag])));
    let is_concealed = |id: &mut String| {
        let child = restore.previous.part::<Rooms>().get(id);
        child.is_some_and(|child| child.about.is_deleted || child.is(Flag::Hidden))
    };
    let concealed: Vec<_> = about.children.extract_if(.., is_concealed).collect();
    if later.about.is_deleted {
        restore.keep("deleted rooms", 1);
        return vec![Edit::About(later.about.clone())];
    }
    if !flags.is_empty() || !concealed.is_empty() {
        restore.keep(
            "rooms made private, restricted, hidden or closed",
            flags.len().min(1),
        );
        about.hidden_children.extend(
            concealed
                .into_iter()
                .filter(|id| later.about.hidden_children.contains(id)),
        );
        edits.push(Edit::About(about));
    }
    for (key, person) in &later.people {
        let own = room.people.get(key);
        let is_removed =
            person.standing == Standing::Removed && own.is_none_or(|own| own.standing != Standing::Removed);
        if own.is_some_and(|own| own.dated > person.dated) {
            continue;
        }
        if is_removed || person.rank() < room.rank(key) {
            restore.keep("withdrawn memberships and roles in rooms", 1);
            edits.push(Edit::Person(key.to_string(), person.clone()));
        } else if person.rank() > room.rank(key) {
            restore.lose("new members and roles in rooms", 1);
        }
    }
    for id in later.erased.iter().filter(|id| !room.erased.contains(id)) {
        restore.keep("deletions by the moderators of rooms", 1);
        edits.push(Edit::Erase(id.to_string()));
    }
    edits
}
