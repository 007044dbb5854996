//! Routes, the information document (NIP-11), the management methods (NIP-86), and metrics.

use std::{fs, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use esker_coord::Clock;
use esker_nostr::{EventFields as _, Keys, hex};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{Lines, add_fields};
use crate::support::{Client, Folder, Relay, note, tests_folder, until};

/// Each text is set, because the information document leaves empty ones out.
const TEXTS: [&str; 6] = [
    "icon",
    "banner",
    "contact",
    "posting_policy",
    "terms_of_service",
    "privacy_policy",
];

pub(super) async fn find(recorded: &Lines) -> Lines {
    let (folder, operator) = (Folder::new(), Keys::from_seed(1));
    let texts = TEXTS
        .map(|key| format!("{key} = 'https://example.com/{key}'\n"))
        .concat();
    folder.write(
        "esker.toml",
        format!("[relay]\npubkey = '{}'\n{texts}", operator.public()),
    );
    let relay = Relay::start(&folder, &[]);
    // A metric with labels appears with its first count.
    let mut client = Client::connect_as(&relay, &operator).await;
    let spam = note(2, 1_700_000_000, "reported");
    client.offer(&spam).await.unwrap();
    let id = spam.id().to_string();
    let report = operator.sign(1984, 1_700_000_000, &[vec!["e", &id, "spam"]], "");
    client.offer(&report).await.unwrap();
    until(async || relay.has_metric("nostr_events_total{kind=\"1984\"} 1")).await;

    let mut lines = Lines::new();
    add_metrics(&mut lines, body(&relay.request("GET /metrics HTTP/1.1", "")));
    let document = relay.request("GET / HTTP/1.1\r\nAccept: application/nostr+json", "");
    add_fields(
        &mut lines,
        "NIP-11 ",
        &serde_json::from_str(body(&document)).unwrap(),
    );
    add_methods(&mut lines, &relay, &operator);
    add_routes(&mut lines, &relay, recorded);
    lines
}

fn body(answer: &str) -> &str {
    answer.split_once("\r\n\r\n").unwrap().1
}

fn add_metrics(lines: &mut Lines, page: &str) {
    for line in page.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            lines.insert(name_and_type.to_owned());
        } else if let Some((series, _)) = line.split_once('}').filter(|_| !line.starts_with('#')) {
            lines.insert(format!("{series}}}"));
        }
    }
}

/// Requests each recorded route, and each that the relay's source names.
fn add_routes(lines: &mut Lines, relay: &Relay, recorded: &Lines) {
    let known = recorded
        .iter()
        .filter_map(|line| line.split(' ').next())
        .filter(|name| name.starts_with('/'));
    let mut paths: Lines = known.map(str::to_owned).collect();
    // Its path depends on `relay.url`, so the source does not spell it out.
    paths.insert("/changes".to_owned());
    add_paths(&mut paths, &tests_folder().join("../../relay/src"));
    for path in paths {
        for method in ["GET", "POST", "PUT", "DELETE"] {
            // `/changes` refuses this query, and so sends no endless stream.
            let answer = relay.request(
                &format!("{method} {}?filter=x HTTP/1.1", path.replace(['{', '}'], "")),
                "",
            );
            if !matches!(answer.split(' ').nth(1), Some("404" | "405")) {
                lines.insert(format!("{path} {method}"));
            }
        }
    }
}

fn add_paths(paths: &mut Lines, source: &Path) {
    if source.is_dir() {
        return source
            .read_dir()
            .unwrap()
            .for_each(|entry| add_paths(paths, &entry.unwrap().path()));
    }
    let text = String::from_utf8_lossy(&fs::read(source).unwrap()).into_owned();
    let routes = text.split(".route(").skip(1);
    paths.extend(
        routes.filter_map(|rest| Some(rest.trim_start().strip_prefix('"')?.split_once('"')?.0.to_owned())),
    );
}

fn add_methods(lines: &mut Lines, relay: &Relay, operator: &Keys) {
    let call = |method: &str, params: Value| {
        let question = json!({ "method": method, "params": params }).to_string();
        let (url, hash) = (
            format!("http://{}/", relay.address()),
            hex::encode(&Sha256::digest(&question)),
        );
        let tags = [vec!["u", &url], vec!["method", "POST"], vec!["payload", &hash]];
        let signed = STANDARD.encode(operator.sign(27_235, Clock::system().now(), &tags, "").json());
        let head = format!(
            "POST / HTTP/1.1\r\nContent-Type: application/nostr+json+rpc\r\nAuthorization: Nostr {signed}"
        );
        let answer: Value = serde_json::from_str(body(&relay.request(&head, &question))).unwrap();
        assert!(answer["error"].is_null(), "{method}: {answer}");
        answer
    };
    // Each list gets an entry.
    let key = |seed| Keys::from_seed(seed).public().to_string();
    call("banpubkey", json!([key(3), "spam"]));
    call("allowpubkey", json!([key(4), "friend"]));
    call("banevent", json!(["11".repeat(32), "spam"]));
    call("allowevent", json!(["22".repeat(32), "fine"]));
    call("allowkind", json!([1]));
    call("disallowkind", json!([7]));
    call("blockip", json!(["192.0.2.1", "flood"]));
    call("assignmethod", json!([key(4), "banevent"]));
    let methods = call("supportedmethods", json!([]));
    for method in methods["result"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str)
    {
        lines.insert(format!("NIP-86 {method}"));
        if method.starts_with("list") {
            add_fields(lines, &format!("NIP-86 {method} "), &call(method, json!([])));
        }
    }
}
