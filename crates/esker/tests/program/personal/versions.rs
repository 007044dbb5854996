//! The old versions of lists, through the commands and in a browser.

use esker_nostr::{Event, EventFields as _};
use esker_testing::postgres::Database;
use serde_json::{Value, json};

use super::{OWNER, import, init, key, p, sign};
use crate::{
    nostr_tools,
    support::{Folder, Relay},
};

/// Follow lists with 3, 2, 1 and no follows, of which the last is the newest.
fn lists(author: u8) -> [Event; 4] {
    [3, 2, 1, 0].map(|size: u8| {
        let follows: Vec<_> = (10..10 + size).map(p).collect();
        sign(
            author,
            3,
            100 + i64::from(size),
            &Vec::from_iter(follows.iter().map(String::as_str)),
            "",
        )
    })
}

fn summaries(folder: &Folder, args: &[&str]) -> Vec<String> {
    let versions = folder.json(&[&["versions"], args].concat());
    let summary = |version: &Value| version["summary"].as_str().unwrap().to_owned();
    versions.as_array().unwrap().iter().map(summary).collect()
}

const ALL: [&str; 4] = ["1 → 0 follows", "2 → 1 follow", "3 → 2 follows", "3 follows"];

#[test]
fn relay_242_the_command_lists_the_versions_and_prints_one_for_signing() {
    let folder = init(&[]);
    let lists = lists(OWNER);
    import(&folder, &lists);
    assert_eq!(summaries(&folder, &[]), ALL);
    assert!(folder.ok(&["versions"]).contains("1 → 0 follows (current)"));

    let shown = folder.ok(&["versions", "--show", &lists[2].id().to_string()]);
    let template = json!({ "kind": 3, "tags": [["p", key(10)]], "content": "" });
    assert_eq!(serde_json::from_str::<Value>(&shown).unwrap(), template);
    assert_eq!(
        folder.run(&["versions", "--show", &"ab".repeat(32)]).code,
        Some(1)
    );
    assert_eq!(folder.ok(&["export"]).lines().count(), 1);
}

#[test]
fn relay_241_a_ban_hides_old_versions_and_a_purge_or_delete_removes_them() {
    let folder = init(&[]);
    let member = key(2);
    import(&folder, &lists(OWNER));
    folder.ok(&["allow", &member]);
    import(&folder, &lists(2));

    let ban = || folder.json(&["ban", &member])["change"].to_string();
    let first = ban();
    assert!(summaries(&folder, &[&member]).is_empty());
    folder.ok(&["undo", &first]);
    assert_eq!(summaries(&folder, &[&member]), ALL);
    folder.ok(&["purge", &ban(), "--yes"]);
    folder.ok(&["ban", "--lift", &member]);
    assert!(summaries(&folder, &[&member]).is_empty());

    assert_eq!(summaries(&folder, &[]), ALL);
    folder.ok(&["delete", r#"{"kinds":[3]}"#]);
    assert!(summaries(&folder, &[]).is_empty());
}

#[test]
fn relay_243_a_restore_and_a_merge_bring_back_old_versions_but_no_withdrawn_one() {
    let folder = init(&[]);
    let lists = lists(OWNER);
    import(&folder, &lists);
    folder.ok(&["backup", "backup.db"]);
    let deletion = sign(OWNER, 5, 0, &[&format!("e {}", lists[1].id())], "");
    let rest = ["1 → 0 follows", "3 → 1 follow", "3 follows"];

    import(&folder, [&deletion]);
    folder.ok(&["restore", "backup.db"]);
    assert_eq!(summaries(&folder, &[]), rest);

    let other = Folder::new();
    import(&other, [&deletion]);
    other.ok(&["restore", "--merge", folder.path("backup.db").to_str().unwrap()]);
    assert_eq!(summaries(&other, &[&key(OWNER)]), rest);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_243_old_versions_survive_a_copy_to_postgres_and_back() {
    let (folder, database) = (init(&[]), Database::new());
    let lists = lists(OWNER);
    import(&folder, &lists);
    assert!(Relay::start(&folder, &[]).stop().success());
    folder.ok(&["copy", &database.url()]);
    assert_eq!(summaries(&folder, &["--store", &database.url()]), ALL);

    folder.ok(&["delete", "--id", &lists[0].id().to_string()]);
    folder.ok(&["copy", &database.url()]);
    folder.ok(&["copy", "--store", &database.url(), "back.db"]);
    assert_eq!(
        summaries(&folder, &["--store", "back.db"]),
        ["1 → 0 follows", "2 → 1 follow", "2 follows"]
    );
}

#[test]
#[ignore = "needs Node, Chromium; slow"]
fn relay_242_the_owner_restores_an_overwritten_list_in_her_browser() {
    let folder = init(&[]);
    let relay = Relay::start(&folder, &["--set", "policy.auth_to_write=true"]);
    let text = nostr_tools::run("versions.mjs", &[&relay.url, &format!("{OWNER:02x}").repeat(32)]);
    assert!(text.ends_with("all steps passed\n"), "{text}");
}

#[test]
fn relay_243_a_merge_leaves_out_and_reports_the_versions_without_a_newer_one() {
    let folder = init(&[]);
    let lists = lists(OWNER);
    import(&folder, &lists);
    import(
        &folder,
        [&sign(OWNER, 5, 0, &[&format!("e {}", lists[3].id())], "")],
    );
    folder.ok(&["backup", "backup.db"]);

    // The destination's version is newer than only the oldest.
    let other = Folder::new();
    import(&other, [&lists[1]]);
    let done = other.run(&["restore", "--merge", folder.path("backup.db").to_str().unwrap()]);
    assert!(
        done.stdout.contains("old versions of profiles and lists: 1"),
        "{done:?}"
    );
    assert_eq!(summaries(&other, &[&key(OWNER)]), ALL[2..]);
}
