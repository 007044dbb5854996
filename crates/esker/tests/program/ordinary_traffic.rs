//! No protection withholds ordinary events (RELAY-199). Extend [`Mix`] whenever you add a protection.

use std::collections::BTreeSet;

use esker_coord::Clock;
use esker_nostr::{Event, EventFields as _, Keys, nip19::npub};
use serde_json::{Value, json};

use crate::support::{Client, Folder, Relay, lines, until};

/// The operator of every relay, who may write under each recipe.
fn author() -> Keys {
    Keys::from_secret([1; 32]).unwrap()
}

/// A member of the closed relays. An author also reads their own held replies, so another key has to look.
fn reader() -> Keys {
    Keys::from_secret([2; 32]).unwrap()
}

/// The events that take one way into a relay. Each has the way's name in a `t` tag.
struct Mix {
    way: &'static str,
    events: Vec<Event>,
    /// One of the events, which a later one deletes.
    deleted: Event,
}

impl Mix {
    fn new(way: &'static str) -> Self {
        let now = Clock::system().now();
        let sign = |kind: u16, tags: &[&str]| {
            let mut tags: Vec<Vec<&str>> = tags.iter().map(|tag| tag.split(' ').collect()).collect();
            tags.push(vec!["t", way]);
            author().sign(kind, now, &tags, "")
        };
        let parent = |event: &Event| format!("e {}", event.id());
        let root = |event: &Event| format!("E {}", event.id());
        let key = author().public();

        let note = sign(1, &[]);
        let deleted = sign(1, &["subject deleted"]);
        let missing = sign(1, &["subject missing"]);
        let orphan = sign(1, &[&parent(&missing)]);
        let thread = sign(11, &[]);
        let comment = sign(1111, &[&root(&thread), "K 11", &parent(&thread), "k 11"]);

        let events = vec![
            // Notes and replies, one of them before its parent.
            sign(1, &[&parent(&note)]),
            note.clone(),
            orphan.clone(),
            sign(1, &[&parent(&missing), &parent(&orphan)]),
            // Reactions, a repost and zaps.
            sign(7, &[&parent(&note), "k 1"]),
            sign(7, &[&parent(&missing), "k 1"]),
            sign(6, &[&parent(&missing)]),
            sign(9735, &[&parent(&note), &format!("p {key}")]),
            sign(9735, &[&parent(&missing), &format!("p {key}")]),
            // Deletions, and a reply to a deleted note.
            deleted.clone(),
            sign(5, &[&parent(&deleted), "k 1"]),
            sign(5, &[&format!("a 30023:{key}:withdrawn"), "k 30023"]),
            sign(1, &[&parent(&deleted)]),
            // Comments on an article, a missing article and a public thread.
            sign(30_023, &[&format!("d {way}")]),
            sign(1111, &[&format!("A 30023:{key}:{way}"), "K 30023"]),
            sign(1111, &[&format!("A 30023:{key}:missing"), "K 30023"]),
            sign(1111, &[&root(&thread), "K 11", &parent(&comment), "k 1111"]),
            comment,
            thread,
        ];
        Self { way, events, deleted }
    }

    fn filter(&self) -> Value {
        json!({ "#t": [self.way] })
    }

    fn import_into(&self, folder: &Folder) {
        folder.write("events.jsonl", lines(&self.events));
        folder.ok(&["import", "events.jsonl"]);
    }

    /// Asserts that a client reads all events except the deleted one, and that the relay does not accept that one again.
    async fn assert_arrived(&self, client: &mut Client, recipe: &str) {
        client.send(&json!(["REQ", self.way, self.filter()])).await;
        let mut found = BTreeSet::new();
        loop {
            let message = client.next().await.unwrap();
            match message[0].as_str().unwrap() {
                "EVENT" => found.extend(message[2]["id"].as_str().map(str::to_owned)),
                "EOSE" => break,
                other => assert_eq!(other, "AUTH", "{message}"),
            }
        }

        let case = format!("{recipe}, by {}", self.way);
        for event in &self.events {
            let is_found = found.contains(&event.id().to_string());
            assert_eq!(is_found, *event != self.deleted, "{case}: {event:?}");
        }
        let refusal = client.offer(&self.deleted).await.expect_err(&case);
        assert!(refusal.contains("deletion"), "{case}: {refusal}");
    }
}

fn is_closed(recipe: &str) -> bool {
    matches!(recipe, "family" | "community")
}

fn init(recipe: &str) -> Folder {
    let operator = npub(author().public());
    let member = npub(reader().public());
    let mut arguments = vec!["init", recipe, "--config", "esker.toml"];
    arguments.extend(["--url", "wss://localhost", "--operator", &operator]);
    if is_closed(recipe) {
        arguments.extend(["--member", &member]);
    }

    let folder = Folder::new();
    folder.ok(&arguments);
    folder.write("reader.key", "02".repeat(32));
    folder
}

fn add_mirror(folder: &Folder, source: &Relay, filter: &Value) {
    let url = &source.url;
    let mirror = format!("\n[[mirror]]\nurl = '{url}'\nfilter = '{filter}'\nkey_file = 'reader.key'\n");
    folder.write("esker.toml", [folder.read("esker.toml"), mirror.into()].concat());
}

#[tokio::test]
async fn relay_199_ordinary_events_reach_a_reader_by_every_way_under_every_recipe() {
    let mixes = ["client", "import", "sync", "mirror", "merge"].map(Mix::new);
    let [sent, imported, synced, mirrored, merged] = &mixes;

    // A family relay hides everything from strangers, so it feeds only the closed relays.
    let source_folders = ["personal", "family"].map(init);
    let sources = source_folders.each_ref().map(|folder| {
        synced.import_into(folder);
        mirrored.import_into(folder);
        Relay::start(folder, &["--set", "policy.auth_to_read=true"])
    });

    let backup_folder = Folder::new();
    merged.import_into(&backup_folder);
    backup_folder.ok(&["backup", "backup.db"]);

    for recipe in ["public", "personal", "family", "inbox", "community"] {
        let folder = init(recipe);
        let source = &sources[usize::from(is_closed(recipe))];
        add_mirror(&folder, source, &mirrored.filter());
        let relay = Relay::start(&folder, &[]);
        let mut client = if is_closed(recipe) {
            Client::connect_as(&relay, &reader()).await
        } else {
            Client::connect(&relay).await
        };

        for event in &sent.events {
            assert_eq!(client.offer(event).await, Ok(()), "{recipe}: {event:?}");
        }
        imported.import_into(&folder);
        folder.ok(&[
            "sync",
            "--key-file",
            "reader.key",
            &source.url,
            &synced.filter().to_string(),
        ]);
        folder.write("backup.db", backup_folder.read("backup.db"));
        folder.ok(&["restore", "--merge", "backup.db"]);
        let up_to_date = format!(r#"esker_mirror_up_to_date{{mirror="1",url="{}"}} 1"#, source.url);
        until(async || relay.has_metric(&up_to_date)).await;

        for mix in &mixes {
            mix.assert_arrived(&mut client, recipe).await;
        }
    }
}

#[tokio::test]
async fn relay_198_operators_see_what_their_own_rules_keep_from_a_mirror() {
    let source_folder = init("family");
    let message = author().sign(9, Clock::system().now(), &[vec!["h", "pond"]], "");
    source_folder.write("events.jsonl", lines([&message]));
    source_folder.ok(&["import", "events.jsonl"]);
    let source = Relay::start(&source_folder, &[]);

    let folder = init("community");
    add_mirror(&folder, &source, &json!({ "kinds": [9] }));
    let relay = Relay::start(&folder, &[]);
    let cookie = relay.sign_in(&folder, &[]);
    let page = |name: &str| relay.request(&format!("GET /admin/{name} HTTP/1.1\r\nCookie: {cookie}"), "");

    until(async || page("work").contains("esker room move-in")).await;
    assert!(page("work").contains(" declined here ("));
    assert!(page("work").contains("up to date; "));
    until(async || page("health").contains("events were declined here (")).await;
}
