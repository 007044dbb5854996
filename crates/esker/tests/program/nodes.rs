//! Several relays on one store: each subscriber gets each event once and in order, whatever happens to the others (LIVE-13).
//! They share their settings, the work of a leader, and perhaps a port.

use std::{io::BufReader, iter, time::Duration};

use esker_events_api::Clock;
use esker_nostr::{Event, EventFields as _, Keys};
use esker_testing::postgres::{Database, Server};
use futures_util::future::{BoxFuture, join_all};
use serde_json::{Value, json};
use tokio::{sync::Notify, task::JoinHandle};

use crate::support::{Client, Folder, Relay, RunningProgram, lines, note, until, wait_for_line};

/// The events that one relay is offered between two faults.
const EVENTS: i64 = 60;

/// Publishes events one after the other, each until it is accepted. Tells when it has reached half of them. Returns those that
/// have no answer because the relay has died.
async fn publish(relay: &Relay, events: &[Event], half: &Notify) -> Vec<Event> {
    let mut client = Client::connect(relay).await;
    for (index, event) in events.iter().enumerate() {
        if index == events.len() / 2 {
            half.notify_one();
        }
        loop {
            client.publish(event).await;
            match client.next().await {
                None => return events[index..].to_vec(),
                Some(answer) if answer[2] == true => break,
                Some(answer) => {
                    let reason = answer[3].as_str().unwrap_or_default();
                    assert!(reason.starts_with("error: "), "{answer}");
                    // Calls without a pause would slow down the server's restart.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
    }
    Vec::new()
}

/// Collects the ids of live events up to this one, or to the end of the connection.
async fn subscribe(relay: &Relay, last: String) -> JoinHandle<Vec<String>> {
    let mut client = Client::connect(relay).await;
    client.send(&json!(["REQ", "all", {"limit": 0}])).await;
    assert_eq!(client.next().await.unwrap()[0], "EOSE");
    tokio::spawn(async move {
        let mut seen = Vec::new();
        while seen.last() != Some(&last) {
            match client.next().await {
                Some(Value::Array(message)) if message[0] == "EVENT" => {
                    seen.push(message[2]["id"].as_str().unwrap().to_owned());
                }
                Some(other) => panic!("{other}"),
                None => break,
            }
        }
        seen
    })
}

/// Kills one of three relays while all publish, and then causes other faults.
async fn survive(folder: &Folder, args: &[&str], faults: Vec<BoxFuture<'_, ()>>) {
    let mut relays: Vec<_> = (0..3).map(|_| Relay::start(folder, args)).collect();
    let last = note(9, 1_700_000_999, "the last");
    let mut subscribers = Vec::new();
    for relay in &relays {
        subscribers.push(subscribe(relay, last.id().to_string()).await);
    }
    let mut all = Vec::new();
    for (round, fault) in iter::once(None).chain(faults.into_iter().map(Some)).enumerate() {
        let offers: Vec<Vec<Event>> = (0..relays.len())
            .map(|relay| {
                let text = |n| format!("round {round}, relay {relay}, {n}");
                let note = |n| note(relay as u64, 1_700_000_000 + n, &text(n));
                (0..EVENTS).map(note).collect()
            })
            .collect();
        let half = Notify::new();
        let publishing = join_all(
            relays
                .iter()
                .zip(&offers)
                .map(|(relay, events)| publish(relay, events, &half)),
        );
        let fault = async {
            half.notified().await;
            match fault {
                None => relays[2].kill(),
                Some(fault) => fault.await,
            }
        };
        let unanswered = tokio::join!(publishing, fault).0.concat();
        relays.truncate(2);
        assert!(publish(&relays[0], &unanswered, &half).await.is_empty());
        all.extend(offers.concat());
    }
    all.push(last.clone());
    assert!(publish(&relays[1], &[last], &Notify::new()).await.is_empty());

    let seen: Vec<_> = join_all(subscribers)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    assert_eq!(
        seen[0], seen[1],
        "every relay tells of the events in the same order"
    );
    assert!(
        seen[0].starts_with(&seen[2]),
        "the killed relay told of the events in this order, too"
    );
    let sorted = |mut ids: Vec<String>| {
        ids.sort();
        ids
    };
    let all = sorted(all.iter().map(|event| event.id().to_string()).collect());
    assert!(sorted(seen[0].clone()) == all, "each event arrives once");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn live_13_relays_on_one_file_tell_of_each_event_once_after_one_was_killed() {
    for rows in [200_000, 50, 0] {
        let (folder, waiting) = (Folder::new(), format!("sqlite.waiting_tag_rows={rows}"));
        survive(&folder, &["--set", &waiting], Vec::new()).await;
        folder.ok(&["check"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn live_13_relays_on_postgres_tell_of_each_event_once_through_every_outage() {
    let server = Server::start();
    let database = Database::on(&server.admin());
    let restart = async |mode| {
        tokio::task::block_in_place(|| {
            server.stop(mode);
            server.start_again();
        });
    };
    let faults: Vec<BoxFuture<'_, ()>> = vec![
        Box::pin(database.cut_connections()),
        Box::pin(restart("fast")),
        Box::pin(restart("immediate")),
    ];
    survive(&Folder::new(), &["--store", &database.url()], faults).await;
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_12_a_relay_on_postgres_takes_over_the_port_of_one_with_the_same_store() {
    let (database, folder) = (Database::new(), Folder::new());
    let url = database.url();
    let mut first = Relay::start(&folder, &["--store", &url]);
    let other = format!("{url}?schema=other");
    let refused = folder.run(&["serve", "--listen", first.address(), "--store", &other]);
    assert!(refused.stderr.contains("choose another port"), "{refused:?}");
    let same = format!("{url}?pool_size=5");
    let mut second =
        RunningProgram::start(&folder, &["serve", "--listen", first.address(), "--store", &same]);
    wait_for_line(
        &mut BufReader::new(second.0.stdout.take().unwrap()),
        "listening on",
    );
    first.kill();
    first.process.wait().unwrap();
    assert!(first.request("GET /readyz HTTP/1.1", "").ends_with("ok\n"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_10_a_ban_through_one_node_on_postgres_holds_on_the_other() {
    let (database, folder) = (Database::new(), Folder::new());
    let url = database.url();
    let [one, two] = [(); 2].map(|()| Relay::start(&folder, &["--store", &url]));
    let mut client = Client::connect(&two).await;
    let spam = note(1, 0, "spam");
    client.offer(&spam).await.unwrap();
    client.offer(&note(2, 0, "hello")).await.unwrap();

    let cookie = one.sign_in(&folder, &["--store", &url]);
    let head = format!("POST /admin/change HTTP/1.1\r\nCookie: {cookie}");
    let answer = one.request(
        &head,
        &format!("subject=author&decision=deny&entry={}", spam.pubkey()),
    );
    assert!(answer.starts_with("HTTP/1.1 303 "), "{answer}");

    until(async || {
        client
            .offer(&spam)
            .await
            .is_err_and(|reason| reason.ends_with("from this author"))
    })
    .await;
    until(async || client.count(json!({})).await == 1).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_28_a_node_on_postgres_prunes_sweeps_and_mirrors_after_the_leader_was_killed() {
    let (database, folder) = (Database::new(), Folder::new());
    let source = Relay::start(&folder, &["--store", "memory:"]);
    let config = format!(
        "store = '{}'\n[limits]\nexpiry_sweep_secs = 1\n[[retention]]\ndays = 30\n[[mirror]]\nurl = '{}'\n",
        database.url(),
        source.url
    );
    folder.write("esker.toml", config);
    let mut leader = Relay::start(&folder, &[]);
    // The leader would remove old events again in an hour.
    wait_for_line(&mut leader.stderr, "old events were removed");
    let second = Relay::start(&folder, &[]);
    let mut client = Client::connect(&second).await;
    folder.write("old.jsonl", lines(&[note(1, 1, "old")]));
    assert_eq!(folder.json(&["import", "old.jsonl"])["stored"], 1);
    leader.kill();
    drop(leader);

    let now = || Clock::system().now();
    until(async || {
        let soon = (now() + 2).to_string();
        let expiring = Keys::from_seed(2).sign(1, now(), &[vec!["expiration", &soon]], "");
        client.offer(&expiring).await.is_ok()
    })
    .await;
    let mirrored = note(3, now(), "mirrored");
    Client::connect(&source).await.offer(&mirrored).await.unwrap();
    until(async || client.count(json!({ "until": 1 })).await == 0).await;
    until(async || client.count(json!({ "ids": [mirrored.id().to_string()] })).await == 1).await;
    until(async || second.has_metric("esker_events_expired_total 1")).await;
}
