//! The latest arrivals in the order in which they were stored, whatever date they claim (RELAY-62). The console uses
//! them to show waves of spam. They are kept only in memory.
//!
//! A bot typically posts one text under many new keys. So each arrival has a fingerprint of its text, and a background
//! service *looks up* each author in the store, to learn whether the key is new.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    net::IpAddr,
};

use esker_nostr::{Event, EventFields, EventId, PublicKey, kind};
use parking_lot::Mutex;

/// The number of arrivals that a node remembers.
pub(crate) const REMEMBERED: usize = 50_000;

/// The bytes of an event's content that are compared.
const COMPARED_BYTES: usize = 256;

/// The fewest letters that count as a text.
const LETTERS_MIN: usize = 12;

/// A stored event.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) offset: i64,
    /// The time at which it was stored.
    pub(crate) at: i64,
    pub(crate) author: PublicKey,
    /// The [`fingerprint`] of its content.
    pub(crate) text: Option<u64>,
    /// False if only some readers see it.
    pub(crate) is_public: bool,
    /// The [`prefix`] of its id.
    id: u64,
}

impl Arrival {
    pub(crate) fn new(event: &Event, offset: i64, at: i64, is_public: bool) -> Self {
        // Reposts of one note have the same content by nature.
        let has_text =
            is_public && !matches!(event.kind(), kind::CONTACTS | kind::REPOST | kind::GENERIC_REPOST);
        Self {
            offset,
            at,
            author: event.pubkey(),
            text: has_text.then(|| fingerprint(&event.content())).flatten(),
            is_public,
            id: prefix(event.id().0),
        }
    }
}

/// The first eight bytes of an id or a key, which are enough to tell arrivals apart.
fn prefix(bytes: [u8; 32]) -> u64 {
    u64::from_le_bytes(bytes.as_chunks().0[0])
}

/// A number that is equal for texts that differ only in ASCII case, punctuation and words with digits, as the notes of a bot do.
fn fingerprint(content: &str) -> Option<u64> {
    let start = &content.as_bytes()[..content.len().min(COMPARED_BYTES)];
    let words = start.split(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric());
    let letters = words
        .filter(|word| !word.iter().any(u8::is_ascii_digit))
        .flatten();

    // A fast multiplicative hash, with the multiplier of `FxHash`.
    let (hash, count) = letters.fold((0_u64, 0), |(hash, count), letter| {
        let mixed = hash.rotate_left(5) ^ u64::from(letter.to_ascii_lowercase());
        (mixed.wrapping_mul(0x517c_c1b7_2722_0a95), count + 1)
    });
    (count >= LETTERS_MIN).then_some(hash)
}

/// The arrivals that one node remembers, with what it knows about their senders and authors.
#[derive(Default)]
pub(crate) struct Arrivals {
    stored: Mutex<ArrivalIndex>,
    /// For each event that a client sent to this node, the prefix of its id and the client's address, oldest first.
    senders: Mutex<VecDeque<(u64, IpAddr)>>,
    /// The authors who were looked up. The value is the time of an author's first arrival if the key is new, and `None`
    /// if the store had earlier events of it.
    pub(crate) first_seen: Mutex<HashMap<PublicKey, Option<i64>>>,
}

#[derive(Default)]
struct ArrivalIndex {
    by_offset: BTreeMap<i64, Arrival>,
    /// The offset of each arrival, by the prefix of its id.
    offsets: HashMap<u64, i64>,
    /// The offsets of the public arrivals whose authors may not have been looked up, in the order in which they were added.
    unchecked: VecDeque<i64>,
}

impl Arrivals {
    /// Remembers an arrival, and forgets the oldest if there are more than `REMEMBERED`.
    pub(crate) fn add(&self, arrival: Arrival) {
        let mut stored = self.stored.lock();
        if arrival.is_public {
            if stored.unchecked.len() == REMEMBERED {
                stored.unchecked.pop_front();
            }
            stored.unchecked.push_back(arrival.offset);
        }

        stored.offsets.insert(arrival.id, arrival.offset);
        stored.by_offset.entry(arrival.offset).or_insert(arrival);
        if stored.by_offset.len() > REMEMBERED
            && let Some((_, oldest)) = stored.by_offset.pop_first()
        {
            stored.offsets.remove(&oldest.id);
        }
    }

    pub(crate) fn remove(&self, id: EventId) {
        let mut stored = self.stored.lock();
        if let Some(offset) = stored.offsets.remove(&prefix(id.0)) {
            stored.by_offset.remove(&offset);
        }
    }

    /// Notes that a client of this node has sent an event.
    pub(crate) fn sent(&self, id: EventId, address: IpAddr) {
        let mut senders = self.senders.lock();
        if senders.len() == REMEMBERED {
            senders.pop_front();
        }
        senders.push_back((prefix(id.0), address));
    }

    /// Picks up to `most` authors who were not looked up yet, those with the latest public arrivals first. Returns the oldest
    /// arrival of each. An arrival can cause a look-up only once.
    pub(crate) fn take_unknown(&self, most: usize) -> Vec<Arrival> {
        let mut first_seen = self.first_seen.lock();
        let mut stored = self.stored.lock();

        // Forget the authors whose arrivals are all forgotten. The margin of an eighth keeps this scan rare.
        if first_seen.len() > REMEMBERED + REMEMBERED / 8 {
            let present: HashSet<_> = stored
                .by_offset
                .values()
                .map(|arrival| prefix(arrival.author.0))
                .collect();
            first_seen.retain(|key, _| present.contains(&prefix(key.0)));
        }

        let mut unknown = HashSet::new();
        while unknown.len() < most
            && let Some(offset) = stored.unchecked.pop_back()
        {
            let author = stored.by_offset.get(&offset).map(|arrival| arrival.author);
            unknown.extend(author.filter(|author| !first_seen.contains_key(author)));
        }

        // Commits wait for this lock, so a binary search rules out most arrivals without hashing their keys.
        let mut prefixes: Vec<_> = unknown.iter().map(|author| prefix(author.0)).collect();
        prefixes.sort_unstable();

        // The scan runs from the oldest arrival, and `remove` succeeds only for each author's first.
        let is_oldest = |arrival: &&Arrival| {
            prefixes.binary_search(&prefix(arrival.author.0)).is_ok() && unknown.remove(&arrival.author)
        };

        stored
            .by_offset
            .values()
            .filter(is_oldest)
            .take(prefixes.len())
            .copied()
            .collect()
    }

    /// The arrivals, the newest first.
    pub(crate) fn all(&self) -> Vec<Arrival> {
        self.stored.lock().by_offset.values().rev().copied().collect()
    }

    /// Returns a function that finds an arrival's IP address, if this node got the event from a client.
    pub(crate) fn senders(&self) -> impl Fn(&Arrival) -> Option<IpAddr> + use<> {
        let senders = self.senders.lock().clone();
        let senders: HashMap<_, _> = senders.into_iter().collect();
        move |arrival| senders.get(&arrival.id).copied()
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::{EventFields as _, Keys};

    use super::{Arrival, Arrivals, REMEMBERED, fingerprint};

    #[test]
    fn relay_62_texts_that_differ_only_in_numbers_and_punctuation_are_the_same() {
        let spam = fingerprint("Win free coins at spam.example/a1b2, offer 17");
        assert!(spam.is_some());
        assert_eq!(fingerprint("win FREE coins at spam.example/9xy! Offer 204"), spam);
        assert_ne!(fingerprint("Win free boats at spam.example/a1b2, offer 17"), spam);
        assert_eq!(fingerprint("Good morning"), None);
        assert_ne!(
            fingerprint("おはようございます"),
            fingerprint("おやすみなさいませ")
        );
    }

    #[test]
    fn relay_62_unknown_authors_are_looked_up_once_by_their_oldest_arrival() {
        let arrivals = Arrivals::default();
        let authors = [
            (1, false),
            (2, true),
            (3, true),
            (4, false),
            (1, true),
            (5, true),
            (3, true),
        ];
        for (offset, (seed, is_public)) in (1..).zip(authors) {
            let event = Keys::from_seed(seed).sign::<&str>(1, offset, &[], "");
            arrivals.add(Arrival::new(&event, offset, 0, is_public));
        }
        arrivals
            .first_seen
            .lock()
            .insert(Keys::from_seed(5).public(), None);
        for expected in [&[1, 3][..], &[2], &[]] {
            let taken = arrivals.take_unknown(2);
            assert_eq!(
                taken.iter().map(|arrival| arrival.offset).collect::<Vec<_>>(),
                expected
            );
            arrivals
                .first_seen
                .lock()
                .extend(taken.iter().map(|arrival| (arrival.author, None)));
        }
    }

    #[test]
    fn relay_62_a_node_forgets_the_oldest_arrivals_and_removed_ones() {
        let arrivals = Arrivals::default();
        let event = Keys::from_seed(1).sign(1, 1, &[vec!["t", ""]], "");
        let first = Arrival::new(&event, 0, 0, true);
        for offset in 1..=REMEMBERED as u64 + 5 {
            arrivals.add(Arrival {
                offset: offset.cast_signed(),
                id: offset,
                ..first
            });
            arrivals.sent(event.id(), [127, 0, 0, 1].into());
        }
        arrivals.add(Arrival::new(&event, i64::MAX, 0, true));
        arrivals.remove(event.id());
        let all = arrivals.all();
        assert_eq!((all.len(), all[all.len() - 1].offset), (REMEMBERED - 1, 7));
        assert_eq!(arrivals.stored.lock().offsets.len(), all.len());
        assert_eq!(arrivals.stored.lock().unchecked.len(), REMEMBERED);
        assert_eq!(arrivals.senders.lock().len(), REMEMBERED);
    }
}
