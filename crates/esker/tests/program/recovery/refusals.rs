//! Starts and restores that would lose data (RELAY-104, 229).

use esker_testing::postgres::Database;
use rustix::process::Signal;

use super::{folder, sign};
use crate::support::{Relay, lines, signal, until};

#[test]
fn relay_104_a_restore_in_place_refuses_beside_a_relay() {
    let folder = folder("");
    let relay = Relay::start(&folder, &[]);
    let refused = folder.run(&["restore", "--in-place"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("is in use by"),
        "{refused:?}"
    );
    folder.ok(&["restore", "--in-place", "--dry-run"]);

    assert!(relay.stop().success());
    folder.ok(&["restore", "--in-place"]);
}

#[test]
fn relay_229_a_relay_that_has_lost_its_file_does_not_start_empty() {
    let folder = folder("");
    folder.pipe(&["import", "-"], &lines(&[sign(1, 1, &[], "kept")]));
    folder.ok(&["backup", "saved.db"]);
    let lose_file = || std::fs::remove_file(folder.path("esker.db")).unwrap();
    let serve = || Relay::of(folder.esker(["serve", "--listen", "127.0.0.1:0"]));

    lose_file();
    let refusal = serve().err().unwrap();
    assert!(
        refusal.contains("esker restore") && refusal.contains("esker.db-seen"),
        "{refusal}"
    );
    let import = folder.pipe(&["import", "-"], b"");
    assert!(import.stderr.contains("esker.db-seen"), "{import:?}");
    assert!(!folder.path("esker.db").exists());
    let report = folder.run(&[
        "doctor",
        "--set",
        &format!("listen=127.0.0.1:{}", crate::support::free_port()),
    ]);
    assert!(report.stdout.contains("esker restore"), "{report:?}");
    folder.ok(&["restore", "saved.db"]);
    assert!(serve().unwrap().stop().success());
    assert!(folder.ok(&["export"]).contains("kept"));

    lose_file();
    std::fs::remove_file(folder.path("esker.db-seen")).unwrap();
    assert!(serve().unwrap().stop().success());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_104_a_restore_in_place_refuses_beside_a_relay_on_postgres() {
    let database = Database::new();
    let folder = folder(&format!("store = '{}'", database.url()));
    let relay = Relay::start(&folder, &[]);
    until(async || relay.has_metric("esker_leader 1")).await;
    let refused = folder.run(&["restore", "--in-place"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("stop all its nodes"),
        "{refused:?}"
    );

    assert!(relay.stop().success());
    folder.ok(&["restore", "--in-place"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_104_a_restore_in_place_refuses_beside_a_frozen_relay() {
    let database = Database::new();
    let folder = folder(&format!("store = '{}'", database.url()));
    let relay = Relay::start(&folder, &[]);
    until(async || relay.has_metric("esker_leader 1")).await;
    signal(&relay.process, Signal::STOP);
    let refused = folder.run(&["restore", "--in-place"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("stop all its nodes"),
        "{refused:?}"
    );

    // Another schema of the database is another store.
    let neighbour = format!("{}?schema=neighbour", database.url());
    folder.ok(&["migrate", "--events", "--store", &neighbour]);
    folder.ok(&["restore", "--in-place", "--store", &neighbour]);
}
