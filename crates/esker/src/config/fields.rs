//! Converts the values of configuration keys to the types of their fields, for `#[serde(deserialize_with)]`.
//!
//! A list arrives here as one text with separators. The key's check has already accepted it.

use esker_nostr::PublicKey;
use serde::{Deserialize, Deserializer, de::Error as _};

use super::checks;

/// A value with the text that the user wrote, for a command that shows it or writes it to a file.
#[derive(Debug, Clone)]
pub(crate) struct Spelled<T> {
    pub(crate) value: T,
    pub(crate) text: String,
}

/// A value for which an empty text or 0 means none.
pub(super) fn optional<'de, D, T>(from: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default + PartialEq,
{
    let value = T::deserialize(from)?;
    Ok((value != T::default()).then_some(value))
}

/// Parses a text as JSON. An empty text gives `None`.
pub(super) fn json<'de, D: Deserializer<'de>>(from: D) -> Result<Option<serde_json::Value>, D::Error> {
    Ok(serde_json::from_str(&String::deserialize(from)?).ok())
}

/// A list whose entries may have spaces.
pub(super) fn phrases<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let text = String::deserialize(from)?;
    let phrases = text.split([',', '\n']).map(str::trim);
    Ok(phrases
        .filter(|phrase| !phrase.is_empty())
        .map(str::to_owned)
        .collect())
}

/// A list whose entries have no spaces.
pub(super) fn entries<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(spelled_entries(from)?.value)
}

/// A list of Nostr event kinds.
pub(super) fn kinds<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u16>, D::Error> {
    Ok(spelled_kinds(from)?.value)
}

/// A list of public keys.
pub(super) fn authors<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<PublicKey>, D::Error> {
    Ok(spelled(from, checks::parse_authors)?.value)
}

pub(super) fn spelled_entries<'de, D: Deserializer<'de>>(from: D) -> Result<Spelled<Vec<String>>, D::Error> {
    spelled(from, |text| {
        Ok(checks::entries(text).map(str::to_owned).collect())
    })
}

pub(super) fn spelled_kinds<'de, D: Deserializer<'de>>(from: D) -> Result<Spelled<Vec<u16>>, D::Error> {
    spelled(from, checks::parse_kinds)
}

/// One public key, or `None` for an empty text.
pub(super) fn spelled_author<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Spelled<Option<PublicKey>>, D::Error> {
    spelled(from, |text| Ok(checks::parse_authors(text)?.pop()))
}

/// Reads a text and parses it, and keeps both. The `spelled_*` functions above do this for each type of list.
fn spelled<'de, D: Deserializer<'de>, T>(
    from: D,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Spelled<T>, D::Error> {
    let text = String::deserialize(from)?;
    let value = parse(&text).map_err(D::Error::custom)?;
    Ok(Spelled { value, text })
}
