//! The files that `nostr-tools/fixture.mjs` uploaded.

use std::process::Command;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use esker_coord::Clock;
use serde_json::Value;

use super::{
    Released,
    community::{ADMIN, keys},
};
use crate::support::{Relay, tests_folder};

/// Puts the files where the release had them: in the default folder on SQLite, and in a shared one on PostgreSQL.
pub(super) fn unpack(released: &Released, release: &str, engine: &str) {
    let folder = &released.folder;
    let status = Command::new("tar")
        .arg("-xzf")
        .arg(tests_folder().join(format!("fixtures/{release}/{engine}.media.tar.gz")))
        .current_dir(folder.path(""))
        .status();
    assert!(status.unwrap().success());
    if engine == "postgres" {
        let mut configuration = folder.read("esker.toml");
        configuration.extend(b"\nmedia.folder = 'esker.db-media'\nmedia.folder_is_shared = true");
        folder.write("esker.toml", configuration);
    }
}

fn body_of(answer: &str) -> &str {
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    answer.split_once("\r\n\r\n").unwrap().1
}

/// Each file keeps its owner, its type and its bytes.
pub(super) fn check(relay: &Relay) {
    let owner = keys(ADMIN);
    let now = Clock::system().now();
    let expiration = (now + 600).to_string();
    let tags = [vec!["t", "list"], vec!["expiration", &expiration]];
    let token = BASE64_STANDARD.encode(owner.sign(24_242, now, &tags, "List").json());
    let head = format!(
        "GET /list/{} HTTP/1.1\r\nConnection: close\r\nAuthorization: Nostr {token}",
        owner.public()
    );
    let listed: Vec<Value> = serde_json::from_str(body_of(&relay.request(&head, ""))).unwrap();
    assert_eq!(listed.len(), 2);

    for (media_type, content) in [
        ("image/gif", "GIF89a of a heron".to_owned()),
        ("application/pdf", "%PDF-1.7 ".repeat(30_000)),
    ] {
        let file = listed.iter().find(|file| file["type"] == media_type).unwrap();
        assert_eq!(file["size"], content.len());
        let hash = file["sha256"].as_str().unwrap();
        let answer = relay.request(&format!("GET /{hash} HTTP/1.1\r\nConnection: close"), "");
        assert!(body_of(&answer) == content, "{media_type}");
    }
}
