//! `copy`: all events in another store, while the first one is in use.

use std::io::BufRead as _;

use esker_nostr::{Event, EventFields as _, Keys};
use esker_testing::postgres::Database;
use rustix::process::Signal;

use crate::support::{Client, Folder, Relay, RunningProgram, lines, note, signal, until};

fn notes(from: i64, to: i64) -> Vec<Event> {
    (from..to)
        .map(|n| note(1, 1_700_000_000 + n, &n.to_string()))
        .collect()
}

fn export(folder: &Folder, store: &str) -> String {
    folder.ok(&["query", "{}", "--store", store])
}

#[test]
#[ignore = "needs PostgreSQL; slow"]
fn a_copy_to_postgres_and_back_has_the_same_events() {
    let (database, folder) = (Database::new(), Folder::new());
    let url = database.url();
    folder.write("in.jsonl", lines(&notes(0, 3_000)));
    folder.ok(&["import", "in.jsonl"]);
    assert_eq!(folder.ok(&["copy", &url]), "copied 3000 events, deleted 0\n");
    // The next run copies what has changed since.
    folder.ok(&["delete", r#"{"until":1700000099}"#]);
    folder.write("more.jsonl", lines(&notes(3_000, 3_010)));
    folder.ok(&["import", "more.jsonl"]);
    assert_eq!(folder.ok(&["copy", &url]), "copied 10 events, deleted 100\n");
    assert_eq!(folder.json(&["copy", &url])["copied"], 0);
    folder.ok(&["copy", "back.db", "--store", &url]);
    let all = export(&folder, "esker.db");
    assert_eq!(all.lines().count(), 2_910);
    assert!(all == export(&folder, &url) && all == export(&folder, "back.db"));
    let same = folder.run(&["copy", "./esker.db"]);
    assert!(
        same.code == Some(2) && same.stderr.contains("the same store"),
        "{same:?}"
    );
}

#[tokio::test]
async fn a_relay_can_move_to_another_store_without_losing_an_event() {
    let folder = Folder::new();
    folder.write("in.jsonl", lines(&notes(0, 500)));
    folder.ok(&["import", "in.jsonl"]);
    let relay = Relay::start(&folder, &[]);
    let mut copying = RunningProgram::start(&folder, &["copy", "--follow", "new.db"]);
    let mut client = Client::connect(&relay).await;
    let late = notes(500, 700);
    for (n, event) in late.iter().enumerate() {
        client.publish(event).await;
        assert_eq!(client.next().await.unwrap()[2], true);
        if n % 10 == 0 {
            let id = event.id().to_string();
            let deletion = Keys::from_seed(1).sign(5, event.created_at(), &[vec!["e", &id]], "");
            client.publish(&deletion).await;
            assert_eq!(client.next().await.unwrap()[2], true);
        }
    }
    drop(client);
    assert!(relay.stop().success());
    let all = export(&folder, "esker.db");
    // It has everything soon after the relay has ended.
    until(async || export(&folder, "new.db") == all).await;
    signal(&copying.0, Signal::INT);
    assert_eq!(copying.0.wait().unwrap().code(), Some(0));
    let mut printed = String::new();
    std::io::BufReader::new(copying.0.stdout.take().unwrap())
        .read_line(&mut printed)
        .unwrap();
    // Events that were deleted at once may never have been copied.
    assert!(
        printed.starts_with("copied 7") && printed.contains(" events, deleted "),
        "{printed}"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_14_a_busy_relay_moves_to_postgres_and_back_with_its_events_and_settings() {
    let (database, folder) = (Database::new(), Folder::new());
    let url = database.url();
    folder.write("in.jsonl", lines(&notes(0, 500)));
    folder.ok(&["import", "in.jsonl"]);
    // A store that does not exist yet has none.
    let settings = |store: &str| -> Vec<serde_json::Value> {
        let read = folder.run(&["stream", "read", "relay.settings", "--json", "--store", store]);
        let payload = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["payload"].take();
        read.stdout.lines().map(payload).collect()
    };
    for (from, to, first) in [("esker.db", &*url, 500), (&url, "back.db", 600)] {
        let relay = Relay::start(&folder, &["--store", from]);
        let mut client = Client::connect(&relay).await;
        let copying = RunningProgram::start(&folder, &["copy", "--follow", "--store", from, to]);
        for (index, notes) in notes(first, first + 100).chunks(2).enumerate() {
            let (keys, id, at) = (
                Keys::from_seed(1),
                notes[0].id().to_string(),
                notes[0].created_at(),
            );
            let [deletion, version] = [5, 10_001].map(|kind| keys.sign(kind, at, &[vec!["e", &id]], ""));
            for event in [&notes[0], &version, &notes[1], &deletion] {
                client.offer(event).await.unwrap();
            }
            if index == 25 {
                // The copy runs during the second half at least.
                until(async || settings(to) == settings(from)).await;
            }
        }
        drop(client);
        assert!(relay.stop().success());
        let all = export(&folder, from);
        until(async || export(&folder, to) == all).await;
        // No event follows this change.
        let ban = r#"{"change":{"subject":"kind","entry":"7","value":{"denied":""},"by":"","at":1}}"#;
        folder.ok(&["stream", "publish", "relay.settings", ban, "--store", from]);
        until(async || settings(to) == settings(from)).await;
        assert_eq!(copying.stop(), Some(0));
    }
    assert_eq!(export(&folder, "back.db").lines().count(), 701);
    assert_eq!(settings("back.db").len(), 2, "two bans");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_14_vanished_events_leave_the_destination_while_a_copy_follows() {
    let database = Database::new();
    for to in ["new.db", &database.url()] {
        let folder = Folder::new();
        folder.write("in.jsonl", lines(&notes(0, 300)));
        folder.ok(&["import", "in.jsonl"]);
        folder.ok(&["copy", to]);
        let _copying = RunningProgram::start(
            &folder,
            &["copy", "--follow", to, "-s", "limits.expiry_sweep_secs=1"],
        );
        let request = Keys::from_seed(1).sign(62, 1_700_001_000, &[vec!["relay", "ALL_RELAYS"]], "");
        folder.write("request.jsonl", lines(&[request]));
        folder.ok(&["import", "request.jsonl"]);
        until(async || folder.json(&["stats", "--store", to])["events"] == 1).await;
    }
}
