//! Restores, power cuts, failed flushes and damage, as an operator meets them.

mod access;
mod accidents;
mod backups;
mod damage;
#[cfg(target_os = "linux")]
pub(crate) mod disk;
mod exports;
mod grants;
mod health;
mod hidden;
mod manual;
#[cfg(target_os = "linux")]
mod power_cuts;
mod refusals;
mod replication;
mod restoring;
mod rollbacks;

use std::{collections::BTreeSet, path::Path};

use esker_coord::Clock;
use esker_db_sqlite::rusqlite::Connection;
use esker_nostr::{Event, EventFields as _, Keys};
use serde_json::{Value, json};

use crate::support::{Client, Folder, Relay, note, patiently};

const COMMUNITY: &str = "members.enabled = true\nrooms.enabled = true\nsearch.enabled = false\n";

fn folder(config: &str) -> Folder {
    let folder = Folder::new();
    folder.write("esker.toml", config);
    folder
}

fn key(seed: u64) -> String {
    Keys::from_seed(seed).public().to_string()
}

/// Each tag has its elements between spaces.
fn sign(seed: u64, kind: u16, tags: &[&str], content: &str) -> Event {
    let tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.split(' ').collect()).collect();
    Keys::from_seed(seed).sign(kind, Clock::system().now(), &tags, content)
}

/// The number of a table's first page in the folder's store.
fn root_page(folder: &Folder, table: &str) -> usize {
    let file = Connection::open(folder.path("esker.db")).unwrap();
    let root = "SELECT rootpage FROM sqlite_schema WHERE name = ?1";
    file.query_one(root, [table], |row| row.get::<_, u32>(0)).unwrap() as usize
}

fn notes(word: &str, count: i64) -> Vec<Event> {
    (0..count).map(|n| note(1, 1_700_000_000 + n, word)).collect()
}

fn ids<'e>(events: impl IntoIterator<Item = &'e Event>) -> BTreeSet<String> {
    events.into_iter().map(|event| event.id().to_string()).collect()
}

fn ids_in(lines: &str) -> BTreeSet<String> {
    ids(&lines
        .lines()
        .map(|line| Event::parse(line.as_bytes()).unwrap())
        .collect::<Vec<_>>())
}

async fn offer(relay: &Relay, events: &[Event]) {
    let mut client = Client::connect(relay).await;
    for event in events {
        assert_eq!(client.offer(event).await, Ok(()), "kind {}", event.kind());
    }
}

/// The stored events that a client gets.
async fn ask(client: &mut Client, filter: Value) -> Vec<Value> {
    client.send(&json!(["REQ", "ask", filter])).await;
    let mut events = Vec::new();
    while let Some(mut message) = patiently(client.next())
        .await
        .filter(|message| message[0] == "EVENT")
    {
        events.push(message[2].take());
    }
    events
}

/// The jobs of the queue `hooked`, as JSON. The text is empty until a hook has created that queue.
fn hooked_jobs(folder: &Folder) -> String {
    folder.run(&["queue", "jobs", "hooked", "--json"]).stdout
}

fn sql(file: &Path, statements: &str) {
    Connection::open(file).unwrap().execute_batch(statements).unwrap();
}

/// Flips a bit in each place of a file that has a text.
fn damage(file: &Path, text: &str) {
    let mut bytes = std::fs::read(file).unwrap();
    let places: Vec<_> = memchr::memmem::find_iter(&bytes, text).collect();
    assert!(!places.is_empty(), "{text}");
    for place in places {
        bytes[place + 1] ^= 0x80;
    }
    std::fs::write(file, bytes).unwrap();
}

fn has_text(file: &Path, text: &str) -> bool {
    std::fs::read(file).is_ok_and(|bytes| memchr::memmem::find(&bytes, text.as_bytes()).is_some())
}

fn names(folder: &Path) -> Vec<String> {
    let files = std::fs::read_dir(folder).into_iter().flatten();
    let names: BTreeSet<_> = files
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect();
    names.into_iter().collect()
}

fn document(relay: &Relay) -> Value {
    body(&relay.request("GET / HTTP/1.1\r\nAccept: application/nostr+json", ""))
}

/// One check of the health report.
fn health(relay: &Relay, check: &str) -> Value {
    let report = body(&relay.request("GET /admin/health HTTP/1.1", ""));
    report["checks"]
        .as_array()
        .unwrap()
        .iter()
        .find(|found| found["check"] == check)
        .cloned()
        .unwrap_or_default()
}

fn body(answer: &str) -> Value {
    serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
}
