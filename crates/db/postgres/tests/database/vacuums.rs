//! Vacuums on a server that has little shared memory, as in a container (DB-81).

use esker_db_postgres::{Database, Options};
use esker_testing::{poll_while, postgres::Server};

use crate::support::NOTES;

/// Opens a handle on a new server. Before PostgreSQL 17, a parallel vacuum of its notes needs more shared memory than it has.
async fn large_table_on_small_server() -> (Server, Database) {
    let settings = "-c dynamic_shared_memory_type=mmap -c min_dynamic_shared_memory=4MB -c autovacuum=off";
    let server = Server::start_with(settings, &[]);
    let handle = Database::open(&server.admin(), Options::default(), &[NOTES])
        .await
        .unwrap();

    // That vacuum reserves memory for each page, and needs two indexes.
    server.ask(
        "ALTER TABLE esker.notes SET (fillfactor = 10); \
        INSERT INTO esker.notes SELECT generate_series(1, 70000); \
        CREATE INDEX ON esker.notes (text DESC)",
    );
    // Without this folder, the server gets no more shared memory than it has reserved at its start.
    server.ask("COPY (SELECT WHERE false) TO PROGRAM 'mv pg_dynshmem moved'");
    (server, handle)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_81_the_handles_own_vacuum_reserves_no_shared_memory() {
    let (server, handle) = large_table_on_small_server().await;

    handle.note_dead_rows("notes", 1_000_000);
    poll_while!(handle.stats().vacuums == 0, tokio::task::yield_now().await);
    assert_eq!(
        server.ask("SELECT relallvisible > 0 FROM pg_class WHERE relname = 'notes'"),
        "t"
    );
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_81_the_vacuum_of_a_compaction_reserves_no_shared_memory() {
    let (server, handle) = large_table_on_small_server().await;
    server.ask("DELETE FROM esker.notes");

    let (before, after) = handle.compact(|_, _| {}).await.unwrap();
    assert!(after < before / 10, "{before} became {after}");
}
