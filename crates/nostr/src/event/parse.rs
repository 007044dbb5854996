//! Makes an [`Event`] from untrusted or from stored bytes.
//!
//! Untrusted JSON is read field by field, written again in canonical form, and hashed. Stored JSON is canonical already,
//! so it is only checked against the fixed layout.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{Event, EventError, EventId, PublicKey, TagTexts, audience};
use crate::{
    hex,
    layout::{self, Draft},
    scan::{self, KeySet, RawStr, ScanError, Scanner},
};

const HEX_64: &str = "64 lowercase hex digits";
const HEX_128: &str = "128 lowercase hex digits";
const EXPECTED_CREATED_AT: &str = "an integer from 0 to 9007199254740991";
const EXPECTED_KIND: &str = "an integer from 0 to 65535";

/// The largest integer that JavaScript reads exactly. For a later time, clients would compute a different id.
const CREATED_AT_MAX: i64 = (1 << 53) - 1;

/// The fields of an event that have been read so far.
#[derive(Default)]
struct ParsedFields<'a> {
    id: Option<[u8; 32]>,
    pubkey: Option<[u8; 32]>,
    created_at: Option<ParsedInteger<'a, i64>>,
    kind: Option<ParsedInteger<'a, u16>>,
    tags: Option<ParsedTags<'a>>,
    content: Option<RawStr<'a>>,
    sig: Option<[u8; 64]>,
}

struct ParsedInteger<'a, T> {
    source: &'a str,
    value: T,
}

struct ParsedTags<'a> {
    texts: TagTexts,
    /// The source text of the list, if it has no white space and no escapes, and so is already canonical.
    canonical: Option<&'a str>,
}

impl Event {
    /// Parses an event strictly (RELAY-02) and checks that its id is the hash of its canonical form.
    ///
    /// The JSON may use any whitespace, field order and escapes. The event keeps the canonical form (STORE-W10),
    /// `{"id":…,"pubkey":…,"created_at":…,"kind":…,"tags":…,"content":…,"sig":…}`, with no whitespace and with
    /// NIP-01's escapes. Unknown fields are dropped. Each tag must have at least a name, and `created_at` must be
    /// in the range that every client can read.
    pub fn parse(json: &[u8]) -> Result<Self, EventError> {
        let fields = ParsedFields::read(json)?;
        let id = fields.id.ok_or(EventError::Missing("id"))?;
        let pubkey = fields.pubkey.ok_or(EventError::Missing("pubkey"))?;
        let created_at = fields.created_at.ok_or(EventError::Missing("created_at"))?;
        let kind = fields.kind.ok_or(EventError::Missing("kind"))?;
        let tags = fields.tags.ok_or(EventError::Missing("tags"))?;
        let content = fields.content.ok_or(EventError::Missing("content"))?;
        let sig = fields.sig.ok_or(EventError::Missing("sig"))?;

        // The canonical JSON is never longer than its source, so the source's length suffices as
        // the capacity.
        let mut draft = Draft::new(json.len(), &id, &pubkey, created_at.source, kind.source);
        match tags.canonical {
            Some(canonical) => draft.json.extend_from_slice(canonical.as_bytes()),
            None => layout::write_tags(tags.texts.iter(), &mut draft.json),
        }
        draft.end_tags();
        draft.json.push(b'"');
        content.write_canonical(&mut draft.json);
        draft.json.push(b'"');
        draft.end_content(&sig);

        let hash = draft.id();
        if hash.0 != id {
            return Err(EventError::Id(hash));
        }

        Ok(Self {
            id: hash,
            pubkey: PublicKey(pubkey),
            created_at: created_at.value,
            kind: kind.value,
            content_start: draft.content_start(),
            tags: tags.texts,
            // Shrink the buffer to fit, so that white space and unknown fields cost no memory later.
            json: Bytes::from(draft.json.into_boxed_slice()),
            audience: None,
        })
    }

    /// Reads canonical JSON that this library wrote earlier, such as a row from a store, without hashing or copying
    /// it. Older stores may hold events that [`parse`](Self::parse) now rejects.
    pub fn from_canonical(json: Bytes) -> Result<Self, EventError> {
        Self::read_canonical(json).ok_or(EventError::NotCanonical)
    }

    fn read_canonical(stored: Bytes) -> Option<Self> {
        let (json, audience) = audience::split(stored);
        // The offsets into the tags have 32 bits.
        u32::try_from(json.len()).ok()?;

        let mut scanner = Scanner::new(scan::text(&json).ok()?);
        scanner.literal("{\"id\":").ok()?;
        let id = hex::decode(scanner.fixed_string(64)?)?;
        scanner.literal(",\"pubkey\":").ok()?;
        let pubkey = hex::decode(scanner.fixed_string(64)?)?;
        scanner.literal(",\"created_at\":").ok()?;
        let created_at = scanner.integer().ok()?.parse().ok()?;
        scanner.literal(layout::BEFORE_KIND).ok()?;
        let kind = scanner.integer().ok()?.parse().ok()?;
        scanner.literal(layout::BEFORE_TAGS).ok()?;
        let tags = read_tags(&mut scanner).ok()?;
        scanner.literal(layout::BEFORE_CONTENT).ok()?;
        let content_start = scanner.position();
        scanner.string().ok()?;
        scanner.literal(",\"sig\":").ok()?;
        if !hex::is_lowercase(scanner.fixed_string(128)?) || scanner.rest() != "}" {
            return None;
        }

        Some(Self {
            id: EventId(id),
            pubkey: PublicKey(pubkey),
            created_at,
            kind,
            content_start,
            tags: tags.texts,
            json,
            audience,
        })
    }
}

impl<'a> ParsedFields<'a> {
    fn read(json: &'a [u8]) -> Result<Self, EventError> {
        if u32::try_from(json.len()).is_err() {
            return Err(EventError::TooLarge);
        }

        let mut scanner = Scanner::new(scan::text(json).map_err(syntax_error("event"))?);
        let mut fields = Self::default();
        let mut unknown_keys = KeySet::default();

        scanner.expect(b'{', "an object").map_err(syntax_error("event"))?;
        let mut first = true;
        while scanner
            .advance_to_member(b'}', &mut first)
            .map_err(syntax_error("event"))?
        {
            let key = scanner.key().map_err(syntax_error("event"))?;
            let is_new_key = match &*key {
                "id" => fill(&mut fields.id, hex_field(&mut scanner, "id", HEX_64)?),
                "pubkey" => fill(&mut fields.pubkey, hex_field(&mut scanner, "pubkey", HEX_64)?),
                "sig" => fill(&mut fields.sig, hex_field(&mut scanner, "sig", HEX_128)?),
                "created_at" => {
                    let range = 0..=CREATED_AT_MAX;
                    let time = integer_field(&mut scanner, "created_at", EXPECTED_CREATED_AT, range)?;
                    fill(&mut fields.created_at, time)
                }
                "kind" => {
                    let kind = integer_field(&mut scanner, "kind", EXPECTED_KIND, 0..=u16::MAX)?;
                    fill(&mut fields.kind, kind)
                }
                "tags" => fill(&mut fields.tags, tags_field(&mut scanner)?),
                "content" => fill(&mut fields.content, content_field(&mut scanner)?),
                other => {
                    let is_new_key = unknown_keys.insert(other.to_owned());
                    scanner.skip_value().map_err(syntax_error("event"))?;
                    is_new_key
                }
            };
            if !is_new_key {
                // The key is untrusted, so the error quotes only its beginning.
                return Err(EventError::Repeated(scan::cut(&key, 32).to_owned()));
            }
        }

        scanner.expect_end().map_err(syntax_error("event"))?;
        Ok(fields)
    }
}

/// Stores a field's value. Returns `false` if the field had one already.
fn fill<T>(field: &mut Option<T>, value: T) -> bool {
    field.replace(value).is_none()
}

fn syntax_error(field: &'static str) -> impl Fn(ScanError) -> EventError {
    move |ScanError { at, expected }| EventError::Syntax { field, expected, at }
}

fn hex_field<const N: usize>(
    scanner: &mut Scanner<'_>,
    field: &'static str,
    expected: &'static str,
) -> Result<[u8; N], EventError> {
    if scanner.peek() != Some(b'"') {
        return Err(EventError::Field { field, expected });
    }
    let string = scanner.string().map_err(syntax_error(field))?;
    hex::decode(string.decode().as_bytes()).ok_or(EventError::Field { field, expected })
}

fn integer_field<'a, T: std::str::FromStr + PartialOrd>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    expected: &'static str,
    range: RangeInclusive<T>,
) -> Result<ParsedInteger<'a, T>, EventError> {
    let integer = scanner.integer().ok().and_then(|source| {
        Some(ParsedInteger {
            source,
            value: source.parse().ok()?,
        })
    });
    integer
        .filter(|integer| range.contains(&integer.value))
        .ok_or(EventError::Field { field, expected })
}

fn tags_field<'a>(scanner: &mut Scanner<'a>) -> Result<ParsedTags<'a>, EventError> {
    let tags = read_tags(scanner).map_err(syntax_error("tags"))?;
    if tags.texts.has_empty_tag() {
        return Err(EventError::Field {
            field: "tags",
            expected: "lists with at least one string each",
        });
    }
    Ok(tags)
}

fn content_field<'a>(scanner: &mut Scanner<'a>) -> Result<RawStr<'a>, EventError> {
    if scanner.peek() != Some(b'"') {
        return Err(EventError::Field {
            field: "content",
            expected: "a string",
        });
    }
    scanner.string().map_err(syntax_error("content"))
}

fn read_tags<'a>(scanner: &mut Scanner<'a>) -> Result<ParsedTags<'a>, ScanError> {
    let mut text = String::new();
    let mut element_ends = Vec::new();
    let mut tag_ends = Vec::new();

    scanner.expect(b'[', "a list of lists of strings")?;
    let start = scanner.position() - 1;
    // The length of the list without white space: brackets, commas, quotes and contents.
    let mut compact_len = 2;
    let mut has_escape = false;
    let mut first_tag = true;
    while scanner.advance_to_member(b']', &mut first_tag)? {
        scanner.expect(b'[', "a list of strings")?;
        if tag_ends.is_empty() {
            // These sizes suffice for most events, so each buffer is usually allocated once.
            text.reserve(512);
            element_ends.reserve(32);
            tag_ends.reserve(16);
        }
        // Two brackets, and a comma before every tag but the first.
        compact_len += 2 + usize::from(!tag_ends.is_empty());

        let mut first_element = true;
        while scanner.advance_to_member(b']', &mut first_element)? {
            let is_first_element = tag_ends.last().copied().unwrap_or(0) as usize == element_ends.len();
            let element = scanner.string()?;
            element.push_to(&mut text);
            element_ends.push(offset(text.len()));
            // Two quotes, and a comma before every element but the first.
            compact_len += 2 + element.raw.len() + usize::from(!is_first_element);
            has_escape |= element.has_escape;
        }
        tag_ends.push(offset(element_ends.len()));
    }

    let source = scanner.text_since(start);
    Ok(ParsedTags {
        // Copying is cheaper than shrinking, and lets the allocator reuse the buffers for the next event.
        texts: TagTexts {
            text: text.as_str().into(),
            element_ends: element_ends.as_slice().into(),
            tag_ends: tag_ends.as_slice().into(),
        },
        canonical: Some(source).filter(|source| !has_escape && source.len() == compact_len),
    })
}

fn offset(offset: usize) -> u32 {
    u32::try_from(offset).expect("an offset into tags fits, since the event's length does")
}

impl TagTexts {
    fn has_empty_tag(&self) -> bool {
        self.tag_ends.first() == Some(&0) || self.tag_ends.windows(2).any(|ends| ends[0] == ends[1])
    }

    fn iter(&self) -> impl Iterator<Item = impl Iterator<Item = &str>> {
        let bounds = |ends: &[u32], n: usize| {
            let start = n.checked_sub(1).map_or(0, |before| ends[before]);
            start as usize..ends[n] as usize
        };
        (0..self.tag_ends.len()).map(move |tag| {
            bounds(&self.tag_ends, tag).map(move |element| &self.text[bounds(&self.element_ends, element)])
        })
    }
}
