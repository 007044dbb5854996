//! Rooms as a part of the relay's state: how they are checked, repaired, copied and restored, and how they
//! forget a key (RELAY-100 to 103).
//!
//! A `Part` is one kind of the relay's stored state, and a `Node` is the relay on one store. A *room* is what NIP-29
//! calls a group. The rooms are stored as *records*: numbered events in which the relay signs each change of a room.
//! `Rooms` is the state in memory, and `Rooms::read` brings it up to date with the records.
//!
//! A *list* is a replaceable event in which the relay describes a room to clients, such as its metadata or members. A
//! *notice* is an event that announces that a key was added to a room (kind 9000) or removed (kind 9001).
//! A room is *damaged*, and closed to everybody, if a stored change of it may be lost.
//!
//! A *turn* (write turn) is a transaction during which all other writers wait. Dropping it rolls it back. A
//! `RoomDraft` collects the changes of one turn: `touch` adds a room to it, `edit` applies edits and returns their
//! record, and `finish` signs those lists of its rooms that are out of date.
//!
//! A *merge* brings in the events of another store, the *source*. A key has *vanished* if it has asked the relay to
//! delete its data (NIP-62). A *withdrawal* is such a request, or a deletion request.

use esker_db_api::BoxFuture;
use esker_nostr::{Canonical, Event, EventFields, EventId, Filter, PublicKey};

use super::{
    Edit, Edits, Flag, Rank, Room, RoomDraft, Rooms, Standing,
    loading::each_record,
    permissions::metadata,
    room::{Description, Participant},
    rooms_of,
};
use crate::{
    community::lists::{self, SignedLists, TAGS_MAX, tag},
    error::Error,
    finding::Finding,
    kinds::{
        PUT_USER, REMOVE_USER, ROOM_ADMINS, ROOM_CONTROL, ROOM_LISTS, ROOM_MEMBERS, ROOM_METADATA, ROOM_PINS,
        ROOM_RECORD,
    },
    node::{
        Copier, Item, Node, Part, Problem, Restore, Transfer, Vanished, Work, ends_membership, insert_own,
    },
    services::ServiceError,
    settings::is_withdrawal,
    tags::{owned, values},
};

/// The most rooms that one turn checks or changes.
const AT_ONCE: usize = 100;

impl Part for Rooms {
    /// The records are events. The only other stored item is the blob `audiences`, which says how far older events have
    /// been filed under their rooms. That is a position in this store's change log, so it is not copied.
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
    fn check<'n>(&'n self, node: &'n Node, repair: bool) -> Work<'n, Vec<Problem>> {
        Box::pin(async move {
            if !node.settings().rules.has_rooms && !has_records(node).await? {
                return Ok(Vec::new());
            }

            // Load the relay's own key, which signs the records and the lists.
            node.signer().await?;
            self.read(node).await?;
            let mut problems = Vec::from_iter(self.check_records(node, repair).await?);

            // The check signs the wrong lists in a turn, and commits that turn only for a repair.
            for chunk in self.all().chunks(AT_ONCE) {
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

    /// Returns the rooms' lines of the health report.
    fn findings<'n>(&'n self, node: &'n Node) -> Work<'n, Vec<Finding>> {
        Box::pin(super::health::findings(node))
    }

    fn is_damaged(&self, _: &Node) -> bool {
        self.health().unrepaired_records > 0
    }

    /// Repeats in a restored store the later changes that a restore must not undo.
    fn carry_over<'n>(&'n self, restore: &'n Restore) -> Work<'n> {
        Box::pin(super::restore::carry_over(restore))
    }

    /// Reports the members and roles that only the other store has, and grants them again if the operator asks for it.
    fn carry_grants<'n>(&'n self, restore: &'n Restore) -> Work<'n> {
        Box::pin(super::restore::carry_grants(restore))
    }

    /// Only reports the members of the rooms that the source alone has. A merge does not take over records.
    fn merge<'n>(&'n self, restore: &'n Restore, is_same_relay: bool) -> Work<'n> {
        Box::pin(async move {
            if is_same_relay {
                super::restore::note_members_of_missing_rooms(restore);
            }
            Ok(())
        })
    }

    /// Signs the events that clients need after a merge, or after a restore if the store `went_back` in time.
    fn republish<'n>(&'n self, node: &'n Node, went_back: bool) -> Work<'n> {
        Box::pin(super::republishing::republish(node, went_back))
    }

    /// Returns `true` if a merge may add this event. A record is never added. Any other event must be accepted by each
    /// room that it names and that this store has:
    ///
    /// - A deleted room accepts every withdrawal.
    /// - An event that changes the room is refused, because it would contradict the state. An invite that the room
    ///   knows is the exception.
    /// - An event that nobody could read is refused, such as one that the room has *erased* (blocked permanently).
    fn admits(&self, event: &Event) -> bool {
        let is_welcome = |id: &str| {
            self.get(id).is_none_or(|room| {
                // `ROOM_CONTROL` has the kinds that change a room. `code_of` finds an invite that the room knows.
                let fits = !ROOM_CONTROL.contains(&event.kind()) || room.code_of(event).is_some();
                // Undoing the deletion of a room must not bring back what an author has withdrawn.
                let must_apply = room.about.is_deleted && is_withdrawal(event.kind());
                // Any other event must be readable by somebody: now, or once the room's deletion is undone.
                let awaits_undo = room.undoable_since().is_some() && !room.erased.contains(&event.id());
                must_apply || fits && (awaits_undo || room.rank_to_read(event, &[]).is_some())
            })
        };
        event.kind() != ROOM_RECORD && rooms_of(event).all(is_welcome)
    }

    /// Returns `true` if more people could read an event in this store than in the source. For example, nothing
    /// would protect an event whose room this store lacks.
    fn exposes(&self, source: &Node, node: &Node, event: &Event) -> bool {
        let theirs = source.part::<Self>();
        let is_exposed = |id: &str| match (self.get(id), theirs.get(id)) {
            // The source has erased the event, deleted the room, or lets fewer people read it.
            (Some(room), Some(their)) => {
                their.erased.contains(&event.id())
                    || !room.about.is_deleted && super::restore::is_deleted_later(&room, &their)
                    || super::restore::has_more_readers(&room, &their)
            }
            (Some(_), None) => false,
            // If the source has lost records, it may have had the room without knowing it.
            (None, their) => {
                let is_shown =
                    source.settings().hides_unknown_rooms() && !node.settings().hides_unknown_rooms();
                is_shown || their.is_some() || theirs.health().unrepaired_records > 0
            }
        };
        rooms_of(event).any(is_exposed)
    }

    /// The kinds that a new relay key must sign again. Lists are not among them, because they follow from the state.
    fn signed_kinds(&self) -> &'static [u16] {
        &[ROOM_RECORD, PUT_USER, REMOVE_USER]
    }

    /// Ends the memberships of vanished keys, and deletes the notices about them.
    fn forget<'n>(&'n self, node: &'n Node, vanished: &'n Vanished) -> Work<'n> {
        Box::pin(async move {
            self.read(node).await?;
            if !self.has_records() {
                return Ok(());
            }

            let mut rooms = self.all();
            let now = node.clock.now();
            rooms.retain(|(_, room)| leavers(room, vanished, now).next().is_some());
            for chunk in rooms.chunks(AT_ONCE) {
                let mut edits = Edits::new();
                let mut turn = node.begin_short().await?;
                let mut draft = RoomDraft::begin(node, &mut turn).await?;
                for (id, _) in chunk {
                    edits.extend(leavers(draft.touch(id), vanished, now).map(|edit| (id.clone(), edit)));
                }
                insert_own(&mut turn, vec![draft.edit(edits)]).await?;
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

/// Returns `true` if the store has any record of a room.
async fn has_records(node: &Node) -> Result<bool, esker_events_api::Error> {
    let kinds = node.store.stats().await?.kinds;
    Ok(kinds.iter().any(|stats| stats.kind == ROOM_RECORD))
}

/// Returns the edits that end the memberships of vanished keys in a room. A key that was removed stays
/// removed.
fn leavers(room: &Room, vanished: &Vanished, now: i64) -> impl Iterator<Item = Edit> {
    vanished.iter().filter_map(move |(key, at)| {
        let member = room
            .people
            .get(key)
            .filter(|person| person.standing == Standing::Member)?;
        let left = Participant {
            standing: Standing::Left,
            roles: Vec::new(),
            dated: member.dated,
            ended: None,
        };
        // `at` is the time of the request to vanish, and `dated` that of the newest notice about the key. A membership
        // that began well after the request stays.
        ends_membership(*at, member.dated, now).then(|| Edit::Person(key.to_string(), left))
    })
}

impl Rooms {
    /// Reports lost records, and rebuilds their rooms if `repair` is set.
    async fn check_records(&self, node: &Node, repair: bool) -> Result<Option<Problem>, ServiceError> {
        let health = self.health();
        if health.is_foreign {
            let text = "the store's rooms belong to another relay key; move a relay with `esker copy` or `esker backup`, which keep its key";
            return Ok(Some(Problem::unrepaired(text.to_owned())));
        }
        if health.unrepaired_records == 0 {
            return Ok(None);
        }

        let mut closed = self.all();
        closed.retain(|(_, room)| room.is_damaged);
        let names: Vec<_> = closed.iter().take(5).map(|(id, _)| format!(" `{id}`")).collect();
        let text = format!(
            "{} of the records of rooms (kind {ROOM_RECORD}) were deleted or damaged, which closes {} rooms{}; restore a backup, or \
             let `esker check --repair` rebuild them from their signed lists, without their invites",
            health.unrepaired_records,
            closed.len(),
            names.concat()
        );

        if repair {
            let mut turn = node.begin_short().await?;
            let mut draft = RoomDraft::begin(node, &mut turn).await?;
            let own = node.signer().await?.public_key();
            let ids = closed.iter().map(|(id, _)| &**id);
            let lists = SignedLists::read(
                &*node.store,
                own,
                Filter::default().kinds(ROOM_LISTS).tag('d', ids),
            )
            .await?;

            let mut edits = Edits::new();
            for (id, room) in &closed {
                edits.extend(
                    rebuilt(id, room, &lists, draft.now)
                        .into_iter()
                        .map(|edit| (id.clone(), edit)),
                );
            }

            insert_own(&mut turn, vec![draft.repair(edits, health.lost_records)]).await?;
            draft.finish(&mut turn).await?;
            turn.commit().await?;
            self.read(node).await?;
            // Move the damaged records out of the store, and keep their bytes.
            if let Some(quarantine) = node.store.quarantine() {
                quarantine.set_aside(health.damaged_offsets).await?;
            }
        }

        Ok(Some(Problem {
            text,
            is_repaired: repair,
            is_derived: false,
        }))
    }
}

/// Returns the edits that make a room agree with its signed lists. If the list with its metadata is gone, the
/// room gets every flag (private, restricted, hidden and closed), so that only its members can use it.
fn rebuilt(id: &str, room: &Room, lists: &SignedLists, now: i64) -> Vec<Edit> {
    let list = |kind| lists.get(kind, id);
    // The rebuilt room is not deleted, so it counts towards `rooms.max` again (`has_freed_place`).
    let mut about = Description {
        is_deleted: false,
        deleted_at: None,
        has_freed_place: false,
        ..room.about.clone()
    };
    match list(ROOM_METADATA) {
        Some(described) => {
            about.metadata = metadata(described);
            about.parent = values(described, "parent").next().map(str::to_owned);
            about.children = values(described, "child").map(str::to_owned).collect();
        }
        None => about.metadata = Flag::NAMES.map(|name| tag([name])).into(),
    }
    let pins = list(ROOM_PINS).into_iter().flat_map(Event::tags);
    about.pins = pins.filter(|tag| tag.name() != "d").map(owned).collect();

    // A lost record may have revoked any invite.
    let mut edits = vec![Edit::About(about)];
    edits.extend(room.invites.keys().map(|id| Edit::Erase(id.to_string())));

    let Some(members) = list(ROOM_MEMBERS) else {
        return edits;
    };
    let person = |key: &str, standing, roles| {
        let dated = now;
        Edit::Person(
            key.to_owned(),
            Participant {
                standing,
                roles,
                dated,
                ended: None,
            },
        )
    };

    // Every known member is removed first, and the edits after that bring back the listed ones. A list with
    // `TAGS_MAX` tags may be truncated, so nobody is removed then.
    if members.tags().count() < TAGS_MAX {
        edits.extend(
            room.members()
                .map(|(key, _)| person(&key.to_string(), Standing::Removed, Vec::new())),
        );
    }
    edits.extend(values(members, "p").map(|key| person(key, Standing::Member, Vec::new())));
    // Each tag in the list of admins is `["p", key, role, …]`.
    let admins = list(ROOM_ADMINS).into_iter().flat_map(Event::tags).map(owned);
    for tag in admins.filter(|tag| tag[0] == "p" && tag.len() > 2) {
        edits.push(person(&tag[1], Standing::Member, tag[2..].to_vec()));
    }
    edits
}

/// The records are copied with the other events. This copier only checks that the source's records are intact,
/// and continue those of the destination (`target`).
struct RoomCopier;

impl Copier for RoomCopier {
    fn check<'t>(&'t mut self, transfer: &'t Transfer) -> Work<'t> {
        Box::pin(async move {
            if !has_records(&transfer.source).await? {
                return Ok(());
            }

            // `inspect` loads the source's state without writing to its store.
            transfer.source.inspect().await?;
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
