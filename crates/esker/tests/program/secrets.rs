//! What the program must not print: secrets, and characters that control a terminal.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read as _},
};

use esker_testing::postgres::Database;
use rustix::{
    fs::{Mode, OFlags, open},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};

use crate::support::{Folder, Relay, lines, note, signal};

const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";

#[test]
fn relay_41_no_error_repeats_a_secret_key_or_a_password() {
    let folder = Folder::new();
    folder.ok(&["import", "-"]);
    folder.write("key.toml", format!("[policy]\nallowed_authors = '{NSEC}'"));
    folder.write("url.toml", "store = 'postgres:me:my hunter2@db/app'");
    let (filter, set) = (
        format!(r#"{{"authors":["{NSEC}"]}}"#),
        format!("relay.pubkey={NSEC}"),
    );
    for args in [
        &["config", "--config", "key.toml"][..],
        &["config", "--config", "url.toml"],
        &["config", "--set", &set],
        &["config", "--set", &set.replace("pubkey", "contact")],
        &["query", &filter],
        &["ban", NSEC],
        &["role", "grant", NSEC, "admin"],
        &["stats", NSEC],
        &["stats", "postgres://me:hunter2@127.0.0.1:1/app"],
        &["stats", "--store", "postgres://me:a?hunter2@127.0.0.1:1/app"],
        &["stats", "--store", "postgres://me:a@b?hunter2@127.0.0.1:1/app"],
    ] {
        let done = folder.run(args);
        let printed = format!("{}{}", done.stdout, done.stderr);
        assert!(
            done.code != Some(0) && !printed.contains(&NSEC[5..20]) && !printed.contains("hunter2"),
            "{args:?}: {printed}"
        );
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_41_the_log_has_no_password() {
    let (folder, database) = (Folder::new(), Database::new());
    let url = format!("{}?password=hunter2", database.url());
    let (mut relay, mut log) = (Relay::start(&folder, &["--store", &url]), String::new());
    signal(&relay.process, rustix::process::Signal::TERM);
    relay.stderr.read_to_string(&mut log).unwrap();
    assert!(log.contains(database.name()) && !log.contains("hunter2"), "{log}");
}

#[test]
fn relay_42_a_terminal_gets_escapes_and_a_pipe_the_exact_event() {
    let (folder, event) = (Folder::new(), note(1, 1, "\u{9b}2J\u{202e}"));
    folder.write("in.jsonl", lines([&event]));
    folder.ok(&["import", "in.jsonl"]);
    for command in [&["query", "{}"][..], &["export"]] {
        assert!(folder.ok(command).as_bytes() == lines([&event]));
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&terminal).unwrap();
        unlockpt(&terminal).unwrap();
        let name = ptsname(&terminal, Vec::new()).unwrap();
        let screen = open(name.as_c_str(), OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
        let status = folder.esker(command).stdout(screen.try_clone().unwrap()).status();
        assert!(status.unwrap().success());
        let mut shown = String::new();
        BufReader::new(File::from(terminal))
            .read_line(&mut shown)
            .unwrap();
        assert!(shown.contains(r"\u009b2J\u202e"), "{shown}");
    }
}
