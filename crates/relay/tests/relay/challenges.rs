//! When a relay sends its challenge, and which answers it accepts (RELAY-08, 207).

use esker_nostr::{Event, Keys};
use esker_relay::{Group, Rules};
use serde_json::{Value, json};

use crate::support::{Client, NOW, TestRelay, id, key, note, sign, value};

/// The first message of a reconciliation by a client that has no events.
const EMPTY_SET: &str = "6100000200";

fn on_demand() -> TestRelay {
    TestRelay::with_rules(|rules| rules.auth_on_demand = true)
}

/// Answers a challenge with the key 1, and returns whether the relay accepts the answer.
async fn authenticate(client: &mut Client, challenge: &str, created_at: i64) -> bool {
    let tags = [vec!["relay", "ws://localhost"], vec!["challenge", challenge]];
    let proof = Keys::from_seed(1).sign(22_242, created_at, &tags, "");
    client.ask(json!(["AUTH", value(&proof)]).to_string()).await[2] == true
}

fn publish(event: &Event) -> Value {
    json!(["EVENT", value(event)])
}

#[tokio::test]
async fn relay_207_public_requests_get_no_challenge() {
    let relay = on_demand();
    for (request, answer) in [
        (json!(["REQ", "s", {}]), "EOSE"),
        (json!(["REQ", "s", { "authors": [key(1)] }]), "EOSE"),
        (json!(["REQ", "s", { "kinds": [1, 7], "#p": [key(1)] }]), "EOSE"),
        (json!(["COUNT", "s", {}]), "COUNT"),
        (json!(["COUNT", "s", { "kinds": [1], "#p": [key(1)] }]), "COUNT"),
        (
            json!(["COUNT", "s", { "authors": [key(1)], "#e": [key(1)] }]),
            "COUNT",
        ),
        (json!(["CHANGES", "s", {}]), "CHANGES"),
        (
            json!(["CHANGES", "s", { "kinds": [1], "#p": [key(1)] }]),
            "CHANGES",
        ),
        (json!(["REQ", "s", { "ids": 1 }]), "CLOSED"),
        (json!(["NEG-OPEN", "s", { "kinds": [1] }, EMPTY_SET]), "NEG-MSG"),
        (publish(&note(1, 0, "")), "OK"),
    ] {
        let mut client = relay.connect_at_once().await;
        assert_eq!(client.ask(request.to_string()).await[0], answer, "{request}");
        client.lives().await;
    }
}

#[tokio::test]
async fn relay_207_a_request_that_needs_a_key_gets_one_challenge_before_its_answer() {
    let relay = on_demand();
    let inbox = json!({ "#p": [key(1)] });
    for (request, answer) in [
        (json!(["REQ", "s", { "kinds": [1059] }]), "CLOSED"),
        (json!(["REQ", "s", { "kinds": [1, 1059] }]), "EOSE"),
        (json!(["REQ", "s", inbox]), "EOSE"),
        (
            json!(["REQ", "s", { "kinds": [1] }, inbox, { "kinds": [7] }]),
            "EOSE",
        ),
        (json!(["COUNT", "s", inbox]), "COUNT"),
        (json!(["COUNT", "s", { "kinds": [1, 4] }]), "COUNT"),
        (
            json!(["COUNT", "s", { "kinds": [1] }, inbox, { "kinds": [7] }]),
            "COUNT",
        ),
        (json!(["CHANGES", "s", { "kinds": [1, 1059] }]), "CHANGES"),
        (json!(["NEG-OPEN", "s", {}, EMPTY_SET]), "NEG-MSG"),
        (json!(["CHANGES", "s", inbox]), "CHANGES"),
        (json!(["NEG-OPEN", "s", inbox, EMPTY_SET]), "NEG-MSG"),
        (
            json!(["NEG-OPEN", "s", { "authors": [key(1)] }, EMPTY_SET]),
            "NEG-MSG",
        ),
        (publish(&sign(1, 1, &[vec!["-"]], "")), "OK"),
    ] {
        let mut client = relay.connect_at_once().await;
        assert_eq!(client.ask(request.to_string()).await[0], "AUTH", "{request}");
        assert_eq!(client.hear().await[0], answer, "{request}");
    }
}

#[tokio::test]
async fn relay_207_only_a_refusal_or_an_eose_repeats_the_challenge() {
    let relay = on_demand();
    let inbox = json!({ "#p": [key(1)] });
    let wraps = json!({ "kinds": [1059] });
    for (request, answer, repeats) in [
        (json!(["REQ", "s", inbox]), "EOSE", true),
        (json!(["REQ", "s", wraps]), "CLOSED", true),
        (json!(["COUNT", "s", wraps]), "CLOSED", true),
        (json!(["CHANGES", "s", wraps]), "CHANGES", true),
        (json!(["NEG-OPEN", "s", wraps, EMPTY_SET]), "NEG-ERR", true),
        (publish(&sign(1, 1, &[vec!["-"]], "")), "OK", true),
        (json!(["COUNT", "s", inbox]), "COUNT", false),
        (json!(["CHANGES", "s", inbox]), "CHANGES", false),
        (json!(["NEG-OPEN", "s", {}, EMPTY_SET]), "NEG-MSG", false),
    ] {
        let mut client = relay.connect_at_once().await;
        let challenge = client.ask(request.to_string()).await;
        assert_eq!(challenge[0], "AUTH", "{request}");
        assert_eq!(client.hear().await[0], answer, "{request}");

        client.send(&request).await;
        if repeats {
            assert_eq!(client.hear().await, challenge, "{request}");
        }
        assert_eq!(client.hear().await[0], answer, "{request}");
    }
}

#[tokio::test]
async fn relay_207_a_relay_on_which_any_request_may_need_a_key_challenges_each_client_at_once() {
    let cases: [fn(&mut Rules); 5] = [
        |rules| rules.has_rooms = true,
        |rules| rules.only_allowed_read = true,
        |rules| rules.demands.auth_to_read = true,
        |rules| rules.groups[0].subscriptions = Some(1000),
        |rules| rules.groups[0].limit_max = Some(10_000),
    ];
    for edit in cases {
        let relay = TestRelay::with_rules(move |rules| {
            rules.auth_on_demand = true;
            rules.groups.push(Group::default());
            edit(rules);
        });
        assert_eq!(relay.connect_at_once().await.hear().await[0], "AUTH");
    }
}

#[tokio::test]
async fn relay_207_only_the_answer_to_a_deferred_challenge_opens_private_events() {
    let relay = on_demand();
    let wrap = sign(9, 1059, &[vec!["p", &key(1)]], "");
    let mut client = relay.connect_at_once().await;
    assert!(client.publish(&wrap).await.0);
    assert!(!authenticate(&mut client, "", NOW).await);

    let challenge = client.ask(r#"["REQ","s",{"kinds":[1059]}]"#).await;
    assert_eq!(client.hear().await[0], "CLOSED");
    assert!(authenticate(&mut client, challenge[1].as_str().unwrap(), NOW).await);
    assert_eq!(client.req("s", r#"{"kinds":[1059]}"#).await, [id(&wrap)]);
}

#[tokio::test]
async fn relay_08_an_answer_counts_for_ten_minutes_around_its_date() {
    let relay = TestRelay::start();
    let mut client = relay.connect_at_once().await;
    let challenge = client.hear().await;
    let challenge = challenge[1].as_str().unwrap();

    for (skew, is_accepted) in [(-601, false), (601, false), (-600, true), (600, true)] {
        assert_eq!(
            authenticate(&mut client, challenge, NOW + skew).await,
            is_accepted,
            "{skew}"
        );
    }
}
