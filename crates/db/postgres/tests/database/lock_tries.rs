//! Locks on whole tables: those that an upgrade waits for (DB-49, DB-50), and those that a vacuum avoids (DB-52).

use std::time::Duration;

use esker_db_postgres::{
    Database, Error, Options, Schema,
    tokio_postgres::{Client, error::SqlState},
};
use esker_testing::{log::Log, poll_while, postgres};

use crate::support::{NOTES, notes, open};

const NEXT: Schema = Schema {
    upgrades: &["ALTER TABLE {schema}.notes ADD stars int"],
    ..NOTES
};

const WAITING: &str = "SELECT count(*) FROM pg_locks l JOIN pg_database d ON d.oid = l.database \
    WHERE d.datname = current_database() AND l.locktype = 'relation' AND NOT l.granted";

async fn count(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.unwrap().get(0)
}

/// Creates the tables and locks them as a dump does. Returns that session and the id of its process.
async fn begin_dump(database: &postgres::Database) -> (Client, i64) {
    open(database, Options::default()).await.close().await;
    let dump = database.client().await;
    let lock = "SET application_name = pg_dump; BEGIN; LOCK TABLE esker.notes IN ACCESS SHARE MODE";
    dump.batch_execute(lock).await.unwrap();
    let process = count(&dump, "SELECT pg_backend_pid()::bigint").await;
    (dump, process)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_49_writes_go_on_while_an_upgrade_waits_for_a_dump() {
    let (log, _collecting) = Log::of_thread();
    let database = postgres::Database::new();
    let (dump, process) = begin_dump(&database).await;
    let app = database.client().await;

    let write_and_end_dump = async {
        for _ in 0..3 {
            poll_while!(count(&app, WAITING).await == 0);
            let insert = "INSERT INTO esker.notes VALUES (gen_random_uuid())";
            app.batch_execute(insert).await.unwrap();
        }
        dump.batch_execute("COMMIT").await.unwrap();
    };
    let url = database.url();
    let upgrade = async { Database::open(&url, Options::default(), &[NEXT]).await.unwrap() };
    let (upgraded, ()) = tokio::join!(upgrade, write_and_end_dump);

    assert_eq!(notes(&upgraded).await.len(), 3);
    let warning = format!("waits for process {process} (pg_dump, role ");
    assert_eq!(log.text().matches(&warning).count(), 1, "{}", log.text());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_49_an_upgrade_cancels_an_autovacuum_that_is_in_its_way() {
    let server = postgres::Server::start();
    let database = postgres::Database::on(&server.admin());
    open(&database, Options::default()).await.close().await;
    let client = database.client().await;
    // The vacuum sleeps after each page, and so takes minutes.
    for statement in [
        "ALTER TABLE esker.notes SET (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1, \
            fillfactor = 10)",
        "INSERT INTO esker.notes SELECT generate_series(1, 20000)",
        "ALTER SYSTEM SET autovacuum = on",
        "ALTER SYSTEM SET autovacuum_naptime = 1",
        "SELECT pg_reload_conf()",
    ] {
        client.batch_execute(statement).await.unwrap();
    }
    // Sessions report their statistics when they end.
    drop(client);
    let client = database.client().await;
    let vacuums = "SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 'esker.notes'::regclass";
    poll_while!(count(&client, vacuums).await == 0);

    Database::open(&database.url(), Options::default(), &[NEXT])
        .await
        .unwrap();
    assert_eq!(count(&client, "SELECT count(stars) FROM esker.notes").await, 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_50_an_upgrade_that_gives_up_names_the_process_to_end() {
    let database = postgres::Database::new();
    let (_dump, process) = begin_dump(&database).await;
    let options = Options {
        operation_timeout: Duration::from_secs(1),
        ..Options::default()
    };

    let refused = Database::open(&database.url(), options, &[NEXT]).await;
    let refused = refused.err().unwrap();
    assert!(matches!(refused, Error::UpgradeBlocked { .. }), "{refused:?}");
    assert_eq!(refused.code(), Some(&SqlState::LOCK_NOT_AVAILABLE));
    let text = refused.to_string();
    assert!(
        text.contains(&format!("by process {process} (pg_dump, ")),
        "{text}"
    );

    let advice = text.split('`').nth(1).unwrap();
    let advice = advice.replace("PROCESS", &process.to_string());
    database.client().await.batch_execute(&advice).await.unwrap();
    Database::open(&database.url(), Options::default(), &[NEXT])
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_50_the_error_names_each_process_that_has_locked_the_stores_tables_and_no_other() {
    let database = postgres::Database::new();
    let _dump = begin_dump(&database).await;
    let report = database.client().await;
    let bystander = database.client().await;
    let read = "SET application_name = report; BEGIN; SELECT FROM esker.notes";
    report.batch_execute(read).await.unwrap();
    bystander.batch_execute("CREATE TABLE orders ()").await.unwrap();
    let lock = "SET application_name = bystander; BEGIN; LOCK TABLE orders";
    bystander.batch_execute(lock).await.unwrap();

    let options = Options {
        operation_timeout: Duration::from_secs(1),
        ..Options::default()
    };
    let refused = Database::open(&database.url(), options, &[NEXT]).await;
    let text = refused.err().unwrap().to_string();
    let named = ["(pg_dump, ", "(report, ", "(bystander, "].map(|name| text.contains(name));
    assert_eq!(named, [true, true, false], "{text}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_52_the_handles_own_vacuum_truncates_no_table() {
    let database = postgres::Database::new();
    let handle = open(&database, Options::default()).await;
    let client = database.client().await;
    // Any vacuum can remove rows that were rolled back, whatever other tests are doing.
    let undone = "BEGIN; INSERT INTO esker.notes SELECT generate_series(1, 1000); ROLLBACK";
    client.batch_execute(undone).await.unwrap();

    handle.note_dead_rows("notes", 1_000_000);
    poll_while!(handle.stats().vacuums == 0, tokio::task::yield_now().await);
    assert!(count(&client, "SELECT pg_relation_size('esker.notes')").await > 0);
}
