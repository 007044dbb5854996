//! Events that move between stores keep their readers, and what their authors have withdrawn stays away.

mod adoption;
mod chains;
mod downloads;
mod imports;
mod memberships;
mod reserved;
mod strangers;
mod withdrawals;

use std::collections::BTreeSet;

use esker_coord::Clock;
use esker_nostr::{Event, EventFields as _, Keys};
use serde_json::{Value, json};

use crate::support::{Client, Folder, Relay, until};

const OWNER: u8 = 1;
const MEMBER: u8 = 2;
/// A member who has written nothing. Its key is in `reader.key`.
const READER: u8 = 3;
const STRANGER: u8 = 4;

fn keys(person: u8) -> Keys {
    Keys::from_secret([person; 32]).unwrap()
}

fn key(person: u8) -> String {
    keys(person).public().to_string()
}

/// Each tag has its elements between spaces.
fn sign(person: u8, kind: u16, tags: &[&str], content: &str) -> Event {
    let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.split(' ').collect()).collect();
    keys(person).sign(kind, Clock::system().now(), &tags, content)
}

fn answer(person: u8, kind: u16, parent: &Event, content: &str) -> Event {
    sign(person, kind, &[&format!("e {}", parent.id())], content)
}

fn folder(configuration: &str) -> Folder {
    let folder = Folder::new();
    folder.write("esker.toml", format!("search.enabled = false\n{configuration}"));
    folder.write("reader.key", format!("{READER:02x}").repeat(32));
    folder
}

fn only_members(role: &str) -> String {
    let members = [OWNER, MEMBER, READER].map(key).join(",");
    format!("policy.allowed_authors = '{members}'\npolicy.{role} = 'allowed'\n")
}

async fn offer(relay: &Relay, person: u8, events: &[Event]) {
    let mut client = Client::connect_as(relay, &keys(person)).await;
    for event in events {
        assert_eq!(client.offer(event).await, Ok(()), "{}", event.content());
    }
}

fn words<const N: usize>(words: [&str; N]) -> BTreeSet<String> {
    words.map(str::to_owned).into()
}

fn contents(events: impl IntoIterator<Item = Value>) -> BTreeSet<String> {
    let contents = events
        .into_iter()
        .map(|event| event["content"].as_str().unwrap().to_owned());
    // The relay's records of rooms are JSON.
    contents
        .filter(|content| content.starts_with(char::is_alphabetic) && content != "provisional")
        .collect()
}

/// The contents of the stored events.
fn stored(folder: &Folder) -> BTreeSet<String> {
    let lines = folder.ok(&["query", "{}"]);
    contents(lines.lines().map(|line| serde_json::from_str(line).unwrap()))
}

/// The contents of the events that a person gets.
async fn read(relay: &Relay, person: u8) -> BTreeSet<String> {
    let mut client = Client::connect_as(relay, &keys(person)).await;
    client.send(&json!(["REQ", "all", {}])).await;
    let mut events = Vec::new();
    while let Some(mut message) = client.next().await.filter(|message| message[0] == "EVENT") {
        events.push(message[2].take());
    }
    contents(events)
}

/// Serves a store for one request, so that it records its limits.
async fn serve_once(folder: &Folder, args: &[&str]) {
    let relay = Relay::start(folder, args);
    Client::connect(&relay).await;
    assert!(relay.stop().success());
}

/// Waits until the console says that a mirror is incomplete, for this reason.
async fn wait_for_shortfall(relay: &Relay, folder: &Folder, reason: &str) {
    let request = format!(
        "GET /admin/work HTTP/1.1\r\nCookie: {}",
        relay.sign_in(folder, &[])
    );
    until(async || {
        let page = relay.request(&request, "");
        page.contains("incomplete") && page.contains(reason)
    })
    .await;
}

/// Waits until a relay's only mirror is up to date or causes a warning, and returns which.
async fn is_mirror_complete(relay: &Relay) -> bool {
    let mut is_complete = false;
    until(async || {
        let metrics = relay.request("GET /metrics HTTP/1.1", "");
        let is_set = |name: &str| {
            metrics
                .lines()
                .any(|line| line.starts_with(name) && !line.ends_with(" 0"))
        };
        is_complete = is_set("esker_mirror_up_to_date{");
        is_complete || is_set("esker_health{check=\"mirrors\"}")
    })
    .await;
    is_complete
}
