//! The calls on streams that only SQLite has: those of a write's closure, and the view for batches.

use esker_coord_runtime::Error;
use esker_coord_sqlite::rusqlite::Connection;

use crate::support::{Fixture, engine};

#[tokio::test]
async fn cs_12_a_write_advances_an_offset_only_from_the_stored_one() {
    let fx = Fixture::new();
    let stream = fx.store.stream("s").unwrap();
    stream.publish_batch(["x"; 9]).await.unwrap();
    let advance =
        |from, to| engine(&fx.store).write(move |effects| effects.advance_offset("s", "c", from, to));

    advance(0, 3).await.unwrap();
    for from in [0, 2, 4] {
        let refused = advance(from, 5).await;
        assert!(matches!(refused, Err(Error::OffsetMoved { found: 3, .. })));
    }
    assert!(matches!(advance(3, 3).await, Err(Error::InvalidOption { .. })));
    assert_eq!(stream.get_offset("c").await.unwrap(), 3);
}

#[tokio::test]
async fn cs_24_the_view_takes_a_time_json_values_and_keys_of_up_to_2048_bytes() {
    let fx = Fixture::new();
    let conn = Connection::open(fx.folder.path().join("coord.db")).unwrap();
    let publish = |stream: &str, key: &str| {
        let insert = "INSERT INTO esker_publish_events (stream, payloads, keys, created_at) \
            VALUES (?1, ?2, json_array(?3, 'k', NULL), 77)";
        conn.execute(insert, (stream, r#"[{"a":1},[2],"\\u0000"]"#, key))
    };

    let longest = "é".repeat(1024);
    publish(" ", "k").unwrap_err();
    publish("s", &format!("{longest}k")).unwrap_err();
    publish("s", &longest).unwrap();

    let events = fx.store.stream("s").unwrap().read_since(0, 9).await.unwrap();
    let found = events.iter().map(|event| {
        let payload = str::from_utf8(event.payload.as_bytes()).unwrap();
        (payload, event.key.as_deref(), event.created_at)
    });
    assert_eq!(
        found.collect::<Vec<_>>(),
        [
            (r#"{"a":1}"#, Some(longest.as_str()), 77),
            ("[2]", Some("k"), 77),
            (r"\u0000", None, 77)
        ]
    );
}

#[tokio::test]
async fn cs_24_the_view_publishes_all_events_of_a_batch_or_none() {
    let fx = Fixture::new();
    let stream = fx.store.stream("s").unwrap();
    let conn = Connection::open(fx.folder.path().join("coord.db")).unwrap();
    let publish = |payloads: &str, keys: Option<&str>| {
        let insert = "INSERT INTO esker_publish_events (stream, payloads, keys) VALUES ('s', ?1, ?2)";
        conn.execute(insert, (payloads, keys))
    };

    publish("[]", None).unwrap();
    publish(r#"["a", null]"#, None).unwrap_err();
    publish(r#"["a", "b"]"#, Some(r#"["k"]"#)).unwrap_err();
    publish(r#"["a", "b"]"#, Some(r#"["k", ""]"#)).unwrap_err();
    for (payloads, keys) in [
        (r#""a""#, None),
        (r#"{"a": "b"}"#, None),
        ("[1]", None),
        (r#"["\u0000"]"#, None),
        (r#"["a"]"#, Some(r#"["k\u0000"]"#)),
        (r#"["a"]"#, Some(r#"["k", "l"]"#)),
        (r#"["a"]"#, Some("[1]")),
        ("[]", Some("{}")),
    ] {
        assert!(publish(payloads, keys).is_err(), "{payloads} with {keys:?}");
    }
    assert_eq!(fx.ask("SELECT count(*) FROM esker_streams"), 0);

    let mut wakes = stream.listen().await.unwrap();
    publish(r#"["a", "b"]"#, None).unwrap();
    publish(r#"["c", "d"]"#, Some(r#"[null, "k"]"#)).unwrap();
    let wake = wakes.recv_timeout(esker_testing::polling::MAX_WAIT).await;
    assert!(wake.unwrap().is_some());

    let events = stream.read_since(0, 9).await.unwrap();
    let found = events
        .iter()
        .map(|event| (event.offset, event.payload.as_bytes()[0], event.key.as_deref()));
    assert_eq!(
        found.collect::<Vec<_>>(),
        [
            (1, b'a', None),
            (2, b'b', None),
            (3, b'c', None),
            (4, b'd', Some("k"))
        ]
    );
    assert_eq!(stream.newest_offset().await.unwrap(), 4);
}

#[tokio::test]
async fn cs_12_the_view_advances_an_offset_only_from_the_stored_one_and_its_version() {
    let fx = Fixture::new();
    let stream = fx.store.stream("s").unwrap();
    stream.publish_batch(["x"; 9]).await.unwrap();
    let conn = Connection::open(fx.folder.path().join("coord.db")).unwrap();

    // The values are the old offset, the new one and the version.
    for (values, is_saved) in [
        ("1, 3, NULL", false),
        ("0, 3, NULL", true),
        ("2, 5, NULL", false),
        ("4, 5, NULL", false),
        ("3, 3, NULL", false),
        ("3, 5, 2", false),
        ("3, 5, 1", true),
        ("NULL, 4, NULL", false),
        ("NULL, 5, NULL", false),
        ("NULL, 6, NULL", true),
        ("6, 10, NULL", false),
    ] {
        let advance = format!(
            "INSERT INTO esker_advance_offset (stream, consumer, old_offset, new_offset, version) VALUES ('s', 'c', {values})"
        );
        assert_eq!(conn.execute_batch(&advance).is_ok(), is_saved, "{values}");
    }
    assert_eq!(stream.get_offset("c").await.unwrap(), 6);
}
