//! A client that authenticates after it has asked for public and private events together (RELAY-216).

use esker_nostr::{Event, Keys};
use esker_relay::{
    Builder, Server,
    policy::{ReadRequest, ReadVerdict},
};
use serde_json::{Value, json};

use crate::support::{Client, NOW, TestRelay, config, key, sign, value};

/// A wait that no test sees the end of.
const ENDLESS: u32 = u32::MAX;

fn waiting(millis: u32) -> Builder {
    Server::builder().config(config()).rules(move |rules| {
        rules.auth_on_demand = true;
        rules.auth_wait_ms = millis;
    })
}

fn to(recipient: u64, kind: u16, content: &str) -> Event {
    sign(9, kind, &[vec!["p", &key(recipient)]], content)
}

/// A relay with a mention and a gift wrap for the key 1, and a gift wrap for the key 2.
async fn start(builder: Builder) -> TestRelay {
    let relay = TestRelay::built(builder);
    let events = [to(1, 1, "mention"), to(1, 1059, "wrap"), to(2, 1059, "other")];
    relay.store(&events).await;
    relay
}

fn inbox() -> Value {
    json!({ "kinds": [1, 1059], "#p": [key(1)] })
}

/// The contents of the next events, and the message after them.
async fn events(client: &mut Client) -> (Vec<Value>, Value) {
    let mut contents = Vec::new();
    loop {
        let message = client.hear().await;
        if message[0] != "EVENT" {
            return (contents, message);
        }
        contents.push(message[2]["content"].clone());
    }
}

/// Sends a `REQ`, which must get the mention and then a challenge. Returns the challenge.
async fn ask(client: &mut Client, filters: &[Value]) -> Value {
    client
        .send(&json!([&[json!("REQ"), json!("s")], filters].concat()))
        .await;
    let (contents, challenge) = events(client).await;
    assert_eq!(
        (contents, &challenge[0]),
        (vec![json!("mention")], &json!("AUTH"))
    );
    challenge[1].clone()
}

async fn authenticate(client: &mut Client, seed: u64, challenge: &Value) -> bool {
    let tags = [
        vec!["relay", "ws://localhost"],
        vec!["challenge", challenge.as_str().unwrap()],
    ];
    let proof = Keys::from_seed(seed).sign(22_242, NOW, &tags, "");
    let answer = client.ask(json!(["AUTH", value(&proof)]).to_string()).await;
    assert_eq!(answer[0], "OK");
    answer[2] == true
}

#[tokio::test]
async fn relay_216_an_answer_in_time_adds_the_private_events_before_eose() {
    let relay = start(waiting(ENDLESS)).await;
    for filters in [
        vec![inbox()],
        vec![json!({ "#p": [key(1)] })],
        vec![json!({ "kinds": [1, 1059] })],
        vec![json!({ "kinds": [1] }), json!({ "kinds": [1059] })],
    ] {
        let mut client = relay.connect_at_once().await;
        let challenge = ask(&mut client, &filters).await;
        // Other requests do not wait, and a wrong answer adds nothing.
        assert!(!authenticate(&mut client, 1, &json!("wrong")).await);
        client.lives().await;

        assert!(authenticate(&mut client, 1, &challenge).await);
        let expected = (vec![json!("wrap")], json!(["EOSE", "s", ["finish"]]));
        assert_eq!(events(&mut client).await, expected, "{filters:?}");
    }
}

#[tokio::test]
async fn relay_216_another_key_and_a_banned_one_get_no_private_event() {
    let bans_recipient = waiting(ENDLESS).rules(|rules| {
        rules.lists.authors.denied = [Keys::from_seed(1).public()].into_iter().collect();
    });
    let relay = start(bans_recipient).await;
    for seed in [1, 2] {
        let mut client = relay.connect_at_once().await;
        let challenge = ask(&mut client, &[inbox()]).await;
        assert!(authenticate(&mut client, seed, &challenge).await);
        assert_eq!(client.hear().await[0], "AUTH");
        assert_eq!(client.hear().await, json!(["EOSE", "s", ["auth"]]));
    }
}

#[tokio::test]
async fn relay_216_a_late_answer_adds_the_private_events_after_the_only_eose() {
    let relay = start(waiting(1)).await;
    let mut client = relay.connect_at_once().await;
    let challenge = ask(&mut client, &[inbox()]).await;
    assert_eq!(client.hear().await, json!(["EOSE", "s", ["auth"]]));

    relay.store(&[to(1, 1, "anonymous")]).await;
    assert_eq!(client.hear().await[2]["content"], "anonymous");

    assert!(authenticate(&mut client, 1, &challenge).await);
    assert_eq!(client.hear().await[2]["content"], "wrap");
    for kind in [1, 1059] {
        relay.store(&[to(1, kind, "live")]).await;
        assert_eq!(client.hear().await[2]["content"], "live");
    }
    client.lives().await;
}

#[tokio::test]
async fn relay_216_without_a_wait_an_open_request_stays_anonymous() {
    let relay = start(waiting(0)).await;
    let mut client = relay.connect_at_once().await;
    let challenge = ask(&mut client, &[inbox()]).await;
    assert_eq!(client.hear().await, json!(["EOSE", "s", ["auth"]]));

    assert!(authenticate(&mut client, 1, &challenge).await);
    relay.store(&[to(1, 1059, "hidden"), to(1, 1, "live")]).await;
    assert_eq!(client.hear().await[2]["content"], "live");
}

#[tokio::test]
async fn relay_216_the_limit_applies_to_each_part_and_only_two_complete_parts_get_a_hint() {
    let relay = start(waiting(ENDLESS)).await;
    let older = |kind| Keys::from_seed(9).sign(kind, NOW - 1, &[vec!["p", &key(1)]], "older");
    relay.store(&[older(1), older(4)]).await;

    for (kinds, added) in [([1, 1059], "wrap"), ([1, 4], "older")] {
        let mut client = relay.connect_at_once().await;
        let challenge = ask(&mut client, &[json!({ "kinds": kinds, "limit": 1 })]).await;
        assert!(authenticate(&mut client, 1, &challenge).await);
        assert_eq!(
            events(&mut client).await,
            (vec![json!(added)], json!(["EOSE", "s"]))
        );
    }
}

#[tokio::test]
async fn relay_216_a_read_policy_checks_the_request_again_with_the_key() {
    let policy = |request: ReadRequest<'_>| match request.keys {
        [] => ReadVerdict::Accept,
        [key] if *key == Keys::from_seed(1).public() => {
            ReadVerdict::Narrow(vec![esker_nostr::Filter::default().kinds([1])])
        }
        _ => ReadVerdict::Refuse("restricted: not you".to_owned()),
    };
    let relay = start(waiting(ENDLESS).read_policy(policy)).await;

    for (seed, end) in [
        (1, json!(["EOSE", "s", ["finish"]])),
        (2, json!(["CLOSED", "s", "restricted: not you"])),
    ] {
        let mut client = relay.connect_at_once().await;
        let challenge = ask(&mut client, &[json!({ "kinds": [1, 1059] })]).await;
        assert!(authenticate(&mut client, seed, &challenge).await);
        assert_eq!(client.hear().await, end);
    }
}
