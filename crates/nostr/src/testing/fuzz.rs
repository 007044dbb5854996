//! The fuzz loop over the parsers of events, filters and messages. It is seeded, so that each failure can be repeated.

use std::{fmt, panic};

use super::{Rng, json, naive_match};
use crate::{
    Canonical, ClientMessage, Event, EventFields, EventId, Filter, PublicKey, RelayMessage,
    event::peek_id,
    message::{MAX_ID_CHARACTERS, Subject},
    scan::Scanner,
    testing,
};

/// A failed round.
#[derive(Debug)]
pub struct Failure {
    /// The seed that repeats this round.
    pub seed: u64,
    /// The parsed input.
    pub input: Vec<u8>,
    /// The property that did not hold.
    pub what: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, input, what } = self;
        write!(f, "seed {seed}: {what}\ninput: {}", input.escape_ascii())
    }
}

/// Runs the round of a seed: a few inputs through every parser.
pub fn round(seed: u64) -> Result<(), Failure> {
    let mut rng = Rng::new(seed);
    let events: Vec<Event> = (0..3).map(|_| testing::event(&mut rng)).collect();
    for _ in 0..16 {
        let filter = testing::filter(&mut rng, &events);
        if let Err(what) = check_matching(&filter, &events) {
            return Err(Failure {
                seed,
                input: filter.to_string().into_bytes(),
                what,
            });
        }
    }

    for _ in 0..8 {
        let input = input(&mut rng, &events);
        let outcome = panic::catch_unwind(|| check(&input, &events));
        let what = match outcome {
            Ok(Ok(())) => continue,
            Ok(Err(what)) => what,
            Err(_) => "it panicked".into(),
        };
        return Err(Failure { seed, input, what });
    }
    Ok(())
}

/// A valid input, a similar one, or a damaged one.
fn input(rng: &mut Rng, events: &[Event]) -> Vec<u8> {
    let event = rng.pick(events);
    let mut input = match rng.below(8) {
        0 => event.json().to_vec(),
        1 | 2 => json::respelled(rng, event),
        3 => testing::filter(rng, events).to_string().into_bytes(),
        4 => json::object(rng).into_bytes(),
        5 => json::message(rng).into_bytes(),
        6 => {
            let event = json::respelled(rng, event);
            [b"[\"EVENT\",", event.as_slice(), b"]"].concat()
        }
        _ => {
            let filters = rng.list(3, |rng| format!(",{}", testing::filter(rng, events)));
            format!("[\"{}\",\"s\"{}]", rng.pick(&["REQ", "COUNT"]), filters.concat()).into_bytes()
        }
    };
    if rng.one_in(2) {
        json::mutate(rng, &mut input);
    }
    input
}

/// Gives an input to the parsers of events, filters and messages. A filter is matched against `events`. The error names the
/// property that does not hold.
pub fn check(input: &[u8], events: &[Event]) -> Result<(), String> {
    check_event(input)?;
    check_filter(input, events)?;
    check_message(input)
}

fn require(holds: bool, what: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(what()) }
}

fn check_event(input: &[u8]) -> Result<(), String> {
    // Any bytes can be read as a stored event without a panic.
    matched_fields(&Canonical::new(input));
    if let Ok(event) = Event::from_canonical(input.to_vec().into()) {
        matched_fields(&event);
    }

    let peeked = peek_id(input);
    let event = match Event::parse(input) {
        Ok(event) => event,
        Err(error) => return check_text(&error.to_string()),
    };

    require(peeked == Some(event.id()) || input.contains(&b'\\'), || {
        format!("peek_id gave {peeked:?}")
    })?;

    // The canonical form is stable, and all three views of the event agree.
    let again = Event::parse(event.json()).map_err(|error| format!("canonical JSON refused: {error}"))?;
    require(again == event, || format!("canonical JSON changed: {again:?}"))?;
    let trusted = Event::from_canonical(event.json().clone()).map_err(|error| error.to_string())?;
    require(matched_fields(&trusted) == matched_fields(&event), || {
        "from_canonical differs".into()
    })?;

    let view = Canonical::new(event.json());
    require(matched_fields(&view) == matched_fields(&event), || {
        "Canonical differs".into()
    })?;
    require(view.owner() == event.owner(), || "the owner differs".into())?;
    require(view.expiration() == event.expiration(), || {
        "the expiration differs".into()
    })?;
    require(view.identifier() == event.identifier(), || {
        "the identifier differs".into()
    })?;

    // The decoded fields hash to the same id.
    let tags: Vec<Vec<&str>> = event.tags().map(|tag| tag.elements().collect()).collect();
    let rebuilt = testing::unsigned(
        event.pubkey(),
        event.kind(),
        event.created_at(),
        &tags,
        &event.content(),
    );
    require(rebuilt.id() == event.id(), || {
        "the decoded fields have another id".into()
    })
}

#[derive(PartialEq)]
struct MatchedFields {
    id: EventId,
    pubkey: PublicKey,
    created_at: i64,
    kind: u16,
    tags: Vec<(char, String)>,
}

fn matched_fields(event: &impl EventFields) -> MatchedFields {
    let mut tags = Vec::new();
    event.any_tag(&mut |name, value| {
        tags.push((name, value.to_owned()));
        false
    });
    MatchedFields {
        id: event.id(),
        pubkey: event.pubkey(),
        created_at: event.created_at(),
        kind: event.kind(),
        tags,
    }
}

fn check_filter(input: &[u8], events: &[Event]) -> Result<(), String> {
    let filter = match Filter::parse(input) {
        Ok(filter) => filter,
        Err(error) => return check_text(&error.to_string()),
    };
    let shown = filter.to_string();
    let again = Filter::parse(shown.as_bytes()).map_err(|error| format!("{shown} refused: {error}"))?;
    require(again == filter, || format!("shown as {shown}"))?;
    check_matching(&filter, events)
}

fn check_matching(filter: &Filter, events: &[Event]) -> Result<(), String> {
    for event in events {
        let expected = naive_match(filter, event);
        require(filter.matches(event) == expected, || {
            format!("expected {expected} of {event:?}")
        })?;
        require(filter.matches(&Canonical::new(event.json())) == expected, || {
            format!("stored, of {event:?}")
        })?;
        require(!(expected && filter.matches_nothing()), || {
            format!("matches_nothing, yet {event:?}")
        })?;
    }
    Ok(())
}

fn check_message(input: &[u8]) -> Result<(), String> {
    let error = match ClientMessage::parse(input) {
        Err(error) => error,
        Ok(ClientMessage::Event(body) | ClientMessage::Auth(body)) => {
            require(body.starts_with(b"{") && input.len() > body.len(), || {
                "no event".into()
            })?;
            return check_event(body);
        }
        Ok(ClientMessage::Req { id, filters } | ClientMessage::Count { id, filters }) => {
            require(!filters.is_empty(), || "no filter".into())?;
            return check_id(&id);
        }
        Ok(
            ClientMessage::Close(id)
            | ClientMessage::Changes { id, .. }
            | ClientMessage::NegOpen { id, .. }
            | ClientMessage::NegMsg { id, .. }
            | ClientMessage::NegClose(id),
        ) => return check_id(&id),
    };

    let prefixed = ["invalid: ", "unsupported: "]
        .iter()
        .any(|prefix| error.reason.starts_with(prefix));
    require(prefixed, || format!("no prefix: {error}"))?;
    check_text(&error.reason)?;

    if let Subject::Subscription(id) | Subject::Changes(id) | Subject::Negentropy(id) = &error.subject {
        require(id.chars().count() <= MAX_ID_CHARACTERS, || {
            format!("long id: {id}")
        })?;
        return check_json(&RelayMessage::Closed(id, &error.reason).to_json());
    }
    check_json(&RelayMessage::Notice(&error.reason).to_json())
}

fn check_id(id: &str) -> Result<(), String> {
    require((1..=MAX_ID_CHARACTERS).contains(&id.chars().count()), || {
        format!("an id of wrong length: {id}")
    })
}

/// Checks that the text of a refusal is short.
fn check_text(text: &str) -> Result<(), String> {
    require((1..=200).contains(&text.chars().count()), || {
        format!("a text of wrong length: {text}")
    })
}

fn check_json(json: &str) -> Result<(), String> {
    require(is_json(json), || format!("wrote no JSON: {json}"))
}

/// True if the scanner accepts the text as one JSON value.
pub fn is_json(text: &str) -> bool {
    let mut scanner = Scanner::new(text);
    scanner.skip_value().and_then(|()| scanner.expect_end()).is_ok()
}

#[cfg(test)]
mod tests {
    use esker_testing::thorough::sample;

    use super::round;

    /// `cargo run -p esker-nostr --features testing --example fuzz` runs without end.
    #[test]
    fn parsers_keep_their_promises_on_generated_input() {
        for seed in sample(0..10_000) {
            if let Err(failure) = round(seed) {
                panic!("{failure}");
            }
        }
    }
}
