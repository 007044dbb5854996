//! Tags with long names, from the configuration to a subscriber.

use serde_json::json;

use crate::support::{Client, Folder, Relay, lines};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn store_f04_a_relay_serves_stored_and_live_events_by_an_indexed_name() {
    let database = esker_testing::postgres::Database::new();
    for store in ["sqlite:app.db?synchronous=normal", &database.url()] {
        let book = |at, title| {
            esker_nostr::Keys::from_seed(1).sign(1, at, &[vec!["title", title], vec!["alt", "a book"]], "")
        };
        let folder = Folder::new();
        folder.pipe(
            &["import", "--store", store, "-"],
            &lines(&[book(1, "Dune"), book(2, "Emma")]),
        );
        let text = format!("\u{feff}store = '{store}'\r\n[events]\r\nindexed_tags = ['title']\r\n");
        folder.write(
            "esker.toml",
            text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
        );
        let relay = Relay::start(&folder, &[]);
        let (mut reader, mut writer) = (Client::connect(&relay).await, Client::connect(&relay).await);
        reader
            .send(&json!(["REQ", "s", {"#title": ["Dune"]}, {"#alt": ["a book"]}]))
            .await;
        assert_eq!(reader.next().await.unwrap()[2]["created_at"], 1);
        assert_eq!(reader.next().await.unwrap()[0], "EOSE");
        for event in [book(3, "Emma"), book(4, "Dune")] {
            writer.offer(&event).await.unwrap();
        }
        assert_eq!(reader.next().await.unwrap()[2]["created_at"], 4);
        assert_eq!(folder.json(&["count", r##"{"#title":["Dune"]}"##])["count"], 2);
        assert!(
            folder
                .run(&["count", r##"{"#alt":["a book"]}"##])
                .stderr
                .contains("events.indexed_tags")
        );
        folder.ok(&["check"]);
    }
}
