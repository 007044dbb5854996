//! Processes that share a store: relays whose subscribers hear of everything, and programs that follow the log.

use std::{
    io::{BufRead as _, BufReader},
    process::{ChildStdout, Stdio},
};

use esker_nostr::{Event, EventFields as _, Keys};
use esker_testing::postgres::Database;
use rustix::process::Signal;
use serde_json::json;

use crate::support::{Client, Folder, Relay, RunningProgram, lines, note, signal, wait_for_line};

/// The event in a subscriber's next message.
async fn next_id(client: &mut Client) -> String {
    let message = client.next().await.expect("a message");
    assert_eq!(
        (&message[0], &message[1]),
        (&json!("EVENT"), &json!("live")),
        "{message}"
    );
    message[2]["id"].as_str().expect("an id").to_owned()
}

async fn publish(client: &mut Client, event: &Event) {
    client.publish(event).await;
    let answer = client.next().await.expect("an answer");
    assert_eq!(answer, json!(["OK", event.id().to_string(), true, ""]));
}

/// Two relays on one store, an import, and a subscriber at each relay.
async fn relays_reach_each_others_subscribers(folder: &Folder, store: &str) {
    let relays = [0, 1].map(|_| Relay::start(folder, &["--store", store]));
    let [mut first, mut second] = [
        Client::connect(&relays[0]).await,
        Client::connect(&relays[1]).await,
    ];
    for subscriber in [&mut first, &mut second] {
        subscriber
            .send(&json!(["REQ", "live", {"kinds": [1, 20_001]}]))
            .await;
        assert_eq!(subscriber.next().await, Some(json!(["EOSE", "live"])));
    }
    let mut writers = [
        Client::connect(&relays[0]).await,
        Client::connect(&relays[1]).await,
    ];
    let mut expected = Vec::new();
    for at in 0..6 {
        let event = note(1, 1_700_000_000 + at, "from a client");
        publish(&mut writers[usize::from(at % 2 == 0)], &event).await;
        expected.push(event.id().to_string());
    }
    let ephemeral = Keys::from_seed(1).sign(20_001, 1_700_000_000, &[] as &[Vec<&str>], "");
    publish(&mut writers[0], &ephemeral).await;
    let imported = note(2, 1_700_000_000, "from a file");
    folder.write("in.jsonl", lines([&imported]));
    for subscriber in [&mut first, &mut second] {
        let mut heard = Vec::new();
        for _ in 0..7 {
            heard.push(next_id(subscriber).await);
        }
        // An ephemeral event has no place in the order of the log.
        heard.retain(|id| *id != ephemeral.id().to_string());
        assert_eq!(heard, expected);
    }
    folder.ok(&["import", "--store", store, "in.jsonl"]);
    for subscriber in [&mut first, &mut second] {
        assert_eq!(next_id(subscriber).await, imported.id().to_string());
    }
    drop((first, second, writers));
    for relay in relays {
        assert_eq!(relay.stop().code(), Some(0));
    }
}

#[tokio::test]
async fn live_13_relays_on_one_file_reach_each_others_subscribers() {
    let folder = Folder::new();
    relays_reach_each_others_subscribers(&folder, "sqlite:shared.db").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn live_13_relays_on_one_postgres_reach_each_others_subscribers() {
    let (database, folder) = (Database::new(), Folder::new());
    relays_reach_each_others_subscribers(&folder, &database.url()).await;
}

/// Starts `esker follow` and gives its output.
fn follow(folder: &Folder, args: &[&str]) -> (RunningProgram, BufReader<ChildStdout>) {
    let mut command = folder.esker([&["follow"], args].concat());
    let mut running = RunningProgram(command.stdout(Stdio::piped()).spawn().expect("esker runs"));
    let output = BufReader::new(running.0.stdout.take().expect("a pipe"));
    (running, output)
}

fn next_line(output: &mut BufReader<ChildStdout>) -> String {
    let mut line = String::new();
    output.read_line(&mut line).expect("a line");
    line.trim_end().to_owned()
}

fn import(folder: &Folder, events: &[Event]) {
    folder.write("in.jsonl", lines(events));
    folder.ok(&["import", "in.jsonl"]);
}

#[test]
fn store_l03_a_consumer_misses_nothing_between_two_runs() {
    let folder = Folder::new();
    let notes: Vec<_> = (0..6).map(|at| note(1, 1_700_000_000 - at, "")).collect();
    let text = |event: &Event| String::from_utf8(event.json().to_vec()).expect("text");
    import(&folder, &notes[..2]);
    let args = [
        "--consumer",
        "reader",
        "--from",
        "start",
        "--filter",
        "{\"kinds\":[1]}",
    ];
    let (running, mut output) = follow(&folder, &args);
    assert_eq!(next_line(&mut output), text(&notes[0]), "in the order of arrival");
    assert_eq!(next_line(&mut output), text(&notes[1]));
    // Backdated events come like others.
    import(&folder, &notes[2..4]);
    assert_eq!(
        [next_line(&mut output), next_line(&mut output)],
        [text(&notes[2]), text(&notes[3])]
    );
    signal(&running.0, Signal::TERM);
    drop((running, output));
    import(&folder, &notes[4..]);
    let (running, mut output) = follow(&folder, &args);
    let next = [next_line(&mut output), next_line(&mut output)];
    // The last position may not have been kept, if the signal was quicker.
    if next[0] == text(&notes[4]) {
        assert_eq!(next[1], text(&notes[5]));
    } else {
        assert_eq!(next, [text(&notes[2]), text(&notes[3])]);
    }
    drop(running);
}

#[test]
fn store_l03_an_event_is_handled_again_until_the_command_succeeds() {
    let folder = Folder::new();
    let notes: Vec<_> = (0..3)
        .map(|at| note(1, 1_700_000_000 + at, &at.to_string()))
        .collect();
    import(&folder, &notes);
    // It fails once, for the second event.
    let script = "read event; case $event in *'\"content\":\"1\"'*) [ -e failed ] || { touch failed; exit 3; };; esac; \
        echo \"$event\" >> handled; echo \"$event\"";
    let args = ["--consumer", "worker", "--from", "start", "--exec", script];
    let (running, mut output) = follow(&folder, &args);
    for event in &notes {
        assert_eq!(next_line(&mut output).as_bytes(), &event.json()[..]);
    }
    drop(running);
    assert_eq!(folder.read("handled"), lines(&notes));
    assert!(folder.path("failed").exists());
}

#[test]
fn store_l03_sigterm_ends_a_follower_after_the_event_that_it_handles() {
    let folder = Folder::new();
    let notes: Vec<_> = (0..3).map(|at| note(1, 1_700_000_000 + at, "")).collect();
    import(&folder, &notes);
    let script = "cat; until [ -e go ]; do sleep 0.01; done";
    let mut command = folder.esker([
        "follow",
        "--consumer",
        "worker",
        "--from",
        "start",
        "--exec",
        script,
    ]);
    let mut running = RunningProgram(
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("esker runs"),
    );
    let mut output = BufReader::new(running.0.stdout.take().expect("a pipe"));
    assert_eq!(next_line(&mut output).as_bytes(), &notes[0].json()[..]);
    signal(&running.0, Signal::TERM);
    wait_for_line(
        &mut BufReader::new(running.0.stderr.take().expect("a pipe")),
        "stopping",
    );
    folder.write("go", "");
    assert_eq!(running.0.wait().expect("its end").code(), Some(0));
    assert_eq!(next_line(&mut output), "", "no other event was handled");
    let (running, mut output) = follow(&folder, &["--consumer", "worker"]);
    assert_eq!(next_line(&mut output).as_bytes(), &notes[1].json()[..]);
    drop(running);
}

#[test]
fn store_l03_a_consumer_continues_in_a_restored_backup() {
    let folder = Folder::new();
    import(&folder, &[note(1, 1, "one")]);
    let (follower, mut output) = follow(&folder, &["--consumer", "c", "--from", "start"]);
    assert!(next_line(&mut output).contains("one"));
    assert_eq!(follower.stop(), Some(0));
    folder.ok(&["backup", "copy.db"]);
    folder.write("more.jsonl", lines(&[note(1, 2, "two")]));
    folder.ok(&["import", "--store", "copy.db", "more.jsonl"]);
    let (follower, mut output) = follow(&folder, &["--store", "copy.db", "--consumer", "c"]);
    assert!(next_line(&mut output).contains("two"));
    assert_eq!(follower.stop(), Some(0));
}
