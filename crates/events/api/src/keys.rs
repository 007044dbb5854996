//! The keys under which the SQLite and PostgreSQL engines index events. There are two sorts:
//!
//! - A *lookup key* is an `i64` that is made from an id, an author, a tag or an address. Different values may share
//!   one, so an engine compares each candidate with the event itself (STORE-F06). The lookup keys of tags and addresses
//!   are hashes, which are seeded with the store's random `Secret`. In this file, a plain "key" is a lookup key.
//! - A *sort key* ([`Key`]) orders the events within an index.
//!
//! A *long* tag name is one that is not a single letter.

use std::hash::Hasher;

use esker_nostr::{Event, EventFields, EventId, PublicKey, TagCondition, kind};
use siphasher::sip::SipHasher13;

use crate::{Address, Position, Targets, audience};

/// An event's sort key as the index tables hold it. Larger comes first: `id_order` is the id's first 64 bits, inverted.
/// A scan backwards through an index therefore gives the newest first and, at equal times, ids ascending (STORE-F08).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// `created_at`, or an earlier time for an event with an audience (STORE-A04).
    pub time: i64,
    /// The id's first 64 bits, inverted.
    pub id_order: i64,
    /// The event's sequence number: its offset in the change log.
    pub seq: i64,
}

impl Key {
    /// The upper bound of all sort keys.
    pub const TOP: Self = Self {
        time: i64::MAX,
        id_order: i64::MAX,
        seq: i64::MAX,
    };

    /// Returns the sort key of an event.
    pub fn of(event: &impl EventFields, seq: i64) -> Self {
        Self {
            time: audience::indexed_time(event),
            id_order: id_order(event.id()),
            seq,
        }
    }

    /// Returns the sort key with the event's real `created_at`, so that both halves of an index can be compared.
    #[must_use]
    pub fn in_order(self) -> Self {
        let time = audience::created_at(self.time);
        Self { time, ..self }
    }

    /// Returns the largest sort key that an event after `position` in a result may have. Ids with the same first 64
    /// bits are included, so the caller must compare whole ids.
    pub fn after(position: Position) -> Self {
        Self {
            time: position.created_at,
            id_order: id_order(position.id),
            seq: i64::MAX,
        }
    }

    /// Returns the last position that an event with this sort key can have. The unknown bytes of the id are all `0xff`.
    pub fn position(self) -> Position {
        let mut id = [0xff; 32];
        id[..8].copy_from_slice(&id_prefix(self.id_order));
        Position {
            created_at: self.in_order().time,
            id: EventId(id),
        }
    }

    /// Returns `true` if two events have the same `created_at` and `id_order`, so that only their whole ids tell which
    /// comes first.
    pub fn same_sort_key(self, other: Self) -> bool {
        self.id_order == other.id_order && self.in_order().time == other.in_order().time
    }
}

/// Flipping this bit maps unsigned numbers to signed ones in the same order. Databases store only signed integers.
const SIGN: u64 = 1 << 63;

fn first_eight(bytes: &[u8; 32]) -> u64 {
    let mut first = [0; 8];
    first.copy_from_slice(&bytes[..8]);
    u64::from_be_bytes(first)
}

/// Returns the `id_order` of an id, which is larger for lower ids.
pub fn id_order(id: EventId) -> i64 {
    (!first_eight(&id.0) ^ SIGN).cast_signed()
}

/// Returns the first eight bytes of the ids with this `id_order`.
pub(crate) fn id_prefix(id_order: i64) -> [u8; 8] {
    (!id_order.cast_unsigned() ^ SIGN).to_be_bytes()
}

/// An id's key in the index that it shares with tags and authors. All ids lie in one sixteenth of the range of keys,
/// so that lookups by id touch fewer pages.
pub fn id(id: EventId) -> i64 {
    // The shift leaves a value in `-2^59..2^59`. The subtraction moves that range down to begin at `i64::MIN`.
    (id_order(id) >> 4) - (15 << 59)
}

/// An author's key: the first 64 bits of the public key.
pub fn author(pubkey: PublicKey) -> i64 {
    first_eight(&pubkey.0).cast_signed()
}

/// The 128-bit seed of the store's hashes. It is secret, so that nobody can construct collisions (STORE-F06).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Secret(u64, u64);

impl From<[u8; 16]> for Secret {
    fn from(secret: [u8; 16]) -> Self {
        let (halves, _) = secret.as_chunks::<8>();
        Self(u64::from_be_bytes(halves[0]), u64::from_be_bytes(halves[1]))
    }
}

impl Secret {
    fn hash(self, parts: &[&[u8]]) -> i64 {
        let mut hasher = SipHasher13::new_with_keys(self.0, self.1);
        for part in parts {
            // The length distinguishes ("ab", "c") from ("a", "bc").
            hasher.write_u64(part.len() as u64);
            hasher.write(part);
        }
        hasher.finish().cast_signed()
    }

    /// Returns the key of a tag's name and value.
    pub fn tag(self, name: char, value: &str) -> i64 {
        self.hash(&[name.encode_utf8(&mut [0; 4]).as_bytes(), value.as_bytes()])
    }

    /// Returns the *pair key* of a tag and the event's author. It serves filters that name both, such as those for a
    /// conversation between two people.
    pub fn tag_of(self, name: char, value: &str, author: PublicKey) -> i64 {
        self.hash(&[
            name.encode_utf8(&mut [0; 4]).as_bytes(),
            value.as_bytes(),
            &author.0,
        ])
    }

    /// Returns the key of an address.
    pub fn address(self, address: &Address) -> i64 {
        self.hash(&[
            b"address",
            &address.kind.to_be_bytes(),
            &address.pubkey.0,
            address.identifier.as_bytes(),
        ])
    }

    /// Returns a 16-bit hash of an author's whole public key, which is never 0. It tells apart authors whose lookup
    /// keys are equal.
    pub fn author_mark(self, author: PublicKey) -> u16 {
        let [first, second, ..] = self.hash(&[b"author", &author.0]).to_be_bytes();
        u16::from_be_bytes([first, second]).max(1)
    }

    /// Returns the keys of an event's tags with one-letter names, including the pair keys, sorted and distinct.
    pub fn tags(self, event: &impl EventFields) -> Vec<i64> {
        distinct(|each| self.letter_tags(event, true, each))
    }

    /// Returns the keys of an event's tags whose long names are wanted, sorted and distinct.
    pub fn long_tags(self, event: &impl EventFields, is_wanted: impl Fn(&str) -> bool) -> Vec<i64> {
        distinct(|each| self.each_long_tag(event, is_wanted, each))
    }

    /// Calls `each` with the key and the value of each tag whose long name is wanted.
    pub(crate) fn each_long_tag(
        self,
        event: &impl EventFields,
        is_wanted: impl Fn(&str) -> bool,
        each: EachTag<'_>,
    ) {
        // The closure returns `false`, so that every tag is visited.
        event.any_long_tag(&mut |name, value| {
            if is_wanted(name) {
                each(
                    self.tag(TagCondition::LONG, &TagCondition::long_value(name, value)),
                    value,
                );
            }
            false
        });
    }

    /// Calls `each` with the key and the value of each tag whose name is a letter. With `with_author`, it also passes
    /// the tag's pair key, if `has_pair_keys` allows one.
    ///
    /// An event with an audience also gets pseudo tags (`audience::names`), under which the index lists it for its
    /// room.
    pub(crate) fn letter_tags(self, event: &impl EventFields, with_author: bool, each: EachTag<'_>) {
        let kind = event.kind();
        let author = event.pubkey();
        // An author has few events of a replaceable or addressable kind, and the index by author finds them. So only
        // the other kinds need pair keys.
        let paired = with_author && has_pair_keys(kind);
        let replaceable = kind::is_replaceable(kind);

        // The closure returns `false`, so that `any_tag` visits every tag.
        let mut give = |name: char, value: &str| {
            // `any_tag` reports an empty `d` tag for every replaceable event. That tag needs no key, because the index
            // by kind finds the same events.
            if replaceable && name == 'd' && value.is_empty() {
                return false;
            }
            each(self.tag(name, value), value);
            if paired {
                each(self.tag_of(name, value, author), value);
            }
            false
        };

        event.any_tag(&mut give);
        for name in audience::names(event) {
            give(audience::TAG, &name);
        }
    }

    /// Returns the keys of the events and addresses that a deletion request (kind 5) names. Other kinds have none.
    pub fn targets(self, event: &Event) -> Vec<i64> {
        let Targets { ids, addresses } = Targets::of(event);
        let ids = ids.iter().map(|id| self.deleted_id(*id));
        ids.chain(addresses.iter().map(|address| self.deleted_address(address)))
            .collect()
    }

    /// Returns the key under which the deletion requests for this id are found.
    pub fn deleted_id(self, id: EventId) -> i64 {
        self.hash(&[b"deleted id", &id.0])
    }

    /// Returns the key under which the deletion requests for this address are found.
    pub fn deleted_address(self, address: &Address) -> i64 {
        self.hash(&[
            b"deleted",
            &address.kind.to_be_bytes(),
            &address.pubkey.0,
            address.identifier.as_bytes(),
        ])
    }
}

/// A callback that takes the key of a tag, and its value.
pub type EachTag<'e> = &'e mut dyn FnMut(i64, &str);

/// Collects the keys that a function passes to its callback, sorted and without duplicates.
pub(crate) fn distinct(give: impl FnOnce(EachTag<'_>)) -> Vec<i64> {
    let mut keys = Vec::new();
    give(&mut |key, _| keys.push(key));
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// True if events of this kind have keys for tag and author together.
pub fn has_pair_keys(kind: u16) -> bool {
    !kind::is_replaceable(kind) && !kind::is_addressable(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(first: u8) -> EventId {
        let mut id = [0; 32];
        id[0] = first;
        EventId(id)
    }

    #[test]
    fn store_f08_keys_order_as_positions_do() {
        let positions = [
            (5, id(0)),
            (5, id(1)),
            (5, id(0x80)),
            (5, id(0xff)),
            (4, id(0)),
            (-1, id(9)),
        ];
        for pair in positions.windows(2) {
            let [first, second] = [0, 1].map(|n| Position {
                created_at: pair[n].0,
                id: pair[n].1,
            });
            assert!(first < second);
            assert!(
                Key::after(first) > Key::after(second),
                "{first:?} stands before {second:?}"
            );
        }
    }

    #[test]
    fn the_keys_of_ids_take_the_lowest_sixteenth() {
        let last = super::id(EventId([0xff; 32]));
        let first = super::id(EventId([0; 32]));
        assert_eq!((last, first), (i64::MIN, i64::MIN + (1 << 60) - 1));
    }

    #[test]
    fn a_keys_position_is_the_last_with_its_sort_key() {
        let position = Position {
            created_at: 7,
            id: id(0x81),
        };
        let last = Key::after(position).position();
        assert!(position < last);
        assert_eq!(last.id.0[..8], position.id.0[..8]);
        assert!(Key::after(last).same_sort_key(Key::after(position)));
    }
}
