//! What `sync` and mirrors read from another relay: any text is safe, and no event of a valid message is missed or changed.
#![no_main]

#[allow(dead_code)]
#[path = "../../crates/events/sync/src/relay_message.rs"]
mod relay_message;

use esker_support::redact;

use serde_json::Value;

use crate::relay_message::RelayMessage;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let answer = RelayMessage::parse(text);
    if let Ok(message) = serde_json::from_str::<Value>(text)
        && message[0] == "EVENT"
        && message[2].is_object()
    {
        let RelayMessage::Event(_, event) = answer else {
            panic!("the event was missed: {answer:?}");
        };
        assert_eq!(serde_json::from_slice::<Value>(&event).unwrap(), message[2]);
    }
});
