//! Parses the messages that another relay sends during a sync.

use std::time::Duration;

use esker_nostr::{EventId, text::printable};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

/// The most characters of a relay's text that are kept.
const TEXT_MAX: usize = 400;

/// A message of the relay. The first string of most is the id of the request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RelayMessage {
    /// The id of the subscription, and the event's JSON as the relay wrote it.
    Event(String, Vec<u8>),
    /// An `EVENT` message without an event.
    BrokenEvent,
    /// The end of the stored events.
    Eose(String, Hints),
    /// The answer to an event: its id, and whether the relay has it.
    Ok(Option<EventId>, bool, StatedReason),
    /// The refusal or the end of a subscription, a count or a reconciliation.
    Closed(String, StatedReason),
    /// A message of a reconciliation, hex.
    NegMsg(String, String),
    /// The number of events that match. `None` if it is missing or only approximate.
    Count(String, Option<u64>),
    /// A challenge (NIP-42).
    Auth(String),
    Notice(String),
    /// Anything else.
    Unknown,
}

/// What an `EOSE` says about the events that were not sent (NIP-67).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Hints {
    /// The relay has no further matches.
    pub(crate) is_finished: bool,
    /// The relay may have further matches for a client that authenticates.
    pub(crate) needs_auth: bool,
}

/// A relay's reason, safe to print.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StatedReason {
    pub(crate) text: String,
    /// The time that the relay asks to wait (nips#2498).
    pub(crate) wait: Option<Duration>,
    /// True if the refusal states the most events that the relay reconciles.
    pub(crate) has_maximum: bool,
}

impl RelayMessage {
    pub(crate) fn parse(text: &str) -> Self {
        // An event keeps its original text, because the strict event parser must see what the relay has sent.
        if let Some(event) = event_of(text) {
            return event;
        }
        let Ok(message) = serde_json::from_str::<Value>(text) else {
            return Self::Unknown;
        };

        // These closures take a position in the message's array. `shown` removes the secrets from quoted URLs, shortens
        // the text, and makes it safe to print.
        let raw = |at: usize| message[at].as_str().unwrap_or_default().to_owned();
        let shown = |at: usize| {
            printable(
                &crate::redact::text(&raw(at))
                    .chars()
                    .take(TEXT_MAX)
                    .collect::<String>(),
            )
        };
        // The element after a reason is optional: a string is a wait in milliseconds, and a number is a maximum.
        let reason = |at: usize| StatedReason {
            text: shown(at),
            wait: raw(at + 1).parse().ok().map(Duration::from_millis),
            has_maximum: message[at + 1].is_number(),
        };
        let hints = |hint: &str| {
            message[2]
                .as_array()
                .is_some_and(|hints| hints.iter().any(|given| given == hint))
        };

        match message[0].as_str().unwrap_or_default() {
            "EOSE" => Self::Eose(
                raw(1),
                Hints {
                    is_finished: hints("finish"),
                    needs_auth: hints("auth"),
                },
            ),
            "OK" => Self::Ok(EventId::from_hex(&raw(1)), message[2] == true, reason(3)),
            // `NEG-ERROR` is go-nostr's spelling.
            "CLOSED" | "NEG-ERR" | "NEG-ERROR" => Self::Closed(raw(1), reason(2)),
            "NEG-MSG" => Self::NegMsg(raw(1), raw(2)),
            "COUNT" => Self::Count(
                raw(1),
                message[2]["count"]
                    .as_u64()
                    .filter(|_| message[2]["approximate"] != true),
            ),
            "AUTH" if message[1].is_string() => Self::Auth(raw(1)),
            "NOTICE" => Self::Notice(shown(1)),
            _ => Self::Unknown,
        }
    }

    /// The id of the request that this answers.
    pub(crate) fn request(&self) -> Option<&str> {
        match self {
            Self::Event(id, _)
            | Self::Eose(id, _)
            | Self::Closed(id, _)
            | Self::NegMsg(id, _)
            | Self::Count(id, _) => Some(id),
            _ => None,
        }
    }
}

/// Parses an `EVENT` message without decoding its event. Returns `None` for any other message.
fn event_of(message: &str) -> Option<RelayMessage> {
    let (verb, rest) = element(message, '[')?;
    if serde_json::from_str::<String>(verb).ok()? != "EVENT" {
        return None;
    }

    let event = element(rest, ',').and_then(|(request, rest)| {
        let (event, _) = element(rest, ',').filter(|(event, _)| event.starts_with('{'))?;
        Some(RelayMessage::Event(
            serde_json::from_str(request).unwrap_or_default(),
            event.into(),
        ))
    });
    Some(event.unwrap_or(RelayMessage::BrokenEvent))
}

/// The JSON value that follows a separator, and the text after that value.
fn element(text: &str, separator: char) -> Option<(&str, &str)> {
    let text = text.trim_start().strip_prefix(separator)?.trim_start();
    let mut values = Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    text.split_at_checked(values.byte_offset())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_found_however_its_message_is_spelled() {
        let event = r#"{"id":"00","content":"}{"}"#;
        for text in [
            format!(r#"["EVENT","{{",{event}]"#),
            format!(r#"["EVENT","{{",{event},{{"more":1}}]"#),
            format!("\n[\n\t\"EVENT\" ,\r\n\"{{\" , {event}\n]"),
            format!(r#"["\u0045VENT","\u007b",{event}]"#),
        ] {
            assert_eq!(
                RelayMessage::parse(&text),
                RelayMessage::Event("{".into(), event.into()),
                "{text}"
            );
        }
    }

    #[test]
    fn relay_46_a_malformed_event_message_is_recognised() {
        for text in [
            r#"["EVENT","} {"]"#,
            r#"["EVENT","} ",{"#,
            r#"["EVENT","s"]"#,
            r#"["EVENT","s",1]"#,
            r#"["EVENT""#,
        ] {
            assert_eq!(RelayMessage::parse(text), RelayMessage::BrokenEvent, "{text}");
        }
    }

    #[test]
    fn messages_of_relays_are_read() {
        let reason = |text: &str| StatedReason {
            text: text.into(),
            ..StatedReason::default()
        };
        let id = || "s".to_owned();
        let wait = Some(Duration::from_millis(1500));
        for (text, answer) in [
            (
                r#"["EOSE","s",["finish"]]"#,
                RelayMessage::Eose(
                    id(),
                    Hints {
                        is_finished: true,
                        needs_auth: false,
                    },
                ),
            ),
            (
                r#"["EOSE","s",["auth","more"]]"#,
                RelayMessage::Eose(
                    id(),
                    Hints {
                        is_finished: false,
                        needs_auth: true,
                    },
                ),
            ),
            (
                r#"["OK","00",false,"blocked: no"]"#,
                RelayMessage::Ok(None, false, reason("blocked: no")),
            ),
            (
                r#"["OK","00",false,"rate-limited:","1500"]"#,
                RelayMessage::Ok(
                    None,
                    false,
                    StatedReason {
                        wait,
                        ..reason("rate-limited:")
                    },
                ),
            ),
            (
                r#"["NEG-ERR","s","blocked:",9]"#,
                RelayMessage::Closed(
                    id(),
                    StatedReason {
                        has_maximum: true,
                        ..reason("blocked:")
                    },
                ),
            ),
            (
                r#"["NEG-ERROR","s","CLOSED"]"#,
                RelayMessage::Closed(id(), reason("CLOSED")),
            ),
            (
                r#"["CLOSED","s","\u001b[31m\n"]"#,
                RelayMessage::Closed(id(), reason(r"\u{1b}[31m\n")),
            ),
            (r#"["COUNT","s",{"count":7}]"#, RelayMessage::Count(id(), Some(7))),
            (
                r#"["COUNT","s",{"count":7,"approximate":true}]"#,
                RelayMessage::Count(id(), None),
            ),
            (r#"["AUTH","s"]"#, RelayMessage::Auth(id())),
            (r#"["NOTICE","s"]"#, RelayMessage::Notice(id())),
            ("nonsense", RelayMessage::Unknown),
        ] {
            assert_eq!(RelayMessage::parse(text), answer, "{text}");
        }
    }

    #[test]
    fn relay_41_a_url_that_the_other_relay_quotes_has_no_secret() {
        let RelayMessage::Notice(text) =
            RelayMessage::parse(r#"["NOTICE","not 'wss://r.example?t0ken', see https://r.example/pay"]"#)
        else {
            panic!("not a notice");
        };
        assert_eq!(text, "not 'wss://r.example?…', see https://r.example/pay");
    }
}
