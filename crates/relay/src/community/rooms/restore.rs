//! Carries the later changes of rooms over into a restored store (RELAY-104, 163).
//!
//! A restore compares two states of each room. `room` is the older one, from the backup ([`Restore::node`]). `later` is
//! the one in the store that the backup replaces ([`Restore::previous`]). Of two entries about the same key, the one
//! with the greater `last_notice_at` is newer.
//!
//! - Restrictions always carry over into a restored store: removals, lost roles, flags such as `private`, and
//!   deletions. A restore must not let anybody read what they have lost the right to.
//! - New members and roles carry over only if the operator asks for them.
//! - A room that the backup lacks is created again without its messages, so that nobody else can take its id.
//!
//! A restore and a merge both begin with [`carry_grants`], and a restore then calls [`carry_over`]. Each compares the
//! two states, and commits the differences as [`Edit`]s. The functions that build those edits also count them in the
//! restore's report.

mod restrictions;

use esker_nostr::{EventFields as _, PublicKey};

use self::restrictions::restriction_edits;
use super::{Edit, Edits, Flag, Room, RoomDraft, Rooms, Standing, deletion, room::Participant};
use crate::{
    node::{Node, Restore, insert_own},
    services::ServiceError,
};

const EDITS_PER_RECORD: usize = 500;

/// Repeats the later restrictions of all rooms, and creates the rooms that the restored store lacks.
pub(super) async fn carry_over(restore: &Restore) -> Result<(), ServiceError> {
    let node = &*restore.node;
    let previous = restore.previous.part::<Rooms>();

    // Nothing was lost if the restored store has the previous store's last record.
    let Some(last) = previous.last_record() else {
        return Ok(());
    };
    if node.store.contains(vec![last]).await? == [true] {
        return Ok(());
    }

    let mut edits = Edits::new();
    let mut undeleted = Vec::new();
    for (id, later) in previous.all() {
        let changes = match node.part::<Rooms>().get(&id) {
            Some(room) if room.is_purged() => continue,
            Some(room) => {
                if is_undeleted_later(&room, &later) {
                    undeleted.push(id.clone());
                }
                restriction_edits(restore, &room, &later)
            }
            None => creation_edits(restore, &later),
        };
        edits.extend(changes.into_iter().map(|edit| (id.clone(), edit)));
    }

    commit_edits(node, &edits).await?;
    for id in undeleted {
        deletion::undelete(node, &id).await?;
        restore.count_kept("undone deletions of rooms", 1);
    }

    restore.count_damaged(
        "unreadable changes of rooms",
        usize::try_from(previous.health().unrepaired_records)?,
    );

    Ok(node.part::<Rooms>().read(node).await?)
}

/// Reports the later members and roles of rooms. If the operator has asked for them, it also repeats them and
/// creates the missing rooms.
pub(super) async fn carry_grants(restore: &Restore) -> Result<(), ServiceError> {
    let mut edits = Edits::new();
    for (id, later) in restore.previous.part::<Rooms>().all() {
        let changes = match restore.node.part::<Rooms>().get(&id) {
            _ if later.is_damaged => continue,
            Some(room) if !room.is_purged() && !room.is_damaged && !later.is_purged() => {
                grant_edits(restore, &id, &room, &later)
            }
            None if restore.takes_grants => creation_edits(restore, &later),
            _ => continue,
        };
        edits.extend(changes.into_iter().map(|edit| (id.clone(), edit)));
    }

    if restore.takes_grants {
        note_members_of_missing_rooms(restore);
        commit_edits(&restore.node, &edits).await?;
    }
    Ok(())
}

/// Reports the members of the rooms that only the previous store has.
pub(super) fn note_members_of_missing_rooms(restore: &Restore) {
    for (id, later) in restore.previous.part::<Rooms>().all() {
        if later.is_damaged || later.is_purged() || restore.node.part::<Rooms>().get(&id).is_some() {
            continue;
        }
        for (key, person) in later.members() {
            if !restore.shuts_out(key, person.last_notice_at) {
                restore.note_grant(*key, Some(&id));
            }
        }
    }
}

/// Reports the keys whose entry in `later` is newer and has a higher rank, and returns the edits that grant that rank.
/// It refuses a key that was removed from `room`, is banned, or has asked for the deletion of its data (NIP-62).
fn grant_edits(restore: &Restore, id: &str, room: &Room, later: &Room) -> Vec<Edit> {
    let mut edits = Vec::new();
    for (key, person) in later.members() {
        let is_later = room
            .people
            .get(key)
            .is_none_or(|own| own.last_notice_at < person.last_notice_at);
        if !is_later || person.rank() <= room.rank(key) {
            continue;
        }

        if room.has_removed(key) || restore.shuts_out(key, person.last_notice_at) {
            restore.refuse_grant();
        } else {
            restore.note_grant(*key, Some(id));
            edits.push(Edit::Person(key.to_string(), person.clone()));
        }
    }
    edits
}

/// Commits edits together with their notices and lists.
async fn commit_edits(node: &Node, edits: &[(String, Edit)]) -> Result<(), ServiceError> {
    for chunk in edits.chunks(EDITS_PER_RECORD).map(<[_]>::to_vec) {
        let mut turn = node.begin_short().await?;
        let mut draft = RoomDraft::begin(node, &mut turn).await?;
        let record = draft.sign_record(chunk.clone());
        let notices = draft.sign_notices(&chunk, &record);

        // The store may already have the very same notice.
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

    Ok(node.part::<Rooms>().read(node).await?)
}

/// Returns `true` if `room` lets somebody read who may not read in its `other` state.
pub(super) fn has_more_readers(room: &Room, other: &Room) -> bool {
    // True for a key that has left `other` or was removed from it, while `room` still has an entry from that time or
    // earlier in which the key is a member.
    let is_shut_out = |(key, person): (&PublicKey, &Participant)| {
        let is_in = |own: &Participant| {
            own.standing == Standing::Member && own.last_notice_at <= person.last_notice_at
        };
        person.standing != Standing::Member && room.people.get(key).is_some_and(is_in)
    };
    other.is(Flag::Private) && (!room.is(Flag::Private) || other.people.iter().any(is_shut_out))
}

/// Returns the edits that recreate a room which only the previous store has. Its parent and subgroups are kept only
/// if the restored store lacks them too.
fn creation_edits(restore: &Restore, later: &Room) -> Vec<Edit> {
    if later.is_damaged {
        restore.count_damaged("damaged rooms", 1);
        return Vec::new();
    }

    let is_new = |id: &String| restore.node.part::<Rooms>().get(id).is_none();
    let mut about = later.before_deletion.as_deref().unwrap_or(&later.about).clone();
    about.parent = about.parent.filter(is_new);
    about.children.retain(is_new);
    about.hidden_children.retain(is_new);

    // A deleted room is first created with its former description and then deleted, so that the deletion can be
    // undone.
    let mut edits = vec![Edit::About(about)];
    if later.about.is_deleted {
        restore.count_kept("deleted rooms", 1);
        edits.push(Edit::About(later.about.clone()));
    } else {
        restore.count_kept("new rooms, without their messages", 1);
    }

    // A key that has vanished since is left out. Its removal is copied even then, so that the key stays out.
    for (key, person) in &later.people {
        if person.standing == Standing::Removed || !restore.has_vanished(key, person.last_notice_at) {
            edits.push(Edit::Person(key.to_string(), person.clone()));
        }
    }
    for (id, code) in &later.invites {
        edits.push(Edit::Invite(id.to_string(), code.clone()));
    }
    edits.extend(later.deleted_events.iter().map(|id| Edit::Erase(id.to_string())));
    edits
}

/// Returns `true` if `room` has a deletion that `later` has undone.
fn is_undeleted_later(room: &Room, later: &Room) -> bool {
    room.undoable_since().is_some()
        && !later.about.is_deleted
        && later.about.undeletions > room.about.undeletions
}

/// Returns `true` if `later` has a deletion that `room` has not undone.
pub(super) fn is_deleted_later(room: &Room, later: &Room) -> bool {
    later.about.is_deleted && later.about.undeletions >= room.about.undeletions
}
