//! Reconciliations of generated sets, between two sides of this implementation and with that of others.

use std::collections::BTreeSet;

use ::negentropy::{Id, Negentropy, NegentropyStorageVector};
use esker_testing::thorough::sample;

use super::{Answer, Item, MESSAGE_MIN, Role, Set, Step, Sum, cut};
use crate::{EventId, testing::Rng};

/// A set whose items are loaded when they are needed, as those of a database are.
struct LazySet {
    set: Set,
    items: Vec<Item>,
}

impl LazySet {
    fn new(items: &BTreeSet<Item>, size: usize, hidden: &[Item]) -> Self {
        let items: Vec<Item> = items.iter().copied().collect();
        let runs = cut(&items, size);
        let sums = runs.iter().map(|(start, run)| (*start, sum(run)));
        Self {
            set: Set::of_sums(sums, hidden.to_vec()),
            items: items.clone(),
        }
    }

    fn finish(&self, step: impl Fn(&Set) -> Step) -> Answer {
        let mut set = self.set.clone();
        loop {
            match step(&set) {
                Step::Done(answer) => return answer,
                Step::Load(runs) => {
                    assert!(!runs.is_empty());
                    for run in runs {
                        let (from, to) = set.bounds(run);
                        let [from, to] =
                            [from, to].map(|bound| self.items.partition_point(|item| *item < bound));
                        set.load(run, self.items[from..to].to_vec());
                    }
                }
            }
        }
    }

    fn begin(&self, max: usize) -> Answer {
        self.finish(|set| set.begin(max))
    }

    fn answer(&self, role: Role, message: &[u8], max: usize) -> Answer {
        self.finish(|set| set.answer(role, message, max).expect("a valid message"))
    }
}

fn sum(items: &[Item]) -> Sum {
    items.iter().map(|item| Sum::of(item.id)).sum()
}

fn item(rng: &mut Rng, seconds: usize) -> Item {
    let mut id = [0; 32];
    for part in id.as_chunks_mut::<8>().0 {
        *part = rng.next_u64().to_be_bytes();
    }
    if rng.one_in(8) {
        // Some ids are neighbours.
        id[..9].fill(7);
    }
    Item {
        time: i64::try_from(rng.below(seconds)).expect("a few seconds"),
        id: EventId(id),
    }
}

/// Two sets that have much in common.
fn sets(rng: &mut Rng) -> (BTreeSet<Item>, BTreeSet<Item>) {
    let seconds = *rng.pick(&[1, 50, 1_000_000]);
    let common = *rng.pick(&[0, 10, 3_000, 12_000]);
    let common: BTreeSet<Item> = (0..common).map(|_| item(rng, seconds)).collect();
    let side = |rng: &mut Rng| {
        let mut items = common.clone();
        let most = *rng.pick(&[0, 1, 40, 6_000]);
        items.extend((0..most).map(|_| item(rng, seconds)));
        items
    };
    (side(rng), side(rng))
}

fn ids<'i>(items: impl Iterator<Item = &'i Item>) -> BTreeSet<EventId> {
    items.map(|item| item.id).collect()
}

#[test]
fn relay_11_both_sides_find_every_difference() {
    for seed in sample(0..40) {
        let mut rng = Rng::new(seed);
        let (ours, theirs) = sets(&mut rng);
        let size = *rng.pick(&[1, 50, 750]);
        let client = LazySet::new(&ours, size, &[]);
        let relay = LazySet::new(&theirs, 750, &[]);
        let max = *rng.pick(&[MESSAGE_MIN, 60_000, usize::MAX]);
        let mut have = BTreeSet::new();
        let mut need = BTreeSet::new();

        let mut next = client.begin(max).message;
        let mut rounds = 0;
        while let Some(message) = next {
            rounds += 1;
            assert!(rounds < 3_000, "seed {seed} does not end");
            let answer = relay.answer(Role::Responder, &message, max);
            let answer = answer.message.expect("a relay always answers");
            assert!(message.len().max(answer.len()) <= max, "seed {seed}");
            let step = client.answer(Role::Initiator, &answer, max);
            have.extend(step.have);
            need.extend(step.need);
            next = step.message;
        }

        assert_eq!(have, ids(ours.difference(&theirs)), "seed {seed}");
        assert_eq!(need, ids(theirs.difference(&ours)), "seed {seed}");
    }
}

fn vector(items: &BTreeSet<Item>) -> NegentropyStorageVector {
    let mut storage = NegentropyStorageVector::new();
    for item in items {
        let id = Id::from_byte_array(item.id.0);
        storage.insert(item.time.unsigned_abs(), id).expect("it is open");
    }
    storage.seal().expect("it is open");
    storage
}

#[test]
fn relay_11_a_client_that_others_wrote_finds_every_difference() {
    for seed in sample(100..130) {
        let mut rng = Rng::new(seed);
        let (ours, theirs) = sets(&mut rng);
        let relay = LazySet::new(&theirs, 750, &[]);
        let max = *rng.pick(&[MESSAGE_MIN, 60_000]);
        let mut client = Negentropy::owned(vector(&ours), max as u64).expect("a client");

        let mut have = Vec::new();
        let mut need = Vec::new();
        let mut next = Some(client.initiate().expect("a message"));
        while let Some(message) = next {
            let answer = relay.answer(Role::Responder, &message, max);
            let answer = answer.message.expect("a relay always answers");
            next = client
                .reconcile_with_ids(&answer, &mut have, &mut need)
                .expect("a valid message");
        }

        let known = |ids: Vec<Id>| -> BTreeSet<_> { ids.iter().map(|id| EventId(id.to_bytes())).collect() };
        assert_eq!(known(have), ids(ours.difference(&theirs)), "seed {seed}");
        assert_eq!(known(need), ids(theirs.difference(&ours)), "seed {seed}");
    }
}

#[test]
fn relay_11_a_relay_that_others_wrote_is_understood() {
    for seed in sample(200..230) {
        let mut rng = Rng::new(seed);
        let (ours, theirs) = sets(&mut rng);
        let client = LazySet::new(&ours, 750, &[]);
        let max = *rng.pick(&[MESSAGE_MIN, 60_000]);

        let mut have = BTreeSet::new();
        let mut need = BTreeSet::new();
        let storage = vector(&theirs);
        let mut next = client.begin(max).message;
        while let Some(message) = next {
            let mut relay = Negentropy::borrowed(&storage, max as u64).expect("a relay");
            let answer = relay.reconcile(&message).expect("a valid message");
            let step = client.answer(Role::Initiator, &answer, max);
            have.extend(step.have);
            need.extend(step.need);
            next = step.message;
        }

        assert_eq!(have, ids(ours.difference(&theirs)), "seed {seed}");
        assert_eq!(need, ids(theirs.difference(&ours)), "seed {seed}");
    }
}

#[test]
fn relay_11_only_visible_items_within_the_time_range_are_reconciled() {
    let mut rng = Rng::new(3);
    let mut items: BTreeSet<Item> = (0..5_000).map(|_| item(&mut rng, 1_000)).collect();
    // These cannot be expressed in the protocol.
    items.insert(Item::at(-1));
    items.insert(Item::at(i64::MAX));
    let since = 100;
    let until = 499;
    let hidden: Vec<Item> = items.iter().filter(|_| rng.one_in(50)).copied().collect();
    let mut lazy = LazySet::new(&items, 100, &hidden);
    let visible = items.iter().filter(|item| !hidden.contains(item));
    lazy.set = lazy.set.within(Some(since), Some(until));
    let expected = ids(visible.filter(|item| (since..=until).contains(&item.time)));

    let empty = Set::of_items(Vec::new());
    let mut need = BTreeSet::new();
    let Ok(Step::Done(mut client)) = Ok::<_, ()>(empty.begin(MESSAGE_MIN)) else {
        panic!("nothing is missing in an empty set");
    };
    while let Some(message) = client.message {
        let answer = lazy.answer(Role::Responder, &message, MESSAGE_MIN).message;
        let step = empty.answer(Role::Initiator, &answer.expect("an answer"), MESSAGE_MIN);
        let Ok(Step::Done(next)) = step else {
            panic!("nothing is missing in an empty set");
        };
        need.extend(next.need.iter().copied());
        client = next;
    }
    assert_eq!(need, expected);
}

#[test]
fn relay_11_one_message_reads_a_bounded_number_of_runs() {
    let mut rng = Rng::new(4);
    let items: BTreeSet<Item> = (0..20_000).map(|_| item(&mut rng, 1_000_000)).collect();
    let relay = LazySet::new(&items, 10, &[]);
    // Every range ends within a run.
    let mut message = super::wire::Writer::new();
    let all: Vec<Item> = items.iter().copied().collect();
    for pair in all.windows(6).step_by(5) {
        message.fingerprint(pair[0], pair[5], [0; 16]);
    }
    let Ok(Step::Load(runs)) = relay.set.answer(Role::Responder, &message.finish(), usize::MAX) else {
        panic!("nothing is loaded yet");
    };
    assert!((100..200).contains(&runs.len()), "{}", runs.len());
}

#[test]
fn relay_11_a_list_loads_no_run_beyond_its_end_if_some_are_loaded() {
    let items: Vec<Item> = (0..1_000).map(Item::at).collect();
    let mut set = LazySet::new(&items.iter().copied().collect(), 10, &[]).set;
    for (run, run_items) in items.chunks(10).enumerate().step_by(2) {
        set.load(run, run_items.to_vec());
    }

    // An empty set asks for all ids, and 104 fit into the smallest message.
    let request = LazySet::new(&BTreeSet::new(), 10, &[]).begin(MESSAGE_MIN).message;
    let step = set.answer(Role::Responder, &request.expect("a first message"), MESSAGE_MIN);
    assert_eq!(step, Ok(Step::Load(vec![1, 3, 5, 7, 9])));
}

#[test]
fn relay_11_broken_messages_are_refused() {
    let set = Set::of_items(Vec::new());
    let refused = |message: &[u8]| set.answer(Role::Responder, message, MESSAGE_MIN).is_err();
    for message in [
        &[][..],
        &[0x51],
        &[0x61, 0x80],
        &[0x61, 1],
        &[0x61, 1, 33],
        &[0x61, 0, 0, 3],
        &[0x61, 0, 0, 1, 0],
        &[0x61, 0, 0, 2, 1],
        &[
            0x61, 0, 0, 2, 0x87, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f,
        ],
        &[0x61, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f],
        &[0x61, 2, 1, 9, 0, 1, 1, 8, 0],
    ] {
        assert!(refused(message), "{message:x?}");
    }

    assert!(!refused(&[0x61, 0, 0, 0]));
    let Ok(Step::Done(answer)) = set.answer(Role::Responder, &[0x62, 9, 9, 9], MESSAGE_MIN) else {
        panic!("a later version gets an answer");
    };
    assert_eq!(answer.message.as_deref(), Some(&[0x61][..]));
    assert!(set.answer(Role::Initiator, &[0x60], MESSAGE_MIN).is_err());
}

#[test]
fn sums_are_numbers_of_256_bits() {
    let ones = [0xff; 32];
    let mut lowest_bit = [0; 32];
    lowest_bit[0] = 1;
    let one = Sum::from_parts(1, &lowest_bit);
    let all = Sum::from_parts(u64::MAX, &ones);
    assert_eq!(all + one, Sum::default());
    assert_eq!(Sum::default() - one, all);
    assert_eq!((one + all - one).total(), ones);
}
