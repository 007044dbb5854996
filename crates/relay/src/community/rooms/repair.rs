//! Reports lost records, and rebuilds their rooms from the lists that the relay has signed (RELAY-101).

use esker_nostr::{Event, Filter};

use super::{
    Edit, Edits, Flag, Room, RoomDraft, Rooms, Standing,
    permissions::metadata,
    room::{Description, Participant},
};
use crate::{
    community::lists::{SignedLists, TAGS_MAX, tag},
    kinds::{ROOM_ADMINS, ROOM_LISTS, ROOM_MEMBERS, ROOM_METADATA, ROOM_PINS, ROOM_RECORD},
    node::{Node, Problem, insert_own},
    services::ServiceError,
    tags::{owned, values},
};

impl Rooms {
    /// Reports lost records, and rebuilds their rooms if `repair` is set.
    pub(super) async fn check_records(
        &self,
        node: &Node,
        repair: bool,
    ) -> Result<Option<Problem>, ServiceError> {
        let health = self.health();
        if health.is_foreign {
            let text = "the store's rooms belong to another relay key; move a relay with `esker copy` or `esker backup`, which keep its key";
            return Ok(Some(Problem::unrepaired(text.to_owned())));
        }
        if health.unrepaired_records == 0 {
            return Ok(None);
        }

        let mut damaged = self.all();
        damaged.retain(|(_, room)| room.is_damaged);
        let names: Vec<_> = damaged.iter().take(5).map(|(id, _)| format!(" `{id}`")).collect();
        let text = format!(
            "{} of the records of rooms (kind {ROOM_RECORD}) were deleted or damaged, which closes {} rooms{}; restore a backup, or \
             let `esker check --repair` rebuild them from their signed lists, without their invites",
            health.unrepaired_records,
            damaged.len(),
            names.concat()
        );

        if repair {
            let mut turn = node.begin_short().await?;
            let mut draft = RoomDraft::begin(node, &mut turn).await?;
            let own = node.signer().await?.public_key();
            let ids = damaged.iter().map(|(id, _)| &**id);
            let lists = SignedLists::read(
                &*node.store,
                own,
                Filter::default().kinds(ROOM_LISTS).tag('d', ids),
            )
            .await?;

            let mut edits = Edits::new();
            for (id, room) in &damaged {
                edits.extend(
                    rebuilding_edits(id, room, &lists, draft.now)
                        .into_iter()
                        .map(|edit| (id.clone(), edit)),
                );
            }

            insert_own(&mut turn, vec![draft.repair(edits, health.lost_records)]).await?;
            draft.finish(&mut turn).await?;
            turn.commit().await?;
            self.read(node).await?;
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
fn rebuilding_edits(id: &str, room: &Room, lists: &SignedLists, now: i64) -> Vec<Edit> {
    let list = |kind| lists.get(kind, id);
    let mut about = Description {
        is_deleted: false,
        deleted_at: None,
        is_exempt_from_limit: false,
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
        let last_notice_at = now;
        Edit::Person(
            key.to_owned(),
            Participant {
                standing,
                roles,
                last_notice_at,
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
