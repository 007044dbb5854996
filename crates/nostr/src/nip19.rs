//! Ids and keys as people copy them from clients: `note1…`, `npub1…`, `nevent1…`, `nprofile1…` (NIP-19).

use crate::{EventId, PublicKey};

/// What a NIP-19 string refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entity {
    /// An event.
    Event,
    /// A public key.
    Key,
}

const ALPHABET: &[u8] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";

/// Encodes a public key as `npub1…`.
pub fn npub(key: PublicKey) -> String {
    encode("npub", &key.0)
}

/// Encodes an event id as `note1…`.
pub fn note(id: EventId) -> String {
    encode("note", &id.0)
}

fn encode(prefix: &str, bytes: &[u8; 32]) -> String {
    // 32 bytes are 51 groups of five bits, and one bit that is followed by zeros.
    let bit = |at: usize| {
        bytes
            .get(at / 8)
            .is_some_and(|byte| byte >> (7 - at % 8) & 1 == 1)
    };
    let group = |group: usize| (0..5).fold(0, |value, at| value << 1 | u8::from(bit(5 * group + at)));
    let mut values: Vec<u8> = (0..52).map(group).collect();
    let sum = checksum(prefix, values.iter().copied().chain([0; CHECKSUM])) ^ 1;
    values.extend((0..CHECKSUM).map(|place| (sum >> (5 * (CHECKSUM - 1 - place)) & 31) as u8));
    let letters = values
        .iter()
        .map(|value| char::from(ALPHABET[usize::from(*value)]));
    format!("{prefix}1{}", letters.collect::<String>())
}

/// Decodes a NIP-19 string to the 32 bytes of its id or key. Returns `None` for any other input.
pub fn decode(text: &str) -> Option<(Entity, [u8; 32])> {
    let (prefix, data) = text.rsplit_once('1')?;
    let (entity, in_fields) = match prefix {
        "note" => (Entity::Event, false),
        "nevent" => (Entity::Event, true),
        "npub" => (Entity::Key, false),
        "nprofile" => (Entity::Key, true),
        _ => return None,
    };
    let values: Vec<u8> = data.bytes().map(value).collect::<Option<_>>()?;
    if !is_intact(prefix, &values) {
        return None;
    }
    let bytes = bytes(&values[..values.len() - CHECKSUM]);
    let id = if in_fields { first_field(&bytes)? } else { &bytes };
    Some((entity, id.try_into().ok()?))
}

/// The error message for a text that is neither the hexadecimal nor the NIP-19 form of `entity`.
pub fn explain_invalid(text: &str, entity: Entity) -> String {
    let (name, forms) = match entity {
        Entity::Event => ("event id", "`note1…` or `nevent1…`"),
        Entity::Key => ("public key", "`npub1…` or `nprofile1…`"),
    };
    let cause = cause(text, entity).unwrap_or_else(|| format!("expected 64 hexadecimal digits, {forms}"));
    format!("`{text}` is not a valid {name}: {cause}")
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
    let is_known = |letter: char| u8::try_from(letter).is_ok_and(|byte| ALPHABET.contains(&byte));
    if let Some(letter) = data.chars().find(|letter| !is_known(*letter)) {
        return Some(format!("{letter:?} is not allowed after `{prefix}1`"));
    }
    let difference = data.len().abs_diff(FIXED_LENGTH);
    if has_fixed_length && difference > 0 {
        let plural = if difference == 1 { "" } else { "s" };
        let side = if data.len() < FIXED_LENGTH {
            "short"
        } else {
            "long"
        };
        return Some(format!("it is {difference} character{plural} too {side}"));
    }
    let values: Vec<u8> = data.bytes().filter_map(value).collect();
    (!is_intact(prefix, &values)).then(|| "its checksum does not match; check for a typo".to_owned())
}

/// The number of characters after `npub1` or `note1`.
const FIXED_LENGTH: usize = 52 + CHECKSUM;

/// The length of the checksum at the end, in characters.
const CHECKSUM: usize = 6;

fn value(letter: u8) -> Option<u8> {
    let position = ALPHABET.iter().position(|known| *known == letter)?;
    u8::try_from(position).ok()
}

fn is_intact(prefix: &str, values: &[u8]) -> bool {
    values.len() > CHECKSUM && checksum(prefix, values.iter().copied()) == 1
}

/// The checksum of BIP-173, which is 1 for a text that has its own.
fn checksum(prefix: &str, values: impl Iterator<Item = u8>) -> u32 {
    const GENERATORS: [u32; 5] = [0x3B6A_57B2, 0x2650_8E6D, 0x1EA1_19FA, 0x3D42_33DD, 0x2A14_62B3];
    let high = prefix.bytes().map(|byte| byte >> 5);
    let low = prefix.bytes().map(|byte| byte & 31);
    high.chain([0])
        .chain(low)
        .chain(values)
        .fold(1_u32, |sum, value| {
            let top = sum >> 25;
            let shifted = ((sum & 0x1FF_FFFF) << 5) ^ u32::from(value);
            GENERATORS
                .iter()
                .enumerate()
                .filter(|(bit, _)| (top >> bit) & 1 == 1)
                .fold(shifted, |sum, (_, generator)| sum ^ generator)
        })
}

/// Joins groups of five bits to bytes. Bits that fill no byte are padding.
fn bytes(values: &[u8]) -> Vec<u8> {
    let (mut bytes, mut bits, mut buffer) = (Vec::with_capacity(values.len() * 5 / 8), 0, 0_u32);
    for value in values {
        buffer = (buffer << 5) | u32::from(*value);
        bits += 5;
        if bits >= 8 {
            bits -= 8;
            bytes.push(((buffer >> bits) & 0xFF) as u8);
        }
    }
    bytes
}

/// The value of the first field with type 0: the id or the key.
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
    fn an_invalid_key_or_id_is_explained() {
        let key = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
        let (long, mistyped) = (format!("{key}q"), format!("{}q", &key[..62]));
        for (text, cause) in [
            (&key[..60], "it is 3 characters too short"),
            (long.as_str(), "it is 1 character too long"),
            (mistyped.as_str(), "its checksum does not match; check for a typo"),
            ("npub1ö", "'ö' is not allowed after `npub1`"),
            ("nsec1abc", "it is a secret key, which you should never share"),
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
