//! Events with any fields survive being written and parsed. The fuzzer cannot guess an id, so this target computes it.
#![no_main]

use esker_nostr::{
    Event, PublicKey,
    testing::{fuzz::check, unsigned},
};
use serde_json::{Value, json};

libfuzzer_sys::fuzz_target!(|fields: (u16, u32, Vec<Vec<&str>>, &str)| {
    let (kind, created_at, mut tags, content) = fields;
    // The parser refuses a tag without a name.
    tags.retain(|tag| !tag.is_empty());
    let event = unsigned(PublicKey([7; 32]), kind, created_at.into(), &tags, content);
    check(event.json(), &[]).unwrap();

    let value: Value = serde_json::from_slice(event.json()).unwrap();
    assert_eq!(
        (&value["tags"], &value["content"]),
        (&json!(tags), &json!(content))
    );
    // Another program orders the fields differently, and adds white space.
    assert_eq!(Event::parse(format!("{value:#}").as_bytes()).unwrap(), event);
});
