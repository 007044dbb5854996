//! Searches: over the wire, on the command line, and the index in its folder.

use std::fs;

use esker_nostr::{Event, Keys};
use esker_testing::postgres::Database;
use serde_json::{Value, json};

use crate::support::{Client, Folder, Relay, lines, note};

fn value(event: &Event) -> Value {
    serde_json::from_slice(event.json()).unwrap()
}

/// A folder whose store has these notes.
fn with(notes: &[Event]) -> Folder {
    let folder = Folder::new();
    folder.write("in.jsonl", lines(notes));
    folder.ok(&["import", "in.jsonl"]);
    folder
}

fn supported_nips(relay: &Relay) -> Vec<u64> {
    let response = relay.request("GET / HTTP/1.1\r\nAccept: application/nostr+json", "");
    let document: Value = serde_json::from_str(response.split("\r\n\r\n").nth(1).unwrap()).unwrap();
    serde_json::from_value(document["supported_nips"].clone()).unwrap()
}

#[tokio::test]
async fn relay_05_a_search_gets_the_most_relevant_events_and_then_live_ones() {
    let notes = [
        note(1, 1_700_000_002, "a cat among so many other words"),
        note(2, 1_700_000_001, "Cat cat"),
        note(3, 1_700_000_003, "dog"),
    ];
    let folder = with(&notes);
    let relay = Relay::start(&folder, &[]);
    assert!(supported_nips(&relay).contains(&50));
    let mut client = Client::connect(&relay).await;
    client
        .send(&json!(["REQ", "s", { "search": "cat -bird", "limit": 10 }]))
        .await;
    assert_eq!(client.next().await, Some(json!(["EVENT", "s", value(&notes[1])])));
    assert_eq!(client.next().await, Some(json!(["EVENT", "s", value(&notes[0])])));
    assert_eq!(client.next().await, Some(json!(["EOSE", "s"])));
    let mut writer = Client::connect(&relay).await;
    for (content, is_found) in [("a bird and a cat", false), ("another CAT", true)] {
        let live = note(4, 1_700_000_004, content);
        writer.publish(&live).await;
        assert_eq!(writer.next().await.unwrap()[2], true);
        if is_found {
            assert_eq!(client.next().await, Some(json!(["EVENT", "s", value(&live)])));
        }
    }
    client.send(&json!(["COUNT", "c", { "search": "cat" }])).await;
    assert_eq!(client.next().await, Some(json!(["COUNT", "c", { "count": 4 }])));
    client
        .send(&json!(["REQ", "long", { "search": "a ".repeat(65) }]))
        .await;
    let refused = client.next().await.unwrap();
    assert_eq!(refused[0], "CLOSED");
    assert!(
        refused[2]
            .as_str()
            .unwrap()
            .starts_with("invalid: a search may have at most 64 words")
    );
}

#[test]
fn store_s06_commands_search_beside_a_relay_and_without_one() {
    let notes = [note(1, 1_700_000_001, "cat"), note(1, 1_700_000_002, "dog")];
    let folder = with(&notes);
    let search = r#"{"search":"cat","kinds":[1]}"#;
    let text = |event: &Event| format!("{}\n", String::from_utf8_lossy(event.json()));
    assert_eq!(folder.ok(&["query", search]), text(&notes[0]));
    let relay = Relay::start(&folder, &[]);
    folder.write("more.jsonl", lines(&[note(1, 1_700_000_003, "cats and a cat")]));
    folder.ok(&["import", "more.jsonl"]);
    assert_eq!(folder.json(&["count", search])["count"], 2);
    assert!(relay.stop().success());
    assert_eq!(folder.ok(&["delete", search]).trim(), "deleted 2");
    assert_eq!(folder.ok(&["query", "{}"]), text(&notes[1]));
}

#[test]
fn store_s07_the_index_can_be_built_again() {
    let folder = with(&[note(1, 1_700_000_001, "cat")]);
    let relay = Relay::start(&folder, &[]);
    let refused = folder.run(&["reindex"]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.stderr.contains("stop the relay first"), "{refused:?}");
    assert!(relay.stop().success());
    let done = folder.ok(&["reindex"]);
    assert_eq!(done, "the search index in esker.db-search is complete\n");
    assert_eq!(folder.ok(&["count", r#"{"search":"cat"}"#]).trim(), "1");
    fs::remove_dir_all(folder.path("esker.db-search")).unwrap();
    assert_eq!(folder.ok(&["count", r#"{"search":"cat"}"#]).trim(), "1");
}

#[test]
fn store_s05_search_can_be_off() {
    let folder = with(&[note(1, 1_700_000_001, "cat")]);
    let off = ["--set", "search.enabled=false"];
    let relay = Relay::start(&folder, &off);
    assert!(!supported_nips(&relay).contains(&50));
    let count = ["count", r#"{"search":"cat"}"#];
    assert_eq!(folder.ok(&[&count[..], &off].concat()).trim(), "0");
    assert!(!folder.path("esker.db-search").exists());
}

#[tokio::test]
async fn relay_06_a_search_finds_private_events_only_for_their_parties() {
    let recipient = Keys::from_seed(2).public().to_string();
    let private = |at| Keys::from_seed(1).sign(14, at, &[vec!["p", &recipient]], "cat cat");
    let public = |at| note(1, at, "a cat among so many other words");
    for (reader, is_party) in [(None, false), (Some(3), false), (Some(2), true)] {
        let folder = with(&[private(1), public(1)]);
        let relay = Relay::start(&folder, &["--set", "events.private_kinds=14,1059"]);
        let mut client = match reader {
            Some(seed) => Client::connect_as(&relay, &Keys::from_seed(seed)).await,
            None => Client::connect(&relay).await,
        };
        let first = |at| value(&if is_party { private(at) } else { public(at) });
        assert_eq!(
            client.count(json!({ "search": "cat" })).await,
            1 + u64::from(is_party)
        );
        // The private event is more relevant, and must not use up the limit of others.
        client
            .send(&json!(["REQ", "s", { "search": "cat", "limit": 1 }]))
            .await;
        assert_eq!(client.next().await.unwrap()[2], first(1));
        assert_eq!(client.next().await.unwrap()[0], "EOSE");
        let mut writer = Client::connect(&relay).await;
        for event in [private(2), public(2)] {
            writer.offer(&event).await.unwrap();
        }
        assert_eq!(client.next().await.unwrap()[2], first(2));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn store_s07_each_store_on_postgres_has_its_own_index() {
    let (one, two, folder) = (Database::new(), Database::new(), Folder::new());
    folder.write("in.jsonl", lines(&[note(1, 1, "cat")]));
    let index = |url: &str| {
        folder.ok(&["import", "in.jsonl", "--store", url]);
        folder.json(&["reindex", "--store", url])["index"].clone()
    };
    let first = index(&one.url());
    assert_ne!(first, index(&two.url()));
    assert_ne!(first, index(&format!("{}?schema=other", one.url())));
    assert_eq!(first, index(&format!("{}?pool_size=5", one.url())));
    let [old, new] = ["old", "ne?w"]
        .map(|password| esker_events::internal::postgres_name(&format!("postgres://app:{password}@db")));
    assert_eq!(old.unwrap(), new.unwrap());
}

#[test]
fn store_s05_a_command_warns_that_search_is_off() {
    let folder = Folder::new();
    folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "word")]));
    folder.ok(&["import", "in.jsonl"]);
    for (enabled, count) in [(true, "1\n"), (false, "0\n")] {
        let setting = format!("search.enabled={enabled}");
        let done = folder.run(&["count", r#"{"search":"word"}"#, "--set", &setting]);
        assert_eq!(done.stdout, count);
        assert_eq!(
            done.stderr.contains("`search.enabled` is false"),
            !enabled,
            "{done:?}"
        );
    }
}
