//! Ids and keys as people copy them from clients: `note1…`, `npub1…`, `nevent1…`, `nprofile1…` (NIP-19).

use std::str::FromStr;

use bech32::{Bech32, Checksum, Fe32, Hrp, primitives::decode::CheckedHrpstring};

use crate::{EventId, Keys, PublicKey, text::without_secret_keys};

/// What a NIP-19 string refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entity {
    /// An event.
    Event,
    /// A public key.
    Key,
}

/// Why a text is not an event id or a key. The message never quotes the text, which may be a secret key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a valid {expected}: {cause}")]
pub struct ParseError {
    expected: &'static str,
    cause: String,
}

impl ParseError {
    fn new(text: &str, entity: Entity) -> Self {
        let (expected, forms) = match entity {
            Entity::Event => ("event id", "`note1…` or `nevent1…`"),
            Entity::Key => ("public key", "`npub1…` or `nprofile1…`"),
        };
        let cause = cause(text, entity).unwrap_or_else(|| format!("expected 64 hexadecimal digits, {forms}"));
        Self { expected, cause }
    }
}

/// Parses 64 hexadecimal digits, `note1…` or `nevent1…`, with or without `nostr:` in front.
impl FromStr for EventId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse(text, Entity::Event).map(Self)
    }
}

/// Parses 64 hexadecimal digits, `npub1…` or `nprofile1…`, with or without `nostr:` in front.
impl FromStr for PublicKey {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse(text, Entity::Key).map(Self)
    }
}

/// Parses a secret key: `nsec1…`, or 64 hexadecimal digits.
impl FromStr for Keys {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        secret_key(text).ok_or_else(|| {
            let cause = match decode(text) {
                Some((Entity::Key, _)) => "it is a public key",
                Some((Entity::Event, _)) => "it is an event id",
                None if text.starts_with("nsec1") => "check for a typo or a missing character",
                None if decode_hex(text).is_some() => "it is zero or too large",
                None => "expected `nsec1…` or 64 hexadecimal digits",
            };
            ParseError {
                expected: "secret key",
                cause: cause.to_owned(),
            }
        })
    }
}

fn parse(text: &str, entity: Entity) -> Result<[u8; 32], ParseError> {
    let text = text.strip_prefix("nostr:").unwrap_or(text);
    match decode(text) {
        Some((found, bytes)) if found == entity => Ok(bytes),
        _ => decode_hex(text).ok_or_else(|| ParseError::new(text, entity)),
    }
}

/// Decodes 64 hexadecimal digits in either case.
fn decode_hex(text: &str) -> Option<[u8; 32]> {
    crate::hex::decode(text.to_ascii_lowercase().as_bytes())
}

/// Bech32 without its length limit, which an `nevent1…` with many relays exceeds.
enum UnlimitedBech32 {}

impl Checksum for UnlimitedBech32 {
    type MidstateRepr = <Bech32 as Checksum>::MidstateRepr;
    type CorrectionField = <Bech32 as Checksum>::CorrectionField;
    const ROOT_GENERATOR: Self::CorrectionField = Bech32::ROOT_GENERATOR;
    const ROOT_EXPONENTS: std::ops::RangeInclusive<usize> = Bech32::ROOT_EXPONENTS;
    const CODE_LENGTH: usize = usize::MAX;
    const CHECKSUM_LENGTH: usize = Bech32::CHECKSUM_LENGTH;
    const GENERATOR_SH: [Self::MidstateRepr; 5] = Bech32::GENERATOR_SH;
    const TARGET_RESIDUE: Self::MidstateRepr = Bech32::TARGET_RESIDUE;
}

/// Reads a secret key: `nsec1…`, or 64 hexadecimal digits.
pub fn secret_key(text: &str) -> Option<Keys> {
    let bytes = match bech32::decode(text) {
        Ok((prefix, bytes)) if prefix.to_lowercase() == "nsec" => bytes,
        _ => crate::hex::decode_all(&text.to_ascii_lowercase())?,
    };
    Keys::from_secret(bytes.try_into().ok()?)
}

/// Encodes a public key as `npub1…`.
pub fn npub(key: PublicKey) -> String {
    encode("npub", &key.0)
}

/// Encodes an event id as `note1…`.
pub fn note(id: EventId) -> String {
    encode("note", &id.0)
}

pub(crate) fn encode(prefix: &str, bytes: &[u8; 32]) -> String {
    bech32::encode::<Bech32>(Hrp::parse_unchecked(prefix), bytes).expect("32 bytes are not too long")
}

/// Decodes a NIP-19 string to the 32 bytes of its id or key. Returns `None` for any other input.
pub fn decode(text: &str) -> Option<(Entity, [u8; 32])> {
    // Clients copy them as links (NIP-21).
    let text = text.strip_prefix("nostr:").unwrap_or(text);
    let (prefix, _) = text.rsplit_once('1')?;
    // The data after the prefix and `1` is either a list of type-length-value fields or the bare 32
    // bytes.
    let (entity, has_fields) = match prefix {
        "note" => (Entity::Event, false),
        "nevent" => (Entity::Event, true),
        "npub" => (Entity::Key, false),
        "nprofile" => (Entity::Key, true),
        _ => return None,
    };

    let bytes: Vec<u8> = checked(text)?.byte_iter().collect();
    let id = if has_fields { first_field(&bytes)? } else { &bytes };
    Some((entity, id.try_into().ok()?))
}

/// The error message for a text that is neither the hexadecimal nor the NIP-19 form of `entity`.
pub fn explain_invalid(text: &str, entity: Entity) -> String {
    let error = ParseError::new(text, entity);
    format!("`{}` is {error}", without_secret_keys(text))
}

/// What is wrong with a text, if it is close enough to a known form to tell.
fn cause(text: &str, entity: Entity) -> Option<String> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Some(format!("expected 64 hexadecimal digits, found {}", text.len()));
    }

    let (prefix, data) = text.split_once('1')?;
    let has_fixed_length = match (prefix, entity) {
        ("nsec", _) => return Some("it is a secret key, which you should never share".to_owned()),
        ("note" | "nevent", Entity::Key) => return Some("it is an event id".to_owned()),
        ("npub" | "nprofile", Entity::Event) => return Some("it is a public key".to_owned()),
        ("note" | "npub", _) => true,
        ("nevent" | "nprofile", _) => false,
        _ => return None,
    };

    let is_known = |letter: char| !letter.is_uppercase() && Fe32::from_char(letter).is_ok();
    if let Some(letter) = data.chars().find(|letter| !is_known(*letter)) {
        return Some(format!("{letter:?} is not allowed after `{prefix}1`"));
    }

    let difference = data.len().abs_diff(BARE_DATA_CHARACTERS);
    if has_fixed_length && difference > 0 {
        let plural = if difference == 1 { "" } else { "s" };
        let side = if data.len() < BARE_DATA_CHARACTERS {
            "short"
        } else {
            "long"
        };
        return Some(format!("it is {difference} character{plural} too {side}"));
    }

    checked(text)
        .is_none()
        .then(|| "its checksum does not match; check for a typo".to_owned())
}

/// The number of characters after `npub1` or `note1`: 32 bytes at five bits per character, and the checksum.
const BARE_DATA_CHARACTERS: usize = 52 + Bech32::CHECKSUM_LENGTH;

/// The text, if its checksum matches.
fn checked(text: &str) -> Option<CheckedHrpstring<'_>> {
    CheckedHrpstring::new::<UnlimitedBech32>(text).ok()
}

/// Returns the id or the key, which is the value of the first field with type 0. Each field is a type byte, a
/// length byte and a value.
fn first_field(mut fields: &[u8]) -> Option<&[u8]> {
    while let [kind, length, rest @ ..] = fields {
        let (value, others) = rest.split_at_checked(usize::from(*length))?;
        if *kind == 0 {
            return Some(value);
        }
        fields = others;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{Entity, decode, explain_invalid, note, npub};
    use crate::{EventId, PublicKey, hex};

    #[test]
    fn an_event_with_many_relays_is_not_too_long() {
        let relay = [&[1, 200][..], &[b'x'; 200]].concat();
        let fields = [&[0, 32][..], &[7; 32], &relay.repeat(5)].concat();
        let text = bech32::encode::<super::UnlimitedBech32>(bech32::Hrp::parse_unchecked("nevent"), &fields)
            .unwrap();
        assert!(text.len() > 1023);
        assert_eq!(decode(&text), Some((Entity::Event, [7; 32])));
    }

    #[test]
    fn an_invalid_key_or_id_is_explained() {
        let key = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
        let long = format!("{key}q");
        let mistyped = format!("{}q", &key[..62]);
        for (text, cause) in [
            (&key[..60], "it is 3 characters too short"),
            (long.as_str(), "it is 1 character too long"),
            (mistyped.as_str(), "its checksum does not match; check for a typo"),
            ("npub1ö", "'ö' is not allowed after `npub1`"),
            ("nsec1…", "it is a secret key, which you should never share"),
            ("note1qq", "it is an event id"),
            ("7e7e", "expected 64 hexadecimal digits, found 4"),
            ("", "expected 64 hexadecimal digits, `npub1…` or `nprofile1…`"),
        ] {
            let expected = format!("`{text}` is not a valid public key: {cause}");
            assert_eq!(explain_invalid(text, Entity::Key), expected);
        }
        let expected = format!("`{key}` is not a valid event id: it is a public key");
        assert_eq!(explain_invalid(key, Entity::Event), expected);
    }

    #[test]
    fn the_examples_of_nip_19_are_decoded() {
        for (text, entity, hex) in [
            (
                "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg",
                Entity::Key,
                "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e",
            ),
            (
                "nprofile1qqsrhuxx8l9ex335q7he0f09aej04zpazpl0ne2cgukyawd24mayt8gpp4mhxue69uhhytnc9e3k7mgpz4mhxue69uhkg6nzv9ejuumpv34kytnrdaksjlyr9p",
                Entity::Key,
                "3bf0c63fcb93463407af97a5e5ee64fa883d107ef9e558472c4eb9aaaefa459d",
            ),
        ] {
            assert_eq!(
                decode(text).map(|(entity, id)| (entity, hex::encode(&id))),
                Some((entity, hex.to_owned()))
            );
            let mistyped = format!("{}q", &text[..text.len() - 1]);
            assert_eq!(decode(&mistyped), None);
        }

        let key = hex::decode(b"7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e").unwrap();
        assert_eq!(
            npub(PublicKey(key)),
            "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg"
        );
        assert_eq!(decode(&note(EventId(key))), Some((Entity::Event, key)));
        for other in ["", "1", "npub1", "npub1qqqqqq", "nsec1abc", "npub1ö", "7e7e9c42"] {
            assert_eq!(decode(other), None, "{other}");
        }
    }
}
