//! `sync`: two stores with different events, and relays that refuse, disconnect or do not understand.

use std::{
    io::Read,
    net::{Shutdown, TcpListener, TcpStream},
    thread,
};

use esker_events::{Direction, Event, Filter};

use crate::support::{Folder, Relay, lines, note};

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
        let both = events.sync(&relay.url, Direction::Both, []).await.unwrap();
        let count = events.count([Filter::default()]).await.unwrap();
        let nobody = events
            .sync("ws://127.0.0.1:1", Direction::Both, [])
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
    let refused = here.run(&["sync", &relay.url, r#"{"kinds":[1]}"#]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.stderr.contains("at most 30 events"), "{}", refused.stderr);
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

#[test]
fn relay_11_sync_ends_with_the_notice_of_a_relay_without_nip_77() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("ws://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut socket = tokio_tungstenite::tungstenite::accept(listener.accept().unwrap().0).unwrap();
        socket.read().unwrap();
        let notice = r#"["NOTICE","unknown message type NEG-OPEN"]"#;
        socket.send(notice.into()).unwrap();
        // Until the client leaves.
        while socket.read().is_ok() {}
    });
    let done = Folder::new().run(&["sync", &url]);
    assert_eq!(done.code, Some(1));
    assert!(
        done.stderr.contains("unknown message type NEG-OPEN"),
        "{}",
        done.stderr
    );
}

/// A relay that answers each message for a reconciliation with this text.
fn stubborn_relay(answer: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("ws://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut socket = tokio_tungstenite::tungstenite::accept(listener.accept().unwrap().0).unwrap();
        while let Ok(message) = socket.read() {
            if message.is_text() {
                let _ = socket.send(answer.into());
            }
        }
    });
    url
}

#[test]
fn relay_11_sync_ends_when_a_relay_leads_nowhere() {
    for (answer, reason) in [
        (
            r#"["NEG-ERR","sync","blocked: not for you"]"#,
            "blocked: not for you",
        ),
        // The fingerprint of all events, which never fits.
        (
            r#"["NEG-MSG","sync","6100000100112233445566778899aabbccddeeff"]"#,
            "yielded no events",
        ),
    ] {
        let here = with_events(&notes(0..40));
        let done = here.run(&["sync", &stubborn_relay(answer)]);
        assert_eq!(done.code, Some(1), "{done:?}");
        assert!(done.stderr.contains(reason), "{}", done.stderr);
    }
}
