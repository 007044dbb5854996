//! The feature `serde`.

use esker_events::{Event, EventId, Filter, Keys, NO_TAGS, PublicKey, Reader, SortedList, nip19};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

fn error_of<T: DeserializeOwned>(json: &str) -> String {
    serde_json::from_str::<T>(json).err().expect(json).to_string()
}

#[test]
fn an_apps_own_type_has_the_forms_of_the_protocol() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Column {
        owner: PublicKey,
        last_read: EventId,
        filter: Filter,
        pinned: Event,
    }

    let hex = "07".repeat(32);
    let filter = json!({
        "ids": [hex], "authors": [], "kinds": [0, 65_535], "#title": ["\"Dune\""], "&t": ["a", "b"],
        "since": -1, "until": i64::MAX, "limit": u64::MAX, "search": "café\n",
    });
    let text = "\"\\\n\0\u{1f}\u{7f}\u{2028}é🪨";
    let column = Column {
        owner: PublicKey([7; 32]),
        last_read: EventId([7; 32]),
        filter: Filter::parse(filter.to_string().as_bytes()).unwrap(),
        pinned: Keys::from_seed(1).sign(1, 100, &[vec!["t", text, ""], vec!["-"]], text),
    };

    let pinned: Value = serde_json::from_slice(column.pinned.json()).unwrap();
    let expected = json!({"owner": hex, "last_read": hex, "filter": filter, "pinned": pinned});
    assert_eq!(serde_json::to_value(&column).unwrap(), expected);
    assert_eq!(
        serde_json::from_str::<Column>(&expected.to_string()).unwrap(),
        column
    );
    assert_eq!(serde_json::from_value::<Column>(expected).unwrap(), column);
}

#[test]
fn a_forged_or_malformed_event_is_not_deserialised() {
    let ada = Keys::from_seed(1);
    let json_of = |event: Event| serde_json::to_string(&event).unwrap();
    let genuine = json_of(ada.sign(1, 100, NO_TAGS, "hello"));
    assert!(serde_json::from_str::<Event>(&genuine).is_ok());

    for (json, cause) in [
        (genuine.replace("hello", "bye"), "id must be the hash"),
        (
            json_of(ada.unsigned(1, 100, NO_TAGS, "hello")),
            "sig must be a signature",
        ),
        (json_of(ada.sign(1, -1, NO_TAGS, "")), "created_at must be"),
        (genuine.replace('{', r#"{"content":"bye","#), "duplicate field"),
    ] {
        let error = error_of::<Event>(&json);
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_filter_never_loses_a_condition() {
    assert!(error_of::<Filter>(r#"{"kind":1}"#).contains("unknown field"));
    assert!(error_of::<Filter>(r#"{"kinds":[1],"kinds":[2]}"#).contains("twice"));
    assert!(error_of::<Filter>(r#"{"authors":null}"#).contains("invalid type"));

    let impossible = serde_json::to_value(Filter::default().tag('1', ["a"])).unwrap();
    assert!(
        serde_json::from_value::<Filter>(impossible)
            .unwrap()
            .matches_nothing()
    );

    let mut repeated = Filter::default().tag('t', ["a"]);
    repeated.tags.extend(Filter::default().tag('t', ["b"]).tags);
    let restricted = Filter {
        reader: Some(Reader {
            private_kinds: [4].into_iter().collect(),
            keys: SortedList::default(),
        }),
        ..Filter::default()
    };
    for (filter, cause) in [(repeated, "twice"), (restricted, "reader")] {
        let error = serde_json::to_value(filter).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn keys_are_deserialised_and_errors_do_not_quote_the_secret() {
    let ada = Keys::from_seed(1);
    let nsec = ada.reveal_nsec();

    let keys: Keys = serde_json::from_value(json!(nsec)).unwrap();
    let public: PublicKey = serde_json::from_value(json!(nip19::npub(ada.public()))).unwrap();
    assert_eq!([keys.public(), public], [ada.public(); 2]);

    let mistyped = json!(nsec[..62]).to_string();
    for error in [error_of::<Keys>(&mistyped), error_of::<PublicKey>(&mistyped)] {
        assert!(
            error.contains("secret key") && !error.contains(&nsec[5..12]),
            "{error}"
        );
    }
}
