//! Any text is a search and can be searched, and a text is found by its own words.
#![no_main]

use esker_events_api::search::{self, Expression, Words};
use esker_nostr::{PublicKey, testing::unsigned};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let words = Words::of(text);
    if let Ok(Some(search)) = Expression::parse(text) {
        search.matches(&words);
    }
    if !search::words(text).is_empty()
        && let Ok(Some(phrase)) = Expression::parse(&format!("^\"{}\"", text.replace('"', " ")))
    {
        assert!(phrase.matches(&Words::of(&text.replace('"', " "))));
    }
    // The content of a profile is JSON, and that of a note is prose.
    for kind in [0, 1] {
        search::text(&unsigned(
            PublicKey([7; 32]),
            kind,
            0,
            &[vec!["title", text]],
            text,
        ));
    }
});
