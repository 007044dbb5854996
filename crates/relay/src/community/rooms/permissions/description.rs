//! The rules for a room's metadata, its place among parents and subgroups, and its deletion (RELAY-55, 56).

use std::iter::successors;

use super::{RoomRequest, metadata};
use crate::{
    community::{
        lists::Tags,
        rooms::{Edit, Edits, Flag, Rank, Room, room::Description},
    },
    reason::PrefixedReason,
    tags::values,
};

/// Confirms that a private room is to become public. An admin whose client cannot send the tag `public` adds this text
/// to the room's name.
const CONFIRMATION: &str = "[public]";

impl RoomRequest<'_> {
    /// Returns the edits of an `EDIT_METADATA` or `CREATE_ROOM`. They replace the room's metadata, and move the room if
    /// the event names another parent.
    pub(super) fn edit_description(&self, id: &str, room: &Room) -> Result<Edits, PrefixedReason> {
        let has = |name| self.event.tags().any(|tag| tag.name() == name);
        let mut metadata = metadata(self.event);
        // An edit replaces all metadata, so omitting `private` would publish the room's history by accident.
        let is_guarded = self.keeps_private && room.is(Flag::Private);
        let is_confirmed = is_guarded && take_confirmation(room, &mut metadata);

        if is_guarded && !has("private") && !has("public") && !is_confirmed {
            return Err(PrefixedReason::restricted(format!(
                "this edit would make the group's history public; keep the group private, or confirm by adding \
                 {CONFIRMATION} to its name, which the relay removes again"
            )));
        }

        // The `child` tags may only reorder the visible subgroups. A subgroup joins or leaves by its own `parent` tag.
        let children: Vec<_> = values(self.event, "child").map(str::to_owned).collect();
        let subgroups = &room.about.children;
        if children.len() != subgroups.len() || !subgroups.iter().all(|child| children.contains(child)) {
            return Err(PrefixedReason::invalid(
                "the `child` tags must name each of the group's subgroups once",
            ));
        }

        let mut parents = values(self.event, "parent").filter(|parent| !parent.is_empty());
        let parent = parents.next();
        if parents.next().is_some() {
            return Err(PrefixedReason::invalid("a group can have only one parent"));
        }

        let about = Description {
            metadata,
            parent: parent.map(str::to_owned),
            children,
            ..room.about.clone()
        };
        let mut edits = vec![(id.to_owned(), Edit::About(about))];
        let moves = parent != room.about.parent.as_deref();
        if moves {
            edits.extend(self.leave_parent(id, room));
            parent.map_or(Ok(()), |parent| self.check_parent(id, parent))?;
        }

        let is_hidden = has("hidden");

        // The metadata of a visible subgroup would name its hidden parent. So a hidden room may have no visible
        // subgroups, and a visible room no hidden parent.
        let has_hidden_parent = parent
            .and_then(self.rooms)
            .is_some_and(|parent| parent.is(Flag::Hidden));
        if is_hidden && !subgroups.is_empty() || !is_hidden && has_hidden_parent {
            return Err(PrefixedReason::invalid(
                "the subgroups of a hidden group must be hidden too",
            ));
        }

        // A parent keeps its hidden and its visible subgroups apart, so it changes if the room moves in or changes
        // its visibility.
        if let Some(parent) = parent.filter(|_| moves || is_hidden != room.is(Flag::Hidden)) {
            edits.extend(self.edit_about(parent, |about| {
                about.forget_child(id);
                let children = if is_hidden {
                    &mut about.hidden_children
                } else {
                    &mut about.children
                };
                children.push(id.to_owned());
            }));
        }
        Ok(edits)
    }

    /// Checks that the author may put the room `id` under `parent`, and that no cycle results.
    fn check_parent(&self, id: &str, parent: &str) -> Result<(), PrefixedReason> {
        let room = (self.rooms)(parent).filter(|room| !room.about.is_deleted);
        if room.is_none_or(|room| self.author_rank(&room) < Rank::Admin) {
            return Err(PrefixedReason::restricted(
                "the parent must be a group of which you are an admin",
            ));
        }

        let mut ancestors = successors(Some(parent.to_owned()), |id| {
            (self.rooms)(id)?.about.parent.clone()
        });
        if ancestors.any(|ancestor| ancestor == id) {
            return Err(PrefixedReason::invalid("a group cannot be its own ancestor"));
        }
        Ok(())
    }

    /// Returns the edit that changes the description of the room `id`, or `None` if there is no such room.
    fn edit_about(&self, id: &str, edit: impl FnOnce(&mut Description)) -> Option<(String, Edit)> {
        let mut about = (self.rooms)(id)?.about.clone();
        edit(&mut about);
        Some((id.to_owned(), Edit::About(about)))
    }

    /// Returns the edit that takes the room `id` out of its current parent's subgroups, if it has a parent.
    fn leave_parent(&self, id: &str, room: &Room) -> Option<(String, Edit)> {
        self.edit_about(room.about.parent.as_ref()?, |about| about.forget_child(id))
    }

    /// Returns the edits that delete a room. The room keeps its id, flags and members, because they decide who may
    /// learn of the deletion.
    pub(super) fn delete_room(&self, id: &str, room: &Room) -> Edits {
        let flags = room
            .about
            .metadata
            .iter()
            .filter(|tag| Flag::NAMES.contains(&&*tag[0]));
        let about = Description {
            metadata: flags.cloned().collect(),
            is_deleted: true,
            deleted_at: Some(self.now),
            undeletions: room.about.undeletions,
            // A deleted room still counts towards the limit on rooms, unless an operator has deleted it.
            is_exempt_from_limit: self.is_relay_admin,
            ..Description::default()
        };

        // Its subgroups stay, without a parent.
        let orphans = room
            .about
            .children
            .iter()
            .chain(&room.about.hidden_children)
            .filter_map(|child| self.edit_about(child, |about| about.parent = None));
        orphans
            .chain(self.leave_parent(id, room))
            .chain([(id.to_owned(), Edit::About(about))])
            .collect()
    }
}

/// Removes [`CONFIRMATION`] from the new name of a room, and returns whether the name had it. An occurrence
/// that the old name has too does not count.
fn take_confirmation(room: &Room, metadata: &mut Tags) -> bool {
    let count = |name: &str| name.to_ascii_lowercase().matches(CONFIRMATION).count();
    let name = metadata
        .iter_mut()
        .find(|tag| tag[0] == "name")
        .and_then(|tag| tag.get_mut(1));
    let Some(name) = name.filter(|name| count(name) > room.text("name").map_or(0, count)) else {
        return false;
    };

    // Removing one occurrence can join the letters of another, so the name is rebuilt letter by letter.
    let mut rest = String::new();
    for letter in name.chars() {
        rest.push(letter);
        let start = rest.len().saturating_sub(CONFIRMATION.len());
        if rest.as_bytes()[start..].eq_ignore_ascii_case(CONFIRMATION.as_bytes()) {
            rest.truncate(start);
        }
    }
    *name = rest.trim().into();
    true
}
