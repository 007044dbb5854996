//! Any text is either a configuration of strfry, or refused with one of its lines.
#![no_main]

#[path = "../../crates/esker/src/config/foreign/strfry.rs"]
mod strfry;

/// What the parser returns for each value.
struct Entry {
    name: String,
    value: serde_json::Value,
    line: Option<usize>,
}

libfuzzer_sys::fuzz_target!(|text: &str| {
    let lines = 1..=text.lines().count().max(1);
    match strfry::parse(text) {
        Ok(entries) => assert!(
            entries
                .iter()
                .all(|entry| entry.line.is_some_and(|line| lines.contains(&line)))
        ),
        Err((line, _)) => assert!(lines.contains(&line)),
    }
});
