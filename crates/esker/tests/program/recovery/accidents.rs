//! A recovery brings back whatever was lost by accident (RELAY-160, 162 to 167).

use std::fs;

use esker_nostr::{EventFields as _, Keys, nip19};
use esker_testing::postgres::Database;
use serde_json::json;

use super::{COMMUNITY, folder, health, ids, ids_in, key, names, notes, offer, sign};
use crate::support::{Client, Folder, Relay, lines, note, until, words};

fn import_notes(folder: &Folder, count: i64) {
    assert_eq!(
        folder.pipe(&["import", "-"], &lines(&notes("kept", count))).code,
        Some(0)
    );
}

fn lose_store(folder: &Folder) {
    for name in ["esker.db", "esker.db-seen"] {
        fs::remove_file(folder.path(name)).unwrap();
    }
}

#[test]
fn relay_160_a_merge_takes_from_the_backups_quarantine_what_todays_rules_keep() {
    let folder = folder("search.enabled = false\n[[retention]]\ndays = 3");
    let events = [1, 2, 3].map(|author| note(author, 1_700_000_000, "old"));
    folder.pipe(&["import", "-"], &lines(&events));
    folder.ok(&["prune"]);
    folder.ok(&["backup", "saved.db"]);
    let explanation = || folder.ok(&words("restore --merge saved.db"));
    assert!(explanation().contains("quarantine has 3 events"));
    folder.ok(&[
        "purge",
        &folder.json(&["changes"])[0]["change"].to_string(),
        "--yes",
    ]);
    let merge = || {
        let report = folder.json(&words("restore --merge saved.db"));
        json!([report["merged"], report["left_out"]])
    };
    assert_eq!(merge(), json!([0, 3]));
    assert!(explanation().contains("left out 3 events that today's retention rules"));

    folder.write("esker.toml", "search.enabled = false");
    folder.ok(&["ban", &key(2)]);
    folder.pipe(
        &["import", "-"],
        &lines(&[sign(3, 5, &[&format!("e {}", events[2].id())], "")]),
    );
    assert_eq!(merge(), json!([1, 2]));
    let output = explanation();
    assert!(
        !output.contains("retention") && !output.contains("undelete"),
        "{output}"
    );
    assert_eq!(
        ids_in(&folder.ok(&["query", r#"{"kinds":[1]}"#])),
        ids(&events[..1])
    );
}

#[test]
fn relay_160_events_that_the_source_has_banned_come_back_only_if_that_ban_was_lifted() {
    let folder = folder("search.enabled = false");
    import_notes(&folder, 1);
    folder.ok(&["ban", &key(9)]);
    folder.ok(&["backup", "earlier.db"]);
    import_notes(&folder, 2);
    let ban = folder.json(&["ban", &key(1)])["change"].to_string();
    folder.ok(&["backup", "saved.db"]);
    assert_eq!(
        folder.json(&words("restore --merge saved.db --store earlier.db"))["merged"],
        0
    );
    folder.ok(&["purge", &ban, "--yes"]);
    folder.ok(&["ban", "--lift", &key(1)]);
    assert_eq!(folder.json(&words("restore --merge saved.db"))["merged"], 2);
}

#[tokio::test]
async fn relay_162_a_restore_keeps_a_deletion_undoable_and_the_removals_before_it() {
    let folder = folder(COMMUNITY);
    let relay = Relay::start(&folder, &[]);
    let member = format!("p {}", key(5));
    offer(
        &relay,
        &[
            sign(1, 9007, &["h pond"], ""),
            sign(1, 9000, &["h pond", &member], ""),
        ],
    )
    .await;
    folder.ok(&["backup", "before.db"]);
    let changes = [
        sign(1, 9001, &["h pond", &member], ""),
        sign(1, 9002, &["h pond", "private"], ""),
        sign(1, 9008, &["h pond"], ""),
    ];
    offer(&relay, &changes).await;
    until(async || health(&relay, "deleted rooms")["status"] == "warning").await;
    assert!(relay.stop().success());
    folder.ok(&["backup", "deleted.db"]);
    folder.ok(&["restore", "before.db"]);
    assert_eq!(folder.json(&["room", "list"]), json!([]));
    assert_eq!(folder.run(&words("room purge pond")).code, Some(2));
    for command in ["room undelete pond", "restore deleted.db"] {
        folder.ok(&words(command));
        let rooms = folder.json(&["room", "list"]);
        assert_eq!(
            json!([rooms[0]["members"], rooms[0]["flags"]]),
            json!([1, ["private"]]),
            "{command}"
        );
    }
    // Bringing the room back has erased the event that deleted it.
    let output = folder.ok(&words("restore deleted.db"));
    assert!(
        output.contains("undone deletions of rooms: 1") && !output.contains("moderators"),
        "{output}"
    );
}

#[tokio::test]
async fn relay_162_a_merge_takes_a_deleted_rooms_events_only_where_they_stay_hidden() {
    let folder = folder(COMMUNITY);
    let relay = Relay::start(&folder, &[]);
    offer(&relay, &[sign(1, 9007, &["h pond"], "")]).await;
    folder.ok(&["backup", "living.db"]);
    offer(&relay, &[9, 9008].map(|kind| sign(1, kind, &["h pond"], ""))).await;
    assert!(relay.stop().success());
    folder.ok(&["backup", "deleted.db"]);
    let refused = folder.run(&words("restore --merge deleted.db --store living.db"));
    assert_eq!(refused.code, Some(3), "{refused:?}");
    let messages = r#"{"kinds":[9]}"#;
    assert_eq!(folder.ok(&["query", messages, "--store", "living.db"]), "");
    folder.ok(&["delete", messages]);
    assert_eq!(folder.json(&words("restore --merge deleted.db"))["merged"], 1);
    let output = folder.ok(&words("restore --merge deleted.db"));
    assert!(output.contains("esker room undelete"), "{output}");
}

#[tokio::test]
async fn relay_163_a_merge_names_the_members_of_a_missing_room_and_a_restore_makes_it() {
    let folder = folder(COMMUNITY);
    let relay = Relay::start(&folder, &[]);
    offer(&relay, &[sign(1, 9007, &["h open"], "")]).await;
    folder.ok(&["backup", "before.db"]);
    folder.ok(&["backup", "other.db"]);
    let events = [
        sign(1, 9007, &["h pond", "private"], ""),
        sign(1, 11, &["h pond"], ""),
    ];
    offer(&relay, &events).await;
    assert!(relay.stop().success());
    folder.ok(&["backup", "after.db"]);
    let merged = folder.run(&words("restore --merge after.db --store other.db"));
    assert!(merged.stdout.contains(" in the room pond\n"), "{merged:?}");

    // The backup has no private room, but an answer to the lost thread is held (RELAY-154).
    folder.ok(&["restore", "before.db"]);
    let reply = sign(1, 1111, &[&format!("e {}", events[1].id()), "k 11"], "");
    offer(&Relay::start(&folder, &[]), &[reply]).await;
    assert_eq!(folder.json(&["room", "held"]).as_array().unwrap().len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_163_later_members_are_named_and_a_flag_carries_over_those_who_were_not_removed() {
    let folder = folder(COMMUNITY);
    let relay = Relay::start(&folder, &[]);
    let [stays, removed, banned] = [5, 6, 7].map(key);
    let in_room = |kind, key: &str| sign(1, kind, &["h pond", &format!("p {key}")], "");
    offer(&relay, &[sign(1, 9007, &["h pond", "private"], "")]).await;
    folder.ok(&["backup", "monday.db"]);
    folder.ok(&["allow", &stays, &removed, &banned]);
    offer(&relay, &[&stays, &removed, &banned].map(|key| in_room(9000, key))).await;
    folder.ok(&["backup", "tuesday.db"]);
    folder.ok(&["allow", "--lift", &removed]);
    offer(&relay, &[in_room(9001, &removed)]).await;
    assert!(relay.stop().success());

    let name = nip19::npub(Keys::from_seed(5).public());
    for command in ["restore monday.db", "restore --merge tuesday.db"] {
        let output = folder.ok(&words(command));
        assert!(
            output.contains(&format!("  {name}\n  {name} in the room pond\n")),
            "{output}"
        );
        assert!(!folder.ok(&["allow", "--json"]).contains(&stays));
    }
    folder.ok(&["ban", &banned]);
    for command in [
        "restore --merge --with-grants tuesday.db",
        "restore --with-grants monday.db",
    ] {
        folder.ok(&words(command));
        let members = folder.ok(&["allow", "--json"]);
        assert_eq!(
            [&stays, &removed, &banned].map(|key| members.contains(key)),
            [true, false, false],
            "{command}"
        );
        assert_eq!(folder.json(&["room", "list"])[0]["members"], 2, "{command}");
    }
    folder.ok(&["check"]);
}

#[tokio::test]
async fn relay_164_a_relay_that_is_more_open_than_its_backup_warns_until_that_is_accepted() {
    const WARNING: &str = "more open than its backup";
    let open = "search.enabled = false\n";
    let family = folder(&format!(
        "{open}policy.readers = 'allowed'\npolicy.allowed_authors = ['{}']",
        key(1)
    ));
    // A relay records its rules before it answers, but after it has printed its address.
    let serve_once = || {
        let relay = Relay::start(&family, &[]);
        assert!(health(&relay, "access").is_null());
        assert!(relay.stop().success());
    };
    serve_once();
    family.ok(&["backup", "saved.db"]);
    let same = family.run(&["restore", "saved.db"]);
    assert!(same.code == Some(0) && !same.stderr.contains(WARNING), "{same:?}");
    serve_once();
    let open = format!("{open}policy.readers = 'all'");
    family.write("esker.toml", &open);
    assert!(health(&Relay::start(&family, &[]), "access").is_null());

    let new = folder(&open);
    let restored = new.run(&["restore", family.path("saved.db").to_str().unwrap()]);
    assert!(
        restored.stderr.contains(WARNING) && restored.stderr.contains("policy.readers"),
        "{restored:?}"
    );
    let relay = Relay::start(&new, &[]);
    until(async || health(&relay, "access")["status"] == "warning").await;
    new.ok(&["restore", "--accept-access"]);
    until(async || health(&relay, "access").is_null()).await;
}

#[tokio::test]
async fn relay_165_the_advice_names_the_lost_stores_backup_and_never_restores_an_empty_one() {
    let folder = folder("search.enabled = false\nbackup.enabled = true");
    let backups = || {
        let mut all = names(&folder.path("esker.db-backups"));
        all.retain(|name| name.rsplit('.').next() == Some("db"));
        all
    };
    let advice = async || {
        let relay = Relay::start(&folder, &[]);
        until(async || health(&relay, "backup")["status"] == "warning").await;
        let advice = health(&relay, "backup").to_string();
        assert!(relay.stop().success());
        advice
    };
    import_notes(&folder, 3);
    for count in [1, 2] {
        let relay = Relay::start(&folder, &[]);
        until(async || backups().len() == count).await;
        assert!(relay.stop().success());
        lose_store(&folder);
    }
    let right = backups().remove(0);
    let before = advice().await;
    assert!(before.contains(&right) && !before.contains("--merge"), "{before}");
    assert_eq!(
        folder
            .run(&["restore", &format!("esker.db-backups/{right}")])
            .code,
        Some(3)
    );
    assert_eq!(ids_in(&folder.ok(&["export"])), ids(&notes("kept", 3)));

    // A new store with as many events is worth keeping, so the advice is to merge.
    lose_store(&folder);
    import_notes(&folder, 3);
    let after = advice().await;
    assert!(after.contains(&right) && after.contains("--merge"), "{after}");
}

#[tokio::test]
async fn relay_166_a_merge_brings_back_the_lists_notices_and_codes_of_rooms() {
    let folder = folder(COMMUNITY);
    let relay = Relay::start(&folder, &[]);
    let events = [
        sign(1, 9007, &["h pond", "closed"], ""),
        sign(1, 9000, &["h pond", &format!("p {}", key(5))], ""),
        sign(1, 9009, &["h pond", "code sesame"], ""),
    ];
    offer(&relay, &events).await;
    assert!(relay.stop().success());
    folder.ok(&["backup", "saved.db"]);
    folder.ok(&["delete", r#"{"kinds":[9000,9009,13534,39000,39002]}"#]);
    folder.ok(&words("restore --merge saved.db"));
    folder.ok(&["check"]);
    let relay = Relay::start(&folder, &[]);
    let mut member = Client::connect_as(&relay, &Keys::from_seed(5)).await;
    assert_eq!(
        member
            .count(json!({ "kinds": [9000, 39002], "#p": [key(5)] }))
            .await,
        2
    );
    offer(&relay, &[sign(6, 9021, &["h pond", "code sesame"], "")]).await;
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_167_a_dry_run_reports_the_result_and_changes_nothing() {
    let database = Database::new();
    let source = folder("search.enabled = false");
    import_notes(&source, 3);
    source.ok(&["ban", &key(9)]);
    source.ok(&["backup", "saved.db"]);
    let saved = source.path("saved.db");
    for (store, command) in [
        ("esker.db", "restore"),
        ("esker.db", "restore --merge"),
        ("esker.db", "restore --in-place --previous"),
        (database.url().as_str(), "restore --merge"),
    ] {
        let folder = folder(&format!("store = '{store}'\nsearch.enabled = false"));
        import_notes(&folder, 1);
        folder.ok(&["ban", &key(8)]);
        let contents = || folder.ok(&["export"]) + &folder.ok(&["ban", "--json"]);
        let before = contents();
        let arguments = [words(command), vec![saved.to_str().unwrap()]].concat();
        let trial = folder.json(&[&arguments[..], &["--dry-run"]].concat());
        assert_eq!(contents(), before, "{command}");
        assert!(!names(&folder.path("")).concat().contains("restore"));
        let real = folder.json(&arguments);
        assert_ne!(contents(), before, "{command}");
        for field in ["events", "merged", "left_out", "carried_over", "lost"] {
            assert_eq!(trial[field], real[field], "{command}: {field}");
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_167_a_dry_run_on_postgres_says_that_offsets_may_jump() {
    let database = Database::new();
    for (store, may_jump) in [("esker.db", false), (database.url().as_str(), true)] {
        let folder = folder(&format!("store = '{store}'\nsearch.enabled = false"));
        import_notes(&folder, 1);
        let output = folder.ok(&words("restore --in-place --dry-run"));
        assert_eq!(output.contains("when it is first opened"), may_jump, "{output}");
    }
}
