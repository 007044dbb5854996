//! Lost and damaged files come back from a backup, or are given up (RELAY-147, 148).

use std::fs;

use esker_testing::postgres::Database;

use super::{
    ANN, delete, serve,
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
