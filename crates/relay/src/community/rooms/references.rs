//! Refuses an event of a room whose `previous` tags name events that the relay has never had (RELAY-59).
//!
//! NIP-29 calls these tags timeline references. With them, a client names events that it has seen in the room, so that
//! its event cannot be replayed on another relay. Each reference is the first four bytes of an id, which no index can
//! look up. The policy therefore caches the prefixes of recent events, and searches the newest events for a prefix that
//! the cache lacks. If the search is inconclusive, the event is accepted.

use std::{collections::HashSet, fmt, hash::BuildHasher, hash::RandomState, sync::Arc};

use esker_events_api::{Change, Detail, Error, LogPage, LogPosition, PageLimits, Pager, Query};
use esker_nostr::{EventFields, EventId, Filter, PublicKey, hex};
use parking_lot::Mutex;

use super::{Flag, Rank, Room, Rooms, room_of};
use crate::{
    counters::Refusal,
    node::Node,
    policy::{Answer, OfferedEvent, Policy, Stage, Verdict},
    reason::PrefixedReason,
    settings::is_withdrawal,
};

/// The number of a room's newest events that are searched, and of the log's newest changes. In a room with
/// more events, an unknown reference is accepted.
const SEARCHED: u64 = 10_000;
/// The number of the author's other rooms that are searched, and of the newest events in each.
const OTHERS: usize = 100;
/// The number of prefixes in each of the cache's two generations.
const REMEMBERED: usize = 100_000;

/// The first four bytes of an id.
type Prefix = [u8; 4];

fn prefix(id: EventId) -> Prefix {
    [id.0[0], id.0[1], id.0[2], id.0[3]]
}

/// The policy that checks the `previous` tags of clients' events. Clones share the cache.
#[derive(Clone)]
pub(crate) struct TimelineReferences {
    node: Arc<Node>,
    hasher: RandomState,
    /// The cache, with its newer generation first. Each entry is the hash of a room's id and a prefix. An
    /// entry without a room is valid in every room.
    known: Arc<Mutex<[HashSet<u64>; 2]>>,
    /// The offset up to which the cache has the events of the change log.
    read_to: Arc<tokio::sync::Mutex<i64>>,
}

impl TimelineReferences {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        Self {
            node: Arc::clone(node),
            hasher: RandomState::new(),
            known: Arc::default(),
            read_to: Arc::default(),
        }
    }

    /// Caches an id's prefix for one room, or with `None` for all. When the newer generation is full, it replaces
    /// the older one.
    fn remember(&self, room: Option<&str>, id: EventId) {
        let mut known = self.known.lock();
        if known[0].len() >= REMEMBERED {
            known[1] = std::mem::take(&mut known[0]);
        }
        known[0].insert(self.hasher.hash_one((room, prefix(id))));
    }

    /// Returns `true` if the cache has the prefix, for this room or for all rooms.
    fn knows(&self, room: &str, prefix: Prefix) -> bool {
        let hashes = [Some(room), None].map(|room| self.hasher.hash_one((room, prefix)));
        let known = self.known.lock();
        known
            .iter()
            .any(|known| hashes.iter().any(|hash| known.contains(hash)))
    }

    /// Searches for the `missing` prefixes of an event by `author` in the room `id`. Returns `false` if one of them
    /// matches no event that the client could have seen.
    async fn look_up(
        &self,
        id: &str,
        room: &Room,
        author: PublicKey,
        mut missing: Vec<Prefix>,
    ) -> Result<bool, Error> {
        // Most references are to the newest events, so a short search comes before the full one.
        for limit in [100, SEARCHED] {
            let mut pager = Pager::new(Query::new([Filter::default().tag('h', [id]).limit(limit)]));
            let mut read = 0;
            let outline = |query| self.node.store.outline(query, Detail::Positions);
            while let Some(part) = pager.read(outline).await? {
                for position in part.positions.into_iter().flatten() {
                    missing.retain(|missing| *missing != prefix(position.id));
                    self.remember(Some(id), position.id);
                    read += 1;
                }
            }

            // If the search hit its limit, an older event may match, so the reference is accepted.
            if missing.is_empty() || read == SEARCHED {
                return Ok(true);
            }
        }

        // The event may have been deleted since, or belong to another of the author's rooms.
        self.read_log().await?;
        if !missing.iter().all(|missing| self.knows(id, *missing)) {
            self.read_rooms_of(author).await?;
        }

        let is_erased = |missing| room.deleted_events.iter().any(|id| prefix(*id) == missing);
        Ok(missing
            .into_iter()
            .all(|missing| self.knows(id, missing) || is_erased(missing)))
    }

    /// Caches the newest events of the author's rooms. Some clients name the events that they have seen last,
    /// in whichever room.
    async fn read_rooms_of(&self, author: PublicKey) -> Result<(), Error> {
        let rooms = self.node.part::<Rooms>().all().into_iter();
        let own = rooms
            .filter(|(_, room)| room.rank(&author) > Rank::Stranger)
            .take(OTHERS);
        let filters = own.map(|(id, _)| Filter::default().tag('h', [id]).limit(OTHERS as u64));

        let mut pager = Pager::new(Query::new(filters.collect::<Vec<_>>()));
        let outline = |query| self.node.store.outline(query, Detail::Positions);
        while let Some(part) = pager.read(outline).await? {
            for position in part.positions.into_iter().flatten() {
                self.remember(None, position.id);
            }
        }
        Ok(())
    }

    /// Caches the ids in the newest part of the change log, including those of removed events.
    async fn read_log(&self) -> Result<(), Error> {
        let log = self.node.store.log();
        let mut read_to = self.read_to.lock().await;
        let end = log.end().await?;
        let mut position =
            LogPosition::new(end.epoch(), (*read_to).max(end.offset() - SEARCHED.cast_signed()));

        while position.offset() < end.offset() {
            let LogPage::Changes { changes, next, .. } =
                log.changes(Some(position), PageLimits::default()).await?
            else {
                // The log keeps removals only for a while, and refuses a position from before the oldest that it has.
                // The search tries again halfway to the end. The `+ 1` makes it always advance.
                position = position.at(position.offset().midpoint(end.offset() + 1));
                continue;
            };
            for change in changes {
                match change {
                    Change::Removed(removal) => self.remember(None, removal.id),
                    Change::Accepted(accepted) => self.remember(None, accepted.event.id()),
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

    fn check(&self, OfferedEvent { event, client, .. }: &OfferedEvent<'_>) -> Answer {
        let rooms = self.node.part::<Rooms>();
        // Events without a client are exempt: they are copied from another relay, newest first, and so arrive before
        // the events that they name.
        let id = (rooms.has_records() && client.is_some())
            .then(|| room_of(event))
            .flatten();
        let Some((id, room)) = id.and_then(|id| Some((id, rooms.get(id)?))) else {
            return Answer::ACCEPT;
        };

        // A refusal would reveal which events the room has. A stranger must not learn that about a private or hidden
        // room, and nobody may read a room whose stored state is damaged.
        let is_secret = room.is_damaged
            || (room.is(Flag::Private) || room.is(Flag::Hidden))
                && room.rank(&event.pubkey()) == Rank::Stranger;
        if is_secret || room.about.is_deleted || is_withdrawal(event.kind()) {
            return Answer::ACCEPT;
        }

        // Later events may refer to this one.
        self.remember(Some(id), event.id());
        let references = event
            .tags()
            .filter(|tag| tag.name() == "previous")
            .flat_map(|tag| tag.elements().skip(1));
        let prefixes = references
            .filter(|text| !text.is_empty())
            .map(|text| hex::decode(text.as_bytes().get(..8)?));
        let Some(mut missing) = prefixes.collect::<Option<Vec<Prefix>>>() else {
            let reason =
                PrefixedReason::invalid("a `previous` tag must have the first 8 hexadecimal digits of ids");
            return Answer::refuse(Refusal::Policy, reason);
        };

        missing.retain(|prefix| !self.knows(id, *prefix));
        if missing.is_empty() {
            return Answer::ACCEPT;
        }

        let previous = self.clone();
        let id = id.to_owned();
        let author = event.pubkey();
        Answer::Pending(Box::pin(async move {
            let reason = match previous.look_up(&id, &room, author, missing).await {
                Ok(true) => return Verdict::Accept,
                Ok(false) => {
                    PrefixedReason::invalid("a `previous` tag names an event that this relay does not have")
                }
                Err(error) => PrefixedReason::failure(&error),
            };
            Verdict::refuse(Refusal::Policy, reason)
        }))
    }
}
