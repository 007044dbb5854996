//! Undoes and purges the deletions of rooms (RELAY-162).
//!
//! A deleted room keeps its events, hidden, until it is *purged*. Until then, an operator can undo the
//! deletion.
//!
//! A deletion takes the room out of the tree of parents and subgroups, and an undo puts it back. The metadata of a
//! visible room must never reveal a hidden one.

use std::iter::successors;

use esker_nostr::{Event, EventFields as _, Filter};

use super::{Edit, Edits, Flag, Room, RoomDraft, Rooms, room::Description};
use crate::{
    finding::{Finding, Level},
    http::{health::deadline, html::counted},
    kinds::DELETE_ROOM,
    node::{ChangeError, Node, insert_own},
    services::{ServiceError, retention::Timeline},
};

const NOT_UNDOABLE: &str = "no deleted room has this id, or the room is already purged";

/// Brings back a deleted room with its description, members, invite codes and events.
pub(crate) async fn undelete(node: &Node, id: &str) -> Result<(), ChangeError> {
    let mut turn = node.begin_short().await?;
    let mut draft = RoomDraft::begin(node, &mut turn).await?;
    let Some(room) = draft.get(id).filter(|room| room.undoable_since().is_some()) else {
        return Err(ChangeError::Invalid(NOT_UNDOABLE.into()));
    };

    let mut edits = undeletion_edits(&draft, id, &room);

    // Clients hide a room as long as they find its deletion. Erasing that event also stops anybody from
    // sending it again.
    let deletions: Vec<Event> = turn
        .query([Filter::default().kinds([DELETE_ROOM]).tag('h', [id])])
        .await?;
    for deletion in deletions {
        edits.push((id.to_owned(), Edit::Erase(deletion.id().to_string())));
    }

    insert_own(&mut turn, vec![draft.sign_record(edits)]).await?;
    draft.finish(&mut turn).await?;
    Ok(turn.commit().await?)
}

/// Returns the edits that give a deleted room its former description back. They also link it to its former parent
/// and subgroups, where those still exist and the link is still allowed.
fn undeletion_edits(draft: &RoomDraft<'_>, id: &str, room: &Room) -> Edits {
    let living = |id: &str| {
        draft
            .get(id)
            .filter(|room| !room.about.is_deleted && !room.is_damaged)
    };
    let is_hidden = room.is(Flag::Hidden);
    let mut about = room.before_deletion.as_deref().cloned().unwrap_or_default();
    // Count this undo. `esker restore` compares the counter in a backup with that in the previous store, to tell
    // whether a deletion was undone.
    about.undeletions = about.undeletions.max(room.about.undeletions + 1);
    let mut edits = Edits::new();

    // A visible room cannot return to a hidden parent.
    if let Some(parent_id) = about.parent.take()
        && let Some(parent) = living(&parent_id)
        && (is_hidden || !parent.is(Flag::Hidden))
    {
        let mut parent = parent.about.clone();
        add_child(&mut parent, id, is_hidden);
        edits.push((parent_id.clone(), Edit::About(parent)));
        about.parent = Some(parent_id);
    }

    // A subgroup returns unless it has another parent, would form a cycle, or is visible while this room is hidden. A
    // subgroup without a parent forms a cycle only if it is the root of this room's tree.
    let top_ancestor = successors(about.parent.clone(), |id| draft.get(id)?.about.parent.clone()).last();
    let mut children = std::mem::take(&mut about.children);
    children.append(&mut about.hidden_children);
    for child_id in children {
        if let Some(child) = living(&child_id)
            && child.about.parent.is_none()
            && top_ancestor.as_ref() != Some(&child_id)
            && (!is_hidden || child.is(Flag::Hidden))
        {
            add_child(&mut about, &child_id, child.is(Flag::Hidden));
            let mut child = child.about.clone();
            child.parent = Some(id.to_owned());
            edits.push((child_id, Edit::About(child)));
        }
    }

    edits.push((id.to_owned(), Edit::About(about)));
    edits
}

/// Lists a room once among the subgroups of `parent`. Hidden subgroups have a list of their own, which the parent's
/// metadata does not show.
fn add_child(parent: &mut Description, id: &str, is_hidden: bool) {
    parent.forget_child(id);
    let children = if is_hidden {
        &mut parent.hidden_children
    } else {
        &mut parent.children
    };
    children.push(id.to_owned());
}

/// Makes the deletion of a room final, so that it no longer counts towards `rooms.max`. The leader then
/// removes its events.
pub(crate) async fn purge(node: &Node, id: &str) -> Result<(), ChangeError> {
    if finalize(node, id, None).await? {
        return Ok(());
    }
    Err(ChangeError::Invalid(NOT_UNDOABLE.into()))
}

/// Makes a deletion final. Returns `false` if the room has no deletion that can be undone.
///
/// `expired` is `None` for an operator's purge. For an automatic purge, it is the `deleted_at` of the deletion whose
/// undo period is over. If the room was brought back and deleted again meanwhile, the times differ, and this returns
/// `false` too.
pub(super) async fn finalize(node: &Node, id: &str, expired: Option<i64>) -> Result<bool, ChangeError> {
    let mut turn = node.begin_short().await?;
    let mut draft = RoomDraft::begin(node, &mut turn).await?;
    let room = draft.get(id).unwrap_or_default();
    let since = room.undoable_since();
    if since.is_none() || expired.is_some() && expired != since {
        return Ok(false);
    }

    let mut about = room.about.clone();
    about.deleted_at = None;
    // Only an operator's purge stops the room from counting towards `rooms.max`.
    about.is_exempt_from_limit |= expired.is_none();
    let record = draft.sign_record(vec![(id.to_owned(), Edit::About(about))]);
    insert_own(&mut turn, vec![record]).await?;
    turn.commit().await?;
    Ok(true)
}

/// Purges the rooms that were deleted at least `moderation.undo_days` ago. Only time during which the relay ran
/// counts.
pub(super) async fn purge_expired(node: &Node) -> Result<(), ServiceError> {
    let rooms = node.part::<Rooms>().undoable();
    if rooms.is_empty() {
        return Ok(());
    }

    let timeline = Timeline::read(node).await?;
    for (id, since) in rooms {
        let undo_seconds = node.settings().undo_seconds();
        if timeline.elapsed(since) >= undo_seconds {
            finalize(node, &id, Some(since)).await?;
        }
    }
    Ok(())
}

/// Returns a warning for the health report if any deleted rooms await their purge. It names no room, because
/// moderators read the report too.
pub(super) async fn finding(node: &Node) -> Result<Option<Finding>, ServiceError> {
    let rooms = node.part::<Rooms>().undoable();
    let Some(oldest) = rooms.values().min().copied() else {
        return Ok(None);
    };

    let due = deadline(node, oldest).await?;
    let found = format!(
        "the events of {} are hidden, and will be deleted starting {due}",
        counted(rooms.len() as u64, "deleted room")
    );
    let remedy =
        "see `esker room list --deleted`; then run `esker room undelete ID`, or `esker room purge ID`";
    Ok(Some(Level::Warning.of("deleted rooms", found).remedy(remedy)))
}
