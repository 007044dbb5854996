//! Locks on whole tables, which stall the application or cancel its dump (DB-51, DB-52).

use esker_coord_postgres::SCHEMA;

use crate::support::{Database, engine};

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_51_replacing_the_functions_locks_no_table_against_writers() {
    let database = Database::with_tables();
    let client = database.client().await;
    let script = SCHEMA.functions.replace("{schema}", "\"esker\"");
    client.batch_execute(&format!("BEGIN; {script}")).await.unwrap();

    let locked = "SELECT ARRAY(SELECT c.relname::text FROM pg_locks l JOIN pg_class c ON c.oid = l.relation \
        WHERE l.pid = pg_backend_pid() AND c.relkind = 'r' AND c.relnamespace = 'esker'::regnamespace \
            AND l.mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock'))";
    let locked: Vec<String> = client.query_one(locked, &[]).await.unwrap().get(0);
    assert_eq!(locked, [""; 0]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_52_only_compact_truncates_a_table_whose_rows_change() {
    let database = Database::with_tables();
    let store = database.open().await;
    let client = database.client().await;
    let others = "SELECT ARRAY(SELECT c.relname::text FROM pg_class c \
        LEFT JOIN pg_class t ON t.oid = c.reltoastrelid WHERE c.relnamespace = 'esker'::regnamespace \
            AND c.relkind = 'r' AND ('vacuum_truncate=off' = ANY (c.reloptions) \
                AND (t.oid IS NULL OR 'vacuum_truncate=off' = ANY (t.reloptions))) IS NOT TRUE ORDER BY 1)";
    let others: Vec<String> = client.query_one(others, &[]).await.unwrap().get(0);
    assert_eq!(others, ["history", "queues", "schema", "secrets"]);

    // Any vacuum can remove rows that were rolled back, whatever other tests are doing.
    let undone = "BEGIN; SELECT esker.enqueue_jobs('q', array_fill('x'::text, '{1000}')); ROLLBACK";
    client.batch_execute(undone).await.unwrap();
    let size = async || -> i64 {
        let row = client.query_one("SELECT pg_relation_size('esker.jobs')", &[]);
        row.await.unwrap().get(0)
    };
    let before = size().await;
    client.batch_execute("VACUUM esker.jobs").await.unwrap();
    assert_eq!(size().await, before);

    engine(&store).database().compact(|_, _| ()).await.unwrap();
    assert!(size().await < before);
}
