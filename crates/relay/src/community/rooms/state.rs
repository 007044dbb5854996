//! The rooms as this node knows them (RELAY-57).
//!
//! A record has its number in the tag `n`, and its edits as the content. It is stored right before the event that
//! causes it. So the rooms change at the same offset on every node, and a copy of the store has them too.
//!
//! [`RoomsState`] is the result of the records so far, with indexes over the rooms. [`Rooms`] holds it behind a lock, and
//! answers questions about it. `following.rs` keeps it up to date.
//!
//! A record that is damaged or missing is *lost*. The rooms that it may have changed are [damaged](Room::is_damaged)
//! until a repair writes a record that rebuilds them.
//!
//! # Invariants
//!
//! - Records are applied in the order of their numbers.
//! - A node that has heard of a record that it has not applied is *behind*. Until it has caught up,
//!   [`Rooms::test_if_current`] denies everything, so an outdated state never lets anybody read.

mod following;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicI64, Ordering::SeqCst},
    },
};

use esker_events_api::{Error, audience};
use esker_nostr::{Event, EventFields, EventId, Keys, PublicKey};
use parking_lot::RwLock;
use tokio::sync::{Mutex, watch};

use super::{Edit, Edits, Flag, Room, Standing, held::HeldAuthors, reserved::ReservedEvents};
use crate::{kinds::ROOM_RECORD, node::Node, settings::Settings, tags::values};

/// All rooms of a relay.
#[derive(Default)]
pub(crate) struct Rooms {
    /// The relay's key. Only the records that it has signed count.
    pub(super) own_key: OnceLock<PublicKey>,
    /// The counts of stored events that name a room which does not exist.
    pub(super) orphans: super::orphans::Orphans,
    /// The authors of held replies.
    pub(super) held_authors: HeldAuthors,
    /// Knows whether the store has sealed requests or any relay's records, which are hidden even without rooms.
    pub(super) reserved: ReservedEvents,
    state: RwLock<RoomsState>,
    /// True once this node has seen any record.
    has_records: AtomicBool,
    /// True once each stored event of a room has its audience.
    has_assigned_audiences: AtomicBool,
    /// The state has every record up to this offset in the change log.
    complete_up_to_offset: AtomicI64,
    /// Locked while records are read. True once all records have been loaded.
    is_loaded: Mutex<bool>,
    /// Signals each new record, and a state that has fallen behind.
    pub(crate) news: watch::Sender<()>,
}

/// The result of applying the records so far.
#[derive(Default)]
pub(super) struct RoomsState {
    pub(super) rooms: HashMap<String, Arc<Room>>,
    public_ids: BTreeSet<String>,
    rooms_by_member: HashMap<PublicKey, BTreeSet<String>>,
    /// The number of the last record, whether or not it is intact.
    pub(super) last_number: u64,
    /// The last record that was intact. If the store no longer has it, a fail-over has lost records.
    last_applied: Option<AppliedRecord>,
    /// The number of the newest record that may exist. While it exceeds `last_number`, the state is behind.
    newest_heard: u64,
    /// How many records are damaged or missing.
    pub(super) lost_records: u64,
    /// How many of the lost records a repair has replaced.
    repaired_records: u64,
    /// The offsets of the damaged records.
    pub(super) damaged_offsets: Vec<i64>,
    /// How many records another key has signed.
    pub(super) foreign_records: u64,
    /// The ids of the deleted rooms that are not purged yet.
    undoable: BTreeSet<String>,
    /// The ids of the purged rooms, in the order of the records.
    purged: Vec<String>,
    /// The number of rooms that do not count towards `rooms.max`.
    exempt_from_limit: usize,
}

#[derive(Clone, Copy)]
struct AppliedRecord {
    number: u64,
    id: EventId,
}

/// The numbers of lost records, for the checks of the relay's state.
pub(super) struct RecordHealth {
    /// How many records were lost since the last repair.
    pub(super) unrepaired_records: u64,
    /// How many records were ever lost.
    pub(super) lost_records: u64,
    pub(super) damaged_offsets: Vec<i64>,
    /// True if another relay key has signed all records.
    pub(super) is_foreign: bool,
}

fn number_in_tag(record: &Event, tag: &str) -> Option<u64> {
    values(record, tag).next()?.parse().ok()
}

/// The number of a record, or 0 if it has none.
pub(super) fn number_of(record: &Event) -> u64 {
    number_in_tag(record, "n").unwrap_or_default()
}

/// Signs the record with this number. The record of a repair also says how many records were ever `lost`, all of
/// which count as repaired from then on.
pub(super) fn sign_record(keys: &Keys, number: u64, lost: Option<u64>, edits: &Edits, now: i64) -> Event {
    let content = serde_json::to_string(edits).expect("edits are JSON");
    let counts = [("n", Some(number)), ("lost", lost)].into_iter();
    let tags = counts.filter_map(|(name, count)| Some(vec![name.to_owned(), count?.to_string()]));
    keys.sign(ROOM_RECORD, now, &tags.collect::<Vec<_>>(), &content)
}

fn set_included(ids: &mut BTreeSet<String>, id: &str, is_included: bool) {
    if is_included {
        ids.insert(id.to_owned());
    } else {
        ids.remove(id);
    }
}

impl RoomsState {
    fn is_behind(&self) -> bool {
        self.newest_heard > self.last_number
    }

    pub(super) fn unrepaired_records(&self) -> u64 {
        self.lost_records.saturating_sub(self.repaired_records)
    }

    /// Applies a record's edits. Returns `false` if they cannot be parsed.
    pub(super) fn apply(&mut self, record: &Event) -> bool {
        self.last_number = number_of(record);
        let Ok(edits) = serde_json::from_str::<Edits>(&record.content()) else {
            return false;
        };

        self.last_applied = Some(AppliedRecord {
            number: self.last_number,
            id: record.id(),
        });
        // Only the record of a repair has this tag.
        let repaired = number_in_tag(record, "lost");
        self.repaired_records = repaired.unwrap_or(self.repaired_records);

        let is_repair = repaired.is_some();
        for (id, edit) in edits {
            self.edit_room(id, edit, is_repair);
        }
        true
    }

    /// Applies an edit to a room, which it creates if necessary, and updates the indexes.
    fn edit_room(&mut self, id: String, edit: Edit, is_repair: bool) {
        let room = Arc::make_mut(self.rooms.entry(id.clone()).or_default());
        let was_purged = room.is_purged();
        let was_exempt = room.about.is_exempt_from_limit;

        if let Edit::Person(key, person) = &edit
            && let Some(key) = PublicKey::from_hex(key)
        {
            let joined = self.rooms_by_member.entry(key).or_default();
            set_included(joined, &id, person.standing == Standing::Member);
        }

        room.apply(edit);
        if is_repair {
            room.is_damaged = false;
        }

        set_included(&mut self.public_ids, &id, !room.is(Flag::Private));
        self.exempt_from_limit =
            self.exempt_from_limit + usize::from(room.about.is_exempt_from_limit) - usize::from(was_exempt);
        set_included(&mut self.undoable, &id, room.about.deleted_at.is_some());
        if room.is_purged() && !was_purged {
            self.purged.push(id);
        }
    }
}

impl Rooms {
    /// True once there has been a room.
    pub(crate) fn has_records(&self) -> bool {
        self.has_records.load(SeqCst)
    }

    /// True if the store may have events that not everybody sees.
    pub(super) fn may_hide_events(&self, settings: &Settings) -> bool {
        self.may_hide_room_events(settings) || self.reserved.has_any()
    }

    /// Like `may_hide_events`, but only for the events of rooms and for held replies.
    pub(super) fn may_hide_room_events(&self, settings: &Settings) -> bool {
        self.has_records() || settings.hides_unknown_rooms() || self.held_authors.has_any()
    }

    /// True if a record is lost or another relay's, so that a private room may be unknown.
    pub(crate) fn may_lack_private_room(&self) -> bool {
        let health = self.health();
        health.is_foreign || health.unrepaired_records > 0
    }

    /// True if any room is private, deleted rooms included. Also true if a record is lost or not yet applied, because
    /// that record may have made a room private.
    pub(super) fn has_private(&self) -> bool {
        let state = self.state.read();
        state.public_ids.len() < state.rooms.len()
            || state.unrepaired_records() > 0
            || self.has_records() && state.is_behind()
    }

    pub(super) fn private_count(&self) -> usize {
        let state = self.state.read();
        state.rooms.len().saturating_sub(state.public_ids.len())
    }

    pub(super) fn has_member(&self, key: &PublicKey) -> bool {
        self.state
            .read()
            .rooms_by_member
            .get(key)
            .is_some_and(|ids| !ids.is_empty())
    }

    pub(super) fn has_assigned_audiences(&self) -> bool {
        self.has_assigned_audiences.load(SeqCst)
    }

    /// Gives the stored events their audiences, unless the relay has no rooms or has done that already.
    pub(crate) async fn assign_audiences(&self, node: &Node) -> Result<(), Error> {
        if !self.has_assigned_audiences() && self.may_hide_events(&node.settings()) {
            self.has_assigned_audiences
                .store(audience::assign_stored(&*node.store).await?, SeqCst);
        }
        Ok(())
    }

    /// Calls `with_ids` with the ids of the rooms that are not private, and of those in which one of these keys is a
    /// member. An id may occur more than once.
    ///
    /// `with_ids` runs under the state's read lock.
    pub(super) fn readable_by<T>(
        &self,
        keys: &[PublicKey],
        with_ids: impl FnOnce(&mut dyn Iterator<Item = &str>) -> T,
    ) -> T {
        let state = self.state.read();
        let joined = keys
            .iter()
            .filter_map(|key| state.rooms_by_member.get(key))
            .flatten();
        with_ids(&mut state.public_ids.iter().chain(joined).map(String::as_str))
    }

    pub(crate) fn get(&self, id: &str) -> Option<Arc<Room>> {
        self.state.read().rooms.get(id).cloned()
    }

    /// Calls `question` with a room, or with `None` if the room does not exist, and returns the result. While the state
    /// is behind, returns `false` instead.
    pub(super) fn test_if_current(&self, id: &str, question: impl FnOnce(Option<&Room>) -> bool) -> bool {
        let state = self.state.read();
        !state.is_behind() && question(state.rooms.get(id).map(|room| &**room))
    }

    /// All rooms, in the order of their ids.
    pub(crate) fn all(&self) -> Vec<(String, Arc<Room>)> {
        let mut rooms: Vec<_> = self.state.read().rooms.clone().into_iter().collect();
        rooms.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        rooms
    }

    /// The number of rooms that count towards `rooms.max`.
    pub(crate) fn count_towards_limit(&self) -> usize {
        let state = self.state.read();
        state.rooms.len() - state.exempt_from_limit
    }

    pub(crate) fn last_record_number(&self) -> u64 {
        self.state.read().last_number
    }

    pub(super) fn last_record(&self) -> Option<EventId> {
        self.state.read().last_applied.map(|record| record.id)
    }

    pub(super) fn health(&self) -> RecordHealth {
        let state = self.state.read();
        RecordHealth {
            unrepaired_records: state.unrepaired_records(),
            lost_records: state.lost_records,
            damaged_offsets: state.damaged_offsets.clone(),
            is_foreign: state.foreign_records > 0 && state.last_number == 0,
        }
    }

    /// The ids of the rooms whose deletion can be undone, each with the time of that deletion.
    pub(crate) fn undoable(&self) -> BTreeMap<String, i64> {
        let state = self.state.read();
        let since = |id: &String| Some((id.clone(), state.rooms.get(id)?.undoable_since()?));
        state.undoable.iter().filter_map(since).collect()
    }

    /// Returns the ids of the purged rooms in the order of their records, without the first `start`.
    pub(super) fn purged_from(&self, start: usize) -> Vec<String> {
        self.state.read().purged.get(start..).unwrap_or_default().to_vec()
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.state.read().is_behind()
    }
}
