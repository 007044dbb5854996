//! Both sides of a reconciliation answer any message within their size limit, and with a valid message.
#![no_main]

use std::{collections::HashSet, sync::LazyLock};

use esker_nostr::{
    EventId,
    negentropy::{Answer, Item, MESSAGE_MIN, NegentropyError, Role, Set, Step},
};

/// More than one run of items, with many in the same second and with ids that share their beginning.
static ITEMS: LazyLock<Vec<Item>> = LazyLock::new(|| {
    let item = |number: u16| {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&number.wrapping_mul(40_503).to_be_bytes());
        Item {
            time: (number / 20).into(),
            id: EventId(id),
        }
    };
    (0..1600).map(item).collect()
});
static IDS: LazyLock<HashSet<EventId>> = LazyLock::new(|| ITEMS.iter().map(|item| item.id).collect());
static SETS: LazyLock<[Set; 2]> = LazyLock::new(|| [Set::of_items(ITEMS.clone()), Set::of_items(Vec::new())]);

fn answer(set: &Set, role: Role, message: &[u8]) -> Result<Answer, NegentropyError> {
    match set.answer(role, message, MESSAGE_MIN)? {
        Step::Done(answer) => Ok(answer),
        Step::Load(_) => panic!("all items are loaded"),
    }
}

libfuzzer_sys::fuzz_target!(|message: &[u8]| {
    for (role, other) in [
        (Role::Responder, Role::Initiator),
        (Role::Initiator, Role::Responder),
    ] {
        for set in &*SETS {
            let Ok(ours) = answer(set, role, message) else {
                continue;
            };
            assert!(ours.have.iter().all(|id| IDS.contains(id)));
            if let Some(message) = ours.message {
                assert!(message.len() <= MESSAGE_MIN);
                answer(&SETS[1], other, &message).expect("our own message is valid");
            }
        }
    }
});
