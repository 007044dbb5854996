//! The kinds that can be searched, and the text of each (STORE-S07). It is the text of the Quartz event store.

use esker_nostr::{Event, EventFields as _};
use serde_json::Value;

/// A part of an event's text.
#[derive(Debug, Clone, Copy)]
enum Part {
    /// The content.
    Content,
    /// These members of the JSON object that the content is.
    Json(&'static [&'static str]),
    /// The value of the first tag of this name.
    Tag(&'static str),
    /// The value of the first tag of one of these names, the first name preferred.
    Either(&'static str, &'static str),
    /// The values of all tags of this name.
    Tags(&'static str),
    /// The labels of all tags of this name, which follow the values.
    Labels(&'static str),
    /// The texts that a job works on (NIP-90).
    Inputs,
    /// The value of a job's parameter (NIP-90).
    Parameter(&'static str),
    /// The comment of the zap request in a receipt (NIP-57).
    ZapComment,
}

use Part::{Content, Either, Inputs, Json, Labels, Parameter, Tag, Tags, ZapComment};

/// The parts of the text of each kind. Other kinds cannot be searched: reactions, reposts, lists of relays and keys, encrypted
/// messages.
fn parts(kind: u16) -> &'static [Part] {
    match kind {
        0 => &[Json(PROFILE)],
        1 | 1618 | 1621 => &[Tag("subject"), Content],
        9
        | 14
        | 24
        | 42
        | 1312
        | 1315
        | 1617
        | 1622
        | 1630..=1633
        | 1808
        | 2004
        | 3302
        | 8333
        | 9321
        | 9734
        | 9736
        | 9737
        | 11_871
        | 30_315
        | 31_871..=31_873
        | 31_925
        | 38_000
        | 40_002
        | 40_100
        | 45_001
        | 45_003
        | 48_106 => &[Content],
        11 => &[Either("title", "subject"), Content],
        20..=22 | 1301 | 1313 | 2003 | 30_055 | 30_817 | 31_924 | 33_401 | 33_863 | 34_235 | 34_236 => {
            &[Tag("title"), Content]
        }
        40 | 41 => &[Json(&["name", "about", "picture"])],
        54 | 34_139 => &[Tag("title"), Tag("description"), Content],
        1010 => &[Content, Tag("summary")],
        1063 | 9041 => &[Tag("summary"), Content],
        1065 | 1163 => &[Tag("summary")],
        1068 => &[Content, Labels("option")],
        1111 | 1311 => &[Content, Tags("t")],
        1337 | 30_009 | 30_617 => &[Tag("name"), Tag("description"), Content],
        1985 => &[Content, Tags("l")],
        2473 | 12_473 => &[Tag("alt"), Tags("n")],
        5050 | 5250 | 5302 | 5303 => &[Inputs],
        5100 => &[Inputs, Parameter("negative_prompt")],
        5129
        | 10_154
        | 15_128
        | 15_129
        | 30_002
        | 30_004..=30_006
        | 30_063
        | 30_267
        | 35_128
        | 35_129
        | 39_089
        | 39_092 => &[Tag("title"), Tag("description")],
        6969 => &[Content, Labels("poll_option")],
        9002 => &[Tag("name"), Tag("about"), Tags("t")],
        9735 => &[ZapComment],
        9802 => &[Tag("comment"), Tag("context"), Content],
        10_003 | 30_001 => &[Tag("title")],
        10_100 => &[Json(&["name", "display_name"])],
        30_000 | 30_003 => &[Either("title", "name"), Tag("description")],
        30_015 => &[Tag("title"), Tag("description"), Tags("t")],
        30_017 => &[Json(&["name", "description"])],
        30_018 | 30_020 => &[Json(&["name", "description"]), Tags("t")],
        30_019 => &[Json(&["name", "about"])],
        30_023 | 30_296 | 30_297 | 30_311 | 30_402 | 30_818 | 31_922 | 31_923 => {
            &[Tag("title"), Tag("summary"), Content]
        }
        30_030 => &[Either("title", "name"), Tag("description"), Content],
        30_054 => &[Tag("title"), Tag("description"), Content, Tags("t")],
        30_175 => &[Json(&["display_name", "system_prompt"])],
        30_176 => &[Json(&["name", "description", "instructions"])],
        30_177 => &[Json(&["name", "system_prompt"])],
        30_312 => &[Either("title", "room"), Tag("summary"), Content],
        30_313 => &[Tag("title"), Tag("summary")],
        30_382 => &[Tag("petname"), Tag("summary"), Tags("t")],
        30_620 => &[Tag("name"), Content],
        31_337 => &[Tag("subject")],
        31_990 => &[Json(PROFILE), Json(&["username", "image"])],
        32_267 => &[Tag("name"), Tag("summary"), Content],
        34_550 => &[Tag("name"), Tag("description"), Tag("rules"), Content],
        36_787 => &[Tag("title"), Tag("artist"), Tag("album"), Content],
        38_192 => &[Tag("alt"), Tag("title"), Tag("region"), Tag("filename")],
        38_383 => &[Tag("name"), Tag("f"), Tag("pm")],
        39_000 => &[Tag("name"), Tag("about")],
        39_701 => &[Tag("title"), Content],
        _ => &[],
    }
}

const PROFILE: &[&str] = &[
    "name",
    "display_name",
    "about",
    "nip05",
    "lud06",
    "lud16",
    "website",
    "picture",
    "banner",
];

/// The text by which an event is found, or `None` if its kind cannot be searched.
pub fn text(event: &Event) -> Option<String> {
    let parts = parts(event.kind());
    if parts.is_empty() {
        return None;
    }
    let mut text = String::new();
    for part in parts {
        part.read(event, &mut |found| {
            text.push_str(found);
            text.push('\n');
        });
    }
    Some(text)
}

impl Part {
    fn read(self, event: &Event, found: &mut dyn FnMut(&str)) {
        let first = |name: &str| event.tags().find(|tag| tag.name() == name)?.value();
        let all = |name: &'static str, element: usize| {
            let tags = event.tags().filter(move |tag| tag.name() == name);
            tags.filter_map(move |tag| tag.get(element))
        };
        match self {
            Self::Content => found(&event.content()),
            Self::Json(members) => read_members(&event.content(), members, found),
            Self::Tag(name) => first(name).into_iter().for_each(found),
            Self::Either(name, other) => first(name).or_else(|| first(other)).into_iter().for_each(found),
            Self::Tags(name) => all(name, 1).for_each(found),
            Self::Labels(name) => all(name, 2).for_each(found),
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
            Self::ZapComment => {
                if let Some(request) = first("description") {
                    read_members(request, &["content"], found);
                }
            }
        }
    }
}

/// Reads members of a JSON object that are texts. Anything else has none.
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
                Some("tea\nhello\n"),
            ),
            (1, &[], "", Some("\n")),
            (7, &[], "+", None),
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
        assert_eq!(searchable.count(), 127);
    }
}
