//! Extracts the text of an event that full-text search covers (STORE-S07).
//!
//! `kinds.rs` lists the `TextPart`s of each kind. The hashtags (`t` tags) are added for every searchable kind.

use esker_nostr::{Event, EventFields as _};
use serde_json::Value;

use super::kinds::{NAMES, TextPart, parts};

/// The text by which an event is found, or `None` if its kind cannot be searched.
pub fn text(event: &Event) -> Option<String> {
    let parts = parts(event.kind());
    if parts.is_empty() {
        return None;
    }
    Some(join(parts.iter().chain(&[TextPart::Tags("t")]), event))
}

/// The names of the person, the app or the group that an event describes. They rank above any other text (STORE-S02).
pub fn name(event: &Event) -> Option<String> {
    let part = match event.kind() {
        // Profiles, channels (NIP-28), and other kinds whose content has a profile's names.
        0 | 40 | 41 | 10_100 | 31_990 => TextPart::Json(NAMES),
        // Communities (NIP-72) and groups (NIP-29).
        34_550 | 39_000 => TextPart::Tag("name"),
        _ => return None,
    };
    Some(join([part].iter(), event))
}

/// Concatenates the texts of these parts of an event, each followed by a newline.
fn join<'p>(parts: impl Iterator<Item = &'p TextPart>, event: &Event) -> String {
    let mut text = String::new();
    for part in parts {
        part.read(event, &mut |found| {
            text.push_str(found);
            text.push('\n');
        });
    }
    text
}

impl TextPart {
    /// Calls `found` with each text that this part selects from an event.
    fn read(self, event: &Event, found: &mut dyn FnMut(&str)) {
        let first = |name: &str| event.tags().find(|tag| tag.name() == name)?.value();
        let all = |name: &'static str, element: usize| {
            let tags = event.tags().filter(move |tag| tag.name() == name);
            tags.filter_map(move |tag| tag.get(element))
        };

        match self {
            Self::Json(members) => read_members(&event.content(), members, found),
            Self::Tag(name) => first(name).into_iter().for_each(found),
            Self::Either(name, other) => first(name).or_else(|| first(other)).into_iter().for_each(found),
            Self::Tags(name) => all(name, 1).for_each(found),
            Self::Labels(name) => all(name, 2).for_each(found),
            // An input is `["i", data, type]`, and only these two types are text.
            Self::Inputs => {
                for input in event.tags().filter(|tag| tag.name() == "i") {
                    if let (Some(text), Some("text" | "prompt")) = (input.get(1), input.get(2)) {
                        found(text);
                    }
                }
            }
            Self::Parameter(name) => {
                let mut parameters = event.tags().filter(|tag| tag.name() == "param");
                let parameter = parameters.find(|tag| tag.value() == Some(name));
                parameter.and_then(|tag| tag.get(2)).into_iter().for_each(found);
            }
            Self::JsonOrContent(member) if event.content().starts_with('{') => {
                read_members(&event.content(), &[member], found);
            }
            Self::Content | Self::JsonOrContent(_) => found(&event.content()),
            // Chess notation (PGN) has values in quotes and comments in braces, so every second piece is inside a pair.
            Self::Annotations => event
                .content()
                .split(['"', '{', '}'])
                .skip(1)
                .step_by(2)
                .for_each(found),
            // The header and the lines with times are left out.
            Self::Captions => event
                .content()
                .lines()
                .filter(|line| !line.contains("-->") && !line.starts_with("WEBVTT"))
                .for_each(found),
            // A zap receipt has the JSON of the zap request in its `description` tag.
            Self::ZapComment => {
                if let Some(request) = first("description") {
                    read_members(request, &["content"], found);
                }
            }
        }
    }
}

/// Calls `found` with each named member of a JSON object that is a string. Invalid JSON has no members.
fn read_members(json: &str, members: &[&str], found: &mut dyn FnMut(&str)) {
    let object = serde_json::from_str::<Value>(json).unwrap_or_default();
    for text in members.iter().filter_map(|name| object.get(name)?.as_str()) {
        found(text);
    }
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::*;

    fn text_of(kind: u16, tags: &[&[&str]], content: &str) -> Option<String> {
        let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.to_vec()).collect();
        text(&Keys::from_seed(1).sign(kind, 1, &tags, content))
    }

    #[test]
    fn store_s07_each_kind_has_its_own_text() {
        for (kind, tags, content, found) in [
            (
                1,
                &[&["subject", "tea"][..], &["t", "x"]][..],
                "hello",
                Some("tea\nhello\nx\n"),
            ),
            (1, &[], "", Some("\n")),
            (7, &[&["t", "x"]], "+", None),
            (0, &[], r#"{"displayName":"Bo"}"#, Some("Bo\n")),
            (43, &[], r#"{"reason":"spam"}"#, Some("spam\n")),
            (43, &[], "spam", Some("spam\n")),
            (64, &[], "[White \"Tal\"]\n1. e4 {bold} e5", Some("Tal\nbold\n")),
            (
                39_307,
                &[],
                "WEBVTT\n00:01.000 --> 00:02.000\nhello",
                Some("hello\n"),
            ),
            (
                30_030,
                &[&["emoji", "wave", "https://x"]],
                "encrypted",
                Some("wave\n"),
            ),
            (4, &[], "secret", None),
            (
                0,
                &[],
                r#"{"name":"bob","age":7,"about":"caf\u00e9","x":"y"}"#,
                Some("bob\ncafé\n"),
            ),
            (0, &[], "no JSON", Some("")),
            (
                11,
                &[&["subject", "old"], &["title", "new"]],
                "c",
                Some("new\nc\n"),
            ),
            (11, &[&["subject", "old"]], "c", Some("old\nc\n")),
            (1111, &[&["t", "a"], &["t", "b"], &["t"]], "c", Some("c\na\nb\n")),
            (
                1068,
                &[&["option", "1", "yes"], &["option", "2", "no"]],
                "sure?",
                Some("sure?\nyes\nno\n"),
            ),
            (
                5100,
                &[
                    &["i", "a cat", "text"],
                    &["i", "https://x", "url"],
                    &["param", "negative_prompt", "dog"],
                ],
                "",
                Some("a cat\ndog\n"),
            ),
            (
                9735,
                &[&["description", r#"{"content":"great"}"#]],
                "",
                Some("great\n"),
            ),
            (30_023, &[&["title", "T"], &["d", "t"]], "body", Some("T\nbody\n")),
        ] {
            assert_eq!(text_of(kind, tags, content).as_deref(), found, "kind {kind}");
        }
    }

    #[test]
    fn store_s07_the_table_has_all_searchable_kinds() {
        let searchable = (0..=u16::MAX).filter(|kind| !parts(*kind).is_empty());
        assert_eq!(searchable.count(), 210);
    }
}
