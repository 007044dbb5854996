//! Power cuts and failed flushes under the real program (DB-21, 22, 25, STORE-L08).

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use esker_db_sqlite::rusqlite::{Connection, OpenFlags};
use esker_testing::thorough::scaled;
use serde_json::json;
use tokio_tungstenite::tungstenite::Message;

use super::{
    disk::{Disk, Library},
    folder, ids_in, notes, offer,
};
use crate::support::{Client, Folder, Relay, RunningProgram, lines, patiently, until};

const SERVE: [&str; 3] = ["serve", "--listen", "127.0.0.1:0"];

fn template(durability: &str) -> Folder {
    let folder = folder(&format!(
        "search.enabled = false\nsqlite.wal_bytes = '1MB'\nsqlite.durability = '{durability}'"
    ));
    assert!(Relay::start(&folder, &[]).stop().success());
    folder
}

/// Sends events until the relay is gone or fails, and returns those that were acknowledged or came with an offset.
async fn work(relay: &Relay, word: &str, count: i64) -> BTreeSet<String> {
    use futures_util::{SinkExt as _, StreamExt as _};

    let mut promised = BTreeSet::new();
    // A publisher's own subscriptions wait for its `OK` anyway, so the follower has another connection.
    let connect = async || Box::pin(tokio_tungstenite::connect_async(&relay.url)).await;
    let (Ok((mut socket, _)), Ok((mut follower, _))) = (connect().await, connect().await) else {
        return promised;
    };
    let _ = follower
        .send(Message::text(
            json!(["CHANGES", "c", { "live": true }]).to_string(),
        ))
        .await;
    for events in notes(&format!("{word:8000}"), count).chunks(2) {
        // The repetition asks for a `duplicate:` while the first is not flushed.
        for event in [events, events].concat() {
            let _ = socket
                .send(Message::text(format!(
                    "[\"EVENT\",{}]",
                    str::from_utf8(event.json()).unwrap()
                )))
                .await;
        }
        let mut answers = 0;
        while answers < 4 {
            let Some(Ok(Message::Text(text))) = patiently(socket.next()).await else {
                while let Some(Ok(Message::Text(text))) = patiently(follower.next()).await {
                    let message: serde_json::Value = serde_json::from_str(&text).unwrap();
                    promised.extend(message[4]["id"].as_str().map(str::to_owned));
                }
                return promised;
            };
            let message: serde_json::Value = serde_json::from_str(&text).unwrap();
            promised.extend(
                message[1]
                    .as_str()
                    .filter(|_| message[2] == true)
                    .map(str::to_owned),
            );
            answers += usize::from(message[0] == "OK");
        }
    }
    promised
}

/// Runs a relay into a fault, and returns its promises. A reader of another program holds up its first checkpoints.
async fn run(disk: &Disk<'_>, fault: &str) -> BTreeSet<String> {
    let Ok(mut relay) = Relay::of(disk.esker(&SERVE, fault)) else {
        return BTreeSet::new();
    };
    let mut promised = work(&relay, "early", 6).await;
    let reader =
        Connection::open_with_flags(disk.folder.path("esker.db"), OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    reader.execute_batch("BEGIN").unwrap();
    reader
        .query_row("SELECT count(*) FROM esker_events", [], |_| Ok(()))
        .unwrap();
    promised.extend(work(&relay, "held", 40).await);
    drop(reader);
    promised.extend(work(&relay, "late", 40).await);
    if disk.has_met_fault() {
        until(async || relay.process.try_wait().unwrap().is_some()).await;
        assert!(!relay.process.wait().unwrap().success(), "{fault}");
    } else {
        relay.stop();
    }
    promised
}

fn lost(folder: &Folder, promised: &BTreeSet<String>) -> usize {
    promised.difference(&ids_in(&folder.ok(&["export"]))).count()
}

/// Meets a fault at one flush of a file after the other, and returns the runs that have lost events.
async fn losses(durability: &str, fault: &str, file: &str, step: usize) -> Vec<String> {
    let (library, template, mut losses) = (Library::new(), template(durability), Vec::new());
    for number in (1..).step_by(scaled(step, 1)) {
        let (disk, fault) = (Disk::new(&library, &template), format!("{fault} {file} {number}"));
        let mut promised = run(&disk, &fault).await;
        if !disk.has_met_fault() {
            assert!(number > 1 && promised.len() == 86, "{fault}: {}", promised.len());
            break;
        }
        let mut cuts = vec![
            (disk.after_power_cut(None), promised.clone()),
            (disk.after_power_cut(Some(number)), promised.clone()),
        ];
        // A supervisor starts it again, with the system's cache as it is.
        let relay = Relay::of(disk.esker(&SERVE, "")).unwrap();
        promised.extend(work(&relay, "again", 4).await);
        drop(relay);
        cuts.push((disk.after_power_cut(None), promised));
        for (index, (folder, promised)) in cuts.iter().enumerate() {
            if let count @ 1.. = lost(folder, promised) {
                losses.push(format!("{fault}, cut {index}: {count} of {}", promised.len()));
            }
        }
        // DB-61
        cuts[1].0.ok(&["check", "--no-verify"]);
    }
    losses
}

#[tokio::test]
async fn db_22_a_power_cut_at_any_flush_loses_nothing_that_was_promised() {
    assert_eq!(losses("full", "cut", "wal", 9).await, [""; 0]);
    assert_eq!(losses("full", "cut", "db", 2).await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn db_22_with_normal_durability_a_power_cut_loses_events() {
    assert_ne!(losses("normal", "cut", "wal", 3).await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn db_21_after_a_failed_flush_of_the_log_the_relay_exits_and_nothing_is_lost() {
    assert_eq!(losses("full", "fail", "wal", 9).await, [""; 0]);
}

#[tokio::test]
async fn db_21_after_a_failed_flush_of_a_checkpoint_the_relay_exits_and_nothing_is_lost() {
    assert_eq!(losses("full", "fail", "db", 1).await, [""; 0]);
}

#[test]
fn cs_03_a_reader_gets_no_offset_that_a_power_cut_takes_back() {
    let (library, template) = (Library::new(), template("full"));
    template.ok(&["stream", "publish", "orders", "first"]);
    let disk = Disk::new(&library, &template);
    let mut tail = disk.esker(&["stream", "tail", "orders", "--after", "0"], "");
    let mut tail = RunningProgram(tail.stdout(Stdio::piped()).spawn().unwrap());
    let mut read = BufReader::new(tail.0.stdout.take().unwrap()).lines();
    assert!(read.next().unwrap().unwrap().contains("first"));
    // The commit is visible, and its writer dies before the flush. The first flush is that of the log's header.
    assert!(
        !disk
            .esker(&["stream", "publish", "orders", "second"], "cut wal 2")
            .status()
            .unwrap()
            .success()
    );
    assert!(read.next().unwrap().unwrap().contains("second"));
    drop(tail);
    assert!(
        disk.after_power_cut(None)
            .ok(&["stream", "read", "orders"])
            .contains("second")
    );
}

#[tokio::test]
async fn db_25_commits_after_a_flipped_bit_in_the_log_are_named_and_their_offsets_skipped() {
    for is_flipped in [false, true] {
        let folder = folder("search.enabled = false");
        assert!(Relay::start(&folder, &[]).stop().success());
        let relay = Relay::start(&folder, &[]);
        // This keeps the commits in the log.
        let reader =
            Connection::open_with_flags(folder.path("esker.db"), OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
        reader.execute_batch("BEGIN").unwrap();
        reader
            .query_row("SELECT count(*) FROM esker_events", [], |_| Ok(()))
            .unwrap();
        offer(&relay, &notes("logged", 30)).await;
        drop((relay, reader));
        let mut log = folder.read("esker.db-wal");
        let place = log.len() / 4;
        log[place] ^= u8::from(is_flipped);
        folder.write("esker.db-wal", log);
        std::fs::remove_file(folder.path("esker.db-seen")).unwrap();
        let checked = folder.run(&["check"]);
        assert_eq!(
            checked.stderr.contains("a damaged part of its write-ahead log"),
            is_flipped,
            "{checked:?}"
        );
        folder.pipe(&["import", "-"], &lines(&notes("new", 1)));
        let relay = Relay::start(&folder, &[]);
        let mut client = Client::connect(&relay).await;
        client.send(&json!(["CHANGES", "c", { "since": 30 }])).await;
        let next = client.next().await.unwrap();
        assert_eq!(
            (&next[4]["content"], next[3] == 31),
            (&json!("new"), !is_flipped),
            "{next}"
        );
    }
}
