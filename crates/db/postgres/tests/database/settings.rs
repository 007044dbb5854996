//! Settings that the database imposes on its sessions: timeouts (DB-15), flushes (DB-71) and read-only periods (DB-16).

use std::time::Duration;

use esker_db_postgres::{Database, Error, Options, Schema, tokio_postgres::Row};
use esker_testing::{
    poll_while,
    postgres::{self, Pooler},
};
use tokio::time::sleep;

use crate::support::{NOTES, notes, open};

const TIMEOUTS: &str =
    "SELECT current_setting('statement_timeout') || ' ' || current_setting('lock_timeout')";

/// A database with these settings, as far as the server has them.
async fn database_with(settings: &[(&str, &str)]) -> postgres::Database {
    let database = postgres::Database::new();
    let client = database.client().await;
    for (name, value) in settings {
        if client.batch_execute(&format!("SHOW {name}")).await.is_ok() {
            let alter = format!("ALTER DATABASE {} SET {name} = '{value}'", database.name());
            client.batch_execute(&alter).await.unwrap();
        }
    }
    database
}

fn text(rows: Result<Vec<Row>, Error>) -> String {
    rows.unwrap()[0].get(0)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn db_15_shorter_timeouts_are_raised_unless_the_url_sets_them() {
    let database = database_with(&[("statement_timeout", "40001"), ("lock_timeout", "39999")]).await;
    let pooler = Pooler::start(&database);
    for (url, expected) in [
        (database.url(), "40001ms 40s"),
        (pooler.url(), "40001ms 40s"),
        (
            database.url() + "?options=-c%20statement_timeout%3D30s",
            "30s 40s",
        ),
    ] {
        let handle = Database::open(&url, Options::default(), &[NOTES]).await.unwrap();
        assert_eq!(text(handle.read(TIMEOUTS, &[]).await), expected, "{url}");
        let mut transaction = handle.begin().await.unwrap();
        assert_eq!(text(transaction.query(TIMEOUTS, &[]).await), expected, "{url}");
        if url == pooler.url() {
            // The pooler's other clients get the session as it was.
            let after = format!("COMMIT; INSERT INTO esker.notes {TIMEOUTS}");
            transaction.client().unwrap().batch_execute(&after).await.unwrap();
            assert_eq!(notes(&handle).await, ["40001ms 39999ms"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn db_71_a_commit_waits_for_its_flush_unless_the_url_turns_that_off() {
    const SHOW: &str = "SELECT current_setting('synchronous_commit')";
    let careless = database_with(&[("synchronous_commit", "off")]).await;
    let careful = database_with(&[("synchronous_commit", "remote_apply")]).await;
    let pooler = Pooler::start(&careless);
    for (url, expected) in [
        (careless.url(), "local"),
        (pooler.url(), "local"),
        (careless.url() + "?options=-c%20synchronous_commit%3Doff", "off"),
        (careful.url(), "remote_apply"),
    ] {
        let handle = Database::open(&url, Options::default(), &[NOTES]).await.unwrap();
        assert_eq!(text(handle.write(SHOW, &[]).await), expected, "{url}");
        let mut transaction = handle.begin().await.unwrap();
        assert_eq!(text(transaction.query(SHOW, &[]).await), expected, "{url}");
        transaction.commit().await.unwrap();

        let mut short = handle.begin_short().await.unwrap();
        assert_eq!(text(short.query(SHOW, &[]).await), expected, "{url}");
    }

    // The pooler's other clients get the session as it was.
    let app = postgres::connect(&pooler.url()).await.unwrap();
    let rows = app.query_typed(SHOW, &[]).await.unwrap();
    assert_eq!(rows[0].get::<_, &str>(0), "off");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_15_upgrades_and_maintenance_have_no_statement_timeout() {
    // Each build of the index calls the function.
    const UNLIMITED: Schema = Schema {
        tables: "CREATE FUNCTION {schema}.checked(text) RETURNS text IMMUTABLE LANGUAGE plpgsql
            AS $$ BEGIN ASSERT current_setting('statement_timeout') = '0'; RETURN $1; END $$;
            CREATE TABLE {schema}.notes AS SELECT 'kept' AS text;
            CREATE INDEX ON {schema}.notes ({schema}.checked(text))",
        ..NOTES
    };
    let database = database_with(&[("statement_timeout", "1min")]).await;
    let handle = Database::open(&database.url(), Options::default(), &[UNLIMITED])
        .await
        .unwrap();
    assert_eq!(text(handle.read(TIMEOUTS, &[]).await), "1min 0");
    handle.compact(|_, _| ()).await.unwrap();
    assert_eq!(text(handle.read(TIMEOUTS, &[]).await), "1min 0");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn db_15_calls_and_idle_sessions_outlast_the_timeouts_of_the_database() {
    let names = ["statement_timeout", "transaction_timeout", "idle_session_timeout"];
    let database = database_with(&names.map(|name| (name, "3s"))).await;
    let pooler = Pooler::start(&database);
    let idle = open(&database, Options::default()).await;
    let session = async || text(idle.read("SELECT pg_backend_pid()::text", &[]).await);
    let before = session().await;
    let slow_call = async |url: String| {
        let options = Options {
            listener_url: Some(database.url()),
            ..Options::default()
        };
        let handle = Database::open(&url, options, &[NOTES]).await.unwrap();
        handle.write("SELECT pg_sleep(3.2)", &[]).await.unwrap();
    };
    tokio::join!(slow_call(database.url()), slow_call(pooler.url()));
    assert_eq!(session().await, before);
    assert_eq!(idle.stats().reconnects, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_16_writes_resume_after_a_read_only_period_of_the_database() {
    let database = postgres::Database::new();
    open(&database, Options::default()).await.close().await;
    let client = database.client().await;
    let read_only = async |is_on: bool| {
        let alter = format!(
            "ALTER DATABASE {} SET default_transaction_read_only = {is_on}",
            database.name()
        );
        client.batch_execute(&alter).await.unwrap();
    };
    read_only(true).await;
    let handle = open(&database, Options::default()).await;
    let insert = || handle.write("INSERT INTO {schema}.notes VALUES ('again')", &[]);
    assert!(insert().await.unwrap_err().is_unavailable());
    assert!(notes(&handle).await.is_empty());
    read_only(false).await;
    poll_while!(insert().await.is_err(), sleep(Duration::from_millis(20)).await);
    assert_eq!(notes(&handle).await, ["again"]);
}
