//! Authentication (NIP-42), and the events that need it: private ones (RELAY-06) and protected ones (RELAY-07).

use esker_nostr::{Event, Keys};
use serde_json::{Value, json};

use crate::support::{Client, NOW, TestRelay, builder, id, key, note, sign, text, value};

fn keys(seed: u64) -> Keys {
    Keys::from_seed(seed)
}

/// A connection and its challenge.
pub(crate) async fn connect(relay: &TestRelay) -> (Client, String) {
    let mut client = relay.connect_at_once().await;
    let challenge = challenge(&client.hear().await);
    (client, challenge)
}

fn challenge(message: &Value) -> String {
    assert_eq!(message[0], "AUTH", "{message}");
    message[1].as_str().unwrap().to_owned()
}

/// The answer to an AUTH: its flag and its text.
async fn answer(client: &mut Client, event: &Event) -> (bool, String) {
    let ok = client.ask(format!("[\"AUTH\",{}]", text(event))).await;
    assert_eq!((&ok[0], &ok[1]), (&json!("OK"), &json!(id(event))));
    (ok[2].as_bool().unwrap(), ok[3].as_str().unwrap().to_owned())
}

pub(crate) fn proof(seed: u64, challenge: &str) -> Event {
    let tags = [vec!["relay", "ws://localhost:7447"], vec!["challenge", challenge]];
    sign(seed, 22242, &tags, "")
}

/// A client that has authenticated these keys.
pub(crate) async fn with_keys(relay: &TestRelay, seeds: &[u64]) -> Client {
    let (mut client, challenge) = connect(relay).await;
    for seed in seeds {
        assert_eq!(
            answer(&mut client, &proof(*seed, &challenge)).await,
            (true, String::new())
        );
    }
    client
}

#[tokio::test]
async fn relay_08_each_connection_has_its_own_challenge_and_can_authenticate_several_keys() {
    let relay = TestRelay::start();
    let (mut client, challenge) = connect(&relay).await;
    let (_other, of_other) = connect(&relay).await;
    assert!(challenge.len() >= 32 && challenge != of_other);
    for seed in [1, 2, 1] {
        assert!(answer(&mut client, &proof(seed, &challenge)).await.0);
    }
    let right = |name: &str| match name {
        "relay" => vec!["relay", "ws://127.0.0.1:1"],
        _ => vec!["challenge", &challenge],
    };
    let wrong = [
        (proof(1, &of_other), "challenge"),
        (sign(1, 22242, &[right("relay")], ""), "challenge"),
        (sign(1, 1, &[right("relay"), right("challenge")], ""), "22242"),
        (
            keys(1).sign(22242, NOW - 601, &[right("relay"), right("challenge")], ""),
            "created_at",
        ),
        (
            sign(
                1,
                22242,
                &[vec!["relay", "wss://other.example"], right("challenge")],
                "",
            ),
            "relay.url",
        ),
    ];
    for (event, reason) in wrong {
        let (accepted, text) = answer(&mut client, &event).await;
        assert!(!accepted && text.contains(reason), "{text}");
    }
    let forged = text(&proof(1, &challenge));
    let sig = forged.find("\"sig\":\"").unwrap() + 7;
    let digit = if &forged[sig..=sig] == "0" { "1" } else { "0" };
    let forged = format!("{}{digit}{}", &forged[..sig], &forged[sig + 1..]);
    let ok = client.ask(format!("[\"AUTH\",{forged}]")).await;
    assert_eq!(ok[2], false, "{ok}");
    client.lives().await;
}

#[tokio::test]
async fn relay_08_a_connection_holds_up_to_64_keys() {
    let relay = TestRelay::start();
    let (mut client, challenge) = connect(&relay).await;
    for seed in 1..=64 {
        assert!(answer(&mut client, &proof(seed, &challenge)).await.0);
    }
    let (accepted, text) = answer(&mut client, &proof(65, &challenge)).await;
    assert!(!accepted && text.starts_with("rate-limited: "), "{text}");
    assert!(answer(&mut client, &proof(64, &challenge)).await.0);
}

/// Notes and private events of four people: 1 writes to 2, and 3 gets a gift wrap from nobody.
fn events() -> Vec<Event> {
    let (two, three) = (key(2), key(3));
    vec![
        note(1, 5, "public"),
        keys(1).sign(4, NOW - 4, &[vec!["p", &two]], "letter"),
        keys(9).sign(1059, NOW - 3, &[vec!["p", &three]], "wrap"),
        note(2, 2, "public too"),
    ]
}

#[tokio::test]
async fn relay_06_private_events_go_only_to_their_parties() {
    let relay = TestRelay::start();
    let events = events();
    relay.store(&events).await;
    let ids: Vec<String> = events.iter().rev().map(id).collect();
    for (seeds, seen) in [
        (&[][..], vec![0, 3]),
        (&[1], vec![0, 2, 3]),
        (&[2], vec![0, 2, 3]),
        (&[3], vec![0, 1, 3]),
        (&[4], vec![0, 3]),
        (&[4, 2, 3], vec![0, 1, 2, 3]),
    ] {
        let mut client = with_keys(&relay, seeds).await;
        let expected: Vec<_> = seen.iter().map(|n| ids[*n].clone()).collect();
        assert_eq!(client.req("all", "{}").await, expected, "{seeds:?}");
        // A limit counts only what the client sees.
        assert_eq!(client.req("two", "{\"limit\":2}").await, expected[..2]);
        let mut sorted = expected.clone();
        sorted.sort();
        let named = json!({ "ids": ids }).to_string();
        let mut found = client.req("named", &named).await;
        found.sort();
        assert_eq!(found, sorted);
        for filter in ["{}", "{\"since\":1}", "{\"kinds\":[1,4,1059]}", &named] {
            let count = client.ask(format!("[\"COUNT\",\"c\",{filter}]")).await;
            assert_eq!(count[2]["count"], expected.len(), "{seeds:?} {filter}");
        }
        client.say("[\"CHANGES\",\"log\",{\"since\":0}]").await;
        let mut changes = Vec::new();
        loop {
            let change = client.hear().await;
            if change[2] == "EOSE" {
                break;
            }
            changes.push(change[4]["id"].as_str().unwrap().to_owned());
        }
        changes.reverse();
        assert_eq!(changes, expected);
    }
}

#[tokio::test]
async fn relay_06_a_request_for_private_events_alone_asks_for_a_key() {
    let relay = TestRelay::start();
    relay.store(&events()).await;
    let (mut client, own) = connect(&relay).await;
    let filter = format!("{{\"kinds\":[4,1059],\"#p\":[\"{}\"]}}", key(2));
    for (question, at, text) in [
        (format!("[\"REQ\",\"s\",{filter}]"), "CLOSED", 2),
        (format!("[\"COUNT\",\"s\",{filter}]"), "CLOSED", 2),
        (format!("[\"CHANGES\",\"s\",{filter}]"), "CHANGES", 3),
        (
            format!("[\"NEG-OPEN\",\"s\",{filter},\"6100000200\"]"),
            "NEG-ERR",
            2,
        ),
    ] {
        assert_eq!(challenge(&client.ask(question).await), own);
        let refusal = client.hear().await;
        let reason = refusal[text].as_str().unwrap();
        assert!(
            refusal[0] == at && reason.starts_with("auth-required: "),
            "{refusal}"
        );
    }
    assert!(answer(&mut client, &proof(2, &own)).await.0);
    assert_eq!(client.req("s", &filter).await.len(), 1);
    let mut other = with_keys(&relay, &[1, 3]).await;
    let theirs = format!("{{\"kinds\":[1059],\"#p\":[\"{}\"]}}", key(2));
    // Another key would reveal them, if there are any.
    challenge(&other.ask(format!("[\"REQ\",\"s\",{theirs}]")).await);
    assert_eq!(other.hear().await, json!(["EOSE", "s", ["auth"]]));
}

#[tokio::test]
async fn relay_06_live_private_events_go_only_to_their_parties() {
    let relay = TestRelay::start();
    let mut stranger = with_keys(&relay, &[4]).await;
    let mut recipient = with_keys(&relay, &[3]).await;
    for client in [&mut stranger, &mut recipient] {
        assert!(client.req("live", "{}").await.is_empty());
    }
    let (mut sender, _) = connect(&relay).await;
    let three = key(3);
    let wraps = [1059, 21059].map(|kind| sign(9, kind, &[vec!["p", &three]], "wrap"));
    let last = note(1, 0, "for all");
    for event in wraps.iter().chain([&last]) {
        assert!(sender.publish(event).await.0);
    }
    for event in wraps.iter().chain([&last]) {
        assert_eq!(recipient.hear().await, json!(["EVENT", "live", value(event)]));
    }
    assert_eq!(stranger.hear().await, json!(["EVENT", "live", value(&last)]));
}

#[tokio::test]
async fn relay_07_protected_events_are_taken_from_their_author_alone() {
    let relay = TestRelay::start();
    let protected = sign(1, 1, &[vec!["-"]], "for this relay");
    let repost = sign(2, 6, &[], &text(&protected));
    let (mut client, own) = connect(&relay).await;
    for event in [&protected, &repost] {
        let asked = client.ask(format!("[\"EVENT\",{}]", text(event))).await;
        assert_eq!(challenge(&asked), own);
        let ok = client.hear().await;
        assert!(
            ok[2] == false && ok[3].as_str().unwrap().starts_with("auth-required: "),
            "{ok}"
        );
    }
    assert!(answer(&mut client, &proof(2, &own)).await.0);
    for event in [&protected, &repost] {
        let (accepted, reason) = client.publish(event).await;
        assert!(!accepted && reason.starts_with("restricted: "), "{reason}");
    }
    assert!(answer(&mut client, &proof(1, &own)).await.0);
    for event in [&protected, &repost] {
        assert_eq!(client.publish(event).await, (true, String::new()));
    }
}

#[tokio::test]
async fn relay_26_a_relay_can_demand_a_key_to_read_and_to_write() {
    for (auth_to_read, auth_to_write) in [(true, false), (false, true)] {
        let relay = TestRelay::in_memory(builder().rules(|rules| {
            rules.demands.auth_to_read = auth_to_read;
            rules.demands.auth_to_write = auth_to_write;
        }));
        let (mut client, own) = connect(&relay).await;
        let event = note(1, 0, "");
        for (question, is_refused) in [
            ("[\"REQ\",\"s\",{}]".to_owned(), auth_to_read),
            (format!("[\"EVENT\",{}]", text(&event)), auth_to_write),
        ] {
            let mut answer = client.ask(question).await;
            assert_eq!(answer[0] == "AUTH", is_refused, "{answer}");
            if is_refused {
                answer = client.hear().await;
                let reason = answer.as_array().unwrap().last().unwrap().as_str().unwrap();
                assert!(reason.starts_with("auth-required: "), "{answer}");
            }
        }
        client.say("[\"CLOSE\",\"s\"]").await;
        assert!(answer(&mut client, &proof(1, &own)).await.0);
        if auth_to_write {
            assert_eq!(client.publish(&event).await, (true, String::new()));
        }
        assert_eq!(client.req("s", "{}").await, [id(&event)]);
    }
}

#[tokio::test]
async fn relay_06_a_reconciliation_of_everything_leaves_private_events_out() {
    let relay = TestRelay::start();
    let events = events();
    relay.store(&events).await;
    let mut client = with_keys(&relay, &[2]).await;
    // The client has nothing, so the relay lists its ids.
    let answer = client.ask("[\"NEG-OPEN\",\"n\",{},\"6100000200\"]").await;
    assert_eq!(answer[0], "NEG-MSG", "{answer}");
    let message = answer[2].as_str().unwrap();
    let listed = events.iter().map(|event| message.contains(&id(event)));
    assert_eq!(listed.collect::<Vec<_>>(), [true, false, false, true]);
}
