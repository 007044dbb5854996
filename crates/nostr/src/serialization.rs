//! Serde for events, filters, ids and keys, in the forms of NIP-01.
//!
//! Events and filters pass through their JSON parsers, so that one place decides what is valid.

use std::{borrow::Cow, fmt, str::FromStr};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, Error as _},
    ser::Error as _,
};

use crate::{Event, EventFields as _, EventId, Filter, FilterError, Keys, PublicKey, hex, nip19, scan};

/// The fields of an event, before any check.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Event", expecting = "a Nostr event")]
struct UncheckedEvent<'a> {
    id: String,
    pubkey: String,
    created_at: i64,
    kind: u16,
    tags: Vec<Vec<Cow<'a, str>>>,
    content: Cow<'a, str>,
    sig: String,
}

/// Writes the seven fields of NIP-01.
impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let tags = self.tags().map(|tag| tag.elements().map(Cow::Borrowed).collect());
        let fields = UncheckedEvent {
            id: self.id().to_string(),
            pubkey: self.pubkey().to_string(),
            created_at: self.created_at(),
            kind: self.kind(),
            tags: tags.collect(),
            content: self.content(),
            sig: hex::encode(&self.sig()),
        };
        fields.serialize(serializer)
    }
}

/// Verifies both the id and the signature. [`Event::parse`] is faster, because it skips the signature.
impl<'de> Deserialize<'de> for Event {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = UncheckedEvent::deserialize(deserializer)?;
        let json = serde_json::to_vec(&fields).map_err(D::Error::custom)?;

        let event = Self::parse(&json).map_err(D::Error::custom)?;
        event.verify().map_err(D::Error::custom)?;
        Ok(event)
    }
}

/// The fields of a filter, before any check. Unlike a map, it keeps a repeated field for the parser to refuse.
struct UncheckedFilter(Vec<(String, FilterValue)>);

/// The value of one field of a filter.
#[derive(Serialize)]
#[serde(untagged)]
enum FilterValue {
    Strings(Vec<String>),
    Kinds(Vec<i64>),
    Time(i64),
    Limit(u64),
    Search(String),
}

impl Serialize for UncheckedFilter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for UncheckedFilter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FilterVisitor)
    }
}

struct FilterVisitor;

impl<'de> de::Visitor<'de> for FilterVisitor {
    type Value = UncheckedFilter;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a Nostr filter")
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<UncheckedFilter, A::Error> {
        let mut fields = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            // The name decides the type, because some binary formats do not record types.
            let value = match name.as_str() {
                "ids" | "authors" => FilterValue::Strings(map.next_value()?),
                "kinds" => FilterValue::Kinds(map.next_value()?),
                "since" | "until" => FilterValue::Time(map.next_value()?),
                "limit" => FilterValue::Limit(map.next_value()?),
                "search" => FilterValue::Search(map.next_value()?),
                // `#x` asks for any of the values of the tag `x`, and `&x` for all of them.
                tag if tag.starts_with(['#', '&']) => FilterValue::Strings(map.next_value()?),
                unknown => {
                    let error = FilterError::Unknown(scan::cut(unknown, 32).to_owned());
                    return Err(A::Error::custom(error));
                }
            };
            fields.push((name, value));
        }
        Ok(UncheckedFilter(fields))
    }
}

/// Writes the filter as clients send it. That form has no [`reader`](Filter::reader) and no repeated fields,
/// so either is an error: leaving it out would widen the filter.
impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // A reader is set inside the relay, and hides other people's private events.
        if self.reader.is_some() {
            return Err(S::Error::custom("a filter with a reader cannot be serialised"));
        }

        // The parser finds repeated fields, of which many formats would keep only the last.
        let json = self.to_string();
        Self::parse(json.as_bytes()).map_err(S::Error::custom)?;

        let fields: UncheckedFilter = serde_json::from_str(&json).map_err(S::Error::custom)?;
        fields.serialize(serializer)
    }
}

/// Follows the rules of [`Filter::parse`].
impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = UncheckedFilter::deserialize(deserializer)?;
        let json = serde_json::to_vec(&fields).map_err(D::Error::custom)?;
        Self::parse(&json).map_err(D::Error::custom)
    }
}

/// Writes 64 hexadecimal digits.
impl Serialize for EventId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Accepts the same forms as [`str::parse`].
impl<'de> Deserialize<'de> for EventId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse_string(deserializer)
    }
}

/// Writes 64 hexadecimal digits.
impl Serialize for PublicKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Accepts the same forms as [`str::parse`].
impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse_string(deserializer)
    }
}

/// Reads a secret key, as [`str::parse`] does. To save one, call [`Keys::reveal_nsec`].
impl<'de> Deserialize<'de> for Keys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse_string(deserializer)
    }
}

fn parse_string<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err = nip19::ParseError>,
{
    let text = String::deserialize(deserializer)?;
    text.parse().map_err(D::Error::custom)
}
