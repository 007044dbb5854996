//! Rooms as a part of the relay's state: how they are checked, repaired, copied and restored, and how they
//! forget a key (RELAY-100 to 103).

use esker_db_api::BoxFuture;
use esker_nostr::{Canonical, Event, EventFields, EventId, PublicKey};

use super::{
    Edit, Edits, Rank, Room, RoomDraft, Rooms, Standing, loading::each_record, room::Participant, rooms_of,
};
use crate::{
    community::lists::{self},
    error::Error,
    finding::Finding,
    kinds::{PUT_USER, REMOVE_USER, ROOM_CONTROL, ROOM_RECORD},
    node::{
        Copier, Item, Node, Part, PartFuture, Problem, Restore, Transfer, Vanished, ends_membership,
        insert_own,
    },
    settings::is_withdrawal,
};

const ROOMS_PER_TURN: usize = 100;

impl Part for Rooms {
    /// The records are events. The blob `audiences` says how far older events have been filed under their rooms. That
    /// is a position in this store's change log, so it is not copied.
    fn owns(&self, item: Item<'_>) -> bool {
        matches!(item, Item::Blob("audiences"))
    }

    fn copier(&self) -> Option<Box<dyn Copier>> {
        Some(Box::new(RoomCopier))
    }

    fn load<'n>(&'n self, node: &'n Node) -> BoxFuture<'n, Result<(), Error>> {
        Box::pin(async move { Ok(self.read(node).await?) })
    }

    /// Reports lost records, and lists that differ from the state. With `repair`, it also corrects them.
    fn check<'n>(&'n self, node: &'n Node, repair: bool) -> PartFuture<'n, Vec<Problem>> {
        Box::pin(async move {
            if !node.settings().rules.has_rooms && !has_records(node).await? {
                return Ok(Vec::new());
            }

            node.signer().await?;
            self.read(node).await?;
            let mut problems = Vec::from_iter(self.check_records(node, repair).await?);

            // The check signs the wrong lists in a turn, and commits that turn only for a repair.
            for chunk in self.all().chunks(ROOMS_PER_TURN) {
                let mut turn = node.begin_short().await?;
                let mut draft = RoomDraft::begin(node, &mut turn).await?;
                for (id, _) in chunk {
                    draft.touch(id);
                }
                problems.extend(lists::problems(draft.finish(&mut turn).await?, repair));
                if repair {
                    turn.commit().await?;
                }
            }
            Ok(problems)
        })
    }

    fn findings<'n>(&'n self, node: &'n Node) -> PartFuture<'n, Vec<Finding>> {
        Box::pin(super::health::findings(node))
    }

    fn is_damaged(&self, _: &Node) -> bool {
        self.health().unrepaired_records > 0
    }

    fn carry_over<'n>(&'n self, restore: &'n Restore) -> PartFuture<'n> {
        Box::pin(super::restore::carry_over(restore))
    }

    /// Reports the members and roles that only the other store has, and grants them again if the operator asks for it.
    fn carry_grants<'n>(&'n self, restore: &'n Restore) -> PartFuture<'n> {
        Box::pin(super::restore::carry_grants(restore))
    }

    /// Only reports the members of the rooms that the source alone has. A merge does not take over records.
    fn merge<'n>(&'n self, restore: &'n Restore, is_same_relay: bool) -> PartFuture<'n> {
        Box::pin(async move {
            if is_same_relay {
                super::restore::note_members_of_missing_rooms(restore);
            }
            Ok(())
        })
    }

    /// Signs the events that clients need after a merge, or after a restore if the store `went_back` in time.
    fn republish<'n>(&'n self, node: &'n Node, went_back: bool) -> PartFuture<'n> {
        Box::pin(super::republishing::republish(node, went_back))
    }

    /// Returns `true` if a merge may add this event. A record is never added. Any other event must be accepted by each
    /// room that it names and that this store has:
    ///
    /// - A deleted room accepts every withdrawal.
    /// - An event that changes the room is refused, because it would contradict the state. An invite that the room
    ///   knows is the exception.
    /// - An event that nobody could read is refused, such as one that a moderator has deleted.
    fn admits(&self, event: &Event) -> bool {
        let is_welcome = |id: &str| {
            self.get(id).is_none_or(|room| {
                let fits = !ROOM_CONTROL.contains(&event.kind()) || room.valid_code_of(event).is_some();
                // Undoing the deletion of a room must not bring back what an author has withdrawn.
                let must_apply = room.about.is_deleted && is_withdrawal(event.kind());
                // Any other event must be readable by somebody: now, or once the room's deletion is undone.
                let awaits_undo =
                    room.undoable_since().is_some() && !room.deleted_events.contains(&event.id());
                must_apply || fits && (awaits_undo || room.rank_to_read(event, &[]).is_some())
            })
        };
        event.kind() != ROOM_RECORD && rooms_of(event).all(is_welcome)
    }

    /// Returns `true` if more people could read an event in this store than in the source. For example, nothing
    /// would protect an event whose room this store lacks.
    fn exposes(&self, source: &Node, node: &Node, event: &Event) -> bool {
        let source_rooms = source.part::<Self>();
        let is_exposed = |id: &str| match (self.get(id), source_rooms.get(id)) {
            // The source has erased the event, deleted the room, or lets fewer people read it.
            (Some(room), Some(source_room)) => {
                source_room.deleted_events.contains(&event.id())
                    || !room.about.is_deleted && super::restore::is_deleted_later(&room, &source_room)
                    || super::restore::has_more_readers(&room, &source_room)
            }
            (Some(_), None) => false,
            // If the source has lost records, it may have had the room without knowing it.
            (None, source_room) => {
                let is_shown =
                    source.settings().hides_unknown_rooms() && !node.settings().hides_unknown_rooms();
                is_shown || source_room.is_some() || source_rooms.health().unrepaired_records > 0
            }
        };
        rooms_of(event).any(is_exposed)
    }

    /// The kinds that a new relay key must sign again. Lists are not among them, because they follow from the state.
    fn signed_kinds(&self) -> &'static [u16] {
        &[ROOM_RECORD, PUT_USER, REMOVE_USER]
    }

    /// Ends the memberships of vanished keys, and deletes the notices about them.
    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> PartFuture<'n> {
        Box::pin(async move {
            self.read(node).await?;
            if !self.has_records() {
                return Ok(());
            }

            let mut rooms = self.all();
            let now = node.clock.now();
            rooms.retain(|(_, room)| leaving_edits(room, vanished, now).next().is_some());
            for chunk in rooms.chunks(ROOMS_PER_TURN) {
                let mut edits = Edits::new();
                let mut turn = node.begin_short().await?;
                let mut draft = RoomDraft::begin(node, &mut turn).await?;
                for (id, _) in chunk {
                    edits
                        .extend(leaving_edits(draft.touch(id), vanished, now).map(|edit| (id.clone(), edit)));
                }
                insert_own(&mut turn, vec![draft.sign_record(edits)]).await?;
                draft.finish(&mut turn).await?;
                turn.commit().await?;
            }

            // The notices about a key stay as long as it is still a member of any room.
            let rooms = self.all();
            let is_gone = |key: &&PublicKey| rooms.iter().all(|(_, room)| room.rank(key) == Rank::Stranger);
            Ok(lists::delete_notices(node, [PUT_USER, REMOVE_USER], vanished.keys().filter(is_gone)).await?)
        })
    }
}

async fn has_records(node: &Node) -> Result<bool, esker_events_api::Error> {
    let kinds = node.store.stats().await?.kinds;
    Ok(kinds.iter().any(|stats| stats.kind == ROOM_RECORD))
}

/// Returns the edits that end the memberships of vanished keys in a room. A key that was removed stays
/// removed.
fn leaving_edits(room: &Room, vanished: &Vanished, now: i64) -> impl Iterator<Item = Edit> {
    vanished.iter().filter_map(move |(key, requested_at)| {
        let member = room
            .people
            .get(key)
            .filter(|person| person.standing == Standing::Member)?;
        let left = Participant {
            standing: Standing::Left,
            roles: Vec::new(),
            last_notice_at: member.last_notice_at,
            ended: None,
        };
        ends_membership(*requested_at, member.last_notice_at, now)
            .then(|| Edit::Person(key.to_string(), left))
    })
}

/// The records are copied with the other events. This copier only checks that the source's records are intact, and
/// continue those of the destination.
struct RoomCopier;

impl Copier for RoomCopier {
    fn check<'t>(&'t mut self, transfer: &'t Transfer) -> PartFuture<'t> {
        Box::pin(async move {
            if !has_records(&transfer.source).await? {
                return Ok(());
            }

            transfer.source.load_read_only().await?;
            if transfer.source.part::<Rooms>().health().unrepaired_records > 0 {
                return Err("a record of the rooms is damaged or missing, and the copy could open a private one; run `esker check` first".into());
            }
            if transfer.has_same_key().await? == Some(false) {
                return Err("the destination has another relay key, under which the rooms and their privacy would be lost; \
                            copy to a new store"
                    .into());
            }

            // The source must have every record of the destination.
            let mut ids: Vec<EventId> = Vec::new();
            each_record(&*transfer.target.store, |json| {
                ids.push(Canonical::new(&json).id());
            })
            .await?;
            for ids in ids.chunks(1000) {
                if transfer
                    .source
                    .store
                    .contains(ids.to_vec())
                    .await?
                    .contains(&false)
                {
                    return Err("a relay has changed rooms in the destination, so the source's changes cannot follow them; \
                                copy to a new store"
                        .into());
                }
            }
            Ok(())
        })
    }
}
