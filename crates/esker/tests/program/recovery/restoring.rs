//! `restore`, `rotate`, and files that are whole or absent (RELAY-104, 105, 108, 109).

use std::process::Command;

use esker_nostr::{Event, EventFields as _};
use esker_testing::postgres::Database;
use serde_json::{Value, json};

use super::{
    COMMUNITY, ask, damage, document, folder, has_text, ids, ids_in, key, names, notes, offer, root_page,
    sign, sql,
};
use crate::support::{Client, Folder, Relay, lines, tests_folder, until};

fn contents(folder: &Folder) -> Vec<String> {
    let events = folder.ok(&["query", r#"{"kinds":[1,9]}"#]);
    let mut contents: Vec<_> = events
        .lines()
        .map(|line| Event::parse(line.as_bytes()).unwrap().content().into_owned())
        .collect();
    contents.sort_unstable();
    contents
}

/// Fills a community, lets `save` copy it, and makes decisions of each kind afterwards. Returns the events that must stay out.
async fn decide_after(folder: &Folder, save: impl FnOnce()) -> Vec<Event> {
    let relay = Relay::start(folder, &[]);
    let out = vec![
        sign(2, 1, &[], "deleted"),
        sign(3, 1, &[], "vanished"),
        sign(4, 1, &[], "banned"),
        sign(5, 9, &["h pond"], "spam"),
    ];
    let [member, moderator] = [format!("p {}", key(5)), format!("p {} moderator", key(6))];
    offer(
        &relay,
        &[
            sign(1, 9007, &["h pond"], ""),
            sign(1, 9007, &["h shed"], ""),
            sign(1, 9000, &["h pond", &member, &moderator], ""),
        ],
    )
    .await;
    offer(
        &relay,
        &[
            &out[..],
            &[
                sign(1, 1, &[], "kept"),
                sign(1, 9, &["h pond"], "chat"),
                sign(1, 9, &["h shed"], "tools"),
            ],
        ]
        .concat(),
    )
    .await;
    folder.ok(&["role", "grant", &key(7), "admin"]);
    folder.ok(&["allow", &key(3), &key(8), &key(9)]);
    folder.ok(&["ban", &key(10)]);
    let [revoked, used] = [(); 2].map(|()| folder.ok(&["invite", "create"]));
    assert!(relay.stop().success());
    save();
    let relay = Relay::start(folder, &[]);
    let later = [
        sign(2, 5, &[&format!("e {}", out[0].id())], ""),
        sign(3, 62, &["relay ALL_RELAYS"], ""),
        sign(1, 9005, &["h pond", &format!("e {}", out[3].id())], ""),
        sign(1, 9001, &["h pond", &member], ""),
        sign(1, 9000, &["h pond", &format!("p {}", key(6))], ""),
        sign(1, 9002, &["h pond", "private"], ""),
        sign(1, 9008, &["h shed"], ""),
        sign(1, 9007, &["h attic", "private"], ""),
        sign(1, 9, &["h attic"], "secret"),
        sign(11, 28934, &[&format!("claim {}", used.trim())], ""),
        sign(1, 1, &[], "later"),
    ];
    offer(&relay, &later).await;
    folder.ok(&["room", "purge", "shed", "--yes"]);
    folder.ok(&["ban", &key(4)]);
    folder.ok(&["ban", "--lift", &key(10)]);
    folder.ok(&["role", "revoke", &key(7), "admin"]);
    folder.ok(&["allow", "--lift", &key(8)]);
    folder.ok(&["allow", &key(9), "--for", "1d"]);
    folder.ok(&["invite", "delete", revoked.trim()]);
    assert!(relay.stop().success());
    out
}

async fn assert_decisions_hold(folder: &Folder, report: &Value, out: &[Event]) {
    let carried = json!({
        "bans": 1, "deleted rooms": 1, "deletion requests": 1, "deletions by the moderators of rooms": 1, "requests to vanish": 1,
        "revoked invites": 1, "rooms made private, restricted, hidden or closed": 1, "shortened memberships": 1, "uses of invites": 1,
        "withdrawn memberships and roles in rooms": 2, "withdrawn memberships, roles and permissions": 2,
        "new rooms, without their messages": 1,
    });
    let by_name = |list: &str| -> Value {
        let rows = report[list].as_array().unwrap().iter();
        rows.map(|row| (row["what"].as_str().unwrap(), row["count"].clone()))
            .collect()
    };
    assert_eq!(by_name("carried_over"), carried);
    let lost = by_name("lost");
    assert_eq!(
        [&lost["lifted bans"], &lost["new members, roles and permissions"]],
        [1; 2],
        "{lost}"
    );
    let members = folder.ok(&["allow", "--json"]);
    assert!(
        members.contains(&key(9)) && !members.contains(&key(3)) && !members.contains(&key(8)),
        "{members}"
    );
    assert!(!folder.ok(&["role", "list", "--json"]).contains(&key(7)));
    let invites = folder.json(&["invite", "list"]);
    assert_eq!(
        (invites.as_array().unwrap().len(), &invites[0]["open"]),
        (1, &json!(false))
    );
    let relay = Relay::start(folder, &[]);
    until(async || contents(folder) == ["chat", "kept"]).await;
    let mut client = Client::connect(&relay).await;
    assert_eq!(ask(&mut client, json!({ "kinds": [9] })).await, [Value::Null; 0]);
    let mut client = Client::connect(&relay).await;
    for event in out.iter().chain([
        &sign(5, 9007, &["h attic"], ""),
        &sign(5, 9021, &["h pond"], ""),
        &sign(6, 9009, &["h pond", "code x"], ""),
    ]) {
        assert!(client.offer(event).await.is_err(), "{}", event.content());
    }
    folder.ok(&["check"]);
}

#[tokio::test]
async fn relay_104_a_restore_keeps_later_decisions_and_names_what_is_lost() {
    let folder = folder(COMMUNITY);
    let out = decide_after(&folder, || drop(folder.ok(&["backup", "saved.db"]))).await;
    let (saved, report) = (folder.read("saved.db"), folder.json(&["restore", "saved.db"]));
    assert_decisions_hold(&folder, &report, &out).await;
    assert_eq!(folder.read("saved.db"), saved);

    let previous = report["previous"].as_str().unwrap();
    assert!(previous.ends_with("esker.db.before-restore-1"));
    assert_eq!(folder.json(&["restore", "--merge", previous])["merged"], 2);
    assert_eq!(folder.json(&["restore", "--merge", "saved.db"])["merged"], 0);
    assert_eq!(contents(&folder), ["chat", "kept", "later", "secret"]);
    let again = folder.ok(&["restore", "saved.db"]);
    assert!(
        again.contains("  bans: 1\n")
            && again.contains("restore --merge")
            && again.contains("before-restore-2"),
        "{again}"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_104_a_restore_in_place_carries_decisions_over_from_the_previous_database() {
    let (previous, restored) = (Database::new(), Database::new());
    let folder = folder(&format!("store = '{}'\n{COMMUNITY}", previous.url()));
    let dump = format!("pg_dump {} | psql -q {}", previous.url(), restored.url());
    let out = decide_after(&folder, || {
        assert!(
            Command::new("sh")
                .args(["-c", &dump])
                .output()
                .unwrap()
                .status
                .success()
        );
    })
    .await;
    folder.write("esker.toml", format!("store = '{}'\n{COMMUNITY}", restored.url()));
    assert_eq!(folder.run(&["restore", "esker.toml"]).code, Some(2));
    assert!(
        folder
            .run(&["restore", "--in-place"])
            .stderr
            .contains("are undone")
    );
    let report = folder.json(&["restore", "--in-place", "--previous", &previous.url()]);
    assert_decisions_hold(&folder, &report, &out).await;
    assert_eq!(folder.json(&["restore", "--merge", &previous.url()])["merged"], 2);
}

#[tokio::test]
async fn relay_104_a_restore_that_cannot_work_changes_nothing() {
    let folder = Folder::new();
    folder.pipe(&["import", "-"], &lines(&notes("kept", 300)));
    folder.ok(&["backup", "saved.db"]);
    let saved = folder.read("saved.db");
    folder.write("half.db", &saved[..saved.len() / 2]);
    folder.write("empty.db", "");
    folder.write("text.db", "not a store");
    sql(&folder.path("other.db"), "CREATE TABLE notes (text)");
    let (store, before) = (folder.read("esker.db"), names(&folder.path("")));
    for (backup, code) in [
        ("half.db", 1),
        ("empty.db", 1),
        ("text.db", 1),
        ("other.db", 1),
        ("missing.db", 2),
        (".", 2),
        ("./esker.db", 2),
    ] {
        let refused = folder.run(&["restore", backup]);
        assert_eq!(refused.code, Some(code), "{refused:?}");
        assert_eq!(
            refused.stderr.contains("no backup of Esker"),
            code == 1 && backup != "half.db",
            "{refused:?}"
        );
        assert!(
            folder.read("esker.db") == store && names(&folder.path("")) == before,
            "{backup}"
        );
    }
    if cfg!(all(target_os = "linux", not(esker_portable))) {
        let _relay = Relay::start(&folder, &[]);
        assert!(folder.run(&["restore", "saved.db"]).stderr.contains("in use by"));
    }
}

#[test]
fn relay_104_a_store_that_is_missing_or_unreadable_is_restored_with_a_warning() {
    let folder = Folder::new();
    folder.pipe(&["import", "-"], &lines(&notes("kept", 3)));
    folder.ok(&["backup", "saved.db"]);
    for (store, code) in [(Some("garbage"), 3), (None, 0)] {
        std::fs::remove_file(folder.path("esker.db")).unwrap();
        store.inspect(|text| folder.write("esker.db", text));
        let restored = folder.run(&["restore", "saved.db"]);
        assert!(
            restored.code == Some(code) && restored.stderr.contains("are undone"),
            "{restored:?}"
        );
        assert_eq!(contents(&folder).len(), 3);
    }
    assert_eq!(folder.read("esker.db.before-restore-1"), b"garbage");
}

#[tokio::test]
async fn relay_104_a_new_store_that_has_taken_the_place_of_a_lost_one_has_no_decisions_to_carry_over() {
    let folder = folder(COMMUNITY);
    let serve = async || {
        let relay = Relay::start(&folder, &[]);
        offer(&relay, &notes("kept", 1)).await;
        assert!(relay.stop().success());
    };
    serve().await;
    folder.ok(&["backup", "saved.db"]);
    for name in ["esker.db", "esker.db-seen"] {
        std::fs::remove_file(folder.path(name)).unwrap();
    }
    serve().await;
    folder.ok(&["ban", &key(4)]);
    let restored = folder.run(&["restore", "saved.db"]);
    assert!(
        restored.code == Some(3) && restored.stderr.contains("are undone"),
        "{restored:?}"
    );
    assert!(!folder.ok(&["ban", "--json"]).contains(&key(4)));
}

#[tokio::test]
async fn relay_104_requests_are_carried_over_from_a_store_whose_settings_are_unreadable() {
    let folder = folder(COMMUNITY);
    decide_after(&folder, || drop(folder.ok(&["backup", "saved.db"]))).await;
    let root = root_page(&folder, "esker_stream_events");
    let mut bytes = folder.read("esker.db");
    bytes[(root - 1) * 4096..root * 4096].fill(0);
    folder.write("esker.db", bytes);
    let restored = folder.run(&["restore", "saved.db"]);
    assert!(
        restored.code == Some(3) && restored.stdout.contains("unreadable settings"),
        "{restored:?}"
    );
    assert_eq!(contents(&folder), ["banned", "chat", "kept", "spam", "tools"]);
}

#[tokio::test]
async fn relay_105_a_merge_withholds_the_messages_of_rooms_that_have_more_readers_than_in_its_source() {
    let (folder, member) = (folder(COMMUNITY), format!("p {}", key(5)));
    let relay = Relay::start(&folder, &[]);
    let first = [
        sign(1, 9007, &["h den", "private"], ""),
        sign(1, 9000, &["h den", &member], ""),
        sign(1, 9007, &["h pond"], ""),
    ];
    offer(&relay, &first).await;
    folder.ok(&["backup", "saved.db"]);
    let changes = [
        sign(1, 9001, &["h den", &member], ""),
        sign(1, 9002, &["h pond", "private"], ""),
        sign(1, 9007, &["h attic"], ""),
    ];
    offer(&relay, &changes).await;
    offer(
        &relay,
        &["h den", "h pond", "h attic"].map(|room| sign(1, 9, &[room], "later")),
    )
    .await;
    assert!(relay.stop().success());
    std::fs::rename(folder.path("esker.db"), folder.path("later.db")).unwrap();
    folder.ok(&["restore", "saved.db"]);
    let merged = folder.run(&["restore", "--merge", "later.db"]);
    assert!(
        merged.code == Some(3) && merged.stderr.contains("--previous") && contents(&folder).is_empty(),
        "{merged:?}"
    );
    folder.ok(&["restore", "--in-place", "--previous", "later.db"]);
    assert_eq!(folder.json(&["restore", "--merge", "later.db"])["merged"], 3);
}

#[test]
fn relay_105_the_withdrawals_of_a_banned_author_are_restored_and_outlast_the_ban() {
    let notes = [
        sign(1, 1, &[], "deleted"),
        sign(1, 1, &[], "kept"),
        sign(2, 1, &[], "vanished"),
    ];
    let later = [
        sign(1, 5, &[&format!("e {}", notes[0].id())], ""),
        sign(2, 62, &["relay ALL_RELAYS"], ""),
        sign(1, 1, &[], "banned"),
        sign(3, 1, &[], "later"),
    ];
    let source = folder("");
    assert_eq!(source.pipe(&["import", "-"], &lines(&later)).code, Some(0));
    let source_path = source.path("esker.db");
    for (flags, expected) in [
        (&["--merge"][..], &["kept", "later"][..]),
        (&["--in-place", "--previous"], &["kept"]),
    ] {
        let folder = folder("");
        assert_eq!(folder.pipe(&["import", "-"], &lines(&notes)).code, Some(0));
        folder.ok(&["ban", &key(1), &key(2)]);
        folder.ok(&[&["restore"], flags, &[source_path.to_str().unwrap()]].concat());
        folder.ok(&["ban", "--lift", &key(1), &key(2)]);
        assert_eq!(contents(&folder), expected, "{flags:?}");
        let requests = folder.ok(&["query", r#"{"kinds":[5,62]}"#]);
        assert_eq!(ids_in(&requests), ids(&later[..2]), "{flags:?}");
    }
}

#[test]
fn db_23_two_restores_of_one_backup_differ_even_without_a_note_and_after_an_earlier_jump() {
    let first = Folder::new();
    first.ok(&["stream", "publish", "orders", "x"]);
    first.ok(&["restore", "--in-place"]);
    first.ok(&["backup", "saved.db"]);
    let offsets = [(); 2].map(|()| {
        let folder = Folder::new();
        folder.ok(&["restore", first.path("saved.db").to_str().unwrap()]);
        folder
            .ok(&["stream", "publish", "orders", "x"])
            .trim()
            .parse::<i64>()
            .unwrap()
    });
    assert!(offsets[0] < offsets[1], "{offsets:?}");
}

#[test]
fn relay_104_a_store_of_an_app_gets_no_events_and_its_job_ids_jump() {
    let folder = Folder::new();
    let enqueue = || {
        folder
            .ok(&["queue", "enqueue", "mail", "{}"])
            .trim()
            .parse::<i64>()
            .unwrap()
    };
    enqueue();
    folder.ok(&["backup", "saved.db"]);
    let lost = enqueue();
    folder.ok(&["restore", "saved.db"]);
    assert!(enqueue() > lost && !has_text(&folder.path("esker.db"), "esker_events"));
}

#[test]
fn relay_105_a_merge_brings_back_deleted_events_from_the_backup_of_an_older_version() {
    let folder = Folder::new();
    let old = std::fs::read(tests_folder().join("fixtures/first-format.db.zst")).unwrap();
    let old = zstd::decode_all(&old[..]).unwrap();
    folder.write("old.db", &old);
    folder.ok(&["restore", "old.db"]);
    let all = ids_in(&folder.ok(&["export"]));
    folder.ok(&["delete", r#"{"kinds":[1]}"#]);
    assert!(folder.json(&["restore", "--merge", "old.db"])["merged"].as_u64() > Some(0));
    assert!(ids_in(&folder.ok(&["export"])) == all && folder.read("old.db") == old);
}

#[tokio::test]
async fn db_61_a_backup_that_an_app_has_opened_first_opens_with_its_commits() {
    let folder = Folder::new();
    folder.ok(&["queue", "enqueue", "mail", "{}"]);
    folder.ok(&["backup", "saved.db"]);
    std::fs::rename(folder.path("saved.db"), folder.path("esker.db")).unwrap();
    let app = esker_db_sqlite::rusqlite::Connection::open(folder.path("esker.db")).unwrap();
    app.execute_batch("PRAGMA journal_mode = wal; INSERT INTO esker_enqueue_job (queue, payload) VALUES ('mail', 'of the app')").unwrap();
    folder.ok(&["queue", "enqueue", "mail", "{}"]);
    let jobs = folder.ok(&["queue", "jobs", "mail", "--json"]);
    assert!(jobs.contains("of the app"), "{jobs}");
}

#[tokio::test]
async fn relay_108_a_new_secret_ends_the_sessions_and_the_links_of_a_backup() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    let cookie = relay.sign_in(&folder, &[]);
    folder.ok(&["backup", "leaked.db"]);
    let opens = |relay: &Relay, path: &str, cookie: &str| {
        relay
            .request(&format!("GET {path} HTTP/1.1\r\nCookie: {cookie}"), "")
            .contains(" 200 ")
    };
    let link = || {
        folder
            .ok(&["admin", "--url", "http://x", "--store", "leaked.db"])
            .trim()
            .replace("http://x", "")
    };
    assert!(opens(&relay, "/admin", &cookie) && opens(&relay, &link(), ""));
    folder.ok(&["rotate", "sessions"]);
    assert!(!opens(&relay, "/admin", &cookie) && !opens(&relay, &link(), ""));
    assert!(opens(&relay, "/admin", &relay.sign_in(&folder, &[])));
    assert!(relay.stop().success());
    folder.ok(&["restore", "leaked.db"]);
    assert!(!opens(&Relay::start(&folder, &[]), &link(), ""));
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_108_a_new_key_signs_the_lists_again_and_outlasts_a_restore() {
    let database = Database::new();
    for store in ["esker.db", &database.url()] {
        let folder = folder(&format!("store = '{store}'\n{COMMUNITY}"));
        let relay = Relay::start(&folder, &[]);
        offer(
            &relay,
            &[
                sign(1, 9007, &["h pond", "private"], ""),
                sign(1, 9, &["h pond"], "secret"),
            ],
        )
        .await;
        folder.ok(&["allow", &key(2)]);
        let former = document(&relay)["self"].clone();
        until(async || health_is_fine(&relay)).await;
        assert!(
            folder
                .run(&["rotate", "key"])
                .stderr
                .contains("stop all its nodes")
        );
        assert!(relay.stop().success());
        let kinds = |author: &Value| {
            let events = folder.ok(&["query", &json!({ "authors": [author] }).to_string()]);
            let mut kinds: Vec<_> = events
                .lines()
                .map(|line| Event::parse(line.as_bytes()).unwrap().kind())
                .collect();
            kinds.sort_unstable();
            kinds
        };
        let (signed, has_backup) = (
            kinds(&former),
            folder.run(&["backup", "saved.db"]).code == Some(0),
        );
        let rotated = folder.json(&["rotate", "key"]);
        for restores in [false, true] {
            if restores && has_backup {
                assert!(
                    folder
                        .ok(&["restore", "saved.db"])
                        .contains("  new relay key: 1\n")
                );
            }
            assert!(
                rotated["former"] == former && kinds(&former).is_empty() && kinds(&rotated["key"]) == signed
            );
            assert!(folder.ok(&["ban", "--json"]).contains(former.as_str().unwrap()));
            let relay = Relay::start(&folder, &[]);
            assert_eq!(document(&relay)["self"], rotated["key"]);
            for (seed, messages) in [(1, 1), (2, 0)] {
                let mut client = Client::connect_as(&relay, &esker_nostr::Keys::from_seed(seed)).await;
                assert_eq!(client.count(json!({ "kinds": [9] })).await, messages);
            }
            assert!(relay.stop().success());
            folder.ok(&["check"]);
        }
    }
}

fn health_is_fine(relay: &Relay) -> bool {
    super::health(relay, "leader")["status"] == "ok"
}

#[test]
fn relay_109_an_export_that_fails_leaves_the_older_one_and_no_other_file() {
    let folder = folder("search.enabled = false");
    let events = notes(&"x".repeat(2000), 600);
    folder.pipe(&["import", "-"], &lines(&events));
    folder.write("out.jsonl", "yesterday");
    let before = names(&folder.path(""));
    // A limit on the size of files stands in for a full disk.
    let limited = format!(
        "trap '' XFSZ; ulimit -f 600; exec '{}' export --overwrite out.jsonl",
        env!("CARGO_BIN_EXE_esker")
    );
    let failed = Command::new("sh")
        .args(["-c", &limited])
        .current_dir(folder.path(""))
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&failed.stderr).contains("cannot write out.jsonl"),
        "{failed:?}"
    );
    let mut after = names(&folder.path(""));
    after.retain(|name| !name.ends_with("-wal") && !name.ends_with("-shm"));
    assert_eq!((after, folder.read("out.jsonl")), (before, b"yesterday".into()));
    std::os::unix::fs::symlink("out.jsonl", folder.path("link.jsonl")).unwrap();
    folder.ok(&["export", "--overwrite", "link.jsonl"]);
    assert_eq!(
        ids_in(str::from_utf8(&folder.read("out.jsonl")).unwrap()),
        ids(&events)
    );
    assert_eq!(ids_in(&folder.ok(&["export", "/dev/stdout"])), ids(&events));
}

#[tokio::test]
async fn db_26_the_texts_of_a_vanished_key_are_in_no_new_backup_and_leave_the_file_with_compact() {
    let folder = folder("search.enabled = false");
    let relay = Relay::start(&folder, &[]);
    let text = |n: usize, word: &str| word.repeat([1, 40, 2000][n % 3]) + &n.to_string();
    let events: Vec<_> = (0..120)
        .flat_map(|n| {
            [
                sign(1, 1, &[], &text(n, "lasting")),
                sign(2, 1, &[], &text(n, "regrettable")),
            ]
        })
        .collect();
    offer(&relay, &events).await;
    offer(&relay, &[sign(2, 62, &["relay ALL_RELAYS"], "")]).await;
    until(async || folder.json(&["stats"])["events"] == 121).await;
    folder.ok(&["backup", "saved.db"]);
    assert!(
        has_text(&folder.path("saved.db"), "lasting") && !has_text(&folder.path("saved.db"), "regrettable")
    );
    let is_left = || {
        ["esker.db", "esker.db-wal"]
            .iter()
            .any(|name| has_text(&folder.path(name), "regrettable"))
    };
    assert!(is_left());
    folder.ok(&["compact"]);
    assert!(!is_left());
    offer(&relay, &notes("afterwards", 20)).await;
    assert!(relay.stop().success() && !is_left());
    folder.ok(&["check"]);
    folder.ok(&["check", "--store", "saved.db"]);
    damage(&folder.path("saved.db"), "lasting0");
    assert_eq!(folder.run(&["restore", "saved.db"]).code, Some(3));
}
