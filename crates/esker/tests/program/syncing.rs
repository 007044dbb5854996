//! `sync`: two stores with different events, and relays that refuse, disconnect or do not understand.

use std::{
    io::Read,
    net::{Shutdown, TcpListener, TcpStream},
    thread,
};

use esker_events::{Direction, Event, Filter};
use esker_nostr::{Keys, hex, nip19};
use esker_testing::relay::{Reconciliation, Script, ScriptedRelay};
use serde_json::{Value, json};

use crate::support::{Folder, Relay, lines, note, until};

fn notes(numbers: std::ops::Range<i64>) -> Vec<Event> {
    numbers
        .map(|n| note(1, 1_600_000_000 + n, &n.to_string()))
        .collect()
}

/// A folder with a store of these events.
fn with_events(events: &[Event]) -> Folder {
    let folder = Folder::new();
    folder.write("events.jsonl", lines(events));
    folder.ok(&["import", "events.jsonl"]);
    folder
}

fn count(folder: &Folder) -> u64 {
    folder.json(&["count"])["count"].as_u64().unwrap()
}

#[test]
#[ignore = "slow"]
fn relay_11_a_long_dry_run_lists_each_event_once() {
    let (keys, there) = (Keys::from_seed(1), Folder::new());
    let all: Vec<_> = (0..50_100)
        .map(|time| keys.unsigned::<&str>(1, time, &[], ""))
        .collect();
    let done = there.pipe(
        &["import", "--no-verify", "-s", "search.enabled=false", "-"],
        &lines(&all),
    );
    assert_eq!(done.code, Some(0), "{done:?}");
    let relay = Relay::start(&there, &["-s", "search.enabled=false"]);
    let listed = with_events(&notes(0..1)).ok(&[
        "sync",
        "--dry-run",
        &relay.url,
        r#"{"kinds":[1]}"#,
        r#"{"kinds":[1,7]}"#,
    ]);
    assert_eq!(listed.lines().count(), all.len());
}

#[test]
fn relay_11_sync_transfers_what_only_one_side_has() {
    let all = notes(0..1_500);
    let (here, there) = (with_events(&all[..1_000]), with_events(&all[450..]));
    let relay = Relay::start(&there, &[]);

    let listed = here.ok(&["sync", "--dry-run", "--direction", "both", &relay.url]);
    let (down, up): (Vec<_>, Vec<_>) = listed.lines().partition(|line| line.starts_with("down "));
    assert_eq!((down.len(), up.len()), (500, 450));
    assert!(up.iter().all(|line| line.starts_with("up ")));
    assert_eq!((count(&here), count(&there)), (1_000, 1_050));

    // Another filter than a range of time, at first. Its events are in memory on both sides.
    let report = here.json(&["sync", &relay.url, r#"{"kinds":[1],"since":1600001400}"#]);
    assert_eq!(
        (&report["received"], &report["stored"]),
        (&100.into(), &100.into())
    );
    let report = here.json(&["sync", &relay.url]);
    assert_eq!((&report["received"], &report["sent"]), (&400.into(), &0.into()));
    let report = here.json(&["sync", "--direction", "up", &relay.url]);
    assert_eq!((&report["received"], &report["sent"]), (&0.into(), &450.into()));
    assert_eq!((count(&here), count(&there)), (1_500, 1_500));
    let report = here.json(&["sync", "--direction", "both", &relay.url]);
    assert_eq!((&report["received"], &report["sent"]), (&0.into(), &0.into()));
}

#[test]
fn relay_11_an_app_synchronises_its_events_with_a_relay() {
    let all = notes(0..30);
    let there = with_events(&all[10..]);
    let relay = Relay::start(&there, &[]);
    let synced = async {
        let events = esker_events::open("memory:").await.unwrap();
        events.insert_together(all[..15].to_vec()).await.unwrap();
        let newest = Filter::default().since(1_600_000_020);
        let down = events.sync(&relay.url, Direction::Down, [newest]).await.unwrap();
        let both = events
            .sync(&relay.url, Direction::Both, [Filter::default()])
            .await
            .unwrap();
        let count = events.count([Filter::default()]).await.unwrap();
        let nobody = events
            .sync("ws://127.0.0.1:1", Direction::Both, [Filter::default()])
            .await
            .unwrap_err();
        events.close().await;
        (down.stored, both.stored, both.sent, count, nobody.to_string())
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (down, stored, sent, here, nobody) = runtime.block_on(synced);
    assert_eq!((down, stored, sent, here, count(&there)), (10, 5, 10, 30, 30));
    assert!(nobody.contains("cannot connect to ws://127.0.0.1:1"), "{nobody}");
}

#[test]
fn relay_11_sync_divides_what_the_relay_refuses_to_compare_at_once() {
    let there = with_events(&notes(0..100));
    let relay = Relay::start(&there, &["--set", "limits.reconciliation_events=30"]);
    let here = Folder::new();
    here.ok(&["sync", &relay.url, r#"{"kinds":[1]}"#]);
    assert_eq!(count(&here), 100);

    let same_second: Vec<_> = (0..31).map(|n| note(1, 1_700_000_000, &n.to_string())).collect();
    there.write("more.jsonl", lines(&same_second));
    there.ok(&["import", "more.jsonl"]);
    here.ok(&["sync", &relay.url, r#"{"kinds":[1]}"#]);
    assert_eq!(count(&here), 131);
}

/// Passes connections on to a relay. The first ends after some bytes of the relay.
fn cutting_proxy(relay: &Relay, bytes: u64) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("ws://{}", listener.local_addr().unwrap());
    let address = relay.address().to_owned();
    thread::spawn(move || {
        let mut limit = bytes;
        for client in listener.incoming() {
            let (client, server) = (client.unwrap(), TcpStream::connect(&address).unwrap());
            let pass = |mut from: TcpStream, mut to: TcpStream, limit| {
                thread::spawn(move || {
                    let _ = std::io::copy(&mut (&mut from).take(limit), &mut to);
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                })
            };
            pass(client.try_clone().unwrap(), server.try_clone().unwrap(), u64::MAX);
            pass(server, client, limit);
            limit = u64::MAX;
        }
    });
    url
}

#[test]
fn relay_11_sync_continues_after_a_lost_connection() {
    let there = with_events(&notes(0..2_000));
    let relay = Relay::start(&there, &[]);
    let here = Folder::new();
    let done = here.run(&["sync", &cutting_proxy(&relay, 500_000), "--json"]);
    assert_eq!(done.code, Some(0), "{done:?}");
    assert!(done.stderr.contains("reconnecting in"), "{}", done.stderr);
    assert_eq!(count(&here), 2_000);
}

#[test]
fn relay_11_sync_says_why_it_cannot_work() {
    let here = Folder::new();
    let wrong = here.run(&["sync", "relay.example.com"]);
    assert_eq!(wrong.code, Some(2));
    assert!(wrong.stderr.contains("wss://"), "{}", wrong.stderr);
    let nobody = here.run(&["sync", "ws://127.0.0.1:1"]);
    assert_eq!(nobody.code, Some(1));
    assert!(
        nobody.stderr.contains("cannot connect to ws://127.0.0.1:1"),
        "{}",
        nobody.stderr
    );
    assert!(!here.path("esker.db").exists());
}

fn scripted(events: &[Event], edit: impl FnOnce(&mut Script)) -> ScriptedRelay {
    let relay = ScriptedRelay::new(Script::default());
    relay.change(edit);
    for event in events {
        relay.add(event.json());
    }
    relay
}

#[test]
fn relay_46_sync_reads_a_relay_without_nip_77_back_to_its_first_event() {
    let relay = scripted(&notes(0..250), |script| {
        (script.reconciliation, script.cap) =
            (Reconciliation::Refused("blocked: not for you".into()), Some(100));
    });
    let (here, url) = (with_events(&notes(200..260)), relay.listen());
    let listed = here.ok(&["sync", "--dry-run", "--direction", "both", &url]);
    assert_eq!(listed.lines().count(), 210);
    let done = here.run(&["sync", "--direction", "both", &url]);
    assert_eq!((done.code, count(&here), relay.ids().len()), (Some(0), 260, 260));
    assert!(done.stderr.contains("blocked: not for you"), "{done:?}");
}

#[test]
fn relay_47_sync_exits_with_3_and_names_what_it_left_out() {
    let relay = scripted(&[], |script| {
        script.refusals = [("7".into(), "blocked: \u{1b}[2Jno sevens".into())].into();
    });
    let (here, url) = (with_events(&notes(0..10)), relay.listen());
    let done = here.run(&["sync", "--direction", "up", &url]);
    assert_eq!(done.code, Some(3));
    assert!(
        done.stdout.contains("no sevens") && !done.stdout.contains('\u{1b}'),
        "{done:?}"
    );

    relay.change(|script| script.nonsense = vec![r#"["EVENT","} {"]"#.into()]);
    let done = Folder::new().run(&["sync", "--json", &url]);
    let report: Value = serde_json::from_str(&done.stdout).unwrap();
    assert_eq!(
        (done.code, &report["stored"], &report["complete"]),
        (Some(3), &json!(9), &json!(false))
    );
    assert!(report["invalid"].as_u64() > Some(0), "{report}");
}

#[test]
fn relay_46_sync_asks_for_the_kinds_that_a_relay_serves() {
    let there = with_events(&notes(0..700));
    let relay = Relay::start(&there, &["--set", "policy.read_kinds=0,1"]);
    let (here, other) = (Folder::new(), Folder::new());
    let done = here.run(&["sync", &relay.url]);
    assert_eq!((done.code, count(&here)), (Some(3), 700), "{done:?}");
    assert!(done.stderr.contains("serves only these kinds"), "{done:?}");
    other.ok(&["sync", &relay.url, r#"{"kinds":[1]}"#]);
    assert_eq!(count(&other), 700);
}

#[tokio::test]
async fn relay_46_sync_and_mirrors_move_an_inbox_with_its_owners_key() {
    let secret = [7; 32];
    let owner = Keys::from_secret(secret).unwrap().public();
    let wrap = |to: String| Keys::from_seed(9).sign(1_059, 1_600_000_000, &[vec!["p", &to]], "sealed");
    let there = with_events(&[
        wrap(owner.to_string()),
        wrap(Keys::from_seed(3).public().to_string()),
    ]);
    let relay = Relay::start(&there, &[]);
    let [synced, mirrored] = [(); 2].map(|()| Folder::new());
    for folder in [&synced, &mirrored] {
        folder.write("me.key", format!("{}\n", hex::encode(&secret)));
    }
    let wraps = r#"{"kinds":[1059]}"#;
    let refused = synced.run(&["sync", &relay.url, wraps]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("--key-file"),
        "{refused:?}"
    );
    synced.write("public.key", nip19::npub(owner));
    assert_eq!(
        synced
            .run(&["sync", "--key-file", "public.key", &relay.url, wraps])
            .code,
        Some(2)
    );
    assert_eq!(
        synced.json(&["sync", "--key-file", "me.key", &relay.url, wraps])["stored"],
        1
    );

    mirrored.write(
        "esker.toml",
        format!(
            "[[mirror]]\nurl = '{}'\nfilter = '{wraps}'\nkey_file = 'me.key'\n",
            relay.url
        ),
    );
    let _mirror = Relay::start(&mirrored, &[]);
    until(async || count(&mirrored) == 1).await;
}

#[tokio::test]
async fn relay_46_the_relays_own_key_opens_a_private_relay() {
    let (here, there) = (Folder::new(), with_events(&notes(0..5)));
    let relay = Relay::start(&there, &["--set", "policy.readers=allowed"]);
    here.write("esker.toml", "policy.readers = 'allowed'");
    let refused = here.run(&["sync", "--auth", &relay.url]);
    // The error names the key that the other operator has to allow.
    let key = &refused.stderr[refused.stderr.find("npub1").expect(&refused.stderr)..][..63];
    there.ok(&["allow", key]);
    until(async || here.run(&["sync", "--auth", &relay.url]).code == Some(0)).await;
    assert_eq!(count(&here), 5);

    there.write("more.jsonl", lines(&notes(5..8)));
    there.ok(&["import", "more.jsonl"]);
    here.write("esker.toml", format!("[[mirror]]\nurl = '{}'\n", relay.url));
    let _mirror = Relay::start(&here, &[]);
    until(async || count(&here) == 8).await;
}
