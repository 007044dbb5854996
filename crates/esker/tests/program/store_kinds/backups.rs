//! Commands that only read, on backups.

use std::fs;

use esker_coord::sqlite::rusqlite::Connection;
use esker_db_sqlite::{Channel, Database, Options};

use crate::support::{Done, Folder, tests_folder, words};

const COMMANDS: [&str; 12] = [
    "count",
    "export",
    r#"query {"search":"a"}"#,
    "changes",
    "ban",
    "room list",
    "invite list",
    "check --json",
    "prune --dry-run",
    r#"delete --dry-run {"kinds":[1]}"#,
    "stats",
    "queue list",
];

/// The answers of so many of the commands depend neither on the time nor on the file's size.
const COMPARED: usize = 8;

fn released(release: &str) -> Folder {
    let folder = Folder::new();
    let fixtures = tests_folder().join("fixtures").join(release);
    let packed = fs::File::open(fixtures.join("sqlite.db.zst")).unwrap();
    folder.write("esker.db", zstd::decode_all(packed).unwrap());
    folder.write(
        "esker.toml",
        fs::read(fixtures.join("esker.toml")).unwrap_or_default(),
    );
    folder
}

fn backup_stays_as_it_is(folder: &Folder) {
    for name in ["backups", "temporary"] {
        fs::create_dir(folder.path(name)).unwrap();
    }
    let files = |name| fs::read_dir(folder.path(name)).unwrap().count();
    // This keeps the versions of the tables.
    folder.ok(&["backup", "backups/monday.db"]);
    let before = folder.read("backups/monday.db");
    for (position, command) in COMMANDS.into_iter().enumerate() {
        let mut program = folder.esker(words(&format!("{command} --store backups/monday.db")));
        let done = Done::from(program.env("TMPDIR", folder.path("temporary")).output().unwrap());
        assert!(folder.read("backups/monday.db") == before, "{command}");
        assert_eq!((files("backups"), files("temporary")), (1, 0), "{command}");
        assert!(
            done.code == Some(0)
                && !done.stderr.contains("upgraded")
                && !done.stderr.contains("live subscribers"),
            "{command}: {done:?}"
        );
        if position < COMPARED {
            assert_eq!(done.stdout, folder.ok(&words(command)), "{command}");
        }
    }
    folder.ok(&words("ban --kind 4321 --store backups/monday.db"));
    assert!(
        folder
            .ok(&words("ban --store backups/monday.db"))
            .contains("4321")
    );
}

#[test]
#[ignore = "slow"]
fn db_30_reading_never_changes_a_backup_of_an_older_release() {
    for release in ["0cfab71", "084b191"] {
        backup_stays_as_it_is(&released(release));
    }
}

#[test]
fn db_30_reading_never_changes_a_backup_of_this_release() {
    let folder = released("084b191");
    folder.ok(&["migrate"]);
    backup_stays_as_it_is(&folder);
}

#[test]
fn db_30_only_an_outdated_backup_needs_a_temporary_folder() {
    let folder = released("0cfab71");
    let count = |store| {
        let mut program = folder.esker(["count", "--store", store]);
        Done::from(program.env("TMPDIR", folder.path("missing")).output().unwrap())
    };
    folder.ok(&["backup", "old.db"]);
    let failed = count("old.db");
    assert!(
        failed.code == Some(1) && failed.stderr.contains("TMPDIR"),
        "{failed:?}"
    );
    assert_eq!(count("esker.db").code, Some(0));
    folder.ok(&["backup", "new.db"]);
    assert_eq!(count("new.db").code, Some(0));
}

#[test]
fn db_30_a_copy_changes_no_backup_and_resumes_from_a_current_one() {
    let folder = released("084b191");
    folder.ok(&["backup", "old.db"]);
    let before = folder.read("old.db");
    folder.ok(&words("copy --store old.db first.db"));
    assert!(folder.read("old.db") == before);
    assert_eq!(
        folder.ok(&words("export --store first.db")),
        folder.ok(&["export"])
    );

    folder.ok(&["migrate"]);
    folder.ok(&["backup", "new.db"]);
    let copy = words("copy --store new.db second.db");
    let before = folder.read("new.db");
    assert_ne!(folder.json(&copy)["copied"], 0);
    assert_eq!(folder.json(&copy)["copied"], 0);
    assert!(folder.read("new.db") == before);
}

#[test]
fn relay_150_the_backup_of_a_job_database_is_not_taken_for_a_relays() {
    let folder = Folder::new();
    folder.ok(&words("queue enqueue mails hello"));
    folder.ok(&["backup", "jobs.db"]);
    assert_eq!(folder.run(&words("restore --merge jobs.db")).code, Some(2));
    assert!(!folder.ok(&["migrate"]).contains("events"));
    folder.ok(&["restore", "jobs.db"]);

    folder.ok(&["migrate", "--events"]);
    let over_relay = folder.run(&["restore", "jobs.db"]);
    assert!(
        over_relay.code == Some(3) && over_relay.stderr.contains("was a relay's"),
        "{over_relay:?}"
    );
}

#[test]
fn relay_104_a_backup_is_opened_with_the_options_of_its_url() {
    let folder = Folder::new();
    folder.ok(&["migrate", "--events"]);
    folder.ok(&["backup", "saved.db"]);
    for command in ["restore", "restore --merge"] {
        let refused = folder.run(&words(&format!("{command} sqlite:saved.db?readers=0")));
        assert!(
            refused.code == Some(1) && refused.stderr.contains("option readers"),
            "{refused:?}"
        );
        folder.ok(&words(&format!("{command} sqlite:saved.db?readers=1")));
    }
}

#[test]
fn db_30_a_copy_resumes_from_the_same_old_backup_and_from_no_other() {
    let folder = released("084b191");
    folder.ok(&["backup", "old.db"]);
    let copy = words("copy --store old.db moved.db");
    assert_ne!(folder.json(&copy)["copied"], 0);
    // A run that began anew would bring these back.
    assert_ne!(
        folder.json(&words(r#"delete --store moved.db {"kinds":[1]}"#))["deleted"],
        0
    );
    assert_eq!(folder.json(&copy)["copied"], 0);

    Connection::open(folder.path("esker.db"))
        .unwrap()
        .execute_batch("CREATE TABLE later (id)")
        .unwrap();
    folder.ok(&["backup", "later.db"]);
    let refused = folder.run(&words("copy --store later.db moved.db"));
    assert!(
        refused.code == Some(1) && refused.stderr.contains("another state"),
        "{refused:?}"
    );
}

#[test]
fn db_30_a_copy_from_the_backup_of_a_job_database_can_be_repeated() {
    let folder = Folder::new();
    // Another file might be another app's database, so it replaces nothing (CX-15).
    for (backup, code) in [("monday.db", 0), ("tuesday.db", 3)] {
        folder.ok(&words("queue enqueue mails hello"));
        folder.ok(&["backup", backup]);
        let before = folder.read(backup);
        for _ in 0..2 {
            assert_eq!(
                folder.run(&["copy", "--all", "--store", backup, "moved.db"]).code,
                Some(code)
            );
        }
        assert!(folder.read(backup) == before);
        assert_eq!(
            folder.json(&words("stats --store moved.db"))["coordination"]["ready"],
            1
        );
    }
}

#[test]
fn relay_150_restoring_a_job_database_warns_of_bans_only_if_it_had_settings() {
    let folder = Folder::new();
    folder.ok(&words("queue enqueue mails hello"));
    folder.ok(&["backup", "jobs.db"]);
    let warns = |argument| {
        let done = folder.run(&["restore", argument]);
        assert_eq!(done.code, Some(0), "{done:?}");
        done.stderr.contains("are undone")
    };
    assert!(!warns("jobs.db"));
    assert!(!warns("--in-place"));
    folder.ok(&words("ban --kind 7"));
    assert!(warns("jobs.db"));
}

#[tokio::test]
async fn db_30_a_reader_can_listen_to_a_backup() {
    let folder = Folder::new();
    folder.ok(&["migrate"]);
    folder.ok(&["backup", "saved.db"]);
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    let backup = Database::open(&folder.path("saved.db"), options, &[]).unwrap();
    assert!(backup.listen(Channel::new("news".to_owned())).await.is_ok());
    assert!(!folder.path("saved.db-wal").exists());
    backup.close().await;
}
