//! Schemas: versions, upgrades, and databases with tables of other programs.

use std::time::Duration;

use esker_db_postgres::{Database, DeferredIndex, Error, Options, Schema, tokio_postgres::error::SqlState};
use esker_testing::{poll_while, postgres};

use crate::support::{NOTES, notes, open};

/// The next version of [`NOTES`].
const NEXT: Schema = Schema {
    tables: "CREATE TABLE {schema}.notes (text text PRIMARY KEY, stars int)",
    upgrades: &["ALTER TABLE {schema}.notes ADD stars int"],
    functions: "CREATE OR REPLACE FUNCTION {schema}.starred() RETURNS bigint LANGUAGE sql \
        AS 'SELECT count(stars) FROM {schema}.notes'",
    indexes: &[DeferredIndex {
        name: "notes_stars",
        on: "notes (stars)",
    }],
    ..NOTES
};

const OTHER: Schema = Schema {
    component: "other",
    tables: "CREATE TABLE {schema}.others (text text)",
    ..NOTES
};

async fn refused(database: &postgres::Database, options: Options, schemas: &[Schema]) -> Error {
    let opened = Database::open(&database.url(), options, schemas).await;
    opened.err().unwrap()
}

/// The components in the database, with their versions.
async fn versions(database: &postgres::Database) -> Vec<(String, i32)> {
    let sql = "SELECT component, version FROM esker.schema ORDER BY component";
    let rows = database.client().await.query(sql, &[]).await.unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_each_component_has_a_version_and_is_upgraded_with_its_rows() {
    let database = postgres::Database::new();
    let handle = open(&database, Options::default()).await;
    handle
        .write("INSERT INTO {schema}.notes VALUES ('kept')", &[])
        .await
        .unwrap();
    handle.close().await;
    for _ in 0..2 {
        let handle = Database::open(&database.url(), Options::default(), &[OTHER, NEXT])
            .await
            .unwrap();
        assert_eq!(
            versions(&database).await,
            [("notes".to_owned(), 2), ("other".to_owned(), 1)]
        );
        assert_eq!(notes(&handle).await, ["kept"]);
        let starred = handle.read("SELECT {schema}.starred()", &[]).await.unwrap();
        assert_eq!(starred[0].get::<_, i64>(0), 0);
        poll_while!(!handle.stats().indexes_ready, tokio::task::yield_now().await);
        handle.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_a_schema_that_is_newer_is_refused() {
    let database = postgres::Database::new();
    open(&database, Options::default()).await.close().await;
    let client = database.client().await;
    client
        .batch_execute("UPDATE esker.schema SET version = 1000")
        .await
        .unwrap();
    let refused = refused(&database, Options::default(), &[NOTES]).await;
    assert!(
        matches!(refused, Error::NewerSchema { found: 1000, .. }),
        "{refused:?}"
    );
    assert!(
        refused.to_string().contains("esker are at version 1000"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_a_failed_upgrade_changes_nothing() {
    let database = postgres::Database::new();
    open(&database, Options::default()).await.close().await;
    let broken = Schema {
        upgrades: &["ALTER TABLE {schema}.notes ADD stars int; SELECT 1 / 0"],
        ..NEXT
    };
    let refused = refused(&database, Options::default(), &[OTHER, broken]).await;
    assert!(
        matches!(
            refused,
            Error::Migration {
                component: "notes",
                version: 2,
                ..
            }
        ),
        "{refused:?}"
    );
    assert_eq!(versions(&database).await, [("notes".to_owned(), 1)]);
    open(&database, Options::default()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_a_schema_with_tables_of_another_program_is_refused_and_left_alone() {
    let database = postgres::Database::new();
    let client = database.client().await;
    // Tables with names that Esker uses, too.
    let app =
        "CREATE TABLE schema (name text); CREATE TABLE version (version int); CREATE TABLE notes (id int)";
    client.batch_execute(app).await.unwrap();
    let public = || Options {
        schema: "public".to_owned(),
        ..Options::default()
    };
    let refused = refused(&database, public(), &[NOTES]).await;
    assert!(
        matches!(&refused, Error::ForeignSchema(schema) if schema == "public"),
        "{refused:?}"
    );
    assert!(refused.to_string().contains("option `schema`"), "{refused}");
    let tables = "SELECT count(*) FROM pg_class WHERE relnamespace = 'public'::regnamespace";
    assert_eq!(client.query_one(tables, &[]).await.unwrap().get::<_, i64>(0), 3);
    // Beside the program's schema, and in its own once that is empty, Esker can create its tables.
    open(&database, Options::default()).await.close().await;
    client
        .batch_execute("DROP TABLE schema, version, notes")
        .await
        .unwrap();
    open(&database, public()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_an_upgrade_runs_again_after_a_conflict() {
    let database = postgres::Database::new();
    let client = database.client().await;
    // The server undoes the first statement, as it does to resolve a deadlock.
    let deadlock = "CREATE SEQUENCE tries; \
        CREATE FUNCTION once() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN \
            IF nextval('tries') = 1 THEN RAISE EXCEPTION 'in the way' USING ERRCODE = 'deadlock_detected'; END IF; \
        END $$; \
        CREATE EVENT TRIGGER once ON ddl_command_start EXECUTE FUNCTION once()";
    client.batch_execute(deadlock).await.unwrap();
    let handle = open(&database, Options::default()).await;
    assert!(notes(&handle).await.is_empty());
    let tries = client
        .query_one("SELECT last_value FROM tries", &[])
        .await
        .unwrap();
    assert!(tries.get::<_, i64>(0) > 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_an_upgrade_may_take_longer_than_an_operation_but_waits_no_longer_for_a_lock() {
    let database = postgres::Database::new();
    open(&database, Options::default()).await.close().await;
    let options = || Options {
        operation_timeout: Duration::from_secs(1),
        ..Options::default()
    };
    let client = database.client().await;
    let hold = "BEGIN; LOCK TABLE esker.notes";
    client.batch_execute(hold).await.unwrap();
    let held_up = refused(&database, options(), &[NEXT]).await;
    assert_eq!(held_up.code(), Some(&SqlState::LOCK_NOT_AVAILABLE), "{held_up:?}");
    client.batch_execute("ROLLBACK").await.unwrap();

    let long = Schema {
        upgrades: &["SELECT pg_sleep(1.5); ALTER TABLE {schema}.notes ADD stars int"],
        ..NEXT
    };
    Database::open(&database.url(), options(), &[long]).await.unwrap();
    assert_eq!(versions(&database).await, [("notes".to_owned(), 2)]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_02_a_missing_schema_is_created_only_if_that_is_allowed() {
    let database = postgres::Database::new();
    let existing = || Options {
        create: false,
        ..Options::default()
    };
    let refused = refused(&database, existing(), &[NOTES]).await;
    assert!(
        matches!(&refused, Error::NoSchema(schema) if schema == "esker"),
        "{refused:?}"
    );
    let schemas = "SELECT count(*) FROM pg_namespace WHERE nspname = 'esker'";
    let client = database.client().await;
    assert_eq!(client.query_one(schemas, &[]).await.unwrap().get::<_, i64>(0), 0);
    open(&database, Options::default()).await.close().await;
    open(&database, existing()).await.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_new_tables_are_created_together_with_all_their_indexes() {
    let database = postgres::Database::new();
    let _handle = Database::open(&database.url(), Options::default(), &[NEXT])
        .await
        .unwrap();
    let together =
        "SELECT FROM pg_class c, esker.schema s WHERE c.relname = 'notes_stars' AND c.xmin = s.xmin";
    assert_eq!(database.client().await.execute(together, &[]).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_28_the_program_before_an_upgrade_cannot_open_the_store_again() {
    const ADDS: &str = "ALTER TABLE {schema}.notes ADD stars int";
    let database = postgres::Database::new();
    let upgrade = async |upgrades| {
        Database::open(
            &database.url(),
            Options::default(),
            &[Schema { upgrades, ..NEXT }],
        )
        .await
    };
    let old = open(&database, Options::default()).await;
    let add = "INSERT INTO {schema}.notes (text) VALUES (gen_random_uuid())";
    old.write(add, &[]).await.unwrap();
    old.close().await;
    upgrade(&[ADDS]).await.unwrap().close().await;
    // The script would fail if it ran again.
    assert_eq!(notes(&upgrade(&[ADDS]).await.unwrap()).await.len(), 1);
    assert_eq!(
        refused(&database, Options::default(), &[NOTES]).await.to_string(),
        "the notes tables in schema esker are at version 2, but this build supports only up to 1; use a newer build"
    );
}
