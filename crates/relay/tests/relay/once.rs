//! Signed requests and sessions: each works once, for its own purpose, at the relay that it names.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use esker_nostr::Keys;
use futures_util::future::join_all;
use serde_json::json;

use crate::{
    administration::{OPERATOR, ask, authorization, call, cookie, coordination, send},
    support::{NOW, TestRelay, add_operator, config, configured, key, memory},
};

const URL: &str = "wss://relay.example";

/// Two nodes behind one URL.
fn nodes(coordination: &esker_coord_runtime::Store) -> [TestRelay; 2] {
    let events = Arc::new(memory());
    [(); 2].map(|()| {
        let mut config = config();
        config.coordination = Some(coordination.clone());
        let builder = configured(config).rules(|rules| rules.info.url = URL.into());
        TestRelay::on(builder.rules(add_operator), Arc::clone(&events) as _)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_40_a_signed_call_works_once_on_all_nodes_together() {
    let coordination = coordination();
    let relays = nodes(&coordination);
    let body = json!({ "method": "banpubkey", "params": [key(1)] }).to_string();
    // NIP-86 tools name the relay by its `wss://` URL.
    let signed = authorization(OPERATOR, URL, "POST", &body);
    let racing = join_all(
        relays
            .iter()
            .cycle()
            .take(8)
            .map(|relay| call(relay, &signed, &body)),
    )
    .await;
    assert_eq!(
        racing.iter().filter(|(status, _)| *status == 200).count(),
        1,
        "{racing:?}"
    );
    ask(&relays[0], "unbanpubkey", json!([key(1)])).await;
    for relay in relays.iter().chain(&nodes(&coordination)) {
        assert_eq!(call(relay, &signed, &body).await.0, 401);
        assert_eq!(ask(relay, "listbannedpubkeys", json!([])).await, json!([]));
    }
}

#[tokio::test]
async fn relay_40_signing_out_ends_the_session_and_the_request_that_began_it() {
    let [one, two] = nodes(&coordination());
    let signed = authorization(OPERATOR, "https://relay.example/admin/session", "POST", "");
    let sign_in = format!("POST /admin/session HTTP/1.1\r\n{signed}");
    let cookie = cookie(&send(&one, &sign_in, "").await.0);
    let status = async |relay, head: &str| send(relay, head, "").await.0[9..12].to_owned();
    let page = format!("GET /admin HTTP/1.1\r\n{cookie}");
    assert_eq!(status(&two, &page).await, "200");
    status(&two, &format!("POST /admin/session/end HTTP/1.1\r\n{cookie}")).await;
    for relay in [&one, &two] {
        assert_eq!(
            [status(relay, &page).await, status(relay, &sign_in).await],
            ["401", "403"]
        );
    }
}

#[tokio::test]
async fn relay_40_a_signature_for_localhost_counts_only_on_the_relays_machine() {
    let [relay, _] = nodes(&coordination());
    let body = json!({ "method": "supportedmethods", "params": [] }).to_string();
    let signed = authorization(
        OPERATOR,
        &format!("http://localhost:{}", relay.address.port()),
        "POST",
        &body,
    );
    assert_eq!(call(&relay, &signed, &body).await.0, 200);
    for proxied in [
        "X-Forwarded-For: 203.0.113.7",
        "Forwarded: for=203.0.113.7",
        "X-Real-IP: 203.0.113.7",
    ] {
        assert_eq!(
            call(&relay, &format!("{signed}\r\n{proxied}"), &body).await.0,
            401,
            "{proxied}"
        );
    }
}

#[tokio::test]
async fn relay_40_only_the_key_of_sessions_signs_a_session_and_only_with_its_kind() {
    let coordination = coordination();
    let [relay, _] = nodes(&coordination);
    let keys = async |name| {
        let secret = coordination
            .secret(name, esker_relay::internal::new_secret())
            .await
            .unwrap();
        Keys::from_secret(secret.try_into().unwrap()).unwrap()
    };
    let until = (NOW + 60).to_string();
    for (name, kind, purpose, status) in [
        ("relay.sessions", 27_235, "esker_session", "200"),
        ("relay.sessions", 1, "esker_session", "401"),
        ("relay.sessions", 27_235, "token", "401"),
        ("relay.key", 27_235, "esker_session", "401"),
    ] {
        let token = keys(name)
            .await
            .sign(kind, NOW, &[vec!["p", ""], vec!["expiration", &until]], purpose);
        let head = format!(
            "GET /admin HTTP/1.1\r\nCookie: esker_session={}",
            URL_SAFE_NO_PAD.encode(token.json())
        );
        assert_eq!(
            &send(&relay, &head, "").await.0[9..12],
            status,
            "{name} {kind} {purpose}"
        );
    }
    // Nor is the relay's own key an operator.
    let url = "https://relay.example/admin/session";
    let request = keys("relay.key")
        .await
        .sign(27_235, NOW, &[vec!["u", url], vec!["method", "POST"]], "");
    let head = format!(
        "POST /admin/session HTTP/1.1\r\n{}",
        crate::administration::signed(&request)
    );
    assert!(send(&relay, &head, "").await.0.starts_with("HTTP/1.1 403 "));
}
