//! Commands fit the store that they are given: a job database, a backup, or a store that others serve.

mod backups;
mod job_databases;
mod peers;
mod vanish_requests;

use esker_coord::sqlite::rusqlite::Connection;
use esker_testing::postgres::Database;

use crate::support::{Folder, Relay, free_port, words};

fn own_key_cannot_be_banned(store: &str) {
    let folder = Folder::new();
    folder.write("esker.toml", format!("store = '{store}'\nmembers.enabled = true"));
    let relay = Relay::start(&folder, &[]);
    let answer = relay.request("GET / HTTP/1.1\r\nAccept: application/nostr+json", "");
    let document: serde_json::Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    let own = document["self"].as_str().unwrap();
    assert!(relay.stop().success());
    let other = esker_nostr::Keys::from_seed(1).public().to_string();
    folder.ok(&["allow", &other]);
    for rest in [
        "--reason spam",
        "--dry-run",
        "--set members.enabled=false",
        &other,
    ] {
        let refused = folder.run(&words(&format!("ban {rest} {own}")));
        assert!(
            refused.code == Some(2) && refused.stderr.contains("own key"),
            "{rest}: {refused:?}"
        );
    }
    assert_eq!(folder.ok(&["ban"]), "");
    folder.ok(&["ban", &other]);
    assert_eq!(folder.ok(&["count", r#"{"kinds":[13534]}"#]), "1\n");
}

#[test]
fn relay_54_no_command_bans_the_relays_own_key() {
    own_key_cannot_be_banned("esker.db");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_54_no_command_bans_the_relays_own_key_on_postgres() {
    own_key_cannot_be_banned(&Database::new().url());
}

#[test]
fn cx_09_a_refused_connection_names_the_server() {
    let server = format!("127.0.0.1:{}", free_port());
    for command in ["count", "import -", "queue list"] {
        let failed = Folder::new().run(&words(&format!(
            "{command} --store postgres://me:hush@{server}/app"
        )));
        assert_eq!(failed.code, Some(1));
        assert!(
            failed.stderr.contains(&server) && !failed.stderr.contains("hush"),
            "{failed:?}"
        );
    }
}

#[test]
fn db_06_a_backup_into_a_folder_suggests_a_file_that_works() {
    let folder = Folder::new();
    folder.ok(&["migrate"]);
    let refused = folder.run(&["backup", "."]);
    assert_eq!(refused.code, Some(1));
    folder.ok(&[
        "backup",
        refused.stderr.split_once("for example ").unwrap().1.trim(),
    ]);
}

#[test]
fn relay_44_reading_the_settings_adds_no_queues_to_a_file_that_its_url_adopts() {
    let folder = Folder::new();
    Connection::open(folder.path("esker.db"))
        .unwrap()
        .execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE orders (id)")
        .unwrap();
    folder.ok(&words("prune --dry-run --store sqlite:esker.db?adopt=true"));
    assert_eq!(folder.json(&["migrate"])["coord"]["from"], 0);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_29_the_error_for_a_missing_store_names_migrate_on_postgres() {
    let database = Database::new();
    let folder = Folder::new();
    folder.write("esker.toml", format!("store = '{}'", database.url()));
    let failed = folder.run(&["queue", "list"]);
    assert!(
        failed.code == Some(1) && failed.stderr.contains("`esker migrate --store OWNER_URL`"),
        "{failed:?}"
    );
    folder.ok(&["migrate"]);
    folder.ok(&["queue", "list"]);
}
