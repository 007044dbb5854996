//! CHANGES: clients that continue by the order of arrival (RELAY-15).

use esker_nostr::Event;
use serde_json::{Value, json};

use crate::support::{Client, Raw, TestRelay, note, value};

fn found(offset: i64, event: &Event) -> Value {
    json!(["CHANGES", "c", "EVENT", offset, value(event)])
}

fn end(offset: i64) -> Value {
    json!(["CHANGES", "c", "EOSE", offset])
}

#[tokio::test]
async fn relay_15_a_client_continues_where_it_was() {
    let relay = TestRelay::start();
    // The second is older than the first, as gift wraps are.
    let notes = [note(1, 10, "one"), note(1, 500, "two"), note(2, 1, "three")];
    relay.store(&notes[..2]).await;
    let mut client = relay.connect().await;
    client.say(r#"["CHANGES","c",{"kinds":[1]}]"#).await;
    for (offset, event) in [(1, &notes[0]), (2, &notes[1])] {
        assert_eq!(client.hear().await, found(offset, event));
    }
    assert_eq!(client.hear().await, end(2));
    relay.store(&notes[2..]).await;
    client.say(r#"["CHANGES","c",{"since":2}]"#).await;
    assert_eq!(client.hear().await, found(3, &notes[2]));
    assert_eq!(client.hear().await, end(3));
    // The end moves on, also if nothing matches.
    assert_eq!(
        client.ask(r#"["CHANGES","c",{"since":1,"kinds":[7]}]"#).await,
        end(3)
    );
    client.lives().await;
}

#[tokio::test]
async fn relay_15_live_events_follow_with_their_offsets() {
    let relay = TestRelay::start();
    relay.store(&[note(1, 10, "one")]).await;
    let mut reader = relay.connect().await;
    assert_eq!(
        reader.ask(r#"["CHANGES","c",{"since":1,"live":true}]"#).await,
        end(1)
    );
    let mut writer = relay.connect().await;
    for n in 2..40 {
        let next = note(2, 100 - n, "next");
        assert!(writer.publish(&next).await.0);
        assert_eq!(reader.hear().await, found(n, &next));
    }
    // A client gets the answer to its own event first.
    let own = note(3, 1, "own");
    assert!(reader.publish(&own).await.0);
    assert_eq!(reader.hear().await, found(40, &own));
    reader.say(r#"["CLOSE","c"]"#).await;
    reader.lives().await;
}

#[tokio::test]
async fn relay_15_each_event_comes_once_while_others_are_stored() {
    let relay = TestRelay::start();
    let mut reader = relay.connect().await;
    for round in 0..20 {
        let events: Vec<_> = (0..50).map(|n| note(4, n, &format!("{round} {n}"))).collect();
        let since = round * 50;
        let storing = async {
            for event in &events {
                relay.store(std::slice::from_ref(event)).await;
                tokio::task::yield_now().await;
            }
        };
        let reading = async {
            reader
                .say(format!(r#"["CHANGES","c",{{"since":{since},"live":true}}]"#))
                .await;
            let (mut next, mut has_ended) = (since + 1, false);
            while next <= since + 50 || !has_ended {
                let message = reader.hear().await;
                if message[2] == "EVENT" {
                    assert_eq!(message[3], next, "in order, each once");
                    next += 1;
                } else {
                    has_ended = true;
                }
            }
        };
        tokio::join!(storing, reading);
        reader.say(r#"["CLOSE","c"]"#).await;
        reader.lives().await;
    }
}

#[tokio::test]
async fn relay_15_an_offset_of_another_store_is_refused() {
    let relay = TestRelay::start();
    relay.store(&[note(1, 10, "one")]).await;
    let mut raw = Raw::open(&relay).await;
    raw.send(b"GET / HTTP/1.1\r\nHost: x\r\nAccept: application/nostr+json\r\n\r\n")
        .await;
    let mut response = String::new();
    tokio::io::AsyncReadExt::read_to_string(&mut raw.0, &mut response)
        .await
        .unwrap();
    let document: Value = serde_json::from_str(response.split("\r\n\r\n").nth(1).unwrap()).unwrap();
    let epoch = document["epoch"].as_str().unwrap();
    let mut client: Client = relay.connect().await;
    let ours = format!(r#"["CHANGES","c",{{"since":1,"epoch":"{epoch}"}}]"#);
    assert_eq!(client.ask(ours).await, end(1));
    for question in [r#"{"since":1,"epoch":"0000000000000001"}"#, r#"{"since":2}"#] {
        let refused = client.ask(format!(r#"["CHANGES","c",{question}]"#)).await;
        assert_eq!((&refused[1], &refused[2]), (&json!("c"), &json!("ERR")));
        assert!(
            refused[3]
                .as_str()
                .unwrap()
                .starts_with("invalid: the offset is from another store")
        );
    }
    let refused = client.ask(r#"["CHANGES","c",{"since":-1}]"#).await;
    assert_eq!(refused[2], "ERR");
    let refused = client.ask(r#"["CHANGES","c"]"#).await;
    assert_eq!((&refused[1], &refused[2]), (&json!("c"), &json!("ERR")));
    client.lives().await;
}

#[tokio::test]
async fn store_l07_changes_with_a_selective_filter_take_few_pages() {
    let relay = TestRelay::start();
    let notes: Vec<_> = (0..4_000)
        .map(|n| note(if n == 3_000 { 2 } else { 1 }, n % 500, &n.to_string()))
        .collect();
    relay.store(&notes).await;
    let mut client = relay.connect().await;
    let question = json!(["CHANGES", "c", {"authors": [value(&notes[3_000])["pubkey"]]}]);
    assert_eq!(
        client.ask(&question.to_string()).await,
        found(3_001, &notes[3_000])
    );
    assert_eq!(client.hear().await, end(4_000));
    assert_eq!(relay.counters.pages.get(), 3);
}
