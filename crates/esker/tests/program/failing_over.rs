//! Real standbys: reading from one, and promoting one that lacks the last commits (STORE-L05).

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader},
};

use esker_nostr::{Event, EventFields as _, Keys};
use esker_testing::{
    postgres::Server,
    relay::{Script, ScriptedRelay},
};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::support::{Client, Folder, Relay, RunningProgram, lines, note, patiently, until, wait_for_line};

fn notes(word: &str, count: i64) -> Vec<Event> {
    (0..count).map(|n| note(1, 1_700_000_000 + n, word)).collect()
}

fn ids(events: &[Event]) -> Vec<String> {
    events.iter().map(|event| event.id().to_string()).collect()
}

/// Publishes events in order. Each is repeated for as long as the database is away.
async fn publish(relay: &Relay, events: &[Event]) {
    let mut client = Client::connect(relay).await;
    for event in events {
        until(async || client.offer(event).await.is_ok()).await;
    }
}

/// The ids of the next events in answer to a `REQ` or a `CHANGES`, and the last message.
async fn next_ids(client: &mut Client, count: usize) -> (Vec<String>, Value) {
    let (mut ids, mut last) = (Vec::new(), Value::Null);
    while ids.len() < count {
        last = patiently(client.next()).await.unwrap();
        let end = last.as_array().unwrap().last().unwrap();
        assert!(end.is_object() || last.to_string().contains("EOSE"), "{last}");
        ids.extend(end["id"].as_str().map(str::to_owned));
    }
    (ids, last)
}

async fn is_banned(relay: &Relay, person: u64) -> bool {
    let ephemeral = Keys::from_seed(person).sign(20_001, 1_700_000_000, &[] as &[Vec<&str>], "");
    let answer = Client::connect(relay).await.offer(&ephemeral).await;
    answer.is_err_and(|reason| reason.ends_with("from this author"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_l05_every_reader_gets_every_event_after_a_fail_over() {
    let primary = Server::start();
    let standby = primary.standby();
    let (up, down) = (
        ScriptedRelay::new(Script::default()),
        ScriptedRelay::new(Script::default()),
    );
    let config = format!(
        "store = '{}'\n[[mirror]]\nurl = '{}'\ndirection = 'up'\nfilter = '{{\"kinds\":[1]}}'\n[[mirror]]\nurl = '{}'\n",
        Server::url_of_primary(&[&primary, &standby]),
        up.listen(),
        down.listen(),
    );
    let folders = [Folder::new(), Folder::new()];
    let relays = folders.each_ref().map(|folder| {
        folder.write("esker.toml", &config);
        Relay::start(folder, &[])
    });
    let (kept, lost, fresh) = (notes("kept", 5), notes("lost", 20), notes("fresh", 25));
    let (mut subscriber, mut tail) = (
        Client::connect(&relays[1]).await,
        Client::connect(&relays[0]).await,
    );
    subscriber.send(&json!(["REQ", "s", {"kinds": [1]}])).await;
    tail.send(&json!(["CHANGES", "c", {"kinds": [1], "live": true}]))
        .await;
    assert_eq!(subscriber.next().await.unwrap()[0], "EOSE");
    let mut follow = RunningProgram::start(
        &folders[0],
        &[
            "follow",
            "--from",
            "start",
            "--consumer",
            "f",
            "--filter",
            r#"{"kinds":[1]}"#,
        ],
    );
    let mut followed = BufReader::new(follow.0.stdout.take().unwrap()).lines();
    let mut has_reached_all = async |events: &[Event]| {
        assert_eq!(next_ids(&mut subscriber, events.len()).await.0, ids(events));
        let (tailed, message) = next_ids(&mut tail, events.len()).await;
        assert_eq!(tailed, ids(events));
        for event in events {
            assert_eq!(
                block_in_place(|| followed.next()).unwrap().unwrap().as_bytes(),
                &event.json()[..]
            );
        }
        until(async || BTreeSet::from_iter(up.ids()).is_superset(&BTreeSet::from_iter(ids(events)))).await;
        message[3].clone()
    };
    let finds = async |word: &str, count| {
        for relay in &relays {
            let mut client = Client::connect(relay).await;
            until(async || client.count(json!({ "search": word })).await == count).await;
        }
    };

    publish(&relays[0], &kept).await;
    has_reached_all(&kept).await;
    standby.catch_up_with(&primary);
    standby.stop("fast");

    let reaction = Keys::from_seed(2).sign(7, 1_700_000_000, &[] as &[Vec<&str>], "+");
    let is_mirrored = async || {
        Client::connect(&relays[0])
            .await
            .count(json!({"kinds": [7]}))
            .await
            == 1
    };
    down.add(reaction.json());
    until(is_mirrored).await;
    publish(&relays[0], &lost).await;
    let last_offset = has_reached_all(&lost).await;
    finds("lost", 20).await;

    block_in_place(|| primary.fail_over_to(&standby));
    publish(&relays[0], &fresh[..12]).await;
    publish(&relays[1], &fresh[12..]).await;
    has_reached_all(&fresh).await;
    wait_for_line(
        &mut BufReader::new(follow.0.stderr.take().unwrap()),
        "the store has failed over",
    );
    let mut returning = Client::connect(&relays[1]).await;
    returning
        .send(&json!(["CHANGES", "c", {"kinds": [1], "since": last_offset}]))
        .await;
    assert_eq!(next_ids(&mut returning, 25).await.0, ids(&fresh));
    finds("fresh", 25).await;
    finds("lost", 0).await;
    // The mirror fetches again what was lost.
    until(is_mirrored).await;
    assert_eq!(folders[0].json(&["count"])["count"], 31);
    folders[0].ok(&["check"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; slow"]
async fn store_l05_a_ban_after_a_fail_over_holds_on_every_node() {
    let (primary, folder) = (Server::start(), Folder::new());
    let standby = primary.standby();
    folder.write(
        "esker.toml",
        format!("store = '{}'", Server::url_of_primary(&[&primary, &standby])),
    );
    let mut relays = [(); 2].map(|()| Relay::start(&folder, &[]));
    let ban = async |person| {
        folder.ok(&["ban", &Keys::from_seed(person).public().to_string()]);
        for relay in &relays {
            until(async || is_banned(relay, person).await).await;
        }
    };
    ban(1).await;
    standby.catch_up_with(&primary);
    standby.stop("fast");
    for person in 2..5 {
        ban(person).await;
    }
    block_in_place(|| primary.fail_over_to(&standby));
    ban(5).await;
    // The nodes agree with the store, and say that something is gone.
    for relay in &mut relays {
        assert!(is_banned(relay, 1).await && !is_banned(relay, 2).await);
        wait_for_line(&mut relay.stderr, "changes to the settings were lost");
    }
}

#[test]
#[ignore = "needs PostgreSQL; slow"]
fn db_11_reading_commands_work_on_a_standby() {
    let (primary, folder) = (Server::start(), Folder::new());
    let on = |server: &Server, command: &str| {
        let url = server.admin();
        folder.run(&command.split(' ').chain(["--store", &url]).collect::<Vec<_>>())
    };
    folder.write("in.jsonl", lines(&notes("hello", 3)));
    let ban = format!("ban {}", Keys::from_seed(5).public());
    for command in [
        "import in.jsonl",
        "stream publish s hello",
        "queue enqueue q hello",
        &ban,
    ] {
        assert_eq!(on(&primary, command).code, Some(0));
    }
    let standby = primary.standby();
    standby.catch_up_with(&primary);
    for command in [
        "count",
        "export",
        "query {}",
        r#"query {"search":"hello"}"#,
        "stats",
        "check",
        "prune --dry-run",
        "ban",
        "role",
        "changes",
        "stream list",
        "stream read s",
        "stream offsets s",
        "queue list",
        "queue dead q",
        "lock list",
        "schedule list",
    ] {
        let (there, here) = (on(&primary, command), on(&standby, command));
        assert_eq!(here.code, there.code, "{command}: {here:?}");
        assert_eq!(
            here.stdout.lines().count(),
            there.stdout.lines().count(),
            "{command}: {here:?}"
        );
    }
    let mut tail = RunningProgram::start(
        &folder,
        &["stream", "tail", "s", "--after", "0", "--store", &standby.admin()],
    );
    let mut tailed = BufReader::new(tail.0.stdout.take().unwrap());
    wait_for_line(&mut tailed, "hello");
    on(&primary, "stream publish s later");
    wait_for_line(&mut tailed, "later");
    folder.write("in.jsonl", lines(&notes("more", 1)));
    for command in ["import in.jsonl", "stream publish s hello"] {
        let refused = on(&standby, command);
        assert!(
            refused.code == Some(1) && refused.stderr.contains("standby"),
            "{command}: {refused:?}"
        );
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_48_long_running_commands_wait_for_a_database_that_starts_late() {
    let (server, folder) = (Server::start(), Folder::new());
    folder.write("esker.toml", format!("store = '{}'", server.admin()));
    folder.write("in.jsonl", lines(&notes("hello", 1)));
    folder.ok(&["import", "in.jsonl"]);
    folder.ok(&["stream", "publish", "s", "hello"]);
    server.stop("fast");
    let start = |command: &str| {
        let mut running = RunningProgram::start(&folder, &command.split(' ').collect::<Vec<_>>());
        let mut log = BufReader::new(running.0.stderr.take().unwrap());
        wait_for_line(&mut log, "waiting for the database");
        (running, log)
    };
    let waiting = [
        ("serve --listen 127.0.0.1:0", "listening on"),
        ("follow --from start", "hello"),
        ("stream tail s --after 0", "hello"),
    ];
    let waiting = waiting.map(|(command, output)| (start(command), output));
    assert_eq!(start("serve --listen 127.0.0.1:0").0.stop(), Some(0));
    assert_eq!(folder.run(&["count"]).code, Some(1));
    server.start_again();
    for ((mut running, _log), output) in waiting {
        wait_for_line(&mut BufReader::new(running.0.stdout.take().unwrap()), output);
    }
    // A mistake does not go away by waiting.
    let wrong = folder.run(&[
        "serve",
        "--listen",
        "127.0.0.1:0",
        "--store",
        &server.admin().replace("postgres@", "nobody@"),
    ]);
    assert!(
        wrong.code == Some(1) && wrong.stderr.contains("nobody"),
        "{wrong:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn store_k11_a_relay_sends_queries_to_its_read_urls() {
    let (primary, folder) = (Server::start(), Folder::new());
    let standby = primary.standby();
    folder.write(
        "esker.toml",
        format!(
            "store = '{}'\n[postgres]\nread_urls = ['{}']",
            primary.admin(),
            standby.admin()
        ),
    );
    let relay = Relay::start(&folder, &[]);
    publish(&relay, &notes("hello", 3)).await;
    let mut client = Client::connect(&relay).await;
    let scans = "SELECT count(*) FROM pg_stat_user_tables WHERE relname = 'events' AND idx_scan > 0";
    let author = Keys::from_seed(1).public().to_string();
    until(async || {
        assert_eq!(client.count(json!({ "authors": [author] })).await, 3);
        standby.ask(scans) == "1"
    })
    .await;
}
