//! Refuses an event of a room whose `previous` tags name events that the room has never had (RELAY-59).

use std::{collections::HashSet, fmt, hash::BuildHasher, hash::RandomState, sync::Arc};

use esker_events_api::{Change, Detail, Error, LogPage, LogPosition, PageLimits, Query};
use esker_nostr::{EventFields, EventId, Filter, hex};
use parking_lot::Mutex;

use super::{Flag, Rank, Room, Rooms, room_of};
use crate::{
    counters::Refusal,
    node::Node,
    policy::{Answer, OfferedEvent, Policy, Stage, Verdict},
    settings::is_withdrawal,
};

/// The newest events of a room that are searched, and the newest changes of the log. An older reference is believed.
const SEARCHED: u64 = 10_000;
/// The references that are remembered, in each of two generations.
const REMEMBERED: usize = 100_000;

/// The first four bytes of an id.
type Prefix = [u8; 4];

fn prefix(id: EventId) -> Prefix {
    [id.0[0], id.0[1], id.0[2], id.0[3]]
}

#[derive(Clone)]
pub(crate) struct TimelineReferences {
    node: Arc<Node>,
    hasher: RandomState,
    /// Hashes of a room's id with a prefix. A removed event has no room.
    known: Arc<Mutex<[HashSet<u64>; 2]>>,
    /// The offset up to which the log's removals are among them.
    removals_to: Arc<tokio::sync::Mutex<i64>>,
}

impl TimelineReferences {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        Self {
            node: Arc::clone(node),
            hasher: RandomState::new(),
            known: Arc::default(),
            removals_to: Arc::default(),
        }
    }

    fn remember(&self, room: Option<&str>, id: EventId) {
        let mut known = self.known.lock();
        if known[0].len() >= REMEMBERED {
            known[1] = std::mem::take(&mut known[0]);
        }
        known[0].insert(self.hasher.hash_one((room, prefix(id))));
    }

    fn knows(&self, room: &str, prefix: Prefix) -> bool {
        let (hashes, known) = (
            [Some(room), None].map(|room| self.hasher.hash_one((room, prefix))),
            self.known.lock(),
        );
        known
            .iter()
            .any(|known| hashes.iter().any(|hash| known.contains(hash)))
    }

    /// Returns `false` if the room has certainly never had one of the events.
    async fn look_up(&self, id: &str, room: &Room, mut missing: Vec<Prefix>) -> Result<bool, Error> {
        // Most references are to the newest events.
        for limit in [100, SEARCHED] {
            let (mut next, mut read) = (
                Some(Query::new([Filter::default().tag('h', [id]).limit(limit)])),
                0,
            );
            while let Some(query) = next {
                let part = self.node.store.outline(query, Detail::Positions).await?;
                for position in part.positions.into_iter().flatten() {
                    missing.retain(|missing| *missing != prefix(position.id));
                    self.remember(Some(id), position.id);
                    read += 1;
                }
                next = part.next;
            }
            if missing.is_empty() || read == SEARCHED {
                return Ok(true);
            }
        }
        self.read_removals().await?;
        let is_erased = |missing| room.erased.iter().any(|id| prefix(*id) == missing);
        Ok(missing
            .into_iter()
            .all(|missing| self.knows(id, missing) || is_erased(missing)))
    }

    async fn read_removals(&self) -> Result<(), Error> {
        let (log, mut read_to) = (self.node.store.log(), self.removals_to.lock().await);
        let end = log.end().await?;
        let mut position =
            LogPosition::new(end.epoch(), (*read_to).max(end.offset() - SEARCHED.cast_signed()));
        while position.offset() < end.offset() {
            let LogPage::Changes { changes, next, .. } =
                log.changes(Some(position), PageLimits::default()).await?
            else {
                // The log has forgotten the oldest of these removals.
                position = position.at(position.offset().midpoint(end.offset() + 1));
                continue;
            };
            for change in changes {
                if let Change::Removed(removal) = change {
                    self.remember(None, removal.id);
                }
            }
            position = next;
        }
        *read_to = end.offset();
        Ok(())
    }
}

impl fmt::Debug for TimelineReferences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TimelineReferences")
    }
}

impl Policy for TimelineReferences {
    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn reads_store(&self) -> bool {
        true
    }

    fn check(&self, OfferedEvent { event, .. }: &OfferedEvent<'_>) -> Answer {
        let rooms = self.node.part::<Rooms>();
        let id = rooms.has_records().then(|| room_of(event)).flatten();
        let Some((id, room)) = id.and_then(|id| Some((id, rooms.get(id)?))) else {
            return Answer::ACCEPT;
        };
        // The answer would tell a stranger what the room has.
        let is_secret = room.is_damaged
            || (room.is(Flag::Private) || room.is(Flag::Hidden))
                && room.rank(&event.pubkey()) == Rank::Stranger;
        if is_secret || room.about.is_deleted || is_withdrawal(event.kind()) {
            return Answer::ACCEPT;
        }
        self.remember(Some(id), event.id());
        let references = event
            .tags()
            .filter(|tag| tag.name() == "previous")
            .flat_map(|tag| tag.elements().skip(1));
        let prefixes = references
            .filter(|text| !text.is_empty())
            .map(|text| hex::decode(text.as_bytes().get(..8)?));
        let Some(mut missing) = prefixes.collect::<Option<Vec<Prefix>>>() else {
            return Answer::refuse(
                Refusal::Policy,
                "invalid: a `previous` tag must have the first 8 hexadecimal digits of ids",
            );
        };
        missing.retain(|prefix| !self.knows(id, *prefix));
        if missing.is_empty() {
            return Answer::ACCEPT;
        }
        let (previous, id) = (self.clone(), id.to_owned());
        Answer::Pending(Box::pin(async move {
            let message = match previous.look_up(&id, &room, missing).await {
                Ok(true) => return Verdict::Accept,
                Ok(false) => {
                    "invalid: a `previous` tag names an event that this group does not have".to_owned()
                }
                Err(error) => format!("error: {error}"),
            };
            Verdict::Refuse {
                reason: Refusal::Policy,
                message: message.into(),
            }
        }))
    }
}
