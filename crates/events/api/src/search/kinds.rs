//! The event kinds that full-text search covers, and which parts of each event are searched (STORE-S07).
//!
//! The table follows the event store of Quartz, a Nostr library in Kotlin. `text.rs` extracts the parts from an event.

/// A part of an event's text.
#[derive(Debug, Clone, Copy)]
pub(super) enum TextPart {
    /// The content.
    Content,
    /// These members of the content, which is a JSON object.
    Json(&'static [&'static str]),
    /// The value of the first tag of this name.
    Tag(&'static str),
    /// The value of the first tag of one of these names, the first name preferred.
    Either(&'static str, &'static str),
    /// The values of all tags of this name.
    Tags(&'static str),
    /// The third element of all tags of this name, such as `yes` in `["option", "1", "yes"]`.
    Labels(&'static str),
    /// The text inputs in the `i` tags of a request to a data vending machine (NIP-90).
    Inputs,
    /// The value of a job's parameter (NIP-90).
    Parameter(&'static str),
    /// The comment of the zap request in a receipt (NIP-57).
    ZapComment,
    /// This member if the content is a JSON object, and otherwise the content.
    JsonOrContent(&'static str),
    /// The values and the comments of a game of chess in PGN, without its moves.
    Annotations,
    /// The lines of captions, without their times.
    Captions,
}

use TextPart::{
    Annotations, Captions, Content, Either, Inputs, Json, JsonOrContent, Labels, Parameter, Tag, Tags,
    ZapComment,
};

/// The names in a profile. NIP-24 deprecates the last two, but apps still write them.
pub(super) const NAMES: &[&str] = &["name", "display_name", "displayName", "username"];
/// The other searchable members of a profile.
const PROFILE: &[&str] = &["about", "nip05", "lud06", "lud16", "website", "picture", "banner"];

/// The parts of the text of each kind, besides its hashtags. Other kinds cannot be searched: reactions, reposts, lists of relays
/// and keys, encrypted messages.
#[rustfmt::skip]
pub(super) fn parts(kind: u16) -> &'static [TextPart] {
    match kind {
        0 => &[Json(NAMES), Json(PROFILE)],
        1 | 14 | 1618 | 1621 => &[Tag("subject"), Content],
        5 | 9 | 24 | 42 | 62 | 818 | 1111 | 1311 | 1312 | 1315 | 1617 | 1622 | 1624 | 1630..=1633 | 1808 | 2004 | 3302
        | 7516 | 8002 | 8003 | 8333 | 9021 | 9022 | 9035 | 9036 | 9321 | 9734 | 9736 | 9737 | 11_871 | 30_066 | 30_068
        | 30_315 | 31_555 | 31_871..=31_873 | 31_925 | 31_987 | 34_259 | 40_002 | 40_003 | 40_006 | 40_007
        | 40_100 | 42_000 | 43_001..=43_006 | 45_001 | 45_003 | 46_030 | 46_031 | 48_106 => &[Content],
        11 => &[Either("title", "subject"), Content],
        15 | 1163 => &[Tag("summary")],
        20 => &[Tag("title"), Content, Tags("location")],
        21 | 22 | 1301 | 1313 | 30_041 | 30_055 | 30_817 | 31_924 | 33_401 | 33_402 | 33_863 | 34_235 | 34_236
        | 38_000 | 39_701 | 45_010 => &[Tag("title"), Content],
        31..=33 => &[Tag("title"), Tag("chapter_title"), Tag("summary"), Content, Tag("author"), Tag("editor"), Tag("published_in"), Tag("published_by"), Tag("llm")],
        40 | 41 => &[Json(&["name", "about", "picture"])],
        43 | 44 => &[JsonOrContent("reason")],
        54 | 30_054 | 34_139 | 37_517 => &[Tag("title"), Tag("description"), Content],
        64 => &[Annotations],
        1010 => &[Content, Tag("summary")],
        1022 => &[Json(&["message"])],
        1063 | 1065 | 9041 => &[Tag("summary"), Content],
        1068 => &[Content, Labels("option")],
        1337 | 30_009 | 30_617 => &[Tag("name"), Tag("description"), Content],
        1985 => &[Content, Tags("l")],
        2003 => &[Tag("title"), Content, Tags("file")],
        2473 | 12_473 => &[Tag("alt"), Tags("n")],
        3184 | 30_180 | 30_184 | 33_953 | 34_609 | 39_731 => &[Either("title", "name"), Tag("summary"), Tag("description"), Tag("author")],
        5050 | 5250 | 5302 | 5303 | 5901 => &[Inputs],
        5100 => &[Inputs, Parameter("negative_prompt")],
        5128 | 5129 | 10_154 | 15_128 | 15_129 | 30_002 | 30_004..=30_006 | 30_008 | 30_015 | 30_063
        | 30_302 | 35_128 | 35_129 | 36_767 | 39_089 | 39_092 => &[Tag("title"), Tag("description")],
        6969 => &[Content, Labels("poll_option")],
        9002 | 9007 | 11_316 | 39_000 => &[Tag("name"), Tag("about")],
        9735 => &[ZapComment],
        9802 => &[Tag("comment"), Tag("context"), Content],
        9998 | 9999 | 39_998 | 39_999 => &[Tags("names"), Labels("names"), Tags("titles"), Labels("titles"), Tag("name"), Tag("title"), Tag("description"), Tag("comments")],
        10_003 => &[Either("title", "name")],
        10_100 => &[Json(NAMES)],
        11_333 | 33_331 => &[Tag("name")],
        30_000 | 30_003 | 30_267 => &[Either("title", "name"), Tag("description")],
        30_001 | 30_392..=30_395 | 31_890 => &[Tag("title")],
        30_017 | 30_018 => &[Json(&["name", "description"])],
        30_019 => &[Json(&["name", "about"])],
        30_020 => &[Json(&["name", "description"]), Either("title", "name"), Tag("summary")],
        30_023 | 30_024 | 30_045 | 30_311 | 30_818 | 32_176 => &[Tag("title"), Tag("summary"), Content],
        30_030 => &[Either("title", "name"), Tag("description"), Tags("emoji")],
        30_031 => &[Tag("title"), Tag("description"), Tags("sticker")],
        30_040 => &[Tag("title"), Tag("author"), Tag("summary")],
        30_142 => &[Either("title", "name"), Tag("summary"), Tag("description"), Content, Tag("author")],
        30_175 => &[Json(&["display_name", "description", "system_prompt"])],
        30_176 | 30_178 => &[Json(&["name", "description", "instructions"])],
        30_177 => &[Json(&["name", "system_prompt"])],
        30_296 | 30_297 => &[Tag("title"), Tag("summary"), Content, Tags("option")],
        30_301 => &[Tag("title"), Tag("description"), Json(&["description", "content"])],
        30_312 => &[Either("title", "room"), Tag("summary"), Content],
        30_313 => &[Tag("title"), Tag("summary")],
        30_382 => &[Tag("petname"), Tag("summary")],
        30_402 | 30_405 | 31_922 | 31_923 => &[Tag("title"), Tag("summary"), Content, Tags("location")],
        30_406 => &[Tag("title"), Tag("carrier"), Content, Tags("location")],
        30_620 | 37_516 => &[Tag("name"), Content],
        30_621 => &[Tag("name"), Tag("description")],
        31_337 => &[Tag("subject")],
        31_990 => &[Json(NAMES), Json(PROFILE), Json(&["image"])],
        32_267 => &[Tag("name"), Tag("summary"), Content],
        33_534 => &[Tag("label"), Tag("description")],
        34_550 => &[Tag("name"), Tag("description"), Tag("rules"), Content],
        36_787 => &[Tag("title"), Tag("artist"), Tag("album"), Content],
        38_192 => &[Tag("alt"), Tag("title"), Tag("region"), Tag("filename")],
        38_383 => &[Tag("name"), Tag("f"), Tag("pm")],
        38_385 => &[Tag("name"), Tag("fiat_currencies_accepted")],
        39_003 => &[Tags("role"), Labels("role")],
        39_307 => &[Captions],
        40_008 => &[Tag("description")],
        40_099 => &[Json(&["topic", "purpose", "public_reason"])],
        40_901 => &[Json(&["name", "about", "topic", "purpose"])],
        _ => &[],
    }
}
