//! Requests to vanish, and commands that do not know the relay's URL.

use esker_nostr::{Keys, kind};
use esker_testing::postgres::Database;

use crate::support::{Folder, Relay, lines, note, words};

const TIME: i64 = 1_700_000_000;
const WITH_URL: &str = "--set relay.url=wss://here.example";

/// Author 1 vanishes from this relay, and author 2 from another.
fn with_files() -> Folder {
    let folder = Folder::new();
    let request = |author, url| Keys::from_seed(author).sign(kind::VANISH, TIME, &[vec!["relay", url]], "");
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
