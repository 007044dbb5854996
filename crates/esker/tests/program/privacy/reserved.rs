//! Sealed deletion requests and the records of rooms, which a relay hides even without rooms (RELAY-280, 281).

use std::sync::Arc;

use esker_events_api::EventStore as _;
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::Event;
use serde_json::json;

use super::{
    MEMBER, OWNER, READER, STRANGER, answer, folder, is_mirror_complete, offer, only_members, read,
    serve_once, sign, stored, words,
};
use crate::support::{Client, Folder, Relay, lines, until};

const ROOMS: &str = "rooms.enabled = true\n";

/// A closed relay with a private room, on which `author` has withdrawn the returned note.
async fn family(author: u8) -> (Folder, Relay, Event) {
    let folder = folder(&format!("{ROOMS}{}", only_members("readers")));
    let relay = Relay::start(&folder, &[]);
    let note = sign(author, 1, &[], "regret");
    offer(&relay, OWNER, &[sign(OWNER, 9007, &["h pond", "private"], "")]).await;
    offer(
        &relay,
        author,
        &[note.clone(), answer(author, 5, &note, "request")],
    )
    .await;
    (folder, relay, note)
}

/// Asserts that a store refuses the note on each way in, and shows its request to nobody but the author.
async fn assert_sealed(ours: &Folder, author: u8, note: &Event, case: &str) {
    let theirs = folder("");
    theirs.pipe(&["import", "-"], &lines([note]));
    let other = Relay::start(&theirs, &[]);
    ours.run(&["sync", "--direction", "both", "--for-member", &other.url]);
    ours.pipe(&["import", "-"], &lines([note]));
    assert_eq!(stored(&theirs), words(["regret"]), "{case}");

    let relay = Relay::start(ours, &[]);
    let mut client = Client::connect_as(&relay, &super::keys(author)).await;
    assert!(client.offer(note).await.is_err(), "{case}");
    assert_eq!(stored(ours), words(["request"]), "{case}");
    assert_eq!(read(&relay, author).await, words(["request"]), "{case}");
    for person in [OWNER, STRANGER] {
        assert_eq!(read(&relay, person).await, words([]), "{case}");
    }
}

#[tokio::test]
async fn relay_280_a_private_request_from_a_sync_or_a_mirror_keeps_blocking() {
    let closed = only_members("readers");
    for (author, configuration) in [
        (MEMBER, closed.clone()),
        (MEMBER, format!("{ROOMS}{closed}")),
        (MEMBER, String::new()),
        (READER, String::new()),
    ] {
        let (_family, source, note) = family(author).await;
        let synced = folder(&configuration);
        synced.ok(&[
            "sync",
            "--key-file",
            "reader.key",
            &source.url,
            r#"{"kinds":[1,5]}"#,
        ]);
        assert_sealed(&synced, author, &note, &configuration).await;

        let mirrored = folder(&configuration);
        let mirror = format!(
            "[[mirror]]\nurl = '{}'\nkey_file = 'reader.key'\nfilter = {{ kinds = [1, 5] }}",
            source.url
        );
        mirrored.write(
            "mirror.toml",
            format!("search.enabled = false\n{configuration}{mirror}"),
        );
        let relay = Relay::start(&mirrored, &["--config", "mirror.toml"]);
        assert!(is_mirror_complete(&relay).await);
        assert_eq!(read(&relay, OWNER).await, words([]));
        assert!(relay.stop().success());
        assert_sealed(&mirrored, author, &note, &configuration).await;
    }
}

#[tokio::test]
async fn relay_280_a_request_that_an_import_or_a_merge_withholds_keeps_blocking_wherever_it_goes() {
    let (family, _source, note) = family(MEMBER).await;
    let path = |folder: &Folder, name| folder.path(name).to_str().unwrap().to_owned();

    let imported = folder("");
    imported.pipe(&["import", "-"], b"");
    imported.ok(&["backup", "empty.db"]);
    imported.pipe(&["import", "-"], family.ok(&["export"]).as_bytes());
    assert_sealed(&imported, MEMBER, &note, "import").await;

    for (source, name) in [(&family, "merge"), (&imported, "second merge")] {
        let merged = folder("");
        serve_once(&merged, &[]).await;
        source.ok(&["backup", "saved.db"]);
        merged.run(&["restore", "--merge", &path(source, "saved.db")]);
        assert_sealed(&merged, MEMBER, &note, name).await;
    }

    let [again, copied] = [(); 2].map(|()| folder(""));
    let done = again.pipe(&["import", "-"], imported.ok(&["export"]).as_bytes());
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_sealed(&again, MEMBER, &note, "second import").await;
    imported.ok(&["copy", &path(&copied, "esker.db")]);
    assert_sealed(&copied, MEMBER, &note, "copy").await;
    imported.run(&["restore", "empty.db"]);
    assert_sealed(&imported, MEMBER, &note, "restore").await;
    imported.ok(&["check"]);
}

#[tokio::test]
async fn relay_280_a_request_that_precedes_its_private_target_in_a_file_is_sealed() {
    let message = sign(MEMBER, 9, &["h pond"], "regret");
    let events = [
        answer(MEMBER, 5, &message, "request"),
        message.clone(),
        sign(9, 39_000, &["d pond", "private"], ""),
    ];
    let ours = folder("");
    assert_eq!(ours.pipe(&["import", "-"], &lines(&events)).code, Some(3));
    assert_sealed(&ours, MEMBER, &message, "import").await;
}

#[tokio::test]
async fn relay_281_no_client_reads_the_records_of_another_relays_rooms() {
    let (family, _source, _) = family(MEMBER).await;
    let records = family.ok(&["query", r#"{"kinds":[9029]}"#]);
    assert!(!records.is_empty());
    let imported = folder("");
    imported.pipe(&["import", "-"], records.as_bytes());
    imported.pipe(
        &["import", "-"],
        &lines(&[sign(OWNER, 22_242, &[], ""), sign(OWNER, 28_935, &[], "")]),
    );
    assert_eq!(imported.ok(&["count"]), "0\n");

    let ours = folder("");
    let running = Relay::start(&ours, &[]);
    offer(&running, OWNER, &[sign(OWNER, 1, &[], "note")]).await;
    let options = esker_events_api::Options::default();
    let store = SqliteStore::open(&ours.path("esker.db"), options, Settings::small()).unwrap();
    for line in records.lines() {
        store
            .insert(Arc::new(Event::parse(line.as_bytes()).unwrap()))
            .await;
    }
    store.close().await;
    let mut client = Client::connect(&running).await;
    until(async || client.count(json!({ "kinds": [9029] })).await == 0).await;
    assert!(running.stop().success());

    let relay = Relay::start(&ours, &[]);
    let mut client = Client::connect(&relay).await;
    assert_eq!(client.count(json!({ "kinds": [9029] })).await, 0);
    assert_eq!(client.count(json!({})).await, 1);
    let synced = folder("");
    synced.ok(&["sync", &relay.url]);
    assert_eq!(synced.ok(&["count"]), "1\n");
    assert_eq!(ours.ok(&["export"]).lines().count(), 1);
}

#[test]
fn relay_281_query_says_when_it_prints_what_strangers_may_not_read() {
    let events = [sign(OWNER, 1, &[], "note")];
    for (configuration, has_note) in [(String::new(), false), (only_members("readers"), true)] {
        let ours = folder(&configuration);
        ours.pipe(&["import", "-"], &lines(&events));
        ours.write("esker.toml", "");
        let done = ours.run(&["query", "{}"]);
        assert_eq!(done.stdout.as_bytes(), lines(&events));
        assert_eq!(done.stderr.contains("`esker export`"), has_note, "{done:?}");
    }
}

#[test]
fn relay_281_an_import_publishes_no_code_of_an_invite() {
    let events = [
        sign(OWNER, 9009, &["h pond", "code secret"], ""),
        sign(MEMBER, 9021, &["h pond", "code secret"], ""),
        sign(READER, 9021, &["h pond"], ""),
    ];
    for (configuration, count) in [(String::new(), "1\n"), (only_members("readers"), "3\n")] {
        let ours = folder(&configuration);
        ours.pipe(&["import", "-"], &lines(&events));
        assert_eq!(ours.ok(&["count"]), count);
    }
}
