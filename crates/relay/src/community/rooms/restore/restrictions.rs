//! The edits that restrict a restored `room` as much as its `later` state is restricted (RELAY-104).
//!
//! Each function also counts in the restore's report what it carries over, and what is lost.

use super::is_deleted_later;
use crate::{
    community::{
        lists::tag,
        rooms::{Edit, Flag, Room, Rooms, Standing},
    },
    node::Restore,
};

/// Returns the edits after which a room permits no more than its later state.
pub(super) fn restriction_edits(restore: &Restore, room: &Room, later: &Room) -> Vec<Edit> {
    let mut edits = description_edits(restore, room, later);
    edits.extend(participant_edits(restore, room, later));
    edits.extend(erasure_edits(restore, room, later));
    edits
}

/// The edits that give a room the flags and the deletion of its later state.
fn description_edits(restore: &Restore, room: &Room, later: &Room) -> Vec<Edit> {
    let previous = restore.previous.part::<Rooms>();
    // True for a room that both stores have, and whose deletion in the previous store still applies.
    let is_gone = |id: &str| {
        let states = restore.node.part::<Rooms>().get(id).zip(previous.get(id));
        states.is_some_and(|(room, later)| is_deleted_later(&room, &later))
    };

    // Every flag is a restriction. The report counts the room once.
    let flags: Vec<_> = later
        .flags()
        .filter(|flag| room.flags().all(|own| own != *flag))
        .map(|flag| tag([flag]))
        .collect();
    restore.count_kept(
        "rooms made private, restricted, hidden or closed",
        flags.len().min(1),
    );

    // A deleted room gets the flags too, because its deletion may be undone.
    let mut about = room.before_deletion.as_deref().unwrap_or(&room.about).clone();
    about.metadata.extend(flags.iter().cloned());
    about.undeletions = about.undeletions.max(later.about.undeletions);

    // A room must not name a subgroup that is hidden or deleted, or a parent that is deleted.
    let is_concealed = |id: &mut String| {
        is_gone(id.as_str()) || previous.get(id).is_some_and(|child| child.is(Flag::Hidden))
    };
    let mut concealed: Vec<_> = about.children.extract_if(.., is_concealed).collect();
    let lost_parent = about.parent.take_if(|parent| is_gone(parent.as_str()));

    let differs = !flags.is_empty()
        || !concealed.is_empty()
        || lost_parent.is_some()
        || about.undeletions != room.about.undeletions;

    // The subgroups that `later` has as hidden ones stay attached, in the list that the metadata does not reveal.
    concealed.retain(|id| later.about.hidden_children.contains(id));
    about.hidden_children.extend(concealed);

    // The first edit sets the description of the living room. If the room is to be deleted, a second edit deletes
    // it, and an undo then returns to the first.
    let mut edits = Vec::from_iter(differs.then_some(Edit::About(about)));
    if is_deleted_later(room, later) {
        restore.count_kept("deleted rooms", usize::from(!room.about.is_deleted));
        edits.push(Edit::About(later.about.clone()));
    } else if room.about.is_deleted && differs {
        // The room is already deleted, and the first edit would bring it back. So delete it again.
        let mut deleted = room.about.clone();
        deleted.metadata.extend(flags);
        edits.push(Edit::About(deleted));
    }
    edits
}

/// The edits that repeat the later removals and losses of rank.
fn participant_edits(restore: &Restore, room: &Room, later: &Room) -> Vec<Edit> {
    let mut edits = Vec::new();
    for (key, person) in &later.people {
        // A new removal is a restriction even if the key has no rank to lose, because only a moderator can let a
        // removed key back in.
        let restored = room.people.get(key);
        let is_removed = person.standing == Standing::Removed
            && restored.is_none_or(|restored| restored.standing != Standing::Removed);
        if restored.is_some_and(|restored| restored.last_notice_at > person.last_notice_at) {
            continue;
        }

        if is_removed || person.rank() < room.rank(key) {
            restore.count_kept("withdrawn memberships and roles in rooms", 1);
            edits.push(Edit::Person(key.to_string(), person.clone()));
        } else if person.rank() > room.rank(key) {
            restore.count_lost("new members and roles in rooms", 1);
        } else if !room.has_removed(key)
            && restored.is_none_or(|restored| restored.last_notice_at < person.last_notice_at)
            && !restore.has_vanished(key, person.last_notice_at)
        {
            // The rank is the same, but the later entry is newer: the key has gained and lost a rank since the backup.
            // Copy the entry for its date. Otherwise, merging a backup from in between would grant that rank again.
            edits.push(Edit::Person(key.to_string(), person.clone()));
        }
    }
    edits
}

/// The edits that repeat the moderators' later deletions of events.
fn erasure_edits(restore: &Restore, room: &Room, later: &Room) -> Vec<Edit> {
    let edits: Vec<_> = later
        .deleted_events
        .iter()
        .filter(|id| !room.deleted_events.contains(id))
        .map(|id| Edit::Erase(id.to_string()))
        .collect();

    // Undoing a room's deletion erases the event that deleted it, which does not count as a moderator's
    // deletion.
    let undeletions = later.about.undeletions.saturating_sub(room.about.undeletions);
    restore.count_kept(
        "deletions by the moderators of rooms",
        edits.len().saturating_sub(undeletions as usize),
    );
    edits
}
