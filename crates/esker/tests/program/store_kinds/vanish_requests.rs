//! Requests to vanish that name the relay's other URLs, and commands that do not know its URL.

use esker_events_api::Query;
use esker_nostr::{Event, Filter, Keys, kind};
use esker_testing::postgres::Database;

use crate::support::{Client, Folder, Relay, lines, note, until, words};

const TIME: i64 = 1_700_000_000;
const WITH_URL: &str = "--set relay.url=wss://here.example";
const WITH_OTHER_URL: &str = "--set relay.url=wss://main.example --set relay.other_urls=wss://here.example";

fn request(author: u64, url: &str) -> Event {
    Keys::from_seed(author).sign(kind::VANISH, TIME, &[vec!["relay", url]], "")
}

/// Author 1 vanishes from this relay, and author 2 from another.
fn with_files() -> Folder {
    let folder = Folder::new();
    let wrap = |from, to, content| {
        let recipient = Keys::from_seed(to).public().to_string();
        Keys::from_seed(from).sign(kind::GIFT_WRAP, TIME, &[vec!["p", &recipient]], content)
    };
    folder.write(
        "requests.jsonl",
        lines(&[
            request(1, "wss://here.example"),
            request(2, "wss://other.example"),
        ]),
    );
    let notes = [
        note(1, TIME, "gone"),
        wrap(3, 1, "gone"),
        wrap(1, 3, "kept"),
        note(1, TIME + 1, "kept"),
        note(2, TIME, "kept"),
    ];
    folder.write("notes.jsonl", lines(&notes));
    folder
}

fn assert_blocked(folder: &Folder, store: &str) {
    for settings in ["--json", WITH_URL] {
        folder.run(&words(&format!("import notes.jsonl --store {store} {settings}")));
        let events = folder.ok(&["export", "--store", store]);
        assert_eq!(
            (events.matches("gone").count(), events.matches("kept").count()),
            (0, 3),
            "{store} {settings}"
        );
        folder.ok(&words(&format!("check --store {store} {settings}")));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_152_a_copy_without_the_url_keeps_blocking_on_postgres_and_back() {
    let database = Database::new();
    let folder = with_files();
    folder.ok(&words(&format!("import requests.jsonl {WITH_URL}")));
    folder.ok(&["copy", &database.url()]);
    folder.ok(&["copy", "back.db", "--store", &database.url()]);
    assert_blocked(&folder, &database.url());
    assert_blocked(&folder, "back.db");
}

#[test]
fn relay_152_a_copy_repairs_a_destination_that_ignores_a_request() {
    let folder = with_files();
    folder.ok(&words(&format!("import requests.jsonl {WITH_URL}")));
    folder.ok(&words("import requests.jsonl notes.jsonl --store new.db"));
    folder.ok(&["copy", "new.db"]);
    assert_blocked(&folder, "new.db");
}

#[test]
fn relay_152_a_restore_without_the_url_keeps_blocking() {
    let folder = with_files();
    let relay = Relay::start(&folder, &[]);
    // A relay that answers has made its key.
    assert!(
        relay
            .request("GET / HTTP/1.1\r\nAccept: application/nostr+json", "")
            .contains("\"self\"")
    );
    assert!(relay.stop().success());
    folder.ok(&["import", "notes.jsonl"]);
    folder.ok(&["backup", "backup.db"]);
    folder.ok(&words(&format!("import requests.jsonl {WITH_URL}")));
    folder.ok(&["restore", "backup.db"]);
    assert_eq!(folder.ok(&["count"]), "5\n");
    assert_blocked(&folder, "esker.db");

    folder.ok(&words("restore --merge esker.db --store backup.db"));
    assert_blocked(&folder, "backup.db");
    folder.ok(&words("import notes.jsonl --store stranger.db"));
    folder.ok(&words("restore --merge esker.db --store stranger.db"));
    assert_eq!(folder.ok(&words("count --store stranger.db")), "7\n");
}

#[tokio::test]
async fn relay_224_a_request_that_names_any_url_of_the_relay_deletes() {
    let folder = Folder::new();
    // Only the first author may write, so the others rely on the exception for requests that withdraw something.
    let writer = Keys::from_seed(1).public();
    let closed = format!("{WITH_OTHER_URL} --set policy.allowed_authors={writer}");
    let cases = [
        (1, "wss://here.example", true),
        (2, "wss://HERE.example/", true),
        (3, "ws://main.example", true),
        (4, "wss://here.example/inbox", false),
        (5, "wss://other.example", false),
    ];
    let notes = cases.map(|(author, ..)| note(author, TIME, ""));
    folder.write("notes.jsonl", lines(&notes));
    folder.ok(&["import", "notes.jsonl"]);

    let relay = Relay::start(&folder, &words(&closed));
    let mut client = Client::connect(&relay).await;
    for (author, url, is_own) in cases {
        assert_eq!(client.offer(&request(author, url)).await.is_ok(), is_own, "{url}");
        let filter =
            serde_json::json!({ "kinds": [1], "authors": [Keys::from_seed(author).public().to_string()] });
        assert_eq!(client.count(filter).await, u64::from(!is_own), "{url}");
    }
}

#[tokio::test]
async fn relay_224_a_relay_with_only_other_urls_refuses_requests_that_it_cannot_place() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &["--set", "relay.other_urls=wss://here.example"]);
    let mut client = Client::connect(&relay).await;
    assert_eq!(client.offer(&request(1, "wss://here.example")).await, Ok(()));
    assert!(client.offer(&note(1, TIME, "")).await.is_err());

    let refusal = client.offer(&request(2, "wss://main.example")).await.unwrap_err();
    assert!(refusal.contains("`relay.url`"), "{refusal}");
}

#[test]
fn relay_224_an_import_a_sync_and_a_merge_honour_the_other_urls() {
    let source_folder = with_files();
    source_folder.ok(&["import", "requests.jsonl"]);
    source_folder.ok(&["backup", "backup.db"]);
    let source = Relay::start(&source_folder, &[]);

    let sync = format!("sync {}", source.url);
    for command in ["import requests.jsonl", &sync, "restore --merge backup.db"] {
        let folder = with_files();
        folder.write("backup.db", source_folder.read("backup.db"));
        folder.ok(&["import", "notes.jsonl"]);
        folder.ok(&words(&format!("{command} {WITH_OTHER_URL}")));
        assert_blocked(&folder, "esker.db");
    }
}

#[tokio::test]
async fn relay_224_a_mirror_honours_the_other_urls() {
    let source_folder = with_files();
    source_folder.ok(&["import", "requests.jsonl"]);
    let source = Relay::start(&source_folder, &[]);

    let folder = with_files();
    folder.ok(&["import", "notes.jsonl"]);
    folder.write("esker.toml", format!("[[mirror]]\nurl = '{}'", source.url));
    let relay = Relay::start(&folder, &words(WITH_OTHER_URL));
    until(async || folder.ok(&["count", r#"{"kinds":[62]}"#]) == "2\n").await;
    assert!(relay.stop().success());
    assert_blocked(&folder, "esker.db");
}

async fn assert_carries_out_earlier_requests(store: &str) {
    let folder = with_files();
    let member = Keys::from_seed(1).public().to_string();
    folder.ok(&words(&format!(
        "import notes.jsonl requests.jsonl --store {store}"
    )));
    assert_eq!(folder.ok(&["count", "--store", store]), "7\n");

    let relay = Relay::start(&folder, &words(&format!("--store {store} {WITH_OTHER_URL}")));
    until(async || folder.ok(&["count", "--store", store]) == "5\n").await;
    let filter = serde_json::json!({ "kinds": [62], "authors": [member] });
    assert_eq!(Client::connect(&relay).await.count(filter).await, 1);
    assert!(relay.stop().success());
    assert_blocked(&folder, store);
}

#[tokio::test]
async fn relay_225_the_leader_carries_out_a_request_that_was_stored_without_effect() {
    assert_carries_out_earlier_requests("esker.db").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_225_the_leader_carries_out_a_request_that_was_stored_without_effect_on_postgres() {
    let database = Database::new();
    assert_carries_out_earlier_requests(&database.url()).await;
}

/// The offsets of the stored requests to vanish, the newest request first.
async fn offsets_of_requests(folder: &Folder) -> Vec<i64> {
    let events = esker_events::open_path(folder.path("esker.db")).await.unwrap();
    let query = Query::new([Filter::default().kinds([kind::VANISH])]);
    let page = events.store().page(query).await.unwrap();
    events.close().await;
    page.offsets
}

#[tokio::test]
async fn relay_225_only_the_ignored_requests_that_name_the_relay_get_new_offsets() {
    let cases = [
        ("wss://here.example", false),
        ("ALL_RELAYS", false),
        ("wss://other.example", false),
        ("ws://here.example", true),
        ("wss://main.example", true),
    ];
    let mut requests = Vec::new();
    let mut notes = Vec::new();
    for (author, (url, _)) in (1_u8..).zip(cases) {
        let time = TIME - i64::from(author);
        requests.push(Keys::from_seed(author.into()).sign(kind::VANISH, time, &[vec!["relay", url]], ""));
        notes.push(note(author.into(), time, ""));
    }

    // The first request arrives while the store knows its URL, so it is already in force.
    let folder = Folder::new();
    folder.write("honoured.jsonl", lines(&requests[..1]));
    folder.write("others.jsonl", lines(notes[1..].iter().chain(&requests[1..])));
    folder.ok(&words(&format!("import honoured.jsonl {WITH_URL}")));
    folder.ok(&["import", "others.jsonl"]);
    let before = offsets_of_requests(&folder).await;

    let relay = Relay::start(&folder, &words(WITH_OTHER_URL));
    until(async || folder.ok(&["count", r#"{"kinds":[1]}"#]) == "1\n").await;
    assert!(relay.stop().success());

    let after = offsets_of_requests(&folder).await;
    let have_moved: Vec<_> = before.iter().zip(&after).map(|(old, new)| new > old).collect();
    assert_eq!(have_moved, cases.map(|(_, is_moved)| is_moved));
}
