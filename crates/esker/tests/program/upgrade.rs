//! A store that the first version of the file format wrote: tables without a prefix, states as numbers.
//!
//! The fixture was written by the program and library of commit 7176708: 123 events, some of them expiring, deleted or
//! vanished, with a partly written tag index, and jobs, a stream, a lock and a schedule.

use std::{collections::BTreeMap, io::Read as _};

use esker_coord::{JobState, QueueOptions, sqlite::rusqlite::Connection};
use rustix::process::Signal;
use serde_json::json;

use crate::support::{Client, Folder, Relay, lines, note, signal, with_store};

const STORE: &[u8] = include_bytes!("../fixtures/first-format.db.zst");
/// The export of the program that wrote the store.
const EXPORT: &[u8] = include_bytes!("../fixtures/first-format.jsonl.zst");

fn old_store() -> Folder {
    let folder = Folder::new();
    folder.write("esker.db", zstd::decode_all(STORE).unwrap());
    folder
}

#[tokio::test]
async fn store_k04_an_old_store_is_upgraded_once_and_served() {
    let folder = old_store();
    for upgrades in [1, 0] {
        let mut relay = Relay::start(&folder, &[]);
        let mut client = Client::connect(&relay).await;
        client.send(&json!(["REQ", "q", { "#t": ["lasting"] }])).await;
        let found = client.next().await.unwrap();
        assert_eq!(
            (&found[0], &found[2]["content"]),
            (&json!("EVENT"), &json!("until 2096"))
        );
        assert_eq!(client.next().await, Some(json!(["EOSE", "q"])));
        drop(client);
        signal(&relay.process, Signal::TERM);
        let mut log = String::new();
        relay.stderr.read_to_string(&mut log).unwrap();
        assert_eq!(log.matches("the store was upgraded").count(), upgrades, "{log}");
    }
    let exported = folder.ok(&["export"]);
    assert!(exported.as_bytes() == zstd::decode_all(EXPORT).unwrap());
}

#[test]
fn store_k04_an_old_store_keeps_its_jobs_streams_locks_and_schedules() {
    let folder = old_store();
    let states: BTreeMap<i64, JobState> = with_store(&folder, async |store| {
        let orders = store.stream("orders").unwrap();
        assert_eq!(orders.read_since(0, 10).await.unwrap().len(), 2);
        assert_eq!(orders.get_offset("billing").await.unwrap(), 2);
        assert_eq!(orders.publish("four").await.unwrap(), 4);
        let held = store.try_lock("report", "host-1", 30).await.unwrap();
        assert!(held.is_none(), "host-2 has the lock");

        let inspection = store.inspect().await.unwrap();
        assert_eq!(inspection.schedules[0].name, "nightly");
        let mails = store.queue("mails", QueueOptions::default()).unwrap();
        let mut states = BTreeMap::new();
        for id in 1..=6 {
            states.insert(id, mails.get_job(id).await.unwrap().unwrap().state);
        }
        assert_eq!(mails.enqueue("new").await.unwrap(), 7);
        states
    });
    let (processing, pending) = (JobState::Processing, JobState::Pending);
    let expected = [JobState::Dead, processing, processing, pending, pending, pending];
    assert!(states.into_values().eq(expected));
}

#[test]
fn db_07_a_store_is_not_upgraded_while_another_program_uses_it() {
    let folder = old_store();
    let old = Connection::open(folder.path("esker.db")).unwrap();
    let events = "SELECT count(*) FROM events";
    let count = || old.query_row(events, [], |row| row.get::<_, i64>(0)).unwrap();
    let events = count();
    let refused = folder.run(&["count"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let this = format!("process {} (", std::process::id());
    assert!(refused.stderr.contains(&this), "{refused:?}");
    assert_eq!(count(), events);
    old.close().unwrap();
    let upgraded = folder.run(&["count"]);
    assert!(upgraded.stderr.contains("the store was upgraded"), "{upgraded:?}");
}

#[test]
fn store_k04_tables_without_their_version_are_not_hidden_by_new_ones() {
    let folder = old_store();
    let delete = |component: &str| {
        let file = Connection::open(folder.path("esker.db")).unwrap();
        file.execute("DELETE FROM esker_schema WHERE component = ?1", [component])
            .unwrap();
    };
    delete("events");
    let refused = folder.run(&["count"]);
    assert!(refused.stderr.contains("has events tables, but"), "{refused:?}");
    folder.ok(&["queue", "list"]);
    delete("coord");
    let refused = folder.run(&["queue", "list"]);
    assert!(refused.stderr.contains("has coord tables, but"), "{refused:?}");
}

#[test]
fn store_k04_a_command_creates_only_the_tables_that_it_uses() {
    let folder = Folder::new();
    folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "alone")]));
    folder.ok(&["import", "in.jsonl", "--store", "events.db"]);
    folder.ok(&["stats", "--store", "events.db"]);
    folder.ok(&["queue", "enqueue", "mails", "ada", "--store", "queues.db"]);
    let tables = |name: &str| {
        let file = Connection::open(folder.path(name)).unwrap();
        let components = "SELECT group_concat(component) FROM esker_schema WHERE component NOT GLOB 'log *'";
        file.query_row(components, [], |row| row.get::<_, String>(0))
            .unwrap()
    };
    assert_eq!(tables("events.db"), "epoch,events,history,wakes");
    assert_eq!(tables("queues.db"), "coord,epoch,history,wakes");
}
