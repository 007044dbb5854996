//! Mistakes in the configuration, a full store and floods, as an operator meets them (RELAY-95 to 99).

use esker_coord::Clock;
use esker_nostr::{Event, EventFields as _, Keys};
use serde_json::json;

use crate::support::{Client, Folder, Relay, lines, note, until};

const DAY: i64 = 86_400;

fn key(seed: u64) -> String {
    Keys::from_seed(seed).public().to_string()
}

fn now() -> i64 {
    Clock::system().now()
}

fn stored(folder: &Folder) -> usize {
    folder.ok(&["query", "{}"]).lines().count()
}

#[tokio::test]
async fn relay_95_a_typo_in_a_rule_is_one_change_and_its_correction_brings_everything_back() {
    let folder = Folder::new();
    let notes: Vec<_> = (0..200)
        .map(|days| note(1, now() - days * DAY - DAY / 2, ""))
        .collect();
    folder.write("in.jsonl", lines(&notes));
    folder.ok(&["import", "in.jsonl"]);
    folder.write("esker.toml", "[[retention]]\ndays = 3");
    assert_eq!(folder.json(&["prune", "--dry-run"])["by_rule"], json!([197]));
    let pruned = folder.run(&["prune"]);
    assert!(
        pruned.stdout.starts_with("197 events removed") && pruned.stderr.contains("`esker purge 1`"),
        "{pruned:?}"
    );
    let changes = folder.ok(&["changes"]);
    assert!(
        changes.ends_with("removed events that the retention rules do not keep; 197 events hidden\n"),
        "{changes}"
    );
    assert!(
        folder
            .run(&["undo", "1"])
            .stderr
            .contains("come back by themselves")
    );

    folder.write("esker.toml", "[[retention]]\ndays = 150");
    let relay = Relay::start(&folder, &[]);
    until(async || {
        folder
            .ok(&["changes"])
            .contains("brought back events of change 1; 147 events restored")
    })
    .await;
    assert_eq!(stored(&folder), 150);
    assert!(
        folder
            .ok(&["purge", "1", "--yes"])
            .ends_with("50 events deleted\n")
    );
    assert!(relay.stop().success());
    folder.write("esker.toml", "");
    assert_eq!(folder.json(&["prune"])["restored"], 0);
}

#[test]
fn relay_96_a_size_without_its_unit_removes_nothing_and_the_doctor_says_so() {
    let folder = Folder::new();
    folder.write("in.jsonl", lines(&[note(1, now(), "")]));
    folder.ok(&["import", "in.jsonl"]);
    folder.write("esker.toml", "listen = '127.0.0.1:0'\nevents.kept_bytes = 20");
    let pruned = folder.run(&["prune"]);
    assert!(
        pruned.code == Some(0) && pruned.stderr.contains(r#"kept_bytes = "20GB""#),
        "{pruned:?}"
    );
    assert_eq!(stored(&folder), 1);
    let report = folder.run(&["doctor"]).stdout;
    assert!(
        report.contains("warning  retention       `events.kept_bytes` is only 20 bytes"),
        "{report}"
    );
}

/// Sends events until twenty in a row are refused, and returns the number that were stored.
async fn fill(client: &mut Client, event: impl Fn(i64) -> Event) -> u64 {
    let (mut accepted, mut refused) = (0, 0);
    for round in 0.. {
        let events: Vec<_> = (20 * round..20 * round + 20).map(&event).collect();
        for event in &events {
            client.publish(event).await;
        }
        for _ in &events {
            let answer = client.next().await.unwrap();
            assert!(
                answer[2] == true || answer[3].as_str().unwrap().starts_with("error:"),
                "{answer}"
            );
            refused = if answer[2] == true { 0 } else { refused + 1 };
            accepted += u64::from(answer[2] == true);
        }
        if refused >= 20 {
            break;
        }
    }
    accepted
}

#[tokio::test]
async fn relay_98_a_spammer_who_has_filled_the_store_is_hidden_and_purged() {
    Box::pin(purge_a_spammer(&[(true, true)])).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_98_a_spammer_is_also_purged_without_rooms_or_a_running_relay() {
    Box::pin(purge_a_spammer(&[(false, true), (true, false)])).await;
}

/// Each case says whether the relay has members and rooms, and whether it runs during the ban.
async fn purge_a_spammer(cases: &[(bool, bool)]) {
    for &(community, runs) in cases {
        let folder = Folder::new();
        let config = "search.enabled = false\nlog.level = 'error'\nsqlite.max_bytes = '3MB'";
        folder.write(
            "esker.toml",
            format!("{config}\nmembers.enabled = {community}\nrooms.enabled = {community}"),
        );
        let relay = Relay::start(&folder, &[]);
        let mut client = Client::connect_as(&relay, &Keys::from_seed(1)).await;
        client.offer(&note(1, now(), "mine")).await.unwrap();
        let time = now();
        let spam = fill(&mut client, |n| note(2, time - n % 600, &format!("{n:600}"))).await;
        let withdrawn = note(2, time, &format!("{:600}", 0)).id().to_string();
        client
            .offer(&Keys::from_seed(2).sign(5, time, &[vec!["e", &withdrawn]], ""))
            .await
            .unwrap();
        assert!(relay.request("GET /healthz HTTP/1.1", "").contains(" 503 "));
        drop(client);
        let running = if runs {
            Some(relay)
        } else {
            assert!(relay.stop().success());
            None
        };

        let first = folder.json(&["ban", &key(2)])["change"].to_string();
        assert_eq!(folder.json(&["undo", &first])["events"], spam - 1);
        let ban = folder.json(&["ban", &key(2)]);
        assert_eq!(
            [&ban["events"], &ban["deferred"]],
            [&json!(spam - 1), &json!(true)]
        );
        let number = ban["change"].to_string();
        assert!(
            folder
                .ok(&["changes"])
                .contains(&format!("`esker purge {number}` frees their space"))
        );
        let relay = running.unwrap_or_else(|| Relay::start(&folder, &[]));
        let mut client = Client::connect_as(&relay, &Keys::from_seed(1)).await;
        assert_eq!(client.count(json!({ "kinds": [1] })).await, 1);
        assert_eq!(folder.json(&["purge", &number, "--yes"])["events"], spam - 1);
        client.offer(&note(1, now(), &"x".repeat(50_000))).await.unwrap();
        assert_eq!(folder.ok(&["query", r#"{"kinds":[1]}"#]).lines().count(), 2);
        assert!(!folder.ok(&["changes"]).contains("the store is full"));
        assert!(folder.ok(&["check"]).contains("no problems"));
    }
}

#[tokio::test]
async fn db_20_a_full_store_gives_up_sudden_removals_before_it_refuses_events() {
    let folder = Folder::new();
    let old: Vec<_> = (0..200)
        .map(|n| note(1, now() - 99 * DAY, &format!("{n:5000}")))
        .collect();
    folder.write("in.jsonl", lines(&old));
    folder.ok(&["import", "in.jsonl"]);
    let config =
        "search.enabled = false\nlog.level = 'error'\nsqlite.max_bytes = '4MB'\n[[retention]]\ndays = 3";
    folder.write("esker.toml", config);
    folder.ok(&["prune"]);
    let relay = Relay::start(&folder, &["-s", "limits.expiry_sweep_secs=3600"]);
    let mut client = Client::connect_as(&relay, &Keys::from_seed(1)).await;
    fill(&mut client, |n| note(2, now(), &format!("{n:5000}"))).await;
    assert!(
        folder
            .run(&["prune", "-s", "log.level=warn"])
            .stderr
            .contains("the events of change 1 are deleted before their time")
    );
    assert!(folder.ok(&["changes"]).contains("200 events deleted"));
    assert!(fill(&mut client, |n| note(3, now(), &format!("{n:5000}"))).await > 150);
}

#[tokio::test]
async fn relay_95_a_full_store_keeps_a_removal_that_would_free_little() {
    let folder = Folder::new();
    let old: Vec<_> = (0..90)
        .map(|n| note(1, now() - 99 * DAY, &format!("{n:5000}")))
        .collect();
    folder.write("in.jsonl", lines(&old));
    folder.ok(&["import", "in.jsonl"]);
    let config = "search.enabled = false\nsqlite.max_bytes = '2MB'\n[[retention]]\ndays = 3";
    folder.write("esker.toml", config);
    folder.ok(&["prune"]);
    let relay = Relay::start(&folder, &[]);
    let mut client = Client::connect_as(&relay, &Keys::from_seed(1)).await;
    fill(&mut client, |n| note(2, now(), &format!("{n:5000}"))).await;
    folder.write("more.jsonl", lines(&[note(3, now(), &"x".repeat(50_000))]));
    let refused = folder.run(&["import", "more.jsonl"]);
    assert!(
        refused.stderr.contains("writes will fail until space is freed"),
        "{refused:?}"
    );
    folder.ok(&["prune"]);
    assert_eq!(folder.json(&["purge", "1", "--yes"])["events"], 90);
}

#[tokio::test]
#[ignore = "slow"]
async fn relay_99_each_closed_recipe_limits_strangers_and_no_member() {
    for purpose in ["personal", "family", "inbox", "community"] {
        let folder = Folder::new();
        let url = "wss://relay.example";
        folder.ok(&[
            "init",
            purpose,
            "--config",
            "esker.toml",
            "--url",
            url,
            "--operator",
            &key(1),
        ]);
        let relay = Relay::start(
            &folder,
            &["-s", "relay.url=", "-s", "policy.events_per_minute_per_ip=0"],
        );
        let wrap = |n: u64, bytes: usize| {
            Keys::from_seed(100 + n).sign(1059, now(), &[vec!["p", &key(1)]], &"x".repeat(bytes))
        };
        let mut stranger = Client::connect(&relay).await;
        let mut member = Client::connect_as(&relay, &Keys::from_seed(1)).await;
        let mut refusals = Vec::new();
        for n in 0..100 {
            refusals.extend(stranger.offer(&wrap(n, 0)).await.err());
            member.offer(&wrap(1000 + n, 0)).await.unwrap();
        }
        assert!(
            (20..=70).contains(&refusals.len()) && refusals[0].starts_with("rate-limited:"),
            "{purpose}: {refusals:?}"
        );
        stranger.offer(&note(1, now(), "a member's event")).await.unwrap();
        drop((stranger, member));
        assert!(relay.stop().success());

        let size = wrap(0, 1000).json().len();
        let budget = format!("policy.stranger_daily_bytes={}", 30 * size);
        let relay = Relay::start(&folder, &["-s", &budget]);
        let mut stranger = Client::connect(&relay).await;
        assert!(
            stranger
                .offer(&wrap(200, 3 * size))
                .await
                .unwrap_err()
                .starts_with("blocked:")
        );
        for n in 0..4 {
            let refusal = stranger.offer(&wrap(200 + n, 1000)).await.err();
            assert_eq!(refusal.is_some_and(|text| text.contains("today's space")), n == 3);
        }
    }
}

#[test]
fn relay_36_a_deletion_by_date_keeps_what_was_withdrawn_away() {
    let folder = Folder::new();
    let (regretted, other) = (note(1, 100, "regretted"), note(1, 101, "other"));
    let withdrawals = [
        Keys::from_seed(1).sign(5, 102, &[vec!["e", &regretted.id().to_string()]], ""),
        Keys::from_seed(2).sign(62, 102, &[vec!["relay", "ALL_RELAYS"]], ""),
    ];
    folder.write("all.jsonl", lines(withdrawals.iter().chain([&other])));
    folder.write("again.jsonl", lines([&regretted, &note(2, 100, "vanished")]));
    folder.ok(&["import", "all.jsonl"]);

    assert_eq!(
        folder.json(&["delete", "--dry-run", r#"{"until":200}"#])["would_delete"],
        1
    );
    assert_eq!(folder.json(&["delete", r#"{"until":200}"#])["deleted"], 1);
    folder.run(&["import", "again.jsonl"]);
    assert_eq!(folder.ok(&["export", "--filter", r#"{"kinds":[1]}"#]), "");

    assert_eq!(
        folder.json(&["delete", r#"{"until":200,"kinds":[5,62]}"#])["deleted"],
        2
    );
}
