//! An event. It is parsed once, and its canonical JSON is kept as one shared slice.
//!
//! The content and the signature come last in that JSON, and are read from it on demand.

use std::{
    borrow::Cow,
    fmt,
    hash::{Hash, Hasher},
};

use bytes::Bytes;
use secp256k1::{XOnlyPublicKey, schnorr};

use crate::{
    escape, hex, kind,
    layout::{CONTENT_FROM_END, SIG_FROM_END},
    scan,
};

pub(crate) mod audience;
mod parse;
mod peek;

pub use peek::peek_id;

pub use crate::ids::{EventId, PublicKey};

/// The fields of an event that the matcher reads.
///
/// [`Event`] holds them already parsed, while [`crate::Canonical`] reads them from stored bytes.
pub trait EventFields {
    /// The event's id.
    fn id(&self) -> EventId;
    /// The author's key.
    fn pubkey(&self) -> PublicKey;
    /// The event's timestamp, in unix seconds.
    fn created_at(&self) -> i64;
    /// The kind.
    fn kind(&self) -> u16;
    /// Returns `true` if any *indexed* tag passes the test. A tag is indexed if its name is one ASCII letter and it
    /// has a value (STORE-F04).
    ///
    /// For this purpose, an addressable event has exactly one `d` tag, its identifier, even if its JSON has none or
    /// several. A replaceable event has an empty `d` tag in addition to its own (STORE-F05).
    fn any_tag(&self, test: &mut dyn FnMut(char, &str) -> bool) -> bool;

    /// Returns `true` if the name and the value of any other tag pass the test (STORE-F04). By default there are none.
    fn any_long_tag(&self, _test: &mut dyn FnMut(&str, &str) -> bool) -> bool {
        false
    }

    /// Returns `true` if an indexed tag has this name and one of these values, which are sorted.
    #[doc(hidden)]
    fn has_indexed_tag(&self, name: char, values: &[Box<str>]) -> bool {
        self.any_tag(&mut |found, value| found == name && sorted_contains(values, value))
    }

    /// The room that a store keeps with the event (STORE-A01).
    #[doc(hidden)]
    fn audience(&self) -> Option<Cow<'_, str>> {
        None
    }
}

/// A well-formed event whose id is the hash of its canonical form.
///
/// [`Event::verify`] checks the signature separately, because that costs forty times as much as all the other
/// checks.
#[derive(Clone)]
pub struct Event {
    json: Bytes,
    id: EventId,
    pubkey: PublicKey,
    created_at: i64,
    kind: u16,
    /// The start of the content in `json`, at its opening quote.
    content_start: usize,
    tags: TagTexts,
    /// Not part of `json`.
    audience: Option<Box<audience::Audience>>,
}

/// The elements of all tags, unescaped and joined. For `[["e","ab"],["t"]]`, `text` is `eabt`,
/// `element_ends` is `[1, 3, 4]`, and `tag_ends` is `[2, 3]`.
#[derive(Clone, Default)]
struct TagTexts {
    text: Box<str>,
    /// Offsets into `text`.
    element_ends: Box<[u32]>,
    /// Indexes into `element_ends`.
    tag_ends: Box<[u32]>,
}

/// Why the input is not a valid event. The message names the field (RELAY-02).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EventError {
    /// The input is not JSON, or a field has the wrong type.
    #[error("{field}: expected {expected} at byte {at}")]
    Syntax {
        /// The field, or `event` if the error is outside any field.
        field: &'static str,
        /// The expected value.
        expected: &'static str,
        /// The byte offset in the parsed text.
        at: usize,
    },
    /// A field has an invalid value.
    #[error("{field} must be {expected}")]
    Field {
        /// The field.
        field: &'static str,
        /// The expected value.
        expected: &'static str,
    },
    /// A field is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A key occurs twice. The key is truncated to 32 characters.
    #[error("{0} occurs twice")]
    Repeated(String),
    /// The JSON is larger than 4 GiB.
    #[error("event must be smaller than 4 GiB")]
    TooLarge,
    /// The id is not the hash of the event.
    #[error("id must be the hash of the event, {0}")]
    Id(EventId),
    /// The pubkey is not a point on the curve.
    #[error("pubkey must be a point on the curve")]
    Pubkey,
    /// The signature is not valid for this id and pubkey.
    #[error("sig must be a signature of the id by the pubkey")]
    Signature,
    /// The bytes are not in the form that [`Event::json`] returns.
    #[error("event must be canonical JSON")]
    NotCanonical,
}

impl Event {
    /// Checks the BIP-340 signature over the id.
    pub fn verify(&self) -> Result<(), EventError> {
        let pubkey = XOnlyPublicKey::from_byte_array(self.pubkey.0).map_err(|_| EventError::Pubkey)?;
        schnorr::verify(
            &schnorr::Signature::from_byte_array(self.sig()),
            &self.id.0,
            &pubkey,
        )
        .map_err(|_| EventError::Signature)
    }

    /// Returns the canonical JSON. Clones share the same buffer.
    pub fn json(&self) -> &Bytes {
        &self.json
    }

    /// The tags, in order.
    pub fn tags(&self) -> impl ExactSizeIterator<Item = Tag<'_>> + Clone {
        (0..self.tags.tag_ends.len()).map(|index| Tag { event: self, index })
    }

    /// The content, unescaped.
    pub fn content(&self) -> Cow<'_, str> {
        // `CONTENT_FROM_END` bytes follow the closing quote. The `+ 1` and `- 1` leave out the two quotes.
        let raw = &self.json[self.content_start + 1..self.json.len() - CONTENT_FROM_END - 1];
        let raw = std::str::from_utf8(raw).expect("canonical JSON is UTF-8 and was cut at quotes");
        if memchr::memchr(b'\\', raw.as_bytes()).is_none() {
            return Cow::Borrowed(raw);
        }

        let mut text = String::with_capacity(raw.len());
        escape::unescape(raw, &mut text);
        Cow::Owned(text)
    }

    /// The signature.
    pub fn sig(&self) -> [u8; 64] {
        let digits = &self.json[self.json.len() - SIG_FROM_END..][..128];
        hex::decode(digits).expect("the signature's digits were checked when the event was made")
    }

    /// Returns the identifier of an addressable event: the first `d` value, or the empty string (STORE-F05). A `d`
    /// tag without a value is ignored.
    pub fn identifier(&self) -> &str {
        self.names_and_values()
            .find(|(name, _)| *name == "d")
            .map_or("", |(_, value)| value)
    }

    /// Returns the expiration in unix seconds (NIP-40), from the first `expiration` tag whose value is an integer
    /// above 0. Values that overflow 64 bits saturate.
    pub fn expiration(&self) -> Option<i64> {
        self.names_and_values()
            .filter(|(name, _)| *name == "expiration")
            .find_map(|(_, value)| expiration(value))
    }

    /// The owner (STORE-W06): for a gift wrap (1059) the key in its first valid `p` tag, otherwise the author.
    pub fn owner(&self) -> PublicKey {
        if self.kind != kind::GIFT_WRAP {
            return self.pubkey;
        }

        let mut recipients = self.names_and_values().filter(|(name, _)| *name == "p");
        recipients
            .find_map(|(_, value)| PublicKey::from_hex(value))
            .unwrap_or(self.pubkey)
    }

    fn names_and_values(&self) -> impl Iterator<Item = (&str, &str)> {
        self.tags().filter_map(|tag| Some((tag.get(0)?, tag.get(1)?)))
    }
}

/// An `expiration` tag's value as unix seconds, if it is a decimal number above 0 (STORE-W04).
pub(crate) fn expiration(value: &str) -> Option<i64> {
    if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(scan::saturating_i64(value)).filter(|seconds| *seconds > 0)
}

pub(crate) fn sorted_contains(values: &[Box<str>], value: &str) -> bool {
    values.binary_search_by(|other| (**other).cmp(value)).is_ok()
}

/// The name of an indexed tag (STORE-F04): one ASCII letter.
pub(crate) fn letter(name: &[u8]) -> Option<char> {
    match name {
        [letter] if letter.is_ascii_alphabetic() => Some(char::from(*letter)),
        _ => None,
    }
}

impl EventFields for Event {
    fn id(&self) -> EventId {
        self.id
    }

    fn pubkey(&self) -> PublicKey {
        self.pubkey
    }

    fn created_at(&self) -> i64 {
        self.created_at
    }

    fn kind(&self) -> u16 {
        self.kind
    }

    fn any_tag(&self, test: &mut dyn FnMut(char, &str) -> bool) -> bool {
        let addressable = kind::is_addressable(self.kind);
        if addressable && test('d', self.identifier()) || kind::is_replaceable(self.kind) && test('d', "") {
            return true;
        }
        self.tags()
            .filter_map(|tag| tag.indexed())
            .any(|(name, value)| !(addressable && name == 'd') && test(name, value))
    }

    fn any_long_tag(&self, test: &mut dyn FnMut(&str, &str) -> bool) -> bool {
        self.names_and_values()
            .any(|(name, value)| letter(name.as_bytes()).is_none() && test(name, value))
    }

    fn audience(&self) -> Option<Cow<'_, str>> {
        self.room().map(Cow::Borrowed)
    }
}

/// Two events are equal when their canonical JSON is: the same id can carry two valid signatures.
impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        self.json == other.json
    }
}

impl Eq for Event {}

/// Hashes only the id, which equal events share.
impl Hash for Event {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.json))
    }
}

/// One tag of an event: a list of strings, possibly empty.
#[derive(Clone, Copy)]
pub struct Tag<'a> {
    event: &'a Event,
    index: usize,
}

impl<'a> Tag<'a> {
    /// Returns element `n`. The name is element 0.
    pub fn get(&self, n: usize) -> Option<&'a str> {
        let TagTexts {
            text,
            element_ends,
            tag_ends,
        } = &self.event.tags;
        // A tag or an element starts where its predecessor ends.
        let first = self
            .index
            .checked_sub(1)
            .map_or(0, |before| tag_ends[before] as usize);
        let element = first
            .checked_add(n)
            .filter(|element| *element < tag_ends[self.index] as usize)?;
        let start = element
            .checked_sub(1)
            .map_or(0, |before| element_ends[before] as usize);
        Some(&text[start..element_ends[element] as usize])
    }

    /// The elements, in order.
    pub fn elements(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let tag = *self;
        (0..).map_while(move |n| tag.get(n))
    }

    /// The first element, or the empty string.
    pub fn name(&self) -> &'a str {
        self.get(0).unwrap_or_default()
    }

    /// The second element.
    pub fn value(&self) -> Option<&'a str> {
        self.get(1)
    }

    /// Returns the name and value if the tag is indexed (STORE-F04).
    pub fn indexed(&self) -> Option<(char, &'a str)> {
        Some((letter(self.name().as_bytes())?, self.value()?))
    }
}

impl fmt::Debug for Tag<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.elements()).finish()
    }
}

#[cfg(test)]
mod tests;
