//! `queue`, `stream` and `schedule`, on a SQLite file and on Postgres.

mod counters;
mod mistakes;
mod queues;
mod schedules;
mod streams;

use esker_testing::postgres::Database;

use crate::support::{Folder, Relay, lines, note};

#[test]
fn the_relay_and_its_queues_share_a_file() {
    let folder = Folder::new();
    let relay = Relay::start(&folder, &[]);
    folder.ok(&["queue", "enqueue", "q", "x"]);
    folder.ok(&["stream", "publish", "s", "x"]);
    folder.write("in.jsonl", lines(&[note(1, 1_700_000_000, "hello")]));
    folder.ok(&["import", "in.jsonl"]);
    assert!(relay.stop().success());
    assert_eq!(folder.ok(&["count", "{\"kinds\":[1]}"]).trim(), "1");
    assert_eq!(folder.json(&["queue", "list"])[0]["ready"], 1);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn queues_streams_and_schedules_work_on_postgres() {
    let database = Database::new();
    let url = database.url();
    let folder = Folder::new();
    let on = |args: &[&'static str]| folder.json(&[args, &["--store", url.as_str()]].concat());
    let missing = folder.run(&["queue", "list", "--store", &url]);
    assert!(
        missing.code == Some(1) && missing.stderr.contains("no store in the schema esker"),
        "{missing:?}"
    );
    let id = on(&["queue", "enqueue", "mails", "hello"]).to_string();
    let job = folder.json(&["queue", "show", "mails", &id, "--store", &url]);
    assert_eq!(job["payload"], "hello");
    assert_eq!(on(&["stream", "publish", "s", "x"]), 1);
    assert_eq!(on(&["stream", "read", "s"])["payload"], "x");
    on(&["schedule", "add", "tick", "@every 1h", "q", "x"]);
    assert_eq!(on(&["schedule", "list"])[0]["spec"], "@every 1h");
    assert_eq!(on(&["queue", "list"])[0]["ready"], 1);
}
