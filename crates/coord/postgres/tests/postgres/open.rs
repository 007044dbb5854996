//! Opening: schemas, indexes, and roles with few rights.

use esker_coord_postgres::{Options, PostgresEngine};
use esker_coord_runtime::{JobState, NewEvent, QueueOptions, Store};

use crate::support::Database;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_08_a_store_that_is_opened_again_has_everything_that_was_written() {
    let database = Database::new();
    let store = database.open().await;
    let stream = store.stream("orders").unwrap();
    assert_eq!(stream.publish("first").await.unwrap(), 1);
    assert_eq!(
        stream
            .publish(NewEvent::with_key("k\0", vec![0, 255]).unwrap())
            .await
            .unwrap(),
        2
    );
    let queue = store.queue("mails", QueueOptions::default()).unwrap();
    let id = queue.enqueue("welcome").await.unwrap();
    store.close().await;
    assert!(matches!(
        stream.publish("late").await,
        Err(esker_coord_runtime::Error::Closed)
    ));

    let store = database.open().await;
    let events = store.stream("orders").unwrap().read_since(0, 10).await.unwrap();
    assert_eq!(events.len(), 2);
    assert_eq!(
        (
            events[1].offset,
            events[1].key.as_deref(),
            events[1].payload.as_bytes()
        ),
        (2, Some("k\0"), &[0, 255][..])
    );
    let queue = store.queue("mails", QueueOptions::default()).unwrap();
    let handle = queue.claim_one("worker").await.unwrap().unwrap();
    assert_eq!(
        (handle.job().id, handle.job().state, handle.job().attempts),
        (id, JobState::Processing, 1)
    );
    assert!(handle.ack().await.unwrap());
    assert!(!handle.ack().await.unwrap());
    let inspection = store.inspect().await.unwrap();
    assert_eq!((inspection.queues.len(), inspection.streams[0].last), (1, 2));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_many_processes_open_one_new_database_at_once() {
    let database = Database::new();
    let url = database.url();
    let opening: Vec<_> = (0..8)
        .map(|_| {
            let url = url.clone();
            tokio::spawn(async move {
                PostgresEngine::open(&url, Options::default())
                    .await
                    .map(Store::new)
            })
        })
        .collect();
    for (number, opened) in (1..).zip(opening) {
        let store = opened.await.unwrap().unwrap();
        let last = store.stream("s").unwrap().publish("one each").await.unwrap();
        assert_eq!(last, number);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_02_stores_in_two_schemas_of_one_database_do_not_mix() {
    let database = Database::new();
    let one = database.open().await;
    let url = format!("{}?schema=Other-1&pool_size=3", database.url());
    let other = Store::new(PostgresEngine::open(&url, Options::default()).await.unwrap());
    let mut wakes = other.listen("news").await.unwrap();
    let mut queue_wakes = other
        .queue("q", QueueOptions::default())
        .unwrap()
        .listen()
        .await
        .unwrap();
    one.notify("news", "for one").await.unwrap();
    one.queue("q", QueueOptions::default())
        .unwrap()
        .enqueue("for one")
        .await
        .unwrap();
    assert_eq!(one.stream("s").unwrap().publish("for one").await.unwrap(), 1);
    assert_eq!(other.stream("s").unwrap().publish("for other").await.unwrap(), 1);
    assert!(
        other
            .queue("q", QueueOptions::default())
            .unwrap()
            .claim_one("w")
            .await
            .unwrap()
            .is_none()
    );
    // Only the channels of applications belong to the whole database. Earlier wakes would have arrived by now.
    assert_eq!(wakes.recv().await.unwrap().channel, "news");
    let mut end = other.listen("end").await.unwrap();
    one.notify("end", "").await.unwrap();
    assert!(end.recv().await.is_some());
    assert!(queue_wakes.try_recv().unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_08_deferred_indexes_are_built_while_the_store_works_and_unusable_ones_are_replaced() {
    let database = Database::new();
    let client = database.client().await;
    let valid = "SELECT count(*) FROM pg_index WHERE indisvalid AND indexrelid IN \
        (to_regclass('esker.jobs_expiring'), to_regclass('esker.dead_jobs_retention'), to_regclass('esker.jobs_expired_claims'))";
    let invalidate =
        "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'esker.jobs_expiring'::regclass";
    for interrupted in [true, false] {
        let store = database.open_ready(Options::default()).await;
        assert_eq!(client.query_one(valid, &[]).await.unwrap().get::<_, i64>(0), 3);
        store.close().await;
        if interrupted {
            // An interrupted build leaves the index like this.
            client.batch_execute(invalidate).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cq_08_tables_with_frequent_changes_are_vacuumed_often() {
    let database = Database::new();
    database.open().await;
    let options = "SELECT c.relname || coalesce(' ' || (SELECT string_agg(o, ' ' ORDER BY o) FROM unnest(c.reloptions) o WHERE o !~ 'truncate'), '') \
        || coalesce(' toast ' || (SELECT string_agg(o, ' ' ORDER BY o) FROM unnest(t.reloptions) o WHERE o !~ 'truncate'), '') \
        FROM pg_class c LEFT JOIN pg_class t ON t.oid = c.reltoastrelid \
        WHERE c.relnamespace = 'esker'::regnamespace AND c.relkind = 'r' ORDER BY c.relname";
    let rows = database.client().await.query(options, &[]).await.unwrap();
    let found: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    let often = "autovacuum_vacuum_scale_factor=0 autovacuum_vacuum_threshold=1000 fillfactor";
    let soon =
        "autovacuum_vacuum_cost_delay=0 autovacuum_vacuum_scale_factor=0.01 autovacuum_vacuum_threshold=1000";
    let expected = [
        "batch_claims autovacuum_vacuum_scale_factor=0 autovacuum_vacuum_threshold=1000".to_owned(),
        "cancelled_claims".to_owned(),
        "changed_keys autovacuum_vacuum_scale_factor=0 autovacuum_vacuum_threshold=1000".to_owned(),
        "consumer_failures".to_owned(),
        format!("consumers {often}=50"),
        "dead_jobs".to_owned(),
        "deleted_streams".to_owned(),
        "done_jobs".to_owned(),
        "history".to_owned(),
        "idempotency_keys".to_owned(),
        "job_children autovacuum_vacuum_scale_factor=0.01 autovacuum_vacuum_threshold=1000".to_owned(),
        "job_id_marks".to_owned(),
        "job_reports fillfactor=70".to_owned(),
        "job_steps autovacuum_vacuum_scale_factor=0.01 autovacuum_vacuum_threshold=1000".to_owned(),
        format!("jobs {soon} fillfactor=40 vacuum_index_cleanup=on toast {soon}"),
        "late_events autovacuum_vacuum_scale_factor=0 autovacuum_vacuum_threshold=1000".to_owned(),
        "lock_waiters autovacuum_vacuum_scale_factor=0 autovacuum_vacuum_threshold=1000".to_owned(),
        "locked_keys autovacuum_vacuum_scale_factor=0 autovacuum_vacuum_threshold=1000".to_owned(),
        format!("locks {often}=50"),
        "queue_activity fillfactor=70".to_owned(),
        format!("queue_settings {often}=20"),
        "queues".to_owned(),
        "removed_jobs".to_owned(),
        "schedules".to_owned(),
        "schema".to_owned(),
        "secrets".to_owned(),
        "stream_events".to_owned(),
        format!("streams {often}=20"),
        "unsettled_keys autovacuum_vacuum_scale_factor=0 autovacuum_vacuum_threshold=1000".to_owned(),
        "workers".to_owned(),
    ];
    assert_eq!(found, expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_a_role_that_may_not_create_schemas_can_open_an_existing_one() {
    let database = Database::new();
    database.open().await.close().await;
    let client = database.client().await;
    let role = format!("{}_role", database.name());
    client
        .batch_execute(&format!(
            "CREATE ROLE {role} LOGIN; GRANT USAGE ON SCHEMA esker TO {role}; \
             GRANT ALL ON ALL TABLES IN SCHEMA esker TO {role}; GRANT ALL ON ALL SEQUENCES IN SCHEMA esker TO {role}"
        ))
        .await
        .unwrap();
    let url = database.url().replacen("postgres@", &format!("{role}@"), 1);
    let store = Store::new(PostgresEngine::open(&url, Options::default()).await.unwrap());
    assert_eq!(store.stream("s").unwrap().publish("allowed").await.unwrap(), 1);
    store.close().await;
    client
        .batch_execute(&format!("DROP OWNED BY {role}; DROP ROLE {role}"))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_a_role_that_may_only_read_can_inspect() {
    let database = Database::new();
    let store = database.open_ready(Options::default()).await;
    store.stream("s").unwrap().publish("event").await.unwrap();
    let queue = store.queue("q", QueueOptions::default()).unwrap();
    let id = queue.enqueue("job").await.unwrap();
    store.close().await;
    let client = database.client().await;
    let role = format!("{}_reader", database.name());
    let rights = "CREATE ROLE {role} LOGIN; ALTER ROLE {role} SET default_transaction_read_only = on; \
        GRANT USAGE ON SCHEMA esker TO {role}; GRANT SELECT ON ALL TABLES IN SCHEMA esker TO {role}"
        .replace("{role}", &role);
    client.batch_execute(&rights).await.unwrap();
    let url = database.url().replacen("postgres@", &format!("{role}@"), 1);
    let options = Options {
        create: false,
        ..Options::default()
    };
    let reader = Store::new(PostgresEngine::open(&url, options).await.unwrap());
    let seen = reader.inspect().await.unwrap();
    assert_eq!((seen.queues[0].ready, seen.streams[0].last), (1, 1));
    let events = reader.stream("s").unwrap().read_since(0, 9).await.unwrap();
    assert_eq!(events[0].payload.as_bytes(), b"event");
    let queue = reader.queue("q", QueueOptions::default()).unwrap();
    assert!(queue.get_job(id).await.unwrap().is_some());
    assert!(queue.enqueue("refused").await.is_err());
    reader.close().await;
    let drop_role = format!("DROP OWNED BY {role}; DROP ROLE {role}");
    client.batch_execute(&drop_role).await.unwrap();
}
