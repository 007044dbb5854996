//! A private store that is used without its configuration (RELAY-231).

use esker_nostr::Keys;
use esker_testing::postgres::Database;
use rustix::process::Signal;
use serde_json::json;

use super::{folder, health, key, offer, sign};
use crate::support::{Client, Folder, Relay, signal, until, wait_for_line};

const OWNER: u64 = 1;
const MEMBER: u64 = 2;
const FRIEND: u64 = 3;
const STRANGER: u64 = 4;

/// Serves a note under a configuration, and then removes that.
async fn served_once(configuration: &str) -> Folder {
    let folder = folder(configuration);
    let relay = Relay::start(&folder, &[]);
    offer(&relay, &[sign(OWNER, 1, &[], "ours")]).await;
    assert!(relay.stop().success());
    folder.write("esker.toml", "");
    folder
}

fn family() -> String {
    let [owner, member, friend] = [OWNER, MEMBER, FRIEND].map(key);
    format!(
        "relay.pubkey = '{owner}'\npolicy.readers = 'allowed'\npolicy.allowed_authors = '{member}'\n\
         [[group]]\nname = 'friends'\nauthors = '{friend}'\nwrite = 'allow'"
    )
}

/// Whether the owner, the member, the friend and the stranger get the note.
async fn readers(relay: &Relay) -> [bool; 4] {
    let mut readers = [false; 4];
    for (reads, person) in readers.iter_mut().zip([OWNER, MEMBER, FRIEND, STRANGER]) {
        let mut client = Client::connect_as(relay, &Keys::from_seed(person)).await;
        client.send(&json!(["REQ", "notes", { "kinds": [1] }])).await;
        *reads = client.next().await.unwrap()[0] == "EVENT";
    }
    readers
}

async fn assert_closed(folder: &Folder, args: &[&str]) {
    let relay = Relay::start(folder, args);
    assert_eq!(readers(&relay).await, [true, true, true, false]);
    let mut stranger = Client::connect(&relay).await;
    assert!(stranger.offer(&sign(STRANGER, 1, &[], "")).await.is_err());
    assert_eq!(health(&relay, "access")["status"], "warning");
    assert!(relay.stop().success());
}

#[tokio::test]
async fn relay_231_a_closed_store_stays_closed_through_restarts_a_restore_and_a_merge() {
    let folder = served_once(&family()).await;
    for _start in 0..2 {
        assert_closed(&folder, &[]).await;
    }

    folder.ok(&["backup", "saved.db"]);
    let saved = folder.path("saved.db");
    let new = Folder::new();
    let restored = new.run(&["restore", saved.to_str().unwrap()]);
    assert!(
        restored.code == Some(0) && !restored.stderr.contains("more open"),
        "{restored:?}"
    );
    assert_closed(&new, &[]).await;

    let merged = Folder::new();
    merged.pipe(&["import", "-"], b"");
    merged.ok(&["restore", "--merge", saved.to_str().unwrap()]);
    assert_closed(&merged, &[]).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_231_a_copy_on_postgres_stays_closed() {
    let (folder, database) = (served_once(&family()).await, Database::new());
    folder.ok(&["copy", &database.url()]);
    assert_closed(&folder, &["--store", &database.url()]).await;
}

#[tokio::test]
async fn relay_231_only_the_key_or_an_operator_opens_a_store_and_it_then_stays_open() {
    let folder = served_once(&family()).await;
    let relay = Relay::start(&folder, &["--set", "policy.readers=all"]);
    assert_eq!(readers(&relay).await, [true; 4]);
    assert!(relay.stop().success());
    assert_eq!(readers(&Relay::start(&folder, &[])).await, [true; 4]);

    let folder = served_once(&family()).await;
    folder.ok(&["allow", "--readers", "all"]);
    let relay = Relay::start(&folder, &[]);
    assert_eq!(readers(&relay).await, [true; 4]);
    assert!(health(&relay, "access").is_null());
}

#[tokio::test]
async fn relay_231_a_reload_keeps_the_limit_and_can_still_remove_an_author() {
    let folder = folder(&family());
    let mut relay = Relay::start(&folder, &[]);
    offer(&relay, &[sign(OWNER, 1, &[], "ours")]).await;
    for (configuration, expected) in [
        (String::new(), [true, true, true, false]),
        (
            format!("policy.allowed_authors = '{}'", key(MEMBER)),
            [false, true, false, false],
        ),
        (
            format!("relay.pubkey = '{}'", key(OWNER)),
            [true, false, false, false],
        ),
        ("policy.readers = 'all'".to_owned(), [true; 4]),
    ] {
        folder.write("esker.toml", configuration);
        signal(&relay.process, Signal::HUP);
        wait_for_line(&mut relay.stderr, "the configuration was reloaded");
        assert_eq!(readers(&relay).await, expected);
    }
}

#[tokio::test]
async fn relay_231_a_list_of_readable_kinds_stays() {
    let folder = served_once("policy.read_kinds = [0]").await;
    for (args, answer) in [(&[][..], "CLOSED"), (&["--set", "policy.read_kinds="], "EVENT")] {
        let relay = Relay::start(&folder, args);
        let mut client = Client::connect(&relay).await;
        client.send(&json!(["REQ", "notes", { "kinds": [1] }])).await;
        assert_eq!(client.next().await.unwrap()[0], answer);
    }
}

#[tokio::test]
async fn relay_231_a_limit_that_cannot_be_applied_stops_the_start_until_it_is_lifted() {
    for (limit, name, lifting) in [
        (
            "policy.read_plugin = 'cat'",
            "a read plugin",
            "policy.read_plugin=",
        ),
        (
            "events.private_kinds = [4, 44]",
            "the private kind 44",
            "events.private_kinds=4",
        ),
        (
            "events.private_app_data = true",
            "the private kind 30078",
            "events.private_app_data=false",
        ),
    ] {
        let folder = served_once(limit).await;
        let refusal = Relay::of(folder.esker(["serve", "--listen", "127.0.0.1:0"]))
            .err()
            .unwrap();
        let line = lifting.split('=').next().unwrap();
        assert!(refusal.contains(name) && refusal.contains(line), "{refusal}");
        let doctor = ["doctor", "--set", "listen=127.0.0.1:0"];
        let predicted = folder.run(&doctor);
        assert!(
            predicted.code == Some(1) && predicted.stdout.contains("would not start"),
            "{predicted:?}"
        );
        let lifted = folder.run(&[&doctor[..], &["--set", lifting]].concat());
        assert!(!lifted.stdout.contains("would not start"), "{lifted:?}");

        let relay = Relay::start(&folder, &["--set", lifting]);
        assert!(health(&relay, "access").is_null());
        assert!(relay.stop().success());
        assert!(Relay::start(&folder, &[]).stop().success());
    }
}

#[tokio::test]
async fn relay_231_a_sync_uploads_nothing_that_the_store_keeps_private() {
    for configuration in [family(), "events.private_kinds = [1]".to_owned()] {
        let (folder, public) = (served_once(&configuration).await, Folder::new());
        let relay = Relay::start(&public, &[]);
        folder.run(&["sync", "--direction", "up", &relay.url]);
        assert_eq!(public.ok(&["export"]), "");

        let open = ["--set", "policy.readers=all", "--set", "events.private_kinds=4"];
        folder.ok(&[&["sync", "--direction", "up", &relay.url][..], &open].concat());
        until(async || public.ok(&["export"]).contains("ours")).await;
    }
}
