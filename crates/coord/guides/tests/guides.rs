//! Each program of the guides runs in an empty folder, and prints the output that its guide shows.

#![cfg(unix)]
#![allow(clippy::unwrap_used)]

use std::{process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
    time::timeout,
};

include!(concat!(env!("OUT_DIR"), "/tests.rs"));

async fn check(program: &str, expected: &str, runs_until_signal: bool) {
    let folder = tempfile::tempdir().unwrap();
    let mut child = Command::new(env!("CARGO_BIN_EXE_guide-examples"))
        .arg(program)
        .current_dir(&folder)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut printed = String::new();

    let running = async {
        if runs_until_signal {
            for _ in expected.lines() {
                stdout.read_line(&mut printed).await.unwrap();
            }
            let kill = format!("kill {}", child.id().unwrap());
            Command::new("sh").args(["-c", &kill]).status().await.unwrap();
        }
        stdout.read_to_string(&mut printed).await.unwrap();
        child.wait().await.unwrap()
    };
    let status = timeout(Duration::from_mins(2), running).await;

    assert_eq!(printed, expected);
    assert!(status.expect("the example hangs").success());
}
