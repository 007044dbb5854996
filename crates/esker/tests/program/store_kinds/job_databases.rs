//! The relay's commands on an app's job database.

use std::io::BufReader;

use esker_coord::sqlite::rusqlite::Connection;
use esker_testing::postgres::Database;

use crate::{
    releases::database_of,
    support::{Folder, RunningProgram, lines, note, wait_for_line, words},
};

fn with_job(store: &str) -> Folder {
    let folder = Folder::new();
    folder.write("esker.toml", format!("store = '{store}'"));
    folder.ok(&words("queue enqueue mails hello"));
    folder
}

async fn commands_add_no_tables(folder: &Folder, store: &str, tables: impl AsyncFn() -> i64) {
    let before = tables().await;
    for (command, code) in [
        ("check", 0),
        ("check --repair --set rooms.enabled=true", 0),
        ("stats", 0),
        ("count", 0),
        ("changes", 0),
        ("compact", 0),
        (r#"query {"search":"a"}"#, 0),
        ("export", 0),
        (r#"delete {"kinds":[1]}"#, 0),
        ("prune", 0),
        ("reindex", 0),
        ("role list", 0),
        ("room list", 0),
        ("invite list", 0),
        ("invite create --role none", 2),
        ("invite delete none", 2),
        ("room delete none", 1),
        (&format!("room adopt none --admin {}", "cd".repeat(32)), 1),
        ("undo 9", 2),
        // No command so far has made a relay key.
        ("rotate key", 1),
        ("ban --kind 7", 0),
        (&format!("ban {}", "ab".repeat(32)), 0),
        ("copy --all other.db", 0),
        ("copy --all other.db", 0),
        (&format!("copy --all {store}"), 2),
    ] {
        let done = folder.run(&words(command));
        assert_eq!(
            (done.code, tables().await),
            (Some(code), before),
            "{command}: {done:?}"
        );
    }
    let stats = folder.json(&["stats"]);
    assert!(
        stats["events"] == 0 && stats["coordination"]["ready"] == 1 && stats["disk_bytes"] != 0,
        "{stats}"
    );
    assert_ne!(folder.json(&["compact"])["after"], 0);
    assert!(folder.ok(&words("queue list --store other.db")).contains("mails"));
    assert!(!folder.ok(&words("migrate --store other.db")).contains("events"));

    let mut follower = RunningProgram::start(folder, &["follow"]);
    wait_for_line(
        &mut BufReader::new(follower.0.stderr.as_mut().unwrap()),
        "waiting until a relay",
    );
    assert_eq!(tables().await, before);
    folder.write("in.jsonl", lines([&note(1, 1_700_000_000, "the first")]));
    folder.ok(&["import", "in.jsonl"]);
    wait_for_line(
        &mut BufReader::new(follower.0.stdout.as_mut().unwrap()),
        "the first",
    );
    assert!(tables().await > before);
    assert_eq!(folder.ok(&["ban"]).lines().count(), 2);
}

#[tokio::test]
async fn relay_150_a_job_database_gets_no_tables() {
    let folder = with_job("app.db");
    let tables = async || {
        let file = Connection::open(folder.path("app.db")).unwrap();
        file.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))
            .unwrap()
    };
    commands_add_no_tables(&folder, "app.db", tables).await;
    assert!(!folder.path("app.db-search").exists());
}

#[tokio::test]
#[ignore = "needs PostgreSQL; slow"]
async fn relay_150_a_job_database_gets_no_tables_on_postgres() {
    let database = Database::new();
    let client = database.client().await;
    let tables = async || {
        client
            .query_one("SELECT count(*) FROM pg_tables", &[])
            .await
            .unwrap()
            .get(0)
    };
    let folder = with_job(&database.url());
    commands_add_no_tables(&folder, &database.url(), tables).await;
    let damage = "DELETE FROM esker.schema WHERE component LIKE 'events%'";
    client.batch_execute(damage).await.unwrap();
    assert_eq!(folder.run(&["count"]).code, Some(1));
}

#[test]
fn relay_150_a_job_database_is_compacted_and_checked() {
    let folder = with_job("app.db");
    let open = || Connection::open(folder.path("app.db")).unwrap();
    open()
        .execute_batch("CREATE TABLE orders AS SELECT zeroblob(1000000); DELETE FROM orders")
        .unwrap();
    let sizes = folder.json(&["compact"]);
    assert!(
        sizes["before"].as_u64().unwrap() > sizes["after"].as_u64().unwrap() + 900_000,
        "{sizes}"
    );

    let page: usize = open()
        .query_row(
            "SELECT rootpage FROM sqlite_schema WHERE name = 'orders'",
            [],
            |row| row.get(0),
        )
        .unwrap();
    let mut bytes = folder.read("app.db");
    bytes[(page - 1) * 4096] = 0xff;
    folder.write("app.db", bytes);
    let checked = folder.run(&["check"]);
    assert!(
        checked.code == Some(1) && checked.stdout.contains("restore a backup"),
        "{checked:?}"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn relay_150_an_outdated_job_database_is_not_taken_for_an_empty_one_on_postgres() {
    let database = database_of("7176708").await;
    let folder = Folder::new();
    folder.write("esker.toml", format!("store = '{}'", database.url()));
    folder.ok(&["count"]);
    let unread = folder.run(&["check"]);
    assert!(
        unread.code == Some(1) && unread.stderr.contains("esker migrate"),
        "{unread:?}"
    );
    // This reads the real tables, and upgrades them for that.
    folder.ok(&["changes"]);
    folder.ok(&["check"]);
    assert!(!folder.ok(&["migrate"]).contains("events"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn relay_150_a_job_database_is_not_copied_into_itself_by_another_url_on_postgres() {
    let database = Database::new();
    let url = database.url();
    let folder = with_job(&url);
    let separator = if url.contains('?') { '&' } else { '?' };
    let refused = folder.run(&["copy", "--all", &format!("{url}{separator}schema=esker")]);
    assert!(
        refused.code == Some(2) && refused.stderr.contains("the same store"),
        "{refused:?}"
    );
    assert!(!folder.ok(&["migrate"]).contains("events"));
}

#[test]
fn cx_15_the_copy_of_a_second_relay_keeps_the_jobs_of_the_first() {
    let folder = Folder::new();
    for (relay, code) in [("first", 0), ("second", 3)] {
        folder.ok(&words(&format!("--store {relay}.db migrate --events")));
        folder.ok(&words(&format!("--store {relay}.db queue enqueue {relay} hello")));
        let copied = folder.run(&words(&format!("--store {relay}.db copy --all both.db")));
        assert_eq!(copied.code, Some(code), "{copied:?}");
    }
    let show = words("--store both.db queue show first 1");
    assert!(folder.ok(&show).contains("hello"));
    // The first relay's own changes still arrive.
    folder.ok(&words("--store first.db queue cancel first 1"));
    folder.ok(&words("--store first.db copy --all both.db"));
    assert!(!folder.run(&show).stdout.contains("hello"));
}

#[test]
fn cx_15_the_copy_of_a_second_job_database_keeps_the_jobs_of_the_first() {
    let folder = with_job("first.db");
    folder.ok(&words("queue enqueue pictures cat"));
    folder.ok(&words("copy --all both.db"));
    folder.ok(&words("--store second.db queue enqueue mails other"));
    assert_eq!(
        folder.run(&words("--store second.db copy --all both.db")).code,
        Some(3)
    );
    assert!(
        folder
            .ok(&words("--store both.db queue show mails 1"))
            .contains("hello")
    );
    assert!(
        folder
            .ok(&words("--store both.db queue show pictures 2"))
            .contains("cat")
    );
    folder.ok(&words("queue enqueue mails again"));
    folder.ok(&words("copy --all both.db"));
    assert!(
        folder
            .ok(&words("--store both.db queue show mails 3"))
            .contains("again")
    );
}
