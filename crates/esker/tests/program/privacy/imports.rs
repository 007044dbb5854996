//! Imports, merges and copies of private events (RELAY-83, 105, 209, 231).

use esker_events_api::EventStore as _;
use esker_events_sqlite::{Settings, SqliteStore};
use esker_nostr::{Event, EventFields as _};

use super::{
    MEMBER, OWNER, STRANGER, answer, folder, offer, only_members, read, serve_once, sign, stored, words,
};
use crate::support::{Folder, Relay, lines};

fn import(folder: &Folder, file: impl AsRef<[u8]>, flags: &[&str]) -> Option<i32> {
    folder
        .pipe(&[&["import", "-"], flags].concat(), file.as_ref())
        .code
}

/// A store that was served under a configuration, with a note and app data.
async fn served(configuration: &str) -> Folder {
    let folder = folder(configuration);
    let events = [
        sign(OWNER, 1, &[], "note"),
        sign(OWNER, 30_078, &["d app"], "data"),
    ];
    assert_eq!(import(&folder, lines(&events), &[]), Some(0));
    serve_once(&folder, &[]).await;
    folder
}

#[tokio::test]
async fn relay_209_an_export_needs_a_store_with_the_same_limits() {
    for (limit, public) in [
        (only_members("readers"), words([])),
        ("policy.read_plugin = 'cat'".into(), words([])),
        ("policy.read_kinds = [1]".into(), words(["note"])),
        ("events.private_kinds = [1]".into(), words(["data"])),
        ("events.private_app_data = true".into(), words(["note"])),
    ] {
        let source = served(&limit).await;
        source.write("esker.toml", "");
        let file = source.ok(&["export"]);

        let open = folder("");
        assert_eq!(import(&open, &file, &[]), Some(3), "{limit}");
        assert_eq!(stored(&open), public, "{limit}");
        assert_eq!(import(&open, &file, &["--include-private"]), Some(0));
        assert_eq!(stored(&open), words(["data", "note"]));

        // The store keeps the limit, although no relay has served it.
        let alike = folder(&limit);
        assert_eq!(import(&alike, &file, &[]), Some(0), "{limit}");
        alike.write("esker.toml", "");
        assert_eq!(alike.ok(&["export"]), file, "{limit}");
    }
}

#[tokio::test]
async fn relay_209_the_export_of_a_search_names_the_rooms_of_replies() {
    let folder = folder("rooms.enabled = true");
    let message = sign(OWNER, 9, &["h pond"], "message");
    let reply = answer(OWNER, 1, &message, "heron");
    let events = [sign(OWNER, 9007, &["h pond", "private"], ""), message, reply];
    offer(&Relay::start(&folder, &[]), OWNER, &events).await;

    let search = r#"{"search":"heron"}"#;
    let found = folder.json(&["export", "--filter", search, "--set", "search.enabled=true"]);
    assert_eq!([&found["content"], &found["limited"]["room"]], ["heron", "pond"]);
}

#[test]
fn relay_209_an_unknown_limit_is_refused() {
    let line = String::from_utf8(lines(&[sign(OWNER, 1, &[], "note")])).unwrap();
    let folder = folder("");
    let file = line.replacen('{', r#"{"limited":{"by":["moon"]},"#, 1);
    assert_eq!(import(&folder, file, &[]), Some(3));
    assert_eq!(stored(&folder), words([]));
}

/// Another relay's events, the oldest first. The room `pond` has this flag.
fn foreign_rooms(flag: &str) -> Vec<Event> {
    let message = sign(OWNER, 9, &["h pond"], "message");
    let reaction = answer(MEMBER, 7, &message, "reaction");
    let gone = format!("e {}", "ab".repeat(32));
    vec![
        sign(OWNER, 1, &[], "note"),
        sign(OWNER, 9, &["h lobby"], "greeting"),
        message,
        reaction.clone(),
        answer(OWNER, 1, &reaction, "reply"),
        sign(OWNER, 5, &[&gone, "k 9"], "request"),
        sign(9, 39_000, &["d pond", flag], ""),
    ]
}

#[test]
fn relay_83_a_file_shows_its_private_rooms_in_any_order() {
    for is_reversed in [false, true] {
        for (flag, code, expected) in [
            ("private", 3, words(["greeting", "note", "request"])),
            ("hidden", 3, words(["greeting", "note", "request"])),
            (
                "public",
                0,
                words(["greeting", "message", "note", "reaction", "reply", "request"]),
            ),
        ] {
            let mut events = foreign_rooms(flag);
            if is_reversed {
                events.reverse();
            }
            // A closed relay would show a room to all its members.
            let folder = folder(&only_members("readers"));
            for _run in 0..2 {
                assert_eq!(import(&folder, lines(&events), &[]), Some(code), "{flag}");
                assert_eq!(stored(&folder), expected, "{flag} {is_reversed}");
            }
        }
    }
}

#[tokio::test]
async fn relay_83_a_served_store_never_has_an_answer_to_a_private_room() {
    let mut events = foreign_rooms("private");
    // A sealed request would make the relay move the lobby's events to new offsets.
    events.retain(|event| event.kind() != 5);
    events.push(answer(MEMBER, 1, &events[0], "thanks"));
    events.push(answer(MEMBER, 1, &sign(OWNER, 1, &[], "lost"), "orphan"));
    events.reverse();
    let folder = folder("");
    let _relay = Relay::start(&folder, &[]);
    assert_eq!(import(&folder, lines(&events), &[]), Some(3));
    assert_eq!(stored(&folder), words(["greeting", "note", "orphan", "thanks"]));

    // Each insert and each removal has taken an offset.
    let options = esker_events_api::Options::default();
    let store = SqliteStore::open(&folder.path("esker.db"), options, Settings::small()).unwrap();
    let changes = store.log().end().await.unwrap().offset();
    assert_eq!(changes.unsigned_abs(), store.stats().await.unwrap().events);
    store.close().await;
}

#[tokio::test]
async fn relay_83_an_answer_to_a_waiting_answer_is_left_out_too() {
    let mut events = foreign_rooms("private");
    let reaction = sign(MEMBER, 7, &[&format!("e {}", events[2].id()), "k 9"], "like");
    events.extend([reaction.clone(), answer(OWNER, 1, &reaction, "echo")]);
    events.reverse();
    let folder = folder("");
    assert_eq!(import(&folder, lines(&events), &[]), Some(3));
    assert_eq!(stored(&folder), words(["greeting", "note", "request"]));
    assert_eq!(
        read(&Relay::start(&folder, &[]), STRANGER).await,
        words(["greeting", "note"])
    );
}

#[tokio::test]
async fn relay_83_a_relay_with_rooms_hides_them_even_without_its_configuration() {
    let folder = folder("rooms.enabled = true");
    let done = folder.pipe(&["import", "-"], &lines(&foreign_rooms("private")));
    assert!(
        done.code == Some(3) && done.stderr.contains("room adopt"),
        "{done:?}"
    );
    assert!(stored(&folder).contains("message"));

    folder.write("esker.toml", "");
    assert_eq!(read(&Relay::start(&folder, &[]), STRANGER).await, words(["note"]));
    let opened = Relay::start(&folder, &["--set", "rooms.enabled=false"]);
    assert!(read(&opened, STRANGER).await.contains("message"));
}

#[test]
fn relay_83_havens_private_files_need_a_closed_relay() {
    for (configuration, code, expected) in [
        (String::new(), 3, words(["inbox", "outbox"])),
        (
            only_members("readers"),
            0,
            words(["chat", "inbox", "outbox", "private"]),
        ),
    ] {
        let folder = folder(&configuration);
        let files = ["chat", "inbox", "outbox", "private"].map(|name| {
            let file = format!("{name}.jsonl");
            folder.write(&file, lines(&[sign(OWNER, 1, &[], name)]));
            file
        });
        let done = folder.run(&[&["import"], &files.each_ref().map(String::as_str)[..]].concat());
        assert_eq!((done.code, stored(&folder)), (Some(code), expected));
    }
}

#[tokio::test]
async fn relay_83_a_deletion_request_that_is_left_out_still_deletes() {
    let note = sign(OWNER, 1, &[], "note");
    let source = folder(&only_members("readers"));
    import(&source, lines(&[answer(OWNER, 5, &note, "request")]), &[]);
    source.ok(&["backup", "saved.db"]);
    let file = source.path("saved.db");

    for merges in [false, true] {
        let open = folder("");
        offer(&Relay::start(&open, &[]), OWNER, std::slice::from_ref(&note)).await;
        let code = if merges {
            open.run(&["restore", "--merge", file.to_str().unwrap()]).code
        } else {
            import(&open, source.ok(&["export"]), &[])
        };
        assert_eq!((code, stored(&open)), (Some(3), words(["request"])), "{merges}");
    }
}

#[tokio::test]
async fn relay_105_a_merge_into_an_open_store_needs_the_operators_word() {
    let source = served(&only_members("readers")).await;
    source.ok(&["backup", "saved.db"]);
    let file = source.path("saved.db");
    let merge = ["restore", "--merge", file.to_str().unwrap()];

    for (readers, expected) in [("allowed", words([])), ("all", words(["data", "note"]))] {
        let open = folder("");
        serve_once(&open, &[]).await;
        let done = open.run(&merge);
        assert!(
            done.code == Some(3) && done.stderr.contains("merge again with `policy.readers"),
            "{done:?}"
        );
        assert_eq!(stored(&open), words([]));

        open.ok(&[&merge[..], &["--set", &format!("policy.readers={readers}")]].concat());
        assert_eq!(stored(&open), words(["data", "note"]));
        assert_eq!(read(&Relay::start(&open, &[]), STRANGER).await, expected);
    }
}

#[tokio::test]
async fn relay_231_a_copy_opens_neither_store() {
    let closed = served(&only_members("readers")).await;
    closed.write("esker.toml", "");
    let open = folder("");
    offer(&Relay::start(&open, &[]), OWNER, &[sign(OWNER, 1, &[], "public")]).await;

    let refused = closed.run(&["copy", open.path("esker.db").to_str().unwrap()]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("copy to a new store"),
        "{refused:?}"
    );
    assert_eq!(stored(&open), words(["public"]));

    open.run(&["copy", closed.path("esker.db").to_str().unwrap()]);
    assert!(stored(&closed).contains("public"));
    assert_eq!(read(&Relay::start(&closed, &[]), STRANGER).await, words([]));
}

#[tokio::test]
async fn relay_231_a_restore_of_an_open_backup_keeps_a_later_limit() {
    let folder = served("").await;
    folder.ok(&["backup", "saved.db"]);
    serve_once(&folder, &["--set", "policy.readers=allowed"]).await;
    folder.ok(&["restore", "saved.db"]);
    assert_eq!(read(&Relay::start(&folder, &[]), STRANGER).await, words([]));
}

#[tokio::test]
async fn relay_286_lifting_a_recorded_reader_says_how_to_remove_the_key() {
    let copy = served(&only_members("readers")).await;
    copy.write("esker.toml", "");
    let done = copy.run(&["allow", "--lift", &super::key(MEMBER)]);
    assert!(done.stderr.contains("`policy.allowed_authors`"), "{done:?}");

    copy.write(
        "esker.toml",
        format!("policy.allowed_authors = '{}'", super::key(OWNER)),
    );
    let relay = Relay::start(&copy, &[]);
    assert_eq!(read(&relay, OWNER).await, words(["data", "note"]));
    assert_eq!(read(&relay, MEMBER).await, words([]));
}
