//! Events on PostgreSQL: the commands of `transfer.rs` and `serve`.

use esker_nostr::{Event, EventFields as _};
use esker_testing::postgres::Database;
use serde_json::{Value, json};

use crate::support::{Client, Folder, Relay, lines, note};

/// Notes from the newest to the oldest, with texts that Postgres accepts in no `text` column.
fn notes() -> Vec<Event> {
    let text = |index| format!("{index} \u{0} \"quoted\" \u{1F99C}");
    (0..700)
        .map(|index| note(1, 1_700_000_700 - index, &text(index)))
        .collect()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn store_k02_an_import_can_be_queried_deleted_and_exported_on_postgres() {
    let (database, folder) = (Database::new(), Folder::new());
    let url = database.url();
    let on = |args: &[&str]| folder.ok(&[args, &["--store", url.as_str()]].concat());
    let missing = folder.run(&["count", "--store", &url]);
    assert!(
        missing.code == Some(1) && missing.stderr.contains("no store in the schema esker"),
        "{missing:?}"
    );
    let notes = notes();
    folder.write("in.jsonl", lines(&notes));
    let report: Value = serde_json::from_str(&on(&["import", "--json", "in.jsonl"])).unwrap();
    assert_eq!((&report["read"], &report["stored"]), (&700.into(), &700.into()));
    let report: Value = serde_json::from_str(&on(&["import", "--json", "in.jsonl"])).unwrap();
    assert_eq!((&report["read"], &report["stored"]), (&700.into(), &0.into()));
    assert_eq!(on(&["count", "{\"kinds\":[1]}"]).trim(), "700");
    assert_eq!(on(&["query", "{\"limit\":3}"]).as_bytes(), lines(&notes[..3]));
    assert!(on(&["stats"]).contains("700"));
    on(&["export", "out.jsonl"]);
    assert!(folder.read("out.jsonl") == lines(&notes));
    on(&["delete", "{\"since\":1700000601}"]);
    assert!(on(&["query", "{}"]).as_bytes() == lines(&notes[100..]));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_published_event_is_stored_and_delivered_on_postgres() {
    let (database, folder) = (Database::new(), Folder::new());
    let relay = Relay::start(&folder, &["--store", &database.url()]);
    let (mut reader, mut writer) = (Client::connect(&relay).await, Client::connect(&relay).await);
    reader.send(&json!(["REQ", "live", {}])).await;
    assert_eq!(reader.next().await, Some(json!(["EOSE", "live"])));
    let event = note(1, 1_700_000_000, "hello");
    let body: Value = serde_json::from_slice(event.json()).unwrap();
    for text in ["", "duplicate: already have this event"] {
        writer.publish(&event).await;
        assert_eq!(
            writer.next().await,
            Some(json!(["OK", event.id().to_string(), true, text]))
        );
    }
    assert_eq!(reader.next().await, Some(json!(["EVENT", "live", body])));
    writer.send(&json!(["REQ", "q", {}])).await;
    assert_eq!(writer.next().await, Some(json!(["EVENT", "q", body])));
    assert_eq!(writer.next().await, Some(json!(["EOSE", "q"])));
    drop((reader, writer));
    assert_eq!(relay.stop().code(), Some(0));
}
