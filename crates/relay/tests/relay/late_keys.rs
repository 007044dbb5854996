//! A client that authenticates after it has asked for public and private events together (RELAY-216).

use esker_nostr::{Event, Keys};
use esker_relay::{
    Builder, Config, Limits,
    policy::{ReadRequest, ReadVerdict},
};
use serde_json::{Value, json};

use crate::{
    authentication::with_keys,
    support::{Client, NOW, TestRelay, config, key, sign, talkative, value},
};

/// A wait that no test sees the end of.
const ENDLESS: u32 = u32::MAX;

fn waiting(millis: u32) -> Builder {
    talkative().config(config()).rules(move |rules| {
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
        vec![json!({ "kinds": [1059] }), json!({ "kinds": [1] })],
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

#[tokio::test]
async fn relay_216_only_the_first_key_adds_private_events() {
    let relay = start(waiting(ENDLESS)).await;
    let mut client = relay.connect_at_once().await;
    let challenge = ask(&mut client, &[json!({ "kinds": [1, 1059] })]).await;
    assert!(authenticate(&mut client, 1, &challenge).await);
    assert_eq!(events(&mut client).await.0, ["wrap"]);

    assert!(authenticate(&mut client, 2, &challenge).await);
    relay.store(&[to(2, 1059, "hidden"), to(1, 1059, "live")]).await;
    assert_eq!(client.hear().await[2]["content"], "live");
}

#[tokio::test]
async fn relay_216_a_read_policy_checks_each_open_request_again() {
    let policy = |request: ReadRequest<'_>| match request.keys {
        [] => ReadVerdict::Accept,
        _ => ReadVerdict::Refuse("restricted: not you".to_owned()),
    };
    let relay = start(waiting(ENDLESS).read_policy(policy)).await;
    let mut client = relay.connect_at_once().await;
    let challenge = ask(&mut client, &[inbox()]).await;
    client.send(&json!(["REQ", "t", inbox()])).await;
    assert_eq!(events(&mut client).await.1[0], "AUTH");

    assert!(authenticate(&mut client, 1, &challenge).await);
    client.say(r#"["COUNT","last",{}]"#).await;
    let closed = [client.hear().await, client.hear().await];
    for id in ["s", "t"] {
        assert!(
            closed.contains(&json!(["CLOSED", id, "restricted: not you"])),
            "{closed:?}"
        );
    }
}

#[tokio::test]
async fn relay_216_the_private_part_gets_the_default_limit_and_no_hint_if_it_reaches_it() {
    let limits = Limits {
        limit_default: 2,
        limit_extra: 0,
        ..Limits::default()
    };
    // The policy's filter has no limit.
    let policy =
        |_: ReadRequest<'_>| ReadVerdict::Narrow(vec![esker_nostr::Filter::default().kinds([1, 1059])]);
    let relay = start(
        waiting(ENDLESS)
            .config(Config { limits, ..config() })
            .read_policy(policy),
    )
    .await;
    relay.store(&[to(1, 1059, "second"), to(1, 1059, "third")]).await;

    let mut client = relay.connect_at_once().await;
    let challenge = ask(&mut client, &[inbox()]).await;
    assert!(authenticate(&mut client, 1, &challenge).await);
    let (added, end) = events(&mut client).await;
    assert_eq!((added.len(), end), (2, json!(["EOSE", "s"])));
}

#[tokio::test]
async fn relay_216_an_eose_without_the_private_part_has_the_hint_of_the_public_one() {
    let relay = start(waiting(1)).await;
    let older = Keys::from_seed(9).sign(1, NOW - 1, &[vec!["p", &key(1)]], "older");
    relay.store(&[older]).await;

    // The first `EOSE` is withheld, and the second is not.
    let mut client = relay.connect_at_once().await;
    for _ in 0..2 {
        ask(&mut client, &[json!({ "kinds": [1, 1059], "limit": 1 })]).await;
        assert_eq!(client.hear().await, json!(["EOSE", "s", ["auth", "more"]]));
    }
}

#[tokio::test]
async fn relay_216_live_events_are_withheld_with_the_eose() {
    let relay = start(waiting(ENDLESS)).await;
    let mut client = relay.connect_at_once().await;
    let challenge = ask(&mut client, &[inbox()]).await;

    // An ordinary subscription of the same connection shows when the event has been dispatched.
    assert!(client.req("other", r#"{"kinds":[1],"limit":0}"#).await.is_empty());
    relay.store(&[to(1, 1, "live")]).await;
    assert_eq!(client.hear().await[1], "other");
    client.lives().await;

    assert!(authenticate(&mut client, 1, &challenge).await);
    let mut contents = events(&mut client).await.0;
    relay.store(&[to(1, 1059, "last")]).await;
    while contents.last().unwrap() != "last" {
        contents.push(client.hear().await[2]["content"].take());
    }
    contents.sort_by_key(Value::to_string);
    assert_eq!(contents, ["last", "live", "wrap"]);
}

/// Sends a `REQ` that finds nothing, and needs a key. Its `EOSE` must come before that of a later request.
async fn assert_does_not_wait(client: &mut Client, filter: Value) {
    assert_eq!(
        client.ask(json!(["REQ", "s", filter]).to_string()).await[0],
        "AUTH"
    );
    let next = client.ask(r#"["REQ","later",{"ids":[]}]"#).await;
    assert_eq!(next, json!(["EOSE", "s", ["auth"]]));
}

#[tokio::test]
async fn relay_216_a_client_with_a_key_does_not_wait() {
    let relay = TestRelay::with_rules(|rules| rules.auth_wait_ms = ENDLESS);
    let mut client = with_keys(&relay, &[2]).await;
    assert_does_not_wait(&mut client, inbox()).await;
}

#[tokio::test]
async fn relay_216_a_request_for_a_signer_does_not_wait() {
    let config = Config {
        private_kinds: vec![24_133],
        ..config()
    };
    let builder = waiting(ENDLESS).config(config);
    let relay = TestRelay::built(builder.rules(|rules| rules.signers_and_wallets = true));
    let mut client = relay.connect_at_once().await;
    assert_does_not_wait(&mut client, json!({ "kinds": [23_194, 24_133], "#p": [key(1)] })).await;
}
