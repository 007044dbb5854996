//! Root's commands for the package's service: the owners of files, and full disks (RELAY-147, 148).

use super::{ANN, PICTURE, serve, upload};
use crate::package::{Machine, SERVICE};

/// A machine with `backup.db` in root's folder, which has two files.
fn with_backup() -> Machine {
    let machine = Machine::new();
    let (folder, relay) = serve("");
    upload(&relay, ANN, PICTURE);
    upload(&relay, ANN, b"another");
    folder.ok(&["backup", machine.0.path("home/backup.db").to_str().unwrap()]);
    machine.sh("chmod -R go= backup.db*");
    machine
}

#[test]
#[ignore = "needs root"]
fn relay_147_restored_and_copied_files_belong_to_the_service_whoever_has_the_backup() {
    let machine = with_backup();
    // A hard link needs one mount.
    machine.sh("mv backup.db* /var/lib");
    for (user, links) in [(0, 1), (7, 1), (SERVICE, 2)] {
        for command in [
            "restore backup.db",
            "copy esker/esker.db --store backup.db",
            "restore backup.db >&2; rm -r esker/*-media; esker restore --merge backup.db",
        ] {
            let done = machine.sh(&format!(
                "cd /var/lib; rm -rf esker/*; chown -R {user} backup.db*; esker {command} >&2; \
                 stat -c '%u %h' esker/esker.db-media/* backup.db-media/*"
            ));
            let expected = [SERVICE, SERVICE, user, user].map(|owner| format!("{owner} {links}\n"));
            assert_eq!(done.stdout, expected.concat(), "{command}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn relay_147_a_merge_leaves_512_mib_free_and_a_full_disk_keeps_no_partial_file() {
    let machine = with_backup();
    machine.sh("esker restore backup.db");
    for (option, size, expected) in [
        ("--merge", "512m", "1 0\n"),
        ("--merge", "513m", "0 2\n"),
        ("", "1m", "0 2\n"),
        ("", "1", "1 1\n"),
    ] {
        let done = machine.sh(&format!(
            "media=/var/lib/esker/esker.db-media; mount -t tmpfs -o size={size},uid={SERVICE} none $media; \
             set +e; esker restore {option} backup.db >&2; echo $? $(ls $media | wc -l)"
        ));
        assert_eq!(done.stdout, expected, "{size}: {done:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn relay_148_files_that_the_service_cannot_read_are_reported_once_with_a_remedy() {
    let machine = with_backup();
    let remedy = format!("chown -R {SERVICE}:{SERVICE} /var/lib/media/");
    machine
        .0
        .write("etc/esker.env", "ESKER_MEDIA_FOLDER=/var/lib/media");
    let done = machine.sh("esker restore backup.db >&2 || echo $?");
    assert_eq!(
        (&*done.stdout, done.stderr.matches(&remedy).count()),
        ("3\n", 1),
        "{done:?}"
    );
    for (change, is_reported) in [
        (&*remedy, false),
        ("chown 0 /var/lib/media/*", true),
        ("chmod g+r /var/lib/media/*", false),
        ("chown 0 /var/lib/media", true),
    ] {
        let done = machine.sh(&format!("{change}; esker check 2>&1 || echo failed"));
        let found = [done.stdout.contains(&remedy), done.stdout.ends_with("failed\n")];
        assert_eq!(found, [is_reported; 2], "{change}: {done:?}");
    }
}
