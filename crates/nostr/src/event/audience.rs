//! The audience of an event: the room whose members may read it, which a store keeps with the event (STORE-A01).
//!
//! The stored form of such an event is its canonical JSON with one more field: `…,"sig":"…","audience":["room"]}`.
//! Two optional elements can follow the room, as in `["room",17,true]`:
//!
//! - the event's former offset, if it got its audience after it was stored;
//! - `true`, if the event is a reply that arrived before its parent.

use std::borrow::Cow;

use bytes::Bytes;

use super::Event;
use crate::{Canonical, canonical::decode, escape};

const FIELD_PREFIX: &str = ",\"audience\":[";
const EARLY_SUFFIX: &str = ",true";

#[derive(Clone)]
pub(super) struct Audience {
    room: Box<str>,
    former_offset: Option<i64>,
    /// The whole stored form of the event, including the audience.
    stored: Bytes,
}

/// The parts of a stored form that has an audience.
pub(crate) struct StoredParts<'j> {
    /// The canonical JSON without its last brace.
    event: &'j [u8],
    pub(crate) room: Cow<'j, str>,
    former_offset: Option<i64>,
}

impl<'j> StoredParts<'j> {
    /// Splits a stored form. Returns `None` if it has no audience, in which case it ends with `"}` and not `]}`.
    pub(crate) fn of(stored: &'j [u8]) -> Option<Self> {
        let rest = stored.strip_suffix(b"]}")?;
        // The prefix cannot match inside a string, where its quotes would be escaped.
        let (event, field) = rest.split_at(memchr::memmem::rfind(rest, FIELD_PREFIX.as_bytes())?);

        let list = field[FIELD_PREFIX.len()..].strip_prefix(b"\"")?;
        // The last quote closes the room's name, because only a number and `true` can follow. `after` begins with
        // it.
        let (room, after) = list.split_at(memchr::memrchr(b'"', list)?);
        let after = after.strip_suffix(EARLY_SUFFIX.as_bytes()).unwrap_or(after);
        let former_offset = match after {
            b"\"" => None,
            _ => Some(str::from_utf8(after.strip_prefix(b"\",")?).ok()?.parse().ok()?),
        };

        Some(Self {
            event,
            room: decode(room)?,
            former_offset,
        })
    }

    fn canonical(&self) -> Bytes {
        [self.event, b"}"].concat().into()
    }
}

#[doc(hidden)]
impl Event {
    /// Returns a copy with an audience. `former_offset` is the offset at which the event was stored without one.
    /// `is_early` marks a reply that arrived before its parent was stored.
    #[must_use]
    pub fn with_audience(&self, room: &str, former_offset: Option<i64>, is_early: bool) -> Self {
        // 24 bytes leave space for the quotes, the brackets and the usual optional elements.
        let mut stored = Vec::with_capacity(self.json.len() + FIELD_PREFIX.len() + room.len() + 24);
        stored.extend_from_slice(&self.json[..self.json.len() - 1]);
        stored.extend_from_slice(FIELD_PREFIX.as_bytes());
        escape::write_string(room, &mut stored);
        stored.extend(
            former_offset
                .iter()
                .flat_map(|offset| format!(",{offset}").into_bytes()),
        );
        stored.extend(EARLY_SUFFIX.bytes().filter(|_| is_early));
        stored.extend_from_slice(b"]}");

        let audience = Audience {
            room: room.into(),
            former_offset,
            stored: stored.into(),
        };
        Self {
            audience: Some(Box::new(audience)),
            ..self.clone()
        }
    }

    /// The same event without an audience.
    #[must_use]
    pub fn to_public(&self) -> Self {
        Self {
            audience: None,
            ..self.clone()
        }
    }

    /// The room of the event's audience.
    pub fn room(&self) -> Option<&str> {
        self.audience.as_ref().map(|audience| &*audience.room)
    }

    /// The offset at which the event was stored before it got its audience.
    pub fn former_offset(&self) -> Option<i64> {
        self.audience.as_ref()?.former_offset
    }

    /// The bytes that a store keeps: the canonical JSON, with the audience if there is one.
    pub fn stored(&self) -> &Bytes {
        self.audience
            .as_ref()
            .map_or(&self.json, |audience| &audience.stored)
    }

    /// Extracts the canonical JSON from an event's [stored](Self::stored) bytes.
    pub fn without_audience(stored: Bytes) -> Bytes {
        StoredParts::of(&stored)
            .map(|parts| parts.canonical())
            .unwrap_or(stored)
    }
}

#[doc(hidden)]
impl Canonical<'_> {
    /// Returns `true` for a reply that arrived before the parent whose audience it inherits. Such a reply was not
    /// checked against the room's rules.
    pub fn is_early(&self) -> bool {
        self.json()
            .strip_suffix(b"]}")
            .is_some_and(|rest| rest.ends_with(EARLY_SUFFIX.as_bytes()))
    }
}

/// Divides a stored form into the canonical JSON and the audience.
pub(super) fn split(stored: Bytes) -> (Bytes, Option<Box<Audience>>) {
    let Some(parts) = StoredParts::of(&stored) else {
        return (stored, None);
    };

    let json = parts.canonical();
    let audience = Audience {
        room: parts.room.into(),
        former_offset: parts.former_offset,
        stored,
    };
    (json, Some(Box::new(audience)))
}

#[cfg(test)]
mod tests {
    use crate::{Canonical, Event, EventFields, Keys};

    #[test]
    fn store_a01_an_audience_survives_its_stored_form_and_stays_out_of_the_json() {
        let keys = Keys::from_secret([1; 32]).unwrap();
        let event = keys.sign(
            9,
            5,
            &[vec!["t", ",\"audience\":[\"x\"]}"]],
            ",\"audience\":[\"x\"]}",
        );
        assert_eq!(Canonical::new(event.stored()).audience(), None);
        for room in ["", "a", "\",7", ",\"audience\":[\"b", ",true", "\\", "\0\n🙂"] {
            for (former, is_early) in [(None, false), (Some(17), false), (None, true), (Some(17), true)] {
                let stored = event.with_audience(room, former, is_early).stored().clone();
                assert_eq!(Canonical::new(&stored).audience().as_deref(), Some(room));
                assert_eq!(Canonical::new(&stored).is_early(), is_early);
                let read = Event::from_canonical(stored.clone()).unwrap();
                assert_eq!((read.room(), read.former_offset()), (Some(room), former));
                assert_eq!((read.json(), read.content()), (event.json(), event.content()));
                assert_eq!(Event::without_audience(stored.clone()), event.json());
                // A client cannot choose an audience.
                assert_eq!(Event::parse(&stored).unwrap().room(), None);
            }
        }
    }

    #[test]
    fn rel_03_the_stored_form_of_an_audience_is_fixed() {
        let event = Keys::from_secret([1; 32])
            .unwrap()
            .sign(9, 5, &[vec!["h", "a"]], "");
        let stored = event.with_audience("a", Some(17), true).stored().clone();
        assert_eq!(
            &stored[event.json().len() - 2..],
            br#"","audience":["a",17,true]}"#
        );
    }
}
