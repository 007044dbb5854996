//! The relay under its systemd unit (RELAY-79).

use std::{
    io::BufReader,
    net::TcpListener,
    os::unix::net::UnixDatagram,
    process::{Command, Stdio},
    time::Duration,
};

use crate::support::{Folder, RunningProgram, free_port, wait_for_line, words};

const SERVE: &str = "serve --listen 127.0.0.1:0";

/// Starts a command, and returns it with the messages that systemd would get.
fn start(folder: &Folder, line: &str, store: &str) -> (RunningProgram, impl Iterator<Item = String>) {
    let manager = UnixDatagram::bind(folder.path("notify")).unwrap();
    manager.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    let mut command = folder.esker(words(&format!("--store {store} {line}")));
    command
        .env("NOTIFY_SOCKET", folder.path("notify"))
        .stderr(Stdio::piped());
    let messages = std::iter::repeat_with(move || {
        let mut message = [0; 1000];
        let length = manager.recv(&mut message).unwrap();
        String::from_utf8(message[..length].to_vec()).unwrap()
    });
    (RunningProgram(command.spawn().unwrap()), messages.take(20))
}

#[test]
#[ignore = "slow"]
fn relay_79_a_blocked_start_asks_for_more_time_until_it_is_ready() {
    let folder = Folder::new();
    // Reading this file blocks the starting thread, as a migration does.
    assert!(
        Command::new("mkfifo")
            .arg(folder.path("other.toml"))
            .status()
            .unwrap()
            .success()
    );
    folder.write("esker.toml", "[[host]]\nconfig = 'other.toml'");
    let (mut relay, mut messages) = start(&folder, SERVE, "memory:");
    let is_report = |text: &String| text.starts_with("EXTEND_TIMEOUT_USEC=120000000\nSTATUS=still starting");
    assert_eq!(messages.by_ref().take(2).filter(is_report).count(), 2);
    wait_for_line(
        &mut BufReader::new(relay.0.stderr.as_mut().unwrap()),
        "still starting",
    );
    folder.write(
        "other.toml",
        "store = 'memory:'\nrelay.url = 'ws://other.localhost'",
    );
    let rest: Vec<_> = messages.skip_while(is_report).take(2).collect();
    assert_eq!(rest, ["STATUS=\n", "READY=1\n"]);
}

#[test]
fn relay_79_the_status_names_the_step_that_takes_long() {
    let folder = Folder::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = format!(
        "postgres://me@{}/db?connect_timeout=100",
        silent.local_addr().unwrap()
    );
    let (_relay, mut messages) = start(&folder, SERVE, &store);
    assert!(messages.any(|message| message.ends_with("connecting to the database, or migrating it\n")));
}

#[test]
fn relay_79_the_unit_lets_a_plugin_in_node_run() {
    let unit = include_str!("../../../../packaging/esker.service");
    let value = |key| unit.lines().find_map(|line| line.strip_prefix(key));
    assert_eq!(value("SystemCallFilter="), Some("@system-service @pkey"));
    assert_eq!(value("SystemCallErrorNumber="), Some("EPERM"));
    // A just-in-time compiler needs such memory.
    assert_eq!(value("MemoryDenyWriteExecute="), None);
}

#[test]
fn relay_48_a_worker_that_waits_for_its_database_tells_systemd() {
    let store = format!("postgres://me@127.0.0.1:{}/db", free_port());
    for line in ["queue work mails --exec true", "schedule run", "stream tail news"] {
        let folder = Folder::new();
        let (_worker, mut messages) = start(&folder, line, &store);
        let message = messages.next().unwrap();
        assert!(message.contains("STATUS=waiting for the database"), "{message}");
    }
}
