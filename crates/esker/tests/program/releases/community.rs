//! The members, the room, the quarantine and the hooks that `nostr-tools/fixture.mjs` left in a store.

use esker_coord::{Clock, QueueOptions};
use esker_nostr::{Event, EventFields as _, Keys};
use serde_json::{Value, json};

use super::{CENTURY, Released};
use crate::support::{Client, Folder, Relay, lines, until};

pub(super) const ADMIN: u8 = 1;
const MODERATOR: u8 = 2;
const REMOVED: u8 = 3;
const SPAMMER: u8 = 4;
const NEWCOMER: u8 = 5;

pub(super) fn keys(person: u8) -> Keys {
    Keys::from_secret([person; 32]).unwrap()
}

fn key(person: u8) -> String {
    keys(person).public().to_string()
}

async fn offer(relay: &Relay, person: u8, kind: u16, tags: &[[&str; 2]]) -> Result<(), String> {
    let tags: Vec<_> = tags.iter().map(|tag| tag.to_vec()).collect();
    let event = keys(person).sign(kind, Clock::system().now(), &tags, "new");
    Client::connect(relay).await.offer(&event).await
}

pub(super) async fn check(released: &Released) {
    let folder = &released.folder;
    let relay = Relay::start(folder, &[]);
    check_members(folder, &relay).await;
    check_room(folder, &relay).await;
    check_quarantine(folder, &relay).await;
    check_hooks(released, &relay).await;
    assert!(relay.stop().success());
    folder.ok(&["check"]);
}

async fn check_members(folder: &Folder, relay: &Relay) {
    let member = &folder.json(&["allow"])[0];
    assert_eq!(member["entry"], key(ADMIN));
    assert!(member["until"].as_i64() > Some(CENTURY + 1_700_000_000));
    // One of its two uses is left.
    let claim = [["claim", "welcome"]];
    offer(relay, NEWCOMER, 28_934, &claim).await.unwrap();
    let refusal = offer(relay, REMOVED, 28_934, &claim).await.unwrap_err();
    assert!(refusal.contains("used up"), "{refusal}");
}

async fn check_room(folder: &Folder, relay: &Relay) {
    let room = &folder.json(&["room", "list"])[0];
    assert_eq!(room["name"], "Pond");
    assert_eq!(room["flags"], json!(["private", "restricted", "closed"]));
    assert_eq!(room["admins"], json!([key(ADMIN)]));
    assert_eq!(room["members"], 2);

    let messages = async |person| {
        let mut client = Client::connect_as(relay, &keys(person)).await;
        client.count(json!({ "kinds": [9] })).await
    };
    let invite = [["h", "pond"], ["code", "lily"]];
    assert_eq!(messages(NEWCOMER).await, 0);
    offer(relay, NEWCOMER, 9021, &invite).await.unwrap();
    assert_eq!(messages(NEWCOMER).await, 1);

    let refusal = offer(relay, REMOVED, 9021, &invite).await.unwrap_err();
    assert!(refusal.contains("you were removed"), "{refusal}");
    let pardon = [["h", "pond"], ["p", &key(REMOVED)]];
    offer(relay, MODERATOR, 9000, &pardon).await.unwrap();
    offer(relay, REMOVED, 9, &[["h", "pond"]]).await.unwrap();
    assert_eq!(messages(MODERATOR).await, 2);
}

async fn check_quarantine(folder: &Folder, relay: &Relay) {
    let mut client = Client::connect(relay).await;
    let offers = json!({ "#t": ["offer"] });
    assert_eq!(folder.json(&["stats"])["quarantined"], 2);
    assert_eq!(client.count(offers.clone()).await, 0);
    let refusal = offer(relay, SPAMMER, 1, &[]).await.unwrap_err();
    assert!(refusal.starts_with("blocked:"), "{refusal}");
    folder.ok(&["ban", "--lift", &key(SPAMMER)]);
    until(async || client.count(offers.clone()).await == 2).await;
}

/// The bot keeps its key, and each hook gets each event once: the waiting, the unseen and the new ones.
async fn check_hooks(released: &Released, relay: &Relay) {
    offer(relay, ADMIN, 1, &[["t", "question"]]).await.unwrap();
    let mut client = Client::connect(relay).await;
    let answers = json!({ "#t": ["answer"] });
    until(async || client.count(answers.clone()).await >= 3).await;
    let answers = released.folder.ok(&["query", &answers.to_string()]);
    let author = |line: &str| Event::parse(line.as_bytes()).unwrap().pubkey();
    let authors: Vec<_> = answers.lines().map(author).collect();
    assert_eq!(authors, [authors[0]; 3]);

    let store = esker_coord::open_existing(&released.url).await.unwrap();
    let archive = store.queue("archive", QueueOptions::default()).unwrap();
    let mut claims = archive.claim_batch("new", 10).await.unwrap();
    claims.sort_by_key(|claim| claim.job().id);
    let contents: Vec<_> = claims
        .iter()
        .map(|claim| claim.job().payload_as::<Value>().unwrap()["content"].clone())
        .collect();
    assert_eq!(contents, ["note", "article", "answered", "late", "new"]);
    store.close().await;
}

/// An answer without an `h` tag joins its private room at the first start.
pub(super) async fn check_audiences(released: &Released) {
    let folder = &released.folder;
    let message = folder.ok(&["query", r#"{"kinds":[9]}"#]);
    let message = Event::parse(message.trim().as_bytes()).unwrap();
    let reply = keys(ADMIN).sign(
        1111,
        1_700_000_000,
        &[vec!["E", &message.id().to_string()]],
        "heron",
    );
    folder.pipe(&["import", "-"], &lines([&reply]));
    let before = folder.ok(&["query", "{}"]);

    let relay = Relay::start(folder, &[]);
    for (person, expected) in [(MODERATOR, 1), (NEWCOMER, 0)] {
        let mut client = Client::connect_as(&relay, &keys(person)).await;
        for filter in [
            json!({ "kinds": [1111], "authors": [key(ADMIN)] }),
            json!({ "search": "heron" }),
        ] {
            assert_eq!(client.count(filter).await, expected);
        }
    }
    assert!(relay.stop().success());
    let after = folder.ok(&["query", "{}"]);
    assert!(before.lines().all(|line| after.contains(line)));
    folder.ok(&["check"]);
}

/// The stored reply and reaction have no `h` tag, and only the members of their room read them.
pub(super) async fn check_private_replies(relay: &Relay) {
    for (person, expected) in [(MODERATOR, 1), (REMOVED, 0), (NEWCOMER, 0)] {
        let mut client = Client::connect_as(relay, &keys(person)).await;
        for filter in [
            json!({ "kinds": [1111], "authors": [key(ADMIN)] }),
            json!({ "kinds": [7], "authors": [key(MODERATOR)] }),
            json!({ "search": "heron" }),
        ] {
            assert_eq!(client.count(filter.clone()).await, expected, "{person}: {filter}");
        }
    }
}

/// Held replies and the events of a deleted room stay hidden, and can still come back.
pub(super) async fn check_hidden_events(folder: &Folder) {
    let relay = Relay::start(folder, &[]);
    let visible = async |person, topic: &str| {
        let mut client = Client::connect_as(&relay, &keys(person)).await;
        client.count(json!({ "#t": [topic] })).await
    };

    assert_eq!(visible(MODERATOR, "held").await, 2);
    assert_eq!(visible(NEWCOMER, "held").await, 0);
    let no_tags: [Vec<&str>; 0] = [];
    let thread = keys(ADMIN).sign(11, 1_700_000_000, &no_tags, "arrives");
    Client::connect(&relay).await.offer(&thread).await.unwrap();
    until(async || visible(NEWCOMER, "held").await == 1).await;
    folder.ok(&["room", "release", "--all"]);
    until(async || visible(NEWCOMER, "held").await == 2).await;

    assert_eq!(visible(ADMIN, "reeds").await, 0);
    folder.ok(&["room", "undelete", "marsh"]);
    until(async || visible(ADMIN, "reeds").await == 1).await;
    assert_eq!(visible(NEWCOMER, "reeds").await, 0);

    assert!(relay.stop().success());
    folder.ok(&["check"]);
}
