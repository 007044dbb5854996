//! The commands for what the console does, on both engines, with and without a running relay.

use esker_events_api::Clock;
use esker_nostr::{Event, EventFields as _, Keys, nip19};
use esker_testing::postgres::Database;
use rustix::process::Signal;
use serde_json::json;

use crate::support::{Client, Folder, Relay, lines, note, signal, until, wait_for_line};

fn npub(person: u64) -> String {
    nip19::npub(Keys::from_seed(person).public())
}

/// A store with three notes of the person 1, and one of the person 2.
fn prepared(store: &str) -> (Folder, Vec<Event>) {
    let folder = Folder::new();
    folder.write("esker.toml", format!("store = '{store}'\n"));
    let events = vec![note(1, 1, "a"), note(1, 2, "b"), note(1, 3, "c"), note(2, 4, "d")];
    folder.write("in.jsonl", lines(&events));
    folder.ok(&["import", "in.jsonl"]);
    (folder, events)
}

fn number(made: &serde_json::Value) -> String {
    made["change"].to_string()
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_44_a_ban_is_undone_or_purged_whether_or_not_a_relay_runs() {
    let [first, second] = [Database::new(), Database::new()];
    for (store, runs) in [
        ("esker.db", false),
        ("esker.db", true),
        (&*first.url(), false),
        (&*second.url(), true),
    ] {
        let ((folder, events), sister) = (prepared(store), npub(1));
        let relay = runs.then(|| Relay::start(&folder, &[]));
        let all = folder.ok(&["export"]);
        let sorted = |text: &str| {
            text.lines()
                .map(str::to_owned)
                .collect::<std::collections::BTreeSet<_>>()
        };
        assert_eq!(folder.json(&["ban", &sister, "--dry-run"])["would_hide"], 3);
        let banned = folder.ok(&["ban", &sister, "--reason", "a slip"]);
        assert_eq!(
            banned,
            format!("change 1: banned {sister} (a slip); 3 events hidden\n")
        );
        let stats = folder.json(&["stats"]);
        assert_eq!((&stats["events"], &stats["quarantined"]), (&json!(1), &json!(3)));
        assert_eq!(folder.ok(&["ban"]), format!("{sister}\ta slip\n"));
        if let Some(relay) = &relay {
            let mut client = Client::connect(relay).await;
            until(async || client.offer(&events[0]).await.is_err()).await;
        }
        assert!(folder.ok(&["undo", "1"]).ends_with("; 3 events restored\n"));
        assert_eq!(sorted(&folder.ok(&["export"])), sorted(&all));

        // An id in hexadecimal means the event that has it.
        let ban = number(&folder.json(&["ban", &events[3].id().to_string()]));
        let asked = folder.run(&["purge", &ban]);
        assert!(
            asked.code == Some(2) && asked.stderr.contains("1 event forever"),
            "{asked:?}"
        );
        assert_eq!(folder.json(&["purge", &ban, "--yes"])["events"], 1);
        assert_eq!(
            folder.json(&["ban", "--lift", &nip19::note(events[3].id())])["events"],
            0
        );
        assert_eq!(folder.json(&["changes"]).as_array().unwrap().len(), 5);
        folder.ok(&["check"]);
    }
}

#[test]
fn relay_44_a_repeated_command_finishes_what_was_interrupted() {
    let ((folder, events), sister) = (prepared("esker.db"), npub(1));
    // This is all that a command leaves if it is killed at once.
    let interrupted = |value| {
        let change = json!({ "subject": "author", "entry": events[0].pubkey().to_string(), "value": value, "by": "", "at": Clock::system().now() });
        folder.ok(&[
            "stream",
            "publish",
            "relay.settings",
            &json!({ "change": change }).to_string(),
        ]);
    };
    interrupted(json!({ "denied": "" }));
    folder.ok(&["ban", &sister]);
    assert_eq!(folder.ok(&["count"]), "1\n");
    assert_eq!(
        folder.ok(&["delete", "--id", &events[0].id().to_string()]),
        "deleted 1\n"
    );
    interrupted(json!(null));
    assert_eq!(folder.json(&["ban", "--lift", &sister])["events"], 2);
}

#[test]
fn relay_44_a_mistake_changes_nothing() {
    let (folder, _) = prepared("esker.db");
    let (owner, other) = (format!("relay.pubkey={}", npub(9)), npub(1));
    for (args, code, reason) in [
        (&["ban", &other, "npub1wrong"][..], 2, "public key"),
        (&["ban", &other, &npub(9), "--set", &owner], 2, "operator"),
        (&["ban", "127.0.0.1"], 2, "this machine"),
        (&["ban", "7"], 2, "--kind 7"),
        (&["ban", "--reason", "spam"], 2, "name an author"),
        (&["ban", "--lift", &other], 1, "no operator has banned"),
        (&["role", "grant", &other, "chief"], 2, "`chief`"),
        (&["undo", "1"], 2, "no change 1"),
        (&["purge", "1", "--yes"], 2, "not a ban"),
        (&["ban", &other, "--store", "typo.db"], 1, "no store"),
        (
            &["stream", "trim", "relay.settings", "1000"],
            2,
            "cannot be trimmed",
        ),
        (&["serve", "--url", "wss://relay.example/admin"], 2, "console"),
    ] {
        let done = folder.run(args);
        assert!(
            done.code == Some(code) && done.stderr.contains(reason),
            "{args:?}: {done:?}"
        );
    }
    assert_eq!(
        (folder.json(&["changes"]), folder.ok(&["count"])),
        (json!([]), "4\n".into())
    );
}

#[tokio::test]
async fn relay_44_commands_close_a_running_relay_and_appoint_its_operators() {
    let (folder, _) = prepared("esker.db");
    let relay = Relay::start(&folder, &[]);
    let reads = async |person| {
        let mut client = Client::connect_as(&relay, &Keys::from_seed(person)).await;
        client.send(&json!(["COUNT", "all", {}])).await;
        client.next().await.unwrap()[0] == "COUNT"
    };
    folder.ok(&["allow", &npub(1), "--readers", "allowed", "--writers", "allowed"]);
    until(async || !reads(2).await).await;
    assert!(
        reads(1).await
            && Client::connect(&relay)
                .await
                .offer(&note(2, 9, ""))
                .await
                .is_err()
    );
    for args in [
        ["create", "scribe", "--description=Names"],
        ["grant", "scribe", "changerelayname"],
        ["grant", &npub(2), "scribe"],
    ] {
        folder.ok(&[&["role"][..], &args].concat());
    }
    let (roles, deleted) = (
        folder.ok(&["role", "list"]),
        number(&folder.json(&["role", "delete", "scribe"])),
    );
    assert!(!folder.ok(&["role", "list"]).contains("scribe"));
    folder.ok(&["undo", &deleted]);
    assert!(
        roles.contains("granted scribe to npub1") && folder.ok(&["role", "list"]) == roles,
        "{roles}"
    );
    until(async || reads(2).await).await;
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_35_a_ban_can_be_undone_in_a_copy_and_in_a_backup() {
    let ((folder, _), database) = (prepared("esker.db"), Database::new());
    let (url, lifted) = (database.url(), number(&folder.json(&["ban", &npub(2)])));
    let ban = number(&folder.json(&["ban", &npub(1)]));
    folder.ok(&["copy", &url]);
    folder.ok(&["undo", &lifted]);
    folder.ok(&["copy", &url]);
    folder.ok(&["backup", "backup.db"]);
    for store in [&*url, "backup.db"] {
        assert_eq!(folder.json(&["stats", "--store", store])["quarantined"], 3);
        assert_eq!(folder.json(&["undo", &ban, "--store", store])["events"], 3);
        assert_eq!(folder.ok(&["count", "--store", store]), "4\n");
    }
}

#[tokio::test]
async fn relay_36_the_retention_example_of_the_manual_keeps_lists_and_withdrawals() {
    let manual = include_str!("../../../../docs/relay/operate.md");
    let example = manual
        .split("```toml\n")
        .find(|block| block.contains("[[retention]]"))
        .unwrap();
    let (folder, at) = (Folder::new(), Clock::system().now() - 60 * 86_400);
    let sign = |person, kind, tag: &[&str]| Keys::from_seed(person).sign(kind, at, &[tag.to_vec()], "");
    let (deleted, vanished) = (sign(1, 10_001, &["t"]), sign(2, 0, &["t"]));
    let mut events = vec![
        sign(1, 5, &["e", &deleted.id().to_string()]),
        sign(2, 62, &["relay", "ALL_RELAYS"]),
    ];
    events.extend(
        [0, 3, 443, 7375, 7376, 9321, 10_000, 10_050, 30_023, 1].map(|kind| sign(1, kind, &["d", "x"])),
    );
    folder.write("in.jsonl", lines(&events));
    folder.ok(&["import", "in.jsonl"]);
    let mut relay = Relay::start(&folder, &[]);
    folder.write(
        "esker.toml",
        example.split("```").next().unwrap().replace("npub1…", &npub(9)),
    );
    signal(&relay.process, Signal::HUP);
    wait_for_line(&mut relay.stderr, "old events were removed");
    assert_eq!(folder.ok(&["count"]), "11\n");
    let mut client = Client::connect(&relay).await;
    assert!(client.offer(&deleted).await.is_err() && client.offer(&vanished).await.is_err());
}
