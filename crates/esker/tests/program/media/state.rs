//! Files through bans, requests to vanish, crashes, backups, restores, copies and checks (RELAY-143, 146 to 148).

use std::{fs, io::Write as _, path::PathBuf};

use esker_coord::Clock;
use esker_db_sqlite::rusqlite::Connection;
use esker_nostr::{Keys, kind};
use esker_testing::postgres::Database;

use super::{
    ANN, BEN, HttpAnswer, PICTURE, begin, delete, get, hash, key, noise, serve, sizes, stored, token, upload,
};
use crate::support::{Client, Folder, Relay, until};

pub(super) fn status(relay: &Relay, bytes: &[u8]) -> u16 {
    get(relay, None, bytes).status
}

fn edit(folder: &Folder, name: &str, state: &str) {
    let update =
        format!("UPDATE esker_event_reader_states SET state = CAST({state} AS BLOB) WHERE name = ?1");
    assert_eq!(
        Connection::open(folder.path("esker.db"))
            .unwrap()
            .execute(&update, [name]),
        Ok(1)
    );
}

pub(super) fn path_of(folder: &Folder, bytes: &[u8]) -> PathBuf {
    let mut files = folder
        .path("esker.db-media")
        .read_dir()
        .unwrap()
        .map(|file| file.unwrap().path());
    files
        .find(|path| fs::read(path).is_ok_and(|own| own == bytes))
        .unwrap()
}

fn last_change(folder: &Folder) -> String {
    folder.json(&["changes"])[0]["change"].to_string()
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_143_a_kill_leaves_nothing_readable_and_the_bytes_go_later() {
    let (folder, relay) = serve("");
    let bytes = noise(1 << 20);
    assert_eq!(upload(&relay, ANN, b"kept").status, 201);
    let mut running = begin(
        &relay,
        "PUT /upload",
        &token(ANN, "upload", &[&hash(&bytes)]),
        bytes.len(),
    );
    running.write_all(&bytes[..bytes.len() - 1]).unwrap();
    until(async || stored(&folder).len() == 2).await;
    drop(relay);
    folder.ok(&["check"]);
    edit(
        &folder,
        "media.loose",
        "replace(CAST(state AS TEXT), '\"began\":', '\"began\":-')",
    );
    let relay = Relay::start(&folder, &[]);
    assert_eq!([status(&relay, &bytes), status(&relay, b"kept")], [404, 200]);
    until(async || stored(&folder) == [4]).await;
}

#[tokio::test]
async fn relay_146_a_ban_hides_files_until_it_is_undone_and_a_purge_deletes_them() {
    let (folder, relay) = serve("");
    for (person, bytes) in [(ANN, PICTURE), (ANN, b"own"), (ANN, b"shared"), (BEN, b"shared")] {
        upload(&relay, person, bytes);
    }
    let says = |args: &[&str], end: &str| {
        let done = folder.run(args);
        assert!(
            format!("{}{}", done.stdout, done.stderr).contains(end),
            "{done:?}"
        );
    };
    says(&["ban", &key(ANN), "--dry-run"], "which hides 2 files\n");
    says(&["ban", &key(ANN)], "; 2 files hidden\n");
    until(async || status(&relay, PICTURE) == 404).await;
    assert_eq!(
        [status(&relay, b"shared"), upload(&relay, ANN, b"new").status],
        [200, 403]
    );
    says(&["undo", &last_change(&folder)], "; 2 files restored\n");
    until(async || status(&relay, PICTURE) == 200).await;
    assert_eq!(folder.json(&["ban", &key(ANN)])["files"], 2);
    says(&["purge", &last_change(&folder)], "this deletes 2 files forever");
    says(&["purge", &last_change(&folder), "--yes"], "; 2 files deleted\n");
    until(async || stored(&folder) == [6]).await;

    let shared = hash(b"shared");
    says(&["ban", &shared], &format!("the file {shared}; 1 file hidden\n"));
    for list in ["ban", "changes"] {
        says(&[list], &format!("the file {shared}"));
    }
    until(async || status(&relay, b"shared") == 404).await;
    assert_eq!(
        (upload(&relay, BEN, b"shared").status, stored(&folder)),
        (403, vec![6])
    );
    assert!(relay.stop().success());
    let _relay = Relay::start(&folder, &["--set", "moderation.undo_days=0"]);
    until(async || stored(&folder).is_empty()).await;
    folder.ok(&["check"]);
}

#[tokio::test]
async fn relay_146_a_request_to_vanish_removes_its_authors_files() {
    let (folder, relay) = serve("relay.url = 'ws://localhost'");
    for (person, bytes) in [(ANN, PICTURE), (ANN, b"shared"), (BEN, b"shared")] {
        upload(&relay, person, bytes);
    }
    let running = [ANN, BEN].map(|person| {
        let bytes = format!("late {person}").into_bytes();
        let headers = token(person, "upload", &[&hash(&bytes)]);
        (begin(&relay, "PUT /upload", &headers, bytes.len()), bytes)
    });
    until(async || folder.path("esker.db-media").read_dir().unwrap().count() == 4).await;
    let request = Keys::from_seed(ANN).sign(
        kind::VANISH,
        Clock::system().now(),
        &[vec!["relay", "ALL_RELAYS"]],
        "",
    );
    Client::connect(&relay).await.offer(&request).await.unwrap();
    until(async || stored(&folder) == [6]).await;
    assert_eq!(
        [
            status(&relay, PICTURE),
            status(&relay, b"shared"),
            delete(&relay, ANN, b"shared")
        ],
        [404, 200, 404]
    );
    let finished = running.map(|(mut stream, bytes)| {
        stream.write_all(&bytes).unwrap();
        (HttpAnswer::read(stream).status, status(&relay, &bytes))
    });
    assert_eq!(finished, [(408, 404), (201, 200)]);
}

#[test]
fn relay_147_a_restore_brings_files_back_and_undoes_no_deletion() {
    let (folder, relay) = serve("");
    let all: [&[u8]; 3] = [b"kept", b"deleted", b"later"];
    upload(&relay, ANN, all[0]);
    upload(&relay, ANN, all[1]);
    assert_eq!(folder.json(&["backup", "backup.db"])["files"], 2);
    delete(&relay, ANN, all[1]);
    upload(&relay, ANN, all[2]);
    assert!(relay.stop().success());
    fs::remove_file(path_of(&folder, all[0])).unwrap();
    folder.ok(&["restore", "backup.db"]);
    let relay = Relay::start(&folder, &[]);
    assert_eq!(
        (all.map(|bytes| status(&relay, bytes)), stored(&folder)),
        ([200, 404, 200], vec![4, 5])
    );
    folder.ok(&["check"]);

    let elsewhere = super::configured("");
    elsewhere.ok(&["restore", folder.path("backup.db").to_str().unwrap()]);
    let relay = Relay::start(&elsewhere, &[]);
    assert_eq!(all.map(|bytes| status(&relay, bytes)), [200, 200, 404]);
}

#[tokio::test]
async fn relay_147_the_relays_own_backups_have_the_files_and_lose_them_with_age() {
    let (folder, relay) = serve("backup.enabled = true\nbackup.interval_secs = 1\nbackup.keep = 1");
    let kept = || {
        let names = folder
            .path("esker.db-backups")
            .read_dir()
            .into_iter()
            .flatten()
            .flatten();
        let names = names
            .map(|name| name.file_name().into_string().unwrap())
            .filter(|name| name.ends_with(".db-media"));
        names
            .flat_map(|name| sizes(&folder, &format!("esker.db-backups/{name}")))
            .collect::<Vec<_>>()
    };
    upload(&relay, ANN, b"first");
    until(async || kept() == [5]).await;
    upload(&relay, ANN, b"second");
    delete(&relay, ANN, b"first");
    until(async || kept() == [6]).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_147_files_move_with_a_copy() {
    let ((folder, relay), database) = (serve(""), Database::new());
    let url = database.url();
    for (step, bytes) in [&b"deleted"[..], b"kept"].into_iter().enumerate() {
        upload(&relay, ANN, bytes);
        if step == 1 {
            delete(&relay, ANN, b"deleted");
        }
        let done = folder.run(&["copy", "moved.db"]);
        assert!(
            done.code == Some(0) && done.stderr.contains("moved.db-media has 1 file"),
            "{done:?}"
        );
        assert!(
            folder
                .run(&["copy", &url])
                .stderr
                .contains("name it in `media.folder`")
        );
    }
    let shared = [
        "--store",
        &url,
        "--set",
        "media.folder=esker.db-media",
        "--set",
        "media.folder_is_shared=true",
    ];
    let back = folder.run(&[&["copy", "back.db"], &shared[..]].concat());
    assert!(
        back.stderr.contains("the uploaded files stay where they are"),
        "{back:?}"
    );
    for args in [&shared[..], &["--store", "moved.db"]] {
        let moved = Relay::start(&folder, args);
        assert_eq!([status(&moved, b"deleted"), status(&moved, b"kept")], [404, 200]);
        folder.ok(&[&["check"], args].concat());
    }
    let moved = Relay::start(&folder, &["--store", "moved.db"]);
    until(async || folder.path("moved.db-media").read_dir().unwrap().count() == 1).await;
    assert!(moved.stop().success());
    upload(&Relay::start(&folder, &["--store", "moved.db"]), BEN, b"its own");
    upload(&relay, ANN, b"later");
    let done = folder.run(&["copy", "moved.db"]);
    assert!(
        done.code == Some(3) && done.stderr.contains("the uploaded files were not copied"),
        "{done:?}"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_147_a_lost_folder_is_reported_before_any_client_asks() {
    let (folder, relay) = serve("");
    upload(&relay, ANN, PICTURE);
    assert!(relay.stop().success());
    fs::remove_dir_all(folder.path("esker.db-media")).unwrap();
    let database = Database::new();
    for args in [
        ["backup", "backup.db"],
        ["copy", "copy.db"],
        ["copy", &database.url()],
    ] {
        let done = folder.run(&args);
        assert!(!folder.path("esker.db-media").exists());
        assert!(
            done.code == Some(3) && done.stderr.contains("1 of the uploaded files"),
            "{done:?}"
        );
    }
    folder.ok(&[
        "backup",
        "other.db",
        "--set",
        "media.s3_url=http://127.0.0.1:1/bucket",
    ]);
    let relay = Relay::start(&folder, &["--set", "backup.enabled=true"]);
    until(async || relay.has_metric("esker_health{check=\"files\"} 2")).await;
    until(async || relay.has_metric("esker_health{check=\"backup\"} 1")).await;
}

#[tokio::test]
async fn relay_173_a_backup_gets_its_missing_files_when_they_are_back() {
    let (folder, relay) = serve("");
    upload(&relay, ANN, PICTURE);
    assert!(relay.stop().success());
    let mut files = fs::read_dir(folder.path("esker.db-media"))
        .unwrap()
        .map(|file| file.unwrap().path());
    let file = files.find(|file| fs::read(file).unwrap() == PICTURE).unwrap();
    fs::remove_file(&file).unwrap();
    let relay = Relay::start(&folder, &["--set", "backup.enabled=true"]);
    until(async || relay.has_metric("esker_health{check=\"backup\"} 1")).await;
    fs::write(&file, PICTURE).unwrap();
    until(async || relay.has_metric("esker_health{check=\"backup\"} 0")).await;
    let mut backups = fs::read_dir(folder.path("esker.db-backups")).unwrap();
    assert!(backups.any(|backup| backup.unwrap().path().join(file.file_name().unwrap()).exists()));
}

#[tokio::test]
async fn relay_148_a_check_finds_lost_damaged_and_unknown_bytes_and_deletes_none() {
    let (folder, relay) = serve("");
    let all: [&[u8]; 4] = [b"lost", b"spoilt", b"uploaded again", b"fine"];
    for bytes in all {
        upload(&relay, ANN, bytes);
    }
    fs::remove_file(path_of(&folder, all[0])).unwrap();
    fs::write(path_of(&folder, all[1]), b"spoilT").unwrap();
    fs::remove_file(path_of(&folder, all[2])).unwrap();
    folder.write(&format!("esker.db-media/{}", "0".repeat(32)), "unknown");
    assert_eq!(
        [
            status(&relay, all[2]),
            upload(&relay, BEN, all[2]).status,
            status(&relay, all[2])
        ],
        [503, 200, 200]
    );
    assert_eq!(status(&relay, all[0]), 503);
    until(async || relay.has_metric("esker_health{check=\"files\"} 2")).await;
    edit(&folder, &format!("media.owner.{}", key(ANN)), "'['");
    let findings = |args: &[&str]| {
        let done = folder.run(&[&["check"], args].concat());
        ["is missing", "is damaged in", "does not know", "lists and sums"]
            .map(|text| (done.stdout.clone() + &done.stderr).matches(text).count())
    };
    assert_eq!(
        [findings(&["--no-verify"]), findings(&["--repair"]), findings(&[])],
        [[1, 0, 1, 1], [1, 1, 1, 1], [1, 1, 1, 0]]
    );
    folder.ok(&["check", "--set-aside"]);
    assert_eq!(
        (findings(&[]), sizes(&folder, "esker.db-media/unlisted")),
        ([0; 4], vec![6, 7])
    );
    assert_eq!(all.map(|bytes| status(&relay, bytes)), [404, 404, 200, 200]);
}

#[tokio::test]
async fn relay_148_a_damaged_record_is_reported_as_a_file_that_cannot_be_read() {
    let (folder, relay) = serve("");
    upload(&relay, ANN, PICTURE);
    assert!(relay.stop().success());
    edit(&folder, &format!("media.file.{}", hash(PICTURE)), "'{'");
    let relay = Relay::start(&folder, &[]);
    until(async || relay.has_metric("esker_health{check=\"files\"} 2")).await;
    assert_eq!(upload(&relay, BEN, b"new").status, 201);
}

#[tokio::test]
async fn relay_148_the_health_report_has_the_usage_and_names_a_storage_that_fails() {
    let (folder, relay) = serve("");
    upload(&relay, ANN, PICTURE);
    until(async || relay.has_metric(&format!("esker_media_bytes {}", PICTURE.len()))).await;
    assert_eq!(delete(&relay, ANN, PICTURE), 204);
    assert!(relay.stop().success());
    folder.write("blocked", "");
    let relay = Relay::start(&folder, &["--set", "media.folder=blocked/files"]);
    until(async || relay.has_metric("esker_health{check=\"files\"} 2")).await;
    assert_eq!(upload(&relay, ANN, b"new").status, 503);
    fs::remove_file(folder.path("blocked")).unwrap();
    assert_eq!(upload(&relay, ANN, b"new").status, 201);
    until(async || relay.has_metric("esker_health{check=\"files\"} 0")).await;
}

#[tokio::test]
async fn relay_173_the_alarm_about_a_lost_file_ends_when_the_file_is_back() {
    let (folder, relay) = serve("");
    upload(&relay, ANN, PICTURE);
    let file = path_of(&folder, PICTURE);
    fs::remove_file(&file).unwrap();
    assert_eq!(status(&relay, PICTURE), 503);
    until(async || relay.has_metric("esker_health{check=\"files\"} 2")).await;
    fs::write(&file, PICTURE).unwrap();
    until(async || relay.has_metric("esker_health{check=\"files\"} 0")).await;
}
