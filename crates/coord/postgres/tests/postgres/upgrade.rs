//! The upgrade of older coordination tables.

use esker_coord_api::{Clock, DeadPage, JobState, QueueOptions, Store};
use esker_coord_postgres::{Options, SCHEMA};
use tokio_postgres::Client;

use crate::support::Database;

/// The time in the rows of [`ROWS`].
const NOW: i64 = 1_700_000_000;

/// A row of each kind, for version 3. The first four jobs are pending, claimed with and without attempts left, and claimed
/// with an expired claim.
const ROWS: &str = "
    INSERT INTO esker.streams VALUES ('orders', 2);
    INSERT INTO esker.events VALUES ('orders', 1, 5, NULL, 'first'), ('orders', 2, 6, 'key', 'second');
    INSERT INTO esker.consumers VALUES ('orders', 'mailer', NULL, 1);
    INSERT INTO esker.queues VALUES ('mails');
    INSERT INTO esker.jobs (id, queue, lane, priority, run_at, attempts, max_attempts, visibility_timeout_s,
            backoff_base_s, created_at, token, worker, claimed_at, claim_expires_at, payload) VALUES
        (nextval('esker.job_id'), 'mails', 0, 0, 10, 0, 3, 300, 5, 10, NULL, NULL, NULL, NULL, 'pending'),
        (nextval('esker.job_id'), 'mails', 1, 0, 11, 1, 3, 300, 5, 11, 7, 'w', 11, 1700000300, 'claimed'),
        (nextval('esker.job_id'), 'mails', 2, 0, 12, 3, 3, 300, 5, 12, 7, 'w', 12, 1700000300, 'last claim'),
        (nextval('esker.job_id'), 'mails', 0, 0, 13, 1, 3, 300, 5, 13, 7, 'w', 13, 313, 'expired claim');
    INSERT INTO esker.dead (id, queue, priority, run_at, attempts, max_attempts, visibility_timeout_s, backoff_base_s,
            created_at, died_at, last_error, payload) VALUES
        (nextval('esker.job_id'), 'mails', 0, 14, 3, 3, 300, 5, 14, 15, 'no such address', 'dead');
    INSERT INTO esker.locks VALUES ('leader', 4, 'host', 1700000060);
    INSERT INTO esker.schedules VALUES ('hourly', 3600, 1700000100, 'mails', 0, NULL, 3, 300, 5, NULL, 'tick')";

/// Everything that defines the schema `esker`, a line for each column, index, constraint, function, sequence and option.
async fn definition(client: &Client) -> Vec<String> {
    let sql = "SELECT line FROM (
        SELECT concat_ws(' ', 'column', c.relname, row_number() OVER (PARTITION BY c.oid ORDER BY a.attnum), a.attname,
                format_type(a.atttypid, a.atttypmod), a.attcollation::regcollation, a.attnotnull,
                pg_get_expr(d.adbin, d.adrelid)) AS line
            FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
            LEFT JOIN pg_attrdef d ON d.adrelid = c.oid AND d.adnum = a.attnum
            WHERE c.relnamespace = 'esker'::regnamespace AND c.relkind = 'r'
        UNION ALL SELECT concat_ws(' ', 'relation', c.relkind, c.relname, c.relreplident,
                (SELECT string_agg(o, ' ' ORDER BY o) FROM unnest(c.reloptions) o),
                (SELECT string_agg(o, ' ' ORDER BY o) FROM unnest(t.reloptions) o))
            FROM pg_class c LEFT JOIN pg_class t ON t.oid = c.reltoastrelid
            WHERE c.relnamespace = 'esker'::regnamespace
        UNION ALL SELECT pg_get_indexdef(i.indexrelid) FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
            WHERE c.relnamespace = 'esker'::regnamespace
        UNION ALL SELECT concat_ws(' ', conrelid::regclass, conname, pg_get_constraintdef(oid)) FROM pg_constraint
            WHERE connamespace = 'esker'::regnamespace AND contype <> 'n'
        UNION ALL SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'esker'::regnamespace
    ) lines ORDER BY line COLLATE \"C\"";
    let rows = client.query(sql, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

async fn open(database: &Database) -> Store {
    let options = Options {
        clock: Some(Clock::manual(NOW)),
        ..Options::default()
    };
    database.open_ready(options).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_09_tables_of_version_3_are_upgraded_with_their_rows() {
    let database = Database::new();
    let client = database.client().await;
    client.batch_execute(include_str!("version_3.sql")).await.unwrap();
    client.batch_execute(ROWS).await.unwrap();
    let store = open(&database).await;

    let stream = store.stream("orders").unwrap();
    let events = stream.read_since(0, 9).await.unwrap();
    let events: Vec<_> = events
        .iter()
        .map(|event| {
            (
                event.offset,
                event.created_at,
                event.key.as_deref(),
                event.payload.as_bytes(),
            )
        })
        .collect();
    assert_eq!(
        events,
        [(1, 5, None, &b"first"[..]), (2, 6, Some("key"), b"second")]
    );
    assert_eq!(stream.get_offset("mailer").await.unwrap(), 1);
    assert_eq!(stream.publish("third").await.unwrap(), 3);

    let seen = store.inspect().await.unwrap();
    let queue = &seen.queues[0];
    assert_eq!((queue.ready, queue.running, queue.dead), (1, 3, 1));
    assert_eq!((seen.locks[0].fence, seen.locks[0].expires_in_s), (4, 60));
    assert_eq!(
        (seen.schedules[0].spec.as_str(), seen.schedules[0].next),
        ("@every 1h", NOW + 100)
    );

    let queue = store.queue("mails", QueueOptions::default()).unwrap();
    let dead = queue.dead_jobs(DeadPage { after: 0, limit: 9 }).await.unwrap();
    assert_eq!(
        (dead.len(), dead[0].id, dead[0].last_error.as_deref()),
        (1, 5, Some("no such address"))
    );
    let states = [
        JobState::Pending,
        JobState::Processing,
        JobState::Processing,
        JobState::Processing,
        JobState::Dead,
    ];
    for (id, state) in (1..).zip(states) {
        assert_eq!(queue.get_job(id).await.unwrap().unwrap().state, state, "job {id}");
    }
    // The pending job and the one with the expired claim.
    let claimed = queue.claim_batch("worker", 9).await.unwrap();
    let claimed: Vec<i64> = claimed.iter().map(|handle| handle.job().id).collect();
    assert_eq!(claimed, [1, 4]);
    assert_eq!(queue.enqueue("new").await.unwrap(), 6);

    let fresh = Database::new();
    open(&fresh).await;
    assert_eq!(definition(&client).await, definition(&fresh.client().await).await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cp_15_an_upgrade_notes_the_redrives_that_were_not_replayed_yet() {
    let database = Database::new();
    let client = database.client().await;
    client.batch_execute(include_str!("version_3.sql")).await.unwrap();
    let mut version_17 = SCHEMA;
    version_17.upgrades = &SCHEMA.upgrades[..16];
    version_17.functions = "";
    version_17.indexes = &[];
    let older_program =
        esker_coord_postgres::Database::open(&database.url(), Options::default(), &[version_17])
            .await
            .unwrap();

    let rows = "WITH jobs (id, state, attempts, token, last_error) AS (VALUES
            (101, 'pending', 0, NULL, 'redriven'), (102, 'processing', 1, 7, 'redriven and claimed'),
            (103, 'pending', 1, NULL, 'retried'), (104, 'processing', 2, 7, 'retried and claimed'),
            (105, 'pending', 0, NULL, NULL))
        INSERT INTO esker.jobs (id, state, attempts, token, last_error, queue, priority, run_at,
                max_attempts, visibility_timeout_s, backoff_base_s, created_at, payload)
            SELECT *, 'jobs', 0, 0, 3, 60, 5, 0, '' FROM jobs;
        INSERT INTO esker.job_steps (job_id, name, created_at, value, begin_order)
            SELECT id, 'pay (fatal)', 0, 'true', 2 FROM esker.jobs";
    client.batch_execute(rows).await.unwrap();

    let store = open(&database).await;
    older_program.close().await;
    let jobs = store.queue("jobs", QueueOptions::default()).unwrap();
    for (id, order) in (101..).zip([Some(3), Some(3), None, None, None]) {
        let steps = jobs.steps(id).await.unwrap();
        let note = steps.iter().find(|step| step.name == "pay (redriven)");
        assert_eq!(note.and_then(|note| note.begin_order), order, "job {id}");
    }
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_59_roles_get_their_rights_on_the_tables_that_an_upgrade_adds() {
    let database = Database::new();
    let client = database.client().await;
    client.batch_execute(include_str!("version_3.sql")).await.unwrap();
    let mut version_16 = SCHEMA;
    version_16.upgrades = &SCHEMA.upgrades[..15];
    version_16.functions = "";
    version_16.indexes = &[];
    let older_program =
        esker_coord_postgres::Database::open(&database.url(), Options::default(), &[version_16])
            .await
            .unwrap();
    let grant = "GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA esker TO PUBLIC";
    client.batch_execute(grant).await.unwrap();

    open(&database).await.close().await;
    older_program.close().await;

    let with_other_rights = "SELECT relname::text FROM pg_class
        WHERE relnamespace = 'esker'::regnamespace AND relkind = 'r' AND NOT (
            has_table_privilege('public', oid, 'SELECT') AND has_table_privilege('public', oid, 'INSERT')
            AND NOT has_table_privilege('public', oid, 'UPDATE'))";
    let tables = client.query(with_other_rights, &[]).await.unwrap();
    let tables: Vec<String> = tables.iter().map(|row| row.get(0)).collect();
    assert_eq!(tables, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn db_59_a_new_table_takes_a_named_roles_rights_from_its_related_table() {
    let database = Database::new();
    let client = database.client().await;
    client.batch_execute(include_str!("version_3.sql")).await.unwrap();
    // Every server has this role.
    let grant = "GRANT SELECT, UPDATE ON esker.jobs TO pg_monitor; GRANT INSERT ON esker.consumers TO pg_monitor; \
        GRANT DELETE ON esker.locks TO pg_monitor";
    client.batch_execute(grant).await.unwrap();

    open(&database).await.close().await;

    let rights = "SELECT concat_ws(' ', VARIADIC ARRAY(SELECT r FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) r \
        WHERE has_table_privilege('pg_monitor', 'esker.' || $1, r)))";
    for (tables, expected) in [
        (
            "done_jobs queue_activity cancelled_claims job_reports workers job_id_marks idempotency_keys",
            "SELECT UPDATE",
        ),
        // A role that may write jobs may lock their keys.
        ("locked_keys", "SELECT INSERT DELETE"),
        ("consumer_failures deleted_streams", "INSERT"),
        ("lock_waiters", "DELETE"),
    ] {
        for table in tables.split(' ') {
            let found: String = client.query_one(rights, &[&table]).await.unwrap().get(0);
            assert_eq!(found, expected, "{table}");
        }
    }
}
