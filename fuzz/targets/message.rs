//! The parsers of client messages, events and filters keep the properties that `testing::fuzz` checks.
#![no_main]

use std::sync::LazyLock;

use esker_nostr::{
    Event,
    testing::{self, Rng, fuzz::check},
};

static EVENTS: LazyLock<[Event; 3]> =
    LazyLock::new(|| [1, 2, 3].map(|seed| testing::event(&mut Rng::new(seed))));

libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input, &*EVENTS).unwrap());
