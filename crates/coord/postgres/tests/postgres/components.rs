//! Coordination beside another component on the same database handle.

use esker_coord_postgres::{Database, Options, PostgresEngine, PostgresTransaction, SCHEMA, Schema};
use esker_coord_runtime::{QueueOptions, Store, Transaction};
use tokio_postgres::types::Type;

use crate::support;

const NOTES: Schema = Schema {
    component: "notes",
    tables: "CREATE TABLE {schema}.notes (text text)",
    upgrades: &[],
    functions: "",
    indexes: &[],
    unrecorded: None,
    workers: None,
    upgrade_report: None,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn ct_02_one_transaction_spans_coordination_and_another_component() {
    let server = support::Database::new();
    let schemas = [NOTES, SCHEMA];
    let database = Database::open(&server.url(), Options::default(), &schemas)
        .await
        .unwrap();
    let store = Store::new(PostgresEngine::on(database.clone()));
    let (stream, queue) = (
        store.stream("notes").unwrap(),
        store.queue("index", QueueOptions::default()).unwrap(),
    );
    for commits in [false, true] {
        let mut both = PostgresTransaction::on(database.begin().await.unwrap());
        let insert = "INSERT INTO {schema}.notes VALUES ($1)";
        both.held_mut()
            .query(insert, &[(&"note", Type::TEXT)])
            .await
            .unwrap();
        let mut both = Transaction::new(Box::new(both));
        both.publish("notes", "note").await.unwrap();
        queue.enqueue_in(&mut both, "note").await.unwrap();
        if commits {
            both.commit().await.unwrap();
        }
        let notes = database.read("SELECT FROM {schema}.notes", &[]).await.unwrap();
        let events = stream.read_since(0, 9).await.unwrap();
        let jobs = queue.claim_batch("worker", 9).await.unwrap();
        let each = usize::from(commits);
        assert_eq!((notes.len(), events.len(), jobs.len()), (each, each, each));
    }
}
