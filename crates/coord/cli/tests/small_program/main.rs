//! The program `esker-jobs` as a process. The tests of `esker` cover the commands that both programs share.
#![cfg(test)]
#![cfg(unix)]

mod bulk;
mod consumers;
mod doctor;
mod formats;
#[cfg(feature = "postgres")]
mod hosted;
mod metrics;
mod operating;
mod overview;
mod standalone;
mod workflows;

use std::process::{Child, Command, Stdio};

use esker_coord::Store;
use esker_db_sqlite::rusqlite::Connection;
use tempfile::{TempDir, tempdir};

/// The exit code, and both outputs.
fn run(folder: &TempDir, store: Option<&str>, args: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_esker-jobs"));
    command
        .current_dir(folder)
        .args(args)
        .env_remove("ESKER_STORE")
        .envs(store.map(|store| ("ESKER_STORE", store)));
    let done = command.output().unwrap();
    (
        done.status.code().unwrap(),
        String::from_utf8([done.stdout, done.stderr].concat()).unwrap(),
    )
}

/// Starts a command on the folder's `esker.db`, with pipes for its input and both outputs.
fn start(folder: &TempDir, args: &[&str]) -> Child {
    command(folder, args).spawn().unwrap()
}

fn command(folder: &TempDir, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_esker-jobs"));
    command
        .current_dir(folder)
        .args(args)
        .env_remove("ESKER_STORE")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns a folder, and the store in its `esker.db`.
async fn new_store() -> (TempDir, Store) {
    let folder = tempdir().unwrap();
    let path = folder.path().join("esker.db");
    let store = esker_coord::open(path.to_str().unwrap()).await.unwrap();
    (folder, store)
}

fn connect(folder: &TempDir) -> Connection {
    Connection::open(folder.path().join("esker.db")).unwrap()
}
