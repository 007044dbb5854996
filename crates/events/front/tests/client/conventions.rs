//! Parsing keys and ids, the standard traits, and the exported types.

use std::{collections::HashSet, fmt::Debug};

use esker_events::{
    Bytes, Error, Event, EventError, EventFields as _, EventId, Filter, FilterError, Keys, NO_TAGS,
    PublicKey, SortedList, Tag, TagCondition, api, nip19,
};

// The example key pair of NIP-19.
const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";
const SECRET_HEX: &str = "67dea2ed018072d675f5415ecfaed7d2597555e202d85b3d65ea4e58d2d92ffa";
const NPUB: &str = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
const PUBLIC_HEX: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";

#[test]
fn keys_and_ids_are_parsed_from_hex_and_nip_19() {
    let public = PublicKey::from_hex(PUBLIC_HEX).unwrap();
    for text in [
        NPUB,
        &format!("nostr:{NPUB}"),
        PUBLIC_HEX,
        &PUBLIC_HEX.to_uppercase(),
    ] {
        assert_eq!(text.parse(), Ok(public), "{text}");
    }

    for text in [NSEC, SECRET_HEX, &SECRET_HEX.to_uppercase()] {
        let keys: Keys = text.parse().unwrap();
        assert_eq!(keys.public(), public);
        assert_eq!(keys.reveal_nsec(), NSEC);
        assert_eq!(format!("{keys:?}"), format!("Keys({PUBLIC_HEX})"));
    }

    let id = EventId([7; 32]);
    assert_eq!(nip19::note(id).parse(), Ok(id));
    assert_eq!(id.to_string().parse(), Ok(id));
}

#[test]
fn a_parse_error_gives_the_cause_but_never_the_text() {
    let as_secret = |text: &str| text.parse::<Keys>().unwrap_err();
    let as_public = |text: &str| text.parse::<PublicKey>().unwrap_err();

    for (error, cause) in [
        (as_secret(&NSEC[..62]), "typo"),
        (as_secret(&SECRET_HEX[..63]), "64 hexadecimal digits"),
        (as_secret(""), "64 hexadecimal digits"),
        (as_secret(&"0".repeat(64)), "zero"),
        (as_secret(NPUB), "it is a public key"),
        (as_public(NSEC), "it is a secret key"),
        (as_public(&SECRET_HEX[..63]), "found 63"),
        (as_public(&nip19::note(EventId([7; 32]))), "it is an event id"),
        (NPUB.parse::<EventId>().unwrap_err(), "it is a public key"),
    ] {
        assert!(error.to_string().contains(cause), "{error}");

        let shown = format!("{error} {error:?}");
        assert!(
            !shown.contains(&NSEC[5..12]) && !shown.contains(&SECRET_HEX[..7]),
            "{shown}"
        );
    }
}

#[test]
fn generated_keys_differ_and_can_be_saved() {
    let keys = Keys::generate();
    assert_ne!(keys.public(), Keys::generate().public());

    let restored: Keys = keys.reveal_nsec().parse().unwrap();
    assert_eq!(restored.public(), keys.public());
    assert_eq!(restored.sign(1, 100, NO_TAGS, "").verify(), Ok(()));
}

#[test]
fn a_set_keeps_equal_events_once() {
    let note = |time| Keys::from_seed(1).sign(1, time, NO_TAGS, "");
    let parsed = Event::parse(note(1).json()).unwrap();
    assert_eq!(HashSet::from([note(1), parsed, note(2)]).len(), 2);
}

#[tokio::test]
async fn an_event_is_found_by_its_id_until_it_is_replaced() {
    let events = esker_events::open("memory:").await.unwrap();
    let [old, new] = [1, 2].map(|time| Keys::from_seed(1).sign(0, time, NO_TAGS, "{}"));
    events.insert(old.clone()).await.unwrap();
    assert_eq!(events.get(old.id()).await.unwrap().as_ref(), Some(&old));
    assert_eq!(events.get(new.id()).await.unwrap(), None);

    events.insert(new).await.unwrap();
    assert_eq!(events.get(old.id()).await.unwrap(), None);
}

#[test]
fn parse_errors_convert_with_the_question_mark() {
    fn feed(json: &str, author: &str) -> Result<Filter, Error> {
        Ok(Filter::parse(json.as_bytes())?.authors([author.parse()?]))
    }

    assert!(feed("{}", NPUB).is_ok());
    assert!(matches!(
        feed(r#"{"kind":1}"#, NPUB),
        Err(Error::Filter(FilterError::Unknown(_)))
    ));
    assert!(matches!(feed("{}", "ada"), Err(Error::Parse(_))));
}

// This compiles only if an app can name these types, and derive `Debug` for a struct that holds them.
const _: () = {
    const fn is_debug<T: Debug>() {}

    is_debug::<(Bytes, EventError, SortedList<u16>, Tag<'_>, TagCondition)>();
    is_debug::<(api::Change, api::Guarded, api::LogPage, api::Observing)>();
    is_debug::<(
        api::Detail,
        api::NoPosition,
        api::Outline,
        api::negentropy::Answer,
    )>();
    is_debug::<(
        esker_events::Events,
        esker_events::LiveQuery,
        esker_events::FilterIndex<u8>,
    )>();
    #[cfg(feature = "coord")]
    is_debug::<esker_events::Turn<'_>>();
    #[cfg(feature = "sync")]
    is_debug::<(esker_events::Synchronisation<'_>, esker_events::sync::Error)>();
};

#[test]
fn store_w10_stored_bytes_with_a_foreign_character_in_any_field_are_refused() {
    let event = Keys::from_seed(1).sign::<&str>(1, 1, &[], "");
    assert_eq!(Event::from_canonical(event.json().clone()).unwrap(), event);

    for at in 0..event.json().len() {
        for foreign in ["A", "\\", "\u{e9}"] {
            let mut json = event.json().to_vec();
            json.splice(at..json.len().min(at + foreign.len()), foreign.bytes());
            assert!(Event::from_canonical(json.into()).is_err(), "{foreign} at {at}");
        }
    }
}
