//! Filters on the command line, as JSON objects like those of a REQ.

use esker_events_api::search::Expression;
use esker_nostr::{
    EventId, Filter, FilterError, PublicKey,
    nip19::{self, Entity},
};
use serde_json::Value;

use crate::{
    exit::Usage,
    suggestion::{did_you_mean, nearest},
};

/// Parses filters. An error quotes the invalid filter.
///
/// Unlike in a REQ, a malformed id or key is an error, because the user would mistake the empty result for an answer.
pub(crate) fn parse<S: AsRef<str>>(texts: &[S]) -> Result<Vec<Filter>, Usage> {
    let parsed = texts.iter().map(|text| parse_one(text.as_ref()));
    let filters = parsed.collect::<Result<Vec<_>, _>>()?;
    for search in filters.iter().filter_map(|filter| filter.search.as_deref()) {
        let search = Expression::parse(search).map_err(|error| Usage(error.to_string()))?;
        if search.is_some() && !esker_events::HAS_SEARCH {
            eprintln!(
                "warning: a filter with `search` matches nothing because this build has no search; rebuild \
                 without --no-default-features, or add --features search"
            );
        }
    }
    Ok(filters)
}

fn parse_one(text: &str) -> Result<Filter, Usage> {
    let refuse = |reason| Usage(format!("the filter {text} is invalid: {reason}"));
    // The text is rewritten only if an id or a key needs decoding. Otherwise the parser sees what the user wrote.
    let mut decoded = text.to_owned();
    if let Ok(mut fields @ Value::Object(_)) = serde_json::from_str(text)
        && decode_ids(&mut fields).map_err(refuse)?
    {
        decoded = fields.to_string();
    }
    Filter::parse(decoded.as_bytes()).map_err(|error| refuse(describe(&error)))
}

/// Parses the id of an event.
pub(crate) fn event_id(text: &str) -> Result<EventId, String> {
    text.parse()
        .map_err(|_| nip19::explain_invalid(text, Entity::Event))
}

/// Parses a public key.
pub(crate) fn public_key(text: &str) -> Result<PublicKey, String> {
    text.parse()
        .map_err(|_| nip19::explain_invalid(text, Entity::Key))
}

/// Replaces the ids and keys that are written as in NIP-19 (`npub1…`) by their hexadecimal digits. Returns whether it
/// changed any.
fn decode_ids(fields: &mut Value) -> Result<bool, String> {
    let mut is_changed = false;
    for (name, entity) in [
        ("ids", Entity::Event),
        ("authors", Entity::Key),
        ("#e", Entity::Event),
        ("#p", Entity::Key),
    ] {
        let values = fields.get_mut(name).and_then(Value::as_array_mut);
        for value in values.into_iter().flatten() {
            if let Value::String(text) = value {
                let hex = hex_of(text, entity).map_err(|reason| format!("{name}: {reason}"))?;
                is_changed |= hex != *text;
                *text = hex;
            }
        }
    }
    Ok(is_changed)
}

/// The 64 hexadecimal digits of an id or a key.
fn hex_of(text: &str, entity: Entity) -> Result<String, String> {
    match entity {
        Entity::Event => Ok(event_id(text)?.to_string()),
        Entity::Key => Ok(public_key(text)?.to_string()),
    }
}

/// Describes the error, and suggests a field for an unknown one.
fn describe(error: &FilterError) -> String {
    match error {
        FilterError::Syntax { field, .. } if field == "filter" => {
            "it must be a JSON object, such as '{\"kinds\":[1]}'".to_owned()
        }
        FilterError::Unknown(name) if matches!(name.as_bytes(), [letter] if letter.is_ascii_alphabetic()) => {
            format!("{error}; did you mean the tag filter `#{name}`?")
        }
        FilterError::Unknown(name) => {
            let near = nearest(name, Filter::FIELDS.map(str::to_owned).into_iter());
            format!("{error}{}", did_you_mean(near))
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn ids_and_keys_are_accepted_as_clients_show_them() {
        let hex = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";
        let npub = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
        let filter = |key: &str| parse(&[format!("{{\"authors\":[\"{key}\"],\"#p\":[\"{key}\"]}}")]);
        let expected = filter(hex).unwrap();
        assert_eq!(expected[0].authors.as_ref().unwrap().len(), 1);
        assert_eq!(filter(npub).unwrap(), expected);
        assert_eq!(filter(&hex.to_uppercase()).unwrap(), expected);
    }

    #[test]
    fn a_wrong_filter_is_refused_with_a_remedy() {
        for (text, remedy) in [
            (
                "{\"authors\":[\"7e7e\"]}",
                "authors: `7e7e` is not a valid public key: expected 64 hexadecimal digits, found 4",
            ),
            (
                "{\"#e\":[\"npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg\"]}",
                "#e: ",
            ),
            ("kinds=1", "it must be a JSON object, such as '{\"kinds\":[1]}'"),
            ("[1]", "it must be a JSON object"),
            ("{\"kind\":[1]}", "did you mean `kinds`?"),
            ("{\"t\":[\"nostr\"]}", "did you mean the tag filter `#t`?"),
            ("{\"kinds\":1}", "kinds"),
        ] {
            let refused = parse(&[text]).unwrap_err().to_string();
            assert!(refused.contains(remedy), "{refused}");
        }
    }
}
