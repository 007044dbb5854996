//! The ranges of the indexes that a reader's query must scan (RELAY-58).
//!
//! They may include too much, but must include every event that the reader sees. The indexes keep the public events
//! apart, and each other event under a [`Name`], such as that of its room.

use esker_events_api::audience::{Among, Name, Reach, held::HELD, sealed::SEALED};
use esker_nostr::{Filter, SortedList, kind};

use super::{RoomVisibility, has_key_that, tag_values};
use crate::{
    node::Viewer,
    settings::{Settings, has},
};

/// With more readable rooms than this, a filter that has authors or tags finds its events faster by those
/// than by the rooms.
const MANY_ROOMS: usize = 32;

impl RoomVisibility {
    pub(super) fn index_ranges(&self, viewer: &Viewer, filter: &Filter) -> Reach {
        // Nothing is narrowed for a viewer who may read beyond its own rooms, or until all stored events have their
        // audiences.
        let reads_all =
            !viewer.hosts_rooms || !viewer.guest_of.is_empty() || has_key_that(viewer, Settings::is_admin);
        if reads_all || !self.rooms.has_assigned_audiences() {
            return Reach::ALL;
        }

        let kinds = filter.kinds.as_deref();
        let asked_rooms = tag_values(filter, 'h');
        let may_match_public = asked_rooms.is_none()
            || kinds.is_none_or(|kinds| {
                [kind::GROUP_MESSAGE, kind::VANISH]
                    .iter()
                    .any(|kind| kinds.contains(kind))
            });

        // The names of the readable rooms that the filter can match, or `None` if its other conditions are the faster
        // way.
        let is_selective = filter.authors.is_some() || asked_rooms.is_none() && !filter.tags.is_empty();
        let names = self.rooms.readable_by(&viewer.keys, |ids| {
            let ids = ids.filter(|id| {
                asked_rooms
                    .is_none_or(|asked_rooms| asked_rooms.binary_search_by(|own| (**own).cmp(id)).is_ok())
            });
            let names = ids
                .enumerate()
                .map(|(number, id)| (number < MANY_ROOMS || !is_selective).then(|| Name::Room(id).into()));
            names.collect::<Option<SortedList<Box<str>>>>()
        });

        // Naming the rooms gains nothing if the filter has ids, or asks only for readable rooms. The scan then covers
        // all audiences, and `sees` removes what the viewer may not read.
        let is_narrower = |names: &SortedList<_>| {
            filter.ids.is_none() && asked_rooms.is_none_or(|asked_rooms| asked_rooms.len() > names.len())
        };
        let Some(names) = names.filter(is_narrower) else {
            return Reach::new(may_match_public, Among::Everything);
        };

        // Beyond the readable rooms, a reader sees the events about their own keys, the rooms' metadata, and their own
        // held replies and sealed requests. Each is added only if the filter can match it. The metadata is signed by
        // the relay, and neither it nor a held reply has an `h` tag.
        let own_key = self.rooms.own_key.get().filter(|_| self.rooms.has_records());
        let is_by_relay =
            own_key.is_some_and(|own| filter.authors.as_ref().is_none_or(|authors| has(authors, own)));
        let metadata = (is_by_relay && asked_rooms.is_none()).then_some(Name::Metadata);
        let has_held = asked_rooms.is_none() && self.rooms.held_authors.has_one_of(&viewer.keys);
        let others = viewer.keys.iter().copied().map(Name::Person).chain(metadata);
        let others = others.chain(has_held.then_some(Name::Room(HELD)));
        let has_sealed = self.rooms.reserved.has_sealed()
            && !viewer.keys.is_empty()
            && kinds.is_none_or(|kinds| kinds.contains(&kind::DELETION));
        let others = others.chain(has_sealed.then_some(Name::Room(SEALED)));
        let others = others.filter(|name| name.may_have(kinds)).map(Into::into);

        let names: SortedList<_> = names.iter().cloned().chain(others).collect();
        Reach::new(
            may_match_public,
            if names.is_empty() {
                Among::Nothing
            } else {
                Among::Named(names)
            },
        )
    }
}
