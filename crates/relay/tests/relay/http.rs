//! HTTP: the information document, the landing page, refusals, and the limits on requests and connections.

use std::sync::{Arc, atomic::Ordering};

use esker_relay::{
    Config, Limits, Policy,
    policy::{Answer, OfferedEvent, Stage},
};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use crate::{
    gated::Gated,
    support::{Raw, TestRelay, config, id, memory, note, patiently, until},
};

/// Sends a request, and reads the response up to the end of the connection.
async fn get(relay: &TestRelay, request: &str) -> (String, String) {
    let mut raw = Raw::open(relay).await;
    raw.send(format!("{request}\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes())
        .await;
    let mut response = String::new();
    patiently(raw.0.read_to_string(&mut response)).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.to_lowercase(), body.to_owned())
}

#[tokio::test]
async fn relay_77_the_date_of_a_response_follows_a_clock_that_is_set_back() {
    let config = config();
    let clock = config.clock.clone();
    let relay = TestRelay::with_config(config, Arc::new(memory()));
    for (now, date) in [
        (2_000_000_000, "wed, 18 may 2033 03:33:20"),
        (1_700_000_000, "tue, 14 nov 2023 22:13:20"),
        (300_000_000_000, "fri, 31 dec 9999 23:59:59"),
        (-1, "thu, 01 jan 1970 00:00:00"),
    ] {
        clock.set(now);
        let (head, _) = get(&relay, "GET /healthz HTTP/1.1").await;
        assert!(head.contains(&format!("\r\ndate: {date} gmt")), "{head}");
    }
}

#[tokio::test]
async fn relay_09_the_document_is_true_and_open_to_every_page() {
    let limits = Limits {
        limit_max: 77,
        subscriptions: 5,
        message_bytes: 9000,
        ..Limits::default()
    };
    let relay = TestRelay::with_limits(limits);
    for path in ["/", "/?x=y"] {
        for accept in [
            "application/nostr+json",
            "text/html;q=0.1, Application/Nostr+JSON;q=1",
        ] {
            let (head, body) = get(&relay, &format!("GET {path} HTTP/1.1\r\nAccept: {accept}")).await;
            assert!(head.starts_with("http/1.1 200 "), "{head}");
            assert!(head.contains("content-type: application/nostr+json"), "{head}");
            assert!(head.contains("access-control-allow-origin: *"), "{head}");
            let document: Value = serde_json::from_str(&body).unwrap();
            assert_eq!(document["name"], "Test relay");
            assert_eq!(
                document["supported_nips"],
                json!([1, 9, 11, 17, 40, 42, 45, 59, 67, 70, 77, 86, 98])
            );
            assert_eq!(document["limitation"]["max_limit"], 77);
            assert_eq!(document["limitation"]["max_subscriptions"], 5);
            assert_eq!(document["limitation"]["max_message_length"], 9000);
            assert_eq!(document["limitation"]["auth_required"], false);
            assert_eq!(document["limitation"]["created_at_upper_limit"], 900);
            assert_eq!(document["limitation"]["restricted_writes"], false);
            assert!(document.get("icon").is_none());
            // NIP-11 wants a URL here.
            let software = document
                .get("software")
                .map_or("https:", |url| url.as_str().unwrap());
            assert!(software.starts_with("https:"), "{software}");
        }
    }
    let (head, _) = get(
        &relay,
        "OPTIONS / HTTP/1.1\r\nOrigin: https://x\r\nAccess-Control-Request-Method: GET\r\n\
         Access-Control-Request-Headers: accept",
    )
    .await;
    assert!(head.starts_with("http/1.1 204 "), "{head}");
    for allowed in ["allow-origin: *", "allow-headers: *", "allow-methods: get"] {
        assert!(head.contains(&format!("access-control-{allowed}")), "{head}");
    }
}

/// A policy that may demand anything.
#[derive(Debug)]
struct Demanding;

impl Policy for Demanding {
    fn stage(&self) -> Stage {
        Stage::AfterSignature
    }

    fn check(&self, _: &OfferedEvent<'_>) -> Answer {
        Answer::ACCEPT
    }
}

#[tokio::test]
async fn relay_09_the_document_claims_nothing_that_it_cannot_know() {
    // These limits contradict others, which win.
    let limits = Limits {
        filters: 1_000,
        limit_default: 50,
        limit_max: 10,
        ..Limits::default()
    };
    let relay = TestRelay::with_policies(limits, Arc::new(memory()), vec![Arc::new(Demanding)]);
    let document = get(&relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json")
        .await
        .1;
    let document: Value = serde_json::from_str(&document).unwrap();
    let limitation = &document["limitation"];
    assert_eq!(
        (&limitation["max_filters"], &limitation["default_limit"]),
        (&json!(256), &json!(10))
    );
    for unknown in ["min_pow_difficulty", "payment_required", "restricted_writes"] {
        assert!(limitation.get(unknown).is_none(), "{unknown}");
    }
}

#[tokio::test]
async fn relay_03_a_filter_may_ask_for_all_values_of_a_tag() {
    let relay = TestRelay::start();
    let keys = esker_nostr::Keys::from_seed(1);
    let both = keys.sign(1, crate::support::NOW, &[vec!["t", "a"], vec!["t", "b"]], "");
    let one = keys.sign(1, crate::support::NOW, &[vec!["t", "a"]], "");
    relay.store(&[both.clone(), one]).await;
    let mut client = relay.connect().await;
    for filter in [
        r#"{"&t":["a","b"]}"#,
        // For relays that do not know `&t`, a client repeats the values.
        r##"{"&t":["a","b"],"#t":["a","b"]}"##,
        r##"{"&t":["a"],"#t":["a","b"]}"##,
    ] {
        assert_eq!(client.req("s", filter).await, [id(&both)], "{filter}");
    }
}

#[tokio::test]
async fn relay_09_a_browser_gets_a_page_with_live_counters() {
    let relay = TestRelay::start();
    relay.connect().await.publish(&note(1, 0, "x")).await;
    let (head, body) = get(&relay, "GET / HTTP/1.1\r\nAccept: text/html,*/*").await;
    assert!(
        head.starts_with("http/1.1 200 ") && head.contains("content-type: text/html"),
        "{head}"
    );
    assert!(
        head.contains("content-security-policy: default-src 'none'"),
        "{head}"
    );
    assert!(
        body.contains("<h1><bdi>Test relay</bdi></h1>") && body.contains("open connections"),
        "{body}"
    );
    let (head, body) = get(&relay, "HEAD / HTTP/1.1").await;
    assert!(head.starts_with("http/1.1 200 ") && body.is_empty(), "{head}");
    assert_eq!(get(&relay, "GET /healthz HTTP/1.1").await.1, "ok\n");
}

#[tokio::test]
async fn relay_09_the_health_check_fails_while_the_store_cannot_be_written() {
    let store = Gated::new();
    store.failing_inserts.store(true, Ordering::SeqCst);
    let relay = TestRelay::with_store(Limits::default(), store);
    for path in ["/healthz", "/readyz"] {
        let (head, body) = get(&relay, &format!("GET {path} HTTP/1.1")).await;
        assert!(head.starts_with("http/1.1 503 "), "{path}: {head}");
        assert_eq!(body, "the relay cannot store events\n");
    }
}

#[tokio::test]
async fn relay_09_unknown_paths_methods_and_versions_are_refused() {
    let relay = TestRelay::start();
    let (head, _) = get(&relay, "GET /nothing HTTP/1.1").await;
    assert!(head.starts_with("http/1.1 404 "), "{head}");
    let (head, _) = get(&relay, "POST / HTTP/1.1\r\nContent-Length: 2\r\nX: y").await;
    assert!(
        head.starts_with("http/1.1 405 ") && head.contains("allow: get, head, options"),
        "{head}"
    );
    let mut raw = Raw::open(&relay).await;
    let head = raw
        .request(
            "GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 8\r\n\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
        )
        .await
        .to_lowercase();
    assert!(
        head.starts_with("http/1.1 426 ") && head.contains("sec-websocket-version: 13"),
        "{head}"
    );
    let mut raw = Raw::open(&relay).await;
    let head = raw
        .request("GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\r\n")
        .await;
    assert!(head.starts_with("HTTP/1.1 400 "), "{head}");
}

/// The status of a request for a WebSocket, for the document, and for a page.
async fn statuses(relay: &TestRelay, path: &str) -> [u16; 3] {
    let status = |head: &str| head.split(' ').nth(1).unwrap().parse().unwrap();
    let websocket = Raw::open(relay)
        .await
        .request(&format!(
            "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        ))
        .await;
    let document = get(
        relay,
        &format!("GET {path} HTTP/1.1\r\nAccept: application/nostr+json"),
    )
    .await;
    let page = get(relay, &format!("GET {path} HTTP/1.1\r\nAccept: text/html")).await;
    [status(&websocket), status(&document.0), status(&page.0)]
}

#[tokio::test]
async fn relay_09_the_relay_is_at_one_path() {
    let relay = TestRelay::start();
    assert_eq!(statuses(&relay, "/").await, [101, 200, 200]);
    assert_eq!(statuses(&relay, "/?x=y").await, [101, 200, 200]);
    for other in ["/some/path", "//", "/x?y"] {
        assert_eq!(statuses(&relay, other).await, [404, 404, 404], "{other}");
    }
    assert_eq!(statuses(&relay, "/healthz").await, [404, 404, 200]);

    let relay = TestRelay::with_url("wss://relay.example/nostr/");
    assert_eq!(statuses(&relay, "/nostr").await, [101, 200, 200]);
    assert_eq!(statuses(&relay, "/nostr/").await, [101, 200, 200]);
    assert_eq!(statuses(&relay, "/").await, [404, 404, 200]);
    assert_eq!(statuses(&relay, "/nostr/x").await, [404, 404, 404]);
    let refused = get(&relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json")
        .await
        .1;
    assert!(refused.contains("connect to /nostr\n"), "{refused}");
}

#[tokio::test]
async fn relay_16_nip_62_is_supported_if_the_relay_knows_its_url() {
    for (relay, supported) in [
        (TestRelay::start(), false),
        (TestRelay::with_url("wss://relay.example"), true),
    ] {
        let document = get(&relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json")
            .await
            .1;
        let document: Value = serde_json::from_str(&document).unwrap();
        let nips = document["supported_nips"].as_array().unwrap();
        assert_eq!(nips.contains(&json!(62)), supported);
        let request = esker_nostr::Keys::from_seed(1).sign(
            62,
            crate::support::NOW,
            &[vec!["relay", "wss://relay.example/"]],
            "",
        );
        let mut client = relay.connect().await;
        let old = note(1, 9, "old");
        assert!(client.publish(&old).await.0);
        assert_eq!(client.publish(&request).await.0, supported);
        let left = client.req("s", r#"{"kinds":[1]}"#).await;
        assert_eq!(left.is_empty(), supported, "OK is true if the events are gone");
    }
}

#[tokio::test]
async fn relay_12_a_client_that_sends_no_request_is_disconnected() {
    let limits = Limits {
        request_timeout_ms: 50,
        ..Limits::default()
    };
    let relay = TestRelay::with_limits(limits);
    for beginning in [&b""[..], b"GET / HT", b"GET / HTTP/1.1\r\nHost: x\r\nX-Slow"] {
        let mut raw = Raw::open(&relay).await;
        raw.send(beginning).await;
        let mut rest = Vec::new();
        let _ = patiently(raw.0.read_to_end(&mut rest)).await;
        until(async || relay.counters.connections_open.get() == 0).await;
    }
    // The timeout does not apply to a WebSocket.
    let mut client = relay.connect().await;
    client.lives().await;
}

#[tokio::test]
async fn relay_12_a_request_head_is_bounded() {
    let relay = TestRelay::start();
    let mut raw = Raw::open(&relay).await;
    let request = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "a".repeat(100_000));
    // The relay may close the connection before it has read everything.
    let _ = tokio::io::AsyncWriteExt::write_all(&mut raw.0, request.as_bytes()).await;
    let mut response = Vec::new();
    let _ = patiently(raw.0.read_to_end(&mut response)).await;
    assert!(
        response.is_empty() || response.starts_with(b"HTTP/1.1 431 "),
        "{}",
        String::from_utf8_lossy(&response)
    );
    until(async || relay.counters.connections_open.get() == 0).await;
}

#[tokio::test]
async fn relay_19_connections_are_limited() {
    let relay = TestRelay::with_limits(Limits {
        connections: 2,
        ..Limits::default()
    });
    let (mut first, second) = (relay.connect().await, relay.connect().await);
    let mut raw = Raw::open(&relay).await;
    let mut response = Vec::new();
    let _ = patiently(raw.0.read_to_end(&mut response)).await;
    assert!(response.starts_with(b"HTTP/1.1 503 "));
    first.lives().await;
    drop(second);
    until(async || relay.counters.connections_open.get() == 1).await;
    relay.connect().await.lives().await;
    assert_eq!(relay.counters.connections_over_total.get(), 1);
}

#[tokio::test]
async fn relay_19_an_http_connection_ends_after_one_answer() {
    let relay = TestRelay::start();
    let mut raw = Raw::open(&relay).await;
    raw.send(&b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n".repeat(1000))
        .await;
    let mut response = Vec::new();
    // The connection may end with a reset, since the relay does not read the other requests.
    let _ = patiently(raw.0.read_to_end(&mut response)).await;
    let response = String::from_utf8(response).unwrap().to_lowercase();
    assert!(response.matches("http/1.1 200 ").count() <= 1, "{response}");
    until(async || relay.counters.connections_open.get() == 0).await;
}

#[tokio::test]
async fn relay_19_a_client_that_does_not_receive_its_answer_is_disconnected() {
    let limits = Limits {
        request_timeout_ms: 50,
        ..Limits::default()
    };
    // More than the sockets' buffers hold.
    let relay = TestRelay::with_description(limits, "x".repeat(50_000_000));
    let mut raw = Raw::open(&relay).await;
    raw.send(b"GET / HTTP/1.1\r\nHost: x\r\nAccept: application/nostr+json\r\n\r\n")
        .await;
    until(async || relay.counters.stalled.get() == 1).await;
    until(async || relay.counters.connections_open.get() == 0).await;
}

#[tokio::test]
async fn relay_12_an_incomplete_request_does_not_delay_the_end() {
    let mut relay = TestRelay::start();
    let mut raw = Raw::open(&relay).await;
    raw.send(b"GET / HT").await;
    // The relay has read it when it answers a later connection.
    get(&relay, "GET / HTTP/1.1").await;
    relay.stop();
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(std::time::Duration::from_secs(5), raw.0.read_to_end(&mut rest));
    let _ = ended
        .await
        .expect("the connection ends before its request times out");
}

#[tokio::test]
async fn relay_24_an_open_relay_serves_no_metrics_through_a_proxy() {
    let relay = TestRelay::start();
    let (head, body) = get(&relay, "GET /metrics HTTP/1.1\r\nX-Forwarded-For: 203.0.113.7").await;
    assert!(head.starts_with("http/1.1 403 "), "{head}");
    assert!(!body.contains("nostr_"), "{body}");
}

#[tokio::test]
async fn relay_24_the_counters_are_metrics_for_prometheus() {
    let relay = TestRelay::start();
    let mut client = relay.connect().await;
    assert!(client.publish(&note(1, 0, "")).await.0);
    assert_eq!(client.req("s", "{}").await.len(), 1);
    let (head, body) = get(&relay, "GET /metrics HTTP/1.1").await;
    assert!(
        head.starts_with("http/1.1 200 ") && head.contains("text/plain"),
        "{head}"
    );
    for line in [
        "nostr_client_messages_total{verb=\"EVENT\"} 1",
        "nostr_client_messages_total{verb=\"REQ\"} 1",
        "nostr_relay_messages_total{verb=\"EVENT\"} 1",
        "nostr_relay_messages_total{verb=\"OK\"} 1",
        "nostr_events_total{kind=\"1\"} 1",
        "esker_events_refused_total{reason=\"signature\"} 0",
        "# TYPE esker_connections_open gauge",
    ] {
        assert!(body.lines().any(|written| written == line), "{line}: {body}");
    }
}

#[tokio::test]
async fn relay_09_private_messages_are_supported_only_if_gift_wraps_are_private() {
    for (kind, supported) in [(4, false), (1059, true)] {
        let config = Config {
            private_kinds: vec![kind],
            ..config()
        };
        let relay = TestRelay::with_config(config, Arc::new(memory()));
        let (_, document) = get(&relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json").await;
        let document: Value = serde_json::from_str(&document).unwrap();
        let nips = document["supported_nips"].as_array().unwrap();
        assert_eq!([17, 59].map(|nip| nips.contains(&json!(nip))), [supported; 2]);
    }
}
