//! The edges of who may upload, read, list and report files (RELAY-140 to 142, 146).

use std::{io::Write as _, net::TcpStream};

use esker_coord::Clock;
use esker_nostr::{Keys, kind};
use serde_json::{Value, json};

use super::{
    ANN, BEN, HttpAnswer, OPERATOR, PICTURE, STRANGER, ask, begin, configured, get, hash, key, serve, stored,
    token, token_with, upload,
};
use crate::support::{Client, Folder, Relay, lines, until};

/// Begins uploads of the picture, and returns when the relay waits for all their bodies.
async fn running(folder: &Folder, relay: &Relay, person: u64, count: usize) -> Vec<TcpStream> {
    let files = || folder.path("esker.db-media").read_dir().unwrap().count();
    let (before, headers) = (stored(folder).len(), token(person, "upload", &[&hash(PICTURE)]));
    let streams = (0..count).map(|_| begin(relay, "PUT /upload", &headers, PICTURE.len()));
    let streams = streams.collect();
    until(async || files() == before + count).await;
    streams
}

fn finish(mut stream: TcpStream) -> u16 {
    stream.write_all(PICTURE).unwrap();
    HttpAnswer::read(stream).status
}

#[test]
fn relay_140_a_report_is_checked_like_any_event() {
    let (_folder, relay) = serve("");
    let own = hash(PICTURE);
    let report = |person, more: &[Vec<&str>]| {
        let tags = [&[vec!["x", &own, "spam"]], more].concat();
        let event = Keys::from_seed(person).sign(1984, Clock::system().now(), &tags, "");
        serde_json::from_slice::<Value>(event.json()).unwrap()
    };
    let mut forged = report(ANN, &[]);
    forged["sig"] = "1".repeat(128).into();
    let reports = [
        forged,
        report(ANN, &[vec!["h", "room"]]),
        report(STRANGER, &[]),
        report(BEN, &[]),
    ];
    assert_eq!(
        reports.map(|report| ask(&relay, "PUT /report", "", report.to_string().as_bytes()).status),
        [400, 400, 403, 200]
    );
}

#[test]
fn relay_141_only_a_local_client_may_name_the_server_by_its_address() {
    let (_folder, relay) = serve("relay.url = 'wss://relay.example'\nproxy.trusted = ['127.0.0.1']");
    let token = token_with(
        Clock::system().now() + 600,
        ANN,
        "list",
        &[["server", "127.0.0.1"]],
    );
    let list = |more| {
        ask(
            &relay,
            &format!("GET /list/{}", key(ANN)),
            &format!("{token}{more}"),
            b"",
        )
        .status
    };
    assert_eq!(["", "\r\nX-Forwarded-For: 203.0.113.9"].map(list), [200, 401]);
}

#[test]
fn relay_141_a_token_for_another_server_or_another_file_reads_nothing() {
    let (_folder, relay) = serve("policy.readers = 'allowed'\nrelay.url = 'wss://relay.example'");
    upload(&relay, ANN, PICTURE);
    let (own, other) = (hash(PICTURE), hash(b""));
    for (tag, status) in [
        (["x", &own], 200),
        (["x", &other], 401),
        (["server", "relay.example"], 200),
        (["server", "other.example"], 401),
    ] {
        let headers = token_with(Clock::system().now() + 600, BEN, "get", &[tag]);
        assert_eq!(
            ask(&relay, &format!("GET /{own}"), &headers, b"").status,
            status,
            "{tag:?}"
        );
    }
}

#[tokio::test]
async fn relay_142_an_author_has_at_most_32_uploads_at_once() {
    let (folder, relay) = serve("");
    assert_eq!(upload(&relay, ANN, b"first").status, 201);
    let mut streams = running(&folder, &relay, ANN, 32).await;
    assert_eq!(
        [ANN, BEN].map(|person| upload(&relay, person, b"more").status),
        [429, 201]
    );
    assert_eq!(finish(streams.remove(0)), 201);
    assert_eq!(upload(&relay, ANN, b"last").status, 201);
}

#[tokio::test]
async fn relay_146_a_ban_refuses_a_running_upload_and_takes_the_files_off_the_list() {
    let (folder, relay) = serve("");
    for (person, bytes) in [(ANN, &b"own"[..]), (ANN, b"shared"), (BEN, b"shared")] {
        upload(&relay, person, bytes);
    }
    let mut streams = running(&folder, &relay, ANN, 1).await;
    folder.ok(&["ban", &key(ANN)]);
    until(async || get(&relay, None, b"own").status == 404).await;
    assert_eq!((finish(streams.remove(0)), stored(&folder)), (403, vec![3, 6]));
    let list = ask(
        &relay,
        &format!("GET /list/{}", key(ANN)),
        &token(ANN, "list", &[]),
        b"",
    )
    .json();
    assert_eq!((&list[0]["size"], list.get(1)), (&6.into(), None));
}

#[tokio::test]
async fn relay_146_a_request_to_vanish_spares_what_was_uploaded_over_five_minutes_after_its_date() {
    let (folder, relay) = serve("relay.url = 'ws://localhost'");
    let mut client = Client::connect(&relay).await;
    for (person, bytes, age) in [(ANN, PICTURE, 301), (BEN, b"gone", 300)] {
        let date = upload(&relay, person, bytes).json()["uploaded"].as_i64().unwrap() - age;
        let request = Keys::from_seed(person).sign(kind::VANISH, date, &[vec!["relay", "ALL_RELAYS"]], "");
        client.offer(&request).await.unwrap();
    }
    until(async || get(&relay, None, b"gone").status == 404).await;
    assert!(get(&relay, None, PICTURE).body == PICTURE);
    until(async || stored(&folder) == [PICTURE.len() as u64]).await;
}

#[test]
fn relay_149_only_a_present_operator_sees_files_in_the_console() {
    let (folder, relay) = serve("policy.readers = 'allowed'");
    upload(&relay, ANN, PICTURE);
    let moderator = super::key(BEN);
    folder.ok(&["role", "grant", &moderator, "moderator"]);
    let cookie = format!("\r\nCookie: {}", relay.sign_in(&folder, &["--for", &moderator]));

    let file_request = format!("GET /admin/files/{}", hash(PICTURE));
    let access = |headers: &str| {
        let list = ask(&relay, "GET /admin/files", headers, b"").body;
        let is_listed = String::from_utf8_lossy(&list).contains(&hash(PICTURE));
        let is_served = ask(&relay, &file_request, headers, b"").body == PICTURE;
        [is_listed, is_served]
    };
    assert_eq!(access(&cookie), [true; 2]);
    assert_eq!(access(""), [false; 2]);

    folder.ok(&["role", "revoke", &moderator, "moderator"]);
    assert_eq!(access(&cookie), [false; 2]);
}

/// A closed relay with a picture, whose operator follows the stranger and has a group of those.
fn with_friends(write: &str) -> (Folder, Relay) {
    let operator = key(OPERATOR);
    let folder = configured(&format!(
        "policy.readers = 'allowed'\n[[group]]\nname = 'guests'\nwrite = 'only'\n\
         [[group]]\nname = 'friends'\nfollows_of = '{operator}'\nwrite = {write}"
    ));
    let contacts = Keys::from_seed(OPERATOR).sign(3, 1, &[vec!["p", &key(STRANGER)]], "");
    folder.write("contacts.jsonl", lines([&contacts]));
    folder.ok(&["import", "contacts.jsonl"]);

    let relay = Relay::start(&folder, &[]);
    assert_eq!(upload(&relay, OPERATOR, PICTURE).status, 201);
    (folder, relay)
}

#[tokio::test]
async fn relay_220_a_group_that_may_only_write_reads_and_uploads_nothing() {
    for (write, answer, statuses) in [
        ("'allow'\ntrust_follows = true", "EVENT", [200, 200]),
        (
            "'allow'\n[[group]]\nname = 'named'\nwrite = 'allow'\nauthors = 'FRIEND'",
            "EVENT",
            [200, 200],
        ),
        ("'allow'", "CLOSED", [403, 403]),
        ("'only'\ntrust_follows = true", "CLOSED", [403, 403]),
    ] {
        let (_folder, relay) = with_friends(&write.replace("FRIEND", &key(STRANGER)));
        let friend = Keys::from_seed(STRANGER);
        let mut client = Client::connect_as(&relay, &friend).await;
        let note = friend.sign(1, Clock::system().now(), &[] as &[Vec<&str>], "hello");
        assert_eq!(client.offer(&note).await, Ok(()), "{write}");

        client.send(&json!(["REQ", "all", {}])).await;
        assert_eq!(client.next().await.unwrap()[0], answer, "{write}");
        let read = get(&relay, Some(STRANGER), PICTURE).status;
        assert_eq!(
            [read, upload(&relay, STRANGER, PICTURE).status],
            statuses,
            "{write}"
        );
    }
}
