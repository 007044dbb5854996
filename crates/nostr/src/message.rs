//! Messages between client and relay (NIP-01, 42, 45, 77). This module parses client messages and serialises relay
//! messages.

use std::borrow::Cow;

use crate::{DistinctAuthors, escape::quoted, event::EventId, filter::Filter};

mod parse;

/// The maximum length of a subscription id in characters (RELAY-03), which is at most 256 bytes.
pub const MAX_ID_CHARACTERS: usize = 64;

/// The maximum number of filters in one message.
pub const MAX_FILTERS: usize = 256;

/// A message from a client. Events are left as raw bytes, because another thread parses and verifies them.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum ClientMessage<'a> {
    /// `["EVENT", <event>]`, with the event's unparsed bytes.
    Event(&'a [u8]),
    /// `["REQ", <id>, <filter>, …]`.
    Req {
        /// The subscription id.
        id: Cow<'a, str>,
        /// The filters. There is at least one.
        filters: Vec<Filter>,
    },
    /// `["COUNT", <id>, <filter>, …]` (NIP-45).
    Count {
        /// The query id.
        id: Cow<'a, str>,
        /// The filters. There is at least one.
        filters: Vec<Filter>,
    },
    /// `["CHANGES", <id>, <object>]` (proposed in nips#2196), with the object's unparsed bytes.
    Changes {
        /// The subscription id.
        id: Cow<'a, str>,
        /// The filter conditions, and where to begin.
        query: &'a [u8],
    },
    /// `["CLOSE", <id>]`.
    Close(Cow<'a, str>),
    /// `["AUTH", <event>]` (NIP-42).
    Auth(&'a [u8]),
    /// `["NEG-OPEN", <id>, <filter>, <message>]` (NIP-77).
    NegOpen {
        /// The session id.
        id: Cow<'a, str>,
        /// The events to reconcile.
        filter: Box<Filter>,
        /// The first message, in hex.
        message: &'a str,
    },
    /// `["NEG-MSG", <id>, <message>]`.
    NegMsg {
        /// The session id.
        id: Cow<'a, str>,
        /// The message, in hex.
        message: &'a str,
    },
    /// `["NEG-CLOSE", <id>]`.
    NegClose(Cow<'a, str>),
}

impl ClientMessage<'_> {
    /// The message type, which is its first element.
    pub fn verb(&self) -> &'static str {
        match self {
            Self::Event(_) => "EVENT",
            Self::Req { .. } => "REQ",
            Self::Count { .. } => "COUNT",
            Self::Changes { .. } => "CHANGES",
            Self::Close(_) => "CLOSE",
            Self::Auth(_) => "AUTH",
            Self::NegOpen { .. } => "NEG-OPEN",
            Self::NegMsg { .. } => "NEG-MSG",
            Self::NegClose(_) => "NEG-CLOSE",
        }
    }
}

/// Why a message could not be parsed, and what the reply should refer to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct MessageError {
    /// A human-readable reason, prefixed with `invalid:` or `unsupported:`.
    pub reason: String,
    /// The subject of the message, so that the reply can carry its id.
    pub subject: Subject,
}

/// The subject of a refused message, as far as it could be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A message without an id, answered by NOTICE.
    None,
    /// An EVENT or AUTH with this event, answered by OK (RELAY-02).
    Event(EventId),
    /// A REQ or COUNT with this id, truncated to [`MAX_ID_CHARACTERS`], answered by CLOSED.
    Subscription(String),
    /// A CHANGES with this id, truncated likewise, answered by a CHANGES error.
    Changes(String),
    /// A negentropy session with this id, truncated likewise, answered by NEG-ERR.
    Negentropy(String),
}

/// A message from the relay, serialised by [`RelayMessage::to_json`]. There is no variant for events, because an
/// event's body is a shared slice (see [`event_head`]).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RelayMessage<'a> {
    /// `["OK", <id>, <accepted>, <text>]`.
    Ok {
        /// The event's id.
        id: EventId,
        /// True if the relay has the event.
        accepted: bool,
        /// A machine-readable prefix such as `blocked:`, followed by text. It may be empty.
        message: &'a str,
    },
    /// `["EOSE", <id>]`, with a hint that says whether all stored events were sent, if that is known (NIP-67).
    Eose(&'a str, Option<Completeness>),
    /// `["CLOSED", <id>, <text>]`.
    Closed(&'a str, &'a str),
    /// `["NOTICE", <text>]`.
    Notice(&'a str),
    /// `["COUNT", <id>, {"count": n}]`, with a `HyperLogLog` sketch of the authors if the filter supports one.
    Count(&'a str, u64, Option<&'a DistinctAuthors>),
    /// `["CHANGES", <id>, "EOSE", <offset>]`: all stored events up to this offset were sent.
    ChangesEnd(&'a str, i64),
    /// `["CHANGES", <id>, "ERR", <text>]`.
    ChangesError(&'a str, &'a str),
    /// `["NEG-MSG", <id>, <message>]`, the message in hex.
    NegMsg(&'a str, &'a str),
    /// `["NEG-ERR", <id>, <text>]`. If the reconciliation covers too many events, this includes the maximum.
    NegErr(&'a str, &'a str, Option<usize>),
    /// `["AUTH", <challenge>]`.
    Auth(&'a str),
    /// `["EOSE", <id>, ["auth"]]`: more events may match after an AUTH (NIP-67). It never says `finish`.
    EoseBeforeAuth(&'a str, Option<Completeness>),
}

/// The completeness hint in an EOSE (NIP-67).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completeness {
    /// Every matching stored event was sent.
    Finish,
    /// More stored events match.
    More,
}

impl RelayMessage<'_> {
    /// Serialises the message as one line of JSON, whatever characters its strings contain.
    pub fn to_json(&self) -> String {
        match self {
            Self::Ok {
                id,
                accepted,
                message,
            } => format!("[\"OK\",\"{id}\",{accepted},{}]", quoted(message)),
            Self::Eose(id, completeness) => {
                let hint = match completeness {
                    None => "",
                    Some(Completeness::Finish) => ",[\"finish\"]",
                    Some(Completeness::More) => ",[\"more\"]",
                };
                format!("[\"EOSE\",{}{hint}]", quoted(id))
            }
            Self::EoseBeforeAuth(id, Some(Completeness::More)) => {
                format!("[\"EOSE\",{},[\"auth\",\"more\"]]", quoted(id))
            }
            Self::EoseBeforeAuth(id, _) => format!("[\"EOSE\",{},[\"auth\"]]", quoted(id)),
            Self::Closed(id, text) => format!("[\"CLOSED\",{},{}]", quoted(id), quoted(text)),
            Self::Notice(text) => format!("[\"NOTICE\",{}]", quoted(text)),
            Self::Count(id, count, authors) => {
                let authors = authors.map_or_default(|authors| format!(",\"hll\":\"{authors}\""));
                format!("[\"COUNT\",{},{{\"count\":{count}{authors}}}]", quoted(id))
            }
            Self::ChangesEnd(id, offset) => format!("[\"CHANGES\",{},\"EOSE\",{offset}]", quoted(id)),
            Self::ChangesError(id, text) => {
                format!("[\"CHANGES\",{},\"ERR\",{}]", quoted(id), quoted(text))
            }
            Self::NegMsg(id, message) => format!("[\"NEG-MSG\",{},{}]", quoted(id), quoted(message)),
            Self::NegErr(id, text, max) => {
                let max = max.map_or_default(|max| format!(",{max}"));
                format!("[\"NEG-ERR\",{},{}{max}]", quoted(id), quoted(text))
            }
            Self::Auth(challenge) => format!("[\"AUTH\",{}]", quoted(challenge)),
        }
    }
}

/// The text before the event's canonical JSON in `["EVENT",<id>,<event>]`. A `]` follows the event.
pub fn event_head(subscription: &str) -> String {
    format!("[\"EVENT\",{},", quoted(subscription))
}

/// The text before the offset in `["CHANGES",<id>,"EVENT",<offset>,<event>]`.
pub fn change_head(subscription: &str) -> String {
    format!("[\"CHANGES\",{},\"EVENT\",", quoted(subscription))
}

#[cfg(test)]
mod tests;
