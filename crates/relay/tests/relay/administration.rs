//! Operators: calls of NIP-86, the settings that all nodes share, and the pages in a browser.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use esker_coord_memory::{MemoryEngine, Options};
use esker_coord_runtime::Store;
use esker_events_api::{Clock, EventStore};
use esker_nostr::{Event, EventFields, Keys};
use esker_relay::{Config, internal::sign_in_path};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;

use crate::support::{
    NOW, Raw, TestRelay, add_operator, config, configured, hex, id, memory, note, patiently, until,
};

pub(crate) const OPERATOR: u64 = 100;

pub(crate) fn coordination() -> Store {
    Store::new(MemoryEngine::open(Options {
        clock: Clock::manual(NOW),
    }))
}

/// A relay with one operator, on a store that others may share.
pub(crate) fn node(coordination: &Store, events: &Arc<dyn EventStore>) -> TestRelay {
    let config = Config {
        coordination: Some(coordination.clone()),
        ..config()
    };
    TestRelay::on(configured(config).rules(add_operator), Arc::clone(events))
}

pub(crate) fn alone() -> TestRelay {
    node(&coordination(), &(Arc::new(memory()) as _))
}

/// Sends a request with a body, and gives the head and the body of the answer.
pub(crate) async fn send(relay: &TestRelay, head: &str, body: &str) -> (String, String) {
    let mut raw = Raw::open(relay).await;
    let length = body.len();
    let host = relay.address;
    let request = format!("{head}\r\nHost: {host}\r\nContent-Length: {length}\r\n\r\n{body}");
    raw.send(request.as_bytes()).await;
    let mut response = String::new();
    patiently(raw.0.read_to_string(&mut response)).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

/// The header with which a key signs a request.
pub(crate) fn authorization(signer: u64, url: &str, method: &str, body: &str) -> String {
    let hash = hex(&Sha256::digest(body));
    // A signer uses fresh randomness, and the keys of tests do not.
    let nonce = fastrand::u64(..).to_string();
    let mut tags = vec![vec!["u", url], vec!["method", method], vec!["nonce", &nonce]];
    if !body.is_empty() {
        tags.push(vec!["payload", &hash]);
    }
    signed(&Keys::from_seed(signer).sign(27235, NOW, &tags, ""))
}

pub(crate) fn signed(event: &Event) -> String {
    format!("Authorization: Nostr {}", STANDARD.encode(event.json()))
}

/// Calls a method as a key, and gives the status and the answer.
pub(crate) async fn call_as(signer: u64, relay: &TestRelay, method: &str, params: Value) -> (u16, Value) {
    let body = json!({ "method": method, "params": params }).to_string();
    let url = format!("http://{}/", relay.address);
    call(relay, &authorization(signer, &url, "POST", &body), &body).await
}

pub(crate) async fn call(relay: &TestRelay, authorization: &str, body: &str) -> (u16, Value) {
    let head = format!("POST / HTTP/1.1\r\nContent-Type: application/nostr+json+rpc\r\n{authorization}");
    let (head, body) = send(relay, &head, body).await;
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(&body).unwrap())
}

/// Calls a method as the operator, which must succeed.
pub(crate) async fn ask(relay: &TestRelay, method: &str, params: Value) -> Value {
    let (status, answer) = call_as(OPERATOR, relay, method, params).await;
    assert_eq!((status, &answer["error"]), (200, &Value::Null), "{method}");
    answer["result"].clone()
}

#[tokio::test]
async fn relay_10_a_ban_holds_on_every_node_and_can_be_taken_back() {
    let (coordination, events) = (coordination(), Arc::new(memory()) as _);
    let (one, two) = (node(&coordination, &events), node(&coordination, &events));
    let spammer = Keys::from_seed(1).public().to_string();
    let (mut here, mut there) = (one.connect().await, two.connect().await);
    for ago in 0..7 {
        assert!(here.publish(&note(1, ago, "buy this")).await.0);
    }
    assert!(there.publish(&note(2, 1, "hello")).await.0);

    assert_eq!(ask(&one, "banpubkey", json!([spammer, "spam"])).await, true);
    let listed = json!([{ "pubkey": spammer, "reason": "spam" }]);
    assert_eq!(ask(&one, "listbannedpubkeys", json!([])).await, listed);
    // The other node may learn of it a moment later.
    until(async || ask(&two, "listbannedpubkeys", json!([])).await == listed).await;
    for client in [&mut here, &mut there] {
        let (accepted, reason) = client.publish(&note(1, 50, "again")).await;
        assert!(!accepted && reason.starts_with("blocked: "), "{reason}");
    }
    // Only the events of others are left.
    until(async || there.req("all", "{}").await == [id(&note(2, 1, "hello"))]).await;

    let mut there = two.connect().await;
    assert_eq!(ask(&two, "unbanpubkey", json!([spammer])).await, true);
    assert_eq!(ask(&two, "listbannedpubkeys", json!([])).await, json!([]));
    assert!(there.publish(&note(1, 60, "sorry")).await.0);
    // Everything comes back, and a later node leaves it so.
    until(async || events.stats().await.unwrap().events == 9).await;
    let mut three = node(&coordination, &events);
    assert_eq!(three.connect().await.req("all", "{}").await.len(), 9);
    three.stop();
}

#[tokio::test]
async fn relay_10_events_kinds_and_addresses_can_be_denied() {
    let relay = alone();
    let mut client = relay.connect().await;
    let (bad, good) = (note(1, 1, "bad"), note(1, 2, "good"));
    assert!(client.publish(&bad).await.0 && client.publish(&good).await.0);
    let tag = |event: &Event| vec!["e".to_owned(), id(event), "spam".to_owned()];
    let report = Keys::from_seed(2).sign(1984, NOW, &[tag(&bad), tag(&good)], "");
    assert!(client.publish(&report).await.0);
    let reported = ask(&relay, "listeventsneedingmoderation", json!([])).await;
    assert_eq!(reported.as_array().unwrap().len(), 2);
    assert_eq!(reported[0]["reason"], "spam");

    ask(&relay, "allowevent", json!([id(&good)])).await;
    ask(&relay, "banevent", json!([id(&bad), "spam"])).await;
    assert_eq!(
        ask(&relay, "listeventsneedingmoderation", json!([])).await,
        json!([])
    );
    assert_eq!(
        ask(&relay, "listbannedevents", json!([])).await,
        json!([{ "id": id(&bad), "reason": "spam" }])
    );
    let only_bad = format!(r#"{{"ids":["{}"]}}"#, id(&bad));
    until(async || client.req("bad", &only_bad).await.is_empty()).await;
    assert!(client.publish(&bad).await.1.starts_with("blocked: "));

    ask(&relay, "disallowkind", json!([7])).await;
    let reaction = Keys::from_seed(1).sign(7, NOW, &[] as &[Vec<&str>], "+");
    assert!(client.publish(&reaction).await.1.starts_with("blocked: "));
    ask(&relay, "allowkind", json!([7])).await;
    assert!(client.publish(&reaction).await.0);
    assert_eq!(ask(&relay, "listallowedkinds", json!([])).await, json!([7]));

    // The call itself comes from another address than the client that is blocked.
    let mut blocked = Raw::upgrade_from(&relay, [127, 0, 0, 9].into()).await;
    ask(&relay, "blockip", json!(["127.0.0.8/30", "scanner"])).await;
    assert_eq!(blocked.closed().await.0, 1008);
    assert_eq!(
        ask(&relay, "listblockedips", json!([])).await,
        json!([{ "ip": "127.0.0.8/30", "reason": "scanner" }])
    );
    assert!(client.publish(&note(1, 3, "still here")).await.0);
    ask(&relay, "unblockip", json!(["127.0.0.8/30"])).await;
    Raw::upgrade_from(&relay, [127, 0, 0, 9].into()).await;
}

#[tokio::test]
async fn relay_10_only_operators_are_heard() {
    let relay = alone();
    let url = format!("http://{}/", relay.address);
    let body = json!({ "method": "supportedmethods", "params": [] }).to_string();
    assert_eq!(call_as(7, &relay, "supportedmethods", json!([])).await.0, 403);
    let sign = |url: &str, method, at, content| {
        let hash = hex(&Sha256::digest(content));
        let tags = [vec!["u", url], vec!["method", method], vec!["payload", &hash]];
        signed(&Keys::from_seed(OPERATOR).sign(27235, at, &tags, ""))
    };
    assert_eq!(call(&relay, &sign(&url, "POST", NOW, &*body), &body).await.0, 200);
    for (wrong, reason) in [
        ("X: y".to_owned(), "Authorization"),
        ("Authorization: Nostr !".to_owned(), "base64"),
        (sign("http://127.0.0.1/other", "POST", NOW, &body), "`u`"),
        (
            sign("https://elsewhere.example/", "POST", NOW, &body),
            "relay.url",
        ),
        (sign(&url, "GET", NOW, &body), "`method`"),
        (sign(&url, "POST", NOW - 61, &body), "created_at"),
        (sign(&url, "POST", NOW, "{}"), "`payload`"),
    ] {
        let (status, answer) = call(&relay, &wrong, &body).await;
        assert_eq!(status, 401, "{answer}");
        assert!(answer["error"].as_str().unwrap().contains(reason), "{answer}");
    }
    // A wrong call says what is wrong, and changes nothing.
    for (method, params, reason) in [
        ("banpubkey", json!([]), "parameter"),
        ("banpubkey", json!(["npub1x"]), "public key"),
        (
            "banpubkey",
            json!([Keys::from_seed(OPERATOR).public().to_string()]),
            "operator",
        ),
        ("blockip", json!(["127.0.0.0/8"]), "this machine"),
        ("banthemall", json!([]), "supportedmethods"),
    ] {
        let (_, answer) = call_as(OPERATOR, &relay, method, params).await;
        assert!(answer["error"].as_str().unwrap().contains(reason), "{answer}");
    }
    assert_eq!(ask(&relay, "listbannedpubkeys", json!([])).await, json!([]));
}

#[tokio::test]
async fn relay_10_operators_decide_beside_the_lists_of_the_configuration() {
    let [alice, bob] = [1, 2].map(|seed| Keys::from_seed(seed).public());
    let relay =
        TestRelay::with_rules(move |rules| rules.lists.authors.allowed = [alice].into_iter().collect());
    let mut client = relay.connect().await;
    assert!(client.publish(&note(1, 1, "")).await.0);
    assert!(!client.publish(&note(2, 1, "")).await.0);
    assert!(client.publish(&note(OPERATOR, 1, "")).await.0);
    ask(&relay, "allowpubkey", json!([bob.to_string()])).await;
    ask(&relay, "banpubkey", json!([alice.to_string()])).await;
    assert!(!client.publish(&note(1, 2, "")).await.0);
    assert!(client.publish(&note(2, 2, "")).await.0);
    ask(&relay, "unallowpubkey", json!([bob.to_string()])).await;
    assert!(!client.publish(&note(2, 3, "")).await.0);
}

#[tokio::test]
async fn relay_14_the_relay_keeps_its_key_and_its_description() {
    let (coordination, events) = (coordination(), Arc::new(memory()) as _);
    let document = async |relay: &TestRelay| -> Value {
        let (_, body) = send(relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json", "").await;
        serde_json::from_str(&body).unwrap()
    };
    let (one, two) = (node(&coordination, &events), node(&coordination, &events));
    ask(&one, "changerelayname", json!(["Harbour"])).await;
    let first = document(&one).await;
    assert_eq!(first["name"], "Harbour");
    assert_eq!(first["self"].as_str().unwrap().len(), 64);
    until(async || document(&two).await == first).await;
    drop((one, two));
    let later = node(&coordination, &events);
    assert_eq!(document(&later).await, first);
}

/// The cookie that an answer sets.
pub(crate) fn cookie(head: &str) -> String {
    let line = head.lines().find_map(|line| line.strip_prefix("set-cookie: "));
    format!(
        "Cookie: {}",
        line.unwrap_or_else(|| panic!("{head}"))
            .split(';')
            .next()
            .unwrap()
    )
}

#[tokio::test]
async fn relay_10_an_operator_finds_a_spammer_and_sees_what_was_removed() {
    let coordination = coordination();
    let relay = node(&coordination, &(Arc::new(memory()) as _));
    let mut client = relay.connect().await;
    for ago in 0..20 {
        assert!(client.publish(&note(1, ago, "cheap <b>watches</b>")).await.0);
    }
    // Nobody else gets in.
    let (head, body) = send(&relay, "GET /admin HTTP/1.1", "").await;
    assert!(
        head.starts_with("HTTP/1.1 401 ") && !body.contains("watches"),
        "{head}"
    );
    let session = format!("http://{}/admin/session", relay.address);
    let sign_in = |signer| {
        format!(
            "POST /admin/session HTTP/1.1\r\n{}",
            authorization(signer, &session, "POST", "")
        )
    };
    assert!(send(&relay, &sign_in(7), "").await.0.starts_with("HTTP/1.1 403 "));
    let (head, _) = send(&relay, &sign_in(OPERATOR), "").await;
    let cookie = cookie(&head);
    let page = async |path: &str| {
        let (head, body) = send(&relay, &format!("GET {path} HTTP/1.1\r\n{cookie}"), "").await;
        assert!(head.starts_with("HTTP/1.1 200 "), "{path}: {head}");
        assert!(!body.contains("<b>watches"), "{path} is not escaped");
        body
    };
    let spammer = Keys::from_seed(1).public().to_string();
    let overview = page("/admin").await;
    assert!(overview.contains(&format!("/admin/author/{spammer}")) && overview.contains("20 events"));
    assert!(
        page(&format!("/admin/author/{spammer}"))
            .await
            .contains("Ban and hide 20 events")
    );

    let form = format!("subject=author&entry={spammer}&decision=deny&reason=watches");
    let post = async |path: &str, form: &str| {
        let head = format!("POST {path} HTTP/1.1\r\n{cookie}\r\nReferer: http://x/admin/author/{spammer}");
        send(&relay, &head, form).await.0
    };
    let head = post("/admin/change", &form).await;
    assert!(
        head.contains(&format!("location: /admin/author/{spammer}")),
        "{head}"
    );
    let banned = page(&format!("/admin/author/{spammer}")).await;
    assert!(
        banned.contains("20 events hidden") && banned.contains("0 events stored"),
        "{banned}"
    );
    let changes = page("/admin/changes").await;
    assert!(changes.contains("cheap &lt;b&gt;watches"), "{changes}");

    let change = changes.split(r#"name="change" value=""#).nth(1).unwrap();
    let change: String = change.chars().take_while(char::is_ascii_digit).collect();
    post("/admin/undo", &format!("change={change}")).await;
    assert!(page("/admin/changes").await.contains("20 events restored"));
    assert!(client.publish(&note(1, 99, "a better one")).await.0);
    for path in [
        "/admin/settings",
        &format!("/admin/event/{}", id(&note(1, 99, "a better one"))),
    ] {
        page(path).await;
    }
    // Another site cannot make the browser change anything.
    let foreign = format!("POST /admin/change HTTP/1.1\r\n{cookie}\r\nSec-Fetch-Site: cross-site");
    assert!(send(&relay, &foreign, &form).await.0.starts_with("HTTP/1.1 403 "));
    assert!(client.publish(&note(1, 100, "still allowed")).await.0);
    // Whoever signs out is out, with a copy of the cookie too.
    post("/admin/session/end", "").await;
    let (head, _) = send(&relay, &format!("GET /admin HTTP/1.1\r\n{cookie}"), "").await;
    assert!(head.starts_with("HTTP/1.1 401 "), "{head}");
}

#[tokio::test]
async fn relay_10_whoever_can_read_the_store_can_sign_in() {
    let coordination = coordination();
    let relay = node(&coordination, &(Arc::new(memory()) as _));
    // The relay has made its key.
    relay.connect().await;
    let path = sign_in_path(&coordination, Clock::manual(NOW)).await.unwrap();
    let (head, _) = send(&relay, &format!("POST {path} HTTP/1.1"), "").await;
    let admin = format!("GET /admin HTTP/1.1\r\n{}", cookie(&head));
    assert!(send(&relay, &admin, "").await.0.starts_with("HTTP/1.1 200 "));
    // It is good for once.
    let again = send(&relay, &format!("POST {path} HTTP/1.1"), "").await;
    assert!(again.0.starts_with("HTTP/1.1 403 "), "{}", again.0);
    let old = sign_in_path(&coordination, Clock::manual(NOW - 601))
        .await
        .unwrap();
    let forged = format!("{}x", &path[..path.len() - 1]);
    for path in [old, forged, "/admin/session".to_owned()] {
        for method in ["GET", "POST"] {
            let (head, _) = send(&relay, &format!("{method} {path} HTTP/1.1"), "").await;
            assert!(head.starts_with("HTTP/1.1 403 "), "{path}: {head}");
        }
    }
}

#[tokio::test]
async fn relay_10_a_node_takes_over_the_removal_that_another_has_left() {
    let (coordination, events): (_, Arc<dyn EventStore>) = (coordination(), Arc::new(memory()));
    let mut first = node(&coordination, &events);
    let mut client = first.connect().await;
    assert!(client.publish(&note(1, 1, "spam")).await.0);
    first.stop();
    (&mut first.running).await.unwrap();
    // The change is in the stream, and nobody has carried it out.
    let spammer = Keys::from_seed(1).public().to_string();
    let change = json!({ "change": {
        "subject": "author", "entry": spammer, "value": { "denied": "spam" }, "by": "", "at": NOW,
    }});
    let stream = coordination
        .stream(esker_relay::internal::SETTINGS_STREAM)
        .unwrap();
    stream.publish(change.to_string().into_bytes()).await.unwrap();
    let second = node(&coordination, &events);
    assert!(!second.connect().await.publish(&note(1, 2, "more")).await.0);
    let id = note(1, 1, "spam").id();
    until(async || events.contains(vec![id]).await.unwrap() == [false]).await;
    until(async || second.counters.connections.get() > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_10_each_of_many_bans_removes_events() {
    let relay = alone();
    let mut client = relay.connect().await;
    for author in 0..60 {
        assert!(client.publish(&note(author, 1, "")).await.0);
        ask(
            &relay,
            "banpubkey",
            json!([Keys::from_seed(author).public().to_string()]),
        )
        .await;
    }
    until(async || client.req("all", "{}").await.is_empty()).await;
}

#[tokio::test]
async fn relay_10_only_the_latest_change_of_an_entry_can_be_undone() {
    let relay = alone();
    let (session, key) = (
        format!("http://{}/admin/session", relay.address),
        Keys::from_seed(1).public().to_string(),
    );
    ask(&relay, "allowpubkey", json!([key])).await;
    ask(&relay, "banpubkey", json!([key])).await;
    let sign_in = authorization(OPERATOR, &session, "POST", "");
    let (head, _) = send(&relay, &format!("POST /admin/session HTTP/1.1\r\n{sign_in}"), "").await;
    let cookie = cookie(&head);
    let (_, page) = send(&relay, &format!("GET /admin/changes HTTP/1.1\r\n{cookie}"), "").await;
    assert_eq!(page.matches("Undo").count(), 1);
    // Each call uses up its signature first, which takes a number too.
    let undo = format!("POST /admin/undo HTTP/1.1\r\n{cookie}");
    assert!(
        send(&relay, &undo, "change=2")
            .await
            .0
            .starts_with("HTTP/1.1 404 ")
    );
    assert!(!relay.connect().await.publish(&note(1, 1, "")).await.0);
    assert!(
        send(&relay, &undo, "change=4")
            .await
            .0
            .starts_with("HTTP/1.1 303 ")
    );
    assert!(relay.connect().await.publish(&note(1, 1, "")).await.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_10_nothing_of_a_banned_author_is_left_by_events_on_their_way() {
    let relay = Arc::new(alone());
    let writers: Vec<_> = (1..=8)
        .map(|author| {
            let relay = Arc::clone(&relay);
            tokio::spawn(async move {
                let mut client = relay.connect().await;
                let mut at = 0;
                // Until the ban.
                while client.publish(&note(author, at, "flood")).await.0 {
                    at += 1;
                }
            })
        })
        .collect();
    for author in 1..=8 {
        ask(
            &relay,
            "banpubkey",
            json!([Keys::from_seed(author).public().to_string()]),
        )
        .await;
    }
    for writer in writers {
        patiently(writer).await.unwrap();
    }
    let mut client = relay.connect().await;
    until(async || client.req("all", "{}").await.is_empty()).await;
}

#[tokio::test]
async fn relay_10_decisions_are_listed_until_their_own_method_takes_them_back() {
    let relay = alone();
    let event = note(1, 0, "hello");
    for (subject, field, entry) in [
        ("event", "id", id(&event)),
        ("pubkey", "pubkey", event.pubkey().to_string()),
    ] {
        let (listed, empty) = (json!([{ field: entry, "reason": "why" }]), json!([]));
        for (verb, allowed, banned) in [
            ("allow", &listed, &empty),
            ("unban", &listed, &empty),
            ("unallow", &empty, &empty),
            ("ban", &empty, &listed),
            ("unallow", &empty, &listed),
            ("unban", &empty, &empty),
        ] {
            ask(&relay, &format!("{verb}{subject}"), json!([entry, "why"])).await;
            for (list, expected) in [("allowed", allowed), ("banned", banned)] {
                let method = format!("list{list}{subject}s");
                assert_eq!(
                    &ask(&relay, &method, json!([])).await,
                    expected,
                    "{method} after {verb}"
                );
            }
            let (is_taken, reason) = relay.connect().await.publish(&event).await;
            assert!(is_taken || *banned == listed, "{verb}{subject}: {reason}");
        }
    }
    for (method, denied) in [("disallowkind", json!([7])), ("allowkind", json!([]))] {
        ask(&relay, method, json!([7])).await;
        assert_eq!(ask(&relay, "listdisallowedkinds", json!([])).await, denied);
    }
}

#[tokio::test]
async fn relay_10_the_document_has_the_changed_description_and_icon() {
    let relay = alone();
    for (field, text) in [
        ("description", "For friends."),
        ("icon", "https://relay.example/icon.png"),
    ] {
        ask(&relay, &format!("changerelay{field}"), json!([text])).await;
        let (_, document) = send(&relay, "GET / HTTP/1.1\r\nAccept: application/nostr+json", "").await;
        assert_eq!(serde_json::from_str::<Value>(&document).unwrap()[field], text);
    }
}
