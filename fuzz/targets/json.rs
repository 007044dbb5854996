//! The JSON scanner accepts only JSON, and all JSON that is not nested too deeply.
#![no_main]

use esker_nostr::testing::fuzz::is_json;
use serde::de::IgnoredAny;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if is_json(text) {
        serde_json::from_str::<IgnoredAny>(text).expect("the scanner accepted it");
    } else if text.matches(['[', '{']).count() < 64 {
        let parsed = serde_json::from_str::<serde_json::Value>(text);
        assert!(parsed.is_err(), "the scanner refused JSON");
    }
});
