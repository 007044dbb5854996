//! The messages of another relay, read without I/O.

use esker_nostr::{EventId, text::printable};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

/// A message of the relay.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// An event, as the relay wrote it.
    Event(Vec<u8>),
    /// The end of the stored events.
    Eose,
    /// The answer to an event: its id, whether the relay has it, and the reason.
    Ok(Option<EventId>, bool, String),
    /// The end of a subscription, and the reason.
    Closed(String),
    /// A message of the reconciliation, hex.
    NegMsg(String),
    /// The end of the reconciliation, the reason, and whether the number of events is the reason.
    NegErr(String, bool),
}

impl Answer {
    /// Reads a message. `None` if it is no answer, such as an AUTH challenge, and an error for a NOTICE.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, String> {
        // An event is kept as it is, because its parser is strict.
        if let Some(event) = event_of(text) {
            return Ok(Some(Self::Event(event.into())));
        }
        let Ok(message) = serde_json::from_str::<Value>(text) else {
            return Ok(None);
        };
        let text = |at: usize| printable(message[at].as_str().unwrap_or_default());
        Ok(Some(match message[0].as_str() {
            Some("EOSE") if message[1].is_string() => Self::Eose,
            Some("OK") => Self::Ok(EventId::from_hex(&text(1)), message[2] == true, text(3)),
            Some("CLOSED") => Self::Closed(text(2)),
            Some("NEG-MSG") => Self::NegMsg(message[2].as_str().unwrap_or_default().to_owned()),
            Some("NEG-ERR") => {
                let reason = text(2);
                let is_too_large = message[3].is_number() || reason.starts_with("blocked:");
                Self::NegErr(reason, is_too_large)
            }
            Some("NOTICE") => return Err(text(1)),
            _ => return Ok(None),
        }))
    }
}

/// The text of the event in an `EVENT` message.
fn event_of(message: &str) -> Option<&str> {
    let (verb, rest) = element(message, '[')?;
    if serde_json::from_str::<String>(verb).ok()? != "EVENT" {
        return None;
    }
    let (_subscription, rest) = element(rest, ',')?;
    let (event, _) = element(rest, ',')?;
    event.starts_with('{').then_some(event)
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
    use super::Answer;

    #[test]
    fn an_event_is_found_however_its_message_is_spelled() {
        let event = r#"{"id":"00"}"#;
        for text in [
            format!(r#"["EVENT","{{",{event}]"#),
            format!(r#"["EVENT","s",{event},{{"more":1}}]"#),
            format!("\n[\n\t\"EVENT\" ,\r\n\"s\" , {event}\n]"),
            format!(r#"["\u0045VENT","s",{event}]"#),
        ] {
            assert_eq!(
                Answer::parse(&text),
                Ok(Some(Answer::Event(event.into()))),
                "{text}"
            );
        }
    }

    #[test]
    fn a_malformed_event_message_is_no_answer() {
        for text in [
            r#"["EVENT","} ",{"#,
            r#"["EVENT","s"]"#,
            r#"["EVENT","s",1]"#,
            r#"["EVENT""#,
        ] {
            assert_eq!(Answer::parse(text), Ok(None), "{text}");
        }
    }

    #[test]
    fn messages_of_relays_are_read() {
        let event = r#"{"id":"00","content":"}{"}"#;
        for (text, answer) in [
            (
                format!(r#"["EVENT","s",{event}]"#),
                Some(Answer::Event(event.into())),
            ),
            (r#"["EOSE","s",["finish"]]"#.to_owned(), Some(Answer::Eose)),
            (
                r#"["OK","00",false,"blocked: no"]"#.to_owned(),
                Some(Answer::Ok(None, false, "blocked: no".into())),
            ),
            (
                r#"["NEG-ERR","s","blocked: this query is too big"]"#.to_owned(),
                Some(Answer::NegErr("blocked: this query is too big".into(), true)),
            ),
            (
                r#"["NEG-ERR","s","closed: too slow"]"#.to_owned(),
                Some(Answer::NegErr("closed: too slow".into(), false)),
            ),
            (
                r#"["CLOSED","s","\u001b[31m\n"]"#.to_owned(),
                Some(Answer::Closed(r"\u{1b}[31m\n".into())),
            ),
            (r#"["EOSE"]"#.to_owned(), None),
            (r#"["AUTH","challenge"]"#.to_owned(), None),
            ("nonsense".to_owned(), None),
        ] {
            assert_eq!(Answer::parse(&text), Ok(answer), "{text}");
        }
        assert_eq!(Answer::parse(r#"["NOTICE","what?"]"#), Err("what?".to_owned()));
    }
}
