//! Lost and damaged files come back from a backup, or are given up (RELAY-147, 148).

use std::fs;

use esker_db_sqlite::rusqlite::Connection;
use esker_testing::postgres::Database;

use super::{
    ANN, BEN, configured, delete, hash, serve,
    state::{path_of, status},
    stored, upload,
};
use crate::support::{Relay, until};

#[test]
fn relay_147_a_merge_brings_lost_files_back_to_a_running_relay_and_no_deleted_one() {
    let (folder, relay) = serve("");
    let all: [&[u8]; 4] = [b"lost", b"cut short", b"deleted", b"later"];
    for bytes in &all[..3] {
        upload(&relay, ANN, bytes);
    }
    folder.ok(&["backup", "backup.db"]);
    delete(&relay, ANN, all[2]);
    upload(&relay, ANN, all[3]);
    let (merge, short) = (["restore", "--merge", "backup.db"], path_of(&folder, all[1]));
    fs::remove_file(&short).unwrap();
    fs::write(short, "cut").unwrap();
    assert_eq!(
        [&folder.json(&merge)["files"], &folder.json(&merge)["files"]],
        [1, 0]
    );

    fs::rename(folder.path("esker.db-media"), folder.path("gone")).unwrap();
    let done = folder.run(&merge);
    assert!(
        done.code == Some(3)
            && done.stdout.contains("brought back 2 files")
            && done.stderr.contains("1 of the uploaded files"),
        "{done:?}"
    );
    assert_eq!(
        (all.map(|bytes| status(&relay, bytes)), stored(&folder)),
        ([200, 200, 404, 503], vec![4, 9])
    );
}

#[test]
fn relay_147_a_restore_replaces_damaged_bytes_and_takes_none_from_a_backup() {
    for restore in [
        &["restore", "backup.db"][..],
        &["restore", "--merge", "backup.db"],
    ] {
        let (folder, relay) = serve("");
        upload(&relay, ANN, b"right");
        folder.ok(&["backup", "backup.db"]);
        assert!(relay.stop().success());
        let path = path_of(&folder, b"right");
        fs::remove_file(&path).unwrap();
        fs::write(&path, "wrong").unwrap();
        folder.ok(restore);
        assert_eq!(fs::read(&path).unwrap(), b"right");

        fs::remove_file(&path).unwrap();
        fs::write(
            folder.path("backup.db-media").join(path.file_name().unwrap()),
            "wrong",
        )
        .unwrap();
        assert_eq!((folder.run(restore).code, path.exists()), (Some(3), false));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_147_on_postgres_a_check_and_a_merge_need_the_folder() {
    let ((folder, relay), database) = (serve(""), Database::new());
    let url = database.url();
    upload(&relay, ANN, b"lost");
    folder.ok(&["backup", "backup.db"]);
    folder.ok(&["copy", &url]);
    let done = folder.run(&["check", "--store", &url]);
    assert!(
        done.code == Some(2) && done.stderr.contains("set `media.folder`"),
        "{done:?}"
    );
    let merge = [
        "restore",
        "--merge",
        "backup.db",
        "--store",
        &url,
        "--set",
        "media.folder=shared",
    ];
    let done = folder.run(&merge);
    assert!(
        done.code == Some(1) && done.stderr.contains("there is no folder"),
        "{done:?}"
    );
    fs::create_dir(folder.path("shared")).unwrap();
    assert_eq!(folder.json(&merge)["files"], 1);
}

#[tokio::test]
async fn relay_148_setting_aside_while_the_folder_is_away_loses_no_bytes() {
    let (folder, relay) = serve("");
    folder.ok(&["check", "--set-aside"]);
    upload(&relay, ANN, b"away");
    let (path, away) = (path_of(&folder, b"away"), folder.path("away"));
    fs::rename(&path, &away).unwrap();
    let done = folder.run(&["check", "--set-aside"]);
    assert!(done.code == Some(1) && (done.stdout + &done.stderr).contains("no file was given up"));
    assert_eq!(status(&relay, b"away"), 503);

    upload(&relay, ANN, b"new");
    assert!(relay.stop().success());
    folder.ok(&["check", "--set-aside"]);
    fs::rename(&away, &path).unwrap();
    let relay = Relay::start(&folder, &[]);
    delete(&relay, ANN, b"new");
    until(async || !stored(&folder).contains(&3)).await;
    assert_eq!((status(&relay, b"away"), stored(&folder)), (404, vec![4]));
    let done = folder.run(&["check"]);
    assert!((done.stdout + &done.stderr).contains("1 file that the store does not know"));
}

#[test]
fn relay_161_a_later_backup_brings_back_the_files_that_the_store_never_had() {
    let (folder, relay) = serve("");
    let all: [&[u8]; 4] = [b"monday", b"deleted", b"friday", b"saturday"];
    upload(&relay, ANN, all[0]);
    upload(&relay, ANN, all[1]);
    folder.ok(&["backup", "monday.db"]);
    upload(&relay, ANN, all[2]);
    folder.ok(&["backup", "friday.db"]);
    for command in [&["restore"][..], &["restore", "--merge"]] {
        let new = configured("");
        new.ok(&["restore", folder.path("monday.db").to_str().unwrap()]);
        let relay = Relay::start(&new, &[]);
        delete(&relay, ANN, all[1]);
        upload(&relay, ANN, all[3]);
        assert!(relay.stop().success());
        let friday = folder.path("friday.db");
        let before = stored(&new);
        new.ok(&[command, &[friday.to_str().unwrap(), "--dry-run"]].concat());
        assert_eq!(stored(&new), before);
        new.ok(&[command, &[friday.to_str().unwrap()]].concat());
        new.ok(&["check"]);
        let relay = Relay::start(&new, &[]);
        assert_eq!(
            all.map(|bytes| status(&relay, bytes)),
            [200, 404, 200, 200],
            "{command:?}"
        );
    }
}

#[test]
fn relay_161_a_file_of_an_older_release_counts_as_deleted_if_the_relay_ran_at_its_upload() {
    let (folder, relay) = serve("");
    upload(&relay, ANN, b"old");
    folder.ok(&["backup", "backup.db"]);
    delete(&relay, ANN, b"old");
    assert!(relay.stop().success());
    let sql = |file: &str, statements: &str| {
        Connection::open(folder.path(file))
            .unwrap()
            .execute_batch(statements)
            .unwrap();
    };
    let path = format!("$.owners.{}", super::key(ANN));
    let record = format!("json_set(json_remove(CAST(state AS TEXT), '$.is_tracked'), '{path}', 1700000000)");
    sql(
        "backup.db",
        &format!(
            "UPDATE esker_event_reader_states SET state = CAST({record} AS BLOB) WHERE name GLOB 'media.file.*'"
        ),
    );
    sql(
        "esker.db",
        "DELETE FROM esker_event_reader_states WHERE name GLOB 'media.deleted.*'",
    );
    for (ran_until, files) in [(1_700_000_000, 0), (1_699_990_000, 1)] {
        let timeline = serde_json::json!({ "now": ran_until, "skips": [] });
        sql(
            "esker.db",
            &format!(
                "REPLACE INTO esker_event_reader_states VALUES ('relay.timeline', CAST('{timeline}' AS BLOB))"
            ),
        );
        let report = folder.json(&["restore", "--merge", "backup.db"]);
        assert_eq!(
            report["carried_over"].as_array().unwrap().len(),
            files,
            "{report}"
        );
        assert_eq!(report["lost"].to_string().contains("older release"), files == 0);
    }
}

#[test]
fn relay_161_two_restores_in_a_row_keep_a_recent_file_of_an_older_release() {
    let (folder, relay) = serve("");
    upload(&relay, ANN, b"first");
    folder.ok(&["backup", "earlier.db"]);
    upload(&relay, ANN, b"second");
    folder.ok(&["backup", "later.db"]);
    let untrack = "UPDATE esker_event_reader_states \
        SET state = CAST(json_remove(CAST(state AS TEXT), '$.is_tracked') AS BLOB) WHERE name GLOB 'media.file.*'";
    Connection::open(folder.path("later.db"))
        .unwrap()
        .execute_batch(untrack)
        .unwrap();
    let new = configured("");
    for backup in ["earlier.db", "later.db"] {
        new.ok(&["restore", folder.path(backup).to_str().unwrap()]);
    }
    assert_eq!(status(&Relay::start(&new, &[]), b"second"), 200);
}

#[test]
fn relay_161_a_merge_repeats_a_deletion_and_brings_back_a_file_that_was_given_up() {
    let (folder, relay) = serve("");
    let all: [&[u8]; 2] = [b"lost", b"deleted"];
    for bytes in all {
        upload(&relay, ANN, bytes);
    }
    folder.ok(&["backup", "earlier.db"]);
    delete(&relay, ANN, all[1]);
    folder.ok(&["backup", "later.db"]);
    let new = configured("");
    new.ok(&["restore", folder.path("earlier.db").to_str().unwrap()]);
    fs::remove_file(path_of(&new, all[0])).unwrap();
    new.ok(&["check", "--set-aside"]);
    new.ok(&["restore", "--merge", folder.path("later.db").to_str().unwrap()]);
    let relay = Relay::start(&new, &[]);
    assert_eq!(all.map(|bytes| status(&relay, bytes)), [200, 404]);
}

#[test]
fn relay_161_a_file_of_an_older_release_that_was_given_up_does_not_count_as_deleted() {
    for restore in [
        &["restore", "backup.db"][..],
        &["restore", "--merge", "backup.db"],
    ] {
        let (folder, relay) = serve("");
        let sql = |statement: &str| {
            let connection = Connection::open(folder.path("esker.db")).unwrap();
            assert_ne!(connection.execute(statement, []).unwrap(), 0);
        };
        let all: [&[u8]; 4] = [b"lost bytes", b"damaged record", b"deleted", b"intact"];
        for bytes in all {
            upload(&relay, ANN, bytes);
        }
        upload(&relay, BEN, all[0]);
        sql("UPDATE esker_event_reader_states \
            SET state = CAST(json_remove(CAST(state AS TEXT), '$.is_tracked') AS BLOB) WHERE name GLOB 'media.file.*'");
        folder.ok(&["backup", "backup.db"]);
        delete(&relay, BEN, all[0]);
        delete(&relay, ANN, all[2]);
        assert!(relay.stop().success());
        sql("DELETE FROM esker_event_reader_states WHERE name GLOB 'media.deleted.*'");

        fs::remove_file(path_of(&folder, all[0])).unwrap();
        sql(&format!(
            "UPDATE esker_event_reader_states SET state = x'00' WHERE name = 'media.file.{}'",
            hash(all[1])
        ));
        folder.ok(&["check", "--set-aside", "--repair"]);
        folder.ok(restore);
        let relay = Relay::start(&folder, &[]);
        assert_eq!(
            all.map(|bytes| status(&relay, bytes)),
            [200, 200, 404, 200],
            "{restore:?}"
        );
        // Ben's deletion holds, so Ann is the only owner.
        delete(&relay, ANN, all[0]);
        assert_eq!(status(&relay, all[0]), 404, "{restore:?}");
    }
}
