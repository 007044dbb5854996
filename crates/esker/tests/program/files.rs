//! The store's file: backups, copies, removals, read-only folders, and the port that only one store may have.

use std::{
    fs,
    io::Read as _,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
};

use crate::support::{Client, Folder, Relay, lines, note, wait_for_line};

fn store_one(folder: &Folder) {
    folder.write("in.jsonl", lines([&note(1, 1_700_000_000, "one")]));
    folder.ok(&["import", "in.jsonl"]);
}

fn mode(folder: &Folder, name: &str) -> u32 {
    fs::metadata(folder.path(name)).unwrap().permissions().mode() & 0o777
}

#[tokio::test]
async fn db_06_a_backup_of_a_serving_relay_is_a_store() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect(&relay).await;
    for n in 0..20 {
        client.publish(&note(1, 1_700_000_000 + n, "kept")).await;
        assert_eq!(client.next().await.unwrap()[2], true);
    }
    folder.ok(&["queue", "enqueue", "mails", "ada"]);
    assert!(folder.ok(&["backup", "copy.db"]).starts_with("copied "));
    client.publish(&note(2, 1_700_000_000, "later")).await;
    assert_eq!(client.next().await.unwrap()[2], true);
    assert_eq!(folder.ok(&["count", "--store", "copy.db"]).trim(), "20");
    assert!(
        folder
            .ok(&["queue", "list", "--store", "copy.db"])
            .contains("mails")
    );
    assert_eq!(mode(&folder, "copy.db"), 0o600);

    let again = folder.run(&["backup", "copy.db"]);
    assert_eq!(again.code, Some(1), "{again:?}");
    assert!(again.stderr.contains("copy.db already exists"), "{again:?}");
    assert_eq!(
        folder.run(&["backup", "x", "--store", "postgres://h/d"]).code,
        Some(2)
    );
}

#[tokio::test]
async fn db_01_a_relay_whose_log_is_removed_ends_and_loses_nothing() {
    let folder = Folder::new();
    let mut relay = Relay::start(&folder, &[]);
    let mut client = Client::connect(&relay).await;
    client.publish(&note(1, 1_700_000_000, "kept")).await;
    assert_eq!(client.next().await.unwrap()[2], true);
    fs::remove_file(folder.path("esker.db-wal")).unwrap();
    drop(client);
    assert_eq!(relay.process.wait().unwrap().code(), Some(1));
    let mut log = String::new();
    relay.stderr.read_to_string(&mut log).unwrap();
    assert!(
        log.contains("esker.db-wal was replaced or removed while the store was open"),
        "{log}"
    );
    assert_eq!(folder.ok(&["count"]).trim(), "1");
}

#[tokio::test]
async fn db_62_a_copy_of_a_busy_store_can_be_read_and_is_not_served() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect(&relay).await;
    // Until a copy meets a commit that is only in the log.
    let refused = loop {
        client.publish(&note(1, 1_700_000_000, "newest")).await;
        assert_eq!(client.next().await.unwrap()[2], true);
        let copied = Command::new("cp")
            .args([folder.path("esker.db"), folder.path("copy.db")])
            .status();
        assert!(copied.unwrap().success());
        let done = folder.run(&["delete", "{\"kinds\":[9]}", "--store", "copy.db"]);
        if done.code != Some(0) {
            break done;
        }
    };
    assert!(refused.stderr.contains("the newest writes to"), "{refused:?}");
    let read = folder.run(&["count", "--store", "copy.db"]);
    assert_eq!(read.code, Some(0), "{read:?}");
    assert!(read.stderr.contains("the newest writes are missing"), "{read:?}");
    let accept = ["--set", "sqlite.accept_missing_log=true"];
    folder.ok(&[&["delete", "{\"kinds\":[9]}", "--store", "copy.db"][..], &accept].concat());
    folder.ok(&["delete", "{\"kinds\":[9]}", "--store", "copy.db"]);
}

#[test]
fn db_07_reading_commands_work_where_nothing_can_be_written() {
    let folder = Folder::new();
    store_one(&folder);
    let readable = folder.path("readable");
    fs::create_dir(&readable).unwrap();
    fs::rename(folder.path("esker.db"), readable.join("esker.db")).unwrap();
    let before = fs::metadata(readable.join("esker.db"))
        .unwrap()
        .modified()
        .unwrap();
    fs::set_permissions(&readable, fs::Permissions::from_mode(0o555)).unwrap();
    for args in [&["count"][..], &["export"], &["query", "{}"], &["stats"]] {
        let command = folder.esker([args, &["--store", "readable/esker.db"]].concat());
        let done = without_privileges(&command).output().unwrap();
        assert!(done.status.success(), "{args:?}: {done:?}");
    }
    fs::set_permissions(&readable, fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(fs::read_dir(&readable).unwrap().count(), 1);
    assert_eq!(
        fs::metadata(readable.join("esker.db"))
            .unwrap()
            .modified()
            .unwrap(),
        before
    );
}

#[test]
fn db_62_an_incomplete_copy_in_a_read_only_folder_is_read_with_a_warning() {
    let folder = Folder::new();
    store_one(&folder);
    let whole = fs::read(folder.path("esker.db")).unwrap();
    let with_log_mark = [&whole[..], &[0]].concat();

    let copies = folder.path("copies");
    fs::create_dir(&copies).unwrap();
    fs::write(copies.join("whole.db"), whole).unwrap();
    fs::write(copies.join("incomplete.db"), with_log_mark).unwrap();
    fs::set_permissions(&copies, fs::Permissions::from_mode(0o555)).unwrap();

    for (store, warns) in [("copies/whole.db", false), ("copies/incomplete.db", true)] {
        let command = folder.esker(["count", "--store", store]);
        let done = without_privileges(&command).output().unwrap();
        let log = String::from_utf8_lossy(&done.stderr);

        assert_eq!(done.stdout, b"1\n", "{done:?}");
        assert_eq!(log.contains("the newest writes are missing"), warns, "{done:?}");
    }
    fs::set_permissions(&copies, fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn db_62_check_and_backup_fail_for_an_incomplete_copy_unless_its_loss_is_accepted() {
    let relay_folder = Folder::new();
    store_one(&relay_folder);
    let jobs_folder = Folder::new();
    jobs_folder.ok(&["queue", "enqueue", "emails", "{}"]);

    for folder in [relay_folder, jobs_folder] {
        let whole = fs::read(folder.path("esker.db")).unwrap();
        fs::write(folder.path("incomplete.db"), [&whole[..], &[0]].concat()).unwrap();
        fs::write(folder.path("whole.db"), whole).unwrap();

        let done = folder.run(&["check", "--store", "incomplete.db"]);
        assert_eq!(done.code, Some(1), "{done:?}");
        assert!(done.stdout.contains("file: the newest writes to"), "{done:?}");

        let accept = "sqlite.accept_missing_log=true";
        folder.ok(&["check", "--store", "incomplete.db", "--set", accept]);
        folder.ok(&["check", "--store", "whole.db"]);

        let backup = ["backup", "saved.db", "--store", "incomplete.db"];
        let refused = folder.run(&backup);
        assert!(
            refused.code == Some(1) && refused.stderr.contains("restore --in-place"),
            "{refused:?}"
        );
        assert!(!folder.path("saved.db").exists());
        folder.ok(&[&backup[..], &["--set", accept]].concat());
    }
}

#[test]
fn db_62_the_command_in_the_error_restores_a_whole_copy_and_refuses_a_damaged_one() {
    let relay_folder = Folder::new();
    store_one(&relay_folder);
    relay_folder.ok(&["queue", "enqueue", "emails", "{}"]);
    let jobs_folder = Folder::new();
    jobs_folder.ok(&["queue", "enqueue", "emails", "{}"]);

    for (folder, warning) in [
        (relay_folder, "log are lost; this file has 1 event"),
        (jobs_folder, "log are lost\n"),
    ] {
        let mut copy = [&folder.read("esker.db")[..], &[0; 513]].concat();
        folder.write("copy.db", &copy);
        let enqueue = ["queue", "enqueue", "emails", "{}", "--store", "copy.db"];
        let refused = folder.run(&enqueue);
        let mut quoted = refused.stderr.split('`');
        let command = quoted
            .find_map(|text| text.strip_prefix("esker restore "))
            .unwrap();
        let restore: Vec<_> = ["restore"].into_iter().chain(command.split(' ')).collect();

        folder.ok(&[&restore[..], &["--dry-run"]].concat());
        assert!(folder.read("copy.db") == copy);
        let restored = folder.run(&restore);
        assert_eq!(restored.code, Some(0), "{restored:?}");
        assert!(
            restored.stdout.contains("offsets and fences jump ahead"),
            "{restored:?}"
        );
        assert!(restored.stderr.contains(warning), "{restored:?}");
        folder.ok(&enqueue);
        folder.ok(&["check", "--store", "copy.db"]);

        // The pages of the jobs are not those that opening reads.
        let jobs = copy
            .chunks_mut(4096)
            .filter(|page| page.windows(6).any(|text| text == b"emails"));
        jobs.for_each(|page| page.fill(0));
        folder.write("copy.db", &copy);
        let refused = folder.run(&restore);
        assert!(
            refused.stderr.contains("is damaged without its write-ahead log"),
            "{refused:?}"
        );
        assert!(refused.code == Some(1) && folder.read("copy.db") == copy);
    }
}

#[test]
fn db_61_a_crash_of_an_older_release_between_its_mark_and_its_commit_is_not_a_missing_log() {
    for log_bytes in [0, 32, 9000] {
        let folder = Folder::new();
        store_one(&folder);
        folder.write("esker.db", [&folder.read("esker.db")[..], &[0]].concat());
        folder.write("esker.db-wal", vec![0; log_bytes]);

        assert_eq!(folder.ok(&["count"]).trim(), "1");
        for command in [&["check"][..], &["delete", "{\"kinds\":[9]}"], &["check"]] {
            let done = folder.run(command);
            assert_eq!(done.code, Some(0), "{log_bytes} bytes: {done:?}");
        }
    }
}

/// The same command for a user who must obey the permissions of files, which root need not.
fn without_privileges(command: &Command) -> Command {
    let mut obeying = Command::new("setpriv");
    if rustix::process::geteuid().is_root() {
        obeying.arg("--bounding-set=-dac_override");
    }
    obeying.arg(command.get_program()).args(command.get_args());
    obeying.current_dir(command.get_current_dir().unwrap());
    obeying
}

#[test]
fn db_04_new_stores_and_exports_are_readable_by_their_owner_alone() {
    let folder = Folder::new();
    store_one(&folder);
    folder.ok(&["export", "out.jsonl"]);
    assert_eq!(
        (mode(&folder, "esker.db"), mode(&folder, "out.jsonl")),
        (0o600, 0o600)
    );
    let again = folder.run(&["export", "out.jsonl"]);
    assert_eq!(again.code, Some(2), "{again:?}");
    assert!(again.stderr.contains("--overwrite"), "{again:?}");
    folder.ok(&["export", "out.jsonl", "--overwrite"]);
}

#[tokio::test]
async fn relay_12_only_processes_with_the_same_store_share_a_port() {
    let folder = Folder::new();
    let first = Relay::start(&folder, &[]);
    let address = first.address().to_owned();
    let other = folder.run(&["serve", "--listen", &address, "--store", "other.db"]);
    assert_eq!((other.code, other.stdout.as_str()), (Some(1), ""), "{other:?}");
    assert!(
        other.stderr.contains("choose another port with --listen"),
        "{other:?}"
    );
    assert_eq!(other.stderr.lines().count(), 1, "{other:?}");
    assert!(!folder.path("other.db").exists());

    let mut second = folder
        .esker(["serve", "--listen", &address, "--store", "./esker.db"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut stdout = std::io::BufReader::new(second.stdout.take().unwrap());
    wait_for_line(&mut stdout, &format!("listening on ws://{address}"));
    // The second serves alone, and a third may join it.
    assert_eq!(first.stop().code(), Some(0));
    let mut third = folder
        .esker(["serve", "--listen", &address])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut stdout = std::io::BufReader::new(third.stdout.take().unwrap());
    wait_for_line(&mut stdout, "listening on");
    for process in [&mut second, &mut third] {
        process.kill().unwrap();
        process.wait().unwrap();
    }
}

#[test]
fn a_command_names_a_store_that_does_not_exist_and_one_that_it_creates() {
    let folder = Folder::new();
    let missing = folder.run(&["count", "--store", "none.db"]);
    assert_eq!(missing.code, Some(1));
    assert_eq!(missing.stderr, "error: there is no store at none.db\n");
    assert!(folder.run(&["count"]).stderr.contains("specify one with --store"));
    folder.write("in.jsonl", lines([&note(1, 1_700_000_000, "one")]));
    let created = folder.run(&["import", "in.jsonl"]);
    assert!(
        created.stderr.contains("created a new store at esker.db"),
        "{created:?}"
    );
    assert!(!folder.run(&["import", "in.jsonl"]).stderr.contains("created"));
}

#[tokio::test]
async fn db_08_a_store_cannot_be_opened_by_two_names() {
    let folder = Folder::new();
    store_one(&folder);
    fs::hard_link(folder.path("esker.db"), folder.path("other.db")).unwrap();
    let relay = Relay::start(&folder, &[]);
    for command in [&["count"][..], &["import", "in.jsonl"]] {
        let refused = folder.run(&[command, &["--store", "other.db"]].concat());
        assert_eq!(refused.code, Some(1), "{refused:?}");
        assert!(
            refused.stderr.contains("is already open under another name"),
            "{refused:?}"
        );
    }
    assert!(relay.stop().success());
    assert_eq!(folder.ok(&["count", "--store", "other.db"]).trim(), "1");
}

#[test]
fn an_export_does_not_take_a_filter_for_its_file() {
    let (folder, filter) = (Folder::new(), r#"{"kinds":[7]}"#);
    store_one(&folder);
    for name in [filter, "{}", r#" [ {"kinds":[7]} ]"#, r#"{"limit":7"#] {
        let refused = folder.run(&["export", name]);
        assert_eq!(refused.code, Some(2), "{refused:?}");
        assert!(refused.stderr.contains("put --filter before"), "{refused:?}");
        assert!(!folder.path(name).exists());
    }
    folder.ok(&["export", "{date}.jsonl"]);
    folder.ok(&["export", &format!("./{filter}")]);
    assert!(folder.path(filter).exists());
}

#[test]
fn an_export_does_not_replace_a_store() {
    let folder = Folder::new();
    store_one(&folder);
    std::os::unix::fs::symlink("esker.db", folder.path("link")).unwrap();
    for name in ["esker.db", "link"] {
        let refused = folder.run(&["export", "--overwrite", name]);
        assert_eq!(refused.code, Some(2), "{refused:?}");
        assert!(refused.stderr.contains("would destroy it"), "{refused:?}");
    }
    assert_eq!(folder.ok(&["count"]).trim(), "1");
}
