//! Parses a text frame into a [`ClientMessage`], or into a refusal that names its subject.

use std::borrow::Cow;

use super::{ClientMessage, MAX_FILTERS, MAX_ID_CHARACTERS, MessageError, Subject};
use crate::{
    event,
    filter::{Filter, FilterError},
    hex,
    scan::{self, ScanError, Scanner},
};

impl<'a> ClientMessage<'a> {
    /// Parses one text frame (RELAY-01).
    pub fn parse(frame: &'a [u8]) -> Result<Self, MessageError> {
        // If a frame is not UTF-8, its valid prefix is still parsed, so that the refusal can carry an id.
        let (text, utf8_error) = match scan::text(frame) {
            Ok(text) => (text, None),
            Err(error) => (scan::text(&frame[..error.at]).unwrap_or_default(), Some(error)),
        };

        let mut reader = MessageParser {
            frame,
            scanner: Scanner::new(text),
            subject: Subject::None,
        };
        let message = reader.message();

        let reason = match (message, utf8_error) {
            // The event's bytes are checked later, when it is parsed.
            (Ok(message @ (Self::Event(_) | Self::Auth(_))), _) | (Ok(message), None) => return Ok(message),
            (_, Some(error)) => malformed(error),
            (Err(reason), None) => reason,
        };
        Err(MessageError {
            reason,
            subject: reader.subject,
        })
    }
}

/// The error is the text of a refusal, with its prefix.
type Result<T, E = String> = std::result::Result<T, E>;

fn invalid(text: impl std::fmt::Display) -> String {
    format!("invalid: {text}")
}

fn malformed(ScanError { at, expected }: ScanError) -> String {
    invalid(format_args!("expected {expected} at byte {at}"))
}

struct MessageParser<'a> {
    frame: &'a [u8],
    scanner: Scanner<'a>,
    subject: Subject,
}

impl<'a> MessageParser<'a> {
    fn message(&mut self) -> Result<ClientMessage<'a>> {
        self.scanner.expect(b'[', "a list").map_err(malformed)?;
        if self.scanner.peek() != Some(b'"') {
            return Err(invalid("a message must begin with its type, a string"));
        }
        let verb = self.scanner.string().map_err(malformed)?.decode();

        let subscription = |id: &str| Subject::Subscription(id.to_owned());
        let negentropy = |id: &str| Subject::Negentropy(id.to_owned());
        match &*verb {
            "EVENT" => self.event().map(ClientMessage::Event),
            "AUTH" => self.event().map(ClientMessage::Auth),
            "REQ" => {
                let id = self.id(subscription)?;
                self.filters().map(|filters| ClientMessage::Req { id, filters })
            }
            "COUNT" => {
                let id = self.id(subscription)?;
                self.filters().map(|filters| ClientMessage::Count { id, filters })
            }
            "CHANGES" => {
                let id = self.id(|id| Subject::Changes(id.to_owned()))?;
                self.expect_member("an object")?;
                let query = self.object("what follows the id")?;
                Ok(ClientMessage::Changes { id, query })
            }
            "CLOSE" => {
                let id = self.id(|_| Subject::None)?;
                self.expect_end(ClientMessage::Close(id))
            }
            "NEG-OPEN" => {
                let id = self.id(negentropy)?;
                self.expect_member("a filter")?;
                let filter = Box::new(self.filter(1)?);
                let message = self.hex_string()?;
                self.expect_end(ClientMessage::NegOpen { id, filter, message })
            }
            "NEG-MSG" => {
                let id = self.id(negentropy)?;
                let message = self.hex_string()?;
                self.expect_end(ClientMessage::NegMsg { id, message })
            }
            "NEG-CLOSE" => {
                let id = self.id(negentropy)?;
                self.expect_end(ClientMessage::NegClose(id))
            }
            other => Err(format!(
                "unsupported: unknown message type {}",
                scan::cut(other, 32)
            )),
        }
    }

    /// Returns the event's unparsed JSON, and makes its id the subject if the id can be found.
    fn event(&mut self) -> Result<&'a [u8]> {
        self.expect_member("an event")?;
        let rest = trim(&self.frame[self.scanner.position()..]);
        self.subject = event::peek_id(rest).map_or(Subject::None, Subject::Event);
        self.object("the event")
    }

    /// Returns the unparsed bytes from here to the frame's closing bracket, which must start an object.
    fn object(&mut self, name: &str) -> Result<&'a [u8]> {
        let rest = trim(&self.frame[self.scanner.position()..]);
        let body = rest
            .strip_suffix(b"]")
            .ok_or_else(|| invalid("the message must end with ]"))?;
        if !body.starts_with(b"{") {
            return Err(invalid(format_args!("{name} must be an object")));
        }
        Ok(trim(body))
    }

    /// `subject` turns the id into the subject of later refusals.
    fn id(&mut self, subject: impl Fn(&str) -> Subject) -> Result<Cow<'a, str>> {
        self.expect_member("an id")?;
        if self.scanner.peek() != Some(b'"') {
            return Err(invalid("the id must be a string"));
        }
        let id = self.scanner.string().map_err(malformed)?.decode();

        let truncated = scan::cut(&id, MAX_ID_CHARACTERS);
        self.subject = subject(truncated);

        if id.is_empty() {
            return Err(invalid("the id must not be empty"));
        }
        if truncated.len() < id.len() {
            return Err(invalid(format_args!(
                "the id must have at most {MAX_ID_CHARACTERS} characters"
            )));
        }
        Ok(id)
    }

    /// Reads filters to the end of the message.
    fn filters(&mut self) -> Result<Vec<Filter>> {
        self.expect_member("a filter")?;
        let mut filters = Vec::new();
        loop {
            if filters.len() == MAX_FILTERS {
                return Err(invalid(format_args!(
                    "a message may carry at most {MAX_FILTERS} filters"
                )));
            }
            filters.push(self.filter(filters.len() + 1)?);
            if !self.advance_to_member()? {
                return self.scanner.expect_end().map_err(malformed).map(|()| filters);
            }
        }
    }

    /// `number` counts from 1, for the error text.
    fn filter(&mut self, number: usize) -> Result<Filter> {
        Filter::read(&mut self.scanner).map_err(|error| {
            // An unknown field may be valid in a later version of NIP-01.
            let prefix = match error {
                FilterError::Unknown(_) => "unsupported",
                _ => "invalid",
            };
            format!("{prefix}: {error} (filter {number})")
        })
    }

    fn hex_string(&mut self) -> Result<&'a str> {
        self.expect_member("a message in hex")?;
        let text = self.scanner.string().map_err(malformed)?.raw;
        if !text.len().is_multiple_of(2) || !hex::is_lowercase(text.as_bytes()) {
            return Err(invalid("the message must be lowercase hex"));
        }
        Ok(text)
    }

    /// Moves to the next member, and fails if there is none.
    fn expect_member(&mut self, expected: &str) -> Result<()> {
        if self.advance_to_member()? {
            Ok(())
        } else {
            Err(invalid(format_args!("{expected} must follow")))
        }
    }

    fn advance_to_member(&mut self) -> Result<bool> {
        // The first member, the type, is already read.
        let mut is_first_member = false;
        self.scanner
            .advance_to_member(b']', &mut is_first_member)
            .map_err(malformed)
    }

    fn expect_end(&mut self, message: ClientMessage<'a>) -> Result<ClientMessage<'a>> {
        if self.advance_to_member()? {
            return Err(invalid("nothing more may follow"));
        }
        self.scanner.expect_end().map_err(malformed)?;
        Ok(message)
    }
}

/// The bytes without surrounding JSON white space.
fn trim(mut bytes: &[u8]) -> &[u8] {
    while let [b' ' | b'\t' | b'\n' | b'\r', rest @ ..] | [rest @ .., b' ' | b'\t' | b'\n' | b'\r'] = bytes {
        bytes = rest;
    }
    bytes
}
